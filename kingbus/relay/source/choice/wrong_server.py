"""Recognizes a server that the source's address leads to by mistake: a former source, or a reader without a log.

A stale DNS record does that after a switch or a failover, and it passes by itself. The general rules would refuse such
a server for what it lacks, and offer to go on without that. This module revises their decision, so that the relay waits
instead. A failover that an operator asks for is never revised, and so still names those offers. It does no I/O.
"""

from dataclasses import replace
from typing import Final

from kingbus.base.pb.command_pb2 import RetiredServer
from kingbus.base.problems import Effect, ProblemCode
from kingbus.base.texts import quote_shell_word
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE, SourceInfo
from kingbus.relay.source.choice.codes import SourceDecisionCode
from kingbus.relay.source.choice.decision import SourceDecision
from kingbus.relay.source.choice.differences import find_missing_gtids
from kingbus.relay.source.choice.inputs import CandidateServerReport, RelaySourceState, SourceDecisionContext
from kingbus.relay.state.choice import count_gtids_of_other_servers, decode_optional_gtid_set, select_gtids_written_by
from kingbus.relay.state.contents import RelayStateData

_WAIT: Final = "Wait until the address leads to the primary again"
_HAS_COMMITTED: Final = (
    ". It has committed transactions that readers do not get. They are unread, and may be only a provider's "
    "heartbeats; see that no application writes there"
)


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
