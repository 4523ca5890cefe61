"""Polls the source's settings during replication, and stores changes in the Raft log, so that every node can report
them to replicas.

The settings are read every few seconds, and at once after a new binlog file starts, as happens when `gtid_mode` or
`binlog_checksum` changes. This needs a second connection, because the replication connection accepts no queries.
Without one, the values from the start of replication are kept.

The polls also detect a reset of the source's binary log, the files that it drops, a change of its Group Replication
role, and, more often, its read-only and semi-sync state. `needs_close_polls` decides how often.

They keep in the Raft log two facts that a later failover needs: whether every commit that the source has completed is
in the relay, and whether the source has logged an INCIDENT event. The module `monitor.safety` decides what to store.
Nothing is stored while some node runs a kingbus version without these records.
"""

import math
from dataclasses import replace
from functools import partial
from typing import Final

import trio

from kingbus.base import log
from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import Command, SourceChoice, SourceConfig
from kingbus.base.pb.command_pb2 import SourceSettings as SettingsCommand
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.connection import SourceConnection
from kingbus.mysql.servers.errors import SourceUnreachableError
from kingbus.mysql.servers.group import (
    GROUP_MEMBERS_VARIABLE_NAME,
    ReplicationGroup,
    add_group_members_to_variables,
    explain_need_to_switch_member,
)
from kingbus.mysql.servers.hourly_limits import CLOSE_POLLING_NEEDS, LIGHT_POLLING_NEEDS
from kingbus.mysql.servers.semi_sync import SemiSyncState, find_unacknowledged_commits_problem
from kingbus.mysql.servers.server_info import (
    FILE_POSITION_MODE,
    SourceInfo,
    SourcePollResult,
    SourceSettings,
    get_stored_filters,
)
from kingbus.relay.log.proposals import propose_and_wait_until_applied
from kingbus.relay.source.choice.flavors import create_server_gtid_comparer
from kingbus.relay.source.choice.flavors.mariadb import include_unlogged_applied_gtids
from kingbus.relay.source.choice.records import SourceChoiceStore
from kingbus.relay.source.monitor import safety
from kingbus.relay.source.monitor.address import needs_close_polls
from kingbus.relay.source.monitor.commits import are_commits_stuck_on_semi_sync
from kingbus.relay.source.monitor.group_role import SwitchGroupMemberError, build_group_role_variable
from kingbus.relay.source.monitor.retention import WatchedFile, choose_watched_file, get_measure_of
from kingbus.relay.source.monitor.safety import FailoverCommitSafety, should_keep_semi_sync_settings
from kingbus.relay.source.session_state import SessionState
from kingbus.relay.source.status import (
    ReplicationSessionSnapshot,
    assess_semi_sync_guarantee,
    compute_relay_lag_seconds,
)
from kingbus.relay.state.choice import copy_with_next_revision
from kingbus.relay.state.gaps import has_older_transactions
from kingbus.relay.state.instances import record_source_writable
from kingbus.relay.state.source_variables import inherit_secure_transport, settings_for_next_connection

POLL_SECONDS: Final = 1.0
"""The pause between checks for a new binlog file, and between close polls of the semi-sync and read-only state."""
LIGHT_POLL_SECONDS: Final = 3.5
LIMITS_SECONDS: Final = 60.0
"""The pause between readings of the account's hourly limits, while they are high enough."""
_FILE_AGE_PER_PAUSE: Final = 10
"""Without GTIDs, the watched file needs a query of its own. The pause between two is its age divided by this."""
ACK_REQUEST_POLL_SECONDS: Final = 0.05
ASK_SECONDS: Final = 10.0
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
        current: SessionState,
        config: SourceConfig,
        info: SourceInfo,
        *,
        session: int,
        registered: tuple[str, int] | None,
    ) -> None:
        """Prepare the polling of the source during one replication session.

        `current` gets each reading of the source's settings, and each poll. `info` describes the source at the start of
        the session. `registered` is the host and port that the relay sent in COM_REGISTER_SLAVE.
        """
        assert current.server is not None
        self._current, self._monitor, self._inquiry = current, current.server, current.inquiry
        self._host, self._records = current.inquiry.host, current.inquiry.records
        self._relay = relay = self._host.relay
        self._budget = self._inquiry.budget_at(info.address)
        self._safety = CommitSafetyRecorder(self._records, config, is_on=info.semi_sync)
        self._config = config
        self._session = session
        self._info = info
        self._had = relay.state.executed.subtract(relay.state.accepted_lost_gtids)
        self._position = relay.state.mariadb_resume_position
        """The MariaDB GTID position that the source must still have at the next check for a reset of its binary log.
        `_had` holds the corresponding GTID set.
        """
        self._checks_at = 0.0
        self._registered = registered
        """The host and port that the relay last sent to the source in COM_REGISTER_SLAVE, or None if that registration
        is gone.
        """
        self._tells = False
        """Whether COM_REGISTER_SLAVE was last sent on the polling connection instead of the binlog dump's connection.
        The source drops that registration when the polling connection closes.
        """
        self._file = 0
        self._polled_end = (0, 0)
        """Where the relay's log ended at the last poll."""
        self._limits_read_at = -math.inf if self._is_semi_sync_configured() else trio.current_time()
        """Without semi-sync, the session has read the hourly limits before its dump."""
        self._filters = get_stored_filters(info, relay.state.source)
        self._has_asked_for_filters = False
        self._measure = get_measure_of(info, relay.state.source)
        self._watched: WatchedFile | None = None
        self._searched_file = 0
        self._file_due_at = 0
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
            await self._wait_for_turn(logs_in=True)
            connect = partial(self._current.open_polling_connection, self._config, self._info)
            connection = await self._monitor.connect_with_retries(connect, retry_seconds=ASK_SECONDS)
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
                self._host.gate.note_missed_poll()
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
        # In light polling the settings are read right after a poll, which need not be repeated at once.
        poll = self._monitor.polls[-1] if self._monitor.polls and self._monitor.is_polled_lightly else None
        while True:
            if poll is not None:
                due_at = await self._pause(poll, due_at)
            await self._wait_for_turn(logs_in=False)
            is_light, is_last = self._may_poll_lightly(), trio.current_time() >= due_at
            if is_last and not is_light and poll is not None:
                return
            poll = await (connection.light_pulse(with_disk=is_last) if is_light else connection.pulse())
            self._polled_end, self._monitor.is_polled_lightly = self._relay.state.visible.place, is_light
            self._monitor.record_semi_sync_poll(poll)
            await self._check_reserved_login_privilege(connection)
            await self._process_semi_sync_poll(poll)
            self._host.gate.note_poll()
            await self._read_hourly_limits(connection)
            await self._read_binlog_filters(connection)
            is_installed = poll.semi_sync is not None and not self._info.has_semi_sync
            if is_installed and self._is_semi_sync_configured():
                raise SemiSyncPluginAddedError(f"{self._info.address} has semi-sync now")
            if is_last or self._is_news():
                return

    async def _process_semi_sync_poll(self, poll: SourcePollResult) -> None:
        """Process one poll of the source's semi-sync state: count the commits made without an acknowledgement, and
        record in the Raft log whether a failover could lose commits.
        """
        current, config = self._current, self._config
        current.first_poll = None
        if poll.semi_sync is not None:
            current.record_semi_sync_state(is_on=poll.semi_sync.is_enabled)
            current.hangs.record(current.address, poll.semi_sync)
            if config.semi_sync and not poll.read_only:
                counter, now = poll.semi_sync.unacknowledged, trio.current_time()
                if lapse := current.lapses.record_counter_reading(
                    current.address, self._info.server_uuid, counter, now
                ):
                    _log.warning(str(lapse), **current.named)
            choice = self._records.choice(config)
            is_kept = should_keep_semi_sync_settings(
                choice, is_read_only=poll.read_only, is_enabled=poll.semi_sync.is_enabled
            )
            if not is_kept and dict(choice.semi_sync) != poll.semi_sync.settings:
                choice = copy_with_next_revision(choice)
                choice.ClearField("semi_sync")
                choice.semi_sync.update(poll.semi_sync.settings)
                await self._records.store_source_choice(choice)
        await self._safety.record_latest_poll(current.get_session_snapshot(), self._host.clock())

    async def _switch_group_member_if_needed(self, group: ReplicationGroup | None) -> None:
        """If the source lacks the wanted role in its replication group (primary or secondary), raise
        SwitchGroupMemberError to switch to a member that has the role. Log a warning if no such member is usable.
        """
        current = self._current
        before = current.following.problem
        await current.following.switch_member_if_role_differs(self._config, group)
        if current.following.problem and not before:
            _log.warning(current.following.problem, source=current.address, **current.named)

    async def _pause(self, poll: SourcePollResult, due_at: float) -> float:
        """Wait until the next poll. Return when the settings are due, which is now if there is news."""
        until = min(due_at, trio.current_time() + LIGHT_POLL_SECONDS)
        while True:
            with trio.move_on_at(min(until, trio.current_time() + POLL_SECONDS)):
                await self._wait_for_ack_request(poll)
            if not self._may_poll_lightly() or trio.current_time() >= until:
                return due_at
            if self._is_news():
                return trio.current_time()

    def _is_news(self) -> bool:
        return self._host.identity.reported(self._info.address) != self._registered or self._has_source_rotated_binlog()

    def _may_poll_lightly(self) -> bool:
        """Return whether nothing depends on the next second's poll, and nothing hints that commits wait."""
        polls = self._monitor.polls
        if needs_close_polls(self._relay.state) or self._host.gate.waits_for or self._host.gate.is_purge_postponed:
            return False
        has_semi_sync = bool(polls and polls[-1].semi_sync and polls[-1].semi_sync.is_enabled)
        may_hang = self._monitor.is_disk_awaited and self._polled_end == self._relay.state.visible.place
        return not (has_semi_sync or may_hang)

    async def _wait_for_turn(self, *, logs_in: bool) -> None:
        if self._limits_read_at > -math.inf:
            await self._budget.wait_for_turn(logs_in=logs_in)

    async def _read_hourly_limits(self, connection: SourceConnection) -> None:
        """Read the account's limits when that is due. A GRANT that waits for semi-sync would block the query."""
        needs = CLOSE_POLLING_NEEDS if needs_close_polls(self._relay.state) else LIGHT_POLLING_NEEDS
        pause = ASK_SECONDS if self._budget.list_low_limits(needs) else LIMITS_SECONDS
        is_due = trio.current_time() >= self._limits_read_at + pause
        if is_due and not are_commits_stuck_on_semi_sync(self._monitor.polls[-2:]):
            await self._inquiry.read_hourly_limits(connection, self._info)
            self._limits_read_at = trio.current_time()

    async def _read_binlog_filters(self, connection: SourceConnection) -> None:
        """Ask for the source's filters once, since only its restart changes them. A waiting commit would block that."""
        if not self._has_asked_for_filters and not are_commits_stuck_on_semi_sync(self._monitor.polls[-2:]):
            self._has_asked_for_filters = True
            self._filters = await connection.binlog_filters() or {}

    async def _measure_retention(
        self, connection: SourceConnection, settings: SourceSettings, purged: GtidSet | None
    ) -> None:
        """Find out whether the source still has the watched file. `purged` is its purged set, if that was just read."""
        state, now = self._relay.state, settings.clock
        self._measure = self._measure.at(now, settings.binlog_retention_seconds)
        if self._watched is None and state.files and self._searched_file != state.files[-1].ordinal:
            self._watched, self._searched_file = (
                choose_watched_file(state, self._measure.after),
                state.files[-1].ordinal,
            )
        if (file := self._watched) is None or not state.files:
            return
        is_purged = None
        if file.gtids:
            is_purged = None if purged is None else purged.meets(file.gtids)
        elif now >= self._file_due_at and not are_commits_stuck_on_semi_sync(self._monitor.polls[-1:]):
            self._file_due_at = now + (now - file.closed_at) // _FILE_AGE_PER_PAUSE
            is_purged = await connection.has_purged(file.name)
        if is_purged:
            self._measure, self._watched, self._file_due_at = self._measure.with_drop(file, now), None, 0
        elif is_purged is not None:
            self._measure = self._measure.with_kept(file, now, rotated_at=state.files[-1].start.created)
            self._watched = replace(file, seen_at=now)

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
        semi_sync, sender = poll.semi_sync, self._current.acknowledger
        if sender and semi_sync and not semi_sync.makes_commits_wait_for_ack and self._is_semi_sync_configured():
            asked = sender.ack_request_count
            while sender.ack_request_count == asked:  # noqa: ASYNC110 - an event would cost on each commit
                await trio.sleep(ACK_REQUEST_POLL_SECONDS)
        else:
            await trio.sleep_forever()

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
            await self._wait_for_turn(logs_in=False)
            await self._register_replica_address(connection)
            settings = await connection.settings()
            self._current.record_source_settings(settings)
            self._check_still_in_group(settings.group)
            purged = await self._check_binlog_not_reset(connection)
            if purged is not None:
                self._monitor.has_older_log = has_older_transactions(purged, self._relay.state)
            await self._measure_retention(connection, settings, purged)
            variables = {**self._filters, **settings.variables}
            await self._propose_settings_if_changed(replace(settings, variables=variables))
            await self._switch_group_member_if_needed(settings.group)

    async def _register_replica_address(self, connection: SourceConnection) -> None:
        """Send COM_REGISTER_SLAVE again if the address at which the relay serves replicas has changed, so that topology
        tools find that address in SHOW REPLICAS.

        MySQL replaces the row for the server id, whereas MariaDB shows one row per connection.
        """
        now = self._host.identity.reported(self._info.address)
        if now == self._registered:
            return
        server_id, server_uuid = self._current.identity_at_source(self._config)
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

    async def _check_binlog_not_reset(self, connection: SourceConnection) -> GtidSet | None:
        """Raise SourceBinlogResetError if the source lacks transactions that it had at the last check.

        Return its purged set, if that was read.
        """
        state, now = self._relay.state, trio.current_time()
        if state.source is None or now < self._checks_at:
            return None
        if state.source.mode == FILE_POSITION_MODE:
            await self._check_binlog_end_position(connection)
            return None
        had, self._had = self._had, state.executed.subtract(state.accepted_lost_gtids)
        position, self._position = self._position, state.mariadb_resume_position
        self._checks_at = now + had.interval_count / GTID_INTERVALS_PER_PAUSE_SECOND
        # One statement can show that all is well. Only the sets that are read in order prove a loss.
        for read in (connection.gtid_sets_at_once, connection.gtid_sets):
            executed, purged, owned = await read()
            info = replace(self._info, gtid_executed=executed, gtid_purged=purged, gtid_owned=owned)
            info = include_unlogged_applied_gtids(info, state.executed, state.source)
            if not had or (
                info.gtid_executed
                and not create_server_gtid_comparer(info).find_irrecoverable_gtids(had, state.source, position)
            ):
                return purged
        raise SourceBinlogResetError(f"{self._info.address}: its binary log was reset, or its end was lost")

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
        variables |= settings_for_next_connection(known) | self._measure.to_variables()
        variables |= inherit_secure_transport(settings.variables, known, is_same_server=True)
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
        await propose_and_wait_until_applied(self._host.node, command)
        _log.info("the source's settings changed", gtid_mode=settings.gtid_mode)


class CommitSafetyRecorder:
    """During one replication session, records in the Raft log whether all commits confirmed by the source are safe in
    the relay, and whether the source has logged an INCIDENT event.

    `is_on` says whether the source had semi-sync enabled when the session began.
    """

    def __init__(self, records: SourceChoiceStore, config: SourceConfig, *, is_on: bool) -> None:
        self._records = records
        self._config = config
        self._holds_since = trio.current_time() if is_on else None
        self._incident = ""
        """The position of the last binlog INCIDENT event that this object wrote to the Raft log.
        Remembering it avoids writing the incident again after an operator has cleared it.
        """

    async def record_latest_poll(self, session: ReplicationSessionSnapshot, clock: float) -> None:
        """After a poll of the source, update the Raft log's record of whether confirmed commits are safe and of the
        last INCIDENT event. Raises the same errors as `SourceChoiceStore.store_source_choice`.
        """
        polled_at, lag = trio.current_time(), compute_relay_lag_seconds(session, clock)
        if session.dump_progress is None or not self._records.is_source_chosen:
            return
        incident = session.dump_progress.incident

        def change(choice: SourceChoice) -> None:
            if incident != self._incident:
                choice.incident = incident
            if choice.address == session.address and not session.read_only:
                record_source_writable(choice)
                before = FailoverCommitSafety.from_source_choice(choice)
                _set_commit_safety(choice, self._assess_commit_safety(before, session, lag))

        await self._records.update_source_choice(change)
        self._incident = incident
        if not session.read_only and self._assess_commit_safety(FailoverCommitSafety(), session, lag).is_safe:
            self._records.found_safe_at = polled_at

    def _assess_commit_safety(
        self, before: FailoverCommitSafety, session: ReplicationSessionSnapshot, lag: int | None
    ) -> FailoverCommitSafety:
        if not self._config.semi_sync:
            return safety.assess_async_commit_safety(before, seconds_behind=lag)
        holds, broken = assess_semi_sync_guarantee(session)
        now = trio.current_time()
        if broken is not None:
            self._holds_since = None
        elif self._holds_since is None:
            self._holds_since = now
        quiet = None if session.dump_progress is None else session.dump_progress.seconds_since_idle_heartbeat
        since = self._holds_since
        was_quiet = quiet is not None and since is not None and now - quiet > since
        # If the source's count of acknowledged commits rose between the last two polls, the relay has everything up to
        # that commit. This holds only if no other semi-sync replica could have acknowledged in the relay's place.
        states = [poll.semi_sync for poll in session.recent_source_polls[-2:] if poll.semi_sync]
        counts = [each.acknowledged for each in states if each.clients <= each.required_ack_count]
        was_acknowledged = len(counts) > 1 and counts[1] > counts[0]
        return safety.assess_semi_sync_commit_safety(
            before, holds=holds, breach=broken, has_caught_up=was_quiet or was_acknowledged
        )


async def record_semi_sync_off_at_start(records: SourceChoiceStore, config: SourceConfig, info: SourceInfo) -> None:
    """When replication starts from a writable source that should have semi-sync on but does not, record in the Raft log
    that a failover could lose commits.

    A restart may have switched semi-sync off, and the source could die before the first regular poll notices.
    """
    is_on = info.has_semi_sync and info.semi_sync
    if not config.semi_sync or is_on or info.read_only or not records.is_source_chosen:
        return
    off = SemiSyncState(word="", settings={}) if info.has_semi_sync else None
    broken = find_unacknowledged_commits_problem(info.address, off, others=0)
    found = safety.assess_semi_sync_commit_safety(
        FailoverCommitSafety(), holds=False, breach=broken, has_caught_up=False
    )
    await records.update_source_choice(lambda choice: _set_commit_safety(choice, found))


async def record_commit_loss_risk_after_error(records: SourceChoiceStore) -> None:
    """After replication from a running source has stopped with an error, record in the Raft log that the source may now
    confirm commits that the relay lacks, unless semi-sync blocks those commits.
    """
    if records.is_source_chosen:
        await records.update_source_choice(
            lambda choice: _set_commit_safety(choice, safety.assess_commit_safety_after_error(choice))
        )


def _set_commit_safety(choice: SourceChoice, found: FailoverCommitSafety) -> None:
    choice.is_safe, choice.unsafe = found.is_safe, found.unsafe
