"""When a guard promotes or changes a server, and when it must not."""

import itertools
from dataclasses import replace

import pytest

from kingbus.binlog.gtid import GtidSet
from kingbus.procedures.attachment import next_node
from kingbus.procedures.guard.rule import Action, Do, choose, decide, readiness, tend
from kingbus.servers.dialect import Dialect
from kingbus.servers.facts import Facts
from kingbus.servers.replica_status import ReplicaStatus, ThreadError
from kingbus.servers.semi_sync import SAFE_SETTINGS, SemiSync
from kingbus.source.choice.fitness import Judgement
from kingbus.state.instances import Instance

COOL_DOWN = 600
FIT = Judgement(address="b:1", verdict="ready")
BEHIND = Judgement(address="c:1", verdict="behind")
UNFIT = Judgement(address="d:1", verdict="unfit", reason="d:1 has filters")
SOURCE = Judgement(address="a:1", verdict="ready")


def view(reach="lost", *, state="", candidate="b:1", obstacle="", since=None, reached_by=()):
    return {
        "source": candidate if state in {"switched", "done"} else "a:1",
        "reach": reach,
        "reached_by": list(reached_by),
        "obstacle": obstacle,
        "promotion": {"state": state, "candidate": candidate} if state else None,
        "seconds_since_failover": since,
    }


def test_guard_promotes_an_eligible_candidate_only_if_the_dead_source_had_safe_commits():
    """And then it does, unless another promotion has to be called off first."""
    for reach, state, begun, obstacle, since, standings, failed in itertools.product(
        ("heard", "reached", "lost", "unknown"),
        ("", "begun", "switched", "done", "calling-off", "called-off"),
        ("b:1", "d:1"),
        ("", "not safe"),
        (None, 0, COOL_DOWN - 1, COOL_DOWN),
        ([], [SOURCE], [UNFIT], [FIT], [SOURCE, UNFIT, BEHIND, FIT]),
        ((), ("b:1",)),
    ):
        now = view(reach, state=state, candidate=begun, obstacle=obstacle, since=since)
        action = decide(now, standings, cool_down=COOL_DOWN, failed=failed)
        case = now, standings, failed, action
        allowed = {each.address for each in standings if each.is_promotable} - {
            now["source"],
            *failed,
        }
        is_stuck = state == "switched" and begun in failed
        if (reach != "lost" and not is_stuck) or obstacle or since not in {None, COOL_DOWN}:
            allowed = set()
        if action.do is Do.PROMOTE:
            is_finishing = state == "switched" and action.target == begun
            assert is_finishing or action.target in allowed, case
            assert state != "calling-off" and (state != "begun" or action.target == begun), case
        elif action.do is Do.CALL_OFF:
            assert state in {"begun", "calling-off"}, case
        else:
            assert action.do is Do.WATCH and not allowed, case


@pytest.mark.parametrize(
    ("now", "failed", "wanted"),
    [
        (view(), (), Action(Do.PROMOTE, "b:1")),
        (view(), ("b:1",), Action(Do.PROMOTE, "c:1")),
        # What another guard has left is finished, also with the second best.
        (view(state="begun", candidate="c:1"), (), Action(Do.PROMOTE, "c:1")),
        (view("heard", state="switched", obstacle="x", since=0), (), Action(Do.PROMOTE, "b:1")),
        (view("heard", state="begun"), (), Action(Do.CALL_OFF)),
        (view(state="begun"), ("b:1",), Action(Do.CALL_OFF)),
        (view("unknown", state="begun"), (), Action(Do.WATCH)),
        (view("unknown", state="calling-off"), (), Action(Do.CALL_OFF)),
        # The candidate has died after the switch.
        (view(state="switched"), (), Action(Do.PROMOTE, "c:1")),
        (view("heard", state="switched"), ("b:1",), Action(Do.PROMOTE, "c:1")),
        (view("heard", state="begun") | {"maintenance_until": "soon"}, (), Action(Do.WATCH)),
        (view("reached", reached_by=["n2", "n3"]), (), Action(Do.WATCH)),
        (view(obstacle="not safe"), (), Action(Do.WATCH, why="not safe")),
        (view("heard", obstacle="not safe"), (), Action(Do.WATCH)),
    ],
)
def test_guard_decides_to_wait_or_promote_based_on_source_and_candidate_state(now, failed, wanted):
    assert decide(now, [UNFIT, BEHIND, FIT], cool_down=COOL_DOWN, failed=failed) == wanted


@pytest.mark.parametrize(
    ("now", "standings", "words"),
    [
        (view("heard", obstacle="not safe"), [FIT], "not safe"),
        (view("heard", since=1), [FIT], "--cool-down"),
        (view("heard"), [SOURCE, UNFIT], "d:1 has filters"),
        (view("heard"), [SOURCE], "is the source"),
    ],
)
def test_the_guard_reports_in_advance_why_a_failover_would_not_work(now, standings, words):
    ready, why = choose(now, standings, cool_down=COOL_DOWN)
    assert not ready and words in why


def test_patient_guard_waits_for_an_unreachable_source_unless_the_source_lost_commits():
    assert decide(view(), [FIT], cool_down=0, is_patient=True).do is Do.WATCH
    rolled_back = view() | {"lost_commits": "lacks commits"}
    assert decide(rolled_back, [FIT], cool_down=0, is_patient=True).do is Do.PROMOTE


HAD = GtidSet.parse("3e11fa47-71ca-11e1-9e33-c80aa9429562:1-9")
READ_ONLY = frozenset({"read_only"})
ON = SemiSync(word="source", settings=SAFE_SETTINGS | {"enabled": "ON"})
OFF = SemiSync(word="source", settings={"enabled": "OFF"})
WEAK = SemiSync(word="source", settings={"enabled": "ON", "timeout": "10000"})
RUNS = ReplicaStatus(address="relay:1", receives="Yes", applies=True)
REFUSED = ReplicaStatus(
    address="relay:1", user="replica_1", applies=True, receive_error=ThreadError(1045)
)
LOST = {"role": "former-source", "awaits_rejoin": True}


def tended(now, entry, facts):
    """The step for a read-only server that has restarted. Also checks what must prevent it."""

    def step(now, entry, facts):
        usual = {"uuid": "u", "executed": HAD, "started": 2, "guards": READ_ONLY}
        usual["dialect"] = Dialect.of_server("8.4.0")
        found = Facts(address="", server_id=1, **usual | facts)
        recorded = Instance(**{"identity": "u", "started": 1} | entry)
        return tend(view("heard") | {"semi_sync": True} | now, recorded, found, {"relay:1"})

    assert step(now, entry, facts | {"uuid": "stranger"}) is Do.WATCH
    assert step(now, entry | {"is_wiped": True}, facts) is Do.WATCH
    assert step(now, entry | {"role": "seeding"}, facts) is Do.WATCH
    assert step(now | view(state="begun"), entry, facts) is Do.WATCH
    paused = step(now | {"maintenance_until": "soon"}, entry, facts)
    assert paused in {Do.WATCH, Do.NOTE_START, Do.NOTE_WIPE}
    return step(now, entry, facts)


@pytest.mark.parametrize(
    ("now", "facts", "wanted"),
    [
        ({}, {}, Do.OPEN),
        ({}, {"guards": frozenset()}, Do.NOTE_START),
        ({"reach": "reached"}, {}, Do.WATCH),
        ({"reach": "reached"}, {"semi_sync": OFF}, Do.PROTECT),
        ({}, {"semi_sync": WEAK}, Do.PROTECT),
        ({}, {"semi_sync": None}, Do.PROTECT),
        ({}, {"links": (RUNS,)}, Do.WATCH),
        ({"reach": "lost", "lost_commits": "lacks"}, {}, Do.WATCH),
        ({"reach": "lost", "lost_commits": "lacks"}, {"guards": frozenset()}, Do.FENCE),
        ({"primary_evidence": "wrote"}, {"links": (RUNS,)}, Do.WATCH),
        ({"primary_evidence": "wrote"}, {"links": (ReplicaStatus(address="gone:1"),)}, Do.OPEN),
        ({"primary_evidence": "promoted"}, {"links": (RUNS,)}, Do.OPEN),
        ({"primary_evidence": "standby"}, {}, Do.WATCH),
        # What an operator has set stays.
        ({}, {"started": 1, "semi_sync": OFF}, Do.WATCH),
        ({}, {"set_by_hand": READ_ONLY}, Do.NOTE_START),
        ({}, {"semi_sync": OFF, "set_by_hand": {OFF.variable("enabled")}}, Do.OPEN),
        ({"semi_sync": False}, {"semi_sync": OFF}, Do.OPEN),
    ],
)
def test_guard_enables_semi_sync_on_a_restarted_source_before_making_it_writable(
    now, facts, wanted
):
    assert tended(now, {"address": "a:1", "role": "source"}, {"semi_sync": ON} | facts) is wanted


@pytest.mark.parametrize(
    ("entry", "facts", "wanted"),
    [
        ({"awaits_opening": True}, {"set_by_hand": READ_ONLY}, Do.OPEN),
        ({"awaits_opening": True}, {"set_by_hand": READ_ONLY, "started": 1}, Do.OPEN),
        ({"started": 0}, {}, Do.OPEN),
        ({"started": 0}, {"set_by_hand": READ_ONLY}, Do.NOTE_START),
        ({"started": 0}, {"dialect": Dialect.of_server("5.7.44")}, Do.NOTE_START),
        ({"started": 0}, {"guards": frozenset(), "semi_sync": WEAK}, Do.NOTE_START),
    ],
)
def test_guard_makes_the_source_writable_unless_an_operator_may_have_set_read_only(
    entry, facts, wanted
):
    source = {"address": "a:1", "role": "source"} | entry
    assert tended({}, source, {"semi_sync": ON} | facts) is wanted


def test_guard_promotes_a_lagging_candidate_but_does_not_report_it_as_ready():
    slow = replace(BEHIND, seconds_behind=300)
    assert decide(view(), [slow], cool_down=0) == Action(Do.PROMOTE, "c:1")
    assert readiness(view("heard"), [slow], cool_down=0)[0] == ""
    assert readiness(view("heard"), [slow, FIT], cool_down=0) == ("b:1", "")


@pytest.mark.parametrize(
    ("entry", "facts", "wanted"),
    [
        ({}, {}, Do.NOTE_START),
        ({}, {"guards": frozenset()}, Do.FENCE),
        ({}, {"semi_sync": ON}, Do.REJOIN),
        ({"started": 2}, {"semi_sync": ON}, Do.REJOIN),
        ({"started": 2}, {"semi_sync": replace(ON, waiting=1)}, Do.REJOIN),
        ({}, {"links": (ReplicaStatus(address="relay:1"),)}, Do.REJOIN),
        ({"started": 2}, {"links": (ReplicaStatus(address="relay:1"),)}, Do.WATCH),
        ({"started": 2}, {"links": (REFUSED,)}, Do.REJOIN),
        ({}, {"links": (), "guards": frozenset()}, Do.WATCH),
        ({}, {"links": (), "executed": GtidSet()}, Do.NOTE_WIPE),
        (LOST, {"links": ()}, Do.REJOIN),
        (LOST, {"links": (), "executed": GtidSet()}, Do.NOTE_WIPE),
        ({}, {"guards": frozenset(), "loading": "a dump"}, Do.WATCH),
        (LOST | {"started": 2}, {"guards": frozenset(), "loading": "a dump"}, Do.FENCE),
        (LOST | {"held": "confirmed", "started": 2}, {"links": ()}, Do.WATCH),
        (LOST | {"held": "confirmed"}, {"links": (), "guards": frozenset()}, Do.FENCE),
    ],
)
def test_guard_turns_every_server_except_the_source_into_a_read_only_replica(entry, facts, wanted):
    assert tended({}, {"address": "b:1"} | entry, {"links": (RUNS,)} | facts) is wanted


@pytest.mark.parametrize(
    ("version", "now", "link", "wanted"),
    [
        ("10.11.6-MariaDB", {}, {}, Do.MOVE),
        ("10.11.6-MariaDB", {}, {"has_backlog": True}, Do.WATCH),
        ("5.7.44", {}, {"has_backlog": True}, Do.MOVE),
        ("8.0.23", {}, {}, Do.WATCH),
        ("5.7.44", {}, {"receives": "No"}, Do.WATCH),
        ("5.7.44", {}, {"applies": False}, Do.WATCH),
        ("5.7.44", {}, {"is_by_gtid": False}, Do.WATCH),
        ("5.7.44", {}, {"address": "elsewhere:1"}, Do.WATCH),
        ("5.7.44", {}, {"receive_error": ThreadError(1045)}, Do.WATCH),
        ("5.7.44", view("lost"), {}, Do.WATCH),
        ("5.7.44", view("heard", state="begun", candidate="c:1"), {}, Do.WATCH),
    ],
)
def test_guard_repoints_a_replica_that_cannot_connect_to_its_only_relay_node(
    version, now, link, wanted
):
    stuck = replace(RUNS, receives="Connecting", receive_error=ThreadError(2003), is_by_gtid=True)
    facts = {"dialect": Dialect.of_server(version), "links": (replace(stuck, **link),)}
    assert tended(now, {"address": "b:1", "started": 2}, facts) is wanted


def test_replica_repointing_cycles_through_live_nodes_and_never_bypasses_a_proxy():
    sources = {"nodes": [{"host": host, "port": 1, "up": host != "b"} for host in "abcd"]}
    assert [next_node(sources, f"{host}:1").host for host in "abcd"] == list("ccda")
    assert next_node(sources, "proxy:1") is None
