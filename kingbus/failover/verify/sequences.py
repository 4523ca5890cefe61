"""Tells a MariaDB sequence that a running statement has advanced from one that really differs.

A sequence moves at once at the source, but reaches the binary log only when the statement ends. Until then the source
is ahead of a replica that has applied everything.
"""

import time
from collections.abc import Sequence
from typing import Any, Final, Literal, NamedTuple

from kingbus.failover.verify.pair import ComparedServerPair
from kingbus.mysql.servers.server import AdminServerConnection

_STATEMENT_SECONDS_MAX: Final = 60.0
"""A statement that has run for longer is not waited for."""
_POLL_SECONDS: Final = 0.1
_STATEMENT_AGES_SQL: Final = (
    "SELECT time_ms / 1e3 FROM information_schema.processlist WHERE id <> CONNECTION_ID()"
    " AND (info IS NOT NULL OR command IN ('Query', 'Execute', 'Bulk_execute', 'Killed'))"
)


class _State(NamedTuple):
    position: tuple[int, int]
    """Rises whenever values are drawn, also in a sequence that descends or cycles."""
    options: dict[str, Any]


def follow_sequence(pair: ComparedServerPair, queries: Sequence[str]) -> Literal["reached", "unknown", "unexplained"]:
    """Wait until the replica's sequence has reached the position that the source's has now.

    `queries` select the sequence's row at each server. `unexplained` means that no running statement can account for a
    difference, so the row can be compared like any other.
    """
    if pair.source is None or pair.source not in pair.servers:
        return "unexplained"
    at = pair.servers.index(pair.source)

    def read_replica() -> _State:
        pair.catch_up()
        return _read_state(pair.servers[1 - at], queries[1 - at])

    first, goal = read_replica(), _read_state(pair.source, queries[at])
    if first.options != goal.options or first.position > goal.position:
        return "unexplained"
    seen_at = time.monotonic()
    while True:
        waited = time.monotonic() - seen_at
        ages = [age for (age,) in pair.source.rows(_STATEMENT_AGES_SQL) if age >= waited]
        latest = read_replica()
        if latest.position >= goal.position:
            return "reached"
        if not ages:
            return "unexplained" if pair.sees_sessions and latest == first else "unknown"
        if min(ages) > _STATEMENT_SECONDS_MAX:
            return "unknown"
        time.sleep(_POLL_SECONDS)


def _read_state(server: AdminServerConnection, query: str) -> _State:
    (row,) = server.ask(query)
    direction = -1 if row["increment"] < 0 else 1
    return _State((row.pop("cycle_count"), direction * row.pop("next_not_cached_value")), row)
