"""Runs the relay's replication connections (sessions) to the source, one at a time.

A session logs in, checks that the server is acceptable, and records it as the source. It then writes a
`ReceiverSession` entry to the Raft log and waits until this node has applied it, which fixes the resume position. Only
then does it request the binlog dump, and propose the arriving events to the Raft log, many batches at a time. Proposals
are never forwarded to another leader.

A session ends when a proposal is refused or lost, when the connection fails, or when it is cancelled.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

import trio

from kingbus.base import log, metrics
from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import Command, ReceiverSession, SourceConfig
from kingbus.base.tasks import race
from kingbus.mysql.binlog.errors import (
    AnonymousTransactionError,
    BinlogFileNameReusedError,
    BinlogFileNotOnSourceError,
    ChecksumMismatchError,
    DumpStartsMidFileError,
    FirstEventsReceivedError,
    PurgedTransactionsError,
    RangeReceivedError,
    SourceLostStoredEventsError,
    SourceStreamError,
    UnusableFileTailError,
)
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MARIADB
from kingbus.mysql.servers.connection import SourceConnection
from kingbus.mysql.servers.errors import MissingTransactionsError, SourceBusyError
from kingbus.mysql.servers.group import add_group_members_to_variables, get_stored_group_variables
from kingbus.mysql.servers.server_info import (
    AUTO_MODE,
    FILE_POSITION_MODE,
    GTID_MODE,
    SourceInfo,
    clock_difference,
    get_stored_filters,
)
from kingbus.mysql.servers.wire.commands import (
    build_dump_by_gtid_set_command,
    build_dump_command,
    build_dump_from_file_start,
    clamp_resume_point_to_4gib,
    mariadb_start_gtid_position,
    resume_point_for_header_only_dump,
    resume_point_for_range,
    to_gtid_resume_point,
)
from kingbus.relay.log.proposals import propose_and_wait_until_applied
from kingbus.relay.source.choice.anonymous_part import AnonymousPart
from kingbus.relay.source.choice.decision import SourceDecision, decide_source_action
from kingbus.relay.source.choice.history import DivergenceKind, SourceHistoryDivergedError, differing
from kingbus.relay.source.choice.inputs import SourceDecisionContext
from kingbus.relay.source.choice.inquiry import ServerExamination
from kingbus.relay.source.choice.logins import SourceLoginParameters
from kingbus.relay.source.choice.place.finder import LOST_FILE_ERRORS
from kingbus.relay.source.choice.unshared import find_gtids_to_waive
from kingbus.relay.source.damage import GTID_MODE_REFUSALS, UNREADABLE_EVENT_ERRORS, UnreadableEvent, locate_failure
from kingbus.relay.source.modes import ChangeToGtidsTask, FirstModeChooser
from kingbus.relay.source.monitor.group_role import build_group_role_variable
from kingbus.relay.source.monitor.monitor import SourceMonitor
from kingbus.relay.source.monitor.retention import get_measure_of
from kingbus.relay.source.polling import SourceSettingsWatcher, record_semi_sync_off_at_start
from kingbus.relay.source.session_plan import choose_start_binlog_file, defer_change_to_gtids, plan_replication_session
from kingbus.relay.source.session_state import SessionState
from kingbus.relay.source.spare import SpareSourceConnectionPool
from kingbus.relay.source.stream.acknowledger import SemiSyncConnectionCloser
from kingbus.relay.source.stream.column_watch import ColumnWatch
from kingbus.relay.source.stream.dated_stream import TimestampedIngestStream
from kingbus.relay.source.stream.pipeline import ReplicationSessionEndedError
from kingbus.relay.source.stream.pump import BinlogDumpReader
from kingbus.relay.state.choice import (
    REASON_FAILOVER,
    REASON_NAMED_BY_OPERATOR,
)
from kingbus.relay.state.command import MIN_VERSION_FOR_ENCRYPTED_SESSIONS, MIN_VERSION_FOR_READER_STOPS
from kingbus.relay.state.hosting import judge_source_hosting
from kingbus.relay.state.places import find_next_range
from kingbus.relay.state.source_variables import (
    build_restored_variable,
    inherit_secure_transport,
    settings_for_next_connection,
)

_log = log.get_logger("receiver")

REGISTER_REPLICA_SECONDS_MAX: Final = 0.5
"""The timeout for COM_REGISTER_SLAVE, which can hang behind a commit that waits for semi-sync. The timeout applies only
if a spare, already logged-in connection is available for the retry.
"""


class ServerNotUsableError(KingbusError):
    """Raised when a replication session cannot start because the server at the source's address is unreachable or was
    rejected as a source. `decision` has the reason, and `info` describes the server if it answered.
    """

    def __init__(self, decision: SourceDecision, info: SourceInfo | None = None) -> None:
        super().__init__(decision.text, hint=decision.hint)
        self.decision = decision
        self.info = info


class PlaceLostError(SourceStreamError):
    """The source's binary log does not continue that of a relay without GTIDs, which must find its place anew."""


@dataclass(slots=True)
class DumpRetryPlan:
    """Records how the next connection to the source must request the binlog dump, in order to avoid the error that
    ended the previous connection.
    """

    starts_new_binlog_series: bool = False
    """Whether to begin a new series of binlog files (an epoch), because the source has a different file under a name
    that the relay already stores.
    """
    resume_by_gtid_set: bool = False
    """Whether the next connection should request the binlog by GTID set instead of by file and position, because the
    source no longer has the relay's last file or cannot read further in it.
    """
    has_lost_place: bool = False
    """Whether a relay without GTIDs must look for its place before the next dump."""
    lost_places: int = 0
    """How often that has happened since events last arrived."""
    unreadable: UnreadableEvent | None = None
    """The event at which a dump last failed."""
    headerless_file_name: str = ""
    """The name of the binlog file in whose middle the source last began to send, so that the relay lacked the file's
    header events.
    """
    needs_file_header: bool = False
    """Whether the next binlog dump should fetch only the header events of the file `headerless_file_name`, because the
    previous dump began in the middle of that file.
    """

    def adapt_dump_request_to_error(self, error: SourceStreamError) -> bool:
        """Change how the next binlog dump is requested, so that it avoids the stream error `error`.
        Return True if the change is expected to help, so that the relay can reconnect without a delay.
        """
        if isinstance(error, BinlogFileNameReusedError):
            _log.warning("a new epoch begins", reason=str(error))
            self.starts_new_binlog_series = True
            return True
        if isinstance(error, UnusableFileTailError):
            _log.warning(
                "skipping the unreadable end of the source's binlog file, and resuming by GTID set", reason=str(error)
            )
            self.resume_by_gtid_set = True
            return True
        if isinstance(error, BinlogFileNotOnSourceError):
            _log.warning("the source lacks the relay's last binlog file, so resuming by GTID set", reason=str(error))
            is_first = not self.resume_by_gtid_set
            self.resume_by_gtid_set = True
            return is_first
        if self.unreadable is not None and error is self.unreadable.cause:
            _log.warning("asking again for an unreadable event", reason=str(error))
            return True
        if isinstance(error, PlaceLostError):
            _log.warning("the source's binary log does not continue the relay's", reason=str(error))
            # Do not hurry if the place that was just found is lost again.
            self.has_lost_place, self.lost_places = True, self.lost_places + 1
            return self.lost_places == 1
        if isinstance(error, FirstEventsReceivedError | RangeReceivedError):
            return True
        if isinstance(error, DumpStartsMidFileError):
            is_another = error.file_name != self.headerless_file_name
            self.headerless_file_name, self.needs_file_header = error.file_name, True
            return is_another
        return False

    def record_unreadable(self, event: UnreadableEvent, *, has_gtids: bool) -> SourceStreamError:
        """Plan a way past an unreadable event, and return the error that ends the session."""
        is_repeated = event.repeats(self.unreadable)
        if self.unreadable is None or not is_repeated or event.file:
            self.unreadable = event
        # A dump by GTID set passes the torn end that a crash has left in a file.
        self.resume_by_gtid_set |= has_gtids and not event.is_garbled
        if is_repeated or not (event.is_garbled or has_gtids):
            return self.unreadable.to_error()
        return event.cause if event.is_garbled else UnusableFileTailError(str(event.cause))

    def record_dump_accepted(self) -> None:
        """Clear the request to resume by GTID set, now that the source is sending events, so that the next connection
        may resume by file and position again.
        """
        self.resume_by_gtid_set, self.lost_places = False, 0


@dataclass(eq=False, kw_only=True)
class ReplicationSessionRunner:
    """Runs replication sessions with the source, one at a time. A session is one connection, from the login to the end
    of its binlog dump. `current` holds its state.

    `going_on` is called whenever binlog events arrive.
    """

    current: SessionState
    monitor: SourceMonitor
    spare: SpareSourceConnectionPool
    first_mode: FirstModeChooser
    going_on: Callable[[], None]
    counts: metrics.ReceiverMetrics
    retry: DumpRetryPlan = field(default_factory=DumpRetryPlan, init=False)
    handoff: SemiSyncConnectionCloser = field(default_factory=SemiSyncConnectionCloser, init=False)
    proposed: int = field(default=0, init=False)
    """The total number of Raft log entries proposed by all finished replication connections. An increase shows that
    the last connection made progress.
    """

    def __post_init__(self) -> None:
        self.inquiry = self.current.inquiry
        self.host, self.relay, self.records = self.inquiry.host, self.inquiry.relay, self.inquiry.records

    async def run(self, config: SourceConfig) -> None:
        """Connect to the selected source and replicate its binlog. This method never returns normally, but raises the
        error that ended the connection.
        """
        await self._defer_change_to_gtids(config)
        current, address = self.current, self.records.choice(config).address
        if current.address != address:
            current.facts = replace(current.facts, address=address)
            _log.info("connecting", source=address)

        def context() -> SourceDecisionContext:
            # Report the source as doubtful at best, because the relay is not connected to it now. This allows a switch
            # if a different server answers at the source's address.
            now = self.monitor.assess_source_health(config)
            return SourceDecisionContext(
                health="doubtful" if now == "working" else now,
                resumes_in_last_file=self._will_resend_last_transaction(),
                has_lost_place=self.retry.has_lost_place,
            )

        login = SourceLoginParameters(config=config, address=address)
        if config.semi_sync:
            login = self.inquiry.add_spare_connection_fallback(login, self.spare.take_spare_connection)
        current.asked_at = trio.current_time()
        try:
            examined, connection = await self.inquiry.examine_and_connect_for_dump(login, context)
        finally:
            current.asked_at = None
        if connection is None:
            raise ServerNotUsableError(examined.source_decision, examined.report.info)
        info = examined.info
        current.server = server = self.monitor.get_address_monitor(address)
        try:
            await self._register_and_record_source(config, connection, examined)
            if config.mode == AUTO_MODE:
                await self.first_mode.store_choice(config, info)
                await _wait_for_restart_with_new_config()
            server.reset_for_new_session(info)
            current.facts = replace(
                current.facts,
                is_encrypted=connection.is_encrypted,
                clock_difference=clock_difference(info, self.host.clock()),
                is_in_group=bool(info.group_name),
                is_relay=info.waived_gtids is not None,
            )
            current.record_source_settings(info)
            if not config.semi_sync:
                # With semi-sync the question could hang behind a commit that waits for this dump.
                await self.inquiry.read_hourly_limits(connection, info)
            word = await connection.request_semi_sync() if config.semi_sync else ""
            current.facts = replace(current.facts, semi_sync_source_or_master=word)
            if config.semi_sync and not word:
                _log.warning("the source does not support semi-sync; continuing without it", source=address)
            first_file = "" if config.mode == FILE_POSITION_MODE else None
            if self.relay.state.is_empty:
                first_file = await choose_start_binlog_file(config, connection)
            session = await self._record_session_start_in_raft(config, info, is_encrypted=connection.is_encrypted)
            await record_semi_sync_off_at_start(self.records, config, info)
            self._recheck_source_decision(login, examined, context())
            # On MariaDB, kill the binlog dump that the previous leader may have left open. That is safe at this point,
            # because committing the session's Raft log entry has proved that this node is the leader.
            if word and info.flavor == MARIADB:
                await connection.kill_previous_dump(current.identity_at_source(config)[0])
            self.counts.sessions.inc()
            await self._request_and_read_dump(
                config, connection, info, session, first_file, examined.relay_source_state.anonymous_part
            )
        finally:
            self._close_or_hand_off_connection(connection)
            if current.pump is not None:
                self.proposed += current.pump.proposed
                current.pump = None
            server.clear_replication_session_state()
            self.host.gate.end_session()
            self.counts.open_transaction_bytes.set(0)
            self.counts.semi_sync_active.set(0)

    async def _defer_change_to_gtids(self, config: SourceConfig) -> None:
        """Go on by position at first if an old release has stored mode gtid, and the relay has not changed yet."""
        if (deferred := defer_change_to_gtids(self.relay.state, config)) is config:
            return
        if config == self.relay.state.source_config:
            await propose_and_wait_until_applied(self.host.node, Command(source_config=deferred))
        await _wait_for_restart_with_new_config()

    def _close_or_hand_off_connection(self, connection: SourceConnection) -> None:
        acknowledger = self.current.acknowledger
        has_semi_sync = acknowledger is not None and acknowledger.has_semi_sync_headers
        # After a loss of Raft leadership, keep the semi-sync connection open until the new leader has connected, but
        # only on MySQL. MariaDB starts the new binlog dump only after the old one has ended.
        is_mysql = self.relay.state.flavor != MARIADB
        if has_semi_sync and is_mysql and not self.host.node.leadership.is_ready:
            self.handoff.start_connection_handoff(connection)
        else:
            connection.close()

    def _will_resend_last_transaction(self) -> bool:
        """Return whether the next binlog dump will start at the relay's last stored transaction, so that the source
        sends it again and the two copies can be compared.
        """
        state = self.relay.state
        if state.accepted_gap or self.retry.starts_new_binlog_series or self.retry.resume_by_gtid_set:
            return False
        return state.get_replication_resume_position().last_transaction is not None

    async def _register_and_record_source(
        self, config: SourceConfig, connection: SourceConnection, examined: ServerExamination
    ) -> None:
        """Register as a replica at the examined server (COM_REGISTER_SLAVE), and record in the Raft log that this
        server is the source.
        """
        info = examined.info
        host, port = self.host.identity.reported(info.address)
        server_id, server_uuid = self.current.identity_at_source(config)
        await connection.introduce(replica_uuid=server_uuid)
        self.current.first_poll = None
        # COM_REGISTER_SLAVE hangs while a GRANT or similar statement waits for semi-sync. A spare connection is used in
        # just that situation, so skip the registration on it; `SourceSettingsWatcher` registers later.
        if not connection.is_spare:
            with trio.move_on_after(REGISTER_REPLICA_SECONDS_MAX if self.spare.is_ready else math.inf):
                await self._prepare_for_pauses(config, connection, info)
                await connection.register(server_id=server_id, host=host, port=port, is_for_dump=True)
            if connection.registered is None:
                raise SourceBusyError(f"{info.address}: no answer to the relay's registration")
        await self.records.record_server_as_source(
            examined.relay_source_state, examined.report, examined.source_decision
        )
        self.retry.has_lost_place = False
        known = examined.relay_source_state
        await self.records.learn_copies(info.copies)
        await self.records.waive(find_gtids_to_waive(known, info), harmless=known.own_transactions.harmless)
        await self.records.record_waiver_time(known, info)
        self.inquiry.binlog_size = info.max_binlog_size
        if examined.source_decision.action == "change":
            _log.warning(
                "the source's address now leads to a different server, which becomes the source", source=info.address
            )

    async def _prepare_for_pauses(self, config: SourceConfig, connection: SourceConnection, info: SourceInfo) -> None:
        """Let the dump pause for long, and find out whether commits will wait for it.

        The poll can hang for the same reason as the registration.
        """
        if self.current.pull_facts().is_awaited:
            return
        await connection.allow_long_pauses(self.host.gate.choose_longest_pause(info.binlog_retention_seconds))
        if config.semi_sync and info.has_semi_sync and info.semi_sync:
            self.current.first_poll = await connection.pulse()
            self.current.hangs.begin(self.current.address, self.current.first_poll.semi_sync)

    def _recheck_source_decision(
        self, login: SourceLoginParameters, examined: ServerExamination, context: SourceDecisionContext
    ) -> None:
        """Before requesting the binlog, check again that the server has all of the relay's transactions, and raise
        ServerNotUsableError if it is no longer acceptable.

        The relay may have gained transactions since the first check, when Raft log entries from an earlier connection
        were applied.
        """
        if (
            examined.relay_source_state.is_empty
            or self.inquiry.required_gtids() == examined.relay_source_state.required_gtids
        ):
            return
        known = replace(
            self.inquiry.collect_relay_source_state(login),
            choice=examined.relay_source_state.choice,
            source=examined.relay_source_state.source,
        )
        decision = decide_source_action(known, replace(examined.report, proof=None), context)
        if not decision.allows_replication:
            raise ServerNotUsableError(decision)

    async def _record_session_start_in_raft(self, config: SourceConfig, info: SourceInfo, *, is_encrypted: bool) -> int:
        """Write a Raft log entry that announces a new replication connection to the source, and return the connection's
        session number once this node has applied the entry.
        """
        known = self.relay.state.source
        plan = plan_replication_session(self.relay.state, config, info, new_epoch=self.retry.starts_new_binlog_series)
        kept = settings_for_next_connection(known)
        kept |= get_measure_of(info, known).to_variables()
        kept |= build_restored_variable(known, self.relay.state.executed, info.applied)
        kept |= get_stored_filters(info, known)
        is_same_server = known is not None and known.source_uuid == info.server_uuid.lower()
        kept |= inherit_secure_transport(info.variables, known, is_same_server=is_same_server)
        # If an operator has just selected this server as the source, discard the stored information about the previous
        # source's replication group, and use this server's group instead.
        choice = self.records.choice(config)
        is_named = choice.is_new and choice.reason in {REASON_NAMED_BY_OPERATOR, REASON_FAILOVER}
        replaces_group = info.group is not None and is_named
        chosen = build_group_role_variable(
            {} if replaces_group or known is None else known.variables,
            info.group,
            first=config.addresses[0],
            address=info.address,
        )
        proposed = ReceiverSession(
            channel=self.relay.state.channel,
            member_id=self.host.node.member_id,
            term=self.host.node.leadership.term,
            epoch=plan.epoch,
            source_uuid=info.server_uuid.lower(),
            source_id=info.server_id,
            source_version=info.version,
            flavor=info.flavor,
            start_set=plan.start_set.encode(),
            source_address=info.address,
            variables=add_group_members_to_variables(
                {**info.variables, **kept, **chosen},
                info.group,
                {} if replaces_group else get_stored_group_variables(config, known),
                found_by=config.addresses[0],
            ),
            mode=config.mode or GTID_MODE,
            gtid_mode=info.gtid_mode.upper(),
        )
        proposed.is_encrypted = is_encrypted and self.records.lowest_version() >= MIN_VERSION_FOR_ENCRYPTED_SESSIONS
        session = await propose_and_wait_until_applied(self.host.node, Command(receiver_session=proposed))
        state = self.relay.state
        if state.session != session:
            raise ReplicationSessionEndedError(
                "the Raft log refused to start a new replication session with the source"
            )
        self.inquiry.encrypted_term = proposed.term if is_encrypted else None
        self.retry.starts_new_binlog_series = False
        return session

    async def _request_and_read_dump(
        self,
        config: SourceConfig,
        connection: SourceConnection,
        info: SourceInfo,
        session: int,
        first_file: str | None,
        past: AnonymousPart,
    ) -> None:
        point = self.relay.state.get_replication_resume_position()
        assert point.session == session
        changing = ChangeToGtidsTask(node=self.host.node, relay=self.relay, session=session)
        # With semi-sync the questions could hang behind a commit that waits for this dump.
        if config.awaits_gtids and not config.semi_sync and await changing.ask(connection):
            await _wait_for_restart_with_new_config()
        start = past.find_dump_start(point.executed, info.gtid_purged)
        if self.retry.resume_by_gtid_set or start[0]:
            point = to_gtid_resume_point(point)
        elif point.by_position and (stuck := self._stuck_at) and stuck.spoils_only_comparison:
            point = replace(point, dump_position=point.position, last_transaction=None)
        due = None if point.gtid_mode else find_next_range(self.relay.state)
        if due is not None:
            point, first_file = resume_point_for_range(point, due), due.file_name
        point = clamp_resume_point_to_4gib(point, info.version, info.flavor)
        head_only, self.retry.needs_file_header = self.retry.needs_file_header, False
        if head_only:
            point, first_file = (resume_point_for_header_only_dump(point), self.retry.headerless_file_name)
        stream = TimestampedIngestStream(
            point,
            clock=self.host.clock,
            clock_difference=self.current.facts.clock_difference,
            first_rotate_has_crc=info.checksum != "NONE",
            batch_bytes=self.host.batch_bytes,
            is_numbered=not config.compression,
            head_only=head_only,
        )
        server_id, _ = self.current.identity_at_source(config)
        if head_only:
            command, body = build_dump_from_file_start(self.retry.headerless_file_name, server_id=server_id)
        elif start[0]:
            command, body = build_dump_by_gtid_set_command(
                point.executed, server_id=server_id, file_name=start[0], position=start[1]
            )
        elif due is not None and not point.by_position:
            # Ask MariaDB by name too. The relay's GTIDs say nothing about where a place is.
            command, body = build_dump_from_file_start(due.file_name, server_id=server_id)
        else:
            had = mariadb_start_gtid_position(point) if info.flavor == MARIADB else None
            # Send no GTID position when starting at a named file, because MariaDB would then ignore the file name and
            # skip empty files.
            if had is not None and (first_file is None or config.mode == FILE_POSITION_MODE):
                await connection.set_gtid_start_position(had)
            command, body = build_dump_command(point, server_id=server_id, flavor=info.flavor, first_file=first_file)
        await connection.start_dump(command, body)
        by_position = point.by_position or first_file is not None
        _log.info(
            "dump requested",
            source=info.address,
            session=session,
            epoch=point.epoch,
            by="gtid set" if point.gtid_mode and not by_position else "position",
            file=point.file_name or first_file,
            position=point.dump_position,
        )
        columns = ColumnWatch(self.relay, self.records.update_source_choice, semi_sync=config.semi_sync)
        watches_columns = columns.is_needed and self.records.lowest_version() >= MIN_VERSION_FOR_READER_STOPS
        self.current.pump = pump = BinlogDumpReader(
            connection,
            stream,
            self.host,
            session=session,
            semi_sync=config.semi_sync,
            columns=columns if watches_columns else None,
            going_on=self._report_progress,
            counts=self.counts,
        )
        self.current.record_semi_sync_state(is_on=info.semi_sync)
        watch = SourceSettingsWatcher(self.current, config, info, session=session, registered=connection.registered)
        try:
            pull = partial(race, pump.run, watch.run)
            if config.awaits_gtids:
                await race(pull, partial(changing.run, partial(self.current.open_polling_connection, config, info)))
                await _wait_for_restart_with_new_config()
            await pull()
        except LOST_FILE_ERRORS as error:
            if not (point.gtid_mode or self.relay.state.is_empty):
                raise PlaceLostError(str(error)) from error
            if not point.gtid_mode:
                raise MissingTransactionsError(
                    str(error), hint="Name a file that the source has: kingbus source set --start-from FILE"
                ) from error
            if not (isinstance(error, SourceLostStoredEventsError) and point.by_position):
                raise
            # The source's binlog file is shorter than the relay's copy, although the GTID sets match. Treat it as a
            # different file, so that the next session compares the transactions' content.
            raise BinlogFileNameReusedError(str(error)) from error
        except PurgedTransactionsError as error:
            if info.waived_gtids is not None:
                # The source is a relay, and may have waived these transactions since this session began.
                now = await self.inquiry.info(SourceLoginParameters(config=config, address=info.address))
                if now.waived_gtids and now.waived_gtids != info.waived_gtids:
                    raise ReplicationSessionEndedError(
                        "the relay that is the source has waived transactions"
                    ) from error
            raise
        except UNREADABLE_EVENT_ERRORS as error:
            if isinstance(error, ChecksumMismatchError):
                self.counts.checksum_mismatches.inc()
            if pump.quiet_at is not None:
                # This dump has read the whole binary log, so an earlier failure was a passing one.
                self.retry.unreadable = None
            event = locate_failure(error, point, stream.next_event_place, self.relay.state.visible.place)
            raise self.retry.record_unreadable(event, has_gtids=point.gtid_mode) from None
        except (AnonymousTransactionError, *GTID_MODE_REFUSALS) as error:
            event = locate_failure(error, point, stream.next_event_place, self.relay.state.visible.place)
            if config.mode == FILE_POSITION_MODE and event.spoils_only_comparison:
                self.retry.unreadable = event
                raise ReplicationSessionEndedError(
                    "the source's gtid_mode forbids it to send the relay's last transaction again"
                ) from error
            if not isinstance(error, AnonymousTransactionError):
                raise
            if self.relay.state.is_empty or config.mode == FILE_POSITION_MODE:
                raise
            # The source has written a transaction without a GTID, which the relay cannot store. Record that as a
            # divergence now, because no trace of it remains once the source purges the binlog file.
            raise SourceHistoryDivergedError(
                differing(info, DivergenceKind.WITHOUT_GTIDS, GtidSet()),
                is_managed=judge_source_hosting(self.relay.state).is_managed,
            ) from error

    @property
    def _stuck_at(self) -> UnreadableEvent | None:
        """The unreadable event since which the relay has stored nothing, if any."""
        event = self.retry.unreadable
        return event if event is not None and event.log_end == self.relay.state.visible.place else None

    def _report_progress(self) -> None:
        """Report that events arrive, unless they may only lead up to a known damage again."""
        if not (self._stuck_at and (pump := self.current.pump) and pump.stream.has_partial_input):
            self.going_on()


async def _wait_for_restart_with_new_config() -> None:
    """Wait to be cancelled by the receiver, which starts anew whenever the stored configuration has changed."""
    await trio.sleep_forever()
