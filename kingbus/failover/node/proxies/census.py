"""Compares the proxies' files with the cluster's servers and nodes, for the status and for the guards."""

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final
from urllib.parse import urlsplit

from kingbus.admin.health.quorum import count_nodes_needed
from kingbus.admin.status.models import ProxyData
from kingbus.admin.status.proxy_report import ProxyReport, Sighting
from kingbus.base.membership.cluster import Cluster
from kingbus.failover.node.proxies.merge import NodeCoverage, list_stale_servers, merge_moves, merge_sightings
from kingbus.failover.node.proxies.table import ProxyTable, normalize
from kingbus.relay.state.instances import ROLE_SOURCE, DatabaseInstance

COUNT_CACHE_SECONDS: Final = 2.0


class ProxyCensus:
    """Counts the proxies that lack a server, without waiting for another member.

    Proxies ask every node, so a new leader knows them at once. Those that leave this node out are known from the last
    status that it has collected.
    """

    def __init__(self, table: ProxyTable) -> None:
        self.table = table
        self._reports: Sequence[ProxyReport] = ()
        self._reported_at = self._counted_at = -math.inf
        self._proxies: Counter[str] = Counter()
        self._listings: Counter[tuple[str, str]] = Counter()

    def remember(self, reports: Sequence[ProxyReport]) -> None:
        """Keep the members' tables until their entries expire."""
        self._reports, self._reported_at, self._counted_at = reports, self.table.clock(), -math.inf

    def count_lacking(self, channel: str, address: str) -> int:
        """Return how many of a channel's proxies might not reach the server."""
        now = self.table.clock()
        if now - self._counted_at >= COUNT_CACHE_SECONDS:
            reports = [self.table.report(), *(_aged(each, now - self._reported_at) for each in self._reports)]
            moves = merge_moves(reports)
            bound = [e for e in merge_sightings(e for each in reports for e in each.sightings) if not e.follows]
            self._proxies = Counter(each.proxy.channel for each in bound)
            self._listings = Counter(
                (each.proxy.channel, server)
                for each in bound
                for server in set(each.proxy.servers).difference(list_stale_servers(each, moves))
            )
            self._counted_at = now
        return self._proxies[channel] - self._listings[channel, normalize(address)]


def _aged(report: ProxyReport, seconds: float) -> ProxyReport:
    sightings = [
        Sighting(e.proxy, e.first_age + seconds, e.last_age + seconds, e.follows, e.start_age and e.start_age + seconds)
        for e in report.sightings
    ]
    return replace(report, sightings=sightings, moves={server: age + seconds for server, age in report.moves.items()})


def describe_proxies(
    reports: Mapping[str, ProxyReport], cluster: Cluster, instances: Mapping[str, Sequence[DatabaseInstance]]
) -> list[ProxyData]:
    """List the proxies with what each lacks. `reports` are by the member's name, and `instances` by channel."""
    hosts = {e.name: {urlsplit(url).hostname or "" for url in e.peer_urls} for e in cluster if not e.learner}
    coverage, moves, found = NodeCoverage(reports, hosts), merge_moves(reports.values()), []
    for seen in merge_sightings(each for report in reports.values() for each in report.sightings):
        proxy = seen.proxy
        if proxy.channel not in instances:
            continue
        needed = [] if seen.follows else [e for e in instances[proxy.channel] if e.role == ROLE_SOURCE or e.may_promote]
        absent = [each for each in needed if normalize(each.address) not in proxy.servers]
        stale, missing_nodes = list_stale_servers(seen, moves), coverage.missing(seen)
        found.append(
            ProxyData(
                address=proxy.address,
                name=proxy.name,
                channel=proxy.channel,
                servers=list(proxy.servers),
                nodes=list(proxy.nodes),
                missing_primary=next((each.address for each in absent if each.role == ROLE_SOURCE), ""),
                missing_candidates=[each.address for each in absent if each.role != ROLE_SOURCE],
                missing_nodes=missing_nodes,
                follows_servers=seen.follows,
                moved_servers=[each.address for each in needed if normalize(each.address) in stale],
                reaches_enough_nodes=len(hosts) - len(missing_nodes) >= count_nodes_needed(len(hosts)),
            )
        )
    return found
