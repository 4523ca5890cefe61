"""Which member of a replication group is pulled from."""

import pytest

from kingbus.base.pb.command_pb2 import ReceiverSession, SourceConfig
from kingbus.mysql.servers.group import ReplicationGroup, parse_replication_group
from kingbus.relay.source.monitor.group_role import (
    GROUP_ROLE_VARIABLE_NAME,
    build_group_role_variable,
    group_role_to_follow,
    list_members_with_role,
)

MEMBERS = [("a", "a", 1, "ONLINE"), ("B", "b", 1, "ONLINE"), ("c", "c", 1, "ONLINE"), ("d", "d", 1, "RECOVERING")]


def seen_at(member: str, primaries: str = "b") -> ReplicationGroup:
    return parse_replication_group(MEMBERS, member, read_only=False, name="g", primaries=set(primaries))


@pytest.mark.parametrize(
    ("group", "role", "better"),
    [
        (seen_at("a"), "primary", ["b:1"]),
        (seen_at("B"), "primary", []),
        (seen_at("B"), "secondary", ["c:1", "a:1"]),
        (seen_at("a"), "secondary", []),
        (seen_at("a"), "any", []),
        (seen_at("a", primaries=""), "primary", []),
        (seen_at("a", primaries="abcd"), "secondary", []),
        (None, "primary", []),
    ],
)
def test_preferred_group_replication_members_are_online_and_have_the_configured_role(
    group: ReplicationGroup | None, role: str, better: list[str]
) -> None:
    assert list_members_with_role(group, role, SourceConfig(addresses=["c:1"])) == better
    assert not list_members_with_role(group, role, SourceConfig(addresses=["c:1"], mode="position"))


@pytest.mark.parametrize(
    ("known", "group", "address", "stored"),
    [
        ("", seen_at("a"), "a:1", "secondary a:1"),
        ("", seen_at("c"), "c:1", "primary a:1"),
        ("", seen_at("a", primaries=""), "a:1", " a:1"),
        (" a:1", seen_at("a"), "a:1", "secondary a:1"),
        ("primary a:1", seen_at("a"), "a:1", "primary a:1"),
        ("primary b:1", seen_at("a"), "a:1", "secondary a:1"),
        ("primary a:1", None, "a:1", "primary a:1"),
        ("primary b:1", None, "a:1", None),
        ("primary a:1", ReplicationGroup(members=()), "a:1", None),
    ],
)
def test_preferred_group_replication_role_defaults_to_that_of_the_first_address(
    known: str, group: ReplicationGroup | None, address: str, stored: str | None
) -> None:
    variables = {GROUP_ROLE_VARIABLE_NAME: known} if known else {}
    assert (
        build_group_role_variable(variables, group, first="a:1", address=address).get(GROUP_ROLE_VARIABLE_NAME)
        == stored
    )


@pytest.mark.parametrize(
    ("config", "role"),
    [
        (SourceConfig(), "secondary"),
        (SourceConfig(semi_sync=True), "primary"),
        (SourceConfig(follow="primary"), "primary"),
        (SourceConfig(follow="any"), "any"),
    ],
)
def test_configured_group_replication_role_overrides_the_previously_recorded_role(
    config: SourceConfig, role: str
) -> None:
    assert group_role_to_follow(config, ReceiverSession(variables={GROUP_ROLE_VARIABLE_NAME: "secondary a:1"})) == role
    assert group_role_to_follow(config, ReceiverSession()) == ""
