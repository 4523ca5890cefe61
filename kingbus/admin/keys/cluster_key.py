"""Distributes the cluster key, which encrypts the passwords in the Raft log, to all nodes.

The Raft log holds only an announcement of the key: its id and a known text encrypted with it. In a new cluster, the
first leader generates a key or takes the configured key, and stores it with mode 0600 in its data directory. A node
without the key requests it from the other nodes, checks it against the announcement, and stores it too. A node whose
configured key differs stops, so that the mistake is not first noticed at a failover.

A node that replays the Raft log from the start sees announcements of keys that were replaced long ago. It ignores them
until it reaches a recent announcement.
"""

import secrets
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path

import trio

from kingbus.admin.api.errors import UnavailableError
from kingbus.admin.common.proposals import propose
from kingbus.base.errors import KingbusError
from kingbus.base.files import path_exists
from kingbus.base.log import get_logger
from kingbus.base.pb.command_pb2 import ClusterKey, Command, PeerTls, ServerCertificate
from kingbus.base.security.authority import AuthorityLineage, ReplacedCaCertificates, TrustedAuthorities
from kingbus.base.security.secrets import ClusterKeyring, ClusterKeyWriteError, SecretError, WrongKeyError
from kingbus.base.tasks import BroadcastNotification
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.state.contents import copy_protobuf_message
from kingbus.relay.state.relay_state import RelayState
from kingbus.transport.errors import CallRefusedError
from kingbus.transport.transport import Transport

_log = get_logger("admin")

CLUSTER_KEY_RPC_METHOD = "cluster-key"
_KEY_REQUEST_SECONDS_MAX = 3.0
# How long an operation waits for this node to get the cluster's encryption key. In a new cluster, the first Raft leader
# creates that key within seconds.
CLUSTER_KEY_WAIT_SECONDS_MAX = 5.0


@dataclass(eq=False, repr=False, kw_only=True)
class ClusterKeyDistributor:
    """Holds this node's copy of the cluster key, which encrypts stored passwords, and gives it to other nodes on
    request.

    `path` is the key file in the data directory. `announce` records a key's id in the Raft log; the first announcement
    there wins.
    """

    path: Path
    configured: Path | None
    node: RaftDriver
    transport: Transport
    state: Callable[[], RelayState]
    announce: Callable[[ClusterKeyring], Awaitable[None]]
    runner: ThreadRunner
    _secret: ClusterKeyring | None = field(default=None, init=False)
    _verified: ClusterKey | None = field(default=None, init=False)
    _known: BroadcastNotification = field(default_factory=BroadcastNotification, init=False)
    _committed_at_start: int = field(default=0, init=False)

    @property
    def secret(self) -> ClusterKeyring | None:
        """The cluster's encryption key, or None until this node has verified that its key is the one whose id the Raft
        log records.
        """
        return None if self._verified is None else self._secret

    @property
    def expected_cluster_key(self) -> ClusterKeyring | None:
        """The cluster's encryption key, or None if this node has no usable key yet. Unlike `secret`, this returns a key
        from `cluster-key-file` even before it has been verified against the Raft log.
        """
        return self._secret if self.configured is not None else self.secret

    @property
    def peer_certificate_authorities(self) -> TrustedAuthorities | None:
        """The certificate authorities that verify TLS connections between nodes, or None until this node has the
        cluster key from which they are derived.

        During a key rotation they are derived from the former key, until all nodes have the new key.
        """
        return (
            TrustedAuthorities.from_key_announcement(self.secret, self._verified) if self.secret is not None else None
        )

    @property
    def client_ca_history(self) -> AuthorityLineage | None:
        """The certificate authority that issues client certificates, together with the former authorities that it
        replaced. None if this node has no cluster key yet.

        With `cluster-key-file`, the authority is available even before the Raft log has confirmed the key.
        """
        trust, announced = self.peer_certificate_authorities, self._verified
        if trust is None or announced is None:
            return (
                AuthorityLineage(trusted_authorities=TrustedAuthorities(secret=self.expected_cluster_key))
                if self.expected_cluster_key
                else None
            )
        former = (
            ReplacedCaCertificates(
                certificate=each.certificate,
                successor_certificate=each.successor,
                refuses_client_certificates=each.ends_clients,
            )
            for each in announced.former_authorities
        )
        return AuthorityLineage(trusted_authorities=trust, former=tuple(former))

    @property
    def key_ids(self) -> list[str]:
        """The ids of all cluster encryption keys that this node holds, of which there can be several around a key
        rotation. The list is empty until the node has the key that the Raft log names as current.
        """
        return self.secret.key_ids if self.secret is not None else []

    @property
    def has_operator_key_file(self) -> bool:
        """Whether the operator supplies the cluster's encryption key in `cluster-key-file`, rather than the cluster
        generating it.
        """
        return self.configured is not None

    async def wait_for_cluster_key(self) -> ClusterKeyring:
        """Wait until this node has the cluster's encryption key, and return the key. Raises UnavailableError after
        `CLUSTER_KEY_WAIT_SECONDS_MAX`.
        """
        with trio.move_on_after(CLUSTER_KEY_WAIT_SECONDS_MAX):
            while (secret := self.secret) is None:
                await self._known.wait_for_notification()
            return secret
        raise UnavailableError("this node does not have the cluster key yet")

    async def export_keys_for_peer(self) -> bytes:
        """Return the cluster's encryption key as bytes for another node, followed by the former key if a rotation is in
        progress. Waits briefly if this node has no key yet. `ClusterKeyring.from_peer_reply` parses the result.
        """
        secret, trust = await self.wait_for_cluster_key(), self.peer_certificate_authorities
        if trust is None or trust.next_cluster_key is None:
            return secret.key
        # A key rotation is in progress. Send the former cluster key too, because the nodes' TLS certificates are still
        # derived from it.
        return secret.key + trust.secret.key

    async def load_cluster_key(self) -> None:
        """At startup, load the cluster's encryption key from `cluster-key-file` or the data directory, if present.

        Raises SecretError if the file is unusable, and WrongKeyError if `cluster-key-file` lacks the key whose id the
        Raft log records.
        """
        self._committed_at_start = self.node.known_commit
        announced = self.state().cluster_key
        if self.configured is None and not path_exists(self.path):
            return
        try:
            self._secret = await self._read_key_file()
            if announced is not None and not self._may_be_outdated_key_record(announced):
                await self._install_verified_key(self._secret.taken(announced), announced)
        except SecretError as error:
            if self.configured is not None and isinstance(error, WrongKeyError):
                raise self._wrong_key_error(error) from error
            if self.configured is not None or announced is None:
                raise
            # The key file in the data directory is unreadable or has the wrong key. Do not stop the node, because it
            # can request the right cluster key from the other nodes.
            self._secret = None
        except ClusterKeyWriteError as error:
            assert announced is not None, "otherwise nothing is written"
            _log.error("the cluster's new key is not used yet", reason=str(error))
            # The new cluster key could not be saved to disk, so keep using the former key. Remember a copy of the key's
            # record, not the record itself, so that the identity check in `step` fails and the save is retried.
            self._verified = copy_protobuf_message(announced)

    async def reload_key_file(self) -> None:
        """Reread `cluster-key-file` to pick up keys that an operator has added for a rotation. If the file is unusable,
        raise SecretError and keep the loaded keys.
        """
        if self.configured is None or self._secret is None:
            return
        read = await self._read_key_file()
        # Keep using the key that the Raft log names, even if it is no longer in the file.
        self._secret = read.with_current_key(self._secret.key_id) or self._secret

    async def read_file_key_id(self) -> str | None:
        """Return the id of the first key in `cluster-key-file` without loading it, or None without a usable file."""
        try:
            return (await self._read_key_file()).key_id if self.configured else None
        except SecretError:
            return None

    async def prepare_next_key(self) -> ClusterKeyring:
        """Return the key to rotate to: the first key in `cluster-key-file`, or else a newly generated and
        stored key.
        """
        present = await self.wait_for_cluster_key()
        if self.configured is None:
            made = ClusterKeyring.generate_random_key()
            both = present.with_decrypt_only_key(made)
            await self.runner(both.store, self.path)
            self._secret = both
            return made
        return await self._read_key_file()

    async def step(self) -> None:
        """Do one round of making sure that this node has the cluster's encryption key: create the key if this node
        leads a new cluster, or else verify the local key or fetch it from another node.

        Raises WrongKeyError if `cluster-key-file` lacks the key whose id the Raft log records.
        """
        announced = self.state().cluster_key
        if announced is None:
            if self.node.leadership.is_ready:
                await self._create_and_announce_key()
            return
        if self._verified is announced or self._may_be_outdated_key_record(announced):
            return
        secret = self._secret
        if secret is not None:
            try:
                secret = secret.taken(announced)
            except WrongKeyError:
                secret = await self._reread_file_for_unknown_key(announced)
        if secret is None:
            secret = await self._request_key_from_peers(announced)
        if secret is not None:
            await self._install_verified_key(secret, announced)

    def _may_be_outdated_key_record(self, announced: ClusterKey) -> bool:
        """Return whether `announced` may describe an old cluster key, because this node is still replaying the Raft log
        and its key file already holds a newer key.
        """
        node, secret = self.node, self._secret
        if secret is None or secret.key_id in {announced.key_id, announced.former_id}:
            return False
        if node.is_behind_known_membership:
            return True
        # The first key in `cluster-key-file` differs from the current key. If this node has already reported that key
        # to the cluster, an operator added it for a coming rotation, so the Raft log's key is not outdated.
        own = self.state().members.get(node.status().member_id)
        is_next = own is not None and secret.key_id in own.key_ids
        if is_next and announced.key_id in secret.key_ids:
            return False
        return node.applied < self._committed_at_start

    async def _reread_file_for_unknown_key(self, announced: ClusterKey) -> ClusterKeyring | None:
        """Handle the case that the Raft log names a cluster key which this node does not have.

        With `cluster-key-file`, reread the file in case the key was added since, and raise WrongKeyError if it was not.
        Otherwise return None, so that the caller requests the key from another node.
        """
        if self.configured is None:
            _log.warning("the cluster has another key; requesting it")
            return None
        try:
            return (await self._read_key_file()).taken(announced)
        except WrongKeyError as error:
            raise self._wrong_key_error(error) from error

    async def _install_verified_key(self, secret: ClusterKeyring, announced: ClusterKey) -> None:
        if self.configured is None and (self._secret is None or secret.key_ids != self._secret.key_ids):
            await self.runner(secret.store, self.path)
        if self._secret is not None and self._secret.key_id != secret.key_id:
            _log.info("the cluster has another key", key_id=secret.key_id)
        self._secret, self._verified = secret, announced
        self._known.notify_all_waiters()

    async def _read_key_file(self) -> ClusterKeyring:
        return await self.runner(ClusterKeyring.load, self.configured or self.path)

    def _wrong_key_error(self, error: SecretError) -> WrongKeyError:
        return WrongKeyError(f"cluster-key-file {self.configured}: {error}")

    async def _create_and_announce_key(self) -> None:
        if self._secret is None:
            secret = ClusterKeyring.generate_random_key()
            # Save the new key to disk before publishing its id in the Raft log, so that a crash cannot lose a key that
            # is already in use.
            await self.runner(secret.store, self.path)
            self._secret = secret
        await self.announce(self._secret)
        _log.info("cluster key announced", key_id=self._secret.key_id)

    async def _request_key_from_peers(self, announced: ClusterKey) -> ClusterKeyring | None:
        status = self.node.status()
        others = [member.id for member in self.node.cluster if member.id != status.member_id]
        # Request the cluster key from the Raft leader first, because the leader is the most likely to have it.
        others.sort(key=lambda member_id: member_id != status.leader_id)
        for member_id in others:
            try:
                reply = await self.transport.call(member_id, CLUSTER_KEY_RPC_METHOD, timeout=_KEY_REQUEST_SECONDS_MAX)
                if reply.status != 200:
                    continue
                secret = ClusterKeyring.from_peer_reply(reply.body)
                secret.verify(announced)
            except KingbusError as error:
                _log.debug("no cluster key", peer=f"{member_id:x}", reason=str(error))
                continue
            _log.info("cluster key received", key_id=secret.key_id)
            return secret
        return None

    async def handle_key_request(self, _caller: int, _body: bytes) -> bytes:
        """Send the cluster's encryption key to a node that requests it. The transport layer has already checked that
        the caller is a cluster member.
        """
        if self.secret is None:
            raise CallRefusedError(404, "this member does not have the cluster key yet")
        return await self.export_keys_for_peer()


@dataclass(eq=False, kw_only=True)
class KeyAndCertificateAnnouncer:
    """Writes the id of the cluster's encryption key and the cluster's TLS settings to the Raft log, as the leader
    does on its own initiative. Each method returns once this node has applied the entry.
    """

    node: RaftDriver
    relays: RelayStateMachine

    async def announce_key(self, secret: ClusterKeyring) -> None:
        """Write the id of the cluster's encryption key, and a value for verifying that key, to the Raft log. If several
        nodes propose a key, the first entry wins.
        """
        key, source = secret.announce(), self.relays.state.source
        if source is not None and not source.member_id:
            # The log was restored from an archive. The lost cluster may have had the same key, and so the same
            # authority, but nobody knows what it had revoked. So none of its client certificates holds.
            key.serial_prefix = secrets.randbits(63) + 1
        await propose(self.node, self.relays.state, Command(cluster_key=key))

    async def announce_certificate(self, made: ServerCertificate) -> None:
        """Write to the Raft log the TLS certificate that all nodes present to replicas. If several nodes propose a
        certificate with the same sequence number, the first entry in the log is used.
        """
        await propose(self.node, self.relays.state, Command(server_certificate=made))

    async def require_peer_tls(self) -> None:
        """Record in the Raft log that, from now on, nodes must authenticate each other with TLS certificates."""
        await propose(self.node, self.relays.state, Command(peer_tls=PeerTls(required=True)))
