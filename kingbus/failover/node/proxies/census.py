"""Combines the members' tables of proxies, and compares the proxies' files with the cluster's servers and nodes, for
the status and for the guards. No I/O.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Final
from urllib.parse import urlsplit

from kingbus.admin.health.quorum import count_nodes_needed
from kingbus.admin.status.models import Proxy, ProxyData, ProxyReport, Sighting
from kingbus.base.membership.cluster import Cluster
from kingbus.failover.node.proxies.table import ASK_SECONDS_MAX, EXPIRY_SECONDS, SETTLE_SECONDS, ProxyTable, normalize
from kingbus.relay.state.instances import ROLE_SOURCE, DatabaseInstance

COUNT_CACHE_SECONDS: Final = 2.0


def merge_sightings(sightings: Iterable[Sighting]) -> list[Sighting]:
    """Return one sighting for each proxy whose servers are known, without the files that a reload has replaced."""
    groups: defaultdict[Proxy, list[Sighting]] = defaultdict(list)
    for each in sightings:
        if each.last_age < EXPIRY_SECONDS and each.proxy.servers:
            groups[each.proxy._replace(servers=()) if each.proxy.polls else each.proxy].append(each)
    merged = []
    latest_start: dict[tuple[str, str, str], float] = {}
    for key, some in sorted(groups.items()):
        proxy = key._replace(servers=tuple(sorted({s for e in some for s in e.proxy.servers}))) if key.polls else key
        first_age = max(each.first_age for each in some)
        start_age = min((each.start_age for each in some if each.start_age is not None), default=None)
        last_age, follows = min(each.last_age for each in some), all(each.follows for each in some)
        merged.append(Sighting(proxy, first_age, last_age, follows, start_age))
        # A polling proxy has no name, so any later proxy of its machine may have replaced it.
        for name in (proxy.name, ""):
            place = proxy.address, name, proxy.channel
            latest_start[place] = min(first_age, latest_start.get(place, math.inf))
    return [e for e in merged if e.last_age <= latest_start[e.proxy.address, e.proxy.name, e.proxy.channel]]


def merge_moves(reports: Iterable[ProxyReport]) -> dict[str, float]:
    """Return for each server that has moved how long ago the last node noticed it."""
    moves: dict[str, float] = {}
    for server, age in (pair for each in reports for pair in each.moves.items()):
        moves[server] = min(age, moves.get(server, age))
    return moves


def list_stale_servers(seen: Sighting, moves: Mapping[str, float]) -> list[str]:
    """Return the servers that have moved since a proxy looked them up, unless the nodes tell it the addresses."""
    age = seen.first_age if seen.start_age is None else seen.start_age
    return [] if seen.follows else [each for each in seen.proxy.servers if moves.get(each, math.inf) < age]


class NodeCoverage:
    """Tells which voters a proxy does not ask.

    A file may call a node by any of its names, so the evidence is that the node does not hear from the proxy.
    `reports` and `hosts` are by the member's name; `hosts` has only the voters.
    """

    def __init__(self, reports: Mapping[str, ProxyReport], hosts: Mapping[str, set[str]]) -> None:
        self._witnesses = sorted(name for name, each in reports.items() if each.is_whole and name in hosts)
        self._lists = {name: {e.proxy.nodes for e in each.sightings} for name, each in reports.items()}
        self._addresses: defaultdict[tuple[object, ...], dict[str, set[str]]] = defaultdict(dict)
        """For each host name and file, the addresses from which each node hears it."""
        for name, report in reports.items():
            for proxy in (each.proxy for each in report.sightings):
                self._addresses[proxy.name, proxy.nodes].setdefault(name, set()).add(proxy.address)
        pollers = {name: {e.proxy.address for e in each.sightings if e.proxy.polls} for name, each in reports.items()}
        # A proxy may reach one node from another address than the rest, above all the node on its own machine. So a
        # node misses a polling proxy only if it hears no address in its place.
        self._unheard = {
            name: {address for other in pollers.values() if heard < other for address in other - heard}
            for name, heard in pollers.items()
        }
        users = Counter(host for each in hosts.values() for host in each)
        self._own_hosts = {name: {host for host in each if users[host] == 1} for name, each in hosts.items()}

    def missing(self, seen: Sighting) -> list[str]:
        """Return the names of the voters that the proxy is known not to ask."""
        proxy = seen.proxy
        if seen.first_age - seen.last_age < SETTLE_SECONDS or seen.last_age > ASK_SECONDS_MAX:
            return []
        if proxy.polls:
            return [name for name in self._witnesses if proxy.address in self._unheard[name]]
        hosts = {each.rpartition(":")[0].strip("[]") for each in proxy.nodes}
        heard = self._addresses[proxy.name, proxy.nodes]
        # A node that is in the file may have a new address. Time tells, since the proxy asks each line now and then.
        is_overdue = seen.first_age - seen.last_age > ASK_SECONDS_MAX
        others = {address for each in heard.values() if proxy.address in each for address in each} - {proxy.address}
        return [
            name
            for name in self._witnesses
            if proxy.nodes
            and (
                (is_overdue and heard.get(name, set()) <= others)
                or (proxy.nodes not in self._lists[name] and hosts.isdisjoint(self._own_hosts[name]))
            )
        ]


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
