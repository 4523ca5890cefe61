"""The decision on a server: each row of the manual's table, and what no sequence of events may do."""

from dataclasses import dataclass, field, replace
from typing import Any
from uuid import UUID

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kingbus.base.pb.command_pb2 import HistoryDiffers, ReceiverSession, SourceChoice, SourceConfig
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition, make_domain_server_key
from kingbus.mysql.servers.errors import SourceRefusedError, SourceUnreachableError
from kingbus.mysql.servers.group import ReplicationGroup
from kingbus.mysql.servers.server_info import SourceInfo
from kingbus.relay.source.choice.codes import SourceDecisionCode
from kingbus.relay.source.choice.decision import SOURCE_DECISION_RULES, SourceDecision, decide_source_action
from kingbus.relay.source.choice.differences import find_missing_gtids, find_possibly_errant_gtids
from kingbus.relay.source.choice.flavors.mariadb import include_unlogged_applied_gtids
from kingbus.relay.source.choice.inputs import (
    CandidateServerReport,
    HistoryComparison,
    OldSourceReport,
    RelaySourceState,
    SourceDecisionContext,
)
from kingbus.relay.source.choice.place.verdict import Outcome, PlaceVerdict
from kingbus.relay.source.choice.records import derive_source_choice
from kingbus.relay.source.choice.rules.case import wants_replica_as_source
from tests.support.source.server_info import source_info

A, B, C = (str(UUID(int=number)) for number in (0xA, 0xB, 0xC))
SAME = HistoryComparison()


def server(uuid: str, has: str = f"{A}:1-5", purged: str = "", **more: Any) -> SourceInfo:
    found = {"address": f"{uuid[-1]}:1", "gtid_executed": GtidSet.parse(has), **more}
    return source_info(server_uuid=uuid, gtid_purged=GtidSet.parse(purged), **found)


def asked(
    told: SourceInfo,
    *,
    source: str = A,
    has: str | GtidSet = f"{A}:1-5",
    choice: dict[str, Any] | None = None,
    config: dict[str, Any] | None = None,
    had: str = "",
    purged: str = "",
    waived: str = "",
    differing: str = "",
    domains: frozenset[int] = frozenset(),
    is_attached: bool = False,
    proof: HistoryComparison | None = SAME,
    place: PlaceVerdict | None = None,
    **context: Any,
) -> SourceDecision:
    """The relay has `has`, and pulls from `source`."""
    executed = GtidSet.parse(has) if isinstance(has, str) else has
    known = RelaySourceState(
        config=SourceConfig(addresses=["a:1", "b:1", "c:1"], **config or {}),
        choice=SourceChoice(
            **{"address": f"{source[-1]}:1", "server_uuid": source, "reason": "named", **(choice or {})}
        ),
        source=ReceiverSession(source_uuid=source),
        executed=executed,
        required_gtids=GtidSet.parse(had) if had else executed,
        purged=GtidSet.parse(purged),
        waived_gtids=GtidSet.parse(waived),
        is_empty=False,
        undeleted_gtid_domain_ids=domains,
        differing={differing: HistoryDiffers(source_uuid=differing, reason="x")},
    )
    report = CandidateServerReport(
        address=told.address, info=told, replicates_from_relay=is_attached, proof=proof, place=place
    )
    return decide_source_action(known, report, SourceDecisionContext(**context))


def failed(error: Exception) -> SourceDecision:
    known = RelaySourceState(config=SourceConfig(), choice=SourceChoice())
    return decide_source_action(known, CandidateServerReport(address="a:1", failure=error), SourceDecisionContext())


REPLACED = {"source": B, "choice": {"reason": "failover", "retired": [{"server_uuid": A}]}}
NAMED = {"is_failover": True}
FILTERED = {"filtered": [{"server_uuid": each, "user": "cdc"} for each in (A, B)]}
ONE = GtidSet.parse(f"{A}:5")
EXAMPLES = {
    "unreachable": lambda: failed(SourceUnreachableError("no")),
    "refused": lambda: failed(SourceRefusedError("no")),
    "unfit": lambda: asked(server(A, gtid_mode="OFF")),
    "cut-off": lambda: asked(server(A, group=ReplicationGroup(members=("a:1",), problem="no majority"))),
    "other-server": lambda: asked(server(B, address="a:1"), config={"mode": "position"}, health="doubtful"),
    "no-place": lambda: asked(
        server(B, address="a:1"),
        config={"mode": "position"},
        health="doubtful",
        place=PlaceVerdict(outcome=Outcome.REFUSED, text="it lacks one", advice="accept the gap"),
    ),
    "loop": lambda: asked(server(A), is_attached=True),
    "second-writer": lambda: asked(server(A, f"{A}:1-6"), **REPLACED),
    "stranded": lambda: asked(server(A, f"{A}:1-6", read_only=True), **REPLACED),
    "filtered": lambda: asked(server(B), choice=FILTERED, health="lost"),
    "ahead": lambda: asked(
        server(C, f"{A}:1-5,{B}:1", read_only=True),
        health="doubtful",
        is_stalled=True,
        former=OldSourceReport(address="a:1", info=server(A, read_only=True)),
    ),
    "retired": lambda: asked(server(A), **REPLACED, health="lost"),
    "standby": lambda: asked(server(B, read_only=True), health="lost"),
    "on-record": lambda: asked(server(A), differing=A),
    "gap": lambda: asked(server(A, f"{A}:1-9", f"{A}:1-7")),
    "errant": lambda: asked(server(B, f"{A}:1-5,{B}:1", read_only=True), **NAMED),
    "elsewhere": lambda: asked(server(B), **NAMED, others=(server(C, f"{A}:1-6"),)),
    "undrained": lambda: asked(server(B), **NAMED, former=OldSourceReport(address="a:1", info=server(A, f"{A}:1-6"))),
    "stray": lambda: asked(server(B, f"{A}:1-4", replication="none"), **NAMED),
    "lagging": lambda: asked(server(B, f"{A}:1-4"), **NAMED, is_attached=True),
    "uncompared": lambda: asked(server(B), **NAMED, proof=None, resumes_in_last_file=True),
    "lost": lambda: asked(server(A, f"{A}:1-4")),
    "differs": lambda: asked(server(A), proof=HistoryComparison(conflicting_gtids=ONE)),
    "lacks-waived": lambda: asked(server(B), **NAMED, waived=f"{B}:1-2"),
    "abandoned": lambda: asked(server(B), **NAMED, proof=HistoryComparison(abandoned=str(ONE))),
    "unproven": lambda: asked(server(B), **NAMED, proof=HistoryComparison(refusal="no")),
    "peer": lambda: asked(server(B, read_only=True), choice={"is_replica": True}, health="doubtful"),
    "moved": lambda: asked(server(B, address="a:1"), health="doubtful"),
    "promoted": lambda: asked(server(B, replication="none"), health="lost"),
    "failover": lambda: asked(server(A), **REPLACED, **NAMED),
    "source": lambda: asked(server(A), proof=None, resumes_in_last_file=True),
}


def test_filtered_client_with_the_sources_server_uuid_does_not_stop_the_receiver() -> None:
    assert asked(server(A), choice=FILTERED).allows_replication


def test_source_choice_table_has_exactly_one_row_per_decision_code() -> None:
    assert ["unreachable", "refused", *SOURCE_DECISION_RULES] == list(SourceDecisionCode)


@pytest.mark.parametrize(("code", "action"), [(code.value, code.action) for code in SourceDecisionCode])
def test_each_source_choice_rule_gives_the_expected_action_for_its_example(code: str, action: str) -> None:
    decision = EXAMPLES[code]()
    assert (decision.code, decision.action) == (code, action)
    assert bool(decision.text) != decision.allows_replication
    assert decision.hint or action != "stop" or code in {"refused", "unfit"}


@pytest.mark.parametrize(
    ("told", "health", "is_taken"),
    [
        (server(B, replication="none"), "lost", True),
        (server(B, replication="unseen"), "lost", False),
        (server(B), "doubtful", False),
        (server(B, f"{A}:1-5,{B}:1"), "doubtful", True),
        (server(B, gtid_owned=GtidSet.parse(f"{B}:1")), "doubtful", True),  # it waits for semi-sync
        (server(B, f"{A}:1-5,{B}:1"), "working", False),
        (server(B, replication="running"), "lost", False),
        (server(B, replication="stopped"), "lost", False),
        (server(B, replication="configured"), "lost", False),
        (server(B, f"{A}:1-5,{B}:1", replication="stopped"), "lost", True),
        (server(B, read_only=True, replication="none"), "lost", False),
    ],
)
def test_relay_switches_source_only_to_a_promoted_server(told: SourceInfo, health: str, is_taken: bool) -> None:
    assert asked(told, health=health).allows_replication == is_taken


def test_a_former_source_that_has_rejoined_is_described_like_any_other_replica() -> None:
    former = server(A, read_only=True)
    rejoined = asked(former, **REPLACED, is_attached=True, health="lost")
    assert rejoined.code == "retired"
    assert rejoined.text.endswith("replicates from this relay; it can be used once it is promoted")
    detached = asked(former, **REPLACED, health="lost")
    assert detached.text.endswith("is a former source, and has not been promoted again")


def test_relay_returns_to_an_old_source_only_if_it_has_the_new_sources_transactions() -> None:
    later = f"{A}:1-5,{B}:1"
    assert asked(server(A, later, replication="none"), **REPLACED, has=later, health="lost").code == "promoted"
    assert asked(server(A, replication="none"), **REPLACED, has=later, health="lost").code == "retired"
    # The successor's first transaction arrives while the retired server is being asked.
    assert not asked(
        server(A, replication="none"), **REPLACED, has=later, had=f"{A}:1-5", health="lost"
    ).allows_replication
    assert asked(server(A, f"{A}:1-6"), **REPLACED, health="demoted").code == "second-writer"
    by_itself = {"reason": "promoted", "retired": [{"server_uuid": A}]}
    assert asked(server(A, f"{A}:1-6"), source=B, choice=by_itself, health="demoted").allows_replication


def test_relay_falls_back_to_another_replica_as_source_only_if_semi_sync_is_off() -> None:
    reader, on_purpose = server(B, read_only=True, replication="running"), {"is_replica": True}
    assert asked(reader, choice=on_purpose, health="lost").code == "peer"
    assert asked(reader, choice=on_purpose, is_stalled=True).code == "peer"
    assert not asked(reader, choice=on_purpose).allows_replication
    assert not asked(reader, choice=on_purpose, config={"semi_sync": True}, health="lost").allows_replication
    assert not asked(reader, choice=on_purpose, health="lost", is_attached=True).allows_replication


def test_accept_unproven_override_expires_once_the_source_sends_a_new_transaction() -> None:
    trusted = {"choice": {"unproven_at": 5}, "proof": None}
    assert asked(server(A), **trusted).allows_replication
    assert asked(server(A, f"{A}:1-6"), has=f"{A}:1-6", **trusted).code == "uncompared"


def test_a_mariadb_server_that_has_missed_a_whole_domain_is_not_accepted() -> None:
    """Unless it was seeded with it, or the domain was deleted."""
    one, two = "mariadb-server-1", "mariadb-server-2"
    old = server(one, "1-1-100", version="10.11.18-MariaDB")
    relay = {"source": two, "has": "1-1-100,2-2-500", "config": {"flavor": "mariadb"}}
    retired = {"reason": "failover", "retired": [{"server_uuid": one}]}
    assert asked(old, **relay, choice=retired, health="lost").code == "retired"
    assert asked(old, **relay, **NAMED).allows_replication
    assert asked(old, **relay, **NAMED, domains=frozenset({1, 2})).code == "lagging"
    seeded = replace(old, applied=MariadbGtidPosition.parse("2-2-500"))
    assert asked(seeded, **relay, **NAMED, domains=frozenset({1, 2})).allows_replication


def mariadb(number: int, has: str, **more: Any) -> SourceInfo:
    return server(f"mariadb-server-{number}", has, version="10.11.18-MariaDB", server_id=number, **more)


def from_mariadb(told: SourceInfo, *runs: tuple[int, int, int]) -> SourceDecision:
    """An operator names a server. The relay has these numbers of these servers, from server 1."""
    has = GtidSet()
    for number, first, last in runs:
        has.add(make_domain_server_key(0, number), "", first, last)
    told = include_unlogged_applied_gtids(told, has, ReceiverSession(source_uuid="mariadb-server-1"))
    return asked(told, source="mariadb-server-1", has=has, config={"flavor": "mariadb"}, **NAMED)


@pytest.mark.parametrize("read_only", [False, True])
@pytest.mark.parametrize(("has", "may_replicate"), [("0-1-5", True), ("0-1-5,0-3-7", False)])
def test_hint_for_a_diverged_mariadb_server_is_to_discard_transactions_not_to_replicate(
    has: str, *, may_replicate: bool, read_only: bool
) -> None:
    told = mariadb(2, has, replication="none", read_only=read_only)
    hint = from_mariadb(told, (1, 1, 9)).hint
    assert ("replica sql" in hint) is may_replicate
    assert hint.endswith("give-up 0-1-6..9")


def test_discarding_mariadb_gtids_does_not_hide_a_gap_of_purged_gtids() -> None:
    told = mariadb(3, "0-1-13,0-3-30", purged="0-3-14")
    relay = {"source": "mariadb-server-1", "config": {"flavor": "mariadb"}}
    decision = asked(told, **relay, has="0-1-40", had="0-1-13", **NAMED)
    assert decision.hint.endswith("accept-gap 0-3-14")


@pytest.mark.parametrize("read_only", [False, True])
@pytest.mark.parametrize(("purged", "is_served"), [(f"{A}:1-2", True), (f"{A}:1-3", False)])
def test_hint_to_replicate_from_the_relay_appears_only_if_it_has_the_missing_gtids(
    purged: str, *, is_served: bool, read_only: bool
) -> None:
    told = server(B, f"{A}:1-2", read_only=read_only, replication="none")
    hint = asked(told, purged=purged, **NAMED).hint
    assert ("replica sql" in hint) is is_served
    assert (f"does not have {A}:3." in hint) is not is_served


@pytest.mark.parametrize("state", ["0-1-5,0-2-19", "0-2-19"])
@pytest.mark.parametrize("replication", ["none", "running"])
def test_mariadb_candidate_lacking_a_transaction_is_refused_even_if_it_has_later_gtids(
    state: str, replication: Any
) -> None:
    before = (1, 1, 5) if "0-1-5" in state else (2, 1, 5)
    told = mariadb(2, state, replication=replication)
    decision = from_mariadb(told, before, (1, 9, 9), (2, 6, 19))
    assert decision.code == "stray"
    assert decision.hint.endswith("give-up 0-1-9..9")
    assert "replica sql" not in decision.hint
    assert from_mariadb(told, (1, 1, 5), (2, 6, 19)).allows_replication, "it may be from a later backup"


@pytest.mark.parametrize(
    ("applied", "state", "code"),
    [(5, "", "failover"), (5, "0-2-7", "failover"), (8, "0-2-9", "gap"), (4, "", "lagging")],
)
def test_transactions_that_mariadb_applied_without_logging_count_as_purged(applied: int, state: str, code: str) -> None:
    told = mariadb(2, state, applied=MariadbGtidPosition.parse(f"0-1-{applied}"))
    assert from_mariadb(told, (1, 1, 5)).code == code


def test_mariadb_gtids_covered_by_an_accepted_gap_are_not_counted_as_missing() -> None:
    """A purged position stands for all numbers up to it, also those of other servers."""
    has = GtidSet.parse("0-1-64,0-3-80")
    known = RelaySourceState(
        config=SourceConfig(flavor="mariadb"), choice=SourceChoice(), required_gtids=has, purged=GtidSet.parse("0-3-77")
    )
    assert not find_missing_gtids(known, mariadb(2, "0-3-80"))


def test_relay_switches_from_a_demoted_source_once_the_new_primary_commits_a_write() -> None:
    both = f"{A}:1-5,{B}:1-2"
    former = OldSourceReport(address="a:1", info=server(A, both, read_only=True, replication="running"))
    now = {"has": both, "health": "demoted", "former": former}
    assert asked(server(B, both), **now).code == "standby"
    assert asked(server(B, both), **now, gtids_written_while_watched=GtidSet.parse(f"{B}:2")).code == "promoted"


def test_replica_that_commits_its_own_transactions_is_reported_as_a_second_writer() -> None:
    told = server(B, f"{A}:1-5,{B}:1-2", replication="running")
    now = {"former": OldSourceReport(address="a:1", info=server(A, replication="stopped"))}
    assert asked(told, **now).code == "standby"
    assert asked(told, **now, gtids_written_while_watched=GtidSet.parse(f"{B}:2")).code == "second-writer"


# A model of an estate ---------------------------------------------------------------------------

Transaction = tuple[str, int, int]
"""Uuid, number and content."""


def set_of(history: list[Transaction]) -> GtidSet:
    found = GtidSet()
    for uuid, number, _ in history:
        found.add(UUID(uuid).bytes, "", number, number)
    return found


@dataclass
class Server:
    uuid: str
    history: list[Transaction] = field(default_factory=list)
    is_up: bool = True
    read_only: bool = True
    upstream: Server | Estate | None = None
    is_stopped: bool = False

    def fetch(self) -> None:
        if self.is_up and self.upstream is not None and self.upstream.is_up and not self.is_stopped:
            has = {each[:2] for each in self.history}
            self.history += [each for each in self.upstream.history if each[:2] not in has]


class Estate:
    """Three servers and a relay that does what it is told by `decide`; `history` is the relay's."""

    is_up = True

    def __init__(self, *, sees_status: bool) -> None:
        self.servers = [Server(A, read_only=False), Server(B, upstream=self), Server(C)]
        self.primary = self.servers[2].upstream = self.servers[0]
        self.sees_status, self.contents = sees_status, iter(range(1000))
        self.history: list[Transaction] = []
        self.choice = SourceChoice(address="a:1", server_uuid=A, reason="named", number=1)
        self.last_source = A
        self.write(self.primary)
        self.history += self.primary.history

    @property
    def source(self) -> Server:
        return next(each for each in self.servers if each.uuid == self.choice.server_uuid)

    def write(self, at: Server) -> None:
        if at.is_up:
            number = 1 + sum(each[0] == at.uuid for each in at.history)
            at.history.append((at.uuid, number, next(self.contents)))

    def info(self, at: Server) -> SourceInfo | None:
        replication = "none" if at.upstream is None else "stopped" if at.is_stopped else "running"
        if replication != "running" and not self.sees_status:
            replication = "unseen"
        told = server(at.uuid, str(set_of(at.history)), read_only=at.read_only, replication=replication)
        return told if at.is_up else None

    def ask(self, at: Server, *, is_failover: bool = False) -> SourceDecision:
        """Decide on a server, and store what follows."""
        known = RelaySourceState(
            config=SourceConfig(addresses=["a:1", "b:1", "c:1"]),
            choice=self.choice,
            source=ReceiverSession(source_uuid=self.last_source),
            executed=set_of(self.history),
            required_gtids=set_of(self.history),
            is_empty=False,
        )
        told, source = self.info(at), self.source
        if told is None:
            return failed(SourceUnreachableError("down"))
        report = CandidateServerReport(
            address=told.address, info=told, replicates_from_relay=at.upstream is self and not at.is_stopped
        )
        health = "doubtful" if source.read_only else "working"
        if source.upstream is not None and not source.is_stopped and not self.choice.is_replica:
            health = "demoted"
        context = SourceDecisionContext(
            health=health if source.is_up else "lost",
            is_failover=is_failover,
            is_stalled=True,
            former=OldSourceReport(
                address=self.choice.address, info=self.info(source), is_replica_of_relay=source.upstream is self
            ),
        )
        decision = decide_source_action(known, report, context)
        if decision.code == "uncompared":
            report = replace(report, proof=self.proof(at, find_possibly_errant_gtids(known, told)))
            decision = decide_source_action(known, report, context)
        if decision.allows_replication:
            self.choice = derive_source_choice(known, report, decision)
        return decision

    def proof(self, at: Server, suspects: GtidSet) -> HistoryComparison:
        theirs = {each[:2]: each for each in at.history}
        other = [each for each in self.history if theirs.get(each[:2], each) != each]
        if self.history[-1] not in at.history:
            return HistoryComparison(conflicting_gtids=set_of(other))
        before = set_of(at.history[: at.history.index(self.history[-1])])
        own = [each for each in self.history if each[0] == at.uuid][-1:]
        return HistoryComparison(
            errant=before.intersect(suspects), conflicting_gtids=set_of(other if set(own) & set(other) else [])
        )

    def settle(self) -> list[SourceDecision]:
        """Let everything replicate; returns the last decision on each server."""
        for _ in range(3):
            for each in self.servers:
                each.fetch()
            decisions = [self.ask(each) for each in self.servers]
            if self.ask(self.source).allows_replication:
                self.last_source, has = self.source.uuid, set(self.history)
                self.history += [each for each in self.source.history if each not in has]
                assert self.history == self.source.history, "replicas differ from the source"
        return decisions

    def promote(self, new: Server, *, tells_relay: bool) -> None:
        """As a failover tool does, or as the manual says."""
        old = self.primary
        if new is old or not new.is_up:
            return
        old.read_only |= old.is_up
        if tells_relay:
            self.settle()
            if not self.ask(new, is_failover=True).allows_replication:
                old.read_only = False
                return
            assert not old.is_up or self.source is not old, "it has changed"
        new.upstream, new.read_only, self.primary = None, False, new

    def happen(self, event: str, at: Server) -> None:
        match event:
            case "write":
                self.write(self.primary)
            case "errant":
                self.write(at)
            case "kill" | "start":
                at.is_up = event == "start"
            case "stop" | "resume":
                at.is_stopped = event == "stop"
            case "tool" | "failover":
                self.promote(at, tells_relay=event == "failover")
            case "follow" if at is not self.primary:
                at.upstream, at.read_only = self.primary, True
            case "put back" if at is self.source and at.history[-1:] and at.history[-1][0] == at.uuid:
                del at.history[-1]
            case "settle":
                self.settle()


EVENTS = ("write", "errant", "kill", "start", "stop", "resume", "tool", "failover", "follow", "put back", "settle")


@settings(max_examples=300)
@given(st.booleans(), st.lists(st.tuples(st.sampled_from(EVENTS), st.integers(0, 2)), max_size=12))
def test_relay_reports_healthy_only_if_its_history_matches_the_primarys(
    sees_status: bool, events: list[tuple[str, int]]
) -> None:
    """`settle` checks that whatever is pulled from has the relay's history, in the same order."""
    estate = Estate(sees_status=sees_status)
    for event, number in events:
        estate.happen(event, estate.servers[number])
    estate.primary.is_up = True
    estate.write(estate.primary)
    decisions = estate.settle()
    is_green = (
        estate.ask(estate.source).allows_replication
        and not estate.source.read_only
        and all(each.action != "stop" for each in decisions)
    )
    assert not is_green or estate.history == estate.primary.history


def test_failback_to_a_former_source_that_has_not_caught_up_is_refused_with_a_hint() -> None:
    """Its successor is its replica now, and has one more transaction, which the relay has too."""
    again = server(A, f"{A}:1-6,{B}:1-2")
    has = f"{A}:1-6,{B}:1-3"

    decision = asked(again, **REPLACED, has=has, health="demoted", config={"semi_sync": True})

    assert decision.code == "stray"
    assert "Switch semi-sync off there" in decision.hint


def test_commit_awaiting_semi_sync_on_the_new_primary_is_not_counted_as_missing() -> None:
    """The relay has it through the old source, which is a replica now and acknowledges nothing."""
    waiting = server(B, f"{A}:1-5", gtid_owned=GtidSet.parse(f"{B}:1"), has_semi_sync=True)

    assert asked(waiting, **NAMED, has=f"{A}:1-5,{B}:1").code == "failover"


@pytest.mark.parametrize(("reason", "was_replica"), [("named", False), ("failover", True)])
def test_source_reached_at_a_new_address_keeps_its_primary_or_replica_role(reason: str, *, was_replica: bool) -> None:
    choice = SourceChoice(address="vip:1", server_uuid=A, reason=reason, is_replica=was_replica)
    known = RelaySourceState(config=SourceConfig(), choice=choice)
    report = CandidateServerReport(address="a:1", info=server(A, read_only=True, replication="running"))
    moved = derive_source_choice(known, report, SourceDecision(action="change", code=SourceDecisionCode.PEER))
    assert (moved.address, moved.is_replica) == ("a:1", was_replica)
    assert not wants_replica_as_source(replace(known, choice=moved))


def test_receiver_keeps_its_working_address_when_the_source_has_a_second_address() -> None:
    """A read-only one is doubtful under both, and a change would call its promotion off."""
    twin = server(A, address="b:1", read_only=True)
    assert asked(twin, health="doubtful").code == "peer"
    assert not asked(twin, health="doubtful", resumes_in_last_file=True).allows_replication
    switched = {"promotion": {"state": "switched", "candidate": "a:1"}}
    assert not asked(twin, health="doubtful", choice=switched).allows_replication
