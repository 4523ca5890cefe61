"""Asks the real rules what a guard does next, and performs that in the model."""

from collections.abc import Iterator
from dataclasses import fields, replace
from functools import cache
from typing import Any

from kingbus.failover.fitness import assess_promotion_fitness
from kingbus.failover.guard.rule import Action, GuardAction
from kingbus.failover.guard.witness import CommitSafety
from kingbus.failover.shared import statements
from kingbus.mysql.servers.semi_sync import LOSSLESS_SEMI_SYNC_SETTINGS
from kingbus.relay.source.choice.ranking import PromotionAssessment
from kingbus.relay.source.monitor.safety import note_unsafe
from kingbus.relay.state.failover_obstacles import describe_obstacle, unknown_safety_obstacle, unsafe_commits_obstacle
from kingbus.relay.state.instances import ROLE_REPLICA, DatabaseInstance, record_former_source_rejoined
from kingbus.relay.state.promotion import (
    PROMOTION_BEGUN,
    PROMOTION_CALLING_OFF,
    get_last_failover_time,
    get_unfinished_promotion,
)
from tests.failover_search import background, channels, mysql, promotions, relay, sightings
from tests.failover_search.promotions import Outcome
from tests.failover_search.world import (
    ADDRESSES,
    NAMES,
    NOW,
    OURS,
    RELAY,
    SERVERS,
    THIS_START,
    Rules,
    Scenario,
    Step,
    World,
    agent_name,
)

_Sights = tuple[tuple[mysql.Appearance, relay.Comparison] | None, ...]


def steps(world: World, guard: int) -> Iterator[Step]:
    """Yield the next step of each of the guard's threads. A promotion stops the other threads."""
    agent, name = world.agents[guard], agent_name(guard)
    if not (agent.is_awake and world.is_relay_up):
        return
    if doubt := background.doubt(world, agent.testimony):
        yield Step(f"{name} as a witness", f"{name} reports: {doubt}", _tell(world, guard, doubt))
    if agent.run is not None:
        if outcome := promotions.take_step(world, guard):
            yield Step(name, f"{name} {outcome[0]}", outcome[1])
        return
    key, sights = relay.view_key(world), look_around(world, guard)
    if not doubt:
        knowledge = background.knowledge(world, agent.testimony)
        action = _decide(world.scenario, key, sights, agent.failed, knowledge)
        if outcome := _act(world, guard, action):
            yield Step(name, f"{name} {outcome[0]}", _noting_haste(world, action.action, outcome[1]))
    for server, sight in enumerate(sights):
        is_lost = key[2] in relay.LOST and not key[3]
        if sight is None or world.servers[server].is_stuck or (is_lost and server == relay.source_of(world)):
            continue
        actor, seen = f"{name} at {NAMES[server]}", sightings.report(world, server)
        if seen is not world:
            yield Step(actor, f"{name} looks at {NAMES[server]}", seen)
        # As in `guard.watcher`, the view is older than the relay's answer to the look.
        do = _tend(world.scenario.rules, key, sight[0], sightings.suspect(seen, server))
        if do is not GuardAction.WATCH and (do is GuardAction.NOTE_START or not world.is_locked(server)):
            text = f"{name} takes the step {do.name} at {NAMES[server]}"
            yield Step(actor, text, _noting_haste(world, do, _perform(seen, server, do)))


def _noting_haste(before: World, do: GuardAction, after: World) -> World:
    is_paused = relay.parsed(before.record).maintenance_until
    is_change = do not in {GuardAction.NOTE_START, GuardAction.NOTE_WIPE}
    is_failover = do is GuardAction.PROMOTE and get_unfinished_promotion(relay.parsed(before.record)) is None
    is_hasty = (is_paused and is_change) or (is_failover and must_wait(before))
    return after._replace(was_hasty=True) if is_hasty else after


def must_wait(world: World) -> bool:
    """Tell whether the guards' patience or cool-down lasts. In the model, neither ever ends."""
    is_patient = world.scenario.is_patient and not relay.has_lost_commits(world)
    return is_patient or bool(world.scenario.cool_down and get_last_failover_time(relay.parsed(world.record)))


def note_replicas_starts(world: World) -> World:
    """Take the step NOTE_START at replicas at once, since its moment changes nothing."""
    for server, entry in enumerate(relay.entries(world.record)):
        if entry.started == THIS_START or entry.role != ROLE_REPLICA or not world.is_relay_up:
            continue
        idle = (each for each in world.guards if world.agents[each].is_awake and not world.agents[each].run)
        is_reached = any(world.reaches(guard, server) for guard in idle)
        if is_reached and sightings.report(world, server) == world:
            key, seen = relay.view_key(world), relay.appearance(world, server)
            do = _tend(world.scenario.rules, key, seen, entry.suspect)
            world = _perform(world, server, do) if do is GuardAction.NOTE_START else world
    return world


def _tell(world: World, guard: int, doubt: str) -> World:
    if world.asks_for_semi_sync:
        world = relay.amend(world, lambda choice: note_unsafe(choice, doubt))
    return world.with_agent(guard, testimony=world.agents[guard].testimony.reset_as_safe(NOW))


def look_around(world: World, guard: int) -> _Sights:
    return tuple(
        (relay.appearance(world, each), relay.comparison(world, each)) if world.reaches(guard, each) else None
        for each in SERVERS
    )


def own_view(key: relay.ViewKey, knowledge: tuple[CommitSafety, str]) -> Any:
    """Add the guard's own obstacle to the leader's answer, as `guard.runner` does."""
    view = relay.view_of(key)
    safety, reason = knowledge
    if view["obstacle"] or not reason:
        return view
    build = unknown_safety_obstacle if safety is CommitSafety.UNKNOWN else unsafe_commits_obstacle
    return {**view, **describe_obstacle(build(reason))}


def judge_all(key: relay.ViewKey, sights: _Sights) -> list[PromotionAssessment]:
    return [
        _judge(_entry_key(key[0], sight[0].number), *sight)
        if sight
        else PromotionAssessment(address=address, verdict="unreachable")
        for address, sight in zip(ADDRESSES, sights, strict=True)
    ]


@cache
def _decide(
    scenario: Scenario, key: relay.ViewKey, sights: _Sights, failed: frozenset[str], knowledge: tuple[CommitSafety, str]
) -> Action:
    action: Action = scenario.rules.decide(
        own_view(key, knowledge),
        judge_all(key, sights),
        cool_down=scenario.cool_down,
        is_patient=scenario.is_patient,
        failed=failed,
    )
    return action


@cache
def _entry_key(record: bytes, server: int) -> tuple[tuple[str, Any], ...]:
    """Turn an entry into a cache's key. Its only unhashable field is empty in the model."""
    entry = relay.entries(record)[server]
    return tuple((e.name, getattr(entry, e.name)) for e in fields(entry) if e.name != "tls")


@cache
def _judge(
    entry_key: tuple[tuple[str, Any], ...], seen: mysql.Appearance, compared: relay.Comparison
) -> PromotionAssessment:
    entry = DatabaseInstance(**dict(entry_key))
    return assess_promotion_fitness(entry, mysql.facts_of(seen), relay.judgement_of(compared), ours=OURS)


@cache
def _tend(rules: Rules, key: relay.ViewKey, seen: mysql.Appearance, suspect: str) -> GuardAction:
    entry = replace(relay.entries(key[0])[seen.number], suspect=suspect)
    facts, before = mysql.facts_of(seen), mysql.facts_before(seen)
    do: GuardAction = rules.tend(relay.view_of(key), entry, facts, OURS, before)
    return do


def _act(world: World, guard: int, action: Action) -> Outcome | None:
    if action.action is GuardAction.PROMOTE:
        return promotions.start(world, guard, ADDRESSES.index(action.candidate_address))
    record = relay.promotion_in(world.record)
    if action.action is not GuardAction.CALL_OFF or record is None:
        return None
    if record.state == PROMOTION_CALLING_OFF:
        return "ends the call-off", promotions.restore(world, guard)
    candidate = ADDRESSES.index(record.candidate)
    is_reached = world.reaches(guard, candidate)
    may_be_at_work = world.is_locked(candidate) if is_reached else world.relay_reaches(candidate)
    if record.state != PROMOTION_BEGUN or may_be_at_work:
        return None
    return "calls the promotion off", promotions.advance(world, PROMOTION_CALLING_OFF)


def _perform(world: World, server: int, do: GuardAction) -> World:
    facts = relay.facts(world, server)
    match do:
        case GuardAction.NOTE_START:
            return relay.edit(world, server, started=facts.started)
        case GuardAction.NOTE_WIPE:
            return relay.edit(world, server, is_wiped=True)
        case GuardAction.PROTECT:
            world = world.with_server(server, on=world.servers[server].on - {mysql.NO_PLUGIN})
            facts = relay.facts(world, server)
            return mysql.execute(
                world, server, statements.enable_semi_sync_statements(facts, LOSSLESS_SEMI_SYNC_SETTINGS)
            )
        case GuardAction.OPEN:
            return mysql.execute(world, server, statements.make_writable_statements(facts))
        case GuardAction.FENCE:
            return mysql.fence(world, server)
        case GuardAction.MOVE:
            return channels.move(world, server)
        case GuardAction.SHORTEN_TIMEOUT:
            return channels.shorten_timeout(world, server)
        case _:
            return rejoin(world, server, rewinds=relay.entries(world.record)[server].awaits_rejoin)


def rejoin(world: World, server: int, *, rewinds: bool) -> World:
    """Make a server a read-only replica, as `rejoin.runner` does."""
    own = world.only_at(server, RELAY)
    if server == relay.source_of(world) or (own and not rewinds):
        return world
    world = sightings.report(mysql.fence(world, server), server)
    if not world.relay_reaches(server):
        return world
    # A confirmed transaction stays without a holder, so that the invariant sees the loss.
    kept = {
        each._replace(holders=each.holders - {server}) if RELAY not in each.holders else each
        for each in world.transactions
    }
    transactions = frozenset(each for each in kept if each.holders or each.outcome == "confirmed")
    facts = relay.facts(world, server)
    world = world._replace(transactions=transactions)
    world = mysql.execute(world, server, statements.disable_semi_sync_statements(facts))
    damage = world.servers[server].damage
    world = world.with_server(server, channel="running", damage="" if damage == "rolled-back" else damage)
    world = relay.edit(world, server, identity=facts.uuid, role=ROLE_REPLICA, started=facts.started)
    return relay.amend(world, lambda choice: record_former_source_rejoined(choice, facts.uuid))
