"""Provides a generated TLS certificate that all nodes present to replicas, so that TLS needs no configuration.

The Raft log stores the certificate, with its private keys encrypted by the cluster key. A node that finds none at
startup generates one; the first leader's certificate is then stored and adopted by all nodes.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import Protocol

from kingbus.admin.keys.cluster_key import ClusterKeyDistributor
from kingbus.base.log import get_logger
from kingbus.base.pb.command_pb2 import ServerCertificate
from kingbus.base.security.secrets import WrongKeyError
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.relay.replicas.server.certificate import GeneratedCertificate
from kingbus.relay.state.relay_state import RelayState

_log = get_logger("admin")


class CertificateConsumer(Protocol):
    """The interface through which a new TLS certificate is installed on all ports at which this node accepts MySQL
    clients and replicas.
    """

    async def show(self, made: GeneratedCertificate) -> None:
        """Present this TLS certificate to clients from the next connection on."""


@dataclass(eq=False, kw_only=True)
class ListenerCertificate:
    """Provides the TLS certificate that every node presents to replicas. The leader creates and renews the certificate
    in the Raft log, and each node installs it from there.

    `announce` writes a certificate to the Raft log. Clients may have pinned the certificate, so it is replaced
    only when it is due by `proven_time`.
    """

    node: RaftDriver
    keys: ClusterKeyDistributor
    state: Callable[[], RelayState]
    announce: Callable[[ServerCertificate], Awaitable[None]]
    listeners: CertificateConsumer
    runner: ThreadRunner
    proven_time: Callable[[], float]
    _shown: GeneratedCertificate | None = field(default=None, init=False)
    _taken: ServerCertificate | None = field(default=None, init=False)

    async def install_or_generate_certificate(self) -> None:
        """Install the TLS certificate that the Raft log stores for the replica ports, or generate one if there is none
        yet. Call this before clients can connect.
        """
        await self._install_stored_certificate()
        if self._shown is None:
            await self._install_on_listeners(await self.runner(GeneratedCertificate.generate_first, _utc_now()))

    async def maintain_certificate(self) -> None:
        """Install the cluster's TLS certificate for replica connections from the Raft log. On the leader, also store
        the certificate if it is missing there, re-encrypt it after a key rotation, or renew it before it expires.
        """
        await self._install_stored_certificate()
        secret, shown = self.keys.secret, self._shown
        if secret is None or shown is None or not self.node.leadership.is_ready:
            return
        if self.state().server_certificate is None:
            await self.announce(shown.to_encrypted_record(secret))
            _log.info("the cluster has a certificate for its listeners")
        elif self._taken is not None and self._taken.key.key_id != secret.key_id:
            await self.announce(replace(shown, number=shown.number + 1).to_encrypted_record(secret))
        elif self._taken is not None and shown.is_due_for_renewal(datetime.fromtimestamp(self.proven_time(), UTC)):
            renewed = await self.runner(shown.generate_renewed_certificate, _utc_now())
            await self.announce(renewed.to_encrypted_record(secret))
            _log.info("the certificate of the listeners was renewed", number=renewed.number)
        await self._install_stored_certificate()

    async def _install_stored_certificate(self) -> None:
        """Install the TLS certificate from the Raft log, if there is one and this node has the cluster key to decrypt
        it.
        """
        stored, secret = self.state().server_certificate, self.keys.secret
        if stored is None or stored is self._taken or secret is None:
            return
        try:
            made = GeneratedCertificate.from_encrypted_record(stored, secret)
        except WrongKeyError as error:
            _log.error("this node cannot use the cluster's certificate", reason=str(error))
        else:
            if made != self._shown:
                await self._install_on_listeners(made)
        self._taken = stored

    async def _install_on_listeners(self, made: GeneratedCertificate) -> None:
        await self.listeners.show(made)
        self._shown = made


def _utc_now() -> datetime:
    return datetime.now(UTC)
