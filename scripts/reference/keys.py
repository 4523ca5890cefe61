"""The page of configuration keys: types and defaults from the model, texts from the example."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Literal, get_args, get_origin

from pydantic import BaseModel
from pydantic.fields import FieldInfo

from kingbus.daemon.config import Config
from scripts.reference.markdown import code, line, table

EXAMPLE = Path(__file__).resolve().parents[2] / "conf" / "kingbus.yaml"
_KEY = re.compile(r"( *(?:- )?)([a-z-]+):(?: |$)")
_HEADER = ("key", "meaning", "default")


def blocks() -> Iterator[str]:
    """The paragraphs and tables of the page. Raises ValueError for a key without explanation."""
    texts = explanations(EXAMPLE.read_text(encoding="utf-8"))
    fields = dict(_fields(Config, "", texts))
    if wrong := fields.keys() ^ texts.keys():
        raise ValueError(f"{EXAMPLE.name} and the model differ in: {', '.join(sorted(wrong))}")
    sections = [key for key in texts if "." not in key and _section(fields[key])]

    def rows(keys: list[str]) -> str:
        return table(_HEADER, [_row(key, fields[key], texts[key]) for key in keys])

    yield "# Configuration keys"
    yield "[Configuring a node](../operating/configuration.md#configuring-a-node) says how values are written."
    yield rows([key for key in texts if "." not in key and key not in sections])
    for section in sections:
        yield f"## `{section}`"
        yield texts[section]
        yield rows([key for key in texts if key.startswith(f"{section}.")])


def explanations(example: str) -> dict[str, str]:
    """The `##` lines above each key of the example, which may be commented out."""
    found: dict[str, str] = {}
    parents: dict[int, str] = {}
    above: list[str] = []
    for text in (each.removeprefix("# ") for each in example.splitlines()):
        if text.lstrip().startswith("## "):
            above.append(text.lstrip()[3:])
        elif above and (match := _KEY.match(text)):
            depth = len(match[1])
            parents = {at: name for at, name in parents.items() if at < depth} | {depth: match[2]}
            found[".".join(parents.values())] = line(" ".join(above))
            above = []
    return found


def _section(field: FieldInfo) -> type[BaseModel] | None:
    types = get_args(field.annotation) or (field.annotation,)
    return next((t for t in types if isinstance(t, type) and issubclass(t, BaseModel)), None)


def _fields(model: type[BaseModel], prefix: str, texts: dict[str, str]) -> Iterator[tuple[str, FieldInfo]]:
    """Every key, except those in a section whose text refers to another section."""
    for name, field in model.model_fields.items():
        key = prefix + (field.alias or name)
        yield key, field
        if (section := _section(field)) and not texts.get(key, "").startswith("The same keys as"):
            yield from _fields(section, f"{key}.", texts)


def _row(key: str, field: FieldInfo, text: str) -> tuple[str, str, str]:
    if get_origin(field.annotation) is Literal:
        text = f"{text} One of {code(get_args(field.annotation))}."
    return f"`{key}`", text, "required" if field.is_required() else _default(field.default)


def _default(value: object) -> str:
    """As it would be written in a file. Floats are durations, and large integers sizes."""
    if value is None or value in ("", ()):
        return ""
    if isinstance(value, bool):
        value = str(value).lower()
    elif isinstance(value, float):
        value = _with_unit(round(value * 1000), {"h": 3_600_000, "s": 1000, "ms": 1})
    elif isinstance(value, int) and value >= 1 << 20:
        value = _with_unit(value, {"GB": 1 << 30, "MB": 1 << 20})
    return f"`{value}`"


def _with_unit(number: int, units: dict[str, int]) -> str:
    return next(f"{number // size}{unit}" for unit, size in units.items() if number % size == 0)
