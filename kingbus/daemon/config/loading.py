"""Loads a node's YAML configuration, and reports all of its mistakes at once.

Rules that involve several keys are still checked for the keys that are valid, so that one mistake does not hide
another.

The YAML is parsed into dicts, lists and strings. Scalars are kept as strings for each key's own parser, because YAML
1.1 would guess wrongly: 64 for `0100`, 8.1 for `8.10`, false for `no`. Error messages give the line number but never
quote the line, which may contain a password. Nor do the messages for pydantic's validation errors ever show a password
or token from the file.
"""

import difflib
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from pathlib import Path

import yaml
from pydantic import ValidationError

from kingbus.base.errors import ConfigError, ConfigProblem
from kingbus.base.inputs.reasons import describe_invalid_value
from kingbus.base.inputs.text_files import NOT_UTF_8_MESSAGE, TextFileError, read_small_file
from kingbus.base.inputs.values import UNEXPANDED_VARIABLE_MESSAGE, may_contain_password
from kingbus.daemon.config.constraints import find_cross_setting_conflicts
from kingbus.daemon.config.flaws import find_typo_in_key, find_typo_in_line
from kingbus.daemon.config.model import Config, keys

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

# The number of YAML nodes is limited, because a few nested aliases can expand to billions of nodes.
_YAML_NODES_MAX = 20_000
_YAML_DEPTH_MAX = 20
_YAML_NULL_SPELLINGS = frozenset({"", "~", "null", "Null", "NULL"})
_ALLOWED_YAML_TAGS = frozenset(
    f"tag:yaml.org,2002:{name}" for name in ("str", "int", "float", "bool", "null", "seq", "map")
)
_NOT_TEXT = ConfigProblem(key="the file", message=NOT_UTF_8_MESSAGE)

_SECRET_KEY_PATTERN = re.compile(r"pass|secret|token|key|webhook", re.IGNORECASE)
_KEY_NAME_PATTERN = re.compile(r"[\w.-]{0,64}")
_SHOWN_VALUE_CHARACTERS_MAX = 200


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


class _Loader(yaml.BaseLoader):
    def check_printable(self, data: str) -> None:
        """Name the line of a control character. PyYAML gives only its offset in the text that it has decoded."""
        if "\0" in data:  # as in UTF-16 without a byte order mark
            raise ConfigError([_NOT_TEXT])
        if found := self.NON_PRINTABLE.search(data):
            raise _build_config_error_for_line(data.count("\n", 0, found.start()), "has a control character")


def parse_yaml(text: str | bytes) -> object:
    """Parse a YAML document, and return None if it is empty. PyYAML decodes bytes by itself. Raises ConfigError."""
    try:
        root = yaml.compose(text, Loader=_Loader)
    except yaml.MarkedYAMLError as error:
        marks = [mark for mark in (error.problem_mark, error.context_mark) if mark]
        decoded = (marks[0].buffer or "").strip("\ufeff\0") if marks else ""
        raise ConfigError([_build_yaml_syntax_problem(decoded, [each.line for each in marks] or [0])]) from None
    except yaml.reader.ReaderError:
        raise ConfigError([_NOT_TEXT]) from None
    except yaml.YAMLError, ValueError, OverflowError, RecursionError:
        raise ConfigError([ConfigProblem(key="the file", message="not valid YAML")]) from None
    return _Document().value(root, 0) if root is not None else None


def _build_yaml_syntax_problem(text: str, marks: list[int]) -> ConfigProblem:
    """Build the problem for a YAML syntax error, naming the line that probably caused it.

    The parser often notices a mistake only in the next line that is not a comment.
    """
    lines = [re.sub(r"(^| )#.*", "", line) for line in text.splitlines()]
    before = [at for at, line in enumerate(lines[: marks[0]]) if line.strip()][-1:]
    for at in (*marks, *before):
        if at < len(lines) and (flaw := find_typo_in_line(lines[at])):
            return ConfigProblem(key=f"line {at + 1}", message=f"not valid YAML: {flaw}")
    begin = f", from line {marks[-1] + 1} on" if marks[-1] != marks[0] else ""
    message = f"not valid YAML: check indentation, colons, quotes and brackets{begin}"
    return ConfigProblem(key=f"line {marks[0] + 1}", message=message)


def _build_config_error_for_line(line: int, message: str) -> ConfigError:
    return ConfigError([ConfigProblem(key=f"line {line + 1}", message=message)])


class _Document:
    """Converts YAML nodes to Python values, and limits their number and depth."""

    def __init__(self) -> None:
        self._nodes = 0

    def value(self, node: yaml.Node, depth: int) -> object:
        self._nodes += 1
        if self._nodes > _YAML_NODES_MAX or depth > _YAML_DEPTH_MAX:
            raise _build_config_error_for_line(
                node.start_mark.line, "the YAML document is nested too deeply or has too many values"
            )
        if node.tag not in _ALLOWED_YAML_TAGS:
            raise _build_config_error_for_line(
                node.start_mark.line, "a value begins with `!`, which YAML reads as a tag; put the value in quotes"
            )
        if isinstance(node, yaml.MappingNode):
            return self._convert_mapping(node, depth + 1)
        if isinstance(node, yaml.SequenceNode):
            return [self.value(each, depth + 1) for each in node.value]
        assert isinstance(node, yaml.ScalarNode)
        return None if node.style is None and node.value in _YAML_NULL_SPELLINGS else node.value

    def _convert_mapping(self, node: yaml.MappingNode, depth: int) -> dict[str, object]:
        found: dict[str, object] = {}
        merged: dict[str, object] = {}
        lines: dict[str, int] = {}
        for key_node, value_node in node.value:
            key, line = key_node.value, key_node.start_mark.line
            # Refuse a key that is not text. YAML reads an unexpanded `{{ name }}` as a mapping whose key is a mapping.
            if not isinstance(key, str):
                is_template = isinstance(key_node, yaml.MappingNode)
                raise _build_config_error_for_line(
                    line, UNEXPANDED_VARIABLE_MESSAGE if is_template else "has a list as a key"
                )
            if flaw := find_typo_in_key(key):
                raise _build_config_error_for_line(line, flaw)
            if key in lines:
                first = f"first in line {lines[key] + 1}"
                raise _build_config_error_for_line(
                    line, f"the configuration key {strip_value_from_key(key)} is given twice, {first}"
                )
            lines[key] = line
            value = self.value(value_node, depth)
            if key != "<<":
                found[key] = value
                continue
            for section in value if isinstance(value, list) else [value]:
                if not isinstance(section, dict):
                    raise _build_config_error_for_line(line, "`<<` takes a section or a list of sections")
                merged = section | merged
        return merged | found


def problems_from_pydantic_error(error: ValidationError) -> Iterator[ConfigProblem]:
    """Yield one problem for each error that pydantic has reported."""
    for detail in error.errors(include_url=False):
        path = [str(part) for part in detail["loc"]]
        key = ".".join(path)
        match detail["type"]:
            case "extra_forbidden":
                yield _unknown_key_problem(path[:-1], path[-1], has_value=detail["input"] is not None)
            case "model_type" | "model_attributes_type":
                yield ConfigProblem(
                    key=key, message="this setting must be a YAML section with `key: value` lines indented below it"
                )
            case _:
                got = _value_for_error_message(key, detail["input"])
                yield ConfigProblem(key=key, message=describe_invalid_value(detail), invalid_value=got)


def strip_value_from_key(key: str) -> str:
    """Return a configuration key in a form that is safe to show in an error message.

    After a typo such as `password:secret` (no space), YAML reads the value as part of the key. That value is replaced
    by "...".
    """
    name = _KEY_NAME_PATTERN.match(key)
    assert name is not None
    return key if name[0] == key else f"{name[0]}..."


def _unknown_key_problem(section: list[str], name: str, *, has_value: bool) -> ConfigProblem:
    """Build the error for an unknown configuration key, suggesting a similar valid key if there is one.

    The key's value is never included, because it could be a password under a misspelled key.
    """
    prefix = "".join(f"{part}." for part in section if not part.isdigit())
    all_keys = list(keys())
    known = [key.removeprefix(prefix) for key in all_keys if key.startswith(prefix)]
    word = name.lower().replace("_", "-")
    if f"{word}-file" in known:
        hint = f"; put the value into a file, and name that in {word}-file"
    elif word in known and "." in word:
        hint = "; write a section, with its keys indented below it"
    elif word not in known and (moved := [key for key in all_keys if key.endswith(f".{word}")]):
        hint = f"; check its indentation, as there is {moved[0]}"
    elif close := difflib.get_close_matches(word, known, n=1, cutoff=0.75):
        hint = f"; did you mean {close[0]}?"
    # Do not print the name of an unknown key that has no value. YAML splits `{password: ab,cd}` at the comma, so the
    # "key" may be the second half of a password.
    elif not has_value:
        message = "has an unknown key without a value; quote a value that has a comma"
        return ConfigProblem(key=".".join(section), message=message)
    else:
        hint = ""
    return ConfigProblem(key=".".join([*section, strip_value_from_key(name)]), message=f"unknown key{hint}")


def _value_for_error_message(key: str, value: object) -> object:
    """Return an invalid configuration value for display in the error message, shortened if it is long. Return None for
    lists, sections and values that may be secrets.
    """
    if _SECRET_KEY_PATTERN.search(key) or not isinstance(value, (str, int, float)):
        return None
    if isinstance(value, str) and may_contain_password(value):
        return None
    if isinstance(value, str) and len(value) > _SHOWN_VALUE_CHARACTERS_MAX:
        return value[:_SHOWN_VALUE_CHARACTERS_MAX] + "..."
    return value
