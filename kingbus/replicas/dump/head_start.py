"""Decides whether the relay will receive the transactions of a replica that is ahead of the relay.

This module does no I/O. A source refuses such a replica because it knows that it never wrote those
transactions. A relay can learn that only from its source, so it sends error 1236 only on the
evidence of a report about the source.

The replica may just have been moved from the source. But it may also be a former primary, which
would skip the transactions that the source writes under the same GTIDs, so it is not served at
once. The receiver's lag cannot decide the question either: a stalled link looks like an idle
source.
"""

from enum import Enum, auto
from typing import Final

from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.pb.record_pb2 import FileRow
from kingbus.relay.served_rows import ServedState
from kingbus.replicas.dump.source_reports import SourceReport

CLOCK_TOLERANCE_SECONDS: Final = 2
"""The tolerance for comparing the source's clock with event times, which are both rounded down to
seconds.
"""


class ArrivalForecast(Enum):
    """Whether the relay will receive the transactions that a replica has in advance of the
    relay.
    """

    COMING = auto()
    """The source has the replica's extra transactions. For a replica that attaches by position, the
    source has more than the relay.
    """
    PENDING = auto()
    """It is not known yet whether the source has the replica's extra transactions, but the relay is
    replicating from the source and will soon find out.
    """
    UNKNOWN = auto()
    NEVER = auto()


def _has_unreceived_gtids(coming: GtidSet, executed: GtidSet) -> bool:
    """Return whether `coming`, a GTID set reported by the source, has transactions that the relay's
    set `executed` lacks.

    For MariaDB only the last GTID of each domain is compared. The servers of a domain share one
    sequence, so the reported ranges include GTIDs that never existed and would never arrive.
    """
    ends = MariadbGtidPosition.from_gtid_set(coming)
    return not (
        MariadbGtidPosition.from_gtid_set(executed).covers(ends)
        if ends.last
        else executed.contains(coming)
    )


class AheadReplicaTracker:
    """Tracks a replica that is ahead of the relay.

    The replica connected at the time `arrived`, on trio's clock, when the log was in `state`.
    """

    def __init__(self, state: ServedState, arrived: float) -> None:
        self.arrived = arrived
        self.arrived_at_source: float | None = None
        """The time at which the replica connected, by the source's clock, once that clock is
        known.
        """
        self._session = state.source
        # A log restored from a backup continues in a new epoch (series of binlog files) even with
        # the same source, so its epoch cannot identify the source.
        is_restored = state.source is None or not state.source.member_id
        self._epoch = None if is_restored else state.files[-1].epoch
        self._was_coming = False

    def record_source_clock(self, report: SourceReport) -> None:
        """Compute when the replica connected by the source's clock, so that this time can be
        compared with event timestamps. Only the first `report` that includes the source's time is
        used.
        """
        if self.arrived_at_source is None and report.clock is not None:
            self.arrived_at_source = report.clock - (report.asked_at - self.arrived)

    def forecast_arrival(
        self, extra: GtidSet | None, report: SourceReport, state: ServedState
    ) -> ArrivalForecast:
        """Decide from a report about the source whether the replica's extra transactions will
        arrive.

        `extra` holds the replica's GTIDs that `state` lacks, or is None if the replica asks by
        position. A source that falls silent has not lost anything yet, so the replica goes on
        waiting.
        """
        self.record_source_clock(report)
        found = self._forecast_from_report(extra, report, state)
        self._was_coming |= found is ArrivalForecast.COMING
        return (
            ArrivalForecast.COMING
            if found is ArrivalForecast.UNKNOWN and self._was_coming
            else found
        )

    def _forecast_from_report(
        self, extra: GtidSet | None, report: SourceReport, state: ServedState
    ) -> ArrivalForecast:
        if not report.has_source:
            return ArrivalForecast.NEVER
        if extra is not None and report.gtids_still_to_receive is not None:
            return (
                ArrivalForecast.COMING
                if report.gtids_still_to_receive.contains(extra)
                else ArrivalForecast.NEVER
            )
        if report.gtids_still_to_receive is not None and _has_unreceived_gtids(
            report.gtids_still_to_receive, state.executed
        ):
            return ArrivalForecast.COMING
        # No GTID sets can be compared, so judge by time: once the relay has received everything
        # that the source wrote before the replica connected, the replica's extra transactions will
        # never arrive.
        if self.is_after_replica_connected(state.files[-1].last_time):
            return ArrivalForecast.NEVER
        quiet = report.quiet_seconds
        if quiet is not None and report.asked_at - quiet > self.arrived:
            return ArrivalForecast.NEVER
        return ArrivalForecast.PENDING if report.is_receiving else ArrivalForecast.UNKNOWN

    def is_confirmed_by_source(self, state: ServedState) -> bool:
        """Return whether the source had the replica's transactions and has stayed connected since.

        Otherwise the source may have lost them meanwhile, and written others under the same GTIDs.
        """
        return self._was_coming and state.source is self._session

    def is_after_replica_connected(self, time: int) -> bool:
        """Return whether an event with this timestamp was certainly written after the replica
        connected.
        """
        return (
            self.arrived_at_source is not None
            and time > self.arrived_at_source + CLOCK_TOLERANCE_SECONDS
        )

    def is_file_from_other_source(self, file: FileRow) -> bool:
        """Return whether `file` belongs to another source than the one at the replica's arrival."""
        return self._epoch is not None and file.epoch != self._epoch
