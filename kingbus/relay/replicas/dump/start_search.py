"""Finds the binlog position at which a connecting replica starts, and makes the replica wait if it is ahead of this
relay node.

The modules `start` and `head_start` make the decisions; this module fetches their inputs from the local binlog, the
Raft leader and the source. A waiting replica is sent no transactions, and its request is checked again once the relay
has caught up.
"""

import math
import time
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, replace
from typing import Final, Protocol, runtime_checkable

import trio

from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import AheadReader
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import FormatDescription
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition, make_domain_server_key
from kingbus.mysql.protocol import errors
from kingbus.mysql.protocol.errors import MySQLError
from kingbus.relay.log.served_rows import ReadableBinlog
from kingbus.relay.replicas.dump.ahead_gate import AheadReaderGate, find_transaction
from kingbus.relay.replicas.dump.file_heads import read_description
from kingbus.relay.replicas.dump.head_start import CLOCK_TOLERANCE_SECONDS, AheadReplicaTracker, GtidArrivalForecast
from kingbus.relay.replicas.dump.output import DumpOutput, DumpSink
from kingbus.relay.replicas.dump.position_start import error_for_position_in_gap, refuse_start
from kingbus.relay.replicas.dump.request import (
    STATE_CATCHING_UP,
    STATE_WAITING_FOR_FIRST_FILE,
    STATE_WAITING_FOR_SOURCE,
    DumpProgress,
    DumpRequest,
    refused,
)
from kingbus.relay.replicas.dump.rivals import find_second_meaning, is_event_start, read_last_event_type
from kingbus.relay.replicas.dump.same_server import error_for_duplicate_identity
from kingbus.relay.replicas.dump.session import DumpSession
from kingbus.relay.replicas.dump.source_reports import SourceReportCache, SourceStateReport
from kingbus.relay.replicas.dump.start import DumpStartPosition, ReplicaAheadOfRelay, WaitForFirstFile
from kingbus.relay.sql.replica_status import ReplicaStatusValues
from kingbus.relay.state.changes import VisibleEnd

CATCH_UP_SECONDS_MAX: Final = 30.0
"""The default of the setting `server.wait-for-catch-up`: how many seconds a replica that is ahead of this relay node is
kept waiting while it is unknown whether the source has the replica's extra transactions.
"""
CATCH_UP_RETRY_SECONDS: Final = 0.5
"""When a replica is ahead of this node and the cluster has no Raft leader, the node waits this many seconds before it
asks for the leader's commit index again.
"""
POLL_INTERVAL_RANGE_SECONDS: Final = (0.02, 1.0)
SOURCE_QUERY_INTERVAL_RANGE_SECONDS: Final = (0.5, 5.0)
"""The shortest and longest interval between queries of the source's state while a replica is ahead of the relay. The
interval grows with the time that the replica has waited, as does the interval of local checks
(`POLL_INTERVAL_RANGE_SECONDS`).
"""
REPORT_WAIT_SECONDS_MAX: Final = 1.0
"""The longest time that the start of a binlog dump is delayed to ask the source for its GTIDs and clock. After that the
dump is judged without the answer.
"""


class ServerIdProvider(Protocol):
    """An object that provides the relay's own MySQL server id, which is written into generated binlog events such as
    heartbeats.
    """

    @property
    def server_id(self) -> int: ...


@runtime_checkable
class KnowsReceiver(Protocol):
    """An object that can report the status of the relay's own replication from the source, which runs on the Raft
    leader.
    """

    async def receiver(self) -> ReplicaStatusValues | None:
        """Return the status of the relay's replication from the source, like SHOW REPLICA STATUS, or None if no source
        is configured.
        """
        ...


@dataclass(eq=False, repr=False)
class DumpStartFinder:
    """Finds the binlog file and position at which a replica's dump starts, waiting if the replica is ahead of this
    node. `reports` tells whether the source has the replica's extra transactions; if it is None, the source is never
    asked. `gate` keeps the refusals of replicas that are ahead.
    """

    relay: ReadableBinlog
    request: DumpRequest
    _: KW_ONLY
    identity: ServerIdProvider
    progress: DumpProgress
    sink: DumpSink
    reports: SourceReportCache | None
    gate: AheadReaderGate | None = None

    def __post_init__(self) -> None:
        self.is_current = False
        """Whether this node has had all of the leader's commits since the replica connected."""
        self.session = DumpSession(self.request, server_id=self.identity.server_id)
        self._out = DumpOutput(self.sink, self.progress, gather_bytes=0, marks=self.request.semi_sync)
        self._arrived = trio.current_time()
        self._own_clock = SourceStateReport(clock=int(time.time()), requested_at=self._arrived)
        self._head_start: AheadReplicaTracker | None = None
        # The GTIDs that the waiting replica had and the relay lacked when they were last compared.
        self._extra: GtidSet | None = None
        # The same with the parts of an open transaction, which show that the relay makes progress.
        self._received = 0
        self._give_up_at = math.inf
        self._is_held = False

    async def wait_for_start_position(self, node: RaftDriver | None, seconds_max: float) -> DumpStartPosition | None:
        """Wait until the replica's request can be served, and return the binlog file and position to start at. Return
        None if the relay has no binlog file yet and the client asked not to block.

        Nothing is sent until a heartbeat is due, because a replica that gets an event before an error reconnects at
        once, again and again.
        """
        while True:
            visible = self.relay.state.visible
            out_of_time = trio.current_time() >= self._give_up_at
            match await self._decide_start_position(caught_up=node is None):
                case DumpStartPosition() as begin:
                    refusal = await self._error_if_source_has_same_identity()
                    if refusal is None:
                        await self._check_arrived_gtids_match_replica(begin)
                        if self.gate is not None:
                            await self.gate.admit(self.request)
                        if node is not None and self.request.non_blocking and not self.is_current:
                            self.is_current = await _wait_briefly_for_leader_commits(node)
                        return await self._choose_valid_start_position(begin)
                    if node is None or out_of_time or (self.is_current and self._is_clone_of_writable_source()):
                        raise refused(refusal)
                    if self.is_current:
                        await self._keep_replica_waiting(visible)
                    else:
                        # The replica seems to have the source's server id or UUID. Catch up with the Raft leader before
                        # refusing it, because this node may not yet know of a change of source.
                        self.is_current = await self._catch_up(node, seconds_max)
                case WaitForFirstFile() if self.relay.state.files:
                    await self._keep_replica_waiting(visible)
                case WaitForFirstFile():
                    if self.request.non_blocking and self.request.file_name and node is not None:
                        # The client has the name from a list, and would take an empty dump for the whole file.
                        await self._wait_for_first_file(visible, seconds_max)
                        continue
                    if self.request.non_blocking:
                        return None
                    self.progress.state = STATE_WAITING_FOR_FIRST_FILE
                    await self.relay.wait_for_new_events(visible)
                case ReplicaAheadOfRelay() as behind if self.is_current:
                    await self._refuse_if_gtids_will_not_arrive(behind, seconds_max)
                    await self._keep_replica_waiting(visible)
                case ReplicaAheadOfRelay() if out_of_time:
                    # The wait for this node to catch up has timed out. Send an error after which the replica
                    # reconnects, because error 1236 would stop its replication for good.
                    raise refused(errors.replica_ahead_retry_error())
                case ReplicaAheadOfRelay():
                    assert node is not None
                    self.progress.state = STATE_CATCHING_UP
                    self.is_current = await self._catch_up(node, seconds_max)

    async def _wait_for_first_file(self, visible: VisibleEnd, seconds_max: float) -> None:
        config = self.relay.state.source_config
        self.progress.state = STATE_WAITING_FOR_FIRST_FILE
        with trio.move_on_after(seconds_max if config is not None and config.started else CATCH_UP_RETRY_SECONDS):
            await self.relay.wait_for_new_events(visible)
            return
        raise refused(errors.internal_error("this relay has not received any binlog file yet; try again later"))

    async def _remember_refusal(self, refusal: AheadReader) -> None:
        if self.gate is not None:
            await self.gate.remember(self.request, refusal)

    async def _refuse_if_gtids_will_not_arrive(self, behind: ReplicaAheadOfRelay, seconds_max: float) -> None:
        """For a replica that has transactions which even the Raft leader lacks, ask whether the source has them. Raise
        DumpRefusedError if they will never arrive or the wait has timed out; otherwise return, and the replica keeps
        waiting.
        """
        if self.reports is None:
            raise behind.refusal
        state, now = self.relay.state, trio.current_time()
        self._head_start = self._head_start or AheadReplicaTracker(state, self._arrived)
        self._extra = behind.extra
        report = self.reports.request_report_since(
            self._arrived, age_max=self._backoff_seconds(SOURCE_QUERY_INTERVAL_RANGE_SECONDS)
        )
        if report is None:
            return
        prospect = self._head_start.forecast_extra_gtid_arrival(behind.extra, report, state)
        if prospect is GtidArrivalForecast.NEVER:
            await self._remember_refusal(self._head_start.describe_loss(behind.extra, report, state, self._own_clock))
            raise behind.refusal
        # Keep extending the timeout while the source has the replica's extra transactions, except for a non-blocking
        # client such as `mysqlbinlog`, which must not wait for ever if the relay is stalled.
        received, self._received = self._received, state.files[-1].last_index
        is_stalled = self.request.non_blocking and received == self._received
        may_stay = prospect is GtidArrivalForecast.COMING and not is_stalled
        if may_stay or prospect is GtidArrivalForecast.PENDING:
            self._give_up_at = now + seconds_max
        elif now >= self._give_up_at:
            await self._remember_refusal(self._head_start.describe_refusal(behind.extra, state, self._own_clock))
            raise refused(errors.replica_ahead_retry_error())

    def _backoff_seconds(self, limits: tuple[float, float]) -> float:
        return min(max(limits[0], (trio.current_time() - self._arrived) / 4), limits[1])

    @property
    def _next_poll_time(self) -> float:
        return trio.current_time() + self._backoff_seconds(POLL_INTERVAL_RANGE_SECONDS)

    @property
    def _next_heartbeat_time(self) -> float:
        period = self.request.heartbeat_period_s
        if not period or self.request.checksum is None or not self.session.can_send_heartbeat:
            return math.inf
        return self._out.sent_at + max(period, POLL_INTERVAL_RANGE_SECONDS[0])

    async def _keep_replica_waiting(self, visible: VisibleEnd) -> None:
        """While a replica is ahead of the relay, send it a heartbeat if due, and wait until new binlog events arrive or
        it is time to check again.
        """
        self.progress.state = STATE_WAITING_FOR_SOURCE
        await self._send_heartbeat_if_due()
        with trio.move_on_at(min(self._next_heartbeat_time, self._next_poll_time)):
            await self.relay.wait_for_new_events(visible)

    async def _send_heartbeat_if_due(self) -> None:
        """Send a heartbeat, if one is due, to a replica that is waiting for the relay to catch up.
        The first heartbeat is preceded by the ROTATE and FORMAT_DESCRIPTION events without which a replica rejects it.
        """
        if trio.current_time() < self._next_heartbeat_time:
            return
        if not self._is_held:
            request, file = self.request, self.relay.state.files[-1]
            description = await read_description(self.relay, file)
            name = request.file_name or request.get_shown_name(file)
            position = request.position if request.file_name else FIRST_EVENT_POSITION
            self._out.add(self.session.build_events_for_waiting_client(name, position, file, description))
            self._is_held = True
        await self._out.send([self.session.build_heartbeat_event()] if self.session.can_send_heartbeat else [])

    async def _check_arrived_gtids_match_replica(self, begin: DumpStartPosition) -> None:
        """After a replica has waited for the relay to catch up with it, raise DumpRefusedError if the newly arrived
        transactions differ from the replica's despite equal GTIDs or positions.

        The contents cannot be compared. But a transaction that the source wrote after the replica connected cannot be
        one that the replica already had.
        """
        head_start, extra = self._head_start, self._extra
        if head_start is None or begin.replaces_announced_file:
            return
        if head_start.has_source_confirmed_extra_gtids(self.relay.state):
            return
        found = None
        if extra is None:
            what, written = f"file {begin.file.served_name}", begin.file.start.created
            # Refuse the replica if the binlog file that it waited for came from a different source. A CDC connector's
            # renumbered file name is unique across sources, so it needs no such check.
            names_epoch = self.request.file_name != begin.file.served_name
            if not names_epoch and head_start.is_file_from_other_source(begin.file):
                await self._remember_refusal(AheadReader(is_diverged=True))
                raise refused(errors.replica_diverged_error(what))
        else:
            found = await find_transaction(self.relay, extra)
            what, written = f"'{extra}'", found.time if found else 0
        if trio.current_time() - self._arrived <= CLOCK_TOLERANCE_SECONDS:
            # Skip the comparison of timestamps if the replica connected only a moment ago, because over so short a time
            # a difference between clocks cannot be told from a newer transaction.
            return
        if head_start.arrived_at_source is None:
            head_start.record_source_clock(await self._wait_for_source_report() or self._own_clock)
        if extra and found and not found.is_empty:
            # Only a server's first file after its start has a time in this field.
            follows_restart = bool(FormatDescription.decode(await read_description(self.relay, found.file)).created)
            if head_start.is_rewritten(extra, found.file, written, self.relay.state, follows_restart=follows_restart):
                await self._remember_refusal(AheadReader(lacking=extra.encode(), is_diverged=True))
                raise refused(errors.replica_diverged_error(what))
        if head_start.is_after_replica_connected(written):
            await self._remember_refusal(head_start.describe_refusal(extra, self.relay.state, self._own_clock))
            raise refused(errors.replica_diverged_error(what))

    async def _wait_for_source_report(self) -> SourceStateReport | None:
        """Wait until the source server has reported its GTIDs, and return that report. Return None if the relay has no
        source, or after `REPORT_WAIT_SECONDS_MAX`.
        """
        assert self.reports is not None
        with trio.move_on_after(REPORT_WAIT_SECONDS_MAX):
            while True:
                report = self.reports.request_report_since(
                    self._arrived, age_max=self._backoff_seconds(SOURCE_QUERY_INTERVAL_RANGE_SECONDS)
                )
                if report is not None and (report.gtids_still_to_receive is not None or not report.has_source):
                    return report if report.has_source else None
                await trio.sleep(POLL_INTERVAL_RANGE_SECONDS[0])
        return None

    async def _decide_start_position(
        self, *, caught_up: bool
    ) -> DumpStartPosition | ReplicaAheadOfRelay | WaitForFirstFile:
        """Decide where the replica's dump starts, or that it must wait. Unlike `DumpSession.start`, this also takes
        into account what the source server has.

        A MariaDB replica must wait if it has a GTID in a domain that the relay's log lacks altogether, and the source
        has that GTID.
        """
        found = self.session.start(self.relay.state, caught_up=caught_up, now=time.time())
        had = self.request.gtid_set
        if had is None and isinstance(found, ReplicaAheadOfRelay):
            return self._start_after_skipped_range() or found
        if self.reports is None or not isinstance(had, MariadbGtidPosition):
            return found
        if not isinstance(found, DumpStartPosition) or not found.unknown_domains:
            return found
        report = await self._wait_for_source_report()
        found = self.session.start(self.relay.state, caught_up=caught_up)
        if report is not None and report.gtids_still_to_receive and isinstance(found, DumpStartPosition):
            for domain in sorted(found.unknown_domains):
                gtid = str(MariadbGtidPosition({domain: had.last[domain]}))
                server, sequence = had.last[domain]
                extra = GtidSet()
                extra.add(make_domain_server_key(domain, server), "", sequence, sequence)
                if report.gtids_still_to_receive.contains(extra):
                    return ReplicaAheadOfRelay(refusal=refused(errors.mariadb_gtid_not_in_log_error(gtid)), extra=extra)
        return found

    def _start_after_skipped_range(self) -> DumpStartPosition | None:
        """Handle a replica that asks for a position beyond the relay's end just after a change of source. Return that
        position as the start if the new source's binlog ends exactly there, and otherwise None.

        The relay skipped the new source's file up to that position, because it already had the transactions. The Raft
        log records the skip a moment later.
        """
        file = self.relay.state.find_file_by_name(self.request.file_name)
        if self.reports is None or file is None:
            return None
        report = self.reports.cached_report_since(self._arrived)
        if report and report.skipped == (file.ordinal, file.end_position, self.request.position):
            return DumpStartPosition(file=file, position=self.request.position)
        return None

    async def _error_if_source_has_same_identity(self) -> MySQLError | None:
        identity = self.identity
        receiver = identity.receiver if isinstance(identity, KnowsReceiver) else None
        return await error_for_duplicate_identity(self.relay, self.request, receiver)

    def _is_clone_of_writable_source(self) -> bool:
        """For a connecting replica that has the source's server id or UUID, return whether the server with that
        identity is still the writable source, so that the replica is a clone and must be refused.

        The replica may instead be the old primary, which a failover tool attaches before the relay has noticed the
        switchover. That server would be read-only by now, or another server would answer as the source.
        """
        if self.reports is None:
            return True
        report = self.reports.request_report_since(
            self._arrived, age_max=self._backoff_seconds(SOURCE_QUERY_INTERVAL_RANGE_SECONDS)
        )
        return report is not None and (
            not report.has_source
            or report.primary_id == self.request.server_id
            or report.writable_source_uuid == self.request.replica_uuid
        )

    async def _choose_valid_start_position(self, begin: DumpStartPosition) -> DumpStartPosition:
        """Return a start position at which an event really begins: the position that the replica requested, or else
        that position corrected for parts of the file that the relay never received (`begin.gap_corrected_position`).

        Raises DumpRefusedError if neither fits and the requested position lies in such a missing part, or if the
        position also fits another file that the reader may mean.
        """
        if begin.replaces_announced_file and await self._lacks_end_of_previous_file(begin.file):
            raise refused(
                errors.unannounced_file_error(self.request.file_name, self.request.get_shown_name(begin.file))
            )
        if second := await find_second_meaning(self.relay, begin, self.request.look_at_source):
            return refuse_start(self.request, begin.file, second)
        if not begin.gap_corrected_position or await is_event_start(self.relay, begin.file, begin.position):
            return begin
        if await is_event_start(self.relay, begin.file, begin.gap_corrected_position):
            return replace(begin, position=begin.gap_corrected_position)
        refusal = error_for_position_in_gap(self.request, begin.file)
        if refusal is not None:
            raise refusal
        return begin

    async def _lacks_end_of_previous_file(self, file: FileRow) -> bool:
        """Return whether the file before `file` is known to end without the event with which its server closed it."""
        previous = self.relay.state.file(file.ordinal - 1)
        last = None if previous is None else await read_last_event_type(self.relay, previous)
        return last not in {EventType.ROTATE, EventType.STOP, None}

    async def _catch_up(self, node: RaftDriver, seconds_max: float) -> bool:
        """Wait until this node has applied all Raft log entries that the leader has committed.
        Return False if there is no leader or the time limit has passed.
        """
        visible = self.relay.state.visible
        self._give_up_at = min(self._give_up_at, trio.current_time() + seconds_max)
        with trio.move_on_at(self._give_up_at):
            try:
                await node.wait_until_index_applied(await node.read_index())
            except KingbusError:
                # The cluster has no Raft leader, so wait briefly before retrying. The binlog events that the replica
                # needs may still arrive meanwhile.
                with trio.move_on_after(CATCH_UP_RETRY_SECONDS):
                    await self.relay.wait_for_new_events(visible)
            else:
                return True
        return False


async def _wait_briefly_for_leader_commits(node: RaftDriver) -> bool:
    """Wait briefly until this node has applied everything that the Raft leader has committed, so that a client which
    stops at the end of the binlog gets the newest transactions.

    An idle follower may not yet know of the last commit. Return whether the node has caught up.
    """
    with trio.move_on_after(CATCH_UP_RETRY_SECONDS), suppress(KingbusError):
        await node.wait_until_index_applied(await node.read_index())
        return True
    return False
