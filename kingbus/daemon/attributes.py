"""Publishes this member's attributes, such as its version and addresses, in the Raft log."""

from collections.abc import Awaitable, Callable
from dataclasses import KW_ONLY, dataclass

from kingbus.admin.keys.cluster_key import ClusterKeyDistributor
from kingbus.base.pb.command_pb2 import MemberAttributes
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.daemon.authentication import ClusterAuthRequirementTracker
from kingbus.daemon.channels import ChannelManager
from kingbus.daemon.cluster_view import ClusterView


@dataclass(eq=False, repr=False)
class MemberAttributePublisher:
    """Publishes this member's attributes, such as its kingbus version and addresses, in the Raft log whenever they
    change.

    `fixed` holds the attributes that cannot change while the node runs. The callback `store` proposes the attributes,
    and returns once this node has applied them.
    """

    fixed: MemberAttributes
    _: KW_ONLY
    node: RaftDriver
    view: ClusterView
    keys: ClusterKeyDistributor
    encrypts: bool
    channels: ChannelManager
    authentication: ClusterAuthRequirementTracker
    store: Callable[[MemberAttributes], Awaitable[None]]

    async def publish_if_changed(self) -> None:
        """Write this member's attributes, such as its version and addresses, to the Raft log if they have changed and
        the cluster has a leader.

        Raises a KingbusError if the attributes cannot be replicated.
        """
        current = self._current_attributes()
        if self.view.state().members.get(current.member_id) == current:
            return
        if self.node.status().leader_id and self.node.cluster.get(current.member_id) is not None:
            await self.store(current)

    def _current_attributes(self) -> MemberAttributes:
        """Build the attributes that this member publishes in the Raft log."""
        attributes = MemberAttributes(
            peer_tls=(self.encrypts and self.keys.secret is not None),
            key_ids=self.keys.key_ids,
            advertised=self.channels.advertised_addresses(),
            authentication=self.authentication.settings_to_publish(),
        )
        attributes.MergeFrom(self.fixed)
        return attributes
