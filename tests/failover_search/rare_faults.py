"""Faults that only small scenarios have. Most of them are an operator's work on a server."""

from collections.abc import Iterator

from kingbus.failover.guard.witness import SemiSyncEvidence
from kingbus.relay.state.instances import ROLE_SEEDING
from kingbus.relay.state.promotion import PROMOTION_SOURCE_SWITCHED
from tests.failover_search import background, faults, mysql, promotions, relay
from tests.failover_search.world import NAMES, OPERATOR, SERVERS, Step, World


def _restarted(world: World, server: int) -> World:
    world = faults.crashed(world, server)
    return world.with_server(server, mysql.started(world.servers[server], world.scenario.option_file))


def _taken_out(world: World, server: int, damage: str) -> World:
    """Stop a replica's channel and make the replica writable, as for loading data."""
    on = world.servers[server].on - mysql.READ_ONLY
    return world.with_server(server, channel="stopped", on=on, damage=damage)


def reset_of_gtids(world: World) -> Iterator[Step]:
    """Change the GTIDs of a replica between two looks of the guard."""
    yield Step("", "the GTIDs of db2 are reset", _taken_out(world, 1, "reset"))
    yield Step("", "a dump sets the GTIDs of db2", _taken_out(world, 1, "dumped"))
    unsynced = _restarted(world, 1).with_server(1, damage="unsynced")
    yield Step("", "db2 restarts without its last transactions", unsynced)


def restart_or_stop(world: World) -> Iterator[Step]:
    """Restart a replica or stop its channel, in any order."""
    yield Step("", "db2 restarts", _restarted(world, 1))
    if world.servers[1].channel == "running":
        after = world.with_server(1, channel="stopped", is_kept_stopped=True)
        yield Step("", "the operator stops the channel of db2", after)


def load(world: World) -> Iterator[Step]:
    after = _taken_out(_restarted(world, 1), 1, "loading")
    yield Step("", "db2 restarts, and a dump is being loaded there", after)


def seeding(world: World) -> Iterator[Step]:
    """Begin to seed a replica, or restart that replica, as the copy does."""
    if world.servers[1].damage == "seeding":
        yield Step("", "the copy restarts db2", _restarted(world, 1))
    else:
        after = relay.edit(_taken_out(world, 1, "seeding"), 1, role=ROLE_SEEDING)
        yield Step("", "the operator begins to seed db2", after)


def lost_node_during_backup(world: World) -> Iterator[Step]:
    after = world.with_server(1, channel="stuck", damage="backup")
    yield Step("", "the node of db2 is lost while a backup holds its lock there", after)


def lost_plugin(world: World) -> Iterator[Step]:
    after = _restarted(world, 0)
    on = after.servers[0].on - {mysql.SEMI_SYNC} | {mysql.NO_PLUGIN}
    yield Step("", "db1 restarts without the plugin for semi-sync", after.with_server(0, on=on))


def hanging_candidate(world: World) -> Iterator[Step]:
    """Keep the relay's new source from ever being opened, although that server answers."""
    source = relay.source_of(world)
    server = world.servers[source]
    if relay.parsed(world.record).promotion.state == PROMOTION_SOURCE_SWITCHED and server.channel:
        after = world.with_server(source, damage="hanging")
        yield Step("", f"STOP REPLICA hangs at {NAMES[source]} from now on", after)


def standby(world: World) -> Iterator[Step]:
    """Record the source as a replica, as when the relay has been pointed at a standby."""
    for step in faults.demotion(world):
        after = relay.amend(step.world, lambda choice: setattr(choice, "is_replica", True))
        yield Step("", f"{step.text}, which the relay records", after)


def _without_candidates(world: World) -> World:
    for server in SERVERS[1:]:
        world = relay.edit(world, server, may_promote=False)
    return world


def irreplaceable_source(world: World) -> Iterator[Step]:
    """Lose a source that no guard may replace."""
    for step in faults.emergency_exit(world):
        after = faults.crashed(background.settle(step.world), 0)
        yield Step("", f"{step.text}, and db1 crashes", after)
    alone = _without_candidates(world)
    yield Step("", "no replica is a candidate, and db1 crashes", faults.crashed(alone, 0))


def rollback_without_candidates(world: World) -> Iterator[Step]:
    for step in faults.rollback(_without_candidates(world)):
        yield Step("", f"no replica is a candidate, and {step.text}", step.world)


def failover_by_hand(world: World) -> Iterator[Step]:
    """Crash the source, and begin to promote the replica that a guard would not prefer."""
    if outcome := promotions.start(background.settle(faults.crashed(world, 0)), OPERATOR, 2):
        yield Step("", f"db1 crashes, and the operator {outcome[0]}", outcome[1])


def crash_after_fence_is_recorded(world: World) -> Iterator[Step]:
    """Crash the source when a promotion by hand has recorded that the source was writable."""
    for step in faults.operators_promotion(world):
        if outcome := promotions.take_step(step.world, OPERATOR):
            text = f"{step.text} and {outcome[0]}, and db1 crashes"
            yield Step("", text, faults.crashed(outcome[1], 0))


def crash_after_filter(world: World) -> Iterator[Step]:
    """Crash the source when the preferred candidate has a filter, or has had one."""
    for step in faults.replication_filter(world):
        after = faults.crashed(background.settle(step.world), 0)
        yield Step("", f"{step.text}, and db1 crashes", after)


def first_crash(world: World) -> Iterator[Step]:
    if relay.source_of(world) == 0 and world.servers[0].is_up:
        yield Step("", "db1 crashes", faults.crashed(world, 0))


def lost_memory(world: World) -> Iterator[Step]:
    """Kill the first guard together with its files, alone or in an outage of the relay."""
    outages = *faults.relay_outage(world), *faults.outage_with_exit(world)
    for text, before in (("", world), *((f"{each.text}, and ", each.world) for each in outages)):
        for death in faults.guard_death(before):
            after = death.world.with_agent(world.guards[0], testimony=SemiSyncEvidence())
            yield Step("", f"{text}{death.text} with its files", after)


def refused_logins(world: World) -> Iterator[Step]:
    source = relay.source_of(world)
    for guard in world.guards:
        world = world.with_agent(guard, unreachable=world.agents[guard].unreachable | {source})
    yield Step("", f"no guard can log in at {NAMES[source]}", world)
