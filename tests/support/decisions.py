"""Asks `source.choice.decision` about a server, with little to write."""

from kingbus.base.pb.command_pb2 import ReceiverSession, SourceChoice, SourceConfig
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.server_info import SourceInfo
from kingbus.relay.source.choice.decision import SourceDecision, decide_source_action
from kingbus.relay.source.choice.inputs import (
    CandidateServerReport,
    HistoryComparison,
    RelaySourceState,
    SourceDecisionContext,
)


def as_source(
    info: SourceInfo,
    executed: GtidSet | None = None,
    *,
    known: ReceiverSession | None = None,
    own_id: int = 0,
    own_uuid: str = "",
    **settings: object,
) -> SourceDecision:
    """The decision on a server that an operator has stored, and whose transactions are the same.

    `executed` is what the relay has, None if it is empty; `known` is its last session.
    """
    stored = RelaySourceState(
        config=SourceConfig(addresses=[info.address], **{"flavor": info.flavor, **settings}),
        choice=SourceChoice(address=info.address, reason="named", is_new=True),
        source=known,
        executed=executed or GtidSet(),
        required_gtids=executed or GtidSet(),
        is_empty=executed is None,
        relay_server_id=own_id,
        relay_server_uuid=own_uuid,
    )
    return decide_source_action(
        stored,
        CandidateServerReport(address=info.address, info=info, proof=HistoryComparison()),
        SourceDecisionContext(),
    )
