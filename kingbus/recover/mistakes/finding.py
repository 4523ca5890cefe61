"""Sends a search for binlog transactions to a kingbus node, and defines the summary by which the operator can check the
transactions selected for an undo or a recovery. This module avoids slow imports, so that `kingbus binlog find` starts
quickly.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, Final

from kingbus.admin.api.client import AdminClient
from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.base.inputs.times import parse_time

SEARCH_RESULT_LINE_TIMEOUT_SECONDS: Final = 600.0
"""How long to wait for each line of a kingbus node's streamed response to a binlog search. The timeout is long because
a search by time may have to read a large archived binlog file first.
"""
_UNCOUNTED_ROWS: Final = 1 << 53
"""Only changes that were logged as statements, whose rows are unknown, match this `min_rows`."""
_INDIRECT_WRITER: Final = re.compile(
    r"(?is)\s*(?:CREATE|ALTER)\b[^(]*?\b(?:TRIGGER\b.*?\bON|VIEW|FUNCTION)\s+(?:IF NOT EXISTS\s+)?"
    r"(?:(?:`[^`]+`|[\w$]+)\.)?(`[^`]+`|[\w$]+)"
)
"""Finds the name by which a statement can write elsewhere: a trigger's table, a view or a function."""


def search_binlog(
    api: AdminClient, channel: str, given: Mapping[str, str], take: Callable[[Any], object], *, limit: int | None = None
) -> dict[str, Any]:
    """Search the binlog on a kingbus node for transactions that match the conditions `given`. Pass each line of the
    streamed answer to `take`, and return the final summary line.

    Raises KingbusError.
    """
    last = api.get_binlog_find(
        take,
        table=given.get("table"),
        kind=given.get("kind"),
        gtid=given.get("gtid"),
        statement=given.get("statement"),
        time=given.get("time"),
        from_=given.get("from"),
        to=given.get("to"),
        connection=int(given.get("connection", 0)) or None,
        min_rows=int(given.get("min_rows", 0)) or None,
        limit=limit,
        channel=channel,
        seconds=SEARCH_RESULT_LINE_TIMEOUT_SECONDS,
    )
    if doubt := next(_find_indirect_writes(api, channel, given), ""):
        last["warning"] = "; ".join(filter(None, [last["warning"], doubt]))
        last["warnings"].append({"code": "indirect-write", "text": doubt})
    return last


def list_found_transactions(
    api: AdminClient, channel: str, **conditions: Any
) -> tuple[list[Mapping[str, Any]], Mapping[str, Any]]:
    """Return the transactions that match these parameters of `GET /binlog/find`, and the final summary line."""
    lines: list[Mapping[str, Any]] = []
    last = api.get_binlog_find(lines.append, channel=channel, seconds=SEARCH_RESULT_LINE_TIMEOUT_SECONDS, **conditions)
    return [line["found"] for line in lines if "found" in line], last


def _find_indirect_writes(api: AdminClient, channel: str, given: Mapping[str, str]) -> Iterator[str]:
    """Yield warnings of statements that may have changed a searched table without naming it.

    Only the triggers, views and functions that the log has from a day before the searched time on are known.
    """

    def search(**conditions: Any) -> list[Mapping[str, Any]]:
        return list_found_transactions(api, channel, to=given.get("to"), **conditions)[0]

    if "table" not in given or given.get("kind", "").lower() == "ddl":
        return
    try:
        names = {name.lower() for _, name in TablePatterns.parse(given["table"]).exact_names if name}
    except ValueError:
        return
    since = given.get("from")
    earlier = since and datetime.fromtimestamp(max(0, parse_time(since, zone=UTC).timestamp() - 86400), UTC).isoformat()
    for name in sorted(names):
        found = (
            _INDIRECT_WRITER.match(it["statement"] or "") for it in search(kind="ddl", statement=name, from_=earlier)
        )
        for writer in sorted({it[1].strip("`").lower() for it in found if it} - names):
            for hit in search(statement=writer, gtid=given.get("gtid"), from_=since, min_rows=_UNCOUNTED_ROWS, limit=1):
                yield (
                    f"{hit['gtid'] or hit['time']} was logged as a statement that uses {writer}, and may have changed "
                    f"{name} through a trigger, a view or a function"
                )


@dataclass(slots=True, kw_only=True)
class SelectionSummary:
    """Statistics about the binlog transactions that the operator has selected for an undo or a recovery. The field
    names are the keys that `--json` prints.

    `first` and `last` are the earliest and the latest commit time.
    """

    transactions: int = 0
    first: str | None = None
    last: str | None = None
    connection_count: int = 0
    connections: list[dict[str, int | None]] = field(default_factory=list)
    """The client connections that committed most of the selected transactions. Each item holds the `server_id`, the
    connection ID (`connection`) and the number of `transactions`.
    """
    tables: dict[str, int] = field(default_factory=dict)
    """For each table, the number of transactions that changed it."""
    rows: dict[str, int] = field(default_factory=dict)
    """The number of rows that the selected transactions changed, keyed by "insert", "update" or "delete"."""
    uncounted: int = 0
    """The number of selected transactions for which the binlog gives no row count, for example because they were logged
    in statement format.
    """
    xa: int = 0
    """The number of XA transactions."""
