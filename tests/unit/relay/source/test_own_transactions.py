"""A new source's own transactions: how they are sorted, and what is decided with them."""

from dataclasses import replace
from typing import Any
from uuid import UUID

import pytest

from kingbus.base.pb.command_pb2 import ReceiverSession, SourceChoice, SourceConfig
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.protocol.providers import Provider
from kingbus.relay.source.choice.decision import SourceDecision, decide_source_action
from kingbus.relay.source.choice.inputs import (
    CandidateServerReport,
    HistoryComparison,
    RelaySourceState,
    SourceDecisionContext,
)
from kingbus.relay.source.choice.own_transactions import INTERVALS_MAX, OwnTransactions, OwnTransactionSorter
from kingbus.relay.source.choice.unshared import find_gtids_to_waive
from tests.support.binlog.transactions import between_begin_and_commit, gtid, rows_of, statement
from tests.support.source.server_info import source_info

A, B, C = (str(UUID(int=number)) for number in (0xA, 0xB, 0xC))
BEAT = between_begin_and_commit(*rows_of("mysql.rds_heartbeat2"))
COLUMN = [statement("ALTER TABLE orders ADD note TEXT")]
ALL = GtidSet.parse(f"{B}:1-1000000")


def of_b(numbers: str) -> GtidSet:
    return GtidSet.parse(f"{B}:{numbers}" if numbers else "")


def sort(*transactions: list[bytes], has_holes: bool = False) -> OwnTransactions:
    sorter = OwnTransactionSorter(has_holes=has_holes, providers=[Provider.RDS])
    for number, events in enumerate(transactions, 1):
        for event in (gtid(B, number), *events):
            sorter.take(event, ALL)
    return sorter.result(ALL)


def test_heartbeats_around_a_change_are_needless_and_the_change_is_named() -> None:
    own = sort(BEAT, COLUMN, BEAT)
    assert own.harmless == own.needless == of_b("1:3")
    assert own.describe(of_b("2")) == " (ALTER TABLE shop.orders)"
    assert "unknown" in OwnTransactions().describe(of_b("2"))


def test_table_that_the_provider_created_is_relayed_with_its_rows() -> None:
    rows = between_begin_and_commit(*rows_of("mysql.rds_new"))
    own = sort([statement("CREATE TABLE mysql.rds_new (id INT)")], BEAT, rows)
    assert (own.harmless, own.needless) == (of_b("1-3"), of_b("2"))


def test_same_text_in_another_schema_is_no_bookkeeping() -> None:
    text = "INSERT INTO rds_heartbeat2 VALUES (1, 5)"
    own = sort(*(between_begin_and_commit(statement(text, schema)) for schema in ("mysql", "shop")))
    assert own.harmless == of_b("1")


def test_transaction_that_breaks_off_is_a_change() -> None:
    assert sort(BEAT[:-1], BEAT).harmless == of_b("2")


def test_heartbeat_never_covers_an_earlier_change_where_gtids_stand_for_lower_numbers() -> None:
    assert sort(BEAT, COLUMN, BEAT, has_holes=True).harmless == of_b("1")


def test_needless_transactions_have_a_limited_number_of_intervals() -> None:
    created = [statement("CREATE TABLE mysql.rds_new (id INT)")]
    assert sort(*[created, BEAT] * (INTERVALS_MAX + 5)).needless.interval_count == INTERVALS_MAX


def relay(accepted: str = "", **more: Any) -> RelaySourceState:
    executed = GtidSet.parse(f"{A}:1-5")
    return RelaySourceState(
        config=SourceConfig(addresses=["a:1"]),
        choice=SourceChoice(address="a:1", server_uuid=A, reason="named"),
        source=ReceiverSession(source_uuid=A),
        executed=executed,
        required_gtids=executed,
        is_empty=False,
        accepted_errant_gtids=GtidSet.parse(accepted),
        newly_accepted_gtids=GtidSet.parse(accepted),
        **more,
    )


def decide(known: RelaySourceState, purged: str, *, uuid: str = B, errant: str = "", **more: Any) -> SourceDecision:
    executed = GtidSet.parse(f"{A}:1-5,{B}:1-4").union(GtidSet.parse(purged))
    info = source_info(address="a:1", server_uuid=uuid, gtid_executed=executed, gtid_purged=GtidSet.parse(purged))
    report = CandidateServerReport(address="a:1", info=info, proof=HistoryComparison(errant=of_b(errant)))
    return decide_source_action(known, report, SourceDecisionContext(health="doubtful", **more))


def test_transaction_purged_before_a_replicated_one_is_errant_and_a_gap_first() -> None:
    decision = decide(relay(), f"{A}:1-4,{B}:1")
    assert decision.code == "errant" and "unknown" in decision.text
    assert f"`kingbus source failover --to a:1 --accept-errant {B}:1`" in decision.advice
    assert decision.advice.startswith(f"Go on with a gap: `kingbus source accept-gap {B}:1`")
    assert "--erase" not in decision.advice


@pytest.mark.parametrize("is_replica", [False, True])
def test_a_named_server_that_has_taken_over_is_never_to_be_erased(is_replica: bool) -> None:
    executed = GtidSet.parse(f"{A}:1-5,{B}:1-4")
    info = source_info(
        address="b:1", server_uuid=B, gtid_executed=executed, gtid_purged=GtidSet(), read_only=is_replica
    )
    report = CandidateServerReport(address="b:1", info=info, proof=HistoryComparison(errant=of_b("1")))
    decision = decide_source_action(relay(), report, SourceDecisionContext(health="doubtful", is_failover=True))
    assert (decision.code, "--erase" in decision.advice) == ("errant", is_replica)


def test_both_ways_are_offered_if_the_server_may_have_purged_what_it_wrote_as_the_primary() -> None:
    decision = decide(relay(), f"{A}:1-5,{B}:1-3")
    assert decision.code == "gap" and "unknown" in decision.text
    assert f"accept-gap {B}:1-3" in decision.advice and f"--accept-errant {B}:1-3" in decision.advice


@pytest.mark.parametrize("purged", [f"{A}:1-4,{B}:1-2", f"{A}:1-5,{B}:1-2"])
def test_purged_transactions_are_taken_only_if_the_request_names_all(purged: str) -> None:
    assert decide(relay(f"{B}:1-2"), purged, is_failover=True).allows_replication
    assert not decide(relay(f"{B}:1"), purged, is_failover=True).allows_replication
    # These were accepted in order to be relayed.
    assert not decide(replace(relay(f"{B}:1-2"), newly_accepted_gtids=GtidSet()), purged).allows_replication


@pytest.mark.parametrize(("uuid", "purged"), [(B, f"{B}:1,{C}:1"), (B, f"{A}:1-6"), (A, f"{A}:1-6")])
def test_purged_transactions_of_other_servers_or_of_the_present_source_remain_a_gap(uuid: str, purged: str) -> None:
    decision = decide(relay(purged), purged, uuid=uuid, is_failover=True)
    assert decision.code == "gap" and "--accept-errant" not in decision.advice


def test_advice_names_only_the_change_and_keeps_what_the_request_accepts() -> None:
    known = relay(f"{B}:1", own_transactions=sort(BEAT, BEAT, COLUMN))
    decision = decide(known, f"{B}:1", errant="2-3", is_failover=True)
    assert f"{B}:3 (ALTER TABLE shop.orders)" in decision.text and f"--accept-errant {B}:1:3`" in decision.advice


def test_only_purged_and_needless_transactions_are_waived() -> None:
    known = relay(f"{B}:1:3-9", own_transactions=OwnTransactions(harmless=of_b("2"), needless=of_b("2")))
    info = source_info(server_uuid=B, gtid_executed=of_b("1-4"), gtid_purged=of_b("1"))
    assert find_gtids_to_waive(known, info) == of_b("1-2")


def test_heartbeats_are_no_sign_that_a_standby_was_promoted() -> None:
    info = source_info(address="b:1", server_uuid=B, gtid_executed=GtidSet.parse(f"{A}:1-5,{B}:1"))
    report = CandidateServerReport(address="b:1", info=info, proof=HistoryComparison())
    decision = decide_source_action(
        relay(own_transactions=sort(BEAT)), report, SourceDecisionContext(health="doubtful")
    )
    assert not decision.allows_replication
