"""The operator's commands once they have begun: a promotion, and the emergency exit."""

from collections.abc import Iterator

from kingbus.failover.shared import statements
from kingbus.mysql.servers.semi_sync import LOSSLESS_SEMI_SYNC_SETTINGS
from kingbus.relay.source.monitor.safety import note_unsafe
from kingbus.relay.state.instances import ROLE_FORMER_SOURCE
from tests.failover_search import background, guards, mysql, promotions, relay, sightings
from tests.failover_search.world import NAMES, OPERATOR, THIS_START, Step, World

_NAME = "the operator"
DEATH = "the operator's command dies"


def take_exit(world: World) -> World:
    """Run `semi-sync off`, after telling the relay or holding the lock for which guards watch."""
    if world.is_relay_up:
        world = _tell_relay(world)
    else:
        for guard in world.guards:
            if world.agents[guard].is_running:
                world = background.witness(world, guard, has_notice=True)
    return _release(world, relay.source_of(world))._replace(exit="released", witnesses=frozenset())


def _tell_relay(world: World) -> World:
    reason = "an operator has switched semi-sync off"
    return relay.amend(world, lambda choice: note_unsafe(choice, reason))


def _release(world: World, server: int) -> World:
    """Switch semi-sync off, and make the server writable as the command advises."""
    world = mysql.end_waiting_commits(world, server, "unknown")
    facts = relay.facts(world, server)
    world = mysql.execute(world, server, statements.disable_semi_sync_statements(facts))
    if facts.guards:
        world = mysql.execute(world, server, statements.make_writable_statements(facts))
    return world.with_server(server, is_kept_read_only=False)


def steps(world: World) -> Iterator[Step]:
    """Yield the next step of the command that is running."""
    is_running = world.agents[OPERATOR].run and world.is_relay_up
    if is_running and (outcome := promotions.take_step(world, OPERATOR)):
        yield Step(_NAME, f"{_NAME} {outcome[0]}", outcome[1])


def deaths(world: World) -> Iterator[Step]:
    if world.agents[OPERATOR].run:
        yield Step("", DEATH, world.with_agent(OPERATOR, run=None))


def duties(world: World) -> Iterator[Step]:
    """Yield what the manual and the commands' notes ask of an operator afterwards."""
    source = relay.source_of(world)
    if not world.is_relay_up or world.agents[OPERATOR].run:
        return
    yield from sightings.reseeded(world, only_as_advised=True)
    server = world.servers[source]
    if world.exit == "released" and server.is_up:
        after = _tell_relay(world)._replace(exit="complete")
        if not server.channel:
            after = _release(after, source)
        after = relay.ask_for_semi_sync(after, asks=False)
        yield Step("the exit", "`semi-sync off` is completed with the relay", after)
    if world.exit == "complete" and world.is_pulling and mysql.is_writable(server):
        after = relay.ask_for_semi_sync(world, asks=True)._replace(exit="")
        sql = statements.enable_semi_sync_statements(relay.facts(after, source), LOSSLESS_SEMI_SYNC_SETTINGS)
        after = relay.edit(mysql.execute(after, source, sql), source, started=THIS_START)
        yield Step("the exit", "the operator runs `semi-sync on`", after)
    for number, entry in enumerate(relay.entries(world.record)):
        is_left = entry.role == ROLE_FORMER_SOURCE and not entry.awaits_rejoin
        if is_left and world.relay_reaches(number) and not world.servers[number].damage:
            after = guards.rejoin(world, number, rewinds=True)
            yield Step(f"the rejoin of {NAMES[number]}", f"{_NAME} rejoins {NAMES[number]}", after)
