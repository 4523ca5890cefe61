"""Decides whether the relay may replicate from a database server: continue, switch to it, wait or stop. This module
does no I/O.

`decide_source_action` takes the relay's stored state, the server's reported state and the reason for asking. The first
matching rule in `SOURCE_DECISION_RULES` gives the answer. Replication, source monitoring and the commands
`source check`, `start`, `candidates` and `failover` all use this module. The table in docs/reference/source-decision.md
is generated from `DECISION_TABLE_ROWS`.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Literal, NamedTuple, TypeAlias

from kingbus.binlog.gtid import GtidSet
from kingbus.pb.command_pb2 import HistoryDiffers
from kingbus.problems import Effect, ProblemCode
from kingbus.servers.errors import SourceRefusedError, SourceUnreachableError
from kingbus.source.choice.codes import SourceDecisionCode
from kingbus.source.choice.differences import find_possibly_errant_gtids
from kingbus.source.choice.inputs import CandidateServerReport, RelaySourceState, SourceDecisionContext
from kingbus.source.choice.rules.case import CandidateSourceServer, SourceRuleExplanation
from kingbus.source.choice.rules.continuity import (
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
from kingbus.source.choice.rules.errant import check_errant_transactions, check_purged_gtid_gap
from kingbus.source.choice.rules.lag import check_lagging_behind_relay, check_unrecoverable_gtids
from kingbus.source.choice.rules.loss import check_old_source_is_ahead, check_other_candidate_is_ahead
from kingbus.source.choice.rules.role import (
    check_ahead_of_source,
    check_is_replaced_former_source,
    check_replication_loop,
    check_second_writable_primary,
    check_table_filtered_replica,
    check_unpromoted_standby,
    check_unreplicated_commits,
)
from kingbus.source.choice.rules.settings import check_blocking_settings, check_left_replication_group
from kingbus.state.choice import (
    REASON_ADDRESS_REASSIGNED,
    REASON_EQUIVALENT_PEER,
    REASON_SERVER_PROMOTED,
    select_gtids_written_by,
)
from kingbus.texts import remove_backticks

SourceDecisionAction: TypeAlias = Literal["continue", "change", "wait", "stop"]
"""What the relay does about a database server: `continue` replicating from it, `change` the source to it, `wait` for a
condition that may clear by itself, or `stop` until an operator acts.
"""

DIVERGENCE_PROBLEM_CODES: Final = {
    SourceDecisionCode.SECOND_WRITER: ProblemCode.SECOND_WRITER,
    SourceDecisionCode.STRANDED: ProblemCode.STRANDED,
    SourceDecisionCode.AHEAD: ProblemCode.AHEAD,
    SourceDecisionCode.GAP: ProblemCode.GAP,
    SourceDecisionCode.ERRANT: ProblemCode.ERRANT,
    SourceDecisionCode.STRAY: ProblemCode.STRAY,
    SourceDecisionCode.ABANDONED: ProblemCode.ABANDONED,
    SourceDecisionCode.UNPROVEN: ProblemCode.UNPROVEN,
} | dict.fromkeys(
    (
        SourceDecisionCode.LOST,
        SourceDecisionCode.DIFFERS,
        SourceDecisionCode.ON_RECORD,
        SourceDecisionCode.LACKS_WAIVED,
    ),
    ProblemCode.HISTORY_DIFFERS,
)
"""Maps each decision code that means that a server's transactions have diverged from the relay's to the problem code
shown by `kingbus status` (see `ProblemCode`).

`lost` and `differs` share the code of `on-record`, because they turn into `on-record` once the divergence is stored.
`elsewhere` is absent because it only makes a failover command fail.
"""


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
        return self.code in DIVERGENCE_PROBLEM_CODES

    @property
    def awaits_comparison(self) -> bool:
        return self.code == SourceDecisionCode.UNCOMPARED or bool(self.compares_without)

    @property
    def allows_replication(self) -> bool:
        return self.action in {"continue", "change"}


class DecisionTableRow(NamedTuple):
    """One row of the manual's table of reasons why the relay does or does not replicate from a server. `description`
    completes the sentence "The server ...".
    """

    code: SourceDecisionCode
    action: SourceDecisionAction
    description: str


class SourceDecisionRule(NamedTuple):
    """One rule for deciding whether the relay may replicate from a server. If `check` returns a
    `SourceRuleExplanation`, the rule's `code` and `action` are the decision.
    """

    code: SourceDecisionCode
    action: SourceDecisionAction
    check: Callable[[CandidateSourceServer], SourceRuleExplanation | None]
    description: str


_UNREACHABLE_DECISION_ROW: Final = DecisionTableRow(SourceDecisionCode.UNREACHABLE, "wait", "does not answer")

_REFUSED_DECISION_ROW: Final = DecisionTableRow(
    SourceDecisionCode.REFUSED,
    "stop",
    "refuses the login or the replication privilege, or cannot work with the relay's configuration",
)


def decide_source_action(
    known: RelaySourceState, report: CandidateServerReport, context: SourceDecisionContext
) -> SourceDecision:
    """Decide whether the relay may replicate from the server described by `report`, by applying the first matching
    rule. If the decision switches the source, its code is stored as the reason.
    """
    failure = report.failure
    if failure is not None:
        code, action, _ = (
            _UNREACHABLE_DECISION_ROW if isinstance(failure, SourceUnreachableError) else _REFUSED_DECISION_ROW
        )
        problem = failure.problem if isinstance(failure, SourceRefusedError) else ""
        return SourceDecision(action=action, code=code, text=str(failure), advice=failure.hint, problem=problem)
    assert report.info is not None
    case = CandidateSourceServer(known, report, report.info, context)
    for rule in SOURCE_DECISION_RULES:
        found = rule.check(case)
        if found is not None:
            problem = DIVERGENCE_PROBLEM_CODES.get(rule.code, "")
            return SourceDecision(action=rule.action, code=rule.code, problem=problem, **found._asdict())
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


SOURCE_DECISION_RULES: Final = (
    SourceDecisionRule(
        SourceDecisionCode.UNFIT,
        "stop",
        check_blocking_settings,
        "has the wrong flavor (MySQL or MariaDB), no binary log, no GTIDs, or the relay's own server id or UUID",
    ),
    SourceDecisionRule(
        SourceDecisionCode.CUT_OFF,
        "wait",
        check_left_replication_group,
        "is currently not an active member of its replication group or Galera cluster",
    ),
    SourceDecisionRule(
        SourceDecisionCode.LOOP,
        "wait",
        check_replication_loop,
        "is the source, but now replicates from the relay, which would form a loop",
    ),
    SourceDecisionRule(
        SourceDecisionCode.SECOND_WRITER,
        "stop",
        check_second_writable_primary,
        "is not the source, but is writable and has committed transactions that the relay will not get",
    ),
    SourceDecisionRule(
        SourceDecisionCode.STRANDED,
        "stop",
        check_unreplicated_commits,
        "is a read-only former source, and has transactions that the relay will not get",
    ),
    SourceDecisionRule(
        SourceDecisionCode.FILTERED,
        "stop",
        check_table_filtered_replica,
        "has replicated only some tables (`--tables`), and `kingbus source reseeded UUID` has not been run for it",
    ),
    SourceDecisionRule(
        SourceDecisionCode.AHEAD,
        "stop",
        check_ahead_of_source,
        "receives transactions that the relay's read-only source does not receive",
    ),
    SourceDecisionRule(
        SourceDecisionCode.RETIRED,
        "wait",
        check_is_replaced_former_source,
        "is a former source, and shows no sign of having been promoted again",
    ),
    SourceDecisionRule(SourceDecisionCode.STANDBY, "wait", check_unpromoted_standby, "has no claim"),
    SourceDecisionRule(
        SourceDecisionCode.OTHER_SERVER,
        "wait",
        check_place_is_unknown,
        "does not continue the log of a relay without GTIDs, which has not found its place there yet",
    ),
    SourceDecisionRule(
        SourceDecisionCode.NO_PLACE,
        "stop",
        check_place_is_refused,
        "has no proven place for a relay without GTIDs, or has earlier changes that need a decision",
    ),
    SourceDecisionRule(
        SourceDecisionCode.ON_RECORD,
        "stop",
        check_recorded_divergence,
        "was found earlier to have transactions that diverge from the relay's",
    ),
    SourceDecisionRule(
        SourceDecisionCode.GAP,
        "stop",
        check_purged_gtid_gap,
        "has purged binlog files with transactions that the relay lacks",
    ),
    SourceDecisionRule(
        SourceDecisionCode.ERRANT,
        "stop",
        check_errant_transactions,
        "would become the new source, but has errant transactions, purged or other than harmless",
    ),
    SourceDecisionRule(
        SourceDecisionCode.ELSEWHERE,
        "stop",
        check_other_candidate_is_ahead,
        "lacks transactions of the unreachable old source that another configured server has",
    ),
    SourceDecisionRule(
        SourceDecisionCode.UNDRAINED,
        "wait",
        check_old_source_is_ahead,
        "would replace a running source that has unrelayed transactions or still takes writes",
    ),
    SourceDecisionRule(
        SourceDecisionCode.STRAY,
        "stop",
        check_unrecoverable_gtids,
        "lacks transactions that the relay has, and will not get them because it is promoted or has skipped them",
    ),
    SourceDecisionRule(
        SourceDecisionCode.LAGGING,
        "wait",
        check_lagging_behind_relay,
        "lacks transactions that the relay has, but may still catch up",
    ),
    SourceDecisionRule(
        SourceDecisionCode.UNCOMPARED,
        "wait",
        check_history_comparison_pending,
        "has not yet sent its last transactions for comparison with the relay's",
    ),
    SourceDecisionRule(
        SourceDecisionCode.LOST,
        "stop",
        check_lost_transactions,
        "has lost transactions that it wrote itself, or has reused the GTID numbers of missing ones",
    ),
    SourceDecisionRule(
        SourceDecisionCode.DIFFERS,
        "stop",
        check_reused_gtids,
        "has other transactions, or empty ones, under GTIDs that the relay has stored or waived",
    ),
    SourceDecisionRule(
        SourceDecisionCode.LACKS_WAIVED,
        "stop",
        check_lost_waived_gtids,
        "lacks waived GTIDs of its own, so that it would use them again",
    ),
    SourceDecisionRule(
        SourceDecisionCode.ABANDONED,
        "stop",
        check_abandoned_transaction,
        "still has a transaction that was accepted as lost, whose GTID the replicas have with other content",
    ),
    SourceDecisionRule(
        SourceDecisionCode.UNPROVEN,
        "stop",
        check_comparison_refused,
        "refuses to send a transaction that must be compared with the relay's copy, has other columns in it, or has "
        "changes from before `gtid_mode=ON`",
    ),
    SourceDecisionRule(
        SourceDecisionCode.PEER,
        "change",
        _make_automatic_switch_rule(REASON_EQUIVALENT_PEER),
        "is equivalent to the source, for example a member of the same replication group",
    ),
    SourceDecisionRule(
        SourceDecisionCode.MOVED,
        "change",
        _make_automatic_switch_rule(REASON_ADDRESS_REASSIGNED),
        "now answers at the source's address, in place of the previous server",
    ),
    SourceDecisionRule(
        SourceDecisionCode.PROMOTED,
        "change",
        _make_automatic_switch_rule(REASON_SERVER_PROMOTED),
        "has been promoted to primary in place of the source",
    ),
    SourceDecisionRule(
        SourceDecisionCode.FAILOVER, "change", _accept_failover_target, "is named by an operator as the failover target"
    ),
    SourceDecisionRule(SourceDecisionCode.SOURCE, "continue", _accept_current_source, "is the source"),
)
"""The rules that decide whether the relay may replicate from a reachable server. They are tried in order, and the first
match wins.
"""

DECISION_TABLE_ROWS: Final = (
    _UNREACHABLE_DECISION_ROW,
    _REFUSED_DECISION_ROW,
    *(DecisionTableRow(rule.code, rule.action, rule.description) for rule in SOURCE_DECISION_RULES),
)
"""Every reason for which the relay does or does not replicate from a server, in order of precedence. The table in
docs/reference/source-decision.md is generated from these rows.
"""
