"""Reads the present state of a site's cluster and servers. Nothing is changed."""

from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from typing import Final

from kingbus.binlog.gtid import GtidSet
from kingbus.procedures import roles
from kingbus.procedures.adoption.semi_sync_replicas import acknowledges
from kingbus.procedures.semi_sync import get_source_address
from kingbus.procedures.setup.apply import accounts
from kingbus.procedures.setup.apply.accounts import AccountState
from kingbus.procedures.setup.apply.nodes import NODE_HINT, SiteNodes, is_open
from kingbus.procedures.setup.site import SetupError, Site
from kingbus.procedures.setup.survey import Server, read_server
from kingbus.procedures.shared.relay import is_commit_safety_unrecorded, relay_state
from kingbus.procedures.shared.unlogged import may_grant
from kingbus.procedures.shared.upstreams import executed_at
from kingbus.servers.errors import ServerConnectionLostError, ServerRefusedError
from kingbus.servers.facts import DatabaseServerFacts
from kingbus.servers.server import OperatorAccount
from kingbus.state.instances import DatabaseInstance
from kingbus.state.promotion import OPEN

_ER_ACCESS_DENIED: Final = 1045


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterState:
    source: str = ""
    """The relay's source, or "" if the relay has never pulled."""
    is_stopped: bool = True
    acknowledges: bool = False
    commits_are_safe: bool = False
    is_promoting: bool = False
    has_promoted: bool = False
    is_armed: bool = False
    """Whether the guards' account exists at the cluster."""
    names: frozenset[str] = frozenset()
    """The addresses and identities by which a replica knows the relay."""
    records: Mapping[str, DatabaseInstance] = field(default_factory=dict)
    faults: Sequence[str] = ()
    """The nodes that are down, cut off, or closed to replicas."""
    fault_hint: str = NODE_HINT
    closed_ports: Sequence[str] = ()
    """The listeners and metrics ports that this machine does not reach."""
    foreign_archive: str = ""
    """The archive's location, if another cluster has written there and this relay has never pulled."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerState:
    survey: Server
    may_grant: bool = True
    acknowledges: bool = False
    """Whether it is a semi-sync replica."""
    password_policy: Mapping[str, str] = field(default_factory=dict)
    relay_account: AccountState = AccountState.MISSING
    guard_account: AccountState = AccountState.MISSING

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
    later_gtids: Mapping[str, GtidSet]
    """Each server's GTIDs once all were read, so the primary's include what any replica had."""
    silent: Mapping[str, str] = field(default_factory=dict)
    """The error of each server that does not answer."""


def read_site(site: Site, nodes: SiteNodes, operator: OperatorAccount) -> SiteState:
    """Read the site's servers, and those that an administrator has added since."""
    cluster = _read_cluster(site, nodes)
    rows = nodes.api.get_instances(compare=False) if cluster.source else []
    added = [row["address"] for row in rows if row["is_approved"]]
    servers, silent, later = [], {}, {}
    for address in dict.fromkeys([*map(str, site.servers), *added]):
        try:
            servers.append(_read_server(site, operator, address))
        except ServerConnectionLostError as error:
            silent[address] = str(error)
        except ServerRefusedError as error:
            if error.code != _ER_ACCESS_DENIED:
                raise
            hint = "check --as and its password, which must work at every server"
            raise SetupError(str(error), hint=hint) from error
    for each in servers:
        with closing(operator.create_server_connection(each.address)) as server:
            later[each.address] = executed_at(server)
    return SiteState(cluster=cluster, servers=servers, later_gtids=later, silent=silent)


def _read_cluster(site: Site, nodes: SiteNodes) -> ClusterState:
    silent = nodes.find_silent()
    api = nodes.api
    status, listeners = api.get_binlog_syncer_status(), api.get_binlog_server_nodes()["nodes"]
    ports = [] if silent else [p for node in site.nodes for p in (node.listener, node.metrics)]
    promotion = status["promotion"]
    has_pulled = bool(status["source_uuid"] or status["executed_gtid_set"])
    records = roles.fetch_recorded_servers(nodes, "") if has_pulled else []
    return ClusterState(
        source=get_source_address(status) if has_pulled else "",
        is_stopped=status["status"] == "stopped",
        acknowledges=status["semi_sync"],
        commits_are_safe=bool(status["commits_are_safe"])
        and not (status["known_loss"] or is_commit_safety_unrecorded(status)),
        is_promoting=promotion is not None and promotion["state"] in OPEN,
        has_promoted=promotion is not None,
        is_armed=any(user["name"] == site.guard_admin.name for user in api.get_users()),
        names=relay_state(status, listeners, to="").own if has_pulled else frozenset(),
        records={each.address: each for each in records},
        faults=silent or nodes.find_closed_ports(),
        fault_hint=nodes.hint,
        closed_ports=[str(port) for port in ports if not is_open(port)],
        foreign_archive="" if silent or has_pulled else nodes.find_foreign_archive(),
    )


def _read_server(site: Site, operator: OperatorAccount, address: str) -> ServerState:
    found = read_server(operator, address, relay_user=site.relay.name)
    dialect = found.facts.dialect
    with closing(operator.create_server_connection(address)) as server:
        return ServerState(
            survey=found,
            may_grant=may_grant(server),
            acknowledges=acknowledges(server),
            password_policy=server.show_global_values("VARIABLES LIKE '%password%'"),
            relay_account=accounts.examine(server, operator, site.relay, accounts.relay_privileges(dialect)),
            guard_account=accounts.examine(server, operator, site.guard, accounts.guard_privileges(dialect)),
        )
