"""Decides whether the relay may replicate from a database server: continue, switch to it, wait or stop. This module
does no I/O.

`decide_source_action` takes the relay's stored state, the server's reported state and the reason for asking. The first
matching rule in `SOURCE_DECISION_RULES` gives the answer. Replication, source monitoring and the commands
`source check`, `start`, `candidates` and `failover` all use this module. The module `codes` says what each
answer means.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from kingbus.base.pb.command_pb2 import HistoryDiffers
from kingbus.base.problems import Effect
from kingbus.base.texts import remove_backticks
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.errors import SourceRefusedError, SourceUnreachableError
from kingbus.relay.source.choice.codes import SourceDecisionAction, SourceDecisionCode
from kingbus.relay.source.choice.differences import find_possibly_errant_gtids
from kingbus.relay.source.choice.inputs import CandidateServerReport, RelaySourceState, SourceDecisionContext
from kingbus.relay.source.choice.rules.case import CandidateSourceServer, SourceRuleExplanation
from kingbus.relay.source.choice.rules.continuity import (
    check_abandoned_transaction,
    check_comparison_refused,
    check_history_comparison_pending,
    check_lost_transactions,
    check_lost_waived_gtids,
    check_place_is_refused,
    check_place_is_unknown,
    check_recorded_divergence,
    check_reused_gtids,
)
from kingbus.relay.source.choice.rules.errant import check_errant_transactions, check_purged_gtid_gap
from kingbus.relay.source.choice.rules.lag import check_lagging_behind_relay, check_unrecoverable_gtids
from kingbus.relay.source.choice.rules.loss import check_old_source_is_ahead, check_other_candidate_is_ahead
from kingbus.relay.source.choice.rules.role import (
    check_ahead_of_source,
    check_is_replaced_former_source,
    check_replication_loop,
    check_second_writable_primary,
    check_table_filtered_replica,
    check_unpromoted_standby,
    check_unreplicated_commits,
)
from kingbus.relay.source.choice.rules.settings import check_blocking_settings, check_left_replication_group
from kingbus.relay.state.choice import (
    REASON_ADDRESS_REASSIGNED,
    REASON_EQUIVALENT_PEER,
    REASON_SERVER_PROMOTED,
    select_gtids_written_by,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceDecision:
    """The decision whether the relay may replicate from a database server. `text` gives the reason, and `advice` the
    remedy, with commands in backticks.
    """

    action: SourceDecisionAction
    code: SourceDecisionCode
    text: str = ""
    advice: str = ""
    effect: Effect | None = None
    """The effect of `advice`. It must be set if the advice erases, or differs from what `ProblemCode` expects."""
    cause: str = ""
    """Why the server is disconnected from its Group Replication group or Galera cluster, as a text without the server's
    address. This is set only if `code` is `cut-off`.
    """
    errant: GtidSet | None = None
    """The server's own transactions for which it is refused, unless they are read and found harmless.

    If the server is accepted without a comparison: those to read, so that its bookkeeping can be waived.
    """
    compares_without: GtidSet | None = None
    """The purged transactions for which the server is refused, while its other ones have not been compared.

    The advice is complete only after a comparison that takes these as accepted.
    """
    differs: HistoryDiffers | None = None
    """The divergence between the server's history and the relay's that the caller must record in the Raft
    log, if any.
    """
    problem: str = ""
    """The code under which `kingbus status` reports this decision as a problem (see `ProblemCode`). It is set only for
    a refused login or for diverged transactions.
    """

    @property
    def hint(self) -> str:
        """The advice for the operator as plain text, without the backticks around commands, for use in an error
        message.
        """
        return remove_backticks(self.advice)

    def format_text_with_address(self, address: str) -> str:
        """Return the decision's text, prefixed with `address` unless the text already contains it."""
        return self.text if address in self.text else f"{address}: {self.text}"

    @property
    def is_divergence(self) -> bool:
        """Whether the server and the relay have different transactions, so that an operator must decide."""
        return bool(self.code.problem)

    @property
    def awaits_comparison(self) -> bool:
        return self.code == SourceDecisionCode.UNCOMPARED or bool(self.compares_without)

    @property
    def allows_replication(self) -> bool:
        return self.action in {"continue", "change"}


def decide_source_action(
    known: RelaySourceState, report: CandidateServerReport, context: SourceDecisionContext
) -> SourceDecision:
    """Decide whether the relay may replicate from the server described by `report`, by applying the first matching
    rule. If the decision switches the source, its code is stored as the reason.
    """
    failure = report.failure
    if failure is not None:
        is_unreachable = isinstance(failure, SourceUnreachableError)
        code = SourceDecisionCode.UNREACHABLE if is_unreachable else SourceDecisionCode.REFUSED
        problem = failure.problem if isinstance(failure, SourceRefusedError) else ""
        return SourceDecision(action=code.action, code=code, text=str(failure), advice=failure.hint, problem=problem)
    assert report.info is not None
    case = CandidateSourceServer(known, report, report.info, context)
    for code, check in SOURCE_DECISION_RULES.items():
        if (found := check(case)) is not None:
            return SourceDecision(action=code.action, code=code, problem=code.problem, **found._asdict())
    raise AssertionError("no source decision rule matched, although the last rule must match every server")


def _make_automatic_switch_rule(reason: str) -> Callable[[CandidateSourceServer], SourceRuleExplanation | None]:
    return lambda case: (
        SourceRuleExplanation() if case.needs_claim and case.automatic_takeover_reason == reason else None
    )


def _accept_failover_target(case: CandidateSourceServer) -> SourceRuleExplanation | None:
    if case.is_chosen:
        return None
    if case.has_sets and case.report.proof is None and case.sets.can_leave_out_transactions:
        # No comparison has named the server's earlier transactions, but its bookkeeping must still be waived.
        suspects = select_gtids_written_by(case.uuid, find_possibly_errant_gtids(case.known, case.info))
        return SourceRuleExplanation(errant=suspects or None)
    return SourceRuleExplanation()


def _accept_current_source(_case: CandidateSourceServer) -> SourceRuleExplanation:
    return SourceRuleExplanation()


SOURCE_DECISION_RULES: Final = {
    SourceDecisionCode.UNFIT: check_blocking_settings,
    SourceDecisionCode.CUT_OFF: check_left_replication_group,
    SourceDecisionCode.LOOP: check_replication_loop,
    SourceDecisionCode.SECOND_WRITER: check_second_writable_primary,
    SourceDecisionCode.STRANDED: check_unreplicated_commits,
    SourceDecisionCode.FILTERED: check_table_filtered_replica,
    SourceDecisionCode.AHEAD: check_ahead_of_source,
    SourceDecisionCode.RETIRED: check_is_replaced_former_source,
    SourceDecisionCode.STANDBY: check_unpromoted_standby,
    SourceDecisionCode.OTHER_SERVER: check_place_is_unknown,
    SourceDecisionCode.NO_PLACE: check_place_is_refused,
    SourceDecisionCode.ON_RECORD: check_recorded_divergence,
    SourceDecisionCode.GAP: check_purged_gtid_gap,
    SourceDecisionCode.ERRANT: check_errant_transactions,
    SourceDecisionCode.ELSEWHERE: check_other_candidate_is_ahead,
    SourceDecisionCode.UNDRAINED: check_old_source_is_ahead,
    SourceDecisionCode.STRAY: check_unrecoverable_gtids,
    SourceDecisionCode.LAGGING: check_lagging_behind_relay,
    SourceDecisionCode.UNCOMPARED: check_history_comparison_pending,
    SourceDecisionCode.LOST: check_lost_transactions,
    SourceDecisionCode.DIFFERS: check_reused_gtids,
    SourceDecisionCode.LACKS_WAIVED: check_lost_waived_gtids,
    SourceDecisionCode.ABANDONED: check_abandoned_transaction,
    SourceDecisionCode.UNPROVEN: check_comparison_refused,
    SourceDecisionCode.PEER: _make_automatic_switch_rule(REASON_EQUIVALENT_PEER),
    SourceDecisionCode.MOVED: _make_automatic_switch_rule(REASON_ADDRESS_REASSIGNED),
    SourceDecisionCode.PROMOTED: _make_automatic_switch_rule(REASON_SERVER_PROMOTED),
    SourceDecisionCode.FAILOVER: _accept_failover_target,
    SourceDecisionCode.SOURCE: _accept_current_source,
}
"""The rules that decide whether the relay may replicate from a reachable server. They are tried in order, and the first
match wins: if a check returns a `SourceRuleExplanation`, its code and that code's action are the decision.
"""
