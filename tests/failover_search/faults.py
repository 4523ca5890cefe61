"""The faults, and their repairs.

To add a fault, write a function that yields a step for each way in which it can happen, and list the function in a
scenario. If the fault ends by itself, let `repairs` yield its end.
"""

from collections.abc import Iterator
from dataclasses import replace
from operator import attrgetter
from typing import Final

from kingbus.failover.guard.witness import SemiSyncEvidence
from kingbus.relay.state.promotion import get_unfinished_promotion
from tests.failover_search import background, mysql, operators, promotions, relay, sightings
from tests.failover_search.world import (
    ADDRESSES,
    EARLIER_START,
    EVERYBODY,
    NAMES,
    NOW,
    OPERATOR,
    SERVERS,
    THIS_START,
    Step,
    Transaction,
    World,
    agent_name,
)

SOURCE_RETURNS: Final = "the source's return"
"""The actor that restarts the source, or ends its cut. A failover must not depend on it."""


def _fault(text: str, world: World) -> Step:
    return Step("", text, world)


def _replicas(world: World) -> list[int]:
    """List the replicas that are up and replicate."""
    running = [n for n, each in enumerate(world.servers) if each.is_up and each.channel == "running"]
    return [each for each in running if each != relay.source_of(world)]


def _distinct(world: World) -> list[int]:
    """List the source and the replicas, but of two replicas in one state only the preferred one."""
    source = relay.source_of(world)
    first, second = (each for each in SERVERS if each != source)
    one, other = (world.servers[each] for each in (first, second))
    traits = attrgetter("is_up", "channel", "lags", "is_lax", "has_filter", "lacks_rows")
    is_alike = traits(one) == traits(other)
    is_candidate = relay.parsed(world.record).promotion.candidate.startswith(NAMES[second])
    return [source, first] if is_alike and not is_candidate else [source, first, second]


def _is_operator_free(world: World) -> bool:
    return world.agents[OPERATOR].run is None and not world.exit


def crashed(world: World, server: int) -> World:
    if world.servers[server].is_lax:
        world = world.with_server(server, lacks_rows=True, has_unseen_crash=True)
    return stopped(world, server)


def stopped(world: World, server: int) -> World:
    world = sightings.before_restart(world, server)
    world = mysql.end_waiting_commits(world, server, "unknown").with_server(
        server,
        is_up=False,
        on=frozenset(),
        set_by_hand=frozenset(),
        lags=False,
        has_filter=False,
        is_kept_read_only=False,
        is_kept_stopped=False,
    )
    if relay.entries(world.record)[server].started:
        world = relay.edit(world, server, started=EARLIER_START)
    for index, agent in enumerate(world.agents):
        if server == relay.source_of(world) and agent.testimony.started:
            testimony = replace(agent.testimony, started=EARLIER_START)
            world = world.with_agent(index, testimony=testimony)
        if agent.run and agent.run.candidate == server:
            run = agent.run._replace(done=frozenset(), has_restarted=index != OPERATOR)
            world = world.with_agent(index, run=run)
        elif agent.run and agent.run.former.startswith(NAMES[server]):
            world = world.with_agent(index, run=agent.run._replace(is_locked=False))
    return world


def crash(world: World) -> Iterator[Step]:
    for server in _distinct(world):
        if world.servers[server].is_up:
            yield _fault(f"{NAMES[server]} crashes", crashed(world, server))


def shutdown(world: World) -> Iterator[Step]:
    """Stop a server in an orderly way, while no commit waits that this would confirm."""
    for server in _distinct(world):
        if world.servers[server].is_up and not mysql.has_waiting_commit(world, server):
            yield _fault(f"{NAMES[server]} is shut down", stopped(world, server))


def confirming_shutdown(world: World) -> Iterator[Step]:
    """Shut the source down during an outage of the relay, which confirms its waiting commits."""
    source = relay.source_of(world)
    if not world.is_relay_up and mysql.has_waiting_commit(world, source):
        after = stopped(mysql.end_waiting_commits(world, source, "confirmed"), source)
        yield _fault(f"{NAMES[source]} is shut down, and confirms its waiting commits", after)


def watched_shutdown(world: World) -> Iterator[Step]:
    """Shut the source down while the relay is up, and a guard sees the commits wait. Nobody has replaced it yet."""
    source = relay.source_of(world)
    is_watched = any(world.agents[each].is_running and world.reaches(each, source) for each in world.guards)
    if world.is_relay_up and is_watched and mysql.has_waiting_commit(world, source):
        after = stopped(mysql.end_waiting_commits(world, source, "confirmed"), source)
        yield _fault(f"{NAMES[source]} is shut down, and confirms its waiting commits", after)


def outage_with_shutdown(world: World) -> Iterator[Step]:
    """Count the shutdown during an outage as one fault, since people restart a database that hangs."""
    for outage in relay_outage(world):
        for step in confirming_shutdown(background.settle(outage.world)):
            yield _fault(f"{outage.text}, and {step.text}", step.world)


def replication_filter(world: World) -> Iterator[Step]:
    """Give a replica a filter. A restart that removes the filter again is no further fault."""
    for server in _replicas(world)[:1]:
        after = world.with_server(server, has_filter=True)
        yield _fault(f"{NAMES[server]} gets a replication filter", after)
        if world.is_relay_up:
            after = stopped(sightings.report(after, server), server)
            yield _fault(f"{NAMES[server]} is seen with a filter, and is shut down", after)


def cut_from_relay(world: World) -> Iterator[Step]:
    source = relay.source_of(world)
    if world.relay_reaches(source):
        yield _fault(f"the relay loses {NAMES[source]}", world.with_server(source, is_cut=True))


def cut_from_guard(world: World) -> Iterator[Step]:
    """Cut the first guard from the source, or from the candidate of the open promotion."""
    guard, record = world.guards[0], get_unfinished_promotion(relay.parsed(world.record))
    agent = world.agents[guard]
    for server in SERVERS:
        is_candidate = record is not None and record.candidate.startswith(NAMES[server])
        is_involved = is_candidate or server == relay.source_of(world)
        if is_involved and agent.is_running and world.reaches(guard, server):
            after = world.with_agent(guard, unreachable=agent.unreachable | {server})
            yield _fault(f"{agent_name(guard)} loses {NAMES[server]}", after)


def lag(world: World) -> Iterator[Step]:
    if world.is_pulling and mysql.is_writable(world.servers[relay.source_of(world)]):
        for server in _replicas(world):
            if server in _distinct(world) and not world.servers[server].lags:
                yield _fault(f"{NAMES[server]} lags", world.with_server(server, lags=True))


def relay_outage(world: World) -> Iterator[Step]:
    """Stop the relay for longer than an election. A guard that notices it leaves its promotion as it is."""
    if world.is_relay_up:
        for guard in world.guards:
            if not world.agents[guard].stall:
                world = world.with_agent(guard, run=None, failed=frozenset())
        yield _fault("the relay goes down", world._replace(is_relay_up=False, is_checked=False))


def guard_death(world: World) -> Iterator[Step]:
    """Kill the first guard. Only what it has saved while the relay was down survives."""
    guard = world.guards[0]
    agent = world.agents[guard]
    if agent.is_awake:
        known = agent.testimony
        is_saved = not world.is_relay_up or bool(background.doubt(world, known))
        saved = known if is_saved and known.must_be_saved_to_disk(NOW) else SemiSyncEvidence()
        after = world.with_agent(guard, is_running=False, run=None, failed=frozenset(), testimony=saved)
        yield _fault(f"{agent_name(guard)} dies", after)


def with_maintenance(world: World, until: int) -> World:
    return relay.amend(world, lambda choice: setattr(choice, "maintenance_until", until))


def maintenance(world: World) -> Iterator[Step]:
    choice = relay.parsed(world.record)
    record = get_unfinished_promotion(choice)
    if world.is_relay_up and not (choice.maintenance_until or (record and record.by_guard)):
        yield _fault("maintenance begins", with_maintenance(world, NOW + 1))


def operators_read_only(world: World) -> Iterator[Step]:
    source = relay.source_of(world)
    is_promoting = get_unfinished_promotion(relay.parsed(world.record)) is not None
    if mysql.is_writable(world.servers[source]) and not is_promoting:
        name = "read_only" if world.scenario.is_mariadb else "super_read_only"
        after = mysql.execute(world, source, [f"SET GLOBAL {name} = ON"])
        after = after.with_server(source, is_kept_read_only=True)
        yield _fault(f"the operator makes {NAMES[source]} read-only", after)


def demotion(world: World) -> Iterator[Step]:
    """Make the first source a read-only replica of another server, which outlasts a restart."""
    if relay.source_of(world) == 0:
        for step in operators_read_only(world):
            after = step.world.with_server(0, other_channel="running")
            yield _fault(f"{step.text}, and a replica of another server", after)


def operators_promotion(world: World) -> Iterator[Step]:
    """Begin a promotion by hand. The command may die at any step, which is no further fault."""
    if _is_operator_free(world) and world.is_relay_up:
        for server in _replicas(world)[:1]:
            if outcome := promotions.start(world, OPERATOR, server):
                yield _fault(f"the operator {outcome[0]}", outcome[1])


def emergency_exit(world: World) -> Iterator[Step]:
    """Run `semi-sync off`, which refuses a server that still replicates."""
    server = world.servers[relay.source_of(world)]
    if _is_operator_free(world) and server.is_up and not server.channel:
        yield _fault("the operator runs `semi-sync off`", operators.take_exit(world))


def outage_with_exit(world: World) -> Iterator[Step]:
    """Count the exit during an outage as one fault, since the outage is the reason for it."""
    for outage in relay_outage(world):
        for step in emergency_exit(background.settle(outage.world)):
            yield _fault(f"{outage.text}, and {step.text}", step.world)


def _crashed_with_loss(world: World, server: int, damage: str) -> World:
    lost = Transaction(relay.source_of(world), EVERYBODY - {server}, "confirmed")
    kept = {each._replace(holders=each.holders - {server}) for each in world.transactions}
    transactions = frozenset({lost, *(each for each in kept if each.holders)})
    after = crashed(world, server)._replace(transactions=transactions)
    return after.with_server(server, damage=damage)


def rollback(world: World) -> Iterator[Step]:
    """Crash the source, which comes back without its last commits."""
    source = relay.source_of(world)
    if world.is_pulling and mysql.is_writable(world.servers[source]):
        after = _crashed_with_loss(world, source, "rolled-back")
        yield _fault(f"{NAMES[source]} crashes, and loses commits", after)


def wipe(world: World) -> Iterator[Step]:
    """Crash a server, which comes back empty, or with another identity too."""
    if any(each.damage for each in world.servers):
        return
    for server in _distinct(world):
        for damage, text in (("wiped", "is wiped"), ("stranger", "is replaced by a stranger")):
            after = _crashed_with_loss(world, server, damage)
            after = after.with_server(server, channel="", persisted=frozenset())
            yield _fault(f"{NAMES[server]} {text}", after)


def broken_channel(world: World) -> Iterator[Step]:
    """Drop a replica's user at the relay, or take away the only node that a MariaDB knows."""
    for server in _replicas(world)[:1]:
        name = NAMES[server]
        yield _fault(f"the user of {name} is dropped", world.with_server(server, channel="refused"))
        if world.scenario.is_mariadb:
            yield _fault(f"the node of {name} is lost", world.with_server(server, channel="stuck"))
        after = crashed(world, server).with_server(server, channel="stopped")
        yield _fault(f"{name} crashes, and will not start its channel", after)
        if relay.entries(world.record)[server].started == THIS_START:
            after = world.with_server(server, channel="stopped", is_kept_stopped=True)
            yield _fault(f"the operator stops the channel of {name}", after)


def _bystanders(world: World) -> set[int]:
    """Return the servers that have no part in the promotion that is open."""
    record = get_unfinished_promotion(relay.parsed(world.record))
    if record is None:
        return set()
    return {n for n in SERVERS if ADDRESSES[n] not in {record.candidate, record.replaces}}


def repairs(world: World, *, is_busy: bool) -> Iterator[Step]:
    """Yield the end of each fault that is going on.

    While a promotion `is_busy`, it would not notice the return of a bystander, so that comes later.
    """
    source, postponed = relay.source_of(world), _bystanders(world) if is_busy else ()
    for number, server in enumerate(world.servers):
        if number in postponed and number != source:
            continue
        name = NAMES[number]
        actor = SOURCE_RETURNS if number == source else f"the return of {name}"
        if not server.is_up:
            after = world.with_server(number, mysql.started(server, world.scenario.option_file))
            yield Step(actor, f"{name} starts", after)
        if server.is_cut:
            yield Step(actor, f"the relay reaches {name}", world.with_server(number, is_cut=False))
    for guard in world.guards:
        agent, name = world.agents[guard], agent_name(guard)
        if agent.unreachable:
            after = world.with_agent(guard, unreachable=frozenset())
            yield Step(f"the network of {name}", f"{name} reaches all servers", after)
        if not agent.is_running and world.is_relay_up:
            after = world.with_agent(guard, is_running=True)
            yield Step(f"the start of {name}", f"{name} starts", after)
    if not world.is_relay_up:
        yield Step("the relay's return", "the relay is back", world._replace(is_relay_up=True))
    elif relay.parsed(world.record).maintenance_until and not world.restart:
        yield Step("maintenance", "maintenance ends", with_maintenance(world, 0))
