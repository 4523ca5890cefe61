"""Plans what happens to the replicas' users at the relay when servers leave, or share a login. No I/O."""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace

from kingbus.failover.fitness import channel_connects_to
from kingbus.failover.placement.move import find_move_obstacle
from kingbus.failover.shared.logins import Holder, is_borrowed, judge_departure, list_unclaimed
from kingbus.failover.shared.relay_users import REPLICA_USER_PREFIX
from kingbus.relay.state.instances import ROLE_SEEDING
from kingbus.setup.folder.site import Site
from kingbus.setup.running.state import ClusterState, ServerState, SiteState
from kingbus.setup.running.steps import Action, Step


@dataclass(frozen=True, slots=True, kw_only=True)
class LoginPlan:
    steps: Sequence[Step]
    notes: Sequence[str]
    """The users that the operator must judge."""


def plan_logins(site: Site, state: SiteState, seeds: Collection[str]) -> LoginPlan:
    """Give each copy a login of its own, and then drop the users of the servers that are lost."""
    cluster, generated = state.cluster, dict(state.cluster.generated_users)
    holders = _list_holders(state, seeds)
    lost = list(_list_lost(site, state, seeds))
    for each in lost:
        if each.address in site.changes.retired_servers:
            del holders[each.address]
    # If a lost replica's number is unknown, and no user is left for it, a copy of it may have that user.
    is_unaccounted = not list_unclaimed(list(holders.values()), generated) and any(
        not each.server_id and each.identity in cluster.readers for each in lost
    )
    numbers = {*generated.values()} - {each.server_id for each in holders.values()} if is_unaccounted else set()
    owners = [*lost, *(Holder(address="", server_id=each) for each in numbers)]
    steps = []
    for server in state.servers:
        if server.address in holders and server.address not in site.changes.retired_servers:
            number = server.facts.server_id
            others = [*owners, *(each for each in holders.values() if each.address != server.address)]
            if user := _find_borrowed(server, others, cluster):
                text = f"give {server.address} a user of its own at the relay, in place of {user}"
                steps.append(Step(Action.OWN_LOGIN, server.address, text))
                holders[server.address] = replace(holders[server.address], users=frozenset())
                generated[f"{REPLICA_USER_PREFIX}{number}"] = number
    if not lost:
        return LoginPlan(steps=steps, notes=())
    new_ids = [each.facts.server_id for each in state.servers if each.address in {e.address for e in lost}]
    found = judge_departure(lost, list(holders.values()), generated, cluster.readers, new_ids=new_ids)
    steps += [Step(Action.DROP_USER, e, f"drop the relay's user {e}, whose server has left") for e in found.dropped]
    return LoginPlan(steps=steps, notes=found.notes)


def list_users_of_retired(state: SiteState, address: str) -> list[str]:
    """List the users that go when a server that answers is retired. Those of a lost one have steps of their own."""
    number = next((each.facts.server_id for each in state.servers if each.address == address), 0)
    return [name for name, owner in state.cluster.generated_users.items() if owner == number]


def _list_holders(state: SiteState, seeds: Collection[str]) -> dict[str, Holder]:
    """Describe the site's servers by their addresses, except the empty ones."""
    holders = {address: _recall(state.cluster, address) for address in state.cluster.records}
    for facts in (each.facts for each in state.servers):
        users = frozenset(link.user for link in facts.links)
        holders[facts.address] = Holder(
            address=facts.address,
            identity=facts.uuid,
            server_id=facts.server_id,
            users=users,
            is_promoted=state.cluster.has_promoted and facts.address == state.cluster.source,
        )
    return {address: each for address, each in holders.items() if address not in seeds}


def _list_lost(site: Site, state: SiteState, seeds: Collection[str]) -> Iterator[Holder]:
    """Yield the recorded servers that are replaced, or that are retired and do not answer."""
    present = {each.address: each.facts.uuid for each in state.servers}
    for address, record in state.cluster.records.items():
        is_other = address in seeds or present.get(address, record.identity) != record.identity
        is_replaced = address in site.changes.new_servers and is_other and record.role != ROLE_SEEDING
        if record.identity and (is_replaced or (address in site.changes.retired_servers and address not in present)):
            yield _recall(state.cluster, address)


def _recall(cluster: ClusterState, address: str) -> Holder:
    identity = cluster.records[address].identity
    return Holder(address=address, identity=identity, server_id=cluster.server_ids.get(address, 0))


def _find_borrowed(server: ServerState, others: Sequence[Holder], cluster: ClusterState) -> str:
    """Return another server's user with which this one logs in, if its channel can take a new login now."""
    facts = server.facts
    for link in (each for each in facts.links if channel_connects_to(each, cluster.names)):
        is_free = not find_move_obstacle(facts, link, cluster.purged)
        if is_free and is_borrowed(link.user, facts.server_id, others, cluster.generated_users):
            return link.user
    return ""
