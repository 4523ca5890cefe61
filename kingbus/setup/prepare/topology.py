"""Finds the primary among the listed servers, and checks that the others are its replicas.

This module does no I/O. A check raises SetupError for the first thing that is wrong.
"""

from collections.abc import Iterator, Sequence
from itertools import combinations
from typing import Final

from kingbus.failover.adoption import logged_load
from kingbus.failover.fitness import channel_connects_to
from kingbus.failover.rejoin.sets import split_mariadb_unreplicated_gtids
from kingbus.failover.shared.statements import make_writable_statements
from kingbus.mysql.binlog.gtid import abbreviate_gtid_set
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.setup.folder.site import SetupError
from kingbus.setup.prepare.survey import Server

_ONE_PRIMARY: Final = "name one primary and its replicas"


def names_of(servers: Sequence[Server]) -> frozenset[str]:
    """Return the addresses and identities by which a channel may know these servers."""
    return frozenset(name for each in servers for name in (each.address, each.facts.uuid))


def find_primary(servers: Sequence[Server]) -> Server:
    _check_kinds(servers)
    heads = [each for each in servers if not _channels(each, servers)]
    if not heads:
        ring = " and ".join(each.address for each in servers if _is_followed(each, servers))
        raise SetupError(
            f"there is more than one primary: {ring} replicate from each other",
            hint="let applications write to only one of them, and stop the replication into it",
        )
    primary = max(heads, key=lambda e: (not e.facts.links, _is_followed(e, servers), e.facts.is_writable))
    for other in heads:
        if other is primary:
            continue
        if other.facts.links and not (other.facts.is_writable and _is_followed(other, servers)):
            raise _channel_error(other, min(other.facts.links, key=lambda link: link.is_stopped))
        if other.facts.is_writable and primary.facts.is_writable:
            raise SetupError(
                f"there are two primaries: {primary.address} and {other.address} both accept "
                "writes, and neither replicates from the other",
                hint=_ONE_PRIMARY,
            )
        raise SetupError(
            f"neither {other.address} nor {primary.address} replicates from a listed server", hint=_ONE_PRIMARY
        )
    for link in primary.facts.links:
        if not link.is_stopped:
            raise _channel_error(primary, link)
    if not primary.facts.is_writable:
        opening = "; ".join(make_writable_statements(primary.facts))
        raise SetupError(
            f"there is no primary: {primary.address} replicates from no server, but is read-only",
            hint=f"if it is meant to be the primary, run there: {opening}",
        )
    return primary


def require_no_errant(
    replica: Server, primary: Server, login: str = "--as USER", otherwise: str = "leave it out"
) -> None:
    """Require that a replica has nothing that `primary`, which was read later, lacks."""
    facts, errant = replica.facts, replica.gtids.subtract(primary.gtids)
    is_blocked = False
    if facts.dialect.is_mariadb:
        split = split_mariadb_unreplicated_gtids(
            replica.gtids, primary.gtids, purged=primary.purged, server_id=facts.server_id
        )
        errant = split.unreplicated_gtids
        is_blocked = replica.variables.get("gtid_strict_mode") == "ON" and logged_load.is_ahead(
            errant, split.shared_gtids
        )
    if not errant:
        return
    hint = "rebuild that replica from the primary, and load a dump with sql_log_bin = 0"
    if logged_load.is_own_work(facts, errant):
        hint = logged_load.advise(
            facts,
            errant,
            primary=primary.address,
            primary_gtids=primary.gtids,
            login=login,
            is_blocked_by_strict_mode=is_blocked,
        )
    if not facts.dialect.is_mariadb:
        hint += (
            ". If the errant transactions changed no data, it is enough to commit an empty transaction with each of "
            "these GTIDs at the primary"
        )
    raise SetupError(
        f"{replica.address} has errant transactions, which the primary {primary.address} "
        f"lacks: {abbreviate_gtid_set(errant)}",
        hint=f"{hint}. Or {otherwise}",
    )


def check_replica(replica: Server, primary: Server, servers: Sequence[Server], login: str = "--as USER") -> None:
    """Check that a replica runs, and has no errant transactions."""
    require_no_errant(replica, primary, login)
    for link in _channels(replica, servers):
        if not link.is_running:
            raise _channel_error(replica, link)


def has_extra_dumps(server: Server, servers: Sequence[Server]) -> bool:
    """Tell whether a server that cannot name its replicas has more dump threads than the listed replicas need."""
    return server.replicas is None and len(server.dump_hosts) > sum(len(_channels(each, [server])) for each in servers)


def describe_unlisted(servers: Sequence[Server]) -> Iterator[str]:
    """Name the replicas of the listed servers that are not listed themselves."""
    listed = {each.facts.server_id for each in servers}
    effect = (
        "An unlisted replica stays where it is, and does not follow a failover. After the set-up, "
        "add it with `kingbus setup update --add HOST`"
    )
    for server in servers:
        if server.replicas is not None:
            others = [
                f"{place} (server id {number})"
                for number, place in sorted(server.replicas.items())
                if number not in listed
            ]
            if others:
                named = ", ".join(others)
                yield f"not listed, but a replica of {server.address}: {named}. {effect}"
        elif has_extra_dumps(server, servers):
            yield (
                f"{server.address} may have replicas that are not listed: its binary log is read from "
                f"{', '.join(sorted(server.dump_hosts))}, where a replica that has just reconnected can appear twice. "
                f"{effect}"
            )


def _check_kinds(servers: Sequence[Server]) -> None:
    for each in servers:
        if each.facts.is_in_group:
            raise SetupError(
                f"{each.address} belongs to a group, which chooses its own primary",
                hint="set up a relay for it by hand: docs/operating/other-sources.md",
            )
    for one, other in combinations((each.facts for each in servers), 2):
        both = f"{one.address} and {other.address}"
        if one.dialect.flavor != other.dialect.flavor:
            raise SetupError(f"{both} cannot replace each other: one is MySQL, and one is MariaDB", hint=_ONE_PRIMARY)
        if one.server_id == other.server_id or one.uuid == other.uuid:
            what = "server_id" if one.server_id == other.server_id else "server_uuid"
            raise SetupError(
                f"{both} have the same {what}", hint=f"name each server once, and give each its own {what}"
            )


def _channels(server: Server, upstreams: Sequence[Server]) -> list[ReplicaStatus]:
    """Select the server's channels from `upstreams`. A stopped one may be a mere leftover."""
    names = names_of(upstreams)
    return [e for e in server.facts.links if not e.is_stopped and channel_connects_to(e, names)]


def _is_followed(server: Server, servers: Sequence[Server]) -> bool:
    return any(_channels(each, [server]) for each in servers)


def _channel_error(server: Server, link: ReplicaStatus) -> SetupError:
    error, dialect = link.apply_error or link.receive_error, server.facts.dialect
    if link.is_running and not error:
        return SetupError(
            f"{server.address} replicates from {link.address}, which is not listed",
            hint=f"{_ONE_PRIMARY}. If that is a kingbus node, the site needs no `prepare`",
        )
    start = dialect.statement_for_channel(dialect.start, link.name)
    return SetupError(
        f"{server.address} does not replicate from {link.address}: {error or 'it was stopped'}",
        hint=f"leave that server out, or {'fix the cause and ' if error else ''}run there: {start}",
    )
