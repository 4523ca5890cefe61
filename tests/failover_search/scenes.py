"""Builds the `PromotionObservations`, and asks the real `next_promotion_step` about them."""

from dataclasses import replace
from functools import cache
from typing import NamedTuple

from kingbus.failover.promotion.observations import (
    PromotionObservations,
    PromotionStepKind,
    has_old_source_lost_its_data,
    may_have_lacked_semi_sync,
)
from kingbus.failover.promotion.steps import next_promotion_step
from kingbus.failover.shared.observations import OldSourceReachability, OldSourceState, PromotionError
from kingbus.relay.state.promotion import OPEN, PROMOTION_SOURCE_SWITCHED
from tests.failover_search import mysql, relay
from tests.failover_search.world import ADDRESSES, Run


class Sight(NamedTuple):
    """All of the world that a promotion can see. `old` is None if the old source is silent."""

    view: relay.ViewKey
    relayed: mysql.Gtids
    new: mysql.Appearance
    comparison: relay.Comparison
    former: int
    old: mysql.Appearance | None
    old_start: int
    is_old_heard: bool
    is_old_locked: bool
    by_guard: bool
    suspect: str
    is_old_suspect: bool


@cache
def decide(sight: Sight, run: Run) -> tuple[PromotionObservations, Run, PromotionStepKind | str]:
    """Return the scene, what the run now remembers, and its next step or its reason to give up."""
    observed, run = _observe(sight, run)
    if not observed.relay.is_changed and observed.relay.old_source_address != run.former:
        return observed, run, "the relay has changed its source meanwhile"
    try:
        return observed, run, next_promotion_step(observed).kind
    except PromotionError as error:
        return observed, run, str(error)


def _observe(sight: Sight, run: Run) -> tuple[PromotionObservations, Run]:
    """Follow `Promotion._observe`."""
    state = relay.state_of(sight.view, run.candidate, sight.relayed, is_mariadb=sight.new.is_mariadb)
    old, last = _old_source(sight), state.promotion
    run = run._replace(
        record=run.record and last, former=old.address, is_locked=run.is_locked and old.state is not None
    )
    if run.record is not None:
        is_cut_off = run.record.is_cut_off
    else:
        is_own = last and last.state in OPEN and last.candidate == ADDRESSES[run.candidate]
        is_cut_off = sight.by_guard or bool(last and is_own and last.is_cut_off)
        if last and last.state == PROMOTION_SOURCE_SWITCHED and not state.is_changed:
            is_open = old.state and old.state.is_writable and not old.state.links
            is_free = old.state is not None and not sight.is_old_locked
            run = run._replace(abandons=not is_open and (sight.by_guard or is_free))
    if old.state is not None and is_cut_off and has_old_source_lost_its_data(state, old.state):
        old = OldSourceState(reach=OldSourceReachability.GONE, address=old.address)
    if old.state is not None and run.was_unprotected is None:
        was = may_have_lacked_semi_sync(old.state, verified_start=sight.old_start or None, by_guard=sight.by_guard)
        run = run._replace(was_unprotected=was)
    observed = PromotionObservations(
        relay=state,
        verdict=relay.judgement_of(sight.comparison),
        old=replace(old, holds_global_read_lock=True) if run.is_locked else old,
        new=mysql.facts_of(sight.new),
        done=frozenset((kind, "") for kind in run.done),
        is_cut_off=is_cut_off,
        by_guard=sight.by_guard,
        candidate_row_loss_reason=sight.suspect,
        may_old_source_lack_rows=sight.is_old_suspect,
        abandons=run.abandons,
        may_have_lacked_semi_sync=bool(run.was_unprotected),
    )
    return observed, run


def _old_source(sight: Sight) -> OldSourceState:
    address = ADDRESSES[sight.former]
    if sight.old is None:
        return OldSourceState(
            reach=OldSourceReachability.HIDDEN if sight.is_old_heard else OldSourceReachability.LOST, address=address
        )
    if sight.old.server.damage == "stranger":
        return OldSourceState(reach=OldSourceReachability.GONE, address=address)
    return OldSourceState(reach=OldSourceReachability.ANSWERS, address=address, state=mysql.facts_of(sight.old))
