"""Presents the cluster's nodes as a replication group, for replicas with a managed source list.

With SOURCE_CONNECTION_AUTO_FAILOVER=1, a MySQL replica (8.0.23 and later) asks one of its sources
for the members of the source's replication group every five seconds. The replica stores the list,
and moves to another member when its source is lost. A relay answers with its own nodes. Only
servers get this answer, because tools would mistake a relay for a member of a group, and might
promote it.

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
"""

import uuid
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from kingbus.mysql.resultset import Value

GROUP_REPLICATION_CHANNEL: Final = "group_replication_applier"
GROUP_REPLICATION_PLUGIN_NAME: Final = "group_replication"


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaFailoverNode:
    """A node that accepts replicas, as seen by the node that answers the replica's query."""

    name: str
    host: str
    port: int
    is_up: bool
    """Whether the node is reachable. The answering node itself counts as up if it reaches a
    majority, or if it has reached no majority for a while.
    """
    leads: bool
    is_asked: bool
    is_leaving: bool = False
    """Whether the node's replicas should move, because the node is about to close its listener or
    stores no new events.
    """
    is_expelled: bool = False
    """Whether the node is left out of the list, because it does not respond while the answering
    node has a majority.
    """
    replicas: Sequence[str] | None = None
    """The replicas attached to the node, identified by `Session.replica`; None if they are
    unknown.
    """

    @property
    def accepts_new_replicas(self) -> bool:
        """Whether replicas may move to this node now."""
        return self.is_up and not self.is_leaving


def build_group_member_rows(
    nodes: Sequence[ReplicaFailoverNode], server_uuid: str, version: str, *, chosen: str = ""
) -> list[list[Value]]:
    """Build the rows of performance_schema.replication_group_members from the cluster's nodes.

    All nodes share one server_uuid. The replica uses that UUID to find the row of the server that
    it queried, so the other nodes get derived ids. If a node is `chosen` for the replica, that node
    is the only SECONDARY. Otherwise the leader is the PRIMARY, so that replicas avoid the leader.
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
