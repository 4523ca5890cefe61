"""The page of HTTP routes, from the OpenAPI description and the docstrings of the fields."""

import ast
import inspect
import itertools
import json
from collections.abc import Iterator
from typing import Any

from pydantic import BaseModel

from kingbus.admin.http.app import create_app
from scripts.reference.markdown import code, line, table
from tests.support.admin.fakes import Pair

Schema = dict[str, Any]


def blocks() -> Iterator[str]:
    """The paragraphs and tables of the page."""
    guard: Any = create_app(Pair().n1.operations, version="1")
    description = guard._app.openapi()  # noqa: SLF001 - the guard has no way to ask for it
    schemas = description["components"]["schemas"]
    yield "# HTTP API"
    yield "[Using the admin API](../operating/interfaces.md) has an example. A reply below is the value of `data`."
    yield "## Routes"
    for path, methods in description["paths"].items():
        for method, route in methods.items():
            yield f"### {method.upper()} {path}"
            yield from _route(route, schemas)
    yield "## Types"
    models = {model.__name__: model for model in _subclasses(BaseModel)}
    for name, schema in schemas.items():
        if not name.startswith("Reply_"):
            yield f"### {name}"
            yield line(schema.get("description"))
            yield _fields(schema, _docstrings(models[name]) if name in models else {})


def _route(route: Schema, schemas: Schema) -> Iterator[str]:
    yield line(f"{route['summary'].rstrip('.')}. {route.get('description', '')}")
    parts = [f"Role: {route['x-role']}."]
    if body := route.get("requestBody"):
        parts.append(f"Body: {_type(body['content']['application/json']['schema'])}.")
    for media, content in route["responses"]["200"].get("content", {}).items():
        name = content.get("schema", {}).get("$ref", "").rpartition("/")[2]
        data = schemas.get(name, {}).get("properties", {}).get("data")
        parts.append(f"Reply: {_type(data) if data else f'`{media}`'}.")
    yield " ".join(parts)
    rows = [
        _row(each["name"], each["schema"], "", is_required=each["required"]) for each in route.get("parameters", ())
    ]
    yield table(("query", "type", "default", "meaning"), rows)


def _fields(schema: Schema, docstrings: dict[str, str]) -> str:
    if "enum" in schema:
        return f"One of {code(schema['enum'])}."
    required = schema.get("required", ())
    rows = [
        _row(name, field, docstrings.get(name, ""), is_required=name in required)
        for name, field in schema.get("properties", {}).items()
    ]
    return table(("field", "type", "default", "meaning"), rows)


def _row(name: str, schema: Schema, text: str, *, is_required: bool) -> tuple[str, ...]:
    default = "" if is_required else f"`{json.dumps(schema.get('default'))}`"
    return f"`{name}`", _type(schema), default, line(schema.get("description", text))


def _type(schema: Schema) -> str:
    if name := schema.get("$ref", "").rpartition("/")[2]:
        return f"[{name}](#{name.lower()})"
    if "anyOf" in schema:
        return " or ".join(map(_type, schema["anyOf"]))
    if "enum" in schema:
        return code(schema["enum"])
    if schema.get("type") == "array":
        return f"list of {_type(schema.get('items', {}))}"
    return str(schema.get("type", "any"))


def _subclasses(base: type[BaseModel]) -> Iterator[type[BaseModel]]:
    for model in base.__subclasses__():
        if model.__module__.startswith("kingbus."):
            yield model
        yield from _subclasses(model)


def _docstrings(model: type[BaseModel]) -> dict[str, str]:
    """The text below each field. Read here, so that no node has to parse its own source."""
    found = {}
    for base in reversed(model.__mro__):
        if base.__module__.startswith("kingbus."):
            definition: Any = ast.parse(inspect.getsource(base)).body[0]
            for field, below in itertools.pairwise(definition.body):
                match field, below:
                    case ast.AnnAssign(ast.Name(name)), ast.Expr(ast.Constant(str(text))):
                        found[name] = text
    return {
        field.serialization_alias or name: found[name] for name, field in model.model_fields.items() if name in found
    }
