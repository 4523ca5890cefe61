"""When a guard promotes or changes a server, and when it must not."""

import itertools
from dataclasses import asdict, replace

import pytest

from kingbus.failover.guard.readiness import Login, assess_failover_readiness, is_login_outdated
from kingbus.failover.guard.rule import (
    Action,
    GuardAction,
    decide_failover,
    decide_server_action,
    is_server_action_outdated,
    rank_promotable_replicas,
)
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.attachment import choose_next_relay_node
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.privileges import ALL_PRIVILEGES_GRANTS, Grants
from kingbus.mysql.servers.replica_status import ReplicaStatus, ReplicationThreadError
from kingbus.mysql.servers.semi_sync import LOSSLESS_SEMI_SYNC_SETTINGS, SemiSyncState
from kingbus.relay.source.choice.ranking import PromotionAssessment
from kingbus.relay.state.failover_obstacles import FailoverObstacle, FailoverObstacleKind
from kingbus.relay.state.instances import DatabaseInstance

COOL_DOWN = 600
FIT = PromotionAssessment(address="b:1", verdict="ready")
BEHIND = PromotionAssessment(address="c:1", verdict="behind")
UNFIT = PromotionAssessment(address="d:1", verdict="unfit", reason="d:1 has filters")
SOURCE = PromotionAssessment(address="a:1", verdict="ready")


def view(reach="lost", *, state="", candidate="b:1", obstacle="", since=None, reached_by=()):
    return {
        "source": candidate if state in {"switched", "done"} else "a:1",
        "reach": reach,
        "reached_by": list(reached_by),
        "obstacle": obstacle,
        "promotion": {"state": state, "candidate": candidate} if state else None,
        "seconds_since_failover": since,
        "instances": [],
        "primary_evidence": "",
        "leaving_listeners": [],
        "removed_listeners": [],
    }


def test_guard_fails_over_only_if_the_dead_sources_commits_were_protected_by_semi_sync():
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
        action = decide_failover(now, standings, cool_down=COOL_DOWN, failed=failed)
        case = now, standings, failed, action
        allowed = {each.address for each in standings if each.is_promotable} - {now["source"], *failed}
        is_stuck = state == "switched" and begun in failed
        if (reach != "lost" and not is_stuck) or obstacle or since not in {None, COOL_DOWN}:
            allowed = set()
        if action.action is GuardAction.PROMOTE:
            is_finishing = state == "switched" and action.candidate_address == begun
            assert is_finishing or action.candidate_address in allowed, case
            assert state != "calling-off" and (state != "begun" or action.candidate_address == begun), case
        elif action.action is GuardAction.CALL_OFF:
            assert state in {"begun", "calling-off"}, case
        else:
            assert action.action is GuardAction.WATCH and not allowed, case


@pytest.mark.parametrize(
    ("now", "failed", "wanted"),
    [
        (view(), (), Action(GuardAction.PROMOTE, "b:1")),
        (view(), ("b:1",), Action(GuardAction.PROMOTE, "c:1")),
        # What another guard has left is finished, also with the second best.
        (view(state="begun", candidate="c:1"), (), Action(GuardAction.PROMOTE, "c:1")),
        (view("heard", state="switched", obstacle="x", since=0), (), Action(GuardAction.PROMOTE, "b:1")),
        (view("heard", state="begun"), (), Action(GuardAction.CALL_OFF)),
        (view(state="begun"), ("b:1",), Action(GuardAction.CALL_OFF)),
        (view("unknown", state="begun"), (), Action(GuardAction.WATCH)),
        (view("unknown", state="calling-off"), (), Action(GuardAction.CALL_OFF)),
        # The candidate has died after the switch.
        (view(state="switched"), (), Action(GuardAction.PROMOTE, "c:1")),
        (view("heard", state="switched"), ("b:1",), Action(GuardAction.PROMOTE, "c:1")),
        (view("heard", state="begun") | {"maintenance_until": "soon"}, (), Action(GuardAction.WATCH)),
        (view("reached", reached_by=["n2", "n3"]), (), Action(GuardAction.WATCH)),
        (
            view(obstacle="not safe"),
            (),
            Action(GuardAction.WATCH, obstacle=FailoverObstacle(FailoverObstacleKind.OTHER, "not safe")),
        ),
        (view("heard", obstacle="not safe"), (), Action(GuardAction.WATCH)),
    ],
)
def test_guard_decides_to_wait_or_promote_based_on_source_and_candidate_state(now, failed, wanted):
    assert decide_failover(now, [UNFIT, BEHIND, FIT], cool_down=COOL_DOWN, failed=failed) == wanted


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
    ready, why = rank_promotable_replicas(now, standings, cool_down=COOL_DOWN)
    assert not ready and words in why.text


def test_guard_in_patient_mode_waits_for_an_unreachable_source_unless_it_lost_commits():
    assert decide_failover(view(), [FIT], cool_down=0, is_patient=True).action is GuardAction.WATCH
    rolled_back = view() | {"lost_commits": "lacks commits"}
    assert decide_failover(rolled_back, [FIT], cool_down=0, is_patient=True).action is GuardAction.PROMOTE


HAD = GtidSet.parse("3e11fa47-71ca-11e1-9e33-c80aa9429562:1-9")
READ_ONLY = frozenset({"read_only"})
ON = SemiSyncState(word="source", settings=LOSSLESS_SEMI_SYNC_SETTINGS | {"enabled": "ON"})
OFF = SemiSyncState(word="source", settings={"enabled": "OFF"})
WEAK = SemiSyncState(word="source", settings={"enabled": "ON", "timeout": "10000"})
RUNS = ReplicaStatus(address="relay:1", receives="Yes", applies=True)
REFUSED = ReplicaStatus(address="relay:1", user="replica_1", applies=True, receive_error=ReplicationThreadError(1045))
LOST = {"role": "former-source", "awaits_rejoin": True}


def tended(now, entry, facts):
    """The step for a read-only server that has restarted. Also checks what must prevent it."""

    def step(now, entry, facts):
        usual = {"uuid": "u", "executed": HAD, "started": 2, "guards": READ_ONLY}
        usual["dialect"] = ReplicationSqlDialect.from_version_string("8.4.0")
        found = DatabaseServerFacts(address="", server_id=1, **usual | facts)
        recorded = DatabaseInstance(**{"identity": "u", "started": 1} | entry)
        return decide_server_action(view("heard") | {"semi_sync": True} | now, recorded, found, {"relay:1"})

    assert step(now, entry, facts | {"uuid": "stranger"}) is GuardAction.WATCH
    assert step(now, entry | {"is_wiped": True}, facts) is GuardAction.WATCH
    assert step(now, entry | {"role": "seeding"}, facts) is GuardAction.WATCH
    assert step(now | view(state="begun"), entry, facts) is GuardAction.WATCH
    paused = step(now | {"maintenance_until": "soon"}, entry, facts)
    assert paused in {GuardAction.WATCH, GuardAction.NOTE_START, GuardAction.NOTE_WIPE}
    return step(now, entry, facts)


@pytest.mark.parametrize(
    ("now", "facts", "wanted"),
    [
        ({}, {}, GuardAction.OPEN),
        ({}, {"guards": frozenset()}, GuardAction.NOTE_START),
        ({"reach": "reached"}, {}, GuardAction.WATCH),
        ({"reach": "reached"}, {"semi_sync": OFF}, GuardAction.PROTECT),
        ({}, {"semi_sync": WEAK}, GuardAction.PROTECT),
        ({}, {"semi_sync": None}, GuardAction.PROTECT),
        ({}, {"links": (RUNS,)}, GuardAction.WATCH),
        ({"reach": "lost", "lost_commits": "lacks"}, {}, GuardAction.WATCH),
        ({"reach": "lost", "lost_commits": "lacks"}, {"guards": frozenset()}, GuardAction.FENCE),
        ({"primary_evidence": "wrote"}, {"links": (RUNS,)}, GuardAction.WATCH),
        ({"primary_evidence": "wrote"}, {"links": (ReplicaStatus(address="gone:1"),)}, GuardAction.OPEN),
        ({"primary_evidence": "promoted"}, {"links": (RUNS,)}, GuardAction.OPEN),
        ({"primary_evidence": "standby"}, {}, GuardAction.WATCH),
        # What an operator has set stays.
        ({}, {"started": 1, "semi_sync": OFF}, GuardAction.WATCH),
        ({}, {"set_by_hand": READ_ONLY}, GuardAction.NOTE_START),
        ({}, {"semi_sync": OFF, "set_by_hand": {OFF.variable_name_for("enabled")}}, GuardAction.OPEN),
        ({"semi_sync": False}, {"semi_sync": OFF}, GuardAction.OPEN),
    ],
)
def test_guard_enables_semi_sync_on_a_restarted_source_before_making_it_writable(now, facts, wanted):
    assert tended(now, {"address": "a:1", "role": "source"}, {"semi_sync": ON} | facts) is wanted


@pytest.mark.parametrize(
    ("entry", "facts", "wanted"),
    [
        ({"awaits_opening": True}, {"set_by_hand": READ_ONLY}, GuardAction.OPEN),
        ({"awaits_opening": True}, {"set_by_hand": READ_ONLY, "started": 1}, GuardAction.OPEN),
        ({"started": 0}, {}, GuardAction.OPEN),
        ({"started": 0}, {"set_by_hand": READ_ONLY}, GuardAction.NOTE_START),
        ({"started": 0}, {"dialect": ReplicationSqlDialect.from_version_string("5.7.44")}, GuardAction.NOTE_START),
        ({"started": 0}, {"guards": frozenset(), "semi_sync": WEAK}, GuardAction.NOTE_START),
    ],
)
def test_guard_makes_the_source_writable_unless_an_operator_may_have_set_read_only(entry, facts, wanted):
    source = {"address": "a:1", "role": "source"} | entry
    assert tended({}, source, {"semi_sync": ON} | facts) is wanted


def login(grants=ALL_PRIVILEGES_GRANTS, **more):
    dialect = ReplicationSqlDialect.from_version_string("8.4.0")
    return Login(
        facts=DatabaseServerFacts(
            address="a:1", dialect=dialect, uuid="u", server_id=1, executed=HAD, grants=grants, **more
        )
    )


@pytest.mark.parametrize(
    ("source", "words"),
    [
        (Login(), "has not checked"),
        (Login(error="certificate has expired"), "certificate"),
        (login(Grants()), "GRANT"),
        (login(links=(RUNS,)), "replica of another server"),
    ],
)
def test_a_guard_that_could_not_reopen_a_living_source_is_not_ready(source, words):
    candidate, why = assess_failover_readiness(view("heard"), [FIT], source, cool_down=0)
    assert not candidate and words in why.text
    assert assess_failover_readiness(view("lost"), [FIT], source, cool_down=0) == ("b:1", None)


@pytest.mark.parametrize("error", ["a:1: Access denied", "a:1 was not sent the password", "locked"])
def test_a_failed_login_names_the_source_once(error):
    _, why = assess_failover_readiness(view("heard"), [FIT], Login(error=error), cool_down=0)
    assert why.text.count("a:1") == 1


def test_a_channel_that_is_an_obstacle_is_read_again_at_once():
    assert is_login_outdated(view("heard"), login(links=(RUNS,)))
    assert not is_login_outdated(view("heard"), login())


def test_a_candidate_with_an_unknown_lag_is_not_ready():
    assert "unknown" in assess_failover_readiness(view("heard"), [BEHIND], login(), cool_down=0)[1].text


def test_guard_can_promote_a_lagging_candidate_but_reports_failover_as_not_ready():
    slow = replace(BEHIND, seconds_behind=300)
    assert decide_failover(view(), [slow], cool_down=0) == Action(GuardAction.PROMOTE, "c:1")
    assert assess_failover_readiness(view("heard"), [slow], login(), cool_down=0)[0] == ""
    assert assess_failover_readiness(view("heard"), [slow, FIT], login(), cool_down=0) == ("b:1", None)


@pytest.mark.parametrize(
    ("entry", "facts", "wanted"),
    [
        ({}, {}, GuardAction.NOTE_START),
        ({}, {"guards": frozenset()}, GuardAction.FENCE),
        ({}, {"semi_sync": ON}, GuardAction.REJOIN),
        ({"started": 2}, {"semi_sync": ON}, GuardAction.REJOIN),
        ({"started": 2}, {"semi_sync": replace(ON, waiting=1)}, GuardAction.REJOIN),
        ({}, {"links": (ReplicaStatus(address="relay:1"),)}, GuardAction.REJOIN),
        ({"started": 2}, {"links": (ReplicaStatus(address="relay:1"),)}, GuardAction.WATCH),
        ({"started": 2}, {"links": (REFUSED,)}, GuardAction.REJOIN),
        ({}, {"links": (), "guards": frozenset()}, GuardAction.WATCH),
        ({}, {"links": (), "executed": GtidSet()}, GuardAction.NOTE_WIPE),
        (LOST, {"links": ()}, GuardAction.REJOIN),
        (LOST, {"links": (), "executed": GtidSet()}, GuardAction.NOTE_WIPE),
        ({}, {"guards": frozenset(), "loading": "a dump"}, GuardAction.WATCH),
        (LOST | {"started": 2}, {"guards": frozenset(), "loading": "a dump"}, GuardAction.FENCE),
        (LOST | {"held": "confirmed", "started": 2}, {"links": ()}, GuardAction.WATCH),
        (LOST | {"held": "confirmed"}, {"links": (), "guards": frozenset()}, GuardAction.FENCE),
    ],
)
def test_guard_turns_every_server_except_the_source_into_a_read_only_replica(entry, facts, wanted):
    assert tended({}, {"address": "b:1"} | entry, {"links": (RUNS,)} | facts) is wanted


@pytest.mark.parametrize(
    ("version", "now", "link", "wanted"),
    [
        ("10.11.6-MariaDB", {}, {}, GuardAction.MOVE),
        ("10.11.6-MariaDB", {}, {"has_backlog": True}, GuardAction.WATCH),
        ("5.7.44", {}, {"has_backlog": True}, GuardAction.MOVE),
        ("8.0.23", {}, {}, GuardAction.WATCH),
        ("8.0.23", {"leaving_listeners": ["relay:1"]}, {"receives": "Yes"}, GuardAction.WATCH),
        ("5.7.44", {"leaving_listeners": ["relay:1"]}, {"receives": "Yes"}, GuardAction.MOVE),
        ("5.7.44", {"leaving_listeners": ["relay:1"]}, {"receives": "No"}, GuardAction.WATCH),
        ("8.0.23", {"removed_listeners": ["x:1"]}, {"address": "x:1"}, GuardAction.MOVE),
        ("10.11.6-MariaDB", {"removed_listeners": ["x:1"]}, {"address": "x:1", "has_backlog": True}, GuardAction.MOVE),
        ("5.7.44", {"removed_listeners": ["x:1"]}, {"address": "x:1", "source_uuid": "other"}, GuardAction.WATCH),
        ("5.7.44", {"removed_listeners": ["x:1"]}, {"address": "x:1", "receives": "Yes"}, GuardAction.WATCH),
        ("5.7.44", {}, {"receives": "No"}, GuardAction.WATCH),
        ("5.7.44", {}, {"applies": False}, GuardAction.WATCH),
        ("5.7.44", {}, {"is_by_gtid": False}, GuardAction.WATCH),
        ("5.7.44", {}, {"address": "elsewhere:1"}, GuardAction.WATCH),
        ("5.7.44", {}, {"receive_error": ReplicationThreadError(1045)}, GuardAction.WATCH),
        ("5.7.44", view("lost"), {}, GuardAction.WATCH),
        ("5.7.44", view("heard", state="begun", candidate="c:1"), {}, GuardAction.WATCH),
    ],
)
def test_guard_repoints_a_replica_that_cannot_connect_to_its_only_relay_node(version, now, link, wanted):
    stuck = replace(RUNS, receives="Connecting", receive_error=ReplicationThreadError(2003), is_by_gtid=True)
    facts = {"dialect": ReplicationSqlDialect.from_version_string(version), "links": (replace(stuck, **link),)}
    assert tended(now, {"address": "b:1", "started": 2}, facts) is wanted


@pytest.mark.parametrize(
    ("version", "seconds", "links", "is_shortened"),
    [
        ("8.4.2", 60, [{"has_backlog": True}], True),
        ("8.4.2", 10, [{}], False),
        ("8.4.2", 60, [{"applies": False}], False),
        ("8.4.2", 60, [{"receives": "No"}], False),
        ("8.4.2", 60, [{"address": "elsewhere:1"}], False),
        ("8.4.2", 60, [{}, {"name": "other", "address": "elsewhere:1"}], False),
        ("10.11.6-MariaDB", 60, [{}], True),
        ("10.11.6-MariaDB", 60, [{"has_backlog": True}], False),
    ],
)
def test_guard_shortens_a_long_net_timeout_where_that_is_harmless(version, seconds, links, is_shortened):
    facts = {
        "dialect": ReplicationSqlDialect.from_version_string(version),
        "links": tuple(replace(RUNS, is_by_gtid=True, **link) for link in links),
        "net_timeout": seconds,
    }
    wanted = GuardAction.SHORTEN_TIMEOUT if is_shortened else GuardAction.WATCH
    assert tended({}, {"address": "b:1", "started": 2}, facts) is wanted


def test_guard_repoints_replicas_to_live_nodes_in_turn_and_never_bypasses_a_proxy():
    sources = {"nodes": [{"host": host, "port": 1, "up": host != "b"} for host in "abcd"]}
    assert [choose_next_relay_node(sources, f"{host}:1").host for host in "abcd"] == list("ccda")
    assert choose_next_relay_node(sources, "proxy:1") is None


FORMER = asdict(DatabaseInstance(address="b:1", role="former-source", awaits_rejoin=True))
OTHER = asdict(DatabaseInstance(address="c:1"))


@pytest.mark.parametrize(
    ("news", "is_outdated"),
    [
        ({}, False),
        ({"reach": "lost", "guards": ["g"], "seconds_since_failover": 9}, False),
        ({"instances": [FORMER, OTHER | {"started": 7}]}, False),
        ({"maintenance_until": "soon"}, True),
        ({"source": "b:1"}, True),
        ({"promotion": {"state": "begun", "candidate": "b:1"}}, True),
        ({"instances": [FORMER | {"awaits_rejoin": False}, OTHER]}, True),
        ({"instances": [OTHER]}, True),
    ],
)
def test_an_action_at_a_server_is_dropped_if_maintenance_began_or_its_premises_changed(news, is_outdated):
    decided = view("heard") | {"maintenance_until": None, "instances": [FORMER, OTHER]}
    assert is_server_action_outdated(decided, decided | news, "b:1") == is_outdated
