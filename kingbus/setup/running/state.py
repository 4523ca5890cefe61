"""Reads the present state of a site's cluster and servers. Nothing is changed."""

from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from typing import Final
from urllib.parse import urlsplit

from kingbus.admin.api.client import NodeWaitingError
from kingbus.base.api_types import ProxyData
from kingbus.base.inputs.addresses import Address
from kingbus.failover.channel.change import acknowledges
from kingbus.failover.shared import roles
from kingbus.failover.shared.contents import read_user_table_engines
from kingbus.failover.shared.relay import get_source_address, is_commit_safety_unrecorded, relay_state
from kingbus.failover.shared.relay_users import find_generated_users
from kingbus.failover.shared.roles import find_server_id, list_readers
from kingbus.failover.shared.upstreams import executed_at
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.errors import ER_ACCESS_DENIED, ServerConnectionLostError, ServerRefusedError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount
from kingbus.relay.state.instances import DatabaseInstance
from kingbus.relay.state.promotion import OPEN
from kingbus.setup.folder.site import Node, SetupError, Site, is_plain_host
from kingbus.setup.prepare.survey import Server, read_server
from kingbus.setup.running import accounts, logged_accounts
from kingbus.setup.running.accounts import AccountState
from kingbus.setup.running.members import Member
from kingbus.setup.running.nodes import NODE_HINT, SiteNodes, is_open

_PROGRAMS_SQL: Final = (
    (
        "SELECT CONCAT(routine_schema, '.', routine_name) AS name FROM information_schema.routines "
        "WHERE routine_schema NOT IN ('mysql', 'sys')"
    ),
    "SELECT CONCAT(event_schema, '.', event_name) AS name FROM information_schema.events",
)


@dataclass(frozen=True, slots=True)
class Recorded:
    """The cluster's record of the folder's revision, by which outdated copies are refused."""

    revision: int = 0
    is_applied: bool = False
    """Whether `setup apply` has finished with this revision."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterState:
    source: str = ""
    """The relay's source, or "" if the relay has never pulled."""
    relay_user: str = ""
    login: str = ""
    """The kind of token with which the relay logs in, or "" for a password."""
    aws_region: str = ""
    is_stopped: bool = True
    acknowledges: bool = False
    commits_are_safe: bool = False
    is_promoting: bool = False
    has_promoted: bool = False
    is_armed: bool = False
    """Whether the guards' account exists at the cluster."""
    has_readers: bool = False
    """Whether the cluster has a user for connectors or replicas."""
    names: frozenset[str] = frozenset()
    """The addresses and identities by which a replica knows the relay."""
    records: Mapping[str, DatabaseInstance] = field(default_factory=dict)
    server_ids: Mapping[str, int] = field(default_factory=dict)
    """The `server_id` that belongs to each record, or 0 if it is unknown."""
    generated_users: Mapping[str, int] = field(default_factory=dict)
    readers: frozenset[str] = frozenset()
    """The identities of the replicas and connectors. They are read only if the folder has changes."""
    faults: Sequence[str] = ()
    """The nodes that are down, cut off, or closed to replicas."""
    fault_hint: str = NODE_HINT
    closed_ports: Sequence[str] = ()
    """The listeners and metrics ports that this machine does not reach."""
    foreign_archive: str = ""
    """The archive's location, if another cluster has written there and this relay has never pulled."""
    members: Mapping[str, Member] = field(default_factory=dict)
    uninstalled: Mapping[str, str] = field(default_factory=dict)
    """The error of each new node that neither runs nor waits to be added."""
    approved: Sequence[str] = ()
    """The recorded servers at which an administrator has allowed logins."""
    purged: GtidSet = field(default_factory=GtidSet)
    has_named_channels: bool = False
    proxies: Sequence[ProxyData] = ()
    recorded: Recorded = field(default_factory=Recorded)

    @property
    def is_finished(self) -> bool:
        """Whether each server of the site has been recorded, so that one without a record was withdrawn."""
        return self.is_armed or self.recorded.is_applied


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerState:
    survey: Server
    readers_outside_amazon: Sequence[str] = ()
    """They are read only if the relay logs in with tokens."""
    acknowledges: bool = False
    """Whether it is a semi-sync replica."""
    password_policy: Mapping[str, str] = field(default_factory=dict)
    relay_account: AccountState = AccountState.MISSING
    guard_account: AccountState = AccountState.MISSING
    contents: Sequence[str] | None = None
    """Its tables and stored programs. They are read only at a new server."""

    @property
    def facts(self) -> DatabaseServerFacts:
        return self.survey.facts

    @property
    def address(self) -> str:
        return self.facts.address


@dataclass(frozen=True, slots=True, kw_only=True)
class SiteState:
    cluster: ClusterState
    servers: Sequence[ServerState]
    login: str = "--as USER"
    """The options with which a suggested command logs in."""
    later_gtids: Mapping[str, GtidSet]
    """Each server's GTIDs once all were read, so the primary's include what any replica had."""
    silent: Mapping[str, str] = field(default_factory=dict)
    """The error of each server that does not answer."""


def read_site(
    site: Site, nodes: SiteNodes, operator: OperatorAccount, cluster: ClusterState | None = None
) -> SiteState:
    """Read the site's servers, and those that an administrator has added since."""
    cluster = cluster or read_cluster(site, nodes)
    servers, silent, later = [], {}, {}
    every = [cluster.source or site.servers[0]] if site.kind.has_one_server else [*site.servers, *cluster.approved]
    for address in dict.fromkeys(map(str, every)):
        try:
            servers.append(_read_server(site, operator, address))
        except ServerConnectionLostError as error:
            silent[address] = str(error)
        except ServerRefusedError as error:
            if address in site.changes.retired_servers:
                silent[address] = str(error)  # Another machine may have its name by now.
                continue
            if error.code != ER_ACCESS_DENIED:
                raise
            hint = "check --as and its password, which must work at every server"
            raise SetupError(str(error), hint=hint) from error
    if cluster.source not in silent:
        servers = [e if e.contents is None else _compare_accounts(site, operator, e, cluster.source) for e in servers]
    for each in servers:
        with closing(operator.create_server_connection(each.address)) as server:
            later[each.address] = executed_at(server)
    return SiteState(cluster=cluster, servers=servers, login=operator.login_options, later_gtids=later, silent=silent)


def read_cluster(site: Site, nodes: SiteNodes, *, may_change: bool = False) -> ClusterState:
    silent = nodes.find_silent()
    api = nodes.api
    status, listeners = api.get_binlog_syncer_status(), api.get_binlog_server_nodes()["nodes"]
    ports = [] if silent else [p for node in site.nodes for p in (node.listener, node.metrics)]
    promotion, users = status["promotion"], api.get_users()
    has_pulled = bool(status["source_uuid"] or status["executed_gtid_set"])
    records = roles.fetch_recorded_servers(nodes, "") if has_pulled else []
    rows = api.get_instances(compare=False) if has_pulled else []
    new = {node: error for node, error in nodes.errors.items() if node.name in site.changes.new_nodes}
    expected = {*site.changes.new_nodes, *site.changes.retired_members}
    return ClusterState(
        source=get_source_address(status) if has_pulled else "",
        relay_user=status["mysql_user"],
        login=status.get("login") or "",
        aws_region=status.get("aws_region") or "",
        is_stopped=status["status"] == "stopped",
        acknowledges=status["semi_sync"],
        commits_are_safe=bool(status["commits_are_safe"])
        and not (status["known_loss"] or is_commit_safety_unrecorded(status)),
        is_promoting=promotion is not None and promotion["state"] in OPEN,
        has_promoted=promotion is not None,
        is_armed=any(user["name"] == site.guard_admin.name for user in users),
        has_readers=any(user["role"] == "replication" for user in users),
        names=relay_state(status, listeners, to="").own if has_pulled else frozenset(),
        records={each.address: each for each in records},
        server_ids={row["address"]: find_server_id(row) for row in rows},
        generated_users=find_generated_users(users, ""),
        readers=list_readers(api.get_cluster_status()) if site.changes else frozenset(),
        faults=[f"node {node.name}: {error}" for node, error in nodes.errors.items() if node not in new]
        if silent or expected
        else nodes.find_closed_ports(),
        fault_hint=nodes.hint,
        closed_ports=[str(port) for port in ports if not is_open(port)],
        foreign_archive="" if silent or has_pulled else nodes.find_foreign_archive(),
        purged=GtidSet.parse(status["purged_gtid_set"]),
        has_named_channels=any(each["name"] for each in api.get_channels()),
        members=read_members(nodes),
        uninstalled={node.name: str(error) for node, error in new.items() if not isinstance(error, NodeWaitingError)},
        approved=[row["address"] for row in rows if row["is_approved"]],
        proxies=api.get_cluster_status()["proxies"] if site.changes or may_change else (),
        recorded=_fetch_recorded(nodes),
    )


def _fetch_recorded(nodes: SiteNodes) -> Recorded:
    found = nodes.api.get_site()
    return Recorded(found["revision"], found["is_applied"])


def read_members(nodes: SiteNodes) -> dict[str, Member]:
    rows, members = {each["Id"]: each for each in nodes.api.get_cluster_status()["members"]}, {}
    listeners = {
        e["name"]: Address(host=e["host"], port=e["port"]) for e in nodes.api.get_binlog_server_nodes()["nodes"]
    }
    for each in nodes.api.get_cluster():
        node, row = Node(name=each["name"], host=urlsplit(each["peerURLs"][0]).hostname or ""), rows.get(each["Id"])
        measures = row and row.get("measures")
        members[node.name] = Member(
            name=node.name,
            id=each["Id"],
            host=node.host,
            is_up=bool(row and row["isUp"]),
            votes=not each["isLearner"] or bool(row and row.get("awaits_promotion")),
            is_leader=each["isLeader"],
            has_usual_addresses=is_plain_host(node.host)
            and node.peer_url in each["peerURLs"]
            and node.admin_url in (each["adminURLs"] or [node.admin_url]),
            listener=str(listeners.get(node.name, "")),
            version=each.get("version") or "",
            reserve=measures["reserve_bytes"] if measures else 0,
        )
    return members


def _read_server(site: Site, operator: OperatorAccount, address: str) -> ServerState:
    found = read_server(operator, address, relay_user=site.relay.name, kind=site.kind)
    dialect = found.facts.dialect
    with closing(operator.create_server_connection(address)) as server:
        return ServerState(
            survey=found,
            readers_outside_amazon=logged_accounts.list_readers_outside_amazon(server) if site.login else (),
            acknowledges=acknowledges(server),
            password_policy=server.show_global_values("VARIABLES LIKE '%password%'"),
            relay_account=logged_accounts.examine(server, operator, site)
            if site.kind.logs_accounts
            else accounts.examine(server, operator, site.relay, accounts.relay_privileges(dialect)),
            guard_account=accounts.examine(server, operator, site.guard, accounts.guard_privileges(dialect)),
            contents=read_contents(server) if address in site.changes.new_servers else None,
        )


def read_contents(server: AdminServerConnection) -> list[str]:
    programs = [str(row["name"]) for sql in _PROGRAMS_SQL for row in server.run_first_accepted_statement(sql) or ()]
    return [*map(str, read_user_table_engines(server)), *programs]


def _compare_accounts(site: Site, operator: OperatorAccount, new: ServerState, source: str) -> ServerState:
    """Find the accounts that a new server has from an old backup, or from an interrupted copy."""
    found, dialect = [new.relay_account, new.guard_account], new.facts.dialect
    if AccountState.FOREIGN not in found or source in {"", new.address}:
        return new
    wanted = ((site.relay, accounts.relay_privileges(dialect)), (site.guard, accounts.guard_privileges(dialect)))
    with (
        closing(operator.create_server_connection(new.address)) as server,
        closing(operator.create_server_connection(source)) as primary,
    ):
        relay, guard = (
            AccountState.STALE
            if state is AccountState.FOREIGN and not accounts.is_copy(server, primary, *each)
            else state
            for state, each in zip(found, wanted, strict=True)
        )
    return replace(new, relay_account=relay, guard_account=guard)
