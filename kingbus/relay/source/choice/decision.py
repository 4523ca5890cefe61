"""Decides whether the relay may replicate from a database server: continue, switch to it, wait or stop. This module
does no I/O.

`decide_source_action` takes the relay's stored state, the server's reported state and the reason for asking. The first
matching rule in `SOURCE_DECISION_RULES` gives the answer. Replication, source monitoring and the commands `source
check`, `start`, `candidates` and `failover` all use this module. The module `codes` says what each answer means.

`revise_for_wrong_server` recognizes a server that the source's address leads to by mistake: a former source, or a
reader without a log. A stale DNS record does that after a switch or a failover, and it passes by itself. The general
rules would refuse such a server for what it lacks, and offer to go on without that. Their decision is revised, so that
the relay waits instead. A failover that an operator asks for is never revised, and so still names those offers.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final

from kingbus.base.pb.command_pb2 import HistoryDiffers, RetiredServer
from kingbus.base.problems import Effect, ProblemCode
from kingbus.base.texts import quote_shell_word, remove_backticks
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.errors import SourceRefusedError, SourceUnreachableError
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE, SourceInfo
from kingbus.relay.source.choice.codes import SourceDecisionAction, SourceDecisionCode
from kingbus.relay.source.choice.differences import find_missing_gtids, find_possibly_errant_gtids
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
from kingbus.relay.source.choice.rules.lag import (
    check_lagging_behind_relay,
    check_old_source_is_ahead,
    check_other_candidate_is_ahead,
    check_unrecoverable_gtids,
)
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
    count_gtids_of_other_servers,
    decode_optional_gtid_set,
    select_gtids_written_by,
)
from kingbus.relay.state.contents import RelayStateData

_WAIT: Final = "Wait until the address leads to the primary again"
_HAS_COMMITTED: Final = (
    ". It has committed transactions that readers do not get. They are unread, and may be only a provider's "
    "heartbeats; see that no application writes there"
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


def is_still_at_place(state: RelayStateData) -> bool:
    """Return whether a relay without GTIDs has received nothing beyond the place at which it last went on."""
    if not state.place.ranges or state.place.epoch != state.epoch:
        return False
    if not state.is_newest_file_of_current_source:
        return True
    last = state.place.ranges[-1]
    return state.files[-1].name == last.file_name and state.visible.position <= last.start


def revise_for_wrong_server(
    decision: SourceDecision,
    known: RelaySourceState,
    report: CandidateServerReport,
    context: SourceDecisionContext,
    *,
    is_at_place: bool = False,
) -> SourceDecision:
    """Return the decision to wait if the source's address leads to a wrong server, and otherwise `decision`.

    `is_at_place` is the result of `is_still_at_place`.
    """
    info, address, choice = report.info, report.address, known.choice
    if info is None or report.failure is not None or context.is_failover or address != choice.address:
        return decision
    if info.read_only and not info.has_binlog and known.source is not None:
        return _wait(
            SourceDecisionCode.STANDBY,
            f"{address} leads to a read-only server that writes no binary log, such as a reader during a failover",
            f"{_WAIT}. If this server is meant to be the source, start it with log_bin",
        )
    uuid = info.server_uuid.lower()
    retired = next((each for each in choice.retired if each.server_uuid == uuid), None)
    if retired is None or choice.server_uuid in {"", uuid} or decision.code == SourceDecisionCode.UNCOMPARED:
        return decision
    text = f"{address} leads to a former source ({uuid}), and not to the server that replaced it"
    if decision.code == SourceDecisionCode.OTHER_SERVER:
        return replace(decision, text=f"{text}. {decision.text}")
    if _is_switch_back(decision, known, info, retired, is_at_place=is_at_place):
        return decision
    if decision.code in {SourceDecisionCode.SECOND_WRITER, SourceDecisionCode.STRANDED}:
        if known.own_transactions.changes:
            return replace(decision, text=f"{text}. {decision.text}")
        text += _HAS_COMMITTED
    elif known.config.mode != FILE_POSITION_MODE and _has_unrelayed_commits(known, info, retired):
        text += _HAS_COMMITTED
    advice = (
        f"{_WAIT}. Only if you have gone back to that server for good: `kingbus source failover --to "
        f"{quote_shell_word(address)}`, which goes on there or names what you must decide first"
    )
    return replace(_wait(SourceDecisionCode.RETIRED, text, advice), differs=decision.differs)


def _has_unrelayed_commits(known: RelaySourceState, info: SourceInfo, retired: RetiredServer) -> bool:
    harmless = known.own_transactions.harmless.union(decode_optional_gtid_set(retired.harmless))
    return bool(
        select_gtids_written_by(retired.server_uuid, info.gtid_executed).subtract(known.executed.union(harmless))
    )


def _is_switch_back(
    decision: SourceDecision, known: RelaySourceState, info: SourceInfo, retired: RetiredServer, *, is_at_place: bool
) -> bool:
    """Return whether a former source lacks nothing, and either takes writes or has replicated from its successor."""
    if known.config.mode == FILE_POSITION_MODE:
        # The search has found all of the relay's last changes there, including any that came from the successor.
        has_followed = not is_at_place
    else:
        shared = known.executed.intersect(info.gtid_executed)
        has_followed = count_gtids_of_other_servers(retired.server_uuid, shared) > retired.of_others
    if decision.code == SourceDecisionCode.ERRANT:
        return has_followed and not find_missing_gtids(known, info)
    is_dormant = decision.code == SourceDecisionCode.MOVED and info.read_only and not has_followed
    return decision.allows_replication and not is_dormant


def _wait(code: SourceDecisionCode, text: str, advice: str) -> SourceDecision:
    return SourceDecision(
        action="wait", code=code, text=text, advice=advice, effect=Effect.WAITS, problem=ProblemCode.WRONG_SERVER
    )
