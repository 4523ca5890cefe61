"""When the node of a removed member may delete its data."""

from dataclasses import replace

import pytest

from kingbus.base.membership.cluster import Cluster
from kingbus.cluster.node.discovery import ClusterInfoReply
from kingbus.cluster.storage.directory import NodeIdentity
from kingbus.daemon.startup.options import StartRefusedError
from kingbus.daemon.startup.removed_member import may_discard

CLUSTER = Cluster.initial([("a", ["http://a:1"])])
(LEADER,) = CLUSTER.voters
ANSWER = ClusterInfoReply(
    cluster=CLUSTER, member_id=LEADER, leader_id=LEADER, bootstrapped=frozenset(), log_id=7, has_leader=True
)
REMOVED = NodeIdentity(name="b", member_id=1, cluster_id=CLUSTER.cluster_id, log_id=7)


def test_data_goes_only_once_its_own_cluster_works_without_the_member() -> None:
    assert may_discard(REMOVED, [ANSWER])
    assert not may_discard(REMOVED, [replace(ANSWER, has_leader=False), replace(ANSWER, is_current=False)])
    assert not may_discard(replace(REMOVED, member_id=LEADER), [ANSWER])


@pytest.mark.parametrize("identity", [replace(REMOVED, cluster_id=2), replace(REMOVED, log_id=8)])
def test_data_of_an_earlier_cluster_is_kept(identity: NodeIdentity) -> None:
    with pytest.raises(StartRefusedError, match="keeps its old data"):
        may_discard(identity, [ANSWER])
