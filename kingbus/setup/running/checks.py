"""Refuses a site that could not reach its goal, before anything is changed. Also tells which of the running proxies
need the folder's haproxy.cfg, and when. No I/O.
"""

from collections.abc import Collection, Iterator, Sequence
from typing import Final

from kingbus.admin.health.quorum import count_nodes_needed
from kingbus.base.api_types import ProxyData
from kingbus.base.inputs.addresses import Address
from kingbus.failover.readiness.server_rules import list_unmet_requirements_before_setup
from kingbus.failover.readiness.shortfalls import CheckedFeature, select_blocking_requirements
from kingbus.failover.shared import rights, statements
from kingbus.mysql.binlog.gtid import abbreviate_gtid_set
from kingbus.relay.state.instances import ROLE_FORMER_SOURCE
from kingbus.setup.folder.bundle import NODE_CONFIG
from kingbus.setup.folder.site import SetupError, Site
from kingbus.setup.prepare import topology
from kingbus.setup.prepare.settings import require_account_changes
from kingbus.setup.prepare.survey import Server
from kingbus.setup.running import accounts
from kingbus.setup.running.accounts import AccountState
from kingbus.setup.running.members import count_voters, select_leaving
from kingbus.setup.running.nodes import NotYetError
from kingbus.setup.running.servers import find_taken_ids
from kingbus.setup.running.state import ClusterState, ServerState, SiteState

_MARIADB_PASSWORD_PLUGINS: Final = ("simple_password_check", "cracklib_password_check", "password_reuse_check")
UPDATE_ADVICE: Final = "bring the folder up to date: kingbus setup update --as USER"
ALL_PROXIES: Final = "each proxy"
KEEP_FILE_TEXT: Final = "Running proxies can keep their file. `kingbus status` says when they need a new one."


def is_current(site: Site, cluster: ClusterState) -> bool:
    """Tell whether no other copy of the folder has been applied since this one was written."""
    return cluster.recorded.revision in {0, site.revision, site.based_on}


def is_applied(site: Site, cluster: ClusterState) -> bool:
    return cluster.recorded.is_applied and cluster.recorded.revision == site.revision


def require_current(site: Site, cluster: ClusterState) -> None:
    if not is_current(site, cluster):
        raise SetupError(
            "this copy of the folder is outdated, because another one has been applied since",
            hint=f"use that one, or {UPDATE_ADVICE}",
        )


def list_withdrawn(site: Site, cluster: ClusterState) -> list[str]:
    """Name the folder's servers and nodes that another command has taken out of the site."""
    known = {*cluster.records, *site.changes.new_servers}
    is_recorded = cluster.is_finished and not site.kind.has_one_server
    withdrawn = [each for each in map(str, site.servers) if is_recorded and each not in known]
    return withdrawn + [e.name for e in site.nodes if e.name not in {*cluster.members, *site.changes.new_nodes}]


def require_no_return(site: Site, state: SiteState) -> None:
    """Refuse a folder that would bring a withdrawn server back."""
    for address in list_withdrawn(site, state.cluster):
        if any(each.address == address for each in state.servers):
            raise SetupError(
                f"the folder is outdated: it has {address}, which was taken out of the site",
                hint=f"{UPDATE_ADVICE}. To bring that server back, add --add {address}",
            )


def require_new_nodes(site: Site, cluster: ClusterState) -> None:
    for node in site.nodes:
        member = cluster.members.get(node.name)
        if (error := cluster.uninstalled.get(node.name)) and not (member and member.is_up):
            raise NotYetError(
                f"the new node {node.name} does not run: {error}",
                hint=f"install {node.bundle_file} there, and open the ports 9590, 9595, 3390 and 2728. To go on "
                f"without that machine: kingbus setup update --remove {node.host} --as USER",
            )


def require_newcomers(site: Site, state: SiteState, seeds: Sequence[str], goal: CheckedFeature) -> None:
    """Require that the new nodes and servers run, and that the empty servers have their settings."""
    require_new_nodes(site, state.cluster)
    for address in site.changes.new_servers:
        if address in state.silent and address not in seeds:
            raise SetupError(
                state.silent[address],
                hint=f"start that server. To go on without it: kingbus setup update --remove {address} --as USER",
            )
    for each in state.servers:
        if each.address in seeds and not each.contents:
            if each.facts.server_id in find_taken_ids(each, state):
                raise SetupError(
                    f"{each.address} needs a server_id of its own",
                    hint=f"follow {site.cnf_file(Address.parse(each.address))} in the site's folder",
                )
            _require_settings(site, each, goal, is_primary=False)


def require_copyable_accounts(server: ServerState, primary: ServerState) -> None:
    """Require that a server takes the hashes of the passwords that the folder does not know."""
    pairs = ((server.relay_account, primary.relay_account), (server.guard_account, primary.guard_account))
    if _refuses_hashes(server) and any(own.needs_work and theirs is AccountState.FOREIGN for own, theirs in pairs):
        raise SetupError(
            f"the password policy of {server.address} refuses a copy of the primary's accounts",
            hint="until they exist, run there: SET GLOBAL strict_password_validation = OFF",
        )


def require_logged_accounts(site: Site, server: ServerState) -> None:
    """Require that the primary of a relay-only site takes the relay's account, or its new password."""
    require_account_changes(server.survey)
    if site.login:
        return
    if _refuses_hashes(server):
        raise SetupError(
            f"the password policy of {server.address} refuses a hash, and MariaDB would log the password itself",
            hint="switch strict_password_validation off there until this command has finished",
        )
    if not server.facts.dialect.is_mariadb and (
        unmet := accounts.find_unmet_policy(site.relay, server.password_policy)
    ):
        raise SetupError(
            f"the password policy of {server.address} refuses the generated password of {site.relay.name}",
            hint="until this command has finished, relax it there: "
            + ", ".join(f"{name} = {has}" for name, has in unmet.items()),
        )


def _refuses_hashes(server: ServerState) -> bool:
    has_plugin = any(name.startswith(_MARIADB_PASSWORD_PLUGINS) for name in server.password_policy)
    return has_plugin and server.password_policy.get("strict_password_validation") == "ON"


def find_primary(site: Site, state: SiteState) -> ServerState:
    """Return the relay's source, or else the one server that replicates from no other."""
    cluster = state.cluster
    if cluster.is_promoting:
        raise NotYetError("a promotion is under way", hint="kingbus status")
    for address, error in state.silent.items():
        if address == cluster.source:
            raise NotYetError(f"the source does not answer: {error}", hint="kingbus status")
        record = cluster.records.get(address)
        if not (cluster.is_finished or site.changes or (record and record.role == ROLE_FORMER_SOURCE)):
            raise SetupError(error, hint="start that server, or open its port to this machine")
    if site.kind.has_one_server and state.servers:
        return state.servers[0]
    if not cluster.source:
        found = topology.find_primary([each.survey for each in state.servers])
        return next(each for each in state.servers if each.survey is found)
    source = next((each for each in state.servers if each.address == cluster.source), None)
    if source is None:
        raise SetupError(f"the relay pulls from {cluster.source}, which is no server of this site")
    for each in state.servers:
        is_known = each is source or each.address in {*cluster.records, *site.changes.new_servers}
        if each.facts.is_writable and not each.facts.links and not is_known:
            raise SetupError(
                f"there are two primaries: the relay pulls from {source.address}, but "
                f"{each.address} accepts writes, and replicates from no server",
                hint=f"if it is a replica: kingbus instance add {each.address} --as USER",
            )
    return source


def require_nodes(cluster: ClusterState) -> None:
    """Require all nodes for a setup. A finished site may be mended while one is down."""
    if cluster.faults and not cluster.is_armed:
        raise NotYetError("; ".join(cluster.faults), hint=cluster.fault_hint)


def require_own_archive(cluster: ClusterState) -> None:
    if cluster.foreign_archive:
        raise SetupError(
            f"the archive {cluster.foreign_archive} belongs to another cluster, such as that of an earlier set-up",
            hint=f"change archive.to in /{NODE_CONFIG} at every node or, if that cluster is gone for good, move the "
            "archive's contents away. Then restart the nodes",
        )


def require_accounts(site: Site, server: ServerState, cluster: ClusterState, goal: CheckedFeature) -> None:
    """Require that the accounts can be created. One that is in use may have a new password."""
    facts, needed = server.facts, set[str]()
    wanted = [(site.relay, server.relay_account, accounts.relay_privileges, bool(cluster.source))]
    if goal is CheckedFeature.FAILOVER:
        wanted += [(site.guard, server.guard_account, accounts.guard_privileges, cluster.is_armed)]
    for account, found, privileges, is_in_use in wanted:
        if found is AccountState.FOREIGN and not is_in_use:
            raise SetupError(
                f"{facts.address} already has an account {account.name}, with another password",
                hint="use the folder from which it was created. If no cluster uses it any more, "
                "drop it at each server, after SET sql_log_bin = 0",
            )
        unmet = accounts.find_unmet_policy(account, server.password_policy)
        if unmet and found in {AccountState.MISSING, AccountState.STALE} and account.password:
            settings = "; ".join(f"SET GLOBAL {name} = {has}" for name, has in unmet.items())
            raise SetupError(
                f"the password policy of {facts.address} refuses the generated password of {account.name}",
                hint=f"until the accounts exist, relax it there: {settings}",
            )
        if found.needs_work:
            needed |= {"CREATE USER", "SELECT", *privileges(facts.dialect)}
    if needed:
        require_grantor(server, needed, "create the accounts")
        require_no_events(server, "to create the accounts")


def require_grantor(server: ServerState, needed: Collection[str], task: str) -> None:
    facts = server.facts
    lacked = sorted(name for name in needed if not facts.grants.has_privilege(name))
    if lacked := lacked + ([] if server.survey.may_grant else ["GRANT OPTION"]):
        raise SetupError(
            f"{facts.grants.account} cannot {task} at {facts.address}, because it lacks {', '.join(lacked)}",
            hint="give --as an administrator who has these privileges on *.*",
        )


def require_no_events(server: ServerState, purpose: str) -> None:
    facts = server.facts
    if statements.is_super_read_only(facts) and facts.runs_events and server.survey.inspection.enabled_events:
        raise SetupError(
            f"{facts.address} has enabled events, which could write while super_read_only is lifted {purpose}",
            hint="run there: SET GLOBAL event_scheduler = OFF",
        )


def require_primary(site: Site, server: ServerState, goal: CheckedFeature) -> None:
    facts, semi_sync = server.facts, server.facts.semi_sync
    _require_settings(site, server, goal, is_primary=True)
    if goal is not CheckedFeature.RELAY:
        if not facts.is_writable:
            raise NotYetError(f"the source {facts.address} is read-only", hint="kingbus status")
        plugin = rights.INSTALL_PLUGIN_PRIVILEGES if semi_sync is None else ()
        facts.require_privileges(rights.SEMI_SYNC_SWITCH_PRIVILEGES + plugin)
    elif not (semi_sync and semi_sync.is_enabled):
        return
    if semi_sync and semi_sync.required_ack_count > 1:
        raise SetupError(
            f"commits at {facts.address} would wait for {semi_sync.required_ack_count} semi-sync "
            "replicas, but the relay counts as one",
            hint=f"run there: {semi_sync.build_set_ack_count_statement(1)}",
        )


def require_semi_sync_replicas_listed(
    primary: ServerState, moved: Sequence[ServerState], cluster: ClusterState
) -> None:
    """Require that only the relay acknowledges commits, once the replicas have moved."""
    semi_sync = primary.facts.semi_sync
    expected = sum(each.acknowledges for each in moved) + cluster.acknowledges
    if semi_sync and semi_sync.clients > expected:
        raise NotYetError(
            f"{primary.address} has a semi-sync replica outside this site, which could "
            "acknowledge commits that the relay lacks",
            hint="switch semi-sync off at that replica and restart its replication, or give "
            "--until relay and then move it: kingbus instance add HOST:PORT --as USER",
        )


def require_binlogs(server: ServerState, primary: Server) -> None:
    """Require that a new relay can fetch all that a replica has not applied."""
    purged = primary.purged if server.facts.dialect.is_mariadb else primary.facts.purged
    is_known = not server.facts.dialect.is_mariadb or all(e.is_by_gtid for e in server.facts.links)
    if is_known and (missing := server.facts.missing_gtids(purged)):
        raise NotYetError(
            f"{server.address} has not applied {abbreviate_gtid_set(missing)}, which "
            f"{primary.address} has purged, so the relay could not send them",
            hint="let the replica apply them, and keep the primary's binary logs for longer than "
            "any replica's delay. If its tables have them already, add them to its GTIDs",
        )


def require_replica(server: ServerState) -> None:
    if not server.facts.dialect.supports_multiple_channels:
        raise SetupError(f"{server.address} is older than MySQL 5.7", hint="upgrade it first")
    if server.survey.variables.get("gtid_mode", "ON") != "ON":
        hint = "take the steps to gtid_mode = ON that `kingbus setup prepare` has printed"
        raise SetupError(f"{server.address} has no GTIDs", hint=hint)
    if server.facts.loading:
        hint = "repeat this command once the import has ended"
        raise SetupError(f"{server.address}: {server.facts.loading}", hint=hint)
    for link in server.facts.links:
        if link.apply_error and link.receives == "Yes":
            raise SetupError(f"{server.address} does not replicate: {link.apply_error}")
    server.facts.require_privileges(rights.REQUIRED_REJOIN_PRIVILEGES)


def require_candidate(site: Site, server: ServerState, primary: Server, goal: CheckedFeature, login: str) -> None:
    otherwise = f"keep it as one that is never promoted: --no-promote {server.address}"
    topology.require_no_errant(server.survey, primary, login, otherwise)
    if goal is CheckedFeature.FAILOVER:
        _require_settings(site, server, goal, is_primary=False)


def _require_settings(site: Site, server: ServerState, goal: CheckedFeature, *, is_primary: bool) -> None:
    facts = server.facts
    features = list(CheckedFeature)
    unmet = list_unmet_requirements_before_setup(server.survey.inspection, frozenset(), is_source=is_primary)
    wrong = [
        each.text
        for each in select_blocking_requirements(unmet)
        if features.index(each.feature) <= features.index(goal)
        # The move of a replica switches its semi-sync off.
        and (is_primary or any("semi_sync" not in name for name in each.my_cnf_options))
    ]
    if wrong:
        raise SetupError(
            f"{facts.address} is not ready for the step {goal}: {'; '.join(wrong)}",
            hint=f"follow {site.cnf_file(Address.parse(facts.address))} in the site's folder",
        )


def list_stranded_proxies(site: Site, cluster: ClusterState) -> Iterator[str]:
    """Describe the proxies that could not follow a failover once the folder's machines are retired."""
    return (f"the proxy at {proxy['address']} {fault}" for proxy, fault in _find_stranded(site, cluster))


def _find_stranded(site: Site, cluster: ClusterState) -> Iterator[tuple[ProxyData, str]]:
    leaving = {each.host for each in select_leaving(site.changes, cluster.members)}
    staying = {each.host for each in site.nodes} | {each.host for each in cluster.members.values()} - leaving
    candidates = {each.address for each in cluster.records.values() if each.may_promote and not each.awaits_rejoin}
    candidates = {*candidates, *site.changes.new_servers} - {cluster.source}
    remaining = candidates.difference(site.changes.retired_servers)
    for proxy in cluster.proxies:
        asked, known = _reached_hosts(proxy, cluster), candidates.intersection(proxy["servers"])
        if asked & leaving and not asked & staying:
            yield proxy, "knows none of the nodes that would remain"
        elif known and remaining and not known & remaining and not proxy.get("follows_servers"):
            yield proxy, "knows none of the candidates that would remain"


def name_due_proxies(site: Site, cluster: ClusterState) -> str:
    """Name the proxies that might miss a failover after the folder's changes unless they are reloaded, or return "".

    A replaced machine may have a new IP address, so it counts as lost to the proxies.
    """
    replaced = {each.host for name, each in cluster.members.items() if name in site.changes.lost_members}
    gone = replaced | {each.host for each in select_leaving(site.changes, cluster.members)}
    needed = count_nodes_needed(count_voters(len(site.nodes)))
    stranded = {proxy["address"] for proxy, _ in _find_stranded(site, cluster)}
    due = stranded | {
        each["address"]
        for each in (cluster.proxies if site.changes else ())
        if not each.get("follows_servers") or len(_reached_hosts(each, cluster) - gone) < needed
    }
    if not due:
        return ""
    is_all = due == {each["address"] for each in cluster.proxies}
    return ALL_PROXIES if is_all else f"the {'proxies' if len(due) > 1 else 'proxy'} at {', '.join(sorted(due))}"


def _reached_hosts(proxy: ProxyData, cluster: ClusterState) -> set[str]:
    """Return the hosts in a proxy's file, without those that are known not to answer it."""
    asked = {each.rpartition(":")[0] for each in proxy["nodes"]}
    members = {each.host for each in cluster.members.values()}
    silent = {each.host for name, each in cluster.members.items() if name in proxy["missing_nodes"]}
    # An edited file may call all nodes by other names.
    return (asked & members or asked) - silent
