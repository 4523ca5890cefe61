"""Whether a server could be promoted now, and which one is best."""

from dataclasses import replace
from typing import Any

import pytest

from kingbus.failover.fitness import FitnessMemory, assess_promotion_fitness
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.privileges import ALL_PRIVILEGES_GRANTS
from kingbus.mysql.servers.replica_status import ReplicaStatus, ReplicationThreadError
from kingbus.relay.source.choice.ranking import PromotionAssessment, rank_for_failover
from kingbus.relay.state.instances import ROLE_SEEDING, DatabaseInstance

ENTRY = DatabaseInstance(address="b:1", identity="b", may_promote=True)
LINK = ReplicaStatus(address="relay:1", receives="Yes", applies=True)
FACTS = DatabaseServerFacts(
    address="b:1",
    dialect=ReplicationSqlDialect.from_version_string("8.4.2"),
    uuid="b",
    server_id=2,
    executed=GtidSet(),
    grants=ALL_PRIVILEGES_GRANTS,
    links=(LINK,),
)
READY = PromotionAssessment(address="b:1", verdict="ready", server_uuid="b")


def linked(**changes: Any) -> dict[str, DatabaseServerFacts]:
    return {"facts": replace(FACTS, links=(replace(LINK, **changes),))}


@pytest.mark.parametrize(
    ("changes", "wanted"),
    [
        ({}, "ready"),
        ({"decision": replace(READY, verdict="behind")}, "ready"),
        (linked(seconds_behind=60), "behind"),
        (linked(receives="Connecting"), "behind"),
        ({"facts": None}, "unseen"),
        ({"decision": None}, "unseen"),
        ({"decision": replace(READY, server_uuid="a")}, "unseen"),
        ({"decision": replace(READY, verdict="unfit", code="errant")}, "errant"),
        ({"entry": replace(ENTRY, identity="a")}, "stranger"),
        ({"entry": replace(ENTRY, role=ROLE_SEEDING)}, "incomplete"),
        ({"entry": replace(ENTRY, is_wiped=True)}, "incomplete"),
        ({"entry": replace(ENTRY, awaits_rejoin=True)}, "no-replica"),
        ({"entry": replace(ENTRY, may_promote=False)}, "not-permitted"),
        ({"facts": replace(FACTS, is_applier_blocked=True)}, "blocked"),
        (linked(receives="No"), "stopped"),
        (linked(applies=False), "stopped"),
        (linked(receives="Connecting", receive_error=ReplicationThreadError(1045, "denied")), "stopped"),
        (linked(address="elsewhere:1"), "stopped"),
    ],
)
def test_each_server_state_gets_the_expected_promotion_verdict(changes: dict[str, Any], wanted: str) -> None:
    given: dict[str, Any] = {"entry": ENTRY, "facts": FACTS, "decision": READY} | changes
    found = assess_promotion_fitness(**given, ours=frozenset({"relay:1"}))
    assert (found.code or found.verdict) == wanted
    assert found.is_promotable == (wanted in {"ready", "behind"})
    memory = FitnessMemory()
    assert memory.assess(ENTRY, FACTS, READY, ours=frozenset({"relay:1"})).verdict == "ready"
    assert memory.assess(**given, ours=frozenset({"relay:1"})) == found


def test_the_lag_of_a_replica_that_cannot_connect_is_unknown() -> None:
    facts = linked(receives="Connecting", receive_error=ReplicationThreadError(2003))["facts"]
    found = assess_promotion_fitness(ENTRY, facts, READY, ours=frozenset({"relay:1"}))
    assert found.is_promotable
    assert (found.seconds_behind, found.reason) == (None, "b:1 cannot connect to relay:1")


def test_candidate_with_a_newer_server_version_ranks_last_and_is_flagged() -> None:
    newer = PromotionAssessment(address="a:1", verdict="ready", version="9.7.4")
    patched = PromotionAssessment(address="b:1", verdict="ready", version="8.4.6")
    lagging = PromotionAssessment(address="c:1", verdict="behind", version="8.4.2")
    assert rank_for_failover([newer, lagging, patched])[:2] == [patched, lagging]
    only, _ = rank_for_failover([replace(lagging, verdict="unfit"), newer])
    assert only.is_promotable
    assert "newer than c:1" in only.reason


@pytest.mark.parametrize(
    ("first", "second", "best"),
    [
        ({}, {"priority": 51}, "b"),
        ({"priority": 80}, {"priority": 80}, "a"),
        ({"version": "8.0.36"}, {"priority": 80}, "b"),
        ({"verdict": "behind", "priority": 100, "seconds_behind": 60}, {"priority": 0}, "b"),
        ({"verdict": "unfit", "priority": 100}, {"priority": 0}, "b"),
        ({"verdict": "behind"}, {"verdict": "behind", "priority": 80, "missing": 3}, "b"),
        ({"verdict": "behind"}, {"verdict": "behind", "priority": 80, "seconds_behind": 60}, "a"),
    ],
)
def test_candidate_with_the_highest_failover_priority_ranks_first_unless_it_lags(first, second, best):
    ready = PromotionAssessment(verdict="ready", version="8.4.2")
    candidates = [replace(ready, address="a", **first), replace(ready, address="b", **second)]
    assert rank_for_failover(candidates)[0].address == best


def test_blocked_applier_shows_its_present_lag_and_the_blocking_session():
    facts = replace(FACTS, is_applier_blocked=True, applier_wait_seconds=135, applier_blockers=("42 of report@desk",))
    compared_earlier = PromotionAssessment(verdict="behind", seconds_behind=1)
    found = assess_promotion_fitness(None, facts, compared_earlier, ours=frozenset(e.address for e in facts.links))
    assert (found.code, found.seconds_behind) == ("blocked", 135)
    assert "42 of report@desk" in found.hint and found.hint.endswith("KILL 42")
