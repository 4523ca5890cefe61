"""Parses the YAML configuration file into dicts, lists and strings.

Scalars are kept as strings for each key's own parser, because YAML 1.1 would guess wrongly: 64 for `0100`, 8.1 for
`8.10`, false for `no`. Error messages give the line number but never quote the line, which may contain a password.
"""

import re

import yaml

from kingbus.base.errors import ConfigError, ConfigProblem
from kingbus.base.inputs.text_files import NOT_UTF_8_MESSAGE
from kingbus.base.inputs.values import UNEXPANDED_VARIABLE_MESSAGE
from kingbus.daemon.config.flaws import find_typo_in_key, find_typo_in_line
from kingbus.daemon.config.messages import strip_value_from_key

# The number of YAML nodes is limited, because a few nested aliases can expand to billions of nodes.
_YAML_NODES_MAX = 20_000
_YAML_DEPTH_MAX = 20
_YAML_NULL_SPELLINGS = frozenset({"", "~", "null", "Null", "NULL"})
_ALLOWED_YAML_TAGS = frozenset(
    f"tag:yaml.org,2002:{name}" for name in ("str", "int", "float", "bool", "null", "seq", "map")
)
_NOT_TEXT = ConfigProblem(key="the file", message=NOT_UTF_8_MESSAGE)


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
