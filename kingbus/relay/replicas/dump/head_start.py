"""Decides whether a replica that has transactions which the relay lacks should wait for the relay to catch up, or be
refused.

A MySQL source refuses such a replica at once with error 1236. The relay does so only if a report on its source shows
that the transactions will never arrive, because the replica may just have been moved from that source. The replica is
not served in the meantime: it may be a former primary, which would skip different transactions with the same GTIDs. The
relay's own lag proves nothing, because a stalled connection looks like an idle source. This module does no I/O.
"""

import math
from enum import Enum, auto
from typing import Final

from kingbus.base.pb.command_pb2 import AheadReader
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.mysql.servers.identity import GALERA_IDENTITY_INFIX
from kingbus.relay.log.served_rows import ReadOnlyChannelState
from kingbus.relay.replicas.dump.source_reports import SourceStateReport
from kingbus.relay.state.choice import select_gtids_written_by

CLOCK_TOLERANCE_SECONDS: Final = 2
"""An event counts as written after a replica connected only if its timestamp is more than this many seconds later,
because event times and the source's clock are both rounded down to seconds.
"""


class GtidArrivalForecast(Enum):
    """The forecast for a replica that is ahead of the relay: whether the relay will still receive the replica's extra
    transactions from the source.
    """

    COMING = auto()
    """The source has the transactions by which the replica is ahead of the relay, so they will arrive. For a replica
    that uses file and position, it is only known that the source has more than the relay.
    """
    PENDING = auto()
    """It is not known yet whether the source has the replica's extra transactions, but the relay is replicating from
    the source and will soon find out.
    """
    UNKNOWN = auto()
    NEVER = auto()


def _has_unreceived_gtids(coming: GtidSet, executed: GtidSet) -> bool:
    """Return whether `coming`, a GTID set reported by the source, has transactions that the relay's set `executed`
    lacks.

    For MariaDB only the last GTID of each domain is compared. The servers of a domain share one sequence, so the
    reported ranges include GTIDs that never existed and would never arrive.
    """
    ends = MariadbGtidPosition.from_gtid_set(coming)
    return not (
        MariadbGtidPosition.from_gtid_set(executed).is_at_or_past(ends) if ends.last else executed.contains(coming)
    )


class AheadReplicaTracker:
    """Tracks a waiting replica that has transactions which the relay lacks, to decide whether those will still arrive
    from the source.

    `arrived` is the time on trio's clock at which the replica connected, and `state` is the relay's state at that time.
    """

    def __init__(self, state: ReadOnlyChannelState, arrived: float) -> None:
        self.arrived = arrived
        self.arrived_at_source: float | None = None
        """The time at which the replica connected, by the source's clock, once that clock is known."""
        self._session = state.source
        # Remember the current epoch (the series of binlog files from one source), to notice a change of source. Skip
        # this for a relay restored from a backup, which starts a new epoch even with the same source.
        is_restored = state.source is None or not state.source.member_id
        self._epoch = None if is_restored else state.files[-1].epoch
        self._was_coming = False

    def record_source_clock(self, report: SourceStateReport) -> None:
        """Compute when the replica connected by the source's clock, so that this time can be compared with event
        timestamps. Only the first `report` that includes the source's time is used.
        """
        if self.arrived_at_source is None and report.clock is not None:
            self.arrived_at_source = report.clock - (report.requested_at - self.arrived)

    def forecast_extra_gtid_arrival(
        self, extra: GtidSet | None, report: SourceStateReport, state: ReadOnlyChannelState
    ) -> GtidArrivalForecast:
        """For a replica that is ahead of the relay, decide from `report`, the source's current state, whether the relay
        will still receive the replica's extra transactions.

        `extra` has those GTIDs, or is None if the replica uses file and position. If the source had them and then stops
        answering, they still count as coming.
        """
        self.record_source_clock(report)
        found = self._forecast_from_report(extra, report, state)
        self._was_coming |= found is GtidArrivalForecast.COMING
        return GtidArrivalForecast.COMING if found is GtidArrivalForecast.UNKNOWN and self._was_coming else found

    def _forecast_from_report(
        self, extra: GtidSet | None, report: SourceStateReport, state: ReadOnlyChannelState
    ) -> GtidArrivalForecast:
        if not report.has_source:
            return GtidArrivalForecast.NEVER
        if extra is not None and report.gtids_still_to_receive is not None:
            return (
                GtidArrivalForecast.COMING
                if report.gtids_still_to_receive.contains(extra)
                else GtidArrivalForecast.NEVER
            )
        if report.gtids_still_to_receive is not None and _has_unreceived_gtids(
            report.gtids_still_to_receive, state.executed
        ):
            return GtidArrivalForecast.COMING
        # No GTID sets can be compared, so judge by time: once the relay has received everything that the source wrote
        # before the replica connected, the replica's extra transactions will never arrive.
        if self.is_after_replica_connected(state.files[-1].last_time):
            return GtidArrivalForecast.NEVER
        quiet = report.quiet_seconds
        if quiet is not None and report.requested_at - quiet > self.arrived:
            return GtidArrivalForecast.NEVER
        return GtidArrivalForecast.PENDING if report.is_receiving else GtidArrivalForecast.UNKNOWN

    def describe_refusal(
        self, extra: GtidSet | None, state: ReadOnlyChannelState, own_clock: SourceStateReport
    ) -> AheadReader:
        """Build the record of a replica whose extra transactions may still arrive, from this source or another.

        `own_clock` has this node's time when the replica connected, in case the source's is unknown.
        """
        arrived = own_clock.clock if self.arrived_at_source is None else self.arrived_at_source
        return AheadReader(
            lacking=extra.encode() if extra else b"",
            newer_from=int(arrived or 0) + CLOCK_TOLERANCE_SECONDS + 1,
            epoch=state.files[-1].epoch,
        )

    def describe_loss(
        self,
        extra: GtidSet | None,
        report: SourceStateReport,
        state: ReadOnlyChannelState,
        own_clock: SourceStateReport,
    ) -> AheadReader:
        """Build the record of a replica whose extra transactions the source lacks, according to `report`.

        If they are of that source's own log, it has lost them. Those of other servers may only be late.
        """
        refusal = self.describe_refusal(extra, state, own_clock)
        source = state.source.source_uuid.lower() if state.source is not None else ""
        if report.clock is None or report.gtids_still_to_receive is None:
            return refusal
        if extra is not None:
            lost = select_gtids_written_by(source, extra.subtract(report.gtids_still_to_receive))
            # All nodes of a Galera cluster write under one server id.
            if not lost or GALERA_IDENTITY_INFIX in source:
                return refusal
            refusal.lacking = lost.encode()
        refusal.is_lost, refusal.newer_from = True, report.clock
        return refusal

    def has_source_confirmed_extra_gtids(self, state: ReadOnlyChannelState) -> bool:
        """Return whether the source reported having the transactions by which the replica is ahead, and the relay has
        stayed connected to the source since.

        After a reconnect, the source may have lost those transactions and written others under the same GTIDs.
        """
        return self._was_coming and state.source is self._session

    def is_after_replica_connected(self, time: int) -> bool:
        """Return whether an event with this timestamp was certainly written after the replica connected."""
        return self.arrived_at_source is not None and time > self.arrived_at_source + CLOCK_TOLERANCE_SECONDS

    def is_rewritten(
        self, extra: GtidSet, file: FileRow, written: int, state: ReadOnlyChannelState, *, follows_restart: bool
    ) -> bool:
        """Return whether the source wrote `extra` itself, at `written`, in a file begun after the replica connected.

        That shows a crash even within the tolerance, which is for the clocks of other servers. The source's clock
        is rounded down, so the replica may have come up to a second later. Within that second, only a file that
        `follows_restart` counts: no replica reads from a server and moves on so soon after its start.
        """
        is_own = state.source is not None and select_gtids_written_by(state.source.source_uuid.lower(), extra)
        arrived = math.inf if self.arrived_at_source is None else self.arrived_at_source
        is_later = file.start.created > arrived if follows_restart else file.start.created >= arrived + 1
        return bool(is_own) and file.epoch == self._epoch and is_later and written >= file.start.created

    def is_file_from_other_source(self, file: FileRow) -> bool:
        """Return whether the binlog `file` comes from a different source server than the source that the relay had when
        the replica connected.
        """
        return self._epoch is not None and file.epoch != self._epoch
