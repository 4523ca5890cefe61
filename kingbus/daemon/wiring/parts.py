"""Constructs all components of a node at startup, in dependency order.

Some components get a function that returns one which is built later, because they depend on each other:
* The transport between members needs the cluster key, but that key arrives over the transport.
* The binlog purger, the certificate managers and the admin operations need all replication channels, but each channel
  uses them.
* The certificate managers call the admin operations, but those report on the certificates.
"""

from kingbus import __version__
from kingbus.admin.service.additions import Additions
from kingbus.base.pb.command_pb2 import MemberAttributes
from kingbus.base.threads import BlockingCallRunner
from kingbus.daemon.attributes import MemberAttributePublisher
from kingbus.daemon.channel import Channel, SharedChannelDependencies
from kingbus.daemon.channels import ChannelManager
from kingbus.daemon.configured.given_password import PasswordDigestStore
from kingbus.daemon.configured.initial import FirstAdmin
from kingbus.daemon.duties import LeaderFitnessChecker
from kingbus.daemon.identity import ServerIdentityGenerator
from kingbus.daemon.reopening import NodeReopenController
from kingbus.daemon.side_tasks import ReconcileStep
from kingbus.daemon.startup.sockets import BoundNodeSockets
from kingbus.daemon.startup.start import OpenedNode
from kingbus.daemon.tls.peer_trust import PeerTlsPolicy
from kingbus.daemon.wiring.consensus import ConsensusComponents
from kingbus.daemon.wiring.control_plane import ControlPlane
from kingbus.daemon.wiring.retention import RetentionComponents
from kingbus.daemon.wiring.security import SecurityComponents
from kingbus.relay.state.command import COMMAND_FORMAT_VERSION_MAX


class NodeComponents:
    """Builds and holds all components of a running node: Raft, binlog retention, TLS, the replication channels and the
    admin API.
    """

    def __init__(
        self, opened: OpenedNode, sockets: BoundNodeSockets, runner: BlockingCallRunner, reopening: NodeReopenController
    ) -> None:
        added = Additions()
        relays = opened.relay_state_machine

        self.consensus = ConsensusComponents(
            opened, runner, PeerTlsPolicy(lambda: self.security, opened.startup_cluster_key), reopening
        )
        node, view = self.consensus.node, self.consensus.view
        self.channels = channels = ChannelManager(
            relays=relays, build=lambda *channel: Channel(self._shared, *channel), changed=view.changed
        )
        self.retention = RetentionComponents(opened, runner, self.consensus, channels, added)
        self.security: SecurityComponents = SecurityComponents(
            opened,
            runner,
            sockets=sockets,
            consensus=self.consensus,
            channels=channels,
            operations=lambda: self.control.operations,
            proven_time=self.retention.timekeeper.now,
        )

        passwords = PasswordDigestStore(opened.directory)
        self._identity = ServerIdentityGenerator(node, relays, agreed=opened.bootstrap_result.identity.log_id)
        node.handover.duties = LeaderFitnessChecker(
            transport=self.consensus.transport,
            room=self.consensus.room,
            channels=channels,
            damages=opened.store.damages,
        )

        self.control: ControlPlane = ControlPlane(
            opened,
            runner,
            sockets=sockets,
            consensus=self.consensus,
            retention=self.retention,
            security=self.security,
            identity=self._identity,
            channels=channels,
            passwords=passwords,
            added=added,
        )
        self._shared: SharedChannelDependencies = SharedChannelDependencies(
            options=opened.options,
            node=node,
            channel_logs=relays,
            cluster_view=view,
            server_id_seed=opened.bootstrap_result.identity.original_cluster_id,
            identity_generator=self._identity,
            operations=self.control.operations,
            binlog_purger=self.retention.purger,
            storage_capacity=self.retention.capacity,
            key_distribution=self.security.cluster_key_distributor,
            replica_locations=self.retention.neighbours,
            tls=self.security.listener_tls,
            passwords=passwords,
            source_tls_contexts=self.security.source_tls.contexts,
            runner=runner,
            on_users_changed=channels.apply_user_accounts,
            wait_for_current_accounts=self.consensus.freshness.wait,
            log_comparer=self.consensus.comparer,
            starts_as_trial_restore=opened.starts_as_trial_restore,
        )
        self.control.operations.collect_operations()

        self._attributes = MemberAttributePublisher(
            MemberAttributes(
                member_id=opened.bootstrap_result.identity.member_id,
                admin_urls=[self.control.endpoints.admin_url],
                version=__version__,
                command_version=COMMAND_FORMAT_VERSION_MAX,
                reserve_bytes=opened.options.config.reserve_data_size,
            ),
            node=node,
            view=view,
            keys=self.security.cluster_key_distributor,
            encrypts=self.consensus.encrypts,
            channels=channels,
            authentication=self.control.authentication,
            store=self.control.operations.members.publish_own_attributes,
        )
        self._first_admin = FirstAdmin(
            opened.options, relays=relays, forward=self.control.operations.forward, runner=runner
        )

    def reconcile_steps(self) -> dict[str, ReconcileStep]:
        """Return the node's recurring maintenance functions by name. A background loop calls each function to keep this
        node and the cluster's replicated configuration in sync.
        """
        return {
            "cluster key": self._set_up_identity_and_key,
            "log id": self.consensus.log_id.store,
            "certificate": self.security.listener_certificate.maintain_certificate,
            "certificates in use": self.security.certificates.refresh,
            "attributes": self._attributes.publish_if_changed,
            "certificates of members": self.security.peer_certificate_rule.step,
            "key rotation": self.security.rotation.step,
            "first administrator": self._first_admin.step,
            "channels": self.control.configured_channels.add_missing_channels,
            **self.control.operations.added.steps,
        }

    async def _set_up_identity_and_key(self) -> None:
        """Choose the random seed from which the cluster's MySQL server id and UUID are derived, then distribute the
        cluster's secret key to the members.

        The seed must be chosen first, because it cannot be changed once the key is recorded in the Raft log. A member
        with another seed may have connected before this node knew its own.
        """
        self.consensus.transport.disconnect_other_logs()
        if await self._identity.step():
            await self.security.cluster_key_distributor.step()
