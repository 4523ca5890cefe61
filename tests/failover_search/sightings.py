"""Reports what somebody sees of a server's rows, and lets the real record judge that.

Only scenarios with `has_sightings` do this. Elsewhere no server could become suspect by it.
"""

from collections.abc import Iterator
from dataclasses import replace
from functools import cache

from kingbus.base.pb.command_pb2 import SourceChoice
from kingbus.base.texts import format_source_reseeded_command
from kingbus.failover.node.suspect_advice import Completeness, possible_row_loss_problem
from kingbus.failover.shared.relay import build_server_observation
from kingbus.mysql.servers.facts import ShutdownKind
from kingbus.relay.state import suspects
from tests.failover_search import mysql, relay
from tests.failover_search.world import EARLIER_START, NAMES, OTHER_START, OURS, SERVERS, Rules, Step, World


def report(world: World, server: int) -> World:
    """Tell the relay what a server shows now, as `procedures.shared.sightings` does."""
    if not world.scenario.has_sightings:
        return world
    record = _noted(world.scenario.rules, world.record, relay.appearance(world, server))
    seen = world.servers[server]
    lacks_rows = seen.lacks_rows or (seen.has_filter and bool(seen.channel))
    world = world._replace(record=record)
    return world.with_server(server, lacks_rows=lacks_rows, has_unseen_crash=False)


@cache
def _noted(rules: Rules, record: bytes, seen: mysql.Appearance) -> bytes:
    sighting = build_server_observation(mysql.facts_of(seen), OURS)
    if suspects.needs_check_for_crash(suspects.find_server_record(relay.parsed(record), sighting.identity), sighting):
        shutdown: ShutdownKind = "crash" if seen.server.has_unseen_crash else "orderly"
        sighting = replace(sighting, shutdown=shutdown)
    return rules.note_sighting(record, sighting)


def suspect(world: World, server: int) -> str:
    """Say why the record calls a server suspect; "" if it does not."""
    return relay.entries(world.record)[server].suspect


def before_restart(world: World, server: int) -> World:
    """Turn the start at which a server was last sighted into an earlier one.

    Call this before the entry's start is changed, so that two different starts stay different.
    """
    if not world.scenario.has_sightings:
        return world
    entry = relay.entries(world.record)[server]

    def change(choice: SourceChoice) -> None:
        record = suspects.find_server_record(choice, entry.identity)
        record.started = EARLIER_START if record.started == entry.started else OTHER_START

    return relay.amend(world, change)


def by_the_relay(world: World) -> Iterator[Step]:
    """Let the leader sight a server. Nothing may depend on that, as it may lack the privileges."""
    for server in SERVERS:
        if world.scenario.has_sightings and world.relay_reaches(server):
            yield Step("", f"the relay looks at {NAMES[server]}", report(world, server))


def reseeded(world: World, *, only_as_advised: bool = False) -> Iterator[Step]:
    """Run `source reseeded` for a suspect server, whose rows are the right ones from then on.

    With `only_as_advised`, do that only where the status names it as the next step.
    """
    if not (world.scenario.has_sightings and world.is_relay_up):
        return
    entries = relay.entries(world.record)
    # Offer every server, because the invariants must hold whichever the operator chooses.
    complete = {each.address: Completeness.COMPLETE for each in entries}
    for server, entry in enumerate(entries):
        problem = possible_row_loss_problem(entry, entries, complete)
        if problem is None or not world.servers[server].is_up:
            continue
        if not only_as_advised or problem.action == format_source_reseeded_command(entry.identity):
            after = relay.amend(world, lambda choice, e=entry: suspects.clear_suspect_mark(choice, e.identity))
            after = after.with_server(server, lacks_rows=world.servers[server].has_unseen_crash)
            text = f"the operator runs `source reseeded` for {NAMES[server]}"
            yield Step("the choice of a suspect server", text, after)
