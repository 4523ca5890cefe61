"""`kingbus cluster upgrade-check`: who can be stopped, and why not."""

import json
from dataclasses import replace

import pytest

from kingbus.cli.cluster.stopping import (
    MemberUpgradeState,
    build_upgrade_table_rows,
    explain_mixed_log_versions,
    mark_lagging_members,
    summarize_stoppable_members,
)
from kingbus.cli.main import run_cli_command
from tests.support.admin.running_api import RunningApi

INDEX = 50_000


def member(
    name: str, role: str = "voter", *, applied: int | None = INDEX, log_version: int | None = 8
) -> MemberUpgradeState:
    return MemberUpgradeState(
        name=name, role=role, version="0.9.0+g1a2b3c4d5", raft_log_format_version=log_version, applied_index=applied
    )


def reasons(*members: MemberUpgradeState) -> dict[str, str]:
    return {row["name"]: row["reason"] for row in build_upgrade_table_rows(members)}


LEADER = member("n1", "leader")
LATE = replace(member("n3", applied=INDEX - 1), is_lagging=True)
DOWN = member("n3", applied=None)
ONE_OF_FEW = "the cluster has too few voters to do without one"


def test_upgrade_check_lets_every_healthy_member_stop_and_lists_the_leader_last() -> None:
    rows = build_upgrade_table_rows([LEADER, member("n2"), member("n3"), member("n4", "learner")])

    assert [row["name"] for row in rows] == ["n4", "n2", "n3", "n1"]
    assert all(row["can_stop"] for row in rows)
    assert summarize_stoppable_members(rows) == "Each member can be stopped now, one at a time: n4, n2, n3, n1"


def test_the_check_fails_while_a_member_is_older_than_the_last_release() -> None:
    """Even a dead one counts. A stored log version does not, since it is old for a moment after an upgrade."""
    old, first = (
        replace(DOWN, version="0.8.0+g2f50575a"),
        "n3 is older than 0.9.0, and must be upgraded or removed first",
    )
    assert reasons(LEADER, member("n2"), old) == {"n1": first, "n2": first, "n3": ""}
    assert set(reasons(LEADER, replace(member("n2"), version="0.1.0"), old).values()) == {
        "n2, n3 are older than 0.9.0: stop all nodes, upgrade them, and start them"
    }
    assert not any(reasons(LEADER, member("n2"), replace(member("n3", log_version=3), version="0.10.0")).values())


def test_a_member_can_be_stopped_only_if_an_up_to_date_majority_remains() -> None:
    """One that is down or late can be stopped itself, and nobody else."""
    late, down = "n3 has not caught up yet", "n3 does not answer"
    assert reasons(LEADER, member("n2"), LATE) == {"n1": late, "n2": late, "n3": ""}
    assert reasons(LEADER, member("n2"), DOWN) == {"n1": down, "n2": down, "n3": ""}
    only_down = "Only n3 (which does not answer) can be stopped now"
    assert summarize_stoppable_members(build_upgrade_table_rows([LEADER, member("n2"), DOWN])) == only_down
    assert (
        summarize_stoppable_members(build_upgrade_table_rows([LEADER, member("n2"), LATE]))
        == "Only n3 can be stopped now"
    )
    five = [LEADER, member("n2"), DOWN, member("n4"), member("n5")]
    assert set(reasons(*five).values()) == {""}


def test_member_counts_as_lagging_if_it_lacks_entries_from_the_previous_poll() -> None:
    """One entry may be too much, and many thousands may be just the present load."""
    before = [LEADER, member("n2", applied=INDEX - 9000), member("n3", applied=INDEX - 2)]
    now = [member("n1", "leader", applied=INDEX + 9000), member("n2"), member("n3", applied=INDEX - 1)]
    assert [each.name for each in mark_lagging_members(before, now) if each.is_lagging] == ["n3"]


def test_learners_do_not_count_towards_the_majority_needed_to_stop_a_voter() -> None:
    learner = member("n3", "learner")
    assert reasons(LEADER, member("n2"), learner) == {"n1": ONE_OF_FEW, "n2": ONE_OF_FEW, "n3": ""}


def test_no_member_can_be_stopped_while_there_is_no_leader() -> None:
    assert set(reasons(member("n1"), member("n2"), member("n3")).values()) == {"there is no leader"}


def test_mixed_log_versions_produce_a_note_naming_the_members_to_upgrade() -> None:
    """Members of which nothing is known are not counted."""
    assert explain_mixed_log_versions([LEADER, member("n2", log_version=None)]) == ""
    told = explain_mixed_log_versions([LEADER, member("n2", log_version=5), member("n3")])
    assert told.startswith("Until n2 is upgraded, the cluster writes only what log version 5 supports")
    told = explain_mixed_log_versions([LEADER, member("n2", log_version=5), member("n3", log_version=5)])
    assert told.startswith("Until n2, n3 are upgraded")


def test_upgrade_check_explains_why_neither_of_two_voters_can_be_stopped(
    api: RunningApi, capsys: pytest.CaptureFixture[str]
) -> None:
    """By a follower's API, with exit code 1 and the same facts as JSON."""
    assert run_cli_command(["cluster", "upgrade-check"]) == 1
    shown = capsys.readouterr().out
    assert shown.startswith("No member can be stopped now without stopping the cluster\n")
    assert shown.count(f"no: {ONE_OF_FEW}") == 2

    assert run_cli_command(["cluster", "upgrade-check", "--json"]) == 1
    told = json.loads(capsys.readouterr().out)
    assert told["ready"] is False
    assert [each["name"] for each in told["members"]] == ["n2", "n1"]
    assert all(each["behind"] == 0 for each in told["members"])
