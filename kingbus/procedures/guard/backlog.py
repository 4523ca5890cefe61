"""Estimates how long a replica needs for what it has received and not yet applied. Pure.

`Seconds_Behind_Source` only tells how old the transaction is that the replica applies now. After a
burst of writes it reads a few seconds, although the rest may take minutes.
"""

from collections import deque
from typing import Final

from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.mariadb_gtid import Position
from kingbus.servers.facts import Facts

MEASURE_SECONDS: Final = 5.0
"""The time over which the applier's rate is measured, while it has a backlog."""


class Backlog:
    """Follows one replica from look to look."""

    def __init__(self) -> None:
        self._applied: deque[tuple[float, int]] = deque()

    def seconds(self, facts: Facts, now: float) -> int:
        """Take in a look, and return the estimate; 0 if there is no backlog or no rate yet."""
        received = facts.executed.copy()
        for link in facts.links:
            received.update(link.received or GtidSet())
        applied, samples = _size(facts, facts.executed), self._applied
        if not (waiting := _size(facts, received) - applied):
            samples.clear()
            return 0
        samples.append((now, applied))
        while len(samples) > 2 and now - samples[1][0] >= MEASURE_SECONDS:
            samples.popleft()
        since, before = samples[0]
        if now - since < MEASURE_SECONDS or applied <= before:
            return 0
        return round(waiting * (now - since) / (applied - before))


def _size(facts: Facts, gtids: GtidSet) -> int:
    if facts.dialect.is_mariadb:
        return sum(number for _, number in Position.of(gtids).last.values())
    return gtids.count()
