"""The keys of JSON answers as paths, such as `.replicas[].host`, and which of them were lost."""

from collections.abc import Iterator, Mapping
from typing import Any


def paths_of(value: object, path: str = "") -> Iterator[str]:
    """Every key. An object itself is `PATH.`, so that an empty one differs from null."""
    if isinstance(value, dict):
        yield f"{path}."
        for key, inner in value.items():
            yield f"{path}.{key}"
            yield from paths_of(inner, f"{path}.{key}")
    elif isinstance(value, list):
        yield f"{path}[]"
        for inner in value:
            yield from paths_of(inner, f"{path}[]")
    elif value is not None:
        yield f"{path}="


def example_of(schema: Mapping[str, Any], models: Mapping[str, Any]) -> Iterator[object]:
    """Values that together have all keys of an OpenAPI schema."""
    name = schema.get("$ref", "").rpartition("/")[2]
    if name in models:  # not inside itself
        yield from example_of(models[name], {k: v for k, v in models.items() if k != name})
    for choice in (*schema.get("anyOf", ()), *schema.get("allOf", ())):
        yield from example_of(choice, models)
    if "items" in schema:
        yield list(example_of(schema["items"], models))
    for key, inner in schema.get("properties", {}).items():
        yield from ({key: value} for value in (None, *example_of(inner, models)))


def lost(before: set[str], after: set[str]) -> tuple[list[str], list[str]]:
    """The keys that are gone, and the places that are now null or empty, and so hide their keys."""
    gone, hidden = set(), set()
    for path in before - after:
        if path.endswith((".", "[]")):
            place = path.removesuffix(".") if path.endswith(".") else path.removesuffix("[]")
            if after & {f"{place}.", f"{place}[]", f"{place}="}:
                gone.add(path)  # another type is there
            elif place in after and path.endswith("."):
                hidden.add(place)
        elif not path.endswith("=") and f"{path.rpartition('.')[0]}." in after:
            gone.add(path)
    return sorted(gone), sorted(hidden)
