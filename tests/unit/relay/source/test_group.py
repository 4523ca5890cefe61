"""Sources that are a replication group: what a member tells, and where the relay goes on."""

import pytest

from kingbus.base.pb.command_pb2 import ReceiverSession, SourceConfig
from kingbus.mysql.servers.group import (
    ReplicationGroup,
    add_group_members_to_variables,
    explain_need_to_switch_member,
    list_stored_group_members,
    parse_replication_group,
)

A, B, C = ("50b5308f-e4f4-11f1-a9f2-02fc0000000" + each for each in "abc")
NONE, STOPPED = (ReplicationGroup(members=()), ReplicationGroup(members=(), is_stopped_and_read_only=True))
OUTSIDE = ReplicationGroup(members=(), is_writable_outside_group=True)
CONFIG = SourceConfig(addresses=["10.0.0.1:3306"])


def rows(*states: str) -> list[tuple[str, str, int, str]]:
    members = zip((A, B, C), ("db1", "db2", "db3"), states, strict=False)
    return [(uuid, host, 3306, state) for uuid, host, state in members]


@pytest.mark.parametrize(
    ("states", "members", "part"),
    [
        (["ONLINE", "ONLINE", "RECOVERING"], 3, ""),
        (["ONLINE", "UNREACHABLE", "ONLINE"], 2, ""),
        (["ONLINE", "UNREACHABLE", "UNREACHABLE"], 1, "majority"),
        (["ERROR"], 0, "ERROR"),
        (["ERROR", "ONLINE", "ONLINE"], 2, "ERROR"),
    ],
)
def test_group_replication_member_cut_off_from_the_majority_is_reported_as_a_problem(
    states: list[str], members: int, part: str
) -> None:
    group = parse_replication_group(rows(*states), A.upper(), read_only=False, name="g")
    assert len(group.members) == members
    assert bool(group.problem) == bool(part) and part in group.problem


def test_server_with_inactive_group_replication_plugin_is_not_a_group_member() -> None:
    """Unless nobody may write there: then it was stopped, and the others go on. One that is set up for a group and
    takes writes was started without it: they never get those.
    """
    assert parse_replication_group(rows("OFFLINE"), A, read_only=False, name="") == NONE
    assert parse_replication_group(rows("OFFLINE"), A, read_only=True, name="g") == STOPPED
    assert parse_replication_group(rows("OFFLINE"), A, read_only=False, name="g") == OUTSIDE


def test_discovered_group_replication_members_are_stored_per_source() -> None:
    """Not for another one that an operator stores later. Its own source is asked again and again: one that was stopped,
    or may not tell, does not make the relay forget the others.
    """
    stored = CONFIG.addresses[0]
    group = parse_replication_group(rows("ONLINE", "ONLINE", "ONLINE"), A, read_only=False, name="g")
    known = add_group_members_to_variables({"x": "1"}, group, {}, found_by=stored)
    source = ReceiverSession(source_address=stored, variables=known)
    assert list_stored_group_members(CONFIG, source) == ["db1:3306", "db2:3306", "db3:3306"]
    assert list_stored_group_members(SourceConfig(addresses=["other:3306"]), source) == []
    assert list_stored_group_members(CONFIG, ReceiverSession()) == list_stored_group_members(CONFIG, None) == []

    for silent in (None, STOPPED):
        assert add_group_members_to_variables({"x": "1"}, silent, known, found_by="db2:3306") == known
    assert add_group_members_to_variables({"x": "1"}, NONE, known, found_by=stored) == {"x": "1"}
    fewer = parse_replication_group(rows("ONLINE", "ONLINE"), B, read_only=False, name="g")
    now = ReceiverSession(variables=add_group_members_to_variables({}, fewer, known, found_by="db2:3306"))
    assert list_stored_group_members(CONFIG, now) == ["db1:3306", "db2:3306"]


def test_relay_leaves_a_source_that_quit_its_replication_group_for_another_member() -> None:
    for group in (STOPPED, OUTSIDE):
        assert explain_need_to_switch_member(group, ["db1:3306", "db2:3306"])
        # The last member may be used alone; another one is not the last.
        assert not explain_need_to_switch_member(group, ["db1:3306"])
        assert explain_need_to_switch_member(group, ["db1:3306"], is_present=False)
        assert not explain_need_to_switch_member(group, [], is_present=False)
