"""Judges the servers that a folder adds or retires. `update` and `apply` both ask it. No I/O."""

from collections.abc import Collection, Sequence

from kingbus.base.inputs.addresses import Address
from kingbus.base.texts import escape_and_truncate, format_instance_add_command, format_source_rejoin_command
from kingbus.failover.adoption.logged_load import ER_GTID_STRICT_OUT_OF_ORDER
from kingbus.failover.fitness import channel_connects_to
from kingbus.relay.state.instances import ROLE_FORMER_SOURCE, ROLE_SEEDING
from kingbus.setup.folder.site import SetupError, Site
from kingbus.setup.prepare import topology
from kingbus.setup.prepare.topology import names_of
from kingbus.setup.running.state import ClusterState, ServerState, SiteState


def select_seeds(site: Site, state: SiteState, primary: ServerState) -> list[str]:
    """Return the new servers that need a copy. Raises SetupError unless the other new ones are replicas."""
    seeds = []
    for server in state.servers:
        if server.address in site.changes.new_servers and server is not primary:
            _require_same_kind(server, state, primary)
            if _needs_copy(server, state.cluster):
                seeds.append(server.address)
            elif not why_aside(server, state.cluster):
                _require_replica(server, state, primary)
    # A copy that was interrupted can keep the server from starting.
    seeding = {each.address for each in state.cluster.records.values() if each.role == ROLE_SEEDING}
    return seeds + [each for each in site.changes.new_servers if each in state.silent and each in seeding]


def require_only_copied(server: ServerState, original: Collection[str]) -> None:
    """Refuse to repeat an interrupted copy over contents that the primary lacks."""
    if other := sorted(set(server.contents or ()).difference(original)):
        raise SetupError(
            f"{server.address} {_describe(other, server)} besides its interrupted copy",
            hint="save what you need of that, drop it there, and repeat this command",
        )


def require_retirable(site: Site, state: SiteState, seeds: Collection[str], no_promote: Collection[str] = ()) -> None:
    """Refuse to retire the primary, or the last replica that could replace it."""
    cluster, retired = state.cluster, site.changes.retired_servers
    meant = [e for e in state.servers if e.address not in {cluster.source, *no_promote} and may_promote(e, cluster)]
    able = [each.address for each in meant if each.address in seeds or _is_sound(each, cluster)]
    others = [each for each in able if each not in retired]
    if cluster.source in retired:
        successors = [each for each in (*others, *able) if each not in site.changes.new_servers] or ["HOST:PORT"]
        raise SetupError(
            f"{cluster.source} is the primary, and cannot be retired",
            hint=f"first switch over: kingbus source failover --to {successors[0]} --as USER",
        )
    if not others and (last := [each.address for each in meant if each.address in retired]):
        raise SetupError(
            f"{last[0]} is the last candidate, so without it no replica could replace the primary",
            hint="add another server first, or in the same `kingbus setup update`: --add HOST",
        )


def why_aside(server: ServerState, cluster: ClusterState) -> str:
    """Say why a server is left to another command, or return ""."""
    record = cluster.records.get(server.address)
    if record is None or (server.contents is not None and _has_taken_address(server, record.identity)):
        return ""
    if record.awaits_rejoin or record.role == ROLE_FORMER_SOURCE:
        return (
            f"{server.address} is a former source, and is left out. Unless a guard rejoins it: "
            f"{format_source_rejoin_command(server.address)}"
        )
    return f"{server.address} is being seeded, and is left out" if record.role == ROLE_SEEDING else ""


def why_no_replica(server: ServerState) -> str:
    """Say what to do about a candidate that has no source at all, or return ""."""
    if server.facts.links:
        return ""
    host = Address.parse(server.address).host
    return f"{server.address} is not set up as a replica. If it is a blank replacement, give --replace {host}"


def may_promote(server: ServerState, cluster: ClusterState) -> bool:
    record = cluster.records.get(server.address)
    return record.may_promote if record and record.identity else server.survey.applies_all_at_once


def find_taken_ids(server: ServerState, state: SiteState) -> set[int]:
    """Collect the other servers' ids. That of a MariaDB server is known even while it is down."""
    identities = [e.identity for e in state.cluster.records.values() if e.address != server.address]
    numbers = [each.removeprefix("mariadb-server-") for each in identities]
    return {
        0,
        *(e.facts.server_id for e in state.servers if e is not server),
        *map(int, filter(str.isdecimal, numbers)),
    }


def _has_taken_address(server: ServerState, recorded_identity: str) -> bool:
    # MariaDB's identity is only its server id, which a replacement may have too.
    return server.facts.uuid != recorded_identity or any(link.is_running for link in server.facts.links)


def _is_sound(server: ServerState, cluster: ClusterState) -> bool:
    record = cluster.records.get(server.address)
    is_doubted = record is not None and (record.suspect or record.is_wiped)
    replicates = any(not link.apply_error for link in server.facts.links) and server.survey.applies_all_at_once
    return replicates and not (is_doubted or why_aside(server, cluster))


def _needs_copy(server: ServerState, cluster: ClusterState) -> bool:
    record = cluster.records.get(server.address)
    if record and (record.role, record.identity) == (ROLE_SEEDING, server.facts.uuid):
        return True
    return not server.contents and all(link.is_stopped for link in server.facts.links)


def _require_same_kind(server: ServerState, state: SiteState, primary: ServerState) -> None:
    facts = server.facts
    if facts.dialect.flavor != primary.facts.dialect.flavor:
        raise SetupError(
            f"{facts.address} and {primary.address} cannot replace each other: one is MySQL, and one is MariaDB"
        )
    # Blank MariaDB servers all have the same identity, until they get their lines for my.cnf.
    if server.contents or not facts.dialect.is_mariadb:
        for other in state.servers:
            if other is not server and other.facts.uuid == facts.uuid and (facts.links or not server.contents):
                raise SetupError(
                    f"{facts.address} has the identity of {other.address}: {facts.uuid}",
                    hint="name each server once. Give a copy its own server_id, and delete its auto.cnf",
                )


def _require_replica(server: ServerState, state: SiteState, primary: ServerState) -> None:
    ours = state.cluster.names | names_of([each.survey for each in state.servers if each is not server])
    links = server.facts.links
    for link in (each for each in links if each.apply_error and channel_connects_to(each, ours)):
        if link.apply_error.number == ER_GTID_STRICT_OUT_OF_ORDER:
            topology.require_no_errant(server.survey, primary.survey, state.login)
        raise SetupError(
            f"{server.address} does not replicate: {link.apply_error}",
            hint="mend that. Or remove its channel and drop its databases, and it gets a new copy of the data",
        )
    if any(channel_connects_to(e, ours) for e in links) or (
        links and server.survey.gtids.overlaps(primary.survey.gtids)
    ):
        return
    raise SetupError(
        f"{server.address} is neither empty nor a replica of this site: it {_describe(server.contents or (), server)}",
        hint="check the host's name; no data is ever erased. If that server has a copy of the primary's data, first "
        f"attach it: {format_instance_add_command(server.address)}",
    )


def _describe(contents: Sequence[str], server: ServerState) -> str:
    if contents:
        return f"has other data ({escape_and_truncate(', '.join(contents), 200)})"
    return f"replicates from {server.facts.links[0].address}"
