"""Publishes this member's attributes, such as its version and addresses, in the Raft log."""

from collections.abc import Awaitable, Callable

from kingbus.admin.keys.cluster_key import ClusterKeyDistributor
from kingbus.daemon.authentication import ClusterAuthRequirementTracker
from kingbus.daemon.channel_view import AllChannelsView
from kingbus.daemon.cluster_view import ClusterView
from kingbus.node.raft_driver import RaftDriver
from kingbus.pb.command_pb2 import MemberAttributes


class MemberAttributePublisher:
    """Publishes this member's attributes, such as its kingbus version and addresses, in the Raft log whenever they
    change.

    `fixed` holds the attributes that cannot change while the node runs. The callback `store` proposes the attributes,
    and returns once this node has applied them.
    """

    def __init__(
        self,
        fixed: MemberAttributes,
        *,
        node: RaftDriver,
        view: ClusterView,
        keys: ClusterKeyDistributor,
        encrypts: bool,
        channels: AllChannelsView,
        authentication: ClusterAuthRequirementTracker,
        store: Callable[[MemberAttributes], Awaitable[None]],
    ) -> None:
        self._fixed = fixed
        self._node = node
        self._view = view
        self._keys = keys
        self._encrypts = encrypts
        self._channels = channels
        self._authentication = authentication
        self._store = store

    async def publish_if_changed(self) -> None:
        """Write this member's attributes, such as its version and addresses, to the Raft log if they have changed and
        the cluster has a leader.

        Raises a KingbusError if the attributes cannot be replicated.
        """
        current = self._current_attributes()
        if self._view.state().members.get(current.member_id) == current:
            return
        if self._node.status().leader_id and self._node.cluster.get(current.member_id) is not None:
            await self._store(current)

    def _current_attributes(self) -> MemberAttributes:
        """Build the attributes that this member publishes in the Raft log."""
        attributes = MemberAttributes(
            peer_tls=(self._encrypts and self._keys.secret is not None),
            key_ids=self._keys.key_ids,
            advertised=self._channels.advertised_addresses(),
            authentication=self._authentication.settings_to_publish(),
        )
        attributes.MergeFrom(self._fixed)
        return attributes
