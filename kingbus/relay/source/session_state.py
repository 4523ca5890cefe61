"""Holds what is known of the receiver's current session. The session and its polls write it; the status reads it."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

import trio

from kingbus.base import log
from kingbus.base.delay import own_delay
from kingbus.base.pb.command_pb2 import ReceiverSession, SourceConfig
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.connection import SourceConnection
from kingbus.mysql.servers.server_info import (
    FILE_POSITION_MODE,
    SourceInfo,
    SourcePollResult,
    SourceSettings,
    source_setting_warnings,
)
from kingbus.relay.retention.gate import PullFacts
from kingbus.relay.source.choice.inquiry import SourceExaminer
from kingbus.relay.source.choice.logins import SourceLoginParameters
from kingbus.relay.source.modes import AWAITING_GTIDS_TEXT
from kingbus.relay.source.monitor.address import ServerAddressPollState
from kingbus.relay.source.monitor.commits import AsyncCommitTracker, HangTracker
from kingbus.relay.source.monitor.group_role import GroupRoleFollower
from kingbus.relay.source.monitor.retention import RetentionMeasure
from kingbus.relay.source.status import DumpProgress, ReplicationSessionSnapshot, SemiSyncAckPosition, derive_pull_facts
from kingbus.relay.source.stream.acknowledger import SemiSyncAckSender
from kingbus.relay.source.stream.pump import BinlogDumpReader
from kingbus.relay.state.choice import (
    select_gtids_written_by,
)
from kingbus.relay.state.promotion import get_unfinished_promotion

_log = log.get_logger("receiver")


@dataclass(eq=False, kw_only=True)
class SessionState:
    """The current session with the source, or the last one. `named` holds fields to add to log lines."""

    inquiry: SourceExaminer
    named: Mapping[str, str]
    hangs: HangTracker = field(default_factory=HangTracker, init=False)
    lapses: AsyncCommitTracker = field(default_factory=AsyncCommitTracker, init=False)
    facts: ReplicationSessionSnapshot = field(default_factory=ReplicationSessionSnapshot, init=False)
    """The values of the current replication session that rarely change, such as the source's address. The method
    `get_session_snapshot` adds the latest polls and the binlog dump's progress.
    """
    _measured: tuple[ReceiverSession, ReplicationSessionSnapshot, ReplicationSessionSnapshot] | None = field(
        default=None, init=False
    )
    server: ServerAddressPollState | None = field(default=None, init=False)
    """The object that holds the login and poll results for the source address of the latest replication
    connection.
    """
    first_poll: SourcePollResult | None = field(default=None, init=False)
    """The poll from before the dump, which serves until the polling connection answers."""
    asked_at: float | None = field(default=None, init=False)
    """The time since which the session has been waiting for the source to answer its login and first queries."""
    pump: BinlogDumpReader | None = field(default=None, init=False)
    """The object that reads the current dump, or None if no dump is running."""

    def __post_init__(self) -> None:
        self._host, self._relay = self.inquiry.host, self.inquiry.relay
        self.following = GroupRoleFollower(self.inquiry)

    @property
    def address(self) -> str:
        """The address of the source that the receiver is using, or tried last."""
        return self.facts.address

    @property
    def source_silence_seconds(self) -> float:
        """The seconds for which this node has listened in vain for an answer to a login, or for data of the dump."""
        since = self._silent_since
        return 0.0 if since is None else own_delay.seconds_since(since)

    @property
    def source_heard_at(self) -> float:
        """When the source's present silence began, or now if the node is not waiting for it."""
        since = self._silent_since
        return trio.current_time() if since is None else since

    @property
    def _silent_since(self) -> float | None:
        return self.asked_at if self.pump is None else self.pump.waiting_since

    @property
    def seconds_since_idle_heartbeat(self) -> float | None:
        """The seconds since the source said that it has nothing more to send, or None."""
        since = None if self.pump is None else self.pump.quiet_at
        return None if since is None else trio.current_time() - since

    @property
    def is_source_read_only(self) -> bool:
        return self.server is not None and self.server.read_only

    @property
    def has_reached_binlog_end(self) -> bool:
        """Whether the dump has reached the end of the source's binary log, as shown by a heartbeat or a request for an
        acknowledgement.
        """
        pump = self.pump
        if pump is None or pump.acknowledger is None:
            return False
        return pump.quiet_at is not None or pump.acknowledger.ack_request_count > 0

    @property
    def acknowledger(self) -> SemiSyncAckSender | None:
        return None if self.pump is None else self.pump.acknowledger

    def get_session_snapshot(self) -> ReplicationSessionSnapshot:
        """Return a snapshot of the current replication session, including its latest polls and the progress of its
        dump.
        """
        server, state = self.server, self._relay.state
        unsent = GtidSet()
        if server is not None and server.polls and state.source and state.source.mode != FILE_POSITION_MODE:
            logging = select_gtids_written_by(state.source.source_uuid, server.polls[-1].logging)
            unsent = logging.subtract(state.executed)
        return replace(
            self._add_measured_retention(),
            unsent=unsent,
            group_role_problem=self.following.problem,
            unacknowledged_commits=self.lapses.last,
            hung_commits=self.hangs.last,
            recent_source_polls=() if server is None else server.polls,
            source_has_older_log=None if server is None else server.has_older_log,
            login_lockout_problem=None if server is None else server.lockout,
            read_only=self.is_source_read_only,
            source_silence_seconds=self.source_silence_seconds,
            dump_progress=None if self.pump is None else _snapshot_dump_progress(self.pump),
        )

    def _add_measured_retention(self) -> ReplicationSessionSnapshot:
        """Return the session's facts, in which what the relay has seen overrules the source's variables."""
        source, choice = self._relay.state.source, self._relay.state.choice
        if source is None or (choice is not None and choice.server_uuid != source.source_uuid):
            return self.facts
        # This runs for each batch, so the result is kept until either input is replaced.
        if self._measured is None or self._measured[0] is not source or self._measured[1] is not self.facts:
            seconds = RetentionMeasure.from_variables(source.variables).seconds
            measured = replace(self.facts, source_keeps_seconds=seconds, is_retention_measured=True)
            self._measured = source, self.facts, measured if seconds else self.facts
        return self._measured[2]

    def pull_facts(self) -> PullFacts:
        """Return what decides whether the receiver may pause for a reader of the log."""
        state = self._relay.state
        config = state.source_config
        if config is None or not config.started:
            return PullFacts()
        polls = () if self.server is None else self.server.polls
        return derive_pull_facts(
            self._add_measured_retention(),
            dump=None if self.pump is None else _snapshot_dump_progress(self.pump),
            poll=polls[-1] if polls else self.first_poll,
            is_promoting=get_unfinished_promotion(self.inquiry.records.choice(config)) is not None,
            newest=state.files[-1] if state.files else None,
            now=self._host.clock(),
        )

    def identity_at_source(self, config: SourceConfig) -> tuple[int, str]:
        """Return the server id and UUID that the relay uses at the source. The source ends a dump when another dump
        arrives with the same identity.
        """
        if config.trial:
            return 1 << 30 | int(config.trial[:7], 16), config.trial
        return self._host.identity.server_id_of(config), self._host.identity.server_uuid_of(config)

    async def open_polling_connection(self, config: SourceConfig, info: SourceInfo) -> SourceConnection:
        """Open a second connection, for polling, to the same server from which the relay is replicating."""
        return (await self.inquiry.reach(SourceLoginParameters(config=config, address=info.address), info))[0]

    def record_semi_sync_state(self, *, is_on: bool) -> None:
        if self.acknowledger is not None:
            self.acknowledger.is_on = is_on

    def record_source_settings(self, reported: SourceInfo | SourceSettings) -> None:
        """Store the source's latest `max_binlog_size`, semi-sync state, binlog retention and clock, and log any new
        warning about its settings.
        """
        self.inquiry.remember_max_binlog_size(reported.variables)
        self.record_semi_sync_state(is_on=reported.semi_sync)
        warnings, config = source_setting_warnings(reported), self._relay.state.source_config
        if config is not None and config.awaits_gtids:
            warnings = (*warnings, AWAITING_GTIDS_TEXT)
        if warnings != self.facts.warnings:
            for warning in warnings:
                _log.warning(warning, source=self.address, **self.named)
        self.facts = replace(
            self.facts,
            warnings=warnings,
            source_keeps_seconds=reported.binlog_retention_seconds,
            clock_offset=reported.clock - trio.current_time(),
        )


def _snapshot_dump_progress(pump: BinlogDumpReader) -> DumpProgress:
    acknowledger, acknowledged = pump.acknowledger, None
    if acknowledger is not None:
        acknowledged = SemiSyncAckPosition(
            source_waits_for_acks=acknowledger.source_waits_for_acks,
            is_requested=acknowledger.may_source_await_ack,
            file=acknowledger.file_name,
            position=acknowledger.position,
        )
    return DumpProgress(
        seconds_since_idle_heartbeat=None if pump.quiet_at is None else trio.current_time() - pump.quiet_at,
        is_behind=pump.is_behind,
        last_event_time=pump.stream.last_event_time,
        acknowledged_position=acknowledged,
        incident=pump.stream.incident,
    )
