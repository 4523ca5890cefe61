"""Writes and parses the error message with which a filtered dump ends.

A recovery gets the error only as text, in a MySQL server's Last_IO_Error. Members of released
versions send the same text, so its words must not change.
"""

import re
from dataclasses import dataclass
from typing import Final

OPTION: Final = "--tables"
"""The option by which error messages refer to the list of tables."""

_HEAD: Final = "Transaction {} cannot be filtered by " + OPTION
_REASON: Final = " Reason: "
_TEXT: Final = re.compile(_HEAD.format(r"(\S+)") + rf"\.(.*?){_REASON}(.*)")


@dataclass(frozen=True, slots=True, kw_only=True)
class Refusal:
    """A parsed error about a transaction that cannot be filtered.

    `may_skip` says that later transactions are filtered correctly if this one is skipped.
    """

    transaction: str
    reason: str
    may_skip: bool


def refusal_text(transaction: str, reason: str, way_past: str) -> str:
    """Format the error message for a transaction that the table filter cannot handle. `way_past`
    tells the user how to skip the transaction, and is "" if it must not be skipped.
    """
    advice = f" Wait until all before it is applied, {way_past}." if way_past else ""
    # The reason is last, because MySQL 5.6 shows only 320 characters.
    return f"{_HEAD.format(transaction)}.{advice}{_REASON}{reason}"


def refusal_in(text: str) -> Refusal | None:
    """Parse the table filter's refusal out of a replica's error message (Last_IO_Error). Return
    None if the message is about something else.
    """
    found = _TEXT.search(text)
    return found and Refusal(transaction=found[1], reason=found[3], may_skip=bool(found[2]))


def reason_for(option: str, reason: str) -> str:
    """Reword a reason for a command that names its tables with another option."""
    return reason.replace(OPTION, option)
