"""Constructs the components that manage a node's TLS certificates and the secret key that all
cluster members share.
"""

from collections.abc import Callable
from functools import partial

from kingbus.admin.keys.announcements import KeyAndCertificateAnnouncer
from kingbus.admin.keys.cluster_key import CLUSTER_KEY_RPC_METHOD as KEY_METHOD
from kingbus.admin.keys.cluster_key import KeyDistribution
from kingbus.admin.keys.listener_certificate import ListenerCertificate
from kingbus.admin.keys.rotation import KeyRotationOperations
from kingbus.admin.service.operations import Operations
from kingbus.daemon.channel_view import AllChannelsView
from kingbus.daemon.startup.sockets import Sockets
from kingbus.daemon.startup.start import OpenedNode
from kingbus.daemon.tls.admin_tls import LOOPBACK_HOSTS, AdminTls
from kingbus.daemon.tls.certificates import (
    AuthorityFileWriter,
    CertificateProvider,
    Certificates,
    SourceCertificates,
)
from kingbus.daemon.tls.cluster_authority import ClusterAuthority
from kingbus.daemon.tls.listener_tls import ListenerTls
from kingbus.daemon.tls.peer_tls import PeerTls
from kingbus.daemon.tls.peer_trust import PeerCertificateRule
from kingbus.daemon.wiring.consensus import ConsensusComponents
from kingbus.net.sockets import bound_address
from kingbus.node.dial_back import check_replacement_address
from kingbus.storage.directory import DataDirectory
from kingbus.storage.layout import CERTIFICATE_AUTHORITY_FILE, KEY_FILE, PEER_TLS_FILE
from kingbus.threads import BlockingCallRunner


class SecurityComponents:
    """Builds and holds the components that manage a node's TLS certificates and the cluster's
    shared secret key.

    The key itself is read later in startup, by `NodeProcess.load_keys`.
    """

    def __init__(
        self,
        opened: OpenedNode,
        runner: BlockingCallRunner,
        *,
        sockets: Sockets,
        consensus: ConsensusComponents,
        channels: AllChannelsView,
        operations: Callable[[], Operations],
    ) -> None:
        options, path = opened.options, opened.directory.path
        node, transport, view = consensus.node, consensus.transport, consensus.view
        announcements = KeyAndCertificateAnnouncer(node=consensus.node, relays=opened.relays)
        self.keys = KeyDistribution(
            path=path / KEY_FILE,
            configured=options.config.cluster_key_file,
            node=node,
            transport=transport,
            state=view.state,
            announce=announcements.announce_key,
            runner=runner,
        )
        transport.register(KEY_METHOD, self.keys.handle_call, newcomers=True, is_secret=True)
        transport.check_newcomers(
            partial(check_replacement_address, view.cluster, PeerTls(None).dial)
        )
        self.rotation = KeyRotationOperations(
            node=node,
            relays=opened.relays,
            keys=self.keys,
            reseal_passwords=channels.reseal_passwords,
        )
        self.authority = ClusterAuthority(self.keys, opened.relays, operations)
        self.peer_trust = PeerCertificateRule(
            view,
            assumed=opened.first_key is not None,
            is_standalone=options.standalone,
            require=announcements.require_peer_tls,
            renew=transport.renew,
            remember=partial(_record_peer_tls_required, opened.directory, runner),
        )
        self.listener_tls = ListenerTls(
            options.config.server_tls,
            options.credentials,
            runner,
            issuer=self.authority,
            listeners=channels.listeners,
        )
        self.listener_certificate = ListenerCertificate(
            node=node,
            keys=self.keys,
            state=view.state,
            lowest_version=view.common_log_version,
            announce=announcements.announce_certificate,
            listeners=self.listener_tls,
            runner=runner,
        )
        self.source_tls = SourceCertificates(channels.source_tls_options, runner)
        self.admin_tls = _build_admin_tls(opened, runner, sockets, self.authority)
        uses: list[CertificateProvider] = [self.listener_tls, self.source_tls, consensus.peer_tls]
        if self.admin_tls is not None:
            uses.append(self.admin_tls)
        uses.append(AuthorityFileWriter(path / CERTIFICATE_AUTHORITY_FILE, self.authority, runner))
        self.certificates = Certificates(uses, replicas=channels.replica_certificates)


def _build_admin_tls(
    opened: OpenedNode, runner: BlockingCallRunner, sockets: Sockets, authority: ClusterAuthority
) -> AdminTls | None:
    config, identity = opened.options.config, opened.bootstrap_result.identity
    if not config.admin_url.is_secure:
        return None
    bound = bound_address(sockets.admin)
    hosts = [config.admin_url.address.host, bound.host, *config.admin_tls.names]
    return AdminTls(
        opened.options.credentials,
        hosts=hosts + list(LOOPBACK_HOSTS if bound.is_loopback else ()),
        cluster_id=identity.cluster_id,
        member_id=identity.member_id,
        issuer=authority,
        runner=runner,
    )


async def _record_peer_tls_required(directory: DataDirectory, runner: BlockingCallRunner) -> None:
    if not (directory.path / PEER_TLS_FILE).exists():
        await runner(directory.write_file, PEER_TLS_FILE, b"required\n")
