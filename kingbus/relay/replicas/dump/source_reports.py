"""Queries which transactions the source has that the relay lacks, to decide whether a replica that is ahead of the
relay should wait.

Each query costs a login at the source, so all waiting replicas of a replication channel on a node share the result.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from typing import Final

import trio

from kingbus.mysql.binlog.gtid import GtidSet

SOURCE_QUERY_PAUSE_SECONDS: Final = 0.2
"""The minimum pause between two queries of the source's GTID set on behalf of replicas that are ahead of the relay,
however many such replicas are waiting.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceStateReport:
    """The state of the source server as the leader node reports it. The report is used to decide whether a replica that
    is ahead of the relay should wait or be refused. The default values mean that nothing is known.
    """

    has_source: bool = True
    """Whether the relay has a source from which the transactions of a replica that is ahead could still arrive. If
    False, such a replica is refused.
    """
    gtids_still_to_receive: GtidSet | None = None
    """The GTIDs that the source had executed but the relay had not yet received when the source was queried, or None if
    the source did not answer.
    """
    clock: int | None = None
    """The source server's current time in Unix seconds when it was queried, or None if unknown."""
    primary_id: int | None = None
    """The source's server id, if it has answered and is not read-only."""
    writable_source_uuid: str | None = None
    is_receiving: bool = False
    quiet_seconds: float | None = None
    """The seconds since the source last signalled to the relay that it had no more binlog events to send, or None if
    unknown.
    """
    skipped: Sequence[int] = ()
    """After a change of source, the range of the new source's binlog file that the relay skips because it already has
    those transactions, as (file number, end position at the relay, end position at the source). Empty once the skip is
    recorded in the Raft log.
    """
    requested_at: float = 0.0
    """The time on trio's clock at which this node asked for the source's state."""


class SourceReportCache:
    """Fetches and caches the source's state (`SourceStateReport`) for replicas that are ahead of the relay. Reports are
    fetched only while `run` is running.

    The function `ask` fetches one report, and must have a time limit and raise nothing. When `ask` returns, this node
    has applied all Raft log entries that the leader had.
    """

    def __init__(self, ask: Callable[[], Awaitable[SourceStateReport]]) -> None:
        self._ask = ask
        self._latest: SourceStateReport | None = None
        self._asked_at = float("-inf")
        self._wanted = trio.Event()

    def request_report_since(self, moment: float, *, age_max: float) -> SourceStateReport | None:
        """Return the cached report of the source's state if it was requested after the time `moment`, or else None.

        A new report is fetched in the background if there is no such report, or if it is older than `age_max` seconds.
        """
        if self._asked_at < max(moment, trio.current_time() - age_max):
            self._wanted.set()
        return self.cached_report_since(moment)

    def cached_report_since(self, moment: float) -> SourceStateReport | None:
        """Return the cached report of the source's state if it was requested after the time `moment`, or else None. No
        new report is fetched.
        """
        latest = self._latest
        return latest if latest is not None and latest.requested_at >= moment else None

    async def run(self) -> None:
        """Fetch a new report of the source's state whenever a waiting replica asks for one, until cancelled."""
        while True:
            await self._wanted.wait()
            self._wanted, self._asked_at = trio.Event(), trio.current_time()
            self._latest = replace(await self._ask(), requested_at=self._asked_at)
            await trio.sleep(SOURCE_QUERY_PAUSE_SECONDS)
