"""Builds all objects of a node, in the order in which they depend on each other.

Three dependencies point backwards, and each is a `Deferred`:

* The transport needs the cluster key, which arrives over the transport.
* The purger, the certificates and others cover all channels, and every channel uses them.
* A channel administers the cluster through the operations, which report on all channels.
"""

from functools import partial

from kingbus import __version__
from kingbus.admin.service.operations import Operations
from kingbus.daemon.attributes import OwnAttributes
from kingbus.daemon.channel import Channel, ChannelExtras, SharedByChannels
from kingbus.daemon.channel_view import ChannelView
from kingbus.daemon.channels import Channels
from kingbus.daemon.configured.initial import ConfiguredChannels
from kingbus.daemon.configured.password_memory import PasswordMemory
from kingbus.daemon.configured.reconcile import ReconcileStep
from kingbus.daemon.deferred import Deferred
from kingbus.daemon.duties import Duties
from kingbus.daemon.identity import IdentityDraw
from kingbus.daemon.new_voter import NewVoterCheck
from kingbus.daemon.recoveries import RecoveryLeases
from kingbus.daemon.reopening import Reopening
from kingbus.daemon.startup.sockets import Sockets
from kingbus.daemon.startup.start import OpenedNode
from kingbus.daemon.tls.peer_policy import PeerPolicy
from kingbus.daemon.wiring.consensus import Consensus
from kingbus.daemon.wiring.control_plane import ControlPlane
from kingbus.daemon.wiring.retention import Retention
from kingbus.daemon.wiring.security import Security
from kingbus.pb.command_pb2 import MemberAttributes
from kingbus.state.command import COMMAND_VERSION
from kingbus.threads import Threads


class NodeComponents:
    """All objects of one node."""

    def __init__(
        self, opened: OpenedNode, sockets: Sockets, runner: Threads, reopening: Reopening
    ) -> None:
        security = Deferred[Security]()
        channels = Deferred[Channels]()
        operations = Deferred[Operations]()
        config, relays = opened.options.config, opened.relays
        channel_view = ChannelView(channels)

        self.consensus = Consensus(
            opened, runner, PeerPolicy(security, opened.first_key), reopening
        )
        node, view = self.consensus.node, self.consensus.view
        self.retention = Retention(opened, runner, self.consensus, channel_view)
        self.security = Security(
            opened,
            runner,
            sockets=sockets,
            consensus=self.consensus,
            channels=channel_view,
            operations=operations,
        )
        security.bind(self.security)

        passwords = PasswordMemory(opened.directory)
        self._identity = IdentityDraw(node, relays)
        shared = SharedByChannels(
            options=opened.options,
            node=node,
            relays=relays,
            view=view,
            served_id=opened.prepared.identity.served_id,
            identity=self._identity,
            operations=operations,
            purger=self.retention.purger,
            capacity=self.retention.capacity,
            keys=self.security.keys,
            neighbours=self.retention.neighbours,
            tls=self.security.listener_tls,
            passwords=passwords,
            source_tls=self.security.source_tls.contexts,
            runner=runner,
            users_applied=channel_view.apply_users,
            knows_accounts=self.consensus.freshness.wait,
            begins_trial=opened.begins_trial,
            extras=_build_channel_extras(self.retention),
        )
        self.channels = Channels(
            relays=relays, build=partial(Channel, shared), changed=view.changed
        )
        channels.bind(self.channels)
        node.handover.duties = Duties(
            transport=self.consensus.transport,
            room=self.consensus.room,
            channels=channel_view,
            damages=opened.store.damages,
        )
        self._configured_channels = ConfiguredChannels(
            config,
            node=node,
            relays=relays,
            operations=operations,
            passwords=passwords,
            runner=runner,
        )

        self.control = ControlPlane(
            opened,
            runner,
            sockets=sockets,
            consensus=self.consensus,
            retention=self.retention,
            security=self.security,
            identity=self._identity,
            channels=channel_view,
            configured_channels=self._configured_channels,
        )
        operations.bind(self.control.operations)

        self.new_voter = NewVoterCheck(
            opened.prepared,
            opened.directory,
            node=node,
            relays=relays,
            runner=runner,
            passed=relays.notify,
            ask=opened.ask if opened.first_key is None else None,
        )
        self._attributes = self._build_attribute_publisher(opened, channel_view)
        self._recoveries = RecoveryLeases(
            node=node,
            relays=relays,
            operations=self.control.operations.recoveries,
            channels=channel_view.by_name,
        )

    def _build_attribute_publisher(
        self, opened: OpenedNode, channels: ChannelView
    ) -> OwnAttributes:
        return OwnAttributes(
            MemberAttributes(
                member_id=opened.prepared.identity.member_id,
                admin_urls=[self.control.endpoints.admin_url],
                version=__version__,
                command_version=COMMAND_VERSION,
                reserve_bytes=opened.options.config.reserve_data_size,
            ),
            node=self.consensus.node,
            view=self.consensus.view,
            new_voter=self.new_voter,
            keys=self.security.keys,
            peer_trust=self.security.peer_trust,
            encrypts=self.consensus.encrypts,
            channels=channels,
            authentication=self.control.authentication,
            store=self.control.operations.members.store_attributes,
        )

    def reconcile_steps(self) -> dict[str, ReconcileStep]:
        """Return, by name, the steps that keep this node and the replicated configuration in
        sync.
        """
        return {
            "cluster key": self._set_up_identity_and_key,
            "certificate": self.security.listener_certificate.step,
            "certificates in use": self.security.certificates.refresh,
            "attributes": self._attributes.announce,
            "certificates of members": self.security.peer_trust.step,
            "key rotation": self.security.rotation.step,
            "channels": self._configured_channels.store,
            "recoveries": self._recoveries.step,
        }

    async def _set_up_identity_and_key(self) -> None:
        """Choose the random number behind the cluster's server id and UUID, then distribute the
        cluster key.

        The number comes first, because it cannot be changed once the key is announced.
        """
        if await self._identity.step(needs_key=self.security.keys.is_needed):
            await self.security.keys.step()


def _build_channel_extras(retention: Retention) -> ChannelExtras:
    archiving = retention.archiving
    if archiving is None:
        return ChannelExtras()
    return ChannelExtras(
        archive=archiving.archiver, dumper=archiving.served, readers=archiving.readers
    )
