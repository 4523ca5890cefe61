"""Detects copy-and-paste mistakes in a configuration file, such as unexpanded template variables, typographic quotes
and non-breaking spaces.

Each function returns an error message, or "" if the text has no such mistake.
"""

import re

from kingbus.base.inputs.values import UNEXPANDED_VARIABLE_MESSAGE, has_unexpanded_variable

_NON_BREAKING_SPACES = "\u00a0\u2007\u202f\u3000"
_NON_BREAKING_SPACE_MESSAGE = "has a non-breaking space; replace it with a plain one"
_TYPOGRAPHIC_QUOTES = "\u2018\u2019\u201a\u201c\u201d\u201e\u00ab\u00bb"
_TYPOGRAPHIC_QUOTES_MESSAGE = "has typographic quotes; replace them with plain ones"
_INVISIBLE_CHARACTER_CHECK = (re.compile("[\u200b\u2060\ufeff\u00ad]"), "has an invisible character; type it again")
_VALUE_TYPO_CHECKS = (
    (re.compile(f"^[{_NON_BREAKING_SPACES}]|[{_NON_BREAKING_SPACES}](#|$)"), _NON_BREAKING_SPACE_MESSAGE),
    (re.compile(f"^[{_TYPOGRAPHIC_QUOTES}]"), _TYPOGRAPHIC_QUOTES_MESSAGE),
    _INVISIBLE_CHARACTER_CHECK,
)
_KEY_TYPO_CHECKS = ((re.compile(f"[{_NON_BREAKING_SPACES}]"), _NON_BREAKING_SPACE_MESSAGE), *_VALUE_TYPO_CHECKS)
_LINE_TYPO_CHECKS = (
    (re.compile("\t"), "has a tab; YAML takes only spaces"),
    *_KEY_TYPO_CHECKS,
    (re.compile(f"[{_TYPOGRAPHIC_QUOTES}]"), _TYPOGRAPHIC_QUOTES_MESSAGE),
    (re.compile(r"\$\{"), UNEXPANDED_VARIABLE_MESSAGE),
    (re.compile(r"^\s*[\w-]+(:[^\s]|\s*=)"), "must be `key: value`, with a space after the colon"),
    (re.compile(r"^---"), "begins a second document; a file has one"),
    (re.compile(r"^```"), "is the fence of a Markdown code block; remove it"),
    (re.compile(r'"[^"]*\\'), "has a backslash in double quotes; use single quotes"),
    (re.compile(r":\s+[*&@`%|>[]"), "has a value that needs quotes because of its first character"),
)


def find_typo_in_value(value: str) -> str:
    """Return a message if a configuration value has an unexpanded variable, typographic quotes or an invisible
    character, or else "".
    """
    return (
        UNEXPANDED_VARIABLE_MESSAGE
        if has_unexpanded_variable(value)
        else _first_matching_typo_message(_VALUE_TYPO_CHECKS, value)
    )


def find_typo_in_key(key: str) -> str:
    """Return a message if a configuration key has a hard-to-see character, such as a non-breaking space, or else ""."""
    return _first_matching_typo_message(_KEY_TYPO_CHECKS, key)


def find_typo_in_line(line: str) -> str:
    """Return the likely cause of a YAML syntax error in this line, or ""."""
    return _first_matching_typo_message(_LINE_TYPO_CHECKS, line)


def _first_matching_typo_message(flaws: tuple[tuple[re.Pattern[str], str], ...], text: str) -> str:
    return next((message for pattern, message in flaws if pattern.search(text[:4096])), "")
