"""Who could be the next source, by what it has and what the relay has."""

from typing import Any

import pytest

from kingbus.base.pb.command_pb2 import ReceiverSession, SourceChoice, SourceConfig
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.group import ReplicationGroup
from kingbus.relay.source.choice.candidates import examination_to_assessment
from kingbus.relay.source.choice.decision import decide_source_action
from kingbus.relay.source.choice.flavors import create_server_gtid_comparer
from kingbus.relay.source.choice.inputs import (
    CandidateServerReport,
    HistoryComparison,
    RelaySourceState,
    SourceDecisionContext,
)
from kingbus.relay.source.choice.inquiry import ServerExamination
from kingbus.relay.source.choice.ranking import PromotionAssessment, rank_for_failover
from kingbus.relay.state.relay_state import RelayState
from tests.support.source.server_info import OTHER, UUID, source_info


def relay(executed: str) -> RelayState:
    """One that has received this from UUID."""
    state = RelayState()
    state.executed = GtidSet.parse(executed)
    state.names_used.add("binlog.000001", 1)
    state.source = ReceiverSession(source_uuid=UUID)
    return state


def judge(told: Any, state: RelayState, *, is_replica: bool, had: GtidSet | None = None) -> PromotionAssessment:
    known = RelaySourceState(
        config=SourceConfig(addresses=["old:3306"]),
        choice=SourceChoice(address="old:3306", server_uuid=UUID),
        source=state.source,
        executed=state.executed,
        required_gtids=state.executed if had is None else had,
        is_empty=False,
    )
    report = CandidateServerReport(
        address=told.address, info=told, replicates_from_relay=is_replica, proof=HistoryComparison()
    )
    decision = decide_source_action(known, report, SourceDecisionContext(is_failover=True))
    return examination_to_assessment(
        ServerExamination(relay_source_state=known, report=report, source_decision=decision)
    )


def candidate(executed: str, *, purged: str = "", **changed: Any) -> Any:
    return source_info(
        server_uuid=OTHER, gtid_executed=GtidSet.parse(executed), gtid_purged=GtidSet.parse(purged), **changed
    )


@pytest.mark.parametrize(
    ("has", "purged", "verdict", "missing", "extra"),
    [
        (f"{UUID}:1-9", "", "ready", "", ""),
        (f"{UUID}:1-9,{OTHER}:1", "", "ready", "", f"{OTHER}:1"),
        (f"{UUID}:1-4:7", "", "behind", f"{UUID}:5-6:8-9", ""),
        (f"{UUID}:1-12", f"{UUID}:1-11", "unfit", "", f"{UUID}:10-12"),
    ],
)
def test_failover_candidate_verdict_is_based_on_its_missing_and_extra_gtids(
    has: str, purged: str, verdict: str, missing: str, extra: str
) -> None:
    found = judge(candidate(has, purged=purged), relay(f"{UUID}:1-9"), is_replica=False)
    assert (found.verdict, str(found.missing_set), str(found.extra_gtids)) == (verdict, missing, extra)
    assert bool(found.reason) == (verdict != "ready")


def test_lagging_candidate_gets_a_hint_to_attach_to_the_relay_unless_already_attached() -> None:
    """A replica of the relay by itself, and any other server once it is one."""
    behind, state = candidate(f"{UUID}:1-4"), relay(f"{UUID}:1-9")
    assert judge(behind, state, is_replica=True).hint == ""
    assert "replica sql" in judge(behind, state, is_replica=False).hint


def test_lagging_group_replication_member_gets_no_hint_to_attach_to_the_relay() -> None:
    member = candidate(f"{UUID}:1-4", group=ReplicationGroup(members=("a:1",), role="secondary"))
    found = judge(member, relay(f"{UUID}:1-9"), is_replica=False)
    assert (found.verdict, found.hint) == ("behind", "")


def test_in_flight_commits_of_a_busy_source_are_not_reported_as_lost() -> None:
    """It waits for the acknowledgement of one transaction, and another came after its answer."""
    source = source_info(gtid_executed=GtidSet.parse(f"{UUID}:1-7"), gtid_owned=GtidSet.parse(f"{UUID}:8"))
    had = GtidSet.parse(f"{UUID}:1-8")
    found = judge(source, relay(f"{UUID}:1-9"), is_replica=False, had=had)
    assert (found.verdict, str(found.missing_set), str(found.extra_gtids)) == ("ready", "", "")


def test_failover_candidate_without_log_bin_is_rated_unfit() -> None:
    found = judge(candidate(f"{UUID}:1-9", has_binlog=False), relay(f"{UUID}:1-9"), is_replica=True)
    assert (found.verdict, "log_bin" in found.reason) == ("unfit", True)


def test_candidate_lacks_a_mariadb_domain_only_if_it_lacks_the_domains_last_gtid() -> None:
    """A replica that was seeded later knows nothing of the servers that wrote before."""
    told = candidate("0-1-5,0-2-7", version="10.11.18-MariaDB")
    assert (
        str(
            create_server_gtid_comparer(told).find_gtids_missing_at_server(
                GtidSet.parse("0-1-1..5:8..9,0-2-6..7"), None
            )
        )
        == "0-1-8..9"
    )
    assert not create_server_gtid_comparer(told).find_gtids_missing_at_server(GtidSet.parse("0-1-6,0-2-7"), None)


def test_candidates_are_ranked_by_fewest_missing_gtids() -> None:
    state = relay(f"{UUID}:1-9")
    sets = {"a:1": f"{UUID}:1-2", "b:1": f"{UUID}:1-8", "c:1": f"{UUID}:1-9"}
    found = [judge(candidate(has, address=address), state, is_replica=True) for address, has in sets.items()]
    assert [each.address for each in rank_for_failover(found)] == ["c:1", "b:1", "a:1"]
