"""Estimates how long a replica needs to apply the transactions in its relay log. This module does no I/O.

`Seconds_Behind_Source` gives only the age of the transaction that the replica is applying now. After a burst of writes
it shows a few seconds, although the remaining transactions may take minutes.
"""

from collections import deque
from dataclasses import replace
from typing import Final

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.mysql.servers.facts import DatabaseServerFacts

APPLY_RATE_WINDOW_SECONDS: Final = 5.0
"""The length of the window over which a lagging replica's rate of applying transactions is measured."""
RECEIVER_STALL_SECONDS: Final = 10.0


class CatchUpTimeEstimator:
    """Estimates how long a replica needs to apply its relay log, from the rate at which it has applied transactions
    between successive status polls.
    """

    def __init__(self) -> None:
        self._applied: deque[tuple[float, int]] = deque()

    def estimate_catch_up_seconds(self, facts: DatabaseServerFacts, now: float) -> int:
        """Record the replica's status `facts` at the time `now`, and estimate how many seconds it needs to apply the
        transactions in its relay log.

        Return 0 if nothing is waiting to be applied, or if no apply rate has been measured yet.
        """
        received = facts.executed.copy()
        for link in facts.links:
            received.update(link.received or GtidSet())
        applied, samples = _count_transactions(facts, facts.executed), self._applied
        if not (waiting := _count_transactions(facts, received) - applied):
            samples.clear()
            return 0
        samples.append((now, applied))
        while len(samples) > 2 and now - samples[1][0] >= APPLY_RATE_WINDOW_SECONDS:
            samples.popleft()
        since, before = samples[0]
        if now - since < APPLY_RATE_WINDOW_SECONDS or applied <= before:
            return 0
        return round(waiting * (now - since) / (applied - before))


class ReceiverStallDetector:
    """Notices a replica that cannot write its relay log, as on a full disk.

    Such a replica shows two running threads, no error and no lag.
    """

    def __init__(self) -> None:
        self._since: dict[tuple[str, tuple[str, int]], float] = {}

    def mark(self, facts: DatabaseServerFacts, now: float) -> DatabaseServerFacts:
        """Return `facts`, with a mark on each channel that has been writing one event for long."""
        writing = [(link.name, link.read_until) for link in facts.links if link.is_queueing]
        self._since = {place: self._since.get(place, now) for place in writing}
        stuck = {name for (name, _), at in self._since.items() if now - at >= RECEIVER_STALL_SECONDS}
        if not stuck:
            return facts
        links = (replace(e, cannot_write=True) if e.name in stuck else e for e in facts.links)
        return replace(facts, links=tuple(links))


def _count_transactions(facts: DatabaseServerFacts, gtids: GtidSet) -> int:
    if facts.dialect.is_mariadb:
        return sum(number for _, number in MariadbGtidPosition.from_gtid_set(gtids).last.values())
    return gtids.count()
