"""What the relay does when its source's address leads to a former source, or to a reader without a log."""

from typing import Any
from uuid import UUID

import pytest

from kingbus.base.pb.command_pb2 import ReceiverSession, RetiredServer, SourceChoice, SourceConfig
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.source.choice.decision import SourceDecision, decide_source_action, revise_for_wrong_server
from kingbus.relay.source.choice.inputs import (
    CandidateServerReport,
    HistoryComparison,
    RelaySourceState,
    SourceDecisionContext,
    SourceHealth,
)
from kingbus.relay.source.choice.own_transactions import OwnTransactions
from kingbus.relay.source.choice.place.verdict import Outcome, PlaceVerdict
from tests.support.source.server_info import source_info

BLUE, GREEN = str(UUID(int=0xA)), str(UUID(int=0xB))
OLD, ALL = f"{BLUE}:1-5", f"{BLUE}:1-5,{GREEN}:1-2"
MODES = pytest.mark.parametrize("mode", ["gtid", "position"])


def decide(
    mode: str,
    has: str,
    *,
    relay_has: str = ALL,
    health: SourceHealth = "doubtful",
    is_failover: bool = False,
    own: OwnTransactions | None = None,
    **info: Any,
) -> SourceDecision:
    """The relay has followed a switch from blue to green, and meets blue unless `info` says otherwise."""
    executed, at_server = GtidSet.parse(relay_has), GtidSet.parse(has)
    known = RelaySourceState(
        config=SourceConfig(addresses=["db:3306"], mode=mode),
        choice=SourceChoice(
            address="db:3306", server_uuid=GREEN, reason="moved", retired=[RetiredServer(server_uuid=BLUE)]
        ),
        source=ReceiverSession(source_uuid=GREEN),
        executed=executed,
        required_gtids=executed,
        is_empty=False,
        own_transactions=own or OwnTransactions(),
    )
    place = PlaceVerdict(outcome=Outcome.FOUND)
    if not at_server.contains(executed):
        place = PlaceVerdict(outcome=Outcome.REFUSED, text="it lacks some", advice="kingbus source accept-gap")
    report = CandidateServerReport(
        address="db:3306",
        info=source_info(**{"server_uuid": BLUE, "gtid_executed": at_server, "gtid_purged": GtidSet(), **info}),
        proof=HistoryComparison(),
        place=place if mode == "position" else None,
    )
    context = SourceDecisionContext(health=health, is_failover=is_failover)
    decision = decide_source_action(known, report, context)
    return revise_for_wrong_server(decision, known, report, context, is_at_place=relay_has == OLD)


def assert_waits(decision: SourceDecision, text: str) -> None:
    assert (decision.action, decision.problem, decision.is_divergence) == ("wait", "wrong-server", False)
    assert text in decision.text
    assert not any(word in decision.text + decision.advice for word in ("gap", "give-up", "purge", "fence", "seed"))


@MODES
@pytest.mark.parametrize("health", ["working", "doubtful", "lost"])
@pytest.mark.parametrize("read_only", [True, False])
@pytest.mark.parametrize("has", [OLD, f"{BLUE}:1-6", f"{BLUE}:1-5,{GREEN}:1"])
def test_a_former_source_that_lacks_transactions_is_waited_out(
    mode: str, has: str, read_only: bool, health: SourceHealth
) -> None:
    assert_waits(decide(mode, has, read_only=read_only, health=health), "a former source")


@MODES
def test_a_former_source_that_lacks_nothing_must_take_writes_or_have_replicated(mode: str) -> None:
    assert_waits(decide(mode, OLD, relay_has=OLD, read_only=True), "a former source")
    assert decide(mode, OLD, relay_has=OLD).action == "change"
    assert decide(mode, ALL, read_only=True).action == "change"


@pytest.mark.parametrize(("mode", "offer"), [("gtid", "give-up"), ("position", "accept-gap")])
def test_a_failover_to_the_former_source_names_what_must_be_decided(mode: str, offer: str) -> None:
    assert offer in decide(mode, OLD, is_failover=True).advice


@MODES
@pytest.mark.parametrize("uuid", [BLUE, GREEN, str(UUID(int=0xC))])
def test_only_a_read_only_server_without_a_log_is_taken_for_a_reader(mode: str, uuid: str) -> None:
    assert_waits(decide(mode, "", server_uuid=uuid, has_binlog=False, read_only=True), "no binary log")
    writer = decide(mode, ALL, server_uuid=GREEN, has_binlog=False)
    assert (writer.action, writer.code) == ("stop", "unfit")


@pytest.mark.parametrize("health", ["working", "doubtful"])
def test_commits_at_a_former_source_behind_the_address_are_not_hidden(health: SourceHealth) -> None:
    own = OwnTransactions(changes={(UUID(BLUE).bytes, "", 6): "rows of shop.orders"})

    decision = decide("gtid", f"{BLUE}:1-6", health=health, own=own, replication="none")

    assert "a former source" in decision.text
    if health == "working":
        assert (decision.action, decision.code) == ("stop", "second-writer")
    else:
        assert "no application writes there" in decision.text
