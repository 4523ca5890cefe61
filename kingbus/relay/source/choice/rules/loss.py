"""Checks whether a switch would lose transactions that only the old source or another replica has."""

from kingbus.base.texts import format_promotion_command, quote_shell_word
from kingbus.relay.source.choice.rules.case import CandidateSourceServer, SourceRuleExplanation, looks_like_primary
from kingbus.relay.source.choice.rules.remedies import advise_failover, list_consents
from kingbus.relay.state.choice import REASON_SERVER_PROMOTED, select_gtids_written_by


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
