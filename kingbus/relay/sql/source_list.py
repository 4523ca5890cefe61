"""Presents the cluster's nodes as a replication group, for replicas with a managed source list.

With SOURCE_CONNECTION_AUTO_FAILOVER=1, a MySQL replica (8.0.23 and later) asks one of its sources for the members of
the source's replication group every five seconds. The replica stores the list, and moves to another member when its
source is lost. A relay answers with its own nodes. Only servers get this answer, because tools would mistake a relay
for a member of a group, and might promote it.

The replica reacts to the rows as follows:

* The replica moves at once if an ONLINE member has a larger weight than its current source. The
  statement that created the list gives one weight to the PRIMARY and one to all SECONDARY members,
  and `kingbus replica sql` gives the larger weight to the SECONDARY members.
* An UNREACHABLE member loses its replicas to the next member in the list.
* A RECOVERING member stays in the list, but a replica that connects to it moves on to the next
  member.
* The replica may query any listed member next, whatever the member's state. STOP REPLICA waits
  until that member answers or `replica_net_timeout` has passed. A node that does not respond is
  therefore not listed.
* A member counts as having no quorum, and loses its replicas, if its own state is neither ONLINE
  nor RECOVERING, or if that is true of half of the members.

Two threads of the replica ask, its monitor and its receiver. A monitor that is told of a lost quorum restarts the
receiver at the next member, and that receiver can end for good if the member's name does not resolve, as that of a
deleted pod. A receiver that is told so itself goes round the list until a member serves it, whatever the errors. So a
node without a majority gives the monitor an error, and makes the receiver reconnect and ask.
"""

import uuid
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from kingbus.mysql.protocol.resultset import CellValue

GROUP_REPLICATION_CHANNEL: Final = "group_replication_applier"
GROUP_REPLICATION_PLUGIN_NAME: Final = "group_replication"


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaFailoverNode:
    """A kingbus node to which a replica with SOURCE_CONNECTION_AUTO_FAILOVER can switch, as seen by the node that the
    replica is querying.
    """

    name: str
    host: str
    port: int
    is_up: bool
    """Whether this kingbus node is reachable. The node that answers the replica's query reports itself as up if it
    reaches a majority of the cluster, or if it has been without a majority for a while.
    """
    leads: bool
    is_asked: bool
    is_leaving: bool = False
    """Whether replicas should move away from this kingbus node, because the node is about to stop accepting connections
    or is not storing new binlog events.
    """
    is_expelled: bool = False
    """Whether this kingbus node is omitted from replication_group_members, because the node does not respond although a
    majority of the cluster is reachable.
    """
    replicas: Sequence[str] | None = None
    """The identifiers (`Session.replica`) of the replicas that are connected to this kingbus node, or None if they are
    unknown.
    """

    @property
    def accepts_new_replicas(self) -> bool:
        """Whether replicas may switch to this kingbus node now: the node is reachable and is not sending its replicas
        away.
        """
        return self.is_up and not self.is_leaving


def build_group_member_rows(
    nodes: Sequence[ReplicaFailoverNode], server_uuid: str, version: str, *, chosen: str = ""
) -> list[list[CellValue]]:
    """Present the kingbus nodes as rows of performance_schema.replication_group_members, from which an auto-failover
    replica picks its source.

    All nodes share one server_uuid, by which the replica finds the row of the node that it queried, so the other nodes
    get derived ids. Replicas are configured to prefer SECONDARY members. If `chosen` names a node, that node is the
    only SECONDARY. Otherwise the Raft leader is the PRIMARY, so that replicas avoid the leader.
    """
    nodes = [node for node in nodes if not node.is_expelled]
    lost = sum(not node.is_up for node in nodes)
    unreached = "UNREACHABLE" if 2 * lost < len(nodes) else "RECOVERING"

    def state(node: ReplicaFailoverNode) -> str:
        if node.accepts_new_replicas:
            return "ONLINE"
        if node.is_up:
            return "RECOVERING"
        return "UNREACHABLE" if node.is_asked else unreached

    def is_secondary(node: ReplicaFailoverNode) -> bool:
        return node.name == chosen if chosen else node.accepts_new_replicas and not node.leads

    return [
        [
            GROUP_REPLICATION_CHANNEL,
            server_uuid if node.is_asked else str(uuid.uuid5(uuid.UUID(server_uuid), node.name)),
            node.host,
            node.port,
            state(node),
            "SECONDARY" if is_secondary(node) else "PRIMARY",
            version,
            "XCom",
        ]
        for node in nodes
    ]
