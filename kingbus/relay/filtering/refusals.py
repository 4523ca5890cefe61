"""Formats and parses the error that a replica gets when the `--tables` filter cannot handle a transaction.

A point-in-time recovery can read this error only as text, from a MySQL server's Last_IO_Error. Members of released
versions send the same text, so its words must not change.
"""

import re
from dataclasses import dataclass
from typing import Final

TABLES_OPTION_NAME: Final = "--tables"
"""The command-line option that restricts a replication user to certain tables, as quoted in the table filter's error
messages.
"""

_REFUSAL_PREFIX_TEMPLATE: Final = "Transaction {} cannot be filtered by " + TABLES_OPTION_NAME
_REASON_SEPARATOR: Final = " Reason: "
_REFUSAL_PATTERN: Final = re.compile(_REFUSAL_PREFIX_TEMPLATE.format(r"(\S+)") + rf"\.(.*?){_REASON_SEPARATOR}(.*)")


@dataclass(frozen=True, slots=True, kw_only=True)
class FilterRefusal:
    """The parsed error message that a replica gets when the per-user table filter (`--tables`) cannot handle a
    transaction.

    `may_skip_transaction` is true if the operator can skip that transaction and later transactions will still be
    filtered correctly.
    """

    transaction: str
    reason: str
    may_skip_transaction: bool


def format_filter_refusal(transaction: str, reason: str, way_past: str) -> str:
    """Format the error message for a transaction that the table filter cannot handle. `way_past` tells the user how to
    skip the transaction, and is "" if it must not be skipped.
    """
    advice = f" Wait until all before it is applied, {way_past}." if way_past else ""
    # Put the advice before the reason, because MySQL 5.6 cuts Last_IO_Error after 320 characters.
    return f"{_REFUSAL_PREFIX_TEMPLATE.format(transaction)}.{advice}{_REASON_SEPARATOR}{reason}"


def parse_filter_refusal(text: str) -> FilterRefusal | None:
    """Parse a replica's Last_IO_Error of the form "Transaction ... cannot be filtered by --tables".
    Return None if `text` is any other error.
    """
    found = _REFUSAL_PATTERN.search(text)
    return found and FilterRefusal(transaction=found[1], reason=found[3], may_skip_transaction=bool(found[2]))


def replace_tables_option_name(option: str, reason: str) -> str:
    """Replace `--tables` in the table filter's error message by `option`, for commands whose option for the table list
    has another name.
    """
    return reason.replace(TABLES_OPTION_NAME, option)
