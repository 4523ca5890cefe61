"""The names that programs may rely on, in the form of the lists in tests/data/released."""

import inspect
from collections.abc import Iterator
from types import ModuleType
from typing import Any

import typer
from google.protobuf.descriptor import Descriptor

from kingbus import raft, transport
from kingbus.base import metrics
from kingbus.base.pb.command_pb2 import Command
from kingbus.cli import features
from kingbus.cli.main import build_command_tree
from tests.support.admin.api_client import openapi_document
from tests.support.installations import REPOSITORY

RELEASED = REPOSITORY / "tests" / "data" / "released"


def public_names() -> set[str]:
    """Commands, options, routes, fields, metrics, and what the two libraries export."""
    return {
        # A tree of its own, because commands keep the help option of their first context.
        *_commands(build_command_tree.__wrapped__(features.registered())),
        *_routes(),
        *_metrics(),
        *_exports(raft),
        *_exports(transport),
    }


def command_fields(message: Descriptor = Command.DESCRIPTOR, outer: tuple[Descriptor, ...] = ()) -> Iterator[str]:
    """The fields that a command in the Raft log can have, at any depth."""
    for field in message.fields:
        yield field.full_name
        if field.message_type not in (None, *outer):
            yield from command_fields(field.message_type, (*outer, message))


def _commands(command: Any, words: str = "") -> Iterator[str]:
    yield f"command{words}"
    for parameter in command.get_params(typer.Context(command)):
        for flag in (*parameter.opts, *parameter.secondary_opts):
            if flag.startswith("--") and not parameter.hidden:
                yield f"option{words} {flag}"
    for name, inner in getattr(command, "commands", {}).items():
        if not inner.hidden:
            yield from _commands(inner, f"{words} {name}")


def _routes() -> Iterator[str]:
    document = openapi_document()
    models = {f"#/components/schemas/{name}": model for name, model in document["components"]["schemas"].items()}
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            route = f"route {method.upper()} {path}"
            yield route
            for parameter in operation.get("parameters", ()):
                yield f"{route} ?{parameter['name']}"
            yield from _fields(f"{route} body", operation.get("requestBody"), models)
            yield from _fields(f"{route} reply", operation["responses"].get("200"), models)


def _fields(prefix: str, part: Any, models: dict[str, Any]) -> Iterator[str]:
    match part:
        case {"content": {"application/json": {"schema": inner}}} | {"items": inner}:
            yield from _fields(prefix, inner, models)
        case {"$ref": reference}:  # a model that contains itself is entered once
            yield from _fields(prefix, models[reference], models | {reference: None})
        case {"anyOf": choices} | {"allOf": choices} | {"oneOf": choices}:
            for inner in choices:
                yield from _fields(prefix, inner, models)
        case {"properties": properties}:
            for name, inner in properties.items():
                yield f"{prefix}.{name}"
                yield from _fields(f"{prefix}.{name}", inner, models)


def _metrics() -> Iterator[str]:
    for family in metrics.PROMETHEUS_REGISTRY.collect():
        if family.name.startswith("kingbus_"):
            yield f"metric {family.name}{'_total' if family.type == 'counter' else ''}"
    for family in metrics.PROMETHEUS_REGISTRY.collect():
        if family.name.startswith("kingbus_") and family.type in {"counter", "histogram"}:
            yield f"metric {family.name}_created"  # exported with the first sample


def _exports(package: ModuleType) -> Iterator[str]:
    found = {name: getattr(package, name) for name in package.__all__}
    found |= {
        f"{name}.{attribute}": member
        for name, value in found.items()
        if inspect.isclass(value)
        for attribute, member in inspect.getmembers(value)
        if attribute == "__init__" or not attribute.startswith("_")
    }
    for name, value in found.items():
        line = f"python {package.__name__}.{name}"
        yield line
        if inspect.isfunction(value):
            yield from (f"{line}({each})" for each in inspect.signature(value).parameters)
