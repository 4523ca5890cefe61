"""Asks the real code whether the status says ready, and tries what that promises.

From each such state the source is killed, and also restarted. One order of the following steps is played, in which no
operator helps and no other fault ends.
"""

from functools import cache
from typing import Final

from kingbus.failover.guard.readiness import Login
from kingbus.failover.node.models import GuardReport
from kingbus.failover.node.readiness import combine_reports
from kingbus.relay.source.reach.contact import SourceContact
from kingbus.relay.state.failover_obstacles import FailoverObstacle, describe_obstacle, read_obstacle
from kingbus.relay.state.promotion import get_unfinished_promotion
from tests.failover_search import background, faults, guards, model, mysql, relay, sightings
from tests.failover_search.world import ADDRESSES, SERVERS, World

_ends_well: dict[World, bool] = {}


def is_ready(world: World) -> bool:
    """Tell whether the status says ready while the source lives, and no guard is just reporting the exit."""
    if any(each.is_awake and (each.testimony.seen or each.testimony.is_stuck) for each in world.agents):
        return False
    is_up = world.is_relay_up and world.servers[relay.source_of(world)].is_up
    return is_up and bool(assess(world)[0])


def assess(world: World) -> tuple[str, FailoverObstacle | None]:
    """Return the candidate that the status names and None, or "" and the obstacle."""
    view = relay.view_of(relay.view_key(world))
    record = get_unfinished_promotion(relay.parsed(world.record))
    contact = SourceContact(
        promoting=record.candidate if record else "", is_pulling=world.is_pulling, is_lost=view["reach"] == "lost"
    )
    running, own = [each for each in world.guards if world.agents[each].is_awake], read_obstacle(view)
    if running and (obstacle := own or contact.obstacle(view["source"])):
        return "", obstacle  # saves the time for the reports
    return combine_reports(view["source"], [_report(world, each) for each in running], contact, obstacle=own)


def _report(world: World, guard: int) -> GuardReport:
    source = relay.source_of(world)
    # As in `guard.watcher`, the poll that finds a replica fit has also reported its restart.
    for server in SERVERS:
        if server != source and world.reaches(guard, server):
            world = sightings.report(world, server)
    key = relay.view_key(world)
    is_admitted = world.reaches(guard, source)
    found = world.scenario.assess_readiness(
        guards.own_view(key, background.knowledge(world, world.agents[guard].testimony)),
        guards.judge_all(key, guards.look_around(world, guard)),
        Login(facts=relay.facts(world, source)) if is_admitted else Login(error="refused"),
        cool_down=world.scenario.cool_down,
    )
    return _report_of(ADDRESSES[source], *found)


@cache
def _report_of(source: str, candidate: str, obstacle: FailoverObstacle | None) -> GuardReport:
    return GuardReport(name="guard", source=source, candidate=candidate, **describe_obstacle(obstacle))


def _ends_with_a_primary(world: World | None) -> bool:
    path = set()
    while not (world is None or world in path or world in _ends_well):
        if world.is_pulling and mysql.is_writable(world.servers[relay.source_of(world)]):
            _ends_well[world] = True
        else:
            path.add(world)
            world = model.unaided_step(world)
    is_well = world is not None and _ends_well.get(world, False)
    _ends_well.update(dict.fromkeys(path, is_well))
    return is_well


def _killed(world: World) -> World:
    return background.settle(faults.crashed(world, relay.source_of(world)))


def ready_means_that_a_kill_of_the_source_ends_with_a_primary(world: World) -> bool:
    """Check the failover.

    In the model, patience never ends, and nothing shows beforehand that a statement will hang.
    """
    is_exempt = world.scenario.is_patient or any(e.damage in {"hanging", "stuck"} for e in world.servers)
    return is_exempt or _ends_with_a_primary(_killed(world))


def ready_means_that_a_restart_of_the_source_ends_with_a_primary(world: World) -> bool:
    """Check the reopening, except of a source that is lost already and is about to be replaced.

    If that source restarts while it is cut off, nobody can tell what it has confirmed since.
    """
    if relay.reach(world) in {"lost", relay.HUNG}:
        return True
    source, world = relay.source_of(world), _killed(world)
    server = mysql.started(world.servers[source], world.scenario.option_file)
    world = background.settle(world.with_server(source, server))
    return _ends_with_a_primary(world)


WHEN_READY: Final = (
    ready_means_that_a_kill_of_the_source_ends_with_a_primary,
    ready_means_that_a_restart_of_the_source_ends_with_a_primary,
)
