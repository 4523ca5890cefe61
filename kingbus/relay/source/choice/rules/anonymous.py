"""Checks whether a new server has changes of its own from before `gtid_mode=ON`, which it sends to nobody."""

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.source.choice.columns import name_tables_with_differences
from kingbus.relay.source.choice.rules.case import CandidateSourceServer, SourceRuleExplanation
from kingbus.relay.source.choice.rules.remedies import (
    advise_accepting_unproven,
    advise_failover,
    advise_safe_way,
    list_consents,
)
from kingbus.relay.source.choice.weighing import advise_on_other_columns


def _is_decided(case: CandidateSourceServer) -> bool:
    """Return whether the request accepts the anonymous transactions, or a failover has settled that.

    Like other columns, they hold up no failover in an outage, and no reader gets past a gap without them.
    """
    is_urgent = case.context.is_failover and not case.must_have_same_columns
    is_accepted = case.context.accepts_unverified_history or case.known.is_at_takeover_gap
    return is_urgent or is_accepted or case.known.has_settled_on(case.info)


def _find_undecided_gtids(case: CandidateSourceServer) -> GtidSet:
    known, part = case.known, case.known.anonymous_part
    return part.gtids.subtract(known.executed.union(part.harmless_gtids).union(known.left_out_gtids))


def describe_anonymous_changes(case: CandidateSourceServer) -> str:
    """Say what the server changed before `gtid_mode=ON`, as a predicate. Return "" if that needs no decision."""
    part = case.known.anonymous_part
    if not (_find_undecided_gtids(case) or (part.has_anonymous_changes and not _is_decided(case))):
        return ""
    return part.describe(_find_undecided_gtids(case))


def check_anonymous_part_unread(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    place = case.known.anonymous_part.unread_from
    if not place or _is_decided(case):
        return None
    return SourceRuleExplanation(
        f"the relay is looking for changes that {case.address} made before gtid_mode=ON, and has listed its binary "
        f"log up to {place}",
        f"Wait. If you know that it made none: {advise_accepting_unproven(case)}",
    )


def check_anonymous_changes(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    text = describe_anonymous_changes(case)
    if not text:
        return None
    is_unproven = case.known.anonymous_part.has_anonymous_changes or bool(case.other_columns)
    consents = list_consents(case.known, case.context, left_out=_find_undecided_gtids(case), unproven=is_unproven)
    advice = (
        f"{advise_safe_way(case)}. Only if readers have these changes already, or get a new snapshot of the tables "
        f"that were changed, go on without them: {advise_failover(case, consents)}. "
        f"{advise_on_other_columns('Before you go on past a change of columns')}"
    )
    if case.other_columns:
        text += f". It has other columns in {name_tables_with_differences(case.other_columns)}"
    if case.proof.refusal:
        text += f". Also, {case.proof.refusal}"
    return SourceRuleExplanation(f"{case.address} {text}", advice)
