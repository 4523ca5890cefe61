"""Builds the warnings that tell a user why a binlog search may have missed transactions, for example because the relay
lags behind its source.
"""

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from enum import StrEnum
from typing import Any, Final

from kingbus.base.texts import escape_and_truncate, format_count_with_noun

SOURCE_SILENCE_WARNING_SECONDS: Final = 5
"""After this many seconds without an event or heartbeat from the source server, a binlog search warns that its results
may be incomplete.
"""


class SearchWarningCode(StrEnum):
    """The reasons why the result of a binlog search may be incomplete or misleading. The values are part of the admin
    API.
    """

    BEHIND = "behind"
    NO_ARCHIVE = "no-archive"
    BEFORE_LOG = "before-log"
    GAP = "accepted-gap"
    NOT_IN_LOG = "not-in-log"
    XA_ROLLED_BACK = "xa-rolled-back"
    XA_PREPARED = "xa-prepared"
    NOT_LOGGED = "not-logged"
    NO_CONNECTION = "no-connection"
    CONNECTION_REUSED = "connection-reused"
    RENAMES_UNREAD = "renames-unread"
    LONG_STATEMENT = "long-statement"


SearchWarnings = dict[SearchWarningCode, str]
"""The warnings of a binlog search, as a mapping from warning code to message. Empty messages are ignored."""


def may_have_missed(codes: Collection[str], given: Mapping[str, str]) -> bool:
    """Tell whether a search for the conditions `given` may be incomplete, by the `codes` of its warnings.

    Unknown codes count too. If a search with a beginning needs the archive, `NO_ARCHIVE` comes with `BEFORE_LOG`.
    """
    harmless = {SearchWarningCode.XA_ROLLED_BACK, SearchWarningCode.XA_PREPARED, SearchWarningCode.NOT_LOGGED}
    if given.keys() & {"from", "gtid", "time"}:
        harmless.add(SearchWarningCode.NO_ARCHIVE)
    return not harmless.issuperset(codes)


def join_search_warnings(limits: SearchWarnings) -> str:
    """Join the non-empty warning messages of a binlog search with semicolons."""
    return "; ".join(filter(None, limits.values()))


def warnings_as_json(limits: SearchWarnings) -> dict[str, Any]:
    """Return the warnings of a binlog search as two JSON fields: `warning` (all messages joined, or null) and
    `warnings` (a list of codes and messages).
    """
    coded = [{"code": code.value, "text": text} for code, text in limits.items() if text]
    return {"warning": join_search_warnings(limits) or None, "warnings": coded}


def read_search_warning_codes(last: Mapping[str, Any]) -> set[str]:
    """Return the warning codes from the final summary line of a binlog search."""
    return {warning["code"] for warning in last["warnings"]}


def format_missing_connection_id_warning(count: int) -> str:
    """Return a warning that a search by connection id left out `count` transactions because the binlog does not record
    their connection id. Return "" if `count` is 0.
    """
    if not count:
        return ""
    return (
        f"the log does not name the connection of {format_count_with_noun(count, 'transaction')} that may match "
        "otherwise (MariaDB logs it for row events only from 11.5 on)"
    )


def format_long_statement_warning(transactions: Sequence[str]) -> str:
    """Return a warning that names the transactions in which a statement was searched only in part, or ""."""
    if not transactions:
        return ""
    return (
        f"the search has cut very long statements, so it may have missed the text in "
        f"{format_count_with_noun(len(transactions), 'transaction')} (after 256 KiB of a statement only literal text "
        f"matches, and after 16 MiB nothing): {escape_and_truncate(', '.join(transactions), 500)}"
    )


def format_relay_lag_warning(receiver: Mapping[str, Any], *, until: float | None, now: float) -> str:
    """Return a warning for a binlog search if the relay may not yet have received all of the source's transactions up
    to the Unix time `until`, or else "".

    `receiver` is the status of the leader's replication connection to the source.
    """
    complete, last = (_parse_unix_time(receiver.get(key)) for key in ("received_until", "last_received"))
    if not receiver["mysql_addr"] or (until is not None and until <= complete):
        return ""
    heard = max(last, complete and complete - (receiver.get("clock_difference_seconds") or 0))
    if receiver["status"] != "running":
        why = f"the receiver is not running ({receiver['status']})"
    elif behind := receiver["seconds_behind_source"]:
        why = f"the receiver is {behind} s behind the source"
    elif heard and now - heard > SOURCE_SILENCE_WARNING_SECONDS:
        why = f"the source has been silent for {now - heard:.0f} s"
    else:
        return ""
    since = f" until {receiver['last_received']}" if last else ""
    return f"the relay may be behind: {why}, so only the transactions received{since} were searched"


def _parse_unix_time(text: str | None) -> float:
    return datetime.fromisoformat(text).timestamp() if text else 0.0
