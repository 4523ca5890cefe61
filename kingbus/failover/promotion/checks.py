"""The safety checks for promoting a replica to source. They do no I/O, and run before every step of a promotion,
including the first.
"""

from collections.abc import Iterator
from typing import Final

from kingbus.base.errors import UnacceptedRiskError
from kingbus.base.texts import quote_shell_word
from kingbus.failover.fitness import (
    PromotionObstacleKind,
    assess_promotion_fitness,
    channel_connects_to,
    log_updates_off_obstacle,
)
from kingbus.failover.promotion.observations import (
    PromotionObservations,
    can_skip_fencing_old_source,
    is_candidate_already_promoted,
    is_old_source_fenced,
    list_channels_of_unclear_origin,
    list_channels_to_server,
    list_relay_or_source_channels,
    old_source_address_and_uuid,
    semi_sync_settings_for_candidate,
)
from kingbus.failover.shared import rights
from kingbus.failover.shared.observations import OldSourceReachability, PromotionError, has_started_read_only
from kingbus.mysql.protocol.providers import Hosting
from kingbus.mysql.servers.privileges import SEE_REPLICATION
from kingbus.relay.source.choice.ranking import CAUGHT_UP_LAG_SECONDS_MAX
from kingbus.relay.state.instances import DatabaseInstance
from kingbus.relay.state.promotion import PROMOTION_BEGUN, PROMOTION_SOURCE_SWITCHED

_FETCH_COMMITS: Final = "bring the old source or its disk back, so that the relay can fetch the missing commits"
_UNREACHABLE_SOURCE_HINT: Final = (
    "make the login work there, or kill it (kill -9, or power off; an orderly shutdown would "
    "confirm commits that wait for semi-sync); --accept-loss leaves it as it is"
)


def check(observed: PromotionObservations) -> None:
    """Raise PromotionError if continuing to promote the replica would be unsafe, for example because the old source
    cannot be made read-only or commits would be lost.
    """
    old, relay = observed.old, observed.relay
    if relay.status == "running" and not relay.is_changed and observed.new.uuid == (relay.former_source_uuid or None):
        raise PromotionError(
            f"{observed.new.address} leads to the present source {relay.old_source_address}, as a proxy's address does",
            hint="name a replica with its port, as `kingbus instance list` shows it",
        )
    _reject_provider_source(observed)
    require_candidate_promotable(observed)
    # An earlier promotion may have switched the relay to a server that it then failed to make writable. Give up that
    # server only if this replica has nearly caught up.
    is_given_up = observed.abandons and (observed.verdict.seconds_behind or 0) <= CAUGHT_UP_LAG_SECONDS_MAX
    is_back = relay.status == "running" and not (relay.is_changed or is_given_up)
    # Abort an automatic failover if the old source is reachable again, even if it is read-only. The guard makes that
    # server writable quickly, whereas the replica may need minutes to catch up.
    if observed.by_guard and is_back and old.state is not None and not _must_old_source_stay_read_only(observed):
        raise PromotionError(f"the relay reaches {relay.source} again, so the automatic failover is no longer needed")
    if _would_read_only_hide_source_crash(observed):
        raise PromotionError(
            f"the old source {old.address} has restarted during the promotion, and is suspect: it "
            "may have lost rows in a crash",
            hint="repeat the command",
        )
    for replaced in (old, *observed.upstreams):
        if replaced.state is not None:
            rights.check(
                replaced.state,
                SEE_REPLICATION if is_old_source_fenced(observed, replaced) else rights.SET_READ_ONLY_PRIVILEGES,
            )
    if observed.accepts_data_loss:
        return
    if old.reach is OldSourceReachability.HIDDEN and not (relay.is_changed or can_skip_fencing_old_source(observed)):
        raise PromotionError(
            f"the old source is alive, but cannot be made read-only from this host: {old.unreachable_reason}",
            hint=_UNREACHABLE_SOURCE_HINT,
        )
    if (
        relay.known_loss
        and old.reach not in {OldSourceReachability.ANSWERS, OldSourceReachability.FULL}
        and not relay.is_changed
    ):
        raise PromotionError(
            f"the old source {relay.old_source_address} is lost, and may have confirmed commits that the relay "
            "lacks: " + relay.known_loss,
            hint=f"{_FETCH_COMMITS}; or add --accept-loss to promote without them",
        )
    _reject_unfenceable_upstreams(observed)


def _reject_provider_source(observed: PromotionObservations) -> None:
    """Refuse to replace a provider's server that may take writes again, because its address would not follow."""
    old, relay = observed.old, observed.relay
    is_begun = relay.is_changed or (relay.promotion is not None and relay.promotion.state == PROMOTION_BEGUN)
    if relay.hosting == Hosting.OWN or is_begun or is_old_source_fenced(observed, old):
        return
    if relay.hosting == Hosting.PRESUMED:
        if old.state is None and not observed.accepts_data_loss:
            raise UnacceptedRiskError(
                f"this site is only a relay, so a provider may bring {relay.old_source_address} back. The applications "
                "would then go on writing there, and no reader would get that",
                option="--accept-loss",
                instead="unless that server is your own and stays down, wait for it",
            )
    elif old.state is None or not rights.may_set_variables(old.state):
        raise PromotionError(
            f"{relay.old_source_address} is a managed server, and its provider's address would not follow a "
            "promotion: the applications would go on writing there, and no reader would get that",
            hint="let the provider bring it back or replace it; the relay then goes on by itself. To move the "
            f"applications to {observed.new.address} for good, follow 'Leaving the provider' in the manual",
        )


def require_known_safety(observed: PromotionObservations) -> None:
    """Refuse to begin if the old source is lost, and its commits may or may not have been safe."""
    relay = observed.relay
    if not relay.safety_doubt or observed.old.state is not None or relay.is_changed or observed.accepts_data_loss:
        return
    text = f"it is unknown whether the relay has all commits that {relay.source} has confirmed: {relay.safety_doubt}"
    raise UnacceptedRiskError(text, option="--accept-loss", instead=_FETCH_COMMITS)


def _must_old_source_stay_read_only(observed: PromotionObservations) -> bool:
    """Return whether the source being replaced is read-only and may have lost rows in a crash. The guard never makes
    such a server writable again, so the promotion must go on.
    """
    return observed.may_old_source_lack_rows and observed.old.state is not None and not observed.old.state.is_writable


def _would_read_only_hide_source_crash(observed: PromotionObservations) -> bool:
    """Return whether making the old source read-only now could let a later call-off make it writable, although it may
    have lost rows in a crash.

    This happens if the promotion recorded the source as writable, but the source has since restarted read-only. A
    call-off would assume that the promotion had set read-only, and revert that. A fresh promotion records the source's
    current state instead.
    """
    old, record = observed.old, observed.relay.promotion
    if not observed.may_old_source_lack_rows or old.state is None or record is None or record.state != PROMOTION_BEGUN:
        return False
    notes = (each for each in record.fenced if each.address == old.address)
    was_writable = any("read_only" not in each.were_on for each in notes)
    return was_writable and has_started_read_only(old.state) and not is_old_source_fenced(observed, old)


def require_candidate_promotable(observed: PromotionObservations) -> None:
    """Raise PromotionError if the replica is unfit to become the source, regardless of the old source's state."""
    new = observed.new
    if new.unlogged and observed.upstreams and not is_candidate_already_promoted(observed):
        # Refuse a replica that has log_replica_updates off. The last transactions of its own primary would be missing
        # from its binary log, and so would never reach the relay.
        _, reason, hint, _ = log_updates_off_obstacle(new)
        raise PromotionError(reason, hint=hint)
    ours = frozenset(link.address for link in list_relay_or_source_channels(observed))
    # Judge the replica with a minimal record. The cluster's leader checks the remaining fields of the server's real
    # record when the promotion begins.
    entry = DatabaseInstance(
        address=new.address, identity=new.uuid, may_promote=True, suspect=observed.candidate_row_loss_reason
    )
    found = assess_promotion_fitness(
        entry, new, observed.verdict, ours=ours, waived=set(_tolerated_promotion_obstacles(observed))
    )
    if found.verdict == "unfit":
        raise PromotionError(found.reason, hint=found.hint)


def _tolerated_promotion_obstacles(observed: PromotionObservations) -> Iterator[PromotionObstacleKind]:
    """Yield the kinds of problems, such as stopped replication, that normally make a replica unfit to become the source
    but do not block this promotion. The promotion repairs them, waits for them to pass, or is unaffected.
    """
    old, record = observed.old.state, observed.relay.promotion
    # Tolerate stopped replication, because the promotion starts, stops and adds channels itself.
    yield PromotionObstacleKind.STOPPED
    if not observed.by_guard:
        yield from (PromotionObstacleKind.BLOCKED, PromotionObstacleKind.RESTORED)
    if semi_sync_settings_for_candidate(observed) is None:
        yield PromotionObstacleKind.PLUGIN
    if old is not None and old.binlog_filters == observed.new.binlog_filters:
        yield PromotionObstacleKind.LOG_FILTERS
    if observed.relay.is_changed and not observed.verdict.missing:
        yield PromotionObstacleKind.UNLOGGED
    if is_candidate_already_promoted(observed):
        yield from set(PromotionObstacleKind) - {
            PromotionObstacleKind.UNSUPPORTED,
            PromotionObstacleKind.PRIVILEGES,
            PromotionObstacleKind.PLUGIN,
        }
    elif observed.relay.is_changed and record is not None and record.state == PROMOTION_SOURCE_SWITCHED:
        # Once the relay has switched to the promoted replica, tolerate its replication filters, skipped errors and
        # delay. Refusing the promotion now would leave every server read-only.
        yield from (
            PromotionObstacleKind.FILTERS,
            PromotionObstacleKind.LOG_FILTERS,
            PromotionObstacleKind.SKIPS,
            PromotionObstacleKind.DELAYED,
        )


def _reject_unfenceable_upstreams(observed: PromotionObservations) -> None:
    """Raise PromotionError if the replica being promoted replicates, directly or through a chain, from a live server
    that the promotion cannot make read-only. That server would keep accepting writes beside the new source.
    """
    new, relay = observed.new, observed.relay
    for old in observed.upstreams:
        is_heard = any(link.receives == "Yes" for link in list_channels_to_server(observed, old))
        if old.reach is OldSourceReachability.HIDDEN or (old.reach is OldSourceReachability.LOST and is_heard):
            raise PromotionError(
                f"{new.address} replicates from {old.address}, which is alive, but cannot be "
                f"made read-only from here: {old.unreachable_reason}",
                hint=_UNREACHABLE_SOURCE_HINT,
            )
    known = {new.address, new.uuid, *relay.own, *old_source_address_and_uuid(relay)}
    known |= {old.address for old in observed.upstreams}
    further = [(new.address, link) for link in list_channels_of_unclear_origin(observed)]
    states = [old.state for old in observed.upstreams if old.state]
    further += [(state.address, link) for state in states for link in state.links]
    for address, link in further:
        if link.receives == "Yes" and not channel_connects_to(link, frozenset(known)):
            raise PromotionError(
                f"{address} replicates from {link.address}, which is alive but is not the relay's "
                "source, and would go on accepting writes after the promotion",
                hint=f"if {link.address} serves unrelated data, add --accept-loss to leave that server as it is. "
                "Otherwise make it the relay's source first, and then repeat the promotion: "
                f"kingbus source failover --to {quote_shell_word(link.address)}",
            )
