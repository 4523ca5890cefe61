"""Decides the next step of promoting a replica to source. The decision uses only observed state, so an interrupted
command can be repeated at any point.

The order of the steps preserves every confirmed commit: the old source becomes read-only, the replica gets all
transactions, semi-sync is enabled on the replica, the relay switches to the replica, and only then does the replica
become writable. Steps that may fail or take long come before the old source is made read-only.
"""

from dataclasses import dataclass
from typing import Final

from kingbus.admin.health.source_effects import BLOCKING_SEMI_SYNC_TIMEOUT_SECONDS
from kingbus.base.texts import format_instance_seed_command, quote_shell_word
from kingbus.failover.fitness import advise_on_blocked_applier
from kingbus.failover.promotion.checks import check
from kingbus.failover.promotion.observations import (
    PromotionObservations,
    PromotionStepKind,
    are_old_source_only_commits_unacked,
    is_candidate_already_promoted,
    is_old_source_fenced,
    list_channels_to_relay,
    list_channels_to_server,
    list_channels_to_sources,
    list_relay_or_source_channels,
    semi_sync_settings_for_candidate,
)
from kingbus.failover.shared.observations import (
    OldSourceReachability,
    OldSourceState,
    PromotionError,
    is_temporary_kingbus_channel,
)
from kingbus.mysql.binlog.gtid import GtidSet, abbreviate_gtid_set
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.servers.semi_sync import would_block_commits_for_seconds
from kingbus.relay.source.choice.ranking import CAUGHT_UP_LAG_SECONDS_MAX

CLOSE_BACKLOG_SECONDS_MAX: Final = 3.0
"""The old source stays writable until the candidate could apply the rest within this time."""
LAST_CHANCE_BACKLOG_SECONDS_MAX: Final = 8.0
"""The same if waiting does not help. It leaves time for the switch, before the switchover would be called off."""


@dataclass(frozen=True, slots=True)
class PromotionStep:
    """One action in promoting a replica to source. `links` are the replication channels and `old` is the former source
    on which the action works, or for which it waits. `wait_reason` tells the operator why the promotion waits.
    """

    kind: PromotionStepKind
    wait_reason: str = ""
    links: tuple[ReplicaStatus, ...] = ()
    old: OldSourceState | None = None


def next_promotion_step(observed: PromotionObservations) -> PromotionStep:
    """Decide what a promotion does next. Raises PromotionError if waiting would not help."""
    check(observed)
    # Wait if the relay cannot query the server being promoted, unless the relay already replicates from that server.
    # Replication proves that the server is reachable, and may be using the only connection that the relay's MySQL
    # account is allowed.
    is_pulled_from = observed.relay.is_changed and observed.relay.status == "running"
    if observed.verdict.verdict == "unreachable" and not is_pulled_from:
        return PromotionStep(
            PromotionStepKind.WAIT,
            f"the relay cannot query the replica that is being promoted: {observed.verdict.reason}",
        )
    for old in observed.upstreams if observed.abandons else (observed.old, *observed.upstreams):
        if old.reach is OldSourceReachability.FULL and not (observed.accepts_data_loss or observed.relay.is_changed):
            return PromotionStep(PromotionStepKind.WAIT, old.unreachable_reason, old=old)
    if _would_hung_source_confirm_commits(observed):
        why = (
            f"{observed.old.address} cannot be made read-only, and would confirm commits when its disk returns: power "
            "its machine off (--accept-loss leaves it as it is)"
        )
        return PromotionStep(PromotionStepKind.WAIT, why, old=observed.old)
    if semi_sync_settings_for_candidate(observed) is not None and observed.new.semi_sync is None:
        # Install the semi-sync plugin on the replica before the relay connects to it, because a replication connection
        # uses semi-sync only if the plugin was installed when the connection began.
        return PromotionStep(PromotionStepKind.INSTALL)
    return _next_step_after_switch(observed) if observed.relay.is_changed else _next_step_before_switch(observed)


def _would_hung_source_confirm_commits(observed: PromotionObservations) -> bool:
    """Return whether a source whose disk hangs still runs, and semi-sync would not hold its commits back."""
    relay = observed.relay
    if not relay.hung_source or relay.status != "running":
        return False
    if relay.is_changed or observed.by_guard or observed.accepts_data_loss:
        return False
    settings = relay.former_source_semi_sync_settings or {}
    return not would_block_commits_for_seconds(settings, BLOCKING_SEMI_SYNC_TIMEOUT_SECONDS)


def _next_step_before_switch(observed: PromotionObservations) -> PromotionStep:
    relay, direct = observed.relay, list_channels_to_sources(observed)
    is_fed = any(link.receives == "Yes" for link in direct)
    if relay.status in {"stopped", "error"} and not is_fed and _gtids_only_at_old_source(observed):
        raise PromotionError(
            f"the relay lacks transactions of the old source {observed.old.address}, and does not "
            "pull from it: " + (relay.error or "the receiver is stopped"),
            hint="add --accept-loss to go on without those transactions, or let the relay "
            "fetch them first: kingbus source start",
        )
    step = (
        _apply_relay_log_step(observed)
        or _candidate_catch_up_step(observed)
        or _stop_writes_step_when_caught_up(observed)
        or _wait_for_old_source_step(observed)
    )
    if step := step or _drain_other_primaries_step(observed):
        return step
    # Stop the replica being promoted from receiving directly from the old source. Otherwise an old source that comes
    # back could get a semi-sync acknowledgement from that replica, and confirm another commit.
    receiving = tuple(link for link in direct if link.receives != "No")
    if receiving and not (observed.verdict.missing and _has_live_upstream(observed)):
        return PromotionStep(PromotionStepKind.CUT, links=receiving)
    if observed.verdict.missing or any(_has_backlog_that_relay_lacks(observed, link) for link in direct):
        return _wait_for_candidate_lag_step(observed)
    if observed.verdict.verdict == "behind":
        return PromotionStep(PromotionStepKind.WAIT, observed.verdict.reason)
    # Enable source-side semi-sync on the replica only once it has caught up. Any earlier, its SQL thread would wait for
    # acknowledgements that nobody sends.
    return _enable_semi_sync_step(observed) or PromotionStep(PromotionStepKind.CHANGE)


def _next_step_after_switch(observed: PromotionObservations) -> PromotionStep:
    new, relay = observed.new, observed.relay
    direct = list_channels_to_sources(observed)
    if (
        step := _stop_writes_step(observed, observed.old)
        or _apply_relay_log_step(observed)
        or _candidate_catch_up_step(observed)
    ):
        return step
    if step := _drain_other_primaries_step(observed):
        return step
    if not is_candidate_already_promoted(observed) and (step := _fetch_last_transactions_step(observed)):
        return step
    if receiving := tuple(link for link in direct if link.receives != "No"):
        return PromotionStep(PromotionStepKind.CUT, links=receiving)
    if observed.verdict.missing or any(_has_backlog_that_relay_lacks(observed, link) for link in direct):
        return _wait_for_candidate_lag_step(observed)
    if step := _enable_semi_sync_step(observed):
        return step
    if links := (*list_channels_to_relay(observed), *direct):
        return PromotionStep(PromotionStepKind.DETACH, links=links)
    if relay.status != "running":
        why = f": {relay.error}" if relay.error else ""
        return PromotionStep(PromotionStepKind.WAIT, f"the relay does not pull from {new.address} yet{why}")
    is_active = relay.is_semi_sync_active and new.semi_sync is not None and new.semi_sync.is_waiting
    if semi_sync_settings_for_candidate(observed) is not None and not is_active:
        return PromotionStep(PromotionStepKind.WAIT, f"semi-sync between {new.address} and the relay is not active yet")
    return PromotionStep(PromotionStepKind.OPEN if new.guards or new.persisted else PromotionStepKind.DONE)


def _has_live_upstream(observed: PromotionObservations) -> bool:
    """Return whether any server that the promotion replaces still answers, so that the replica being promoted may still
    receive transactions directly from that server.
    """
    return any(old.reach is OldSourceReachability.ANSWERS for old in (observed.old, *observed.upstreams))


def _stop_writes_step(observed: PromotionObservations, old: OldSourceState) -> PromotionStep | None:
    if old.state is None:
        return None
    if not is_old_source_fenced(observed, old):
        return PromotionStep(PromotionStepKind.FENCE, old=old)
    return PromotionStep(PromotionStepKind.EXPEL, old=old) if old.has_writers else None


def _drain_other_primaries_step(observed: PromotionObservations) -> PromotionStep | None:
    """Return the next step for the other primaries from which the promoted replica replicates: make them read-only, and
    wait until the replica has their last transactions. Return None if that is done.

    The relay does not replicate from those servers, so the replica's own channels must fetch the transactions.
    """
    had = observed.relay.executed.union(observed.new.executed)
    for old in observed.upstreams:
        if old.state is None:
            continue
        stopping = _stop_writes_step(observed, old)
        left = GtidSet() if observed.accepts_data_loss else old.state.missing_gtids(old.state.executed, had=had)
        if not left:
            if stopping is not None:
                return stopping
            continue
        why = f"{old.address} has transactions that {observed.new.address} lacks: {abbreviate_gtid_set(left)}"
        link = next(iter(list_channels_to_server(observed, old)), None)
        if link is None or (link.receives == "No" and (PromotionStepKind.START, link.name) in observed.done):
            raise PromotionError(
                f"{why}; {(link and link.receive_error) or 'it does not receive them'}",
                hint="let the replica fetch the missing transactions, and repeat the "
                "command; --accept-loss goes on without them",
            )
        if not link.applies or link.receives == "No":
            return _start_channel_step_or_raise(observed, PromotionStepKind.START, link)
        is_close = link.seconds_behind <= CAUGHT_UP_LAG_SECONDS_MAX or (
            observed.is_late and not observed.is_candidate_stalled
        )
        is_close = is_close and _can_apply_within_outage_limit(
            observed, _count_missing_transactions(old.state, left, had)
        )
        if stopping is not None and link.receives == "Yes" and is_close:
            return stopping
        why += f"; {link.receive_error}" if link.receive_error else ""
        return PromotionStep(PromotionStepKind.WAIT, f"{why} (--accept-loss goes on without these transactions)")
    return None


def _stop_writes_step_when_caught_up(observed: PromotionObservations) -> PromotionStep | None:
    step = _stop_writes_step(observed, observed.old)
    if step is None or step.kind is not PromotionStepKind.FENCE:
        return step
    if first := _drain_other_primaries_step(observed):
        # First make read-only the other primaries from which the replica being promoted replicates, because the relay's
        # current source may still need their last transactions.
        return first
    verdict = observed.verdict
    if verdict.missing:
        flows = any(link.applies and link.receives == "Yes" for link in list_relay_or_source_channels(observed))
        is_close = verdict.seconds_behind is not None and verdict.seconds_behind <= CAUGHT_UP_LAG_SECONDS_MAX
        # Make the old source read-only once the replica has nearly caught up, or once half of the timeout has passed. A
        # replica that is slower than the source catches up only after the writes have stopped.
        is_due = is_close or (observed.is_late and not observed.is_candidate_stalled)
        if not (flows and is_due and _can_apply_within_outage_limit(observed, verdict.missing)):
            return _wait_for_candidate_lag_step(observed)
    return step


def _can_apply_within_outage_limit(observed: PromotionObservations, transactions: int) -> bool:
    """Return whether the replica being promoted, at its measured rate, could apply this many transactions within the
    time for which writes may be blocked.
    """
    cannot_wait = observed.is_late or observed.is_falling_behind or observed.is_cut_off
    seconds = LAST_CHANCE_BACKLOG_SECONDS_MAX if cannot_wait else CLOSE_BACKLOG_SECONDS_MAX
    return transactions <= observed.applied_transactions_per_second * min(seconds, max(0.1, observed.seconds_left / 2))


def _count_missing_transactions(server: DatabaseServerFacts, left: GtidSet, had: GtidSet) -> int:
    """Count the transactions in the GTID set `left`, which `server` has and the replica being promoted lacks.

    A MariaDB GTID set holds only last sequence numbers, so for MariaDB subtract the sequence numbers already received
    (`had`).
    """
    if not server.dialect.is_mariadb:
        return left.count()
    ends = MariadbGtidPosition.from_gtid_set(had)
    return sum(last - ends.sequence_in_domain(key) for key, _, _, last in left.runs())


def _gtids_only_at_old_source(observed: PromotionObservations) -> GtidSet:
    """Return the GTIDs that the old source has but the relay and the replica being promoted lack, if the promotion must
    wait for them. The relay makes the same check, but may be unable to reach the old source.
    """
    old = observed.old.state
    if old is None or observed.accepts_data_loss or are_old_source_only_commits_unacked(observed):
        return GtidSet()
    if observed.is_cut_off and observed.relay.has_source_lost_transactions:
        # The old source has lost transactions and then reused their GTIDs for new ones. The relay cannot replicate from
        # it any more, so there is nothing to wait for.
        return GtidSet()
    return old.missing_gtids(old.executed, had=observed.relay.executed.union(observed.new.executed))


def _wait_for_old_source_step(observed: PromotionObservations) -> PromotionStep | None:
    left = _gtids_only_at_old_source(observed)
    if not left:
        return None
    why = f"{observed.old.address} has transactions that the relay lacks: {abbreviate_gtid_set(left)}"
    if observed.relay.status != "running":
        why += f"; the receiver: {observed.relay.error or observed.relay.status}"
    return PromotionStep(
        PromotionStepKind.WAIT, f"{why} (--accept-loss goes on without these transactions)", old=observed.old
    )


def _fetch_last_transactions_step(observed: PromotionObservations) -> PromotionStep | None:
    """Once the relay has switched to the promoted replica, return the step that gets that replica the old source's
    remaining transactions, or None if none remain.

    Only the replica's direct replication channel can still fetch them. Raises PromotionError if there is no such
    channel.
    """
    waiting = _wait_for_old_source_step(observed)
    if waiting is None:
        return None
    for link in list_channels_to_sources(observed):
        is_on = link.applies and link.receives != "No"
        return waiting if is_on else _start_channel_step_or_raise(observed, PromotionStepKind.START, link)
    raise PromotionError(
        f"{observed.old.address} has transactions that {observed.new.address} and the relay lack: "
        + abbreviate_gtid_set(_gtids_only_at_old_source(observed)),
        hint="add --accept-loss to go on without those transactions, or first let the relay fetch them from the old "
        f"source: kingbus source failover --to {quote_shell_word(observed.old.address)}",
    )


def _has_unapplied_relay_log(observed: PromotionObservations, link: ReplicaStatus) -> bool:
    if link.received is None:
        return link.has_backlog
    return bool(observed.new.missing_gtids(link.received))


def _has_backlog_that_relay_lacks(observed: PromotionObservations, link: ReplicaStatus) -> bool:
    """Return whether the replica being promoted has received transactions on the channel `link` that it has not applied
    and that the kingbus relay lacks. The old source may have confirmed those commits to clients.
    """
    if link.received is None:
        return link.has_backlog
    return bool(observed.new.missing_gtids(link.received, had=observed.relay.executed.union(observed.new.executed)))


def _apply_relay_log_step(observed: PromotionObservations) -> PromotionStep | None:
    for link in list_channels_to_sources(observed):
        if not link.applies and _has_backlog_that_relay_lacks(observed, link):
            return _start_channel_step_or_raise(observed, PromotionStepKind.APPLY, link)
    return None


def _start_channel_step_or_raise(
    observed: PromotionObservations, kind: PromotionStepKind, link: ReplicaStatus
) -> PromotionStep:
    """Return the promotion step that starts the replication channel `link`. Raises PromotionError if this promotion has
    already started that channel once, and it has stopped again.
    """
    if (kind, link.name) not in observed.done:
        return PromotionStep(kind, links=(link,))
    raise PromotionError(
        f"the replica {observed.new.address} does not apply the transactions in its relay log: "
        + (str(link.apply_error) or "its applier (the replication SQL thread) was stopped"),
        hint="fix the replication error on that replica and repeat the command, or promote another server",
    )


def _candidate_catch_up_step(observed: PromotionObservations) -> PromotionStep | None:
    """If the replica being promoted lacks transactions, return the step that lets it catch up, such as starting
    replication or attaching it to the relay. Return None if nothing is missing or replication is already running.
    """
    if not observed.verdict.missing or is_candidate_already_promoted(observed):
        return None
    own = observed.new.semi_sync
    if own is not None and own.is_enabled and own.waiting and not own.clients:
        return PromotionStep(PromotionStepKind.RELEASE)
    if any(
        link.applies and _has_unapplied_relay_log(observed, link) for link in list_relay_or_source_channels(observed)
    ):
        return None
    usable = [link for link in list_channels_to_relay(observed) if is_temporary_kingbus_channel(link)] or [
        *list_channels_to_relay(observed)
    ]
    if not usable and _has_live_upstream(observed):
        usable = [*list_channels_to_sources(observed)]
    if not usable:
        return _attach_to_relay_step(observed)
    link = usable[0]
    if not link.applies or (link.receives == "No" and (PromotionStepKind.START, link.name) not in observed.done):
        return _start_channel_step_or_raise(observed, PromotionStepKind.START, link)
    if link.receives == "No" and is_temporary_kingbus_channel(link):
        raise PromotionError(
            f"the replica {observed.new.address} cannot fetch its missing transactions from the "
            f"relay: {link.receive_error}",
            hint="promote another server. To use this server again, rebuild it from a replica: "
            + format_instance_seed_command(observed.new.address, can_clone=observed.new.dialect.has_clone_plugin),
        )
    # Only MySQL 8 leaves a dead node by itself.
    stays = not (observed.new.dialect.supports_connection_failover or is_temporary_kingbus_channel(link))
    is_stranded = stays and link.receives != "Yes" and link.address in observed.relay.down
    if link.receives == "No" or observed.is_candidate_stalled or is_stranded:
        return _attach_to_relay_step(observed)
    return None


def _attach_to_relay_step(observed: PromotionObservations) -> PromotionStep:
    new = observed.new
    has_all = not new.missing_gtids(observed.relay.executed)
    if new.dialect.is_mariadb and has_all and observed.is_candidate_stalled:
        raise PromotionError(
            f"{new.address} has applied all transactions that the relay has, but its binary log "
            "lacks the end of them, so the relay cannot continue from that server",
            hint=observed.verdict.hint or "let the server replicate one more transaction, or promote another server",
        )
    return PromotionStep(PromotionStepKind.ATTACH, links=list_relay_or_source_channels(observed))


def _wait_for_candidate_lag_step(observed: PromotionObservations) -> PromotionStep:
    verdict, address = observed.verdict, observed.new.address
    if not verdict.missing:
        return PromotionStep(
            PromotionStepKind.WAIT,
            f"{address} applies what it has received from the old source, and is promoted once its relay log is empty",
        )
    parts = [f"{address} lacks {verdict.missing:,} transactions"]
    if seconds := max(verdict.seconds_behind or 0, observed.new.applier_wait_seconds):
        parts[0] += f", {seconds} s behind the relay"
    if observed.new.is_applier_waiting:
        parts.append(f"its applier waits for a lock: {advise_on_blocked_applier(observed.new)}")
    for link in list_relay_or_source_channels(observed):
        parts += [f"it applies with a delay of {link.delay} s"] if link.delay else []
        parts += [str(link.receive_error)] if link.receive_error else []
    return PromotionStep(PromotionStepKind.WAIT, "; ".join(parts))


def _enable_semi_sync_step(observed: PromotionObservations) -> PromotionStep | None:
    new = observed.new
    if semi_sync_settings_for_candidate(observed) is None or new.semi_sync is None:
        return None
    # Keep the semi-sync settings of a server that is already promoted, because an operator may have changed them on
    # purpose.
    is_set = is_candidate_already_promoted(observed) or (PromotionStepKind.SEMI_SYNC, "") in observed.done
    return None if is_set and new.semi_sync.is_enabled else PromotionStep(PromotionStepKind.SEMI_SYNC)
