"""Compares the proxies' files with the cluster's servers and nodes, for the status and for the guards."""

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final
from urllib.parse import urlsplit

from kingbus.admin.api import replies
from kingbus.admin.proxies.merge import NodeCoverage, merge_sightings
from kingbus.admin.proxies.table import ProxyReport, ProxyTable, Sighting, normalize
from kingbus.membership.cluster import Cluster
from kingbus.state.instances import ROLE_SOURCE, DatabaseInstance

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
        """Return how many of a channel's proxies do not list the server."""
        now = self.table.clock()
        if now - self._counted_at >= COUNT_CACHE_SECONDS:
            age = now - self._reported_at
            told = [Sighting(e.proxy, e.first_age + age, e.last_age + age) for r in self._reports for e in r.sightings]
            proxies = [each.proxy for each in merge_sightings([*self.table.report().sightings, *told])]
            self._proxies = Counter(each.channel for each in proxies)
            self._listings = Counter((each.channel, server) for each in proxies for server in each.servers)
            self._counted_at = now
        return self._proxies[channel] - self._listings[channel, normalize(address)]


def describe_proxies(
    reports: Mapping[str, ProxyReport], cluster: Cluster, instances: Mapping[str, Sequence[DatabaseInstance]]
) -> list[replies.ProxyData]:
    """List the proxies with what each lacks. `reports` are by the member's name, and `instances` by channel."""
    hosts = {e.name: {urlsplit(url).hostname or "" for url in e.peer_urls} for e in cluster if not e.learner}
    coverage, found = NodeCoverage(reports, hosts), []
    for seen in merge_sightings(each for report in reports.values() for each in report.sightings):
        proxy = seen.proxy
        if proxy.channel not in instances:
            continue
        absent = [each for each in instances[proxy.channel] if normalize(each.address) not in proxy.servers]
        found.append(
            replies.ProxyData(
                address=proxy.address,
                name=proxy.name,
                channel=proxy.channel,
                servers=list(proxy.servers),
                nodes=list(proxy.nodes),
                missing_primary=next((each.address for each in absent if each.role == ROLE_SOURCE), ""),
                missing_candidates=[each.address for each in absent if each.role != ROLE_SOURCE and each.may_promote],
                missing_nodes=coverage.missing(seen),
            )
        )
    return found
