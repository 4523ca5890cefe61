"""Performs a promotion in the model, one step at a time, as `promotion.runner` does."""

import json
from contextlib import suppress
from functools import cache
from typing import Any

from kingbus.admin.api.errors import ConflictError
from kingbus.failover.node import promotion_record
from kingbus.failover.node.models import AdvancePromotion, BeginPromotion
from kingbus.failover.promotion.observations import (
    PromotionObservations,
    PromotionStepKind,
    semi_sync_settings_for_candidate,
)
from kingbus.failover.shared import observations, statements
from kingbus.failover.shared.observations import OldSourceReachability, SettingsBeforeFence
from kingbus.relay.state.choice import REASON_FAILOVER, build_record_for_new_source
from kingbus.relay.state.instances import record_roles_after_source_change
from kingbus.relay.state.promotion import PROMOTION_BEGUN, PROMOTION_CALLED_OFF, PROMOTION_CALLING_OFF, PROMOTION_DONE
from tests.failover_search import background, mysql, relay, scenes, sightings
from tests.failover_search.world import ADDRESSES, NAMES, NOW, OPERATOR, RELAY, Run, World

Outcome = tuple[str, World]
"""What an agent has done, and the world afterwards."""


def start(world: World, agent: int, candidate: int) -> Outcome | None:
    """Start a promotion, and take its first step; None if another one holds the lock."""
    if world.is_locked(candidate):
        return None
    world = world.with_agent(agent, run=Run(candidate))
    if not world.reaches(agent, candidate):
        return give_up(world, agent, f"{NAMES[candidate]} does not answer")
    return take_step(world, agent) or (f"waits to promote {NAMES[candidate]}", world)


def take_step(world: World, agent: int) -> Outcome | None:
    """Take the next step of the agent's promotion; None if the promotion has to wait."""
    run, last = _run_of(world, agent), relay.promotion_in(world.record)
    if run.record is not None:
        is_called_off = last is None or last.id != run.record.id or last.state == PROMOTION_CALLED_OFF
        if is_called_off or (last is not None and last.state == PROMOTION_DONE):
            return "finds its promotion ended", _ended(world, agent, has_failed=is_called_off)
        if run.is_calling_off:
            return "ends the call-off", _ended(restore(world, agent), agent, has_failed=True)
        if last is not None and last.state == PROMOTION_CALLING_OFF:
            return give_up(world, agent, "the promotion was called off")
    if not world.reaches(agent, run.candidate):
        return None
    if run.has_restarted:
        return give_up(world, agent, "it has restarted")
    former = ADDRESSES.index(run.former or relay.state_for(world, run.candidate).old_source_address)
    world = sightings.report(world, run.candidate)
    is_back = former == relay.source_of(world) and world.reaches(agent, former)
    is_doubted = agent != OPERATOR or (
        world.scenario.has_sightings and observations.has_started_read_only(relay.facts(world, former))
    )
    if sights_old := is_back and is_doubted:
        world = sightings.report(world, former)
    sight = scenes.Sight(
        relay.without_guards_notes(relay.view_key(world)),
        mysql.held_by(world.transactions, RELAY),
        relay.appearance(world, run.candidate),
        relay.comparison(world, run.candidate),
        former,
        relay.appearance(world, former)
        if world.reaches(agent, former) and not world.servers[former].is_stuck
        else None,
        old_start=relay.entries(world.record)[former].started,
        is_old_heard=world.relay_reaches(former) and world.servers[former].damage != "hung",
        is_old_locked=world.is_locked(former),
        by_guard=agent != OPERATOR,
        suspect=sightings.suspect(world, run.candidate),
        is_old_suspect=sights_old and bool(sightings.suspect(world, former)),
    )
    observed, run, kind = scenes.decide(sight, run)
    world = world.with_agent(agent, run=run)
    if isinstance(kind, str):
        return give_up(world, agent, kind)
    try:
        if run.record is None:
            return f"begins to promote {NAMES[run.candidate]}", _begin(world, agent, observed)
        return _unless_hanging(world, agent, _perform(world, agent, kind, observed))
    except ConflictError as error:
        return give_up(world, agent, str(error))


def _unless_hanging(before: World, agent: int, outcome: Outcome | None) -> Outcome | None:
    """Give a stuck candidate up at its first change, which takes effect when it wakes."""
    number = _run_of(before, agent).candidate
    server = before.servers[number]
    if outcome is None or not server.is_stuck or outcome[1].servers[number] == server:
        return outcome
    hanging = before.with_server(number, wakes_as=server.wakes_as or outcome[1].servers[number])
    return give_up(hanging, agent, f"it hangs when it {outcome[0]}")


def give_up(world: World, agent: int, why: str) -> Outcome:
    """End a promotion that has failed, and begin to call it off if that is still possible."""
    run = _run_of(world, agent)
    text = f"gives up promoting {NAMES[run.candidate]}: {why}"
    if run.record is not None:
        with suppress(ConflictError):
            calling_off = world.with_agent(agent, run=Run(run.candidate, run.record, is_calling_off=True))
            return text, advance(calling_off, PROMOTION_CALLING_OFF, promotion=run.record.id)
    return text, _ended(world, agent, has_failed=True)


def advance(world: World, state: str, *, promotion: int = 0, **more: Any) -> World:
    promotion = promotion or relay.parsed(world.record).promotion.id
    request = _advancing(json.dumps({"id": promotion, "state": state, **more}))
    return relay.amend(world, lambda choice: promotion_record.advance(choice, request, now=NOW))


_advancing = cache(AdvancePromotion.model_validate_json)
_beginning = cache(BeginPromotion)


def restore(world: World, agent: int) -> World:
    """Undo the promotion at the servers that answer, as `promotion.call_off` does."""
    record = relay.promotion_in(world.record)
    assert record is not None
    candidate = ADDRESSES.index(record.candidate)
    for before in record.fenced:
        server = ADDRESSES.index(before.address)
        is_left = relay.has_lost_commits(world) or world.servers[server].damage == "stranger"
        facts, state = relay.facts(world, server), relay.state_for(world, candidate)
        is_left = is_left or observations.would_write_without_semi_sync(state, before, facts)
        if world.reaches(agent, server) and observations.has_started_read_only(facts):
            world = sightings.report(world, server)
            is_left = is_left or bool(sightings.suspect(world, server))
        if world.reaches(agent, server) and not is_left:
            world = mysql.execute(world, server, statements.restore_read_only_settings_sql(facts, before))
            if "read_only" not in before.were_on:
                world = relay.edit(world, server, awaits_opening=False)
    is_on = mysql.SEMI_SYNC in world.servers[candidate].on
    if world.reaches(agent, candidate) and not world.servers[candidate].is_stuck and is_on and not record.had_semi_sync:
        sql = statements.disable_semi_sync_statements(relay.facts(world, candidate))
        world = mysql.execute(world, candidate, sql)
    return advance(world, PROMOTION_CALLED_OFF)


def _run_of(world: World, agent: int) -> Run:
    run = world.agents[agent].run
    assert run is not None
    return run


def _ended(world: World, agent: int, *, has_failed: bool) -> World:
    failed = world.agents[agent].failed
    if has_failed and agent != OPERATOR:
        failed |= {ADDRESSES[_run_of(world, agent).candidate]}
    return world.with_agent(agent, run=None, failed=failed)


def _begin(world: World, agent: int, observed: PromotionObservations) -> World:
    run, choice = _run_of(world, agent), relay.parsed(world.record)
    is_silent = observed.old.state is None if observed.abandons else observed.old.reach is OldSourceReachability.LOST
    request = _beginning(
        candidate=observed.new.address,
        replaces=observed.relay.source,
        by_guard=observed.by_guard,
        is_lost=is_silent and not observed.relay.is_changed,
        had_semi_sync=mysql.SEMI_SYNC in world.servers[run.candidate].on,
        abandons=choice.promotion.id if observed.abandons else 0,
    )
    is_gone = relay.reach(world) in relay.LOST
    is_lost = promotion_record.needs_source_probe(choice, request) and is_gone
    config = relay.CONFIGS[world.asks_for_semi_sync]
    world = relay.amend(
        world,
        lambda each: promotion_record.begin_promotion(
            each, config, request, is_lost=is_lost or observed.abandons, now=NOW
        ),
    )
    return world.with_agent(agent, run=run._replace(record=relay.promotion_in(world.record)))


def _perform(world: World, agent: int, kind: PromotionStepKind, observed: PromotionObservations) -> Outcome | None:
    run, new = _run_of(world, agent), observed.new
    candidate = run.candidate
    if kind in {
        PromotionStepKind.START,
        PromotionStepKind.SEMI_SYNC,
    }:  # `next_promotion_step` asks about no other finished step
        world = world.with_agent(agent, run=run._replace(done=run.done | {kind}))
    match kind:
        case PromotionStepKind.WAIT:
            return None
        case PromotionStepKind.FENCE:
            return _fence(world, agent, observed)
        case PromotionStepKind.CHANGE if agent != OPERATOR and not background.may_switch(world, agent):
            return "suspends its promotion", _ended(world, agent, has_failed=False)
        case PromotionStepKind.CHANGE:
            return _change(world, candidate, observed)
        case PromotionStepKind.START | PromotionStepKind.ATTACH:
            world = world.with_server(candidate, channel="running", is_kept_stopped=False)
        case PromotionStepKind.RELEASE:
            world = mysql.execute(world, candidate, statements.disable_semi_sync_statements(new))
        case PromotionStepKind.SEMI_SYNC:
            required = semi_sync_settings_for_candidate(observed)
            assert required is not None and new.semi_sync is not None
            fitting = statements.choose_new_source_semi_sync_settings(
                required, new.semi_sync, is_pulled_from=observed.relay.is_changed
            )
            world = mysql.execute(world, candidate, statements.enable_semi_sync_statements(new, fitting))
        case PromotionStepKind.DETACH if world.servers[candidate].damage == "hanging":
            return give_up(world, agent, "STOP REPLICA hangs")
        case PromotionStepKind.DETACH:
            world = world.with_server(candidate, channel="", lags=False, is_kept_stopped=False)
        case PromotionStepKind.OPEN:
            world = mysql.execute(world, candidate, statements.make_writable_statements(new))
        case PromotionStepKind.DONE:
            world = advance(_ended(world, agent, has_failed=False), PROMOTION_DONE)
            world = relay.edit(world, candidate, started=new.started)
        case _:
            raise AssertionError(f"the model does not know the step {kind.name}")
    return f"takes the step {kind.name} at {NAMES[candidate]}", world


def _fence(world: World, agent: int, observed: PromotionObservations) -> Outcome | None:
    run, old = _run_of(world, agent), observed.old.state
    assert old is not None and run.record is not None
    server = ADDRESSES.index(old.address)
    entry = relay.entries(world.record)[server]
    if old.address == observed.relay.source and not observations.is_read_only_by_operator(entry, old):
        world = relay.edit(world, server, awaits_opening=True)
    if all(each.address != old.address for each in run.record.fenced):
        before = SettingsBeforeFence.from_server_facts(old)
        were_on = sorted(before.were_on)
        fenced = {"address": old.address, "were_on": were_on, "persisted": before.persisted}
        world = advance(world, run.record.state, fenced=fenced)
        return f"records that it will fence {NAMES[server]}", world
    kills = observed.relay.is_changed or observed.is_cut_off
    if mysql.has_waiting_commit(world, server) and not kills:
        return None
    world = world.with_agent(agent, run=run._replace(is_locked=world.scenario.is_mariadb))
    return f"fences {NAMES[server]}", mysql.fence(world, server)


def _change(world: World, candidate: int, observed: PromotionObservations) -> Outcome | None:
    """Change the relay's source, unless the relay sees that the old source has more."""
    before, source = relay.parsed(world.record), relay.source_of(world)
    assert before.promotion.state == PROMOTION_BEGUN
    if relay.reach(world) != "lost" and world.only_at(source, RELAY):
        return None
    choice = build_record_for_new_source(
        before,
        observed.relay.executed,
        address=observed.new.address,
        server_uuid=observed.new.uuid,
        reason=REASON_FAILOVER,
    )
    choice.is_replica = True
    record_roles_after_source_change(before, choice)
    world = relay.store(world, choice)._replace(is_pulling=False)
    if world.servers[candidate].lacks_rows or world.servers[candidate].has_filter:
        world = world._replace(has_chosen_incomplete=True)
    world = world.with_server(source, is_kept_read_only=False)
    return f"changes the relay's source to {NAMES[candidate]}", world
