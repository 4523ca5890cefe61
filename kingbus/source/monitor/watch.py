"""Polls the source's settings during replication, and stores changes in the Raft log, so that every node can report
them to replicas.

The settings are read every few seconds, and at once after a new binlog file starts, as happens when `gtid_mode` or
`binlog_checksum` changes. This needs a second connection, because the replication connection accepts no queries.
Without one, the values from the start of replication are kept.

The polls also detect a reset of the source's binary log, a change of its Group Replication role, and, every second, its
read-only and semi-sync state.
"""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Final

import trio

from kingbus import log
from kingbus.errors import KingbusError
from kingbus.pb.command_pb2 import Command
from kingbus.pb.command_pb2 import SourceSettings as SettingsCommand
from kingbus.relay.channel_log import ChannelBinlogReader
from kingbus.relay.proposals import ProposingRaftNode, propose_and_wait_until_applied
from kingbus.retention.gate import ReceiverGate
from kingbus.servers.connection import SourceConnection
from kingbus.servers.errors import ServerRefusedError, SourceUnreachableError
from kingbus.servers.group import (
    GROUP_MEMBERS_VARIABLE_NAME,
    ReplicationGroup,
    add_group_members_to_variables,
    explain_need_to_switch_member,
)
from kingbus.servers.server_info import FILE_POSITION_MODE, SourceInfo, SourcePollResult, SourceSettings
from kingbus.source.choice.flavors import create_server_gtid_comparer
from kingbus.source.choice.flavors.mariadb import include_unlogged_applied_gtids
from kingbus.source.monitor.address import ServerAddressPollState
from kingbus.source.monitor.group_role import SwitchGroupMemberError, build_group_role_variable
from kingbus.source.monitor.stalls import are_commits_stuck_on_semi_sync
from kingbus.state.by_position import settings_for_next_connection
from kingbus.state.command import version_needed

POLL_SECONDS: Final = 1.0
"""The pause between checks for a new binlog file, and between polls of the source's semi-sync and read-only state."""
ACK_REQUEST_POLL_SECONDS: Final = 0.05
ASK_SECONDS: Final = 10.0
WRITE_MARK_SECONDS: Final = 3.0
GROUP_QUERY_PAUSE_SECONDS: Final = 2.0
"""The pause between queries of a source that belongs to a replication group. It is short, because with semi-sync a
newly elected primary waits until the relay has switched to it.
"""
GTID_INTERVALS_PER_PAUSE_SECOND: Final = 1000
"""The pause between checks for a reset of the source's binary log grows by one second for this many intervals in its
GTID set, because each check transfers the whole set.
"""

_log = log.get_logger("receiver")


class SourceLeftReplicationGroupError(SourceUnreachableError):
    """The source answers, but has left its replication group, so it will not deliver the other members'
    transactions.
    """


class SourceBinlogResetError(SourceUnreachableError):
    """Raised when the source no longer has transactions that it has sent to the relay, for example after RESET MASTER.
    The next replication session determines which ones.

    The binlog dump itself does not show a reset: the source sends only heartbeats until its new binlog file is longer
    than the old one.
    """


class SemiSyncPluginAddedError(KingbusError):
    """Raised to end a replication session when the semi-sync plugin was installed at the source after the session
    began. Semi-sync can only be requested for a new binlog dump.
    """


class SourceSettingsWatcher:
    """Polls the source's settings, read-only flag and semi-sync state on a second connection while the relay
    replicates. Run `run` concurrently with the binlog dump.
    """

    def __init__(
        self,
        connect: Callable[[], Awaitable[SourceConnection]],
        *,
        monitor: ServerAddressPollState,
        node: ProposingRaftNode,
        relay: ChannelBinlogReader,
        session: int,
        info: SourceInfo,
        lowest_version: Callable[[], int],
        changed: Callable[[SourceSettings], None],
        pulsed: Callable[[SourcePollResult], Awaitable[None]],
        asked: Callable[[], int],
        follow: Callable[[ReplicationGroup | None], Awaitable[None]],
        identity: tuple[int, str],
        registered: tuple[str, int] | None,
        reported: Callable[[], tuple[str, int]],
        gate: ReceiverGate,
    ) -> None:
        """Prepare the polling of the source during one replication session.

        `monitor` decides when to call `connect`, and stores the polls. `info` describes the source at the start of the
        session. `changed` is called with each reading of the source's settings, `pulsed` with each semi-sync poll, and
        `follow` with the source's replication group. `asked` returns how many semi-sync acknowledgements the source has
        requested. `identity` is the relay's server id and UUID. `registered` is the host and port that the relay sent
        in COM_REGISTER_SLAVE, and `reported` returns the host and port that it should send now. `gate` is told how much
        the source writes.
        """
        self._connect = connect
        self._monitor = monitor
        self._node = node
        self._relay = relay
        self._session = session
        self._info = info
        self._had = relay.state.executed.subtract(relay.state.accepted_lost_gtids)
        self._position = relay.state.mariadb_resume_position
        """The MariaDB GTID position that the source must still have at the next check for a reset of its binary log.
        `_had` holds the corresponding GTID set.
        """
        self._checks_at = 0.0
        self._lowest_version = lowest_version
        self._changed = changed
        self._pulsed = pulsed
        self._asked = asked
        self._follow = follow
        self._identity = identity
        self._reported = reported
        self._registered = registered
        """The host and port that the relay last sent to the source in COM_REGISTER_SLAVE, or None if that registration
        is gone.
        """
        self._tells = False
        """Whether COM_REGISTER_SLAVE was last sent on the polling connection instead of the binlog dump's connection.
        The source drops that registration when the polling connection closes.
        """
        self._file = 0
        self._gate = gate
        self._mark_at = 0.0
        self._privilege_at = 0.0
        """The time of the next check whether the relay's account could still log in once the source has reached
        `max_connections`.
        """

    async def run(self) -> None:
        """Poll the source until cancelled, reconnecting after errors of the source.

        Raises SourceLeftReplicationGroupError, SourceBinlogResetError, SwitchGroupMemberError or
        SemiSyncPluginAddedError to end the replication session.
        """
        # Wait before opening the polling connection, so that a binlog dump that fails immediately does not cause a
        # useless second login at the source.
        await trio.sleep(min(POLL_SECONDS, ASK_SECONDS))
        while True:
            connection = await self._monitor.connect_with_retries(self._connect, retry_seconds=ASK_SECONDS)
            try:
                await self._poll_settings_forever(connection)
            except (
                SemiSyncPluginAddedError,
                SourceLeftReplicationGroupError,
                SourceBinlogResetError,
                SwitchGroupMemberError,
            ):
                raise
            except KingbusError as error:
                _log.info("querying the source's settings again", reason=str(error))
            finally:
                connection.close()
            self._monitor.record_semi_sync_poll(None)
            if self._tells:
                self._registered, self._tells = None, False
            await trio.sleep(min(POLL_SECONDS, ASK_SECONDS))

    async def _poll_until_settings_due(self, connection: SourceConnection) -> None:
        """Poll the source's semi-sync and read-only state until the next query of its settings is due."""
        group = self._info.group
        is_member = bool(self._info.group_name if group is None else group.members)
        due_at = trio.current_time() + (min(ASK_SECONDS, GROUP_QUERY_PAUSE_SECONDS) if is_member else ASK_SECONDS)
        while True:
            poll = await connection.pulse()
            self._monitor.record_semi_sync_poll(poll)
            await self._check_reserved_login_privilege(connection)
            await self._pulsed(poll)
            self._gate.note_poll()
            await self._measure_writes(connection)
            is_installed = poll.semi_sync is not None and not self._info.has_semi_sync
            if is_installed and self._is_semi_sync_configured():
                raise SemiSyncPluginAddedError(f"{self._info.address} has semi-sync now")
            if self._reported() != self._registered or self._has_source_rotated_binlog():
                return
            with trio.move_on_at(min(due_at, trio.current_time() + POLL_SECONDS)):
                await self._wait_for_ack_request(poll)
            if trio.current_time() >= due_at:
                return

    async def _measure_writes(self, connection: SourceConnection) -> None:
        """Ask how far the source has written, while the relay waits for a reader now and then."""
        gate, files = self._gate, self._relay.state.files
        # The question can block behind a commit that waits for semi-sync.
        if not files or not gate.wants_marks or gate.facts().is_awaited:
            gate.mark = None
        elif trio.current_time() >= self._mark_at:
            self._mark_at = trio.current_time() + WRITE_MARK_SECONDS
            try:
                gate.mark = await connection.write_mark(self._info, files[-1].name)
            except ServerRefusedError:
                gate.mark = None

    async def _check_reserved_login_privilege(self, connection: SourceConnection) -> None:
        """Check whether the relay's account could still log in if commits waiting for semi-sync used up the source's
        `max_connections`, and store any warning.

        A missing privilege is checked again at every poll, so that the status soon reflects a GRANT. Nothing is queried
        while commits are stuck, because a waiting GRANT would block the query.
        """
        polls, now = self._monitor.polls, trio.current_time()
        is_used = self._is_semi_sync_configured() and polls and polls[-1].semi_sync is not None
        if is_used and now >= self._privilege_at and not are_commits_stuck_on_semi_sync(polls[-2:]):
            self._monitor.lockout = await connection.find_login_lockout_problem()
            self._privilege_at = now if self._monitor.lockout else now + ASK_SECONDS

    async def _wait_for_ack_request(self, poll: SourcePollResult) -> None:
        """If semi-sync was not in effect at the last poll, wait until the source requests an acknowledgement, so that
        the caller can poll again at once. In all other cases wait until cancelled.
        """
        semi_sync, asked = poll.semi_sync, self._asked()
        if semi_sync is None or semi_sync.makes_commits_wait_for_ack or not self._is_semi_sync_configured():
            await trio.sleep_forever()
        while self._asked() == asked:  # noqa: ASYNC110 - an event would cost on each commit
            await trio.sleep(ACK_REQUEST_POLL_SECONDS)

    def _is_semi_sync_configured(self) -> bool:
        config = self._relay.state.source_config
        return config is not None and config.semi_sync

    def _has_source_rotated_binlog(self) -> bool:
        """Whether the source has started a new file since the last check."""
        files = self._relay.state.files
        if not files or files[-1].ordinal == self._file:
            return False
        self._file = files[-1].ordinal
        return files[-1].start.created >= self._info.clock

    async def _poll_settings_forever(self, connection: SourceConnection) -> None:
        """Query the source's settings periodically, and store any change. Raises an error if the connection is lost."""
        while True:
            await self._poll_until_settings_due(connection)
            await self._register_replica_address(connection)
            settings = await connection.settings()
            self._changed(settings)
            self._check_still_in_group(settings.group)
            await self._check_binlog_not_reset(connection)
            await self._propose_settings_if_changed(settings)
            await self._follow(settings.group)

    async def _register_replica_address(self, connection: SourceConnection) -> None:
        """Send COM_REGISTER_SLAVE again if the address at which the relay serves replicas has changed, so that topology
        tools find that address in SHOW REPLICAS.

        MySQL replaces the row for the server id, whereas MariaDB shows one row per connection.
        """
        now = self._reported()
        if now == self._registered:
            return
        server_id, server_uuid = self._identity
        await connection.introduce(replica_uuid=server_uuid)
        await connection.register(server_id=server_id, host=now[0], port=now[1])
        self._registered, self._tells = now, True

    def _check_still_in_group(self, group: ReplicationGroup | None) -> None:
        """Raise SourceLeftReplicationGroupError if the replication group goes on without the source."""
        source = self._relay.state.source
        if source is None:
            return
        reason = explain_need_to_switch_member(group, source.variables.get(GROUP_MEMBERS_VARIABLE_NAME, "").split(","))
        if reason:
            raise SourceLeftReplicationGroupError(f"{source.source_address}: {reason}")

    async def _check_binlog_not_reset(self, connection: SourceConnection) -> None:
        """Raise SourceBinlogResetError if the source lacks transactions that it had at the last check."""
        state, now = self._relay.state, trio.current_time()
        if state.source is None or now < self._checks_at:
            return
        if state.source.mode == FILE_POSITION_MODE:
            await self._check_binlog_end_position(connection)
            return
        had, self._had = self._had, state.executed.subtract(state.accepted_lost_gtids)
        position, self._position = self._position, state.mariadb_resume_position
        self._checks_at = now + had.interval_count / GTID_INTERVALS_PER_PAUSE_SECOND
        executed, purged, owned = await connection.gtid_sets()
        info = replace(self._info, gtid_executed=executed, gtid_purged=purged, gtid_owned=owned)
        info = include_unlogged_applied_gtids(info, state.executed, state.source)
        if had and (
            not info.gtid_executed
            or create_server_gtid_comparer(info).find_irrecoverable_gtids(had, state.source, position)
        ):
            raise SourceBinlogResetError(f"{info.address}: its binary log was reset, or its end was lost")

    async def _check_binlog_end_position(self, connection: SourceConnection) -> None:
        """Raise SourceBinlogResetError if the source's binary log ends before the relay's copy does."""
        files = self._relay.state.files
        if not files or files[-1].epoch != self._relay.state.epoch:
            return
        name, position = files[-1].name, files[-1].end_position
        if not await connection.reaches_position(name, position):
            raise SourceBinlogResetError(f"{self._info.address}: its binary log was reset")

    async def _propose_settings_if_changed(self, settings: SourceSettings) -> None:
        """Propose the source's settings to the Raft log if they differ from the stored settings."""
        known, config = self._relay.state.source, self._relay.state.source_config
        if known is None or config is None:
            return
        variables = add_group_members_to_variables(
            settings.variables, settings.group, known.variables, found_by=config.addresses[0]
        )
        variables |= build_group_role_variable(
            known.variables, settings.group, first=config.addresses[0], address=known.source_address
        )
        variables |= settings_for_next_connection(known)
        if dict(known.variables) == variables and known.gtid_mode == settings.gtid_mode:
            return
        command = Command(
            source_settings=SettingsCommand(
                channel=self._relay.state.channel,
                session=self._session,
                variables=variables,
                gtid_mode=settings.gtid_mode,
            )
        )
        if self._lowest_version() < version_needed(command):
            return
        await propose_and_wait_until_applied(self._node, command)
        _log.info("the source's settings changed", gtid_mode=settings.gtid_mode)
