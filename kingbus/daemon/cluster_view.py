"""Answers queries about the cluster's current state, from Raft and from the applied log."""

import trio

from kingbus.base.membership.cluster import Cluster
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.state.relay_state import RelayState


class ClusterView:
    """Provides read-only access to the cluster's membership, leadership and replicated state. All queries are methods,
    so that other components can take them as callbacks.
    """

    def __init__(self, node: RaftDriver, relays: RelayStateMachine) -> None:
        self._node = node
        self._relays = relays

    def state(self) -> RelayState:
        """Return the replicated state, such as members, users and binlog files, as of the last applied Raft entry.

        Callers must not keep the object, because it can be replaced by a new one.
        """
        return self._relays.state

    def applied(self) -> int:
        """Return the index of the last Raft log entry that this node has applied to its replicated state."""
        return self._relays.applied_index

    def changed(self) -> trio.Event:
        """Return a trio event that is set the next time the replicated configuration or the Raft leadership changes."""
        return self._relays.changed

    def next_raft_change(self) -> trio.Event:
        """Return an event that is set soon after any entry is applied; see `RaftDriver.next_change`."""
        return self._node.next_change()

    def channel_states(self) -> list[RelayState]:
        """Return the replicated state of each channel, even if its tasks have not started yet."""
        return [each.state for each in self._relays.channels.values()]

    def cluster(self) -> Cluster:
        """Return the cluster's current membership."""
        return self._node.cluster

    def leads(self) -> bool:
        """Return whether this member is the Raft leader and is ready to propose log entries."""
        return self._node.leadership.is_ready

    def is_behind(self) -> bool:
        """Return whether a Raft snapshot is being installed. The applied state is outdated during that time."""
        return self._node.status().is_installing

    def has_leader(self) -> bool:
        """Return whether this member knows of a Raft leader."""
        return bool(self._node.status().leader_id)

    def common_log_version(self) -> int:
        """Return the newest Raft log format version that every member supports. Features of later versions must wait
        until all members are upgraded.
        """
        return self._relays.state.highest_common_format_version(member.id for member in self._node.cluster)

    def other_members(self) -> list[int]:
        """Return the ids of the other members."""
        return [each.id for each in self._node.cluster if each.id != self._node.member_id]

    def connected_member_ids(self) -> frozenset[int]:
        """Return the ids of the other members that are up."""
        return frozenset(self._node.status().up - {self._node.member_id})

    def has_heard(self, member_id: int) -> bool:
        """Return whether this node has received any network message from the cluster member `member_id`. The node's own
        id always counts as heard.
        """
        return member_id == self._node.member_id or self._node.peers.was_heard(member_id)

    def has_published_attributes(self, member_id: int) -> bool:
        """Return whether a member has ever run in this cluster, as shown by a Raft log entry with its attributes, such
        as its version and addresses.
        """
        return member_id in self._relays.state.members

    def recorded_cluster_key_id(self) -> str:
        """Return the id of the cluster key (the secret that all members share) as recorded in the Raft log, or an empty
        string if no key is recorded yet.
        """
        announced = self._relays.state.cluster_key
        return announced.key_id if announced is not None else ""
