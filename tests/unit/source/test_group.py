"""Sources that are a replication group: what a member tells, and where the relay goes on."""

import pytest

from kingbus.pb.command_pb2 import ReceiverSession, SourceConfig
from kingbus.servers.group import (
    Group,
    group_of,
    members_of,
    reason_to_leave,
    with_group,
)

A, B, C = ("50b5308f-e4f4-11f1-a9f2-02fc0000000" + each for each in "abc")
NONE, STOPPED = Group(members=()), Group(members=(), is_left=True)
OUTSIDE = Group(members=(), is_outside=True)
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
def test_a_partitioned_member_is_distinguished_from_an_idle_one(
    states: list[str], members: int, part: str
) -> None:
    group = group_of(rows(*states), A.upper(), read_only=False, name="g")
    assert len(group.members) == members
    assert bool(group.problem) == bool(part) and part in group.problem


def test_server_with_inactive_group_replication_plugin_is_not_a_group_member() -> None:
    """Unless nobody may write there: then it was stopped, and the others go on. One that is set up
    for a group and takes writes was started without it: they never get those."""
    assert group_of(rows("OFFLINE"), A, read_only=False, name="") == NONE
    assert group_of(rows("OFFLINE"), A, read_only=True, name="g") == STOPPED
    assert group_of(rows("OFFLINE"), A, read_only=False, name="g") == OUTSIDE


def test_discovered_group_members_are_stored_per_configured_source() -> None:
    """Not for another one that an operator stores later. Its own source is asked again and again:
    one that was stopped, or may not tell, does not make the relay forget the others."""
    stored = CONFIG.addresses[0]
    group = group_of(rows("ONLINE", "ONLINE", "ONLINE"), A, read_only=False, name="g")
    known = with_group({"x": "1"}, group, {}, found_by=stored)
    source = ReceiverSession(source_address=stored, variables=known)
    assert members_of(CONFIG, source) == ["db1:3306", "db2:3306", "db3:3306"]
    assert members_of(SourceConfig(addresses=["other:3306"]), source) == []
    assert members_of(CONFIG, ReceiverSession()) == members_of(CONFIG, None) == []

    for silent in (None, STOPPED):
        assert with_group({"x": "1"}, silent, known, found_by="db2:3306") == known
    assert with_group({"x": "1"}, NONE, known, found_by=stored) == {"x": "1"}
    fewer = group_of(rows("ONLINE", "ONLINE"), B, read_only=False, name="g")
    now = ReceiverSession(variables=with_group({}, fewer, known, found_by="db2:3306"))
    assert members_of(CONFIG, now) == ["db1:3306", "db2:3306"]


def test_the_relay_leaves_a_member_outside_its_group_if_other_members_exist() -> None:
    for group in (STOPPED, OUTSIDE):
        assert reason_to_leave(group, ["db1:3306", "db2:3306"])
        # The last member may be used alone; another one is not the last.
        assert not reason_to_leave(group, ["db1:3306"])
        assert reason_to_leave(group, ["db1:3306"], is_present=False)
        assert not reason_to_leave(group, [], is_present=False)
