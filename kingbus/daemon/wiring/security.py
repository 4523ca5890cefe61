"""Constructs the components that manage a node's TLS certificates and the secret key that all cluster members share."""

from collections.abc import Callable
from functools import partial

from kingbus.admin.keys.cluster_key import CLUSTER_KEY_RPC_METHOD as KEY_METHOD
from kingbus.admin.keys.cluster_key import ClusterKeyDistributor, KeyAndCertificateAnnouncer
from kingbus.admin.keys.listener_certificate import ListenerCertificate
from kingbus.admin.keys.rotation import KeyRotationOperations
from kingbus.admin.service.operations import AdminOperationRegistry
from kingbus.base.files import path_exists
from kingbus.base.net.sockets import bound_address
from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.node.dial_back import verify_replacement_node_identity
from kingbus.cluster.storage.directory import DataDirectory
from kingbus.cluster.storage.layout import CERTIFICATE_AUTHORITY_FILE, CLUSTER_KEY_FILE, PEER_TLS_REQUIRED_MARKER_FILE
from kingbus.daemon.channels import ChannelManager
from kingbus.daemon.startup.sockets import BoundNodeSockets
from kingbus.daemon.startup.start import OpenedNode
from kingbus.daemon.tls.admin_tls import build_admin_tls
from kingbus.daemon.tls.certificates import (
    AuthorityFileWriter,
    CertificateProvider,
    ClusterCaAccessor,
    NodeCertificateManager,
    SourceTlsFileReloader,
)
from kingbus.daemon.tls.listener_tls import ReplicaPortTlsManager
from kingbus.daemon.tls.peer_tls import PeerTlsConnector
from kingbus.daemon.tls.peer_trust import PeerCertificateRule
from kingbus.daemon.wiring.consensus import ConsensusComponents


class SecurityComponents:
    """Builds and holds the components that manage a node's TLS certificates and the cluster's shared secret key.

    The key itself is read later in startup, by `NodeProcess.load_keys_and_certificates`.
    """

    def __init__(
        self,
        opened: OpenedNode,
        runner: BlockingCallRunner,
        *,
        sockets: BoundNodeSockets,
        consensus: ConsensusComponents,
        channels: ChannelManager,
        operations: Callable[[], AdminOperationRegistry],
        proven_time: Callable[[], float],
    ) -> None:
        options, path = opened.options, opened.directory.path
        node, transport, view = consensus.node, consensus.transport, consensus.view
        announcements = KeyAndCertificateAnnouncer(node=consensus.node, relays=opened.relay_state_machine)
        self.cluster_key_distributor = ClusterKeyDistributor(
            path=path / CLUSTER_KEY_FILE,
            configured=options.config.cluster_key_file,
            node=node,
            transport=transport,
            state=view.state,
            announce=announcements.announce_key,
            runner=runner,
        )
        transport.register(KEY_METHOD, self.cluster_key_distributor.handle_key_request, newcomers=True, is_secret=True)
        transport.check_newcomers(partial(verify_replacement_node_identity, view.cluster, PeerTlsConnector(None).dial))
        self.rotation = KeyRotationOperations(
            node=node,
            relays=opened.relay_state_machine,
            keys=self.cluster_key_distributor,
            reseal_passwords=channels.reencrypt_source_passwords,
        )
        self.authority = ClusterCaAccessor(self.cluster_key_distributor, opened.relay_state_machine, operations)
        self.peer_certificate_rule = PeerCertificateRule(
            view,
            assumed=opened.startup_cluster_key is not None,
            is_standalone=options.is_standalone,
            require=announcements.require_peer_tls,
            renew=transport.renew,
            remember=partial(_record_peer_tls_required, opened.directory, runner),
        )
        self.listener_tls = ReplicaPortTlsManager(
            options.config.server_tls,
            options.credentials,
            runner,
            issuer=self.authority,
            listeners=channels.list_binlog_servers,
        )
        self.listener_certificate = ListenerCertificate(
            node=node,
            proven_time=proven_time,
            keys=self.cluster_key_distributor,
            state=view.state,
            announce=announcements.announce_certificate,
            listeners=self.listener_tls,
            runner=runner,
        )
        self.source_tls = SourceTlsFileReloader(channels.source_tls_options, runner)
        identity, bound = opened.bootstrap_result.identity, bound_address(sockets.admin)
        self.admin_tls = build_admin_tls(
            options.config,
            options.credentials,
            bound,
            self.authority,
            runner,
            cluster_id=identity.cluster_id,
            member_id=identity.member_id,
        )
        uses: list[CertificateProvider] = [self.listener_tls, self.source_tls, consensus.peer_tls]
        if self.admin_tls is not None:
            uses.append(self.admin_tls)
        uses.append(AuthorityFileWriter(path / CERTIFICATE_AUTHORITY_FILE, self.authority, runner))
        self.certificates = NodeCertificateManager(uses, replicas=channels.replica_certificate_expiries)


async def _record_peer_tls_required(directory: DataDirectory, runner: BlockingCallRunner) -> None:
    if not path_exists(directory.path / PEER_TLS_REQUIRED_MARKER_FILE):
        await runner(directory.write_file, PEER_TLS_REQUIRED_MARKER_FILE, b"required\n")
