"""Checks whether a server's log continues the relay's: at a known place, and with equal content and columns.

It also checks whether a new server has changes of its own from before `gtid_mode=ON`, which it sends to nobody.
"""

from kingbus.base.pb.command_pb2 import HistoryDiffers
from kingbus.base.problems import Effect
from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.server_info import is_current_source
from kingbus.relay.source.choice.columns import name_tables_with_differences
from kingbus.relay.source.choice.history import (
    DivergenceKind,
    build_lost_gtids_record,
    build_reused_waived_record,
    describe_divergence_remedies,
    differing,
    get_remedies_effect,
)
from kingbus.relay.source.choice.place.verdict import Outcome
from kingbus.relay.source.choice.rules.case import CandidateSourceServer, SourceRuleExplanation
from kingbus.relay.source.choice.rules.remedies import (
    READ_OLD_SERVER_ADVICE,
    advise_accepting_unproven,
    advise_failover,
    advise_safe_way,
    get_rebuild_effect,
    list_consents,
    seed_command,
)
from kingbus.relay.source.choice.waived import find_lost_waived_gtids
from kingbus.relay.source.choice.weighing import advise_on_other_columns


def check_place_is_unknown(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    known, place = case.known, case.report.place
    if not case.by_position or known.is_empty:
        return None
    if place is not None:
        return SourceRuleExplanation(place.text) if place.outcome is Outcome.SEARCHING else None
    is_placed = case.uuid == known.placed_server or (
        known.placed_server is None and is_current_source(case.info, known.source)
    )
    if is_placed and not case.context.has_lost_place:
        return None
    return SourceRuleExplanation(
        f"{case.address} is not the server that the relay was pulling from, and without GTIDs the relay has to find "
        "its place there",
        f"To look for that place, and go on there: `{case.failover_command}`",
    )


def check_place_is_refused(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    place = case.report.place
    if place is None or place.outcome is Outcome.FOUND:
        return None
    return SourceRuleExplanation(place.text, place.advice)


def _divergence_rule_result(differs: HistoryDiffers, *, is_managed: bool = False) -> SourceRuleExplanation:
    remedies = describe_divergence_remedies(differs, is_managed=is_managed)
    return SourceRuleExplanation(differs.reason, remedies, differs, effect=get_remedies_effect(differs))


def check_recorded_divergence(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    differs = case.known.find_recorded_divergence(case.uuid)
    if differs is None:
        return None
    if case.context.is_requested_by_operator and not case.missing_gtids:
        is_open = case.report.proof is None or case.proof.has_regained_lost_gtids
        if is_open or case.context.accepts_unverified_history:
            return None
    return _divergence_rule_result(differs, is_managed=case.is_managed)


def check_history_comparison_pending(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    if unread := check_anonymous_part_unread(case):
        return unread
    if not case.has_sets or case.report.proof is not None:
        return None
    is_trusted = case.context.accepts_unverified_history or (case.is_chosen and case.known.is_at_unproven_switch)
    is_shown = case.context.resumes_in_last_file and is_current_source(case.info, case.known.source)
    if not case.lost and (is_trusted or is_shown):
        return None
    return SourceRuleExplanation(
        f"{case.address} has not shown its last transactions yet, which must be compared with the relay's"
    )


def check_lost_transactions(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    if not case.lost:
        return None
    lost = case.lost.union(case.proof.conflicting_gtids)
    return _divergence_rule_result(build_lost_gtids_record(case.info, lost, case.known.source))


def check_reused_gtids(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    gtids = case.proof.conflicting_gtids
    if not gtids:
        return None
    if case.known.waived_gtids.contains(gtids):
        return _divergence_rule_result(build_reused_waived_record(case.info, gtids))
    kind = DivergenceKind.EMPTIED if case.proof.are_conflicting_gtids_empty else DivergenceKind.REPLACED
    return _divergence_rule_result(differing(case.info, kind, gtids))


def check_lost_waived_gtids(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    if not (case.has_sets and (lost := find_lost_waived_gtids(case.known, case.info))):
        return None
    if ReplicationSqlDialect.from_version_string(case.info.version).version >= (8,):
        way = f"run this there: `SET GLOBAL gtid_purged = '+{lost}'`"
    else:
        way = "commit an empty transaction there under each of these GTIDs"
    advice = f"Before it takes writes, {way}. Or give it a new server_uuid: stop it, delete its auto.cnf, and start it"
    if case.is_managed:
        advice = "Before it takes writes, have its provider restore it as a new instance, which gets a new server_uuid"
    return SourceRuleExplanation(
        f"{case.address} lacks its own waived GTIDs {lost}, as after a restore. It would give them to new "
        "transactions, and no reader would get those",
        advice,
        effect=Effect.NONE,
    )


def check_abandoned_transaction(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    if not case.proof.abandoned:
        return None
    way = f"Rebuild it from one of them (`{seed_command(case)}`), or choose" if case.may_be_rebuilt else "Choose"
    return SourceRuleExplanation(
        f"{case.address} still has transaction {case.proof.abandoned} as it was before the source "
        "lost it; the replicas have another transaction under that GTID",
        f"This server's data differs from the replicas'. {way} another server (`kingbus source candidates`)",
        effect=get_rebuild_effect(case),
    )


def _check_other_columns(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    """Stop at a new server at the source's address whose columns differ, unless accepted DDL explains that."""
    if not case.other_columns:
        return None
    cause = "readers get no statement for that"
    if case.known.accepted_errant_gtids:
        cause = "the statement was not found among the transactions that readers will get"
    return SourceRuleExplanation(
        f"{case.address} has other columns in {name_tables_with_differences(case.other_columns)}, and {cause}",
        f"{advise_safe_way(case)}. "
        + advise_on_other_columns("To keep the readers instead", advise_accepting_unproven(case)),
    )


def _check_copy_beyond_relay(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    """Refuse to leave out a copy that may have rows which the relay has never got from the old source."""
    if not case.proof.table_beyond_relay:
        return None
    return SourceRuleExplanation(
        f"the transactions to leave out at {case.address} have more rows of "
        f"{escape_and_truncate(case.proof.table_beyond_relay, 200)} after those of the relay's last change. The relay "
        "may not have read the old server to its end, or the set includes applications' writes. No reader would get "
        "those rows",
        f"{READ_OLD_SERVER_ADVICE}. If the set ends with the copy and the relay has read it all, or if you give each "
        f"reader a new snapshot: {advise_accepting_unproven(case)}",
    )


def check_comparison_refused(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    if found := check_anonymous_changes(case):
        return found
    if not case.proof.refusal:
        return _check_copy_beyond_relay(case) or _check_other_columns(case)
    return SourceRuleExplanation(
        f"{case.address}: {case.proof.refusal}",
        "Choose another server (`kingbus source candidates`). If you know that this server's data equals that of the "
        "replicas: " + advise_accepting_unproven(case),
    )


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
