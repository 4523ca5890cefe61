"""What this node knows about its cluster at the moment, from Raft and from the applied log."""

import trio

from kingbus.membership.cluster import Cluster
from kingbus.node.raft_driver import RaftDriver
from kingbus.relay.relays import Relays
from kingbus.state.relay_state import RelayState


class ClusterView:
    """Read-only queries. They are methods, so that each can be passed on as a callback."""

    def __init__(self, node: RaftDriver, relays: Relays) -> None:
        self._node = node
        self._relays = relays

    def state(self) -> RelayState:
        """The applied state. The object can be replaced, so do not keep it."""
        return self._relays.state

    def applied(self) -> int:
        """The index up to which `state` is known."""
        return self._relays.applied_index

    def changed(self) -> trio.Event:
        """The event that is set when configuration is next applied."""
        return self._relays.changed

    def cluster(self) -> Cluster:
        """The members."""
        return self._node.cluster

    def leads(self) -> bool:
        """Whether this member is the leader and can propose."""
        return self._node.leadership.is_ready

    def is_behind(self) -> bool:
        """Whether a snapshot has left the state at the start of the log."""
        return self._node.status().is_installing

    def knows_versions(self) -> bool:
        """Whether there is a leader, and the applied log has the version of all who are up."""
        status = self._node.status()
        up = {status.leader_id, *status.up}
        return bool(status.leader_id) and all(map(self.took_part, up))

    def members_before(self, version: int) -> list[str]:
        """The names of the members that have announced an earlier log version."""
        state = self._relays.state
        known = (member for member in self._node.cluster if member.id in state.members)
        return [each.name for each in known if state.lowest_version([each.id]) < version]

    def lowest_version(self) -> int:
        """The command version that every member understands."""
        return self._relays.state.lowest_version(member.id for member in self._node.cluster)

    def other_members(self) -> list[int]:
        """The ids of the other members."""
        return [each.id for each in self._node.cluster if each.id != self._node.member_id]

    def connected_members(self) -> frozenset[int]:
        """The ids of the other members that are up."""
        return frozenset(self._node.status().up - {self._node.member_id})

    def has_heard(self, member_id: int) -> bool:
        """Whether a member is this one, or has sent it messages."""
        return member_id == self._node.member_id or self._node.peers.was_heard(member_id)

    def took_part(self, member_id: int) -> bool:
        """Whether a member has ever announced itself in the applied log."""
        return member_id in self._relays.state.members

    def announced_key_id(self) -> str:
        """The id of the cluster key in the log; empty if there is none yet."""
        announced = self._relays.state.cluster_key
        return announced.key_id if announced is not None else ""
