"""Checks whether a server lacks transactions of the relay, and whether it can still get them. Also checks whether a
switch would lose transactions that only the old source or another replica has.
"""

from typing import Final

from kingbus.base.gtid_texts import split_into_arguments
from kingbus.base.problems import Effect
from kingbus.base.texts import format_promotion_command, quote_shell_word
from kingbus.relay.source.choice.differences import is_source_safe_without_gtids
from kingbus.relay.source.choice.rules.case import CandidateSourceServer, SourceRuleExplanation, looks_like_primary
from kingbus.relay.source.choice.rules.remedies import (
    advise_failover,
    advise_takeover_gap,
    get_rebuild_effect,
    list_consents,
    seed_command,
)
from kingbus.relay.state.choice import REASON_SERVER_PROMOTED, select_gtids_written_by

_ATTACH_REPLICA_COMMAND: Final = "kingbus replica sql --user USER"


def check_unrecoverable_gtids(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    if (
        case.lost
        or not case.missing_gtids
        or not (case.appears_promoted or case.has_passed_missing_gtids)
        or case.is_group_or_galera_member
    ):
        return None
    if not (case.has_sets and is_source_safe_without_gtids(case.info, case.missing_gtids)):
        return None
    is_open = case.info.replication == "unseen" and not (case.own_unrelayed_gtids or case.has_passed_missing_gtids)
    if is_open and case.context.is_failover:
        # Do not reject the failover target yet. The relay's user cannot see its replica status, so its replication may
        # merely be stopped, and the operator may wait for it to catch up.
        return None
    effect = _get_catch_up_effect(case)
    if case.has_passed_missing_gtids:
        way, effect = "has all that came later, so it will not get them. Choose another server.", Effect.NONE
    elif obstacle := _explain_why_cannot_catch_up(case):
        way = f"does not replicate, so it will not get them. {obstacle}"
    elif case.is_managed:
        way = "does not replicate, so it will not get them. Choose another server, if one has them."
    else:
        way = (
            "does not replicate, so it will not get them. Let it replicate them from the relay "
            f"(`{_ATTACH_REPLICA_COMMAND}`), and detach it again.{_semi_sync_off_advice(case)}"
        )
    way += f" {advise_takeover_gap(case)}."
    if case.sets.empty_transactions_fill_gaps and not case.is_managed:
        way += " To rebuild the replicas instead, commit empty transactions with these GTIDs there."
    return SourceRuleExplanation(
        f"the relay has transactions that the source lacks: {case.missing_gtids}",
        f"{case.address} {way} Or see what these transactions changed, and keep the changes only "
        f"on the replicas: `kingbus source give-up {split_into_arguments(case.missing_gtids)}`",
        effect=effect,
    )


def check_lagging_behind_relay(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    if case.lost or not case.missing_gtids:
        return None
    hint = ""
    if not (case.report.replicates_from_relay or case.is_group_or_galera_member):
        hint = f"Unless it only lags, let it replicate them from the relay (`{_ATTACH_REPLICA_COMMAND}`)."
        if case.is_managed:
            hint = "If it only lags, wait until it has them."
        hint = _explain_why_cannot_catch_up(case) or hint + _semi_sync_off_advice(case)
        if case.has_sets and is_source_safe_without_gtids(case.info, case.missing_gtids):
            missing = split_into_arguments(case.missing_gtids)
            hint += f" Or see what they changed, and do without: kingbus source give-up {missing}"
    return SourceRuleExplanation(
        f"the relay has transactions that the source lacks: {case.missing_gtids}",
        hint,
        effect=_get_catch_up_effect(case) if hint else None,
    )


def _get_catch_up_effect(case: CandidateSourceServer) -> Effect:
    """Return the effect of the advice for a server that lacks transactions of the relay."""
    if _explain_why_cannot_catch_up(case):
        return get_rebuild_effect(case) if case.missing_gtids.intersect(case.known.purged) else Effect.NONE
    return Effect.CHANGES_ROLE if _semi_sync_off_advice(case) else Effect.NONE


def _explain_why_cannot_catch_up(case: CandidateSourceServer) -> str:
    """Return why the server cannot get its missing transactions by replicating from the relay, or "" if it can."""
    if gone := case.missing_gtids.intersect(case.known.purged):
        rebuild = f"rebuild it from a replica (`{seed_command(case)}`), or " if case.may_be_rebuilt else ""
        return (
            f"The relay's log does not have {gone}. Unless the server gets these transactions from another server or "
            f"from the archive, {rebuild}choose another server (`kingbus source candidates`)."
        )
    had = case.known.executed.union(case.known.gtids_before_newest_file).union(case.known.accepted_errant_gtids)
    if more := case.sets.find_gtids_lost_by_catch_up(case.missing_gtids, had):
        return (
            f"The server has other transactions in their place, {case.sets.format_gtids_for_message(more)}, which no "
            "replica would get if the server applied the missing ones now. Choose another server "
            "(`kingbus source candidates`)."
        )
    return ""


def _semi_sync_off_advice(case: CandidateSourceServer) -> str:
    """Return the advice to switch semi-sync off while a promoted server catches up, or "" if that is not needed.

    Otherwise the server's applier would wait for the relay, while the relay waits for the server.
    """
    is_hindered = case.known.config.semi_sync and not case.info.read_only
    off = f"kingbus source semi-sync off {quote_shell_word(case.address)} --as USER"
    return f" Switch semi-sync off there until the server has the missing transactions: `{off}`." if is_hindered else ""


def check_old_source_is_ahead(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    former = case.context.former
    if former is None or case.is_chosen or case.shares_gtids_with_source or not case.has_sets:
        return None
    if case.needs_claim and case.automatic_takeover_reason != REASON_SERVER_PROMOTED:
        return None
    given = list_consents(case.known, case.context)
    lose = "To go on without them: " + " ".join(
        [case.failover_command, *list_consents(case.known, case.context, loss=True)]
    )
    if former.unknown_state_reason:
        return SourceRuleExplanation(f"the old source may have more transactions: {former.unknown_state_reason}", lose)
    if former.info is None or case.known.find_recorded_divergence(former.info.server_uuid) is not None:
        return None
    left = case.find_gtids_only_on_other_server(former.info).subtract(former.harmless)
    is_replica = case.info.replication == "running" and not case.report.replicates_from_relay
    is_fed = is_replica and not case.info.unlogged
    if left:
        text = f"{former.address} has transactions that the relay has yet to receive: {left}"
    elif former.has_commits_since_switch_request and not is_fed:
        text = f"{former.address} is still being written to"
    else:
        return None
    if former.info.read_only:
        wait = " ".join([case.failover_command, *given, "--wait 120s"])
        return SourceRuleExplanation(text, f"Wait for them: {wait}. {lose}")
    if case.is_site_managed:
        return SourceRuleExplanation(
            text, f"Set read_only for the old source in its provider's settings, and repeat the failover. {lose}"
        )
    promote = " ".join([format_promotion_command(case.address), *given])
    return SourceRuleExplanation(
        text, f"Make the old source read-only and repeat the failover, or let kingbus do both: {promote}. {lose}"
    )


def check_other_candidate_is_ahead(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    if not case.has_sets or case.shares_gtids_with_source or case.known.source is None:
        return None
    if case.context.former is not None and case.context.former.info is not None:
        # There is no need to check whether another replica has more of the old source's transactions, because the old
        # source still answers and has all of them itself.
        return None
    for other in case.context.others:
        if left := select_gtids_written_by(case.known.source.source_uuid, case.find_gtids_only_on_other_server(other)):
            switch = format_promotion_command(other.address)
            if case.is_site_managed:
                switch = f"kingbus source failover --to {quote_shell_word(other.address)}"
            return SourceRuleExplanation(
                f"{other.address} has transactions of the old source that {case.address} and the relay lack: {left}",
                f"Fail over to that server instead: {switch}. To go on without "
                "those transactions: " + advise_failover(case, list_consents(case.known, case.context, loss=True)),
            )
    return None


def abandons_commits(case: CandidateSourceServer) -> bool:
    """Return whether a switch to this server gives up what a lost source has confirmed and the relay lacks.

    Without semi-sync nobody was promised those commits, so that counts only while a refusal could still save them.
    """
    if case.is_equivalent_to_source:
        return False
    has_taken_over = looks_like_primary(case.info, is_attached=case.report.replicates_from_relay)
    was_promised = case.known.config.semi_sync and case.choice.semi_sync.get("enabled") == "ON"
    return was_promised or not (has_taken_over or case.is_site_managed or case.known.is_at_takeover_gap)
