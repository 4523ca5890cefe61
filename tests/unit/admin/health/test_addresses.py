"""Printed commands name the servers that kingbus knows."""

import pytest

from kingbus.admin.health.checks.addresses import best_candidate
from kingbus.admin.health.checks.replicas import _seed_command
from kingbus.recover.commands.find import suggest_follow_up_command

SOUND = {"role": "replica", "may_promote": True, "version": "8.4.6", "lacks": "", "held": ""}


@pytest.mark.parametrize(
    "flaw",
    [
        {"suspect": "it crashed"},
        {"is_unexamined": True},
        {"is_approved": False},
        {"may_promote": False},
        {"verdict": "unfit"},
        {"version": None},
        {"role": "former-source"},
    ],
    ids=str,
)
def test_doubtful_server_is_never_offered_for_promotion(flaw: dict) -> None:
    assert not best_candidate({"hosting": "own", "instances": [SOUND | {"address": "a:1"} | flaw]})


@pytest.mark.parametrize("drawback", [{"missing_transactions": 9}, {"priority": 1}, {"version": "9.1.0"}], ids=str)
def test_best_replica_is_offered_for_promotion(drawback: dict) -> None:
    good = SOUND | {"address": "b:1", "priority": 50}
    assert best_candidate({"hosting": "own", "instances": [good | {"address": "a:1"} | drawback, good]}) == "b:1"


@pytest.mark.parametrize(("change", "target"), [("delete", "db1:3306"), ("ddl", "HOST:PORT")])
def test_undo_is_aimed_at_the_source_and_a_restore_is_not(change: str, target: str) -> None:
    found = [{"gtid": "0-1-7", "rows": 3, "changes": [change]}]
    assert suggest_follow_up_command(found, {}, "db1:3306").endswith(f"--target {target} --as USER")


def test_a_replica_is_rebuilt_from_its_own_channel(healthy: dict) -> None:
    row = SOUND | {"address": "b:1", "identity": "u"}
    healthy["named_sources"] = {"eu": healthy["source"] | {"instances": [row]}}
    command = _seed_command(healthy, {"channel": "eu", "uuid": "u"})
    assert command == "kingbus instance seed --channel eu b:1 --as USER --erase"
