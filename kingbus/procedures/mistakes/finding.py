"""Asks a node for a search. Imports nothing slow, since `binlog find` needs no more."""

from collections.abc import Callable, Mapping
from typing import Any, Final

from kingbus.admin.api.client import AdminClient
from kingbus.errors import KingbusError

LINE_SECONDS_MAX: Final = 600.0
"""Long, because the node may have to read a large file of the archive to find a moment."""


def search(
    api: AdminClient,
    channel: str,
    given: Mapping[str, str],
    take: Callable[[Any], object],
    *,
    limit: int | None = None,
) -> dict[str, Any]:
    """Pass on the lines of a node's answer, and return the last one. Raises KingbusError.

    What `take` got only counts if this returns: an earlier version ignores conditions.
    """
    connection = int(given.get("connection", 0)) or None
    too_old = KingbusError(
        "the node is too old to search by connection",
        hint="Upgrade it, or ask another with --admin.",
    )

    def checked(line: Mapping[str, Any]) -> None:
        if connection and "found" in line and "connection" not in line["found"]:
            raise too_old
        take(line)

    last = api.get_binlog_find(
        checked,
        table=given.get("table"),
        kind=given.get("kind"),
        gtid=given.get("gtid"),
        statement=given.get("statement"),
        time=given.get("time"),
        from_=given.get("from"),
        to=given.get("to"),
        connection=connection,
        min_rows=int(given.get("min_rows", 0)) or None,
        limit=limit,
        channel=channel,
        seconds=LINE_SECONDS_MAX,
    )
    if last.get("connection") != connection:
        raise too_old
    return last
