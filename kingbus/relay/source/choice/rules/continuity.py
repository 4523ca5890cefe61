"""Checks whether a server's log continues the relay's: at a known place, and with equal content and columns."""

from kingbus.base.pb.command_pb2 import HistoryDiffers
from kingbus.base.problems import Effect
from kingbus.base.texts import escape_and_truncate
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
from kingbus.relay.source.choice.rules.anonymous import check_anonymous_changes, check_anonymous_part_unread
from kingbus.relay.source.choice.rules.case import CandidateSourceServer, SourceRuleExplanation
from kingbus.relay.source.choice.rules.remedies import (
    READ_OLD_SERVER_ADVICE,
    advise_accepting_unproven,
    advise_safe_way,
    get_rebuild_effect,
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
