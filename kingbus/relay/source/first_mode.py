"""Replaces the mode `auto` by the one that fits the source, and chooses where the relay begins, as `setup` does."""

from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from functools import partial

import trio

from kingbus.base import log
from kingbus.base.pb.command_pb2 import Command, SourceConfig
from kingbus.base.security.secrets import Secret
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MARIADB
from kingbus.mysql.servers import log_heads
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.errors import ReplicationImpossibleError, ServerRefusedError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.recent_start import CATCH_UP_TEXT, PrimaryLog, format_start, reach_back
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
from kingbus.relay.log.proposals import ProposingRaftNode, propose_and_wait_until_applied
from kingbus.relay.source.choice.inquiry import SourceExaminer, SourceLoginParameters
from kingbus.relay.source.session_plan import describe_invalid_start, keep_mode_of_log
from kingbus.relay.state.contents import copy_protobuf_message

_log = log.get_logger("receiver")


@dataclass(eq=False, kw_only=True)
class FirstModeChooser:
    """Settles the mode of one channel. `lock` is held by whoever changes the source's settings."""

    node: ProposingRaftNode
    relay: ChannelBinlogReader
    inquiry: SourceExaminer
    reserve: Callable[[], int]
    lock: trio.Lock

    async def store_choice(self, config: SourceConfig, info: SourceInfo) -> None:
        """Store `config` with the mode and the start for this server, unless somebody has changed it meanwhile."""
        chosen, why = keep_mode_of_log(self.relay.state, config), "The relay has files already."
        if chosen.mode == AUTO_MODE:
            chosen, why = await self._choose(config, info)
        async with self.lock:
            if self.relay.state.source_config == config:
                _log.info("mode chosen", mode=chosen.mode, start_from=chosen.start_from[:500], reason=why)
                await propose_and_wait_until_applied(self.node, Command(source_config=chosen))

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
        find = partial(_find_start, server, info, self.reserve(), by_gtid=chosen.mode == GTID_MODE)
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
