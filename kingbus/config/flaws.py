"""Recognises what templates, web pages and word processors leave in a configuration.

Each function returns the reason for a message, or "" if it finds nothing.
"""

import re

from kingbus.inputs.values import UNEXPANDED, has_variable

_SPACES = "\u00a0\u2007\u202f\u3000"
_ODD_SPACE = "has a non-breaking space; replace it with a plain one"
_QUOTES = "\u2018\u2019\u201a\u201c\u201d\u201e\u00ab\u00bb"
_ODD_QUOTES = "has typographic quotes; replace them with plain ones"
_INVISIBLE = (re.compile("[\u200b\u2060\ufeff\u00ad]"), "has an invisible character; type it again")
_VALUE_FLAWS = (
    (re.compile(f"^[{_SPACES}]|[{_SPACES}](#|$)"), _ODD_SPACE),
    (re.compile(f"^[{_QUOTES}]"), _ODD_QUOTES),
    _INVISIBLE,
)
_KEY_FLAWS = ((re.compile(f"[{_SPACES}]"), _ODD_SPACE), *_VALUE_FLAWS)
_LINE_FLAWS = (
    (re.compile("\t"), "has a tab; YAML takes only spaces"),
    *_KEY_FLAWS,
    (re.compile(f"[{_QUOTES}]"), _ODD_QUOTES),
    (re.compile(r"\$\{"), UNEXPANDED),
    (re.compile(r"^\s*[\w-]+(:[^\s]|\s*=)"), "must be `key: value`, with a space after the colon"),
    (re.compile(r"^---"), "begins a second document; a file has one"),
    (re.compile(r"^```"), "is the fence of a Markdown code block; remove it"),
    (re.compile(r'"[^"]*\\'), "has a backslash in double quotes; use single quotes"),
    (re.compile(r":\s+[*&@`%|>[]"), "has a value that needs quotes because of its first character"),
)


def flaw_of(value: str) -> str:
    """Return a message if a configuration value has an unexpanded variable, typographic quotes or
    an invisible character, or else "".
    """
    return UNEXPANDED if has_variable(value) else _first_flaw(_VALUE_FLAWS, value)


def flaw_of_key(key: str) -> str:
    """Return a message if a configuration key has a hard-to-see character, such as a non-breaking
    space, or else "".
    """
    return _first_flaw(_KEY_FLAWS, key)


def flaw_of_line(line: str) -> str:
    """Return the likely cause of a YAML syntax error in this line, or ""."""
    return _first_flaw(_LINE_FLAWS, line)


def _first_flaw(flaws: tuple[tuple[re.Pattern[str], str], ...], text: str) -> str:
    return next((message for pattern, message in flaws if pattern.search(text[:4096])), "")
