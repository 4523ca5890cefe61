"""Servers that live but get nothing done: a stuck candidate, and a source that cannot commit."""

from collections.abc import Iterator

from tests.failover_search import faults, relay
from tests.failover_search.world import NAMES, Step, World


def first_promotion(world: World) -> Iterator[Step]:
    """Cause one failover or switchover."""
    if world.servers[0].is_up and relay.promotion_in(world.record) is None:
        yield Step("", "db1 crashes", faults.crashed(world, 0))
        yield from faults.operators_promotion(world)


def stuck_candidate(world: World) -> Iterator[Step]:
    """Let a candidate freeze, or let its next change hang, at any step before it is writable."""
    for run in (each.run for each in world.agents if each.run):
        if "read_only" in world.servers[run.candidate].on and not any(each.damage for each in world.servers[1:]):
            name = NAMES[run.candidate]
            yield Step("", f"{name} freezes", world.with_server(run.candidate, damage="frozen"))
            yield Step("", f"every change hangs at {name}", world.with_server(run.candidate, damage="stuck"))


def hanging_disk(world: World) -> Iterator[Step]:
    """Let the first source answer, but commit nothing."""
    if world.is_pulling and relay.promotion_in(world.record) is None and not world.servers[0].damage:
        yield Step("", "the disk of db1 hangs", world.with_server(0, damage="hung"))


def awakenings(world: World) -> Iterator[Step]:
    """Let a server wake, and run the statement that has hung. Nothing may depend on that."""
    for number, server in enumerate(world.servers):
        if server.is_stuck:
            after = world.with_server(number, server.wakes_as, damage="", wakes_as=None)
            yield Step("", f"{NAMES[number]} wakes", after)
