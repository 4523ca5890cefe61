"""Parses integers, booleans, enumerated choices and lists from configuration files, command-line options and API
requests.

Each parser accepts a string or an already typed value. On failure it raises ValueError with a phrase such as "must be
true or false", which never quotes the value. Durations and sizes are parsed in `units`, and addresses in `addresses`.
"""

import re
from collections.abc import Sequence
from typing import Final

SOURCE_TLS_MODES: Final = ("disabled", "preferred", "required", "verify-ca", "verify-identity")
SOURCE_REPLICATION_MODES: Final = ("gtid", "position")
UNEXPANDED_VARIABLE_MESSAGE: Final = "has a variable that was not expanded: kingbus substitutes none"

_TRUE_SPELLINGS = frozenset({"true", "yes", "on", "1", "y", "t"})
_FALSE_SPELLINGS = frozenset({"false", "no", "off", "0", "n", "f"})
_OFF_SPELLINGS = frozenset({"off", "no", "false", "none", "never", "disabled"})
_CHOICE_SYNONYMS = {"warning": "warn", "critical": "fatal", "verify-full": "verify-identity"}
_DECIMAL_REGEX = re.compile(r"([+-]?[0-9][0-9_]{0,500})(\.0*)?")
_HEXADECIMAL_REGEX = re.compile(r"0x[0-9a-f]{1,32}", re.IGNORECASE)
_TEMPLATE_VARIABLE_REGEX = re.compile(r"\$\{|\{\{.*\}\}")
# Matches text that may hold a password: USER:PASSWORD@HOST, password=..., a URL's query, or a colon that no port number
# follows.
_POSSIBLE_PASSWORD_REGEX = re.compile(
    r"@|(pass|pwd|secret|token|accountkey|&sig)\w{0,20}\s*[=:]|\?\w+=|:(?!//|[0-9]{1,5}([/,\s]|$)|$)", re.IGNORECASE
)
_BRACKETED_IPV6_REGEX = re.compile(r"\[[0-9A-Fa-f:.]{2,45}\]")


def parse_integer(value: object, *, least: int | None = None, most: int | None = None) -> int:
    """Parse a decimal or `0x` hexadecimal integer; leading zeros do not mean octal. Raises ValueError if the value is
    not an integer, or is outside the bounds `least` and `most`.
    """
    text = str(value).strip() if isinstance(value, (str, int, float)) else ""
    if found := _DECIMAL_REGEX.fullmatch(text):
        number = int(found[1].replace("_", ""))
    elif _HEXADECIMAL_REGEX.fullmatch(text):
        number = int(text, 16)
    else:
        raise ValueError("must be a number, in digits and without a fraction, such as 42")
    if least is not None and number < least:
        raise ValueError(f"must be at least {least}")
    if most is not None and number > most:
        raise ValueError(f"must be at most {most}")
    return number


def parse_boolean(value: object) -> bool:
    """Parse `true`, `yes`, `on` or `1`, or their opposites, in any case."""
    word = _normalize_word(value)
    if word not in _TRUE_SPELLINGS | _FALSE_SPELLINGS:
        raise ValueError("must be true or false")
    return word in _TRUE_SPELLINGS


def is_off_or_synonym(value: object) -> bool:
    """Return whether a value is `off` or a synonym, for settings that can be switched off."""
    return _normalize_word(value) in _OFF_SPELLINGS


def parse_choice(value: object, choices: Sequence[str]) -> str:
    """Return the item of `choices` that matches `value`, or raise ValueError.

    Case is ignored and `_` equals `-`, so MySQL's `VERIFY_IDENTITY` matches `verify-identity`. The value `off` matches
    the choice `none` or `disabled`.
    """
    word = _normalize_word(value)
    for choice in choices if word is not None else ():
        if _normalize_word(choice) in {word, _CHOICE_SYNONYMS.get(word or "", word)}:
            return choice
        if is_off_or_synonym(choice) and is_off_or_synonym(word):
            return choice
    *first, last = (repr(choice) for choice in choices if choice)
    raise ValueError(f"must be {', '.join(first)} or {last}" if first else f"must be {last}")


def parse_comma_separated_list(value: object) -> list[str]:
    """Split a string, or each string in a list, at commas and line breaks, and return the non-empty items. Raises
    ValueError for any other type.
    """
    items = value if isinstance(value, (list, tuple)) else [value]
    if not all(isinstance(item, str) for item in items):
        raise ValueError("must be a list of values, or one text with commas between the values")
    parts = (part.strip() for item in items for part in re.split(r"[,\n]", str(item)))
    return [part for part in parts if part]


def has_unexpanded_variable(text: str) -> bool:
    """Return whether the text has a variable that a shell or template engine did not expand."""
    return _TEMPLATE_VARIABLE_REGEX.search(text[:4096]) is not None


def may_contain_password(text: str) -> bool:
    """Return whether an invalid input value looks as if it contains a password, as in USER:PASSWORD@HOST. Such a value
    must not be quoted in an error message.
    """
    return _POSSIBLE_PASSWORD_REGEX.search(_BRACKETED_IPV6_REGEX.sub("host", text)) is not None


def quote_unless_password(text: str) -> str:
    """Return an invalid input value in quotes for an error message, or just the words "the value" if the input may
    contain a password.
    """
    return "the value" if may_contain_password(text) else repr(text)


def _normalize_word(value: object) -> str | None:
    if not isinstance(value, (str, int)):
        return None
    return str(value).strip().lower().replace("_", "-")


def imply_source_tls_mode(settings: object) -> object:
    """Give raw TLS settings that name an authority but no mode the mode `verify-ca`, so that the authority is used."""
    if isinstance(settings, dict) and settings.get("ca"):
        return {"mode": "verify-ca"} | settings
    return settings
