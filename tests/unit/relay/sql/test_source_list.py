"""What replicas that keep a list of sources are told of the cluster's nodes."""

import uuid
from dataclasses import replace

import pytest

from kingbus.mysql.protocol.errors import MySQLError
from kingbus.relay.sql.source_list import ReplicaFailoverNode, build_group_member_rows
from tests.support.replicas.served_properties import MemorySource
from tests.support.sql.sessions import ask, session

SERVER = str(uuid.uuid4())
COUNTED = ("ONLINE", "RECOVERING")


def nodes(count: int) -> list[ReplicaFailoverNode]:
    """The first one leads, the last one is asked."""
    return [
        ReplicaFailoverNode(
            name=f"n{each}", host=f"10.0.0.{each}", port=3390, is_up=True, leads=each == 1, is_asked=each == count
        )
        for each in range(1, count + 1)
    ]


def rows(told: list[ReplicaFailoverNode], chosen: str = "") -> dict[str, tuple[str, str]]:
    """State and role by host."""
    made = build_group_member_rows(told, SERVER, "9.7.0", chosen=chosen)
    return {str(row[2]): (str(row[4]), str(row[5])) for row in made}


def has_quorum(told: list[ReplicaFailoverNode]) -> bool:
    """As a replica's monitor decides it."""
    members = build_group_member_rows(told, SERVER, "9.7.0")
    lost = sum(row[4] not in COUNTED for row in members)
    own = next(row[4] for row in members if row[1] == SERVER)
    return own in COUNTED and 2 * lost < len(members)


@pytest.mark.parametrize("count", [1, 2, 3, 5])
def test_member_list_shows_quorum_as_seen_by_the_queried_node(count: int) -> None:
    """However many of the nodes that serve replicas are reached: others may vote as well."""
    told = nodes(count)
    assert has_quorum(told)
    alone = [replace(node, is_up=node.is_asked) for node in told]
    assert has_quorum(alone)
    assert not has_quorum([*told[:-1], replace(told[-1], is_up=False)])


def test_replicas_are_steered_away_from_the_leader_and_from_leaving_nodes() -> None:
    """They move to a SECONDARY that is ONLINE."""
    leader, other, asked = nodes(3)
    assert rows([leader, other, asked]) == {
        "10.0.0.1": ("ONLINE", "PRIMARY"),
        "10.0.0.2": ("ONLINE", "SECONDARY"),
        "10.0.0.3": ("ONLINE", "SECONDARY"),
    }
    assert rows([leader, replace(other, is_leaving=True), replace(asked, is_leaving=True)]) == {
        "10.0.0.1": ("ONLINE", "PRIMARY"),
        "10.0.0.2": ("RECOVERING", "PRIMARY"),
        "10.0.0.3": ("RECOVERING", "PRIMARY"),
    }
    assert rows([leader, replace(other, is_up=False), asked])["10.0.0.2"][0] == "UNREACHABLE"
    roles = {host: role for host, (_, role) in rows([leader, other, asked], "n2").items()}
    assert roles == {"10.0.0.1": "PRIMARY", "10.0.0.2": "SECONDARY", "10.0.0.3": "PRIMARY"}


async def test_replication_group_members_table_lists_relay_nodes_only_for_replicas() -> None:
    """And whoever asks follows the nodes."""
    source = MemorySource(nodes=nodes(3))
    question = "SELECT COUNT(*) FROM performance_schema.replication_group_members"
    for is_server, count in ((False, 0), (True, 3)):
        asking = session(source)
        asking.is_server = is_server
        assert await ask(question, asking) == [[count]]
        assert asking.has_queried_node_list is is_server


async def test_a_lost_majority_is_told_to_a_replicas_receiver_and_not_to_its_monitor() -> None:
    """The monitor would restart the receiver, which can then end for good at a name that does not resolve."""
    *others, asked = nodes(3)
    replica = session(MemorySource(nodes=[*others, replace(asked, is_up=False)]))
    replica.is_server = True
    question = "SELECT MEMBER_STATE FROM performance_schema.replication_group_members WHERE MEMBER_HOST = '10.0.0.3'"
    with pytest.raises(MySQLError, match="does not reach a majority"):
        await ask(question, replica)
    await ask(f"SET @replica_uuid = '{uuid.uuid4()}'", replica)
    assert await ask(question, replica) == [["UNREACHABLE"]]
