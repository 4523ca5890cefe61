"""Guards that get no CPU time for a while, and what can happen behind their backs.

A guard stalls at any step, also in a promotion and with an answer of the leader that it has not used yet.
"""

from collections.abc import Iterator

from kingbus.failover.guard.witness import CommitSafety
from tests.failover_search import background, faults, relay
from tests.failover_search.world import NOW, Stall, Step, World, agent_name


def _stalled(world: World, guard: int) -> World:
    found, _ = background.knowledge(world, world.agents[guard].testimony)
    is_safe = world.is_relay_up and found is CommitSafety.SAFE
    return world.with_agent(guard, stall=Stall(NOW, relay.parsed(world.record).address if is_safe else ""))


def stall(world: World) -> Iterator[Step]:
    """Stall the first guard, or all of them."""
    names = []
    for guard in world.guards:
        if world.agents[guard].is_awake:
            world = _stalled(world, guard)
            names.append(agent_name(guard))
            yield Step("", f"{' and '.join(names)} stall{'s' * (len(names) == 1)}", world)


def stall_with_outage(world: World) -> Iterator[Step]:
    """Stall whole machines, so that the relay loses its majority too."""
    for step in stall(world):
        for outage in faults.relay_outage(step.world):
            yield Step("", f"{step.text}, and {outage.text}", outage.world)


def crash_before_stall_with_outage(world: World) -> Iterator[Step]:
    """Crash the first source while the relay is still up, so that it may be replaced after the outage."""
    for step in stall_with_outage(background.settle(faults.crashed(world, 0))):
        yield Step("", f"db1 crashes, {step.text}", step.world)


def steps(world: World) -> Iterator[Step]:
    """Let a guard wake. Until then the first source may crash in an outage, which is no further fault."""
    stalled = [each for each in world.guards if world.agents[each].stall]
    # While another guard is awake, nothing may depend on a stalled one.
    is_needed = not any(world.agents[each].is_awake for each in world.guards)
    for guard in stalled:
        name = agent_name(guard)
        yield Step(f"the waking of {name}" if is_needed else "", f"{name} wakes", _woken(world, guard))
    if stalled and not world.is_relay_up and relay.source_of(world) == 0 and world.servers[0].is_up:
        yield Step("", "db1 crashes", faults.crashed(world, 0))
        for step in faults.emergency_exit(world):
            yield Step("", f"{step.text}, and db1 crashes", faults.crashed(background.settle(step.world), 0))


def _woken(world: World, guard: int) -> World:
    agent = world.agents[guard]
    assert agent.stall is not None
    known, run = agent.testimony, agent.run
    if agent.stall.safe_source == known.source:
        known = background.note_view(world.scenario.rules, known, agent.stall.since)
    if run and (world.is_locked(run.candidate) or not world.is_relay_up):
        run = None
    return world.with_agent(guard, stall=None, testimony=known, run=run)
