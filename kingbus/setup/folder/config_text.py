"""Reads and writes a node's configuration as plain keys, whose values all stay text."""

import re
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import yaml

from kingbus.base.errors import KingbusError
from kingbus.daemon.config.loading import parse_yaml
from kingbus.setup.folder.site import SetupError


def parse_config(text: str) -> dict[str, Any]:
    """Read the keys of a configuration. Raises KingbusError."""
    keys = parse_yaml(text)
    if not isinstance(keys, dict):
        raise SetupError("the node's configuration has no keys")
    return keys


def format_config(keys: object) -> str:
    # The parser gives every value as text, which this dumper writes without added quotes.
    return yaml.dump(keys, Dumper=_PlainDumper, sort_keys=False, allow_unicode=True, width=4096)


def change_values(text: str, change: Callable[[str], str]) -> str:
    """Apply `change` to each value of a YAML document."""

    def visit(value: object) -> object:
        if isinstance(value, dict):
            return {key: visit(each) for key, each in value.items()}
        if isinstance(value, list):
            return [visit(each) for each in value]
        return change(value) if isinstance(value, str) else value

    return format_config(visit(parse_yaml(text)))


def set_key(text: str, key: str, value: object, *, section: str = "") -> str:
    """Set a key at the top or in an existing section, and keep all other lines and comments. Raises KingbusError."""
    wanted = parse_config(text)
    keys = wanted[section] if section else wanted
    if keys.get(key) == value:
        return text
    keys[key] = value
    flow = yaml.dump({key: value}, Dumper=_PlainDumper, default_flow_style=True, allow_unicode=True, width=1 << 20)
    line = flow.strip()[1:-1]
    with suppress(yaml.YAMLError, KingbusError, LookupError):
        mapping: Any = yaml.compose(text, Loader=yaml.SafeLoader)
        if section:
            mapping = {name.value: node for name, node in mapping.value}[section]
        if parse_config(changed := _put_line(text, mapping, key, line)) == wanted:
            return changed
    raise SetupError(f"cannot change {key} in the node's configuration", hint=f"write there: {line}")


def _put_line(text: str, mapping: yaml.MappingNode, key: str, line: str) -> str:
    first = mapping.value[0][0].start_mark
    newline: str = "\n" + " " * first.column
    for name, node in mapping.value:
        if name.value == key:
            # The end of a block includes the comments that follow it.
            last = node.value[-1] if isinstance(node, yaml.SequenceNode) and not node.flow_style else node
            start, end = name.start_mark.index, len(text[: last.end_mark.index].rstrip())
            return text[:start] + newline.join([*re.findall(r"\s(#.*)", text[start:end]), line]) + text[end:]
    if first.column == 0 and not mapping.flow_style:
        end = mapping.end_mark.index
        return text[:end].removesuffix("\n") + f"\n{line}\n{text[end:]}"
    return f"{text[: first.index]}{line}{', ' if mapping.flow_style else newline}{text[first.index :]}"


class _PlainDumper(yaml.SafeDumper):
    yaml_implicit_resolvers = {  # noqa: RUF012
        first: [(tag, pattern) for tag, pattern in found if tag.endswith(":null")]
        for first, found in yaml.SafeDumper.yaml_implicit_resolvers.items()
    }
