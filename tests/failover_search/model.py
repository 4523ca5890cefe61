"""Puts the parts together: the first state of a scenario, and the steps that follow a state.

The model makes these assumptions, so it does not report what follows from them:

- A restart ends an operator's read-only, and the operator sets none while a promotion is open.
- The operator reaches every server, and the relay whenever that is up. The emergency exit is taken
  at the server that the record names, and the relay does not come back during the exit. The exit
  warns the relay and switches semi-sync off in one step.
- A guard starts only while the relay is up. Before that it would not know the source.
- To a guard, a server that refuses its login is like one that it cannot reach.
- A guard or a command performs a step before what it has observed changes, and the relay polls the
  source after every step. A guard may stall between any two steps.
- Every crash of a lax server costs it rows, and its binary log always shows how it has stopped. A
  filter that nobody has seen before a restart removes it costs no rows, since nobody could know.
- A source whose commits wait is shut down only before it is replaced, and only during an outage of the relay or
  after a guard has seen them wait for seconds.
- A rejoin takes back exactly the transactions that the relay lacks.
"""

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

from kingbus.base.pb.command_pb2 import SourceChoice
from kingbus.failover.shared import statements
from kingbus.mysql.servers.semi_sync import LOSSLESS_SEMI_SYNC_SETTINGS
from kingbus.relay.state.instances import ROLE_REPLICA, ROLE_SOURCE
from tests.failover_search import (
    advice,
    background,
    faults,
    guards,
    mysql,
    operators,
    promotions,
    relay,
    sightings,
    stalls,
    stuck,
)
from tests.failover_search.world import (
    ADDRESSES,
    NAMES,
    OPERATOR,
    SERVERS,
    THIS_START,
    Agent,
    Scenario,
    Server,
    Step,
    World,
    agent_name,
)

LONG_TIMEOUT: Final = "the long timeout"
"""The actor that ends a guard's wait for a lagging candidate, which takes minutes."""


def first_state(scenario: Scenario) -> World:
    """Set up a writable source with semi-sync, and two read-only replicas."""
    identities = [mysql.identity(each, is_mariadb=scenario.is_mariadb) for each in SERVERS]
    choice = SourceChoice(address=ADDRESSES[0], server_uuid=identities[0])
    choice.is_guarded = scenario.has_guard_run
    for server in SERVERS:
        choice.instances.add(
            address=ADDRESSES[server],
            identity=identities[server],
            role=ROLE_REPLICA if server else ROLE_SOURCE,
            may_promote=True,
            started=THIS_START if server or scenario.has_guard_run else 0,
        )
    servers = tuple(
        Server(
            channel="running" if server else "",
            other_channel="leftover" if server == scenario.leftover_channel_at else "",
            is_lax=server in scenario.lax,
        )
        for server in SERVERS
    )
    agents = Agent(), *(Agent(is_running=scenario.has_guard_run) for _ in range(scenario.guards))
    world = relay.store(World(scenario, servers, agents, b""), choice)
    if scenario.has_stalls:
        world = world._replace(witnesses=frozenset(world.guards))
    if "read_only" in scenario.option_file:
        for server in SERVERS[1:]:
            world = mysql.fence(world, server)
    else:  # the replicas forget their read-only in a restart
        for server in SERVERS[1:]:
            world = mysql.execute(world, server, ["SET GLOBAL super_read_only = ON"])
    world = mysql.execute(
        world, 0, statements.enable_semi_sync_statements(relay.facts(world, 0), LOSSLESS_SEMI_SYNC_SETTINGS)
    )
    for server in SERVERS:
        world = sightings.report(world, server)
    return background.settle(world)


def steps(world: World) -> list[Step]:
    """List what can happen next without a further fault.

    A step without an actor may happen, but nothing may depend on it. Timeouts and people are slow compared with a step,
    so they act only when no command, guard or relay can do anything.
    """
    work = [*relay.steps(world), *operators.steps(world)]
    for guard in world.guards:
        work += guards.steps(world, guard)
    found = _changes(world, work)
    others = [
        *faults.repairs(world, is_busy=bool(found)),
        *operators.deaths(world),
        *_catch_ups(world),
        *stuck.awakenings(world),
        *stalls.steps(world),
        *sightings.by_the_relay(world),
    ]
    if world.scenario.choose_step:
        others += advice.steps(world)
    if not found:
        others += [*_timeouts(world), *operators.duties(world)]
    return found + _changes(world, others)


def unaided_step(world: World) -> World | None:
    """Take one step of the relay, a guard or a running command. No fault is repaired."""
    work = chain(
        relay.steps(world),
        operators.steps(world),
        *(guards.steps(world, guard) for guard in world.guards),
        _timeouts(world),
    )
    return next((after for each in work if (after := _settled(each.world)) != world), None)


def fault_steps(world: World) -> list[Step]:
    return _changes(world, (step for fault in world.scenario.faults for step in fault(world)))


def _changes(world: World, found: Iterable[Step]) -> list[Step]:
    settled = (Step(each.actor, each.text, _settled(each.world)) for each in found)
    return [each for each in settled if each.world != world]


def _settled(world: World) -> World:
    return guards.note_replicas_starts(background.settle(world))


def _timeouts(world: World) -> Iterator[Step]:
    for index, agent in enumerate(world.agents):
        name = agent_name(index)
        if agent.stall:
            continue
        if agent.run is not None and world.is_relay_up:
            candidate = agent.run.candidate
            is_quick = world.reaches(index, candidate) and not world.servers[candidate].lags
            is_short = index == OPERATOR or not world.reaches(index, candidate)
            is_stuck = (is_quick and candidate == relay.source_of(world)) or world.servers[candidate].is_stuck
            text, after = promotions.give_up(world, index, "the time is over")
            yield Step(name if is_short or is_stuck else LONG_TIMEOUT, f"{name} {text}", after)
        elif agent.failed:
            after = world.with_agent(index, failed=frozenset())
            yield Step(name, f"{name} may try its candidates again", after)


def _catch_ups(world: World) -> Iterator[Step]:
    """Let a lagging candidate catch up. For other replicas that is the same as having no lag."""
    for server in SERVERS:
        if world.servers[server].lags and world.is_locked(server):
            yield Step("", f"{NAMES[server]} catches up", world.with_server(server, lags=False))
