"""The Raft log entries that the leader writes on its own initiative to set up the cluster's encryption key and TLS
certificates.
"""

import secrets

from kingbus.admin.common.proposals import propose
from kingbus.base.pb.command_pb2 import Command, PeerTls, ServerCertificate
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.relay.log.relays import RelayStateMachine


class KeyAndCertificateAnnouncer:
    """Writes the id of the cluster's encryption key and the cluster's TLS settings to the Raft log.
    Each method returns once this node has applied the entry.
    """

    def __init__(self, *, node: RaftDriver, relays: RelayStateMachine) -> None:
        self._node = node
        self._relays = relays

    async def announce_key(self, secret: ClusterKeyring) -> None:
        """Write the id of the cluster's encryption key, and a value for verifying that key, to the Raft log. If several
        nodes propose a key, the first entry wins.
        """
        key, source = secret.announce(), self._relays.state.source
        if source is not None and not source.member_id:
            # The log was restored from an archive. The lost cluster may have had the same key, and so the same
            # authority, but nobody knows what it had revoked. So none of its client certificates holds.
            key.serial_prefix = secrets.randbits(63) + 1
        await self._propose_and_wait(Command(cluster_key=key))

    async def announce_certificate(self, made: ServerCertificate) -> None:
        """Write to the Raft log the TLS certificate that all nodes present to replicas. If several nodes propose a
        certificate with the same sequence number, the first entry in the log is used.
        """
        await self._propose_and_wait(Command(server_certificate=made))

    async def require_peer_tls(self) -> None:
        """Record in the Raft log that, from now on, nodes must authenticate each other with TLS certificates."""
        await self._propose_and_wait(Command(peer_tls=PeerTls(required=True)))

    async def _propose_and_wait(self, command: Command) -> None:
        await propose(self._node, self._relays.state, command)
