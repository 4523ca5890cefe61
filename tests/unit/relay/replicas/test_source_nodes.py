"""Where replicas reach the members, as log, membership and connections say it."""

from uuid import UUID

import trio

from kingbus.base.membership.cluster import Cluster
from kingbus.base.pb.command_pb2 import Advertised, MemberAttributes, ServerConfig
from kingbus.cluster.node.status import NodeStatus, PeerStatus
from kingbus.relay.replicas.nodes.neighbours import (
    STORAGE_FAULT_HOLD_SECONDS,
    NodeReplicasReport,
    ReplicaLocationTracker,
)
from kingbus.relay.replicas.nodes.source_nodes import (
    ISOLATED_REFUSAL_SECONDS,
    ISOLATION_RECHECK_SECONDS,
    QuorumLossServingPolicy,
    iter_listener_addresses,
    list_replica_failover_nodes,
)
from kingbus.relay.sql.source_list import ReplicaFailoverNode, build_group_member_rows
from kingbus.relay.state.relay_state import RelayState
from kingbus.transport.peer import PeerFacts

CLUSTER = Cluster.initial([(f"n{each}", [f"http://10.0.0.{each}:5001"]) for each in (1, 2, 3)])
N1, N2, N3 = (member.id for member in sorted(CLUSTER, key=lambda each: each.name))


def state_with(**addresses: str) -> RelayState:
    state = RelayState()
    for name, address in addresses.items():
        member = CLUSTER.find(name)
        state.servers[member.id] = ServerConfig(member_id=member.id, started=True, address=address)
    return state


def seen_by_n1(
    state: RelayState,
    connected: set[int],
    neighbours: ReplicaLocationTracker,
    isolation: QuorumLossServingPolicy,
    *,
    ended: int = 0,
) -> dict[str, ReplicaFailoverNode]:
    peers = {
        member: PeerStatus(
            progress=None,
            facts=PeerFacts(connected=member in connected, is_down=member == ended),
        )
        for member in (N2, N3)
    }
    status = NodeStatus(
        member_id=N1,
        role="follower",
        term=1,
        leader_id=N3,
        committed=1,
        applied=1,
        first_index=1,
        last_index=1,
        peers=peers,
    )
    found = list_replica_failover_nodes(
        state, CLUSTER, status, attributes={}, neighbours=neighbours, isolation=isolation
    )
    return {node.name: node for node in found}


class NoCalls:
    async def call(self, *_: object, **__: object) -> None:
        raise AssertionError


def test_an_advertised_address_takes_precedence_over_the_listen_address() -> None:
    """Then the one that is listened on, and for all addresses that of the node."""
    state = state_with(n1="0.0.0.0:3390", n2="0.0.0.0:3391", n3="10.9.0.3:3392")
    attributes = {
        N1: MemberAttributes(advertised=[Advertised(address="relay1:0")]),
        N2: MemberAttributes(advertised=[Advertised(channel=1, address="other:1")]),
    }

    def told() -> list[str]:
        return [str(address) for _, address in iter_listener_addresses(state, CLUSTER, attributes)]

    assert told() == ["relay1:3390", "10.0.0.2:3391", "10.9.0.3:3392"]
    attributes[N3] = MemberAttributes(advertised=[Advertised(address="[2001:db8::3]:13390")])
    state.servers[N2].started = False
    assert told() == ["relay1:3390", "[2001:db8::3]:13390"]


async def test_each_node_reports_whether_it_reaches_a_majority() -> None:
    """Of the voters, whether they serve replicas or not. After a while without one it serves what it has: a replica
    that still asks has found no better node.
    """
    state = state_with(n1="10.0.0.1:1", n2="10.0.0.2:1")
    now = 100.0
    isolation = QuorumLossServingPolicy(lambda: now)
    connected: set[int] = set()

    def nodes() -> dict[str, ReplicaFailoverNode]:
        return seen_by_n1(state, connected, neighbours, isolation)

    neighbours = ReplicaLocationTracker(transport=NoCalls(), member_id=N1, listeners=dict, connected=lambda: connected)
    assert not nodes()["n1"].is_up
    now += ISOLATED_REFUSAL_SECONDS - 1
    assert not nodes()["n1"].is_up
    now += 1
    assert nodes()["n1"].is_up
    now += ISOLATION_RECHECK_SECONDS - ISOLATED_REFUSAL_SECONDS
    assert not nodes()["n1"].is_up
    connected.add(N3)
    assert nodes()["n1"].is_up
    assert not nodes()["n2"].is_up
    connected.clear()
    assert not nodes()["n1"].is_up
    connected.add(N3)
    assert nodes()["n2"].replicas is None
    await neighbours.handle_replica_report_rpc(N2, NodeReplicasReport({0: ["a"]}, {0}).encode())
    connected.add(N2)
    assert nodes()["n2"].replicas == ["a"]
    assert not nodes()["n2"].accepts_new_replicas


async def test_replicas_are_redirected_from_an_unhealthy_node_only_to_a_healthy_node(
    autojump_clock: trio.abc.Clock,
) -> None:
    """And they do not come back at once."""
    state = state_with(n1="10.0.0.1:1", n2="10.0.0.2:1")
    faults = ["the disk is full"]
    neighbours = ReplicaLocationTracker(
        transport=NoCalls(), member_id=N1, listeners=dict, connected=set, has_fault=lambda: bool(faults)
    )

    async def taking(*, is_other_stuck: bool) -> list[str]:
        own = NodeReplicasReport.decode(
            await neighbours.handle_replica_report_rpc(
                N2, NodeReplicasReport(cannot_store_transactions=is_other_stuck).encode()
            )
        )
        assert own.cannot_store_transactions == neighbours.has_recent_storage_fault(N1)
        nodes = seen_by_n1(state, {N2, N3}, neighbours, QuorumLossServingPolicy(float))
        return [name for name, node in nodes.items() if node.accepts_new_replicas]

    async with trio.open_nursery() as nursery:
        nursery.start_soon(neighbours.run)
        await trio.sleep(1.5)
        assert await taking(is_other_stuck=False) == ["n2"]
        assert await taking(is_other_stuck=True) == ["n1", "n2"]
        faults.clear()
        await trio.sleep(STORAGE_FAULT_HOLD_SECONDS - 2)
        assert await taking(is_other_stuck=False) == ["n2"]
        await trio.sleep(3)
        assert await taking(is_other_stuck=True) == ["n1"]
        nursery.cancel_scope.cancel()


async def test_unresponsive_node_is_omitted_from_the_source_list_until_it_reconnects() -> None:
    """One that refuses connections delays nobody, and an isolated node expels nobody."""
    state = state_with(n1="10.0.0.1:1", n2="10.0.0.2:2", n3="10.0.0.3:3")
    neighbours = ReplicaLocationTracker(transport=NoCalls(), member_id=N1, listeners=dict, connected=set)

    def listed(connected: set[int], ended: int = 0) -> list[object]:
        nodes = seen_by_n1(state, connected, neighbours, QuorumLossServingPolicy(float), ended=ended)
        return [row[3] for row in build_group_member_rows(list(nodes.values()), str(UUID(int=1)), "8.4.0")]

    assert listed({N3}) == [1, 3]
    assert listed({N2, N3}) == listed({N3}, ended=N2) == listed(set()) == [1, 2, 3]
