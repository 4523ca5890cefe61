"""Converts pydantic's validation errors into configuration error messages, without ever showing a password or token
from the file.
"""

import difflib
import re
from collections.abc import Iterator

from pydantic import ValidationError

from kingbus.base.errors import ConfigProblem
from kingbus.base.inputs.reasons import describe_invalid_value
from kingbus.base.inputs.values import may_contain_password
from kingbus.daemon.config.model import keys

_SECRET_KEY_PATTERN = re.compile(r"pass|secret|token|key|webhook", re.IGNORECASE)
_KEY_NAME_PATTERN = re.compile(r"[\w.-]{0,64}")
_SHOWN_VALUE_CHARACTERS_MAX = 200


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
