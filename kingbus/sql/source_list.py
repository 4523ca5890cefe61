"""The cluster's nodes, for replicas with a managed source list.

With SOURCE_CONNECTION_AUTO_FAILOVER=1 a MySQL replica (8.0.23 and later) asks one of its sources
for the members of its replication group every five seconds, keeps the list, and moves to another
member when its source is lost. A relay answers with its own nodes. Only servers get this answer,
because tools would mistake a relay for a member of a group, and might promote it.

What the replica does with a row:

* It moves at once if the weight of an ONLINE member is larger than that of its own source. The
  statement that made the list gives one weight to the PRIMARY and one to all SECONDARY members, and
  `kingbus replica sql` writes the larger one for the latter.
* An UNREACHABLE member loses its replicas to the next one in the list.
* A member that is RECOVERING stays in the list, but a replica that connects to it moves on to the
  next one.
* Whatever its state, a listed member may be the one that the replica asks next. Until that answers,
  or `replica_net_timeout` has passed, STOP REPLICA waits. So a silent node is not listed.
* A member has no quorum, and loses its replicas, if it is itself in no other state than ONLINE or
  RECOVERING, or if that is true of half of the members.
"""

import uuid
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from kingbus.mysql.resultset import Value

CHANNEL: Final = "group_replication_applier"
PLUGIN: Final = "group_replication"


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceNode:
    """A node on which replicas can log in, as seen by the node that answers."""

    name: str
    host: str
    port: int
    is_up: bool
    """Whether it is reachable; for the answering node itself, whether it reaches a majority, or has
    reached none for a while."""
    leads: bool
    is_asked: bool
    is_leaving: bool = False
    """Whether its replicas should move: it is about to close its listener, or stores nothing."""
    is_expelled: bool = False
    """Whether it is left out of the list: it is silent, and the answering node has a majority."""
    replicas: Sequence[str] | None = None
    """The attached replicas, by `Session.replica`; None if unknown."""

    @property
    def takes_replicas(self) -> bool:
        """Whether replicas may move there now."""
        return self.is_up and not self.is_leaving


def group_members(
    nodes: Sequence[SourceNode], server_uuid: str, version: str, *, chosen: str = ""
) -> list[list[Value]]:
    """The rows of performance_schema.replication_group_members.

    All nodes have one server_uuid. The replica uses it to find the row of the server that it asked,
    so the others get ids of their own. If a node is `chosen` for the replica, it is the only
    SECONDARY. Otherwise the leader is the PRIMARY, so that replicas stay away from it.
    """
    nodes = [node for node in nodes if not node.is_expelled]
    lost = sum(not node.is_up for node in nodes)
    unreached = "UNREACHABLE" if 2 * lost < len(nodes) else "RECOVERING"

    def state(node: SourceNode) -> str:
        if node.takes_replicas:
            return "ONLINE"
        if node.is_up:
            return "RECOVERING"
        return "UNREACHABLE" if node.is_asked else unreached

    def is_secondary(node: SourceNode) -> bool:
        return node.name == chosen if chosen else node.takes_replicas and not node.leads

    return [
        [
            CHANNEL,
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
