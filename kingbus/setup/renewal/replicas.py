"""Decides which of the relay's users belong to a server. No I/O."""

from collections.abc import Collection, Sequence

from kingbus.base.api_types import UserData
from kingbus.failover.fitness import channel_connects_to
from kingbus.failover.shared.logins import Holder, list_unclaimed
from kingbus.failover.shared.relay_users import REPLICA_USER_PREFIX, find_generated_users, parse_server_id
from kingbus.failover.shared.setup_site import name_interim
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.replica_status import ReplicaStatus


def list_relay_links(facts: DatabaseServerFacts, relay_names: frozenset[str]) -> list[ReplicaStatus]:
    return [link for link in facts.links if channel_connects_to(link, relay_names)]


def list_own_users(
    facts: DatabaseServerFacts, servers: Sequence[DatabaseServerFacts], users: Collection[UserData]
) -> list[str]:
    """List the users that kingbus has made for this server, unless an operator has put them to another use."""
    names = {user["name"] for user in users}
    named = [
        user
        for user in users
        if user["name"].startswith(REPLICA_USER_PREFIX) and parse_server_id(user["name"], "") == facts.server_id
    ]
    left = {link.user for other in servers if other.address != facts.address for link in other.links}
    left |= {user["name"] for user in named if user["channel"] or user.get("tables") or user.get("listener_of")}
    # While its stand-in exists, a user may lack its role because a run was interrupted.
    left |= {e["name"] for e in named if e["role"] != "replication" and name_interim(e["name"]) not in names}
    left |= {name_interim(user["name"]) for user in named}
    return sorted({user["name"] for user in named} - left)


def list_ownerless_users(servers: Sequence[DatabaseServerFacts], users: Collection[UserData]) -> list[str]:
    """List the users that look generated, but belong to none of these servers."""
    holders = [
        Holder(address=each.address, server_id=each.server_id, users=frozenset(link.user for link in each.links))
        for each in servers
    ]
    return list(list_unclaimed(holders, find_generated_users(users, "")))
