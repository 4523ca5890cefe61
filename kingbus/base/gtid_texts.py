"""Fits very long GTID sets into texts and commands for people, and words the refusal of a feature that needs GTIDs.

The sets are recognized by their syntax, because many texts arrive finished: from a server, or from a node of another
version. Never pass data through here, such as JSON output, SQL results or rows.
"""

import re
from typing import Final

from kingbus.base.texts import UUID

SWITCH_GTIDS_ON_HINT: Final = "to switch GTIDs on, see docs/operating/primary-changes.md#switching-gtids-on"
WHOLE_SET_CHARS_MAX: Final = 1000
"""A set up to this length is shown whole. That is about twenty server UUIDs."""
_SHOWN_CHARS_MAX: Final = 150
_ARGUMENT_CHARS_MAX: Final = 100_000
"""Linux refuses to run a command that has an argument of 128 KiB."""

_SET_PATTERN: Final = re.compile(
    rf"(?<![\w-])(?:{UUID}:\w|\d++-\d++-\d)"
    # MySQL puts a line break after each comma. A set that was cut elsewhere ends with dots.
    r"(?:[\w-]++|:(?=\w)|\.\.(?=\d)|,(?:\s|\\n)?(?=[0-9a-fA-F]{1,10}(?:-|\.\.\.)))*(?:[,:]?\.\.\.)?"
)
_COMMAND_BEFORE_PATTERN: Final = re.compile(r"(?:kingbus(?: [^\s`]*[^\s`,;:.])* |--[a-z-]+ |['\"]\+?)\Z")
_COMMAND_CHARS_MAX: Final = 300


def describe_need_for_gtids(feature: str) -> str:
    """Say that a relay without GTIDs lacks `feature`, such as "an undo". `SWITCH_GTIDS_ON_HINT` goes with it."""
    return f"{feature} needs GTIDs, but the relay pulls by binlog file and position"


def shorten_gtid_sets(
    text: str, *, whole: str = "--json", keeps_commands: bool = True, longest: int = WHOLE_SET_CHARS_MAX
) -> str:
    """Cut each GTID set in `text` that is longer than `longest`, and say that `whole` shows all of it.

    A set in a command or in quotes is never cut, because the rest could pass for a valid set. It stays whole, or
    without `keeps_commands` becomes the placeholder SET.
    """
    if len(text) <= longest:
        return text
    note = f" (GTID set shortened; {whole} has all of it)" if whole else ""

    def shorten(found: re.Match[str]) -> str:
        gtids, start = found[0], found.start()
        if len(gtids) <= longest:
            return gtids
        if _COMMAND_BEFORE_PATTERN.search(text, max(start - _COMMAND_CHARS_MAX, 0), start):
            return gtids if keeps_commands else "SET"
        end = gtids.rfind(",", 0, _SHOWN_CHARS_MAX)
        return gtids[: (end if end > 0 else gtids.rfind(":", 0, _SHOWN_CHARS_MAX)) + 1] + "..." + note

    short = _SET_PATTERN.sub(shorten, text)
    return short if short == text or note in short else short + note


def split_into_arguments(gtids: object) -> str:
    """Format a set for `source accept-gap` or `source give-up`, as several words if it is too long for one."""
    text, words = str(gtids), []
    while len(text) > _ARGUMENT_CHARS_MAX and (end := text.rfind(",", 0, _ARGUMENT_CHARS_MAX) + 1):
        words.append(text[:end])
        text = text[end:]
    return " ".join([*words, text])


def join_arguments(words: list[str]) -> str:
    """Return the one set that `split_into_arguments` has split."""
    return ",".join(each.removesuffix(",") for each in words)
