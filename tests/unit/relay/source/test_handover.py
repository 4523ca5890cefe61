"""When a new session may use the comparison that decided a failover."""

from dataclasses import replace

from kingbus.base.pb.command_pb2 import SourceChoice, SourceConfig
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.server_info import placeholder_source_info
from kingbus.relay.source.choice.handover import HANDOVER_SECONDS_MAX, HandedComparison
from kingbus.relay.source.choice.inputs import CandidateServerReport, HistoryComparison, RelaySourceState
from tests.support.source.scripted_source import A_TEXT, SOURCE_UUID


def test_a_comparison_is_void_after_any_change_or_delay() -> None:
    had, more = GtidSet.parse(f"{A_TEXT}:1-2"), GtidSet.parse(f"{A_TEXT}:1-3")
    known = RelaySourceState(config=SourceConfig(), choice=SourceChoice(), executed=had)
    info = replace(placeholder_source_info("db:1"), server_uuid=SOURCE_UUID, gtid_executed=had)
    report = CandidateServerReport(address="db:1", info=info, proof=HistoryComparison())
    handed = HandedComparison(known, report, 0)
    assert handed.proof_for(known, info, 0) is report.proof
    assert handed.proof_for(known, info, HANDOVER_SECONDS_MAX) is None
    assert handed.proof_for(replace(known, executed=more), info, 0) is None
    for changed in (
        replace(info, gtid_executed=more),
        replace(info, gtid_purged=had),
        replace(info, server_uuid=A_TEXT),
        replace(info, host_port_and_datadir="a clone"),
    ):
        assert handed.proof_for(known, changed, 0) is None
