"""Tells which of the running proxies need the folder's haproxy.cfg, and when. No I/O."""

from collections.abc import Iterator
from typing import Final

from kingbus.admin.health.quorum import count_nodes_needed
from kingbus.base.api_types import ProxyData
from kingbus.setup.folder.site import Site
from kingbus.setup.running.members import count_voters, select_leaving
from kingbus.setup.running.state import ClusterState

ALL_PROXIES: Final = "each proxy"
KEEP_FILE_TEXT: Final = "Running proxies can keep their file. `kingbus status` says when they need a new one."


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
