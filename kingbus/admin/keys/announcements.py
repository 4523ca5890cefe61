"""The commands about keys and certificates that the leader proposes without any request."""

from kingbus.admin.common.proposals import propose
from kingbus.node.raft_driver import RaftDriver
from kingbus.pb.command_pb2 import Command, PeerTls, ServerCertificate
from kingbus.relay.relays import Relays
from kingbus.security.secrets import ClusterSecret


class KeyAnnouncements:
    """Proposes commands about keys and certificates. Each method returns once this node has applied
    the command.
    """

    def __init__(self, *, node: RaftDriver, relays: Relays) -> None:
        self._node = node
        self._relays = relays

    async def announce_key(self, secret: ClusterSecret) -> None:
        """Record in the Raft log which cluster key is in use, by its id and a check value. If
        several nodes propose a key, the first in the log wins.
        """
        await self._propose_and_wait(Command(cluster_key=secret.announce()))

    async def announce_certificate(self, made: ServerCertificate) -> None:
        """Store the TLS certificate for the replica ports of all nodes in the Raft log. Of several
        certificates with the same number, the first in the log wins.
        """
        await self._propose_and_wait(Command(server_certificate=made))

    async def require_peer_tls(self) -> None:
        """Propose that from now on members must have certificates."""
        await self._propose_and_wait(Command(peer_tls=PeerTls(required=True)))

    async def _propose_and_wait(self, command: Command) -> None:
        await propose(self._node, self._relays.state, command)
