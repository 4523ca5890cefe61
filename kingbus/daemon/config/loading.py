"""Loads a node's YAML configuration, and reports all of its mistakes at once.

Rules that involve several keys are still checked for the keys that are valid, so that one mistake does not hide
another.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from pathlib import Path

from pydantic import ValidationError

from kingbus.base.errors import ConfigError, ConfigProblem
from kingbus.base.inputs.text_files import TextFileError, read_small_file
from kingbus.daemon.config.constraints import find_cross_setting_conflicts
from kingbus.daemon.config.messages import problems_from_pydantic_error
from kingbus.daemon.config.model import Config
from kingbus.daemon.config.yaml_file import parse_yaml

# A configuration file is refused above this size, because it is probably the wrong file.
CONFIG_FILE_BYTES_MAX = 1 << 20

# These valid values replace missing required keys, so that the other keys can still be checked.
_REQUIRED_KEY_PLACEHOLDERS: Mapping[str, object] = {
    "name": "stand-in",
    "peer-url": "http://127.0.0.1:1",
    "data-dir": "/nonexistent",
}


ExtraConfigCheck = Callable[[Config], Iterable[ConfigProblem]]
"""A callback that runs additional checks on a parsed configuration and returns their problems, such as unreadable
password files.
"""


def parse(data: Mapping[str, object], *, joins: bool = False, check: ExtraConfigCheck | None = None) -> Config:
    """Validate a node's configuration keys and values, and return them as a `Config`.

    Set `joins` for a node that is joining a cluster, whose peer-url may be a wildcard address. Raises ConfigError with
    every problem, including the problems that the extra `check` function finds.
    """
    context = {"joins": joins}
    found: list[ConfigProblem] = []
    sound = {str(key): value for key, value in data.items()}
    # An empty section or value (`source:`) counts as not given.
    sound = {key: value for key, value in sound.items() if value is not None}
    bad: set[str] = set()
    config: Config | None = None
    try:
        config = Config.model_validate(sound, context=context)
    except ValidationError as error:
        found.extend(problems_from_pydantic_error(error))
        bad = {str(detail["loc"][0]) for detail in error.errors() if detail["loc"]}
        rest = {key: value for key, value in sound.items() if key not in bad}
        stand_ins = {key: value for key, value in _REQUIRED_KEY_PLACEHOLDERS.items() if key not in rest}
        bad |= stand_ins.keys()
        partial = Config.model_validate(rest | stand_ins, context=context)
    else:
        partial = config
    found.extend(problem for keys, problem in find_cross_setting_conflicts(partial) if not bad & set(keys))
    if check is not None:
        found.extend(each for each in check(partial) if each.key.partition(".")[0] not in bad)
    if found or config is None:
        raise ConfigError(found)
    return config


def parse_text(text: str | bytes, *, joins: bool = False, check: ExtraConfigCheck | None = None) -> Config:
    """Parse a node's configuration from YAML text, and validate it with `parse`. Raises ConfigError with every problem
    found.
    """
    data = parse_yaml(text)
    if data is None:
        data = {}
    if not isinstance(data, dict):
        raise ConfigError(
            [
                ConfigProblem(
                    key="the file",
                    message="the configuration must consist of `key: value` lines, with a plain space after the colon",
                )
            ]
        )
    return parse(data, joins=joins, check=check)


def load(path: Path, *, joins: bool = False, check: ExtraConfigCheck | None = None) -> Config:
    """Read a node's YAML configuration file, and validate it with `parse`.

    Raises ConfigError with every problem found, or if the file cannot be read.
    """
    return parse_text(_read_file(path), joins=joins, check=check)


def load_sections(path: Path, wanted: Collection[str]) -> Config:
    """Like `load`, but ignore all top-level keys except `wanted` and the required ones.

    The file of a running node may have got a mistake since, or a key for a newer release.
    """
    data = parse_yaml(_read_file(path))
    found = data.items() if isinstance(data, dict) else ()
    return parse({key: value for key, value in found if key in wanted or key in _REQUIRED_KEY_PLACEHOLDERS})


def _read_file(path: Path) -> bytes:
    try:
        return read_small_file(path, CONFIG_FILE_BYTES_MAX)
    except TextFileError as error:
        raise ConfigError([ConfigProblem(key=str(path), message=str(error))]) from None
