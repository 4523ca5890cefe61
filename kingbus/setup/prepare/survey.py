"""Reads the servers that `setup prepare` was given. This module changes none of them."""

from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.failover.readiness.inspection import LOGIN_SECONDS_MAX, ServerInspection, inspect_server
from kingbus.failover.shared.unlogged import may_grant
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers import server_info
from kingbus.mysql.servers.behaviour.reading import Behaviour, read_behaviour
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.privileges import SEE_REPLICATION
from kingbus.mysql.servers.reader import parse_uptime
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount
from kingbus.mysql.servers.server_info import GTID_MODE, choose_mode
from kingbus.setup.folder.site import Kind

_VARIABLES: Final = (
    *server_info.BINLOG_RETENTION_VARIABLES,
    *("datadir", "socket", "log_bin", "max_binlog_size", "gtid_mode", "enforce_gtid_consistency", "gtid_strict_mode"),
    *("binlog_format", "binlog_row_image", "binlog_row_metadata", "binlog_checksum"),
    *("sync_binlog", "innodb_flush_log_at_trx_commit", "log_bin_trust_function_creators", "partial_revokes"),
)
_DUMPS_SQL: Final = "SELECT host AS host FROM information_schema.processlist WHERE command LIKE 'Binlog Dump%'"


class HiddenReplicationError(KingbusError):
    """The operator may not read a server's replication, which only a relay-only site can do without."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Server:
    """What `doctor` reads at a server, and what else is needed while no relay exists."""

    inspection: ServerInspection
    variables: Mapping[str, str] = field(default_factory=dict)
    behaviour: Behaviour | None = None
    """None in a site that is only a relay."""
    gtids: GtidSet = field(default_factory=GtidSet)
    """All that it has executed; on MariaDB, up to the last GTID of each writer."""
    purged: GtidSet = field(default_factory=GtidSet)
    """On MariaDB, the position at which its oldest binlog file begins."""
    binlog_bytes: int = 0
    binlog_files: Sequence[str] = ()
    uptime: int = 0
    may_grant: bool = True
    replicas: Mapping[int, str] | None = field(default_factory=dict)
    """Where its replicas are, by server id; None if it cannot be asked."""
    dump_hosts: Sequence[str] = ()
    """The host of each connection that reads its binary log."""

    @property
    def facts(self) -> DatabaseServerFacts:
        return self.inspection.server_state

    @property
    def address(self) -> str:
        return self.facts.address

    @property
    def mode(self) -> str:
        return _choose_mode(self.variables)

    @property
    def applies_all_at_once(self) -> bool:
        """Whether it has no filter and no delay, as a candidate must."""
        facts = self.facts
        leaves_out = facts.filters or facts.skips or any((facts.binlog_filters or {}).values())
        return not (leaves_out or any(link.delay or link.filters for link in facts.links))

    @property
    def retention_seconds(self) -> float:
        """How long it keeps its binary logs; 0 is until they are purged."""
        return max(server_info.binlog_retention_seconds(self.facts.version, self.variables, None), 0)


def read_server(account: OperatorAccount, address: str, *, relay_user: str, kind: Kind) -> Server:
    """Log in and read a server. Raises KingbusError."""
    with _connect(account, address) as link:
        variables = link.variables(_VARIABLES)
        mode = GTID_MODE if kind.needs_gtids else _choose_mode(variables)
        found = inspect_server(account, address, relay_user=relay_user, mode=mode)
        facts = found.server_state
        if not kind.has_one_server:
            facts.require_privileges(SEE_REPLICATION, error=HiddenReplicationError)
        files = link.list_binlog_files()
        hosts = _read_dump_hosts(link)
        purged = None
        if files and facts.dialect.is_mariadb:
            purged = link.rows("SELECT BINLOG_GTID_POS(%s, 4)", (next(iter(files)),))[0][0]
        return Server(
            inspection=found,
            variables=variables,
            behaviour=None if kind.has_one_server else read_behaviour(link),
            gtids=link.read_executed_gtids(),
            purged=GtidSet.parse(purged or ""),
            binlog_bytes=sum(files.values()),
            binlog_files=list(files),
            uptime=parse_uptime(link.show_global_values("STATUS LIKE 'Uptime'").get("uptime")) or 0,
            replicas=_read_replicas(link, facts, hosts),
            dump_hosts=hosts,
            may_grant=may_grant(link),
        )


def with_fresh_gtids(account: OperatorAccount, server: Server) -> Server:
    with _connect(account, server.address) as link:
        return replace(server, gtids=link.read_executed_gtids())


def with_fresh_dumps(account: OperatorAccount, server: Server) -> Server:
    with _connect(account, server.address) as link:
        return replace(server, dump_hosts=_read_dump_hosts(link))


def _choose_mode(variables: Mapping[str, str]) -> str:
    """MariaDB has no `gtid_mode`, and always has GTIDs."""
    return choose_mode(variables.get("gtid_mode", "ON"))


def _read_dump_hosts(link: AdminServerConnection) -> list[str]:
    return [str(row["host"]).rsplit(":", 1)[0] for row in link.run_first_accepted_statement(_DUMPS_SQL) or []]


def _connect(account: OperatorAccount, address: str) -> closing[AdminServerConnection]:
    return closing(account.create_server_connection(address, login_seconds=LOGIN_SECONDS_MAX))


def _read_replicas(
    link: AdminServerConnection, facts: DatabaseServerFacts, hosts: Sequence[str]
) -> dict[int, str] | None:
    if (replicas := link.list_replicas(facts.version)) is None:
        return None
    found = {}
    for server_id, (shown, port) in replicas.items():
        # MySQL shows no host for a replica without `report_host`.
        possible = [shown] if shown else sorted(set(hosts)) or ["an unknown host"]
        found[server_id] = " or ".join(f"{host}:{port}" for host in possible)
    return found
