"""Settles whether a relay pulls by GTID or by position.

`FirstModeChooser` replaces the mode `auto` by the one that fits the source, and chooses where the relay begins, as
`setup` does. `ChangeToGtidsTask` changes a relay that has binlog files from positions to GTIDs, at the first moment at
which that is safe.

An operator may ask for the change at any time. The relay notes the wish (`SourceConfig.awaits_gtids`) and goes on by
position, also through a change of primary, until it has read past a *mark*: the GTIDs that its source had at a moment
with `gtid_mode=ON`. Whatever the relay then lacks of the mark, it has passed over, and waives. That is what a new
server logged before the relay's place, what was lost in a gap, and what precedes the relay's first file.

The relay's last transaction must also have a GTID, which then stands for all earlier transactions and gaps; see
`relay.state.source_variables`. The reverse change is never allowed.
"""

from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

import trio

from kingbus.base import log
from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import ChangeToGtids, Command, SourceConfig, SourceSettings
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.base.security.secrets import Secret
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MARIADB
from kingbus.mysql.servers import log_heads
from kingbus.mysql.servers.connection import SourceConnection
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.errors import ReplicationImpossibleError, ServerRefusedError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.log_heads import CATCH_UP_TEXT, PrimaryLog, format_start, reach_back
from kingbus.mysql.servers.server import AdminServerConnection
from kingbus.mysql.servers.server_info import (
    AUTO_MODE,
    DEFAULT_SOURCE_TIMEOUT_SECONDS,
    GTID_MODE,
    SourceInfo,
    choose_mode,
)
from kingbus.mysql.servers.wire.driver import DriverConnection
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.log.proposals import propose_and_wait_until_applied
from kingbus.relay.source.choice.inquiry import SourceExaminer
from kingbus.relay.source.choice.logins import SourceLoginParameters
from kingbus.relay.source.session_plan import describe_invalid_start, keep_mode_of_log
from kingbus.relay.state.choice import select_gtids_written_by
from kingbus.relay.state.contents import copy_protobuf_message
from kingbus.relay.state.gaps import follows_accepted_gap
from kingbus.relay.state.places import find_next_range
from kingbus.relay.state.relay_state import RelayState

AWAITING_GTIDS_TEXT: Final = (
    "the relay goes on by position, and changes to GTIDs once it has a transaction that the source wrote with "
    "gtid_mode=ON and has caught up"
)
_POLL_SECONDS: Final = 0.25
_RETRY_SECONDS: Final = 10.0
_IDLE_FILES_MAX: Final = 10_000
_IDLE_BATCHES_MAX: Final = 20_000
"""How much of its log the relay reads for an idle source. Beyond that, it waits for the next transaction."""


@dataclass(eq=False, kw_only=True)
class FirstModeChooser:
    """Settles the mode of one channel. `lock` is held by whoever changes the source's settings."""

    inquiry: SourceExaminer
    lock: trio.Lock

    async def store_choice(self, config: SourceConfig, info: SourceInfo) -> None:
        """Store `config` with the mode and the start for this server, unless somebody has changed it meanwhile."""
        chosen, why = keep_mode_of_log(self.inquiry.relay.state, config), "The relay has files already."
        if chosen.mode == AUTO_MODE:
            chosen, why = await self._choose(config, info)
        async with self.lock:
            if self.inquiry.relay.state.source_config == config:
                _log.info("mode chosen", mode=chosen.mode, start_from=chosen.start_from[:500], reason=why)
                await propose_and_wait_until_applied(self.inquiry.host.node, Command(source_config=chosen))

    async def _choose(self, config: SourceConfig, info: SourceInfo) -> tuple[SourceConfig, str]:
        chosen = copy_protobuf_message(config)
        chosen.mode = choose_mode(info.gtid_mode)
        if why := describe_invalid_start(chosen):
            raise ReplicationImpossibleError(
                f"{info.address} is relayed in mode {chosen.mode}, which does not fit {why}",
                hint="Leave source.start-from out, or give it earliest, now or "
                + ("a GTID set." if chosen.mode == GTID_MODE else "the name of a file."),
            )
        if chosen.start_from:
            return chosen, "The start is configured."
        server = _RelayLogin(self.inquiry, SourceLoginParameters(config=config, address=info.address))
        find = partial(_find_start, server, info, self.inquiry.host.reserve(), by_gtid=chosen.mode == GTID_MODE)
        chosen.start_from, why = await trio.to_thread.run_sync(find, abandon_on_cancel=True)
        return chosen, why


class _RelayLogin(AdminServerConnection):
    """A blocking client for a worker thread. It logs in as the receiver does, also with a token or a certificate."""

    def __init__(self, inquiry: SourceExaminer, login: SourceLoginParameters) -> None:
        seconds = login.config.connect_timeout or DEFAULT_SOURCE_TIMEOUT_SECONDS
        super().__init__(login.address, user=login.config.user, password=Secret(""), login_seconds=0, seconds=seconds)
        plain = copy_protobuf_message(login.config)
        plain.compression = ""
        self._connect = partial(inquiry.connect, replace(login, config=plain))

    def _log_in(self) -> DriverConnection:
        trio.from_thread.check_cancelled()
        return trio.from_thread.run(self._connect).driver


def _find_start(server: AdminServerConnection, info: SourceInfo, reserve: int, *, by_gtid: bool) -> tuple[str, str]:
    is_mariadb = info.flavor == MARIADB
    facts = DatabaseServerFacts(
        address=info.address,
        dialect=ReplicationSqlDialect.from_version_string(info.version),
        uuid=info.server_uuid,
        server_id=info.server_id,
        executed=GtidSet.parse(str(info.position)) if is_mariadb else info.gtid_executed,
        purged=info.gtid_purged,
    )
    with closing(server):
        files = server.list_binlog_files()
        if not files:
            return _find_start_without_list(server, facts, by_gtid=by_gtid)
        heads = log_heads.read_heads(server, files, facts, by_gtid=by_gtid)
        return reach_back(
            PrimaryLog(facts=facts, files=files, heads=heads, clock=info.clock, by_gtid=by_gtid), reserve, []
        )


def _find_start_without_list(
    server: AdminServerConnection, facts: DatabaseServerFacts, *, by_gtid: bool
) -> tuple[str, str]:
    """Choose the start of a file for an account that may not list the files."""
    with suppress(ServerRefusedError):
        if by_gtid and (before := log_heads.read_newest_head(server, facts).previous):
            start = format_start(before if facts.dialect.is_mariadb else before.union(facts.purged), facts)
            return start, f"Without REPLICATION CLIENT, the account can only find the open file. {CATCH_UP_TEXT}"
    return "earliest", "Without REPLICATION CLIENT, the account cannot learn the name of a later file."


_log = log.get_logger("receiver")


@dataclass(frozen=True, slots=True, kw_only=True)
class Mark:
    """The GTIDs of the relay and its source at a moment at which the source had `gtid_mode=ON`."""

    at_relay: GtidSet
    """What the relay had just before."""
    committed: GtidSet
    begun: GtidSet
    """`committed`, and the transactions that were under way. Any other GTID follows `committed` in the binary log."""


def plan_change(state: RelayState, mark: Mark, *, is_at_end: bool) -> ChangeToGtids | None:
    """Return the change to GTIDs, or None if it is not safe yet.

    `is_at_end` says that the source's log ended where the relay's does after the mark was taken, and that the relay's
    last file with transactions has no anonymous one.
    """
    source = state.source
    if source is None or not state.is_newest_file_of_current_source or find_next_range(state) is not None:
        return None
    later = state.executed.subtract(mark.at_relay).subtract(mark.begun)
    if not (later or is_at_end):
        return None
    lacking = mark.at_relay.subtract(mark.begun).subtract(state.accepted_lost_gtids)
    reused = select_gtids_written_by(source.source_uuid, lacking)
    # A source that has lost transactions uses their GTIDs again, lowest first. A dump by GTID would skip those.
    if reused and not select_gtids_written_by(source.source_uuid, later):
        return None
    given_up = lacking.subtract(reused)
    if is_at_end and not later and not _list_last_gtids(state).subtract(given_up):
        return None
    return ChangeToGtids(passed=mark.committed.subtract(state.executed).encode(), given_up=given_up.encode())


def find_last_file_with_gtids(state: RelayState) -> FileRow | None:
    """Return the newest file that has a transaction with a GTID, or None if there is none since the last gap."""
    executed = state.executed.encode()
    for file in state.files[: -_IDLE_FILES_MAX - 1 : -1]:
        if state.previous_gtids(file) != executed:
            return file
        if follows_accepted_gap(file):
            break
    return None


def _list_last_gtids(state: RelayState) -> GtidSet:
    file = find_last_file_with_gtids(state)
    return GtidSet() if file is None else state.executed.subtract(GtidSet.decode(state.previous_gtids(file)))


@dataclass(eq=False, repr=False, kw_only=True)
class ChangeToGtidsTask:
    """Makes the change during one session by position. The change ends that session."""

    node: RaftDriver
    relay: ChannelBinlogReader
    session: int
    _mark: Mark | None = field(default=None, init=False)
    _asked_at: tuple[int, int] | None = field(default=None, init=False)
    """Where the relay's log ended when the source was last asked."""

    async def ask(self, connection: SourceConnection) -> bool:
        """Take a mark, and change if the relay has all that the source has. Return whether it has changed."""
        state = self.relay.state
        if state.source is None or state.source.gtid_mode != "ON":
            return False
        end, at_relay = self.relay.state.visible.place, state.executed.copy()
        if (await connection.settings()).gtid_mode != "ON":
            return False
        committed, _, owned = await connection.gtid_sets()
        # Ask twice, for a transaction that has begun between the two variables, and is logged before a committed one.
        then, _, owned_then = await connection.gtid_sets()
        mark = Mark(at_relay=at_relay, committed=committed, begun=then.union(owned).union(owned_then))
        # Keep the first mark, because a relay that lags reaches that one first.
        self._mark, self._asked_at = self._mark or mark, end
        if plan_change(state, mark, is_at_end=True) is None:
            return False
        is_at_end = await connection.ends_at(state.files[-1].name, end[1]) and await self._ends_with_gtids()
        return is_at_end and end == self.relay.state.visible.place and await self._change(mark, is_at_end=True)

    async def run(self, connect: Callable[[], Awaitable[SourceConnection]]) -> None:
        """Return once the relay has changed. Ask the source for a mark, and again whenever the log has paused."""
        seen, retry_at = self.relay.state.visible.place, 0.0
        while self._mark is None or not await self._change(self._mark, is_at_end=False):
            await trio.sleep(_POLL_SECONDS)
            source, before, seen = self.relay.state.source, seen, self.relay.state.visible.place
            if source is None or source.gtid_mode != "ON":
                self._mark = None
            elif (self._mark is None or before == seen != self._asked_at) and trio.current_time() >= retry_at:
                try:
                    with closing(await connect()) as connection:
                        if await self.ask(connection):
                            return
                except KingbusError as error:
                    _log.info("cannot ask the source for its GTIDs", reason=str(error))
                    self._asked_at, retry_at = None, trio.current_time() + _RETRY_SECONDS

    async def _ends_with_gtids(self) -> bool:
        """Return whether the relay's last file with a GTID, and all later ones, have no anonymous transaction."""
        state = self.relay.state
        file = find_last_file_with_gtids(state)
        # A change of `gtid_mode` begins a file, so the source's newest file has only transactions with GTIDs.
        if file is None or file is state.files[-1]:
            return file is not None
        rows = await self.relay.read_rows(file.first_index - 1, _IDLE_BATCHES_MAX)
        if file.cut_position or len(rows) >= _IDLE_BATCHES_MAX:
            return False
        for row in rows:
            if not all(run.uuid for run in (await self.relay.read_outline(row)).batch_metadata.gtid_runs):
                return False
        return True

    async def _change(self, mark: Mark, *, is_at_end: bool) -> bool:
        state = self.relay.state
        change = plan_change(state, mark, is_at_end=is_at_end)
        if change is None:
            return False
        settings = SourceSettings(channel=state.channel, session=self.session, change_to_gtids=change)
        await propose_and_wait_until_applied(self.node, Command(source_settings=settings))
        config = self.relay.state.source_config
        if config is None or config.awaits_gtids:
            return False
        _log.info("the relay has changed to GTIDs", passed=str(GtidSet.decode(change.passed)))
        return True
