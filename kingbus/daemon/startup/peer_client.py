"""While a node starts, asks the other members for the cluster's membership and its shared secret key.

The node uses TLS if the members support it, but presents no certificate. If the key was rotated while the node was
down, its old certificate would be refused, and the node could never learn about the change.
"""

import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial

import trio

from kingbus.admin.keys.cluster_key import CLUSTER_KEY_RPC_METHOD as KEY_METHOD
from kingbus.admin.status.cluster_status import EXIT_REPORT_RPC_METHOD, EXIT_REPORT_SECONDS_MAX
from kingbus.base import log
from kingbus.base.errors import KingbusError
from kingbus.base.files import path_exists
from kingbus.base.inputs.addresses import Address
from kingbus.base.net.sockets import open_listening_socket
from kingbus.base.pb import peer_pb2
from kingbus.base.pb.command_pb2 import ClusterKey
from kingbus.base.security.authority import TrustedAuthorities
from kingbus.base.security.secrets import ClusterKeyring, SecretError
from kingbus.base.tasks import run_for_each
from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.node.bootstrap import BootstrapResult
from kingbus.cluster.node.dial_back import (
    REACHABILITY_TOKEN_BYTES,
    answer_reachability_checks,
    derive_reachability_token,
    is_replacement_member,
)
from kingbus.cluster.node.discovery import PEER_QUERY_SECONDS_MAX, ClusterInfoReply, fetch_cluster_info
from kingbus.cluster.node.errors import BootstrapError
from kingbus.cluster.node.restart_check import check_restart
from kingbus.cluster.storage.directory import DataDirectory, NodeIdentity
from kingbus.cluster.storage.layout import CLUSTER_KEY_FILE, PEER_TLS_REQUIRED_MARKER_FILE
from kingbus.daemon.tls.peer_tls import PeerTlsConnector, certificate_identity
from kingbus.raft.types import HardState
from kingbus.transport.call import call_url, stranger_hello
from kingbus.transport.errors import CloneError, TransportError

_log = log.get_logger("daemon")

KEY_FETCH_SECONDS_MAX = 10.0
_PEER_RETRY_PAUSE_SECONDS = 0.25


class StartupPeerClient:
    """Asks the other members for the membership and the cluster key while this node starts, before its Raft transport
    is running.

    `secret` is the configured cluster key, if any. With `is_strict`, peers must present TLS certificates from the first
    connection on.
    """

    def __init__(
        self,
        name: str,
        directory: DataDirectory,
        secret: ClusterKeyring | None,
        runner: BlockingCallRunner,
        *,
        is_strict: bool,
        announced: ClusterKey | None = None,
        listens: Address | None = None,
    ) -> None:
        """Prepare the client with which a starting node contacts the other members.

        `announced` is the cluster key's record in the Raft log as of this node's last run. `listens` is the address at
        which the node's peer port will listen.
        """
        self._listens = listens
        self._name = name
        self._directory = directory
        self._runner = runner
        self._key = secret
        self._is_strict = is_strict
        self._announced = announced
        self.removed_ids: set[int] = set()
        """The members that were removed, by the answers so far."""
        self._security = PeerTlsConnector(None, secret=lambda: self._key, trust=self._trusted_authorities)

    def _trusted_authorities(self) -> TrustedAuthorities | None:
        return TrustedAuthorities.from_key_announcement(self._key, self._announced) if self._key is not None else None

    @property
    def newer_peer_authorities(self) -> TrustedAuthorities | None:
        """The newer certificate authorities that peers presented during the start, or None. This happens if the cluster
        key was rotated while this node was down.
        """
        return self._security.seen

    async def load_stored_cluster_key(self) -> None:
        """Load the cluster's shared secret key from the data directory, unless the configuration already provides a
        `cluster-key-file`.
        """
        path = self._directory.path / CLUSTER_KEY_FILE
        if self._key is None and path_exists(path):
            try:
                self._key = await self._runner(ClusterKeyring.load, path)
            except SecretError as error:
                _log.warning(
                    "the cluster key file in the data directory cannot be used and is ignored", reason=str(error)
                )

    async def ask_for_membership(self, url: str) -> ClusterInfoReply:
        """Ask the member at `url` for its cluster's id and membership."""
        answer = await fetch_cluster_info(url, name=self._name, dial=self._security.dial)
        self.removed_ids |= answer.cluster.removed
        return answer

    async def check_restart(
        self, prepared: BootstrapResult, hard_state: HardState, last_index: int, process_id: int
    ) -> None:
        """Raise CloneError or StaleDataDirectoryError if the members know that this directory is a copy."""
        dial = self._connector_as_member(prepared).dial
        await check_restart(
            prepared, hard_state, last_index, process_id=process_id, ask=self.ask_for_membership, dial=dial
        )

    def _connector_as_member(self, prepared: BootstrapResult) -> PeerTlsConnector:
        return PeerTlsConnector(
            certificate_identity(prepared.identity),
            secret=lambda: self._key,
            trust=self._trusted_authorities,
            seen=self._security.seen,
        )

    async def fetch_key_after_join(self, prepared: BootstrapResult) -> None:
        """After this node has joined a cluster, fetch the cluster's shared secret key from another member. If the
        cluster requires TLS between members, record that in the data directory.

        Raises BootstrapError if TLS is required and the key, from which the node's certificate is derived, cannot be
        fetched.
        """
        if self._key is None and prepared.key_id:
            problem = await self._fetch_key_as_replacement_member(prepared)
            if problem and prepared.requires_tls:
                raise BootstrapError(
                    f"cannot join: this node has no cluster key, and cannot get it: {problem}",
                    hint=f"Copy another member's cluster-key-file, or else {CLUSTER_KEY_FILE} from its data-dir, "
                    "and name the copy in cluster-key-file.",
                )
        elif self._key is not None:
            # The answers are not needed, but a member's certificate shows which certificate authority is current.
            await self._ask_any_member(prepared)
        if prepared.requires_tls:
            await self._runner(self._directory.write_file, PEER_TLS_REQUIRED_MARKER_FILE, b"required\n")

    async def _ask_any_member(self, prepared: BootstrapResult) -> None:
        async def ask(url: str) -> None:
            with suppress(TransportError):
                if (await self.ask_for_membership(url)).key_id == prepared.key_id:
                    nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for url in _other_peer_urls(prepared):
                nursery.start_soon(ask, url)

    @asynccontextmanager
    async def report_errors_to_peers(self, prepared: BootstrapResult) -> AsyncIterator[None]:
        """If the `with` block raises a KingbusError during this node's start, send the error to the other members, so
        that `kingbus status` can show why this node is down. The error is then re-raised.
        """
        try:
            yield
        except CloneError:
            raise  # The member has not ended.
        except KingbusError as error:
            await self._send_exit_reason_to_peers(prepared, error.explain().encode())
            raise

    async def _send_exit_reason_to_peers(self, prepared: BootstrapResult, reason: bytes) -> None:
        own, hello = prepared.identity.member_id, _build_hello_message(prepared.identity)
        security = self._connector_as_member(prepared)

        async def tell(url: str) -> None:
            with suppress(TransportError):
                await call_url(
                    url,
                    EXIT_REPORT_RPC_METHOD,
                    reason,
                    timeout_seconds=EXIT_REPORT_SECONDS_MAX,
                    hello=hello,
                    dial=security.dial,
                )

        await run_for_each((url for each in prepared.cluster if each.id != own for url in each.peer_urls), tell)

    async def _fetch_key_as_replacement_member(self, prepared: BootstrapResult) -> str:
        """Fetch the cluster key from another member, and return the reason for a failure or an empty string.

        If this node replaces a former member, the peer first connects back to this node's peer port to verify the
        address. That connection is answered here while the request runs.
        """
        cluster = prepared.expected_membership
        assert cluster is not None
        own = cluster.require(prepared.identity.member_id)
        if self._listens is None or not is_replacement_member(own, cluster):
            return await self._fetch_and_store_cluster_key(prepared)
        secret = secrets.token_bytes(REACHABILITY_TOKEN_BYTES)
        async with answer_at_peer_port(self._name, self._listens, derive_reachability_token(secret)):
            try:
                return await self._fetch_and_store_cluster_key(prepared, secret)
            # This error means that the received cluster key could not be written to disk.
            except KingbusError as error:
                return str(error)

    async def _fetch_and_store_cluster_key(self, prepared: BootstrapResult, secret: bytes = b"") -> str:
        """Fetch the cluster's shared secret key from another member, and store the key on disk.
        Return "" on success, and otherwise the reason for the failure.

        All members are tried in turn, because some may not know yet that this node has joined.
        """
        urls, hello = _other_peer_urls(prepared), _build_hello_message(prepared.identity)
        problem = "there is no other member"
        with trio.move_on_after(KEY_FETCH_SECONDS_MAX):
            while True:
                for url in urls:
                    try:
                        reply = await call_url(
                            url,
                            KEY_METHOD,
                            secret,
                            timeout_seconds=PEER_QUERY_SECONDS_MAX,
                            hello=hello,
                            dial=self._security.dial,
                        )
                        if reply.status == 200:
                            await self._store_received_cluster_key(ClusterKeyring.from_peer_reply(reply.body))
                            with suppress(TransportError):
                                # Now that this node has the cluster key, contact the member once more. The answer is
                                # not needed, but the member's TLS certificate shows which certificate authority is
                                # current.
                                await self.ask_for_membership(url)
                            return ""
                        problem = f"{url}: {reply.message}"
                    except (TransportError, SecretError) as error:
                        problem = str(error)
                if not prepared.requires_tls:
                    # Stop after asking each member once. This cluster does not require TLS certificates, so the node
                    # can start without the cluster key and fetch the key later.
                    break
                await trio.sleep(_PEER_RETRY_PAUSE_SECONDS)
        return problem

    async def _store_received_cluster_key(self, secret: ClusterKeyring) -> None:
        await self._runner(secret.store, self._directory.path / CLUSTER_KEY_FILE)
        self._key = secret
        _log.info("cluster key received", key_id=secret.key_id)

    @property
    def startup_cluster_key(self) -> ClusterKeyring | None:
        """The cluster key from which this node creates its TLS certificate until it has read the key's record in the
        Raft log. None if the members do not require certificates yet.
        """
        is_strict = self._is_strict or path_exists(self._directory.path / PEER_TLS_REQUIRED_MARKER_FILE)
        return self._key if is_strict else None


@asynccontextmanager
async def answer_at_peer_port(name: str, listens: Address, proof: str) -> AsyncIterator[None]:
    """During a request to join or for the cluster key, listen on the peer port and answer the connection with which a
    member verifies that this node's address is reachable.

    The listener is closed afterwards, so that peers which connect before the node runs are refused instead of left
    waiting. Another socket keeps the address bound, so that no other process can take it.
    """
    opened = open_listening_socket(listens, what="peer-url")
    listener = opened.listener()
    try:
        async with trio.open_nursery() as nursery:
            # Answer the address check over TLS, because the answer contains a secret token. No verifiable
            # certificate is used, because this node has none before it has joined.
            answer = partial(
                answer_reachability_checks, listener, name=name, token=proof, security=PeerTlsConnector(None)
            )
            await nursery.start(answer)
            yield
            nursery.cancel_scope.cancel()
    finally:
        await trio.aclose_forcefully(listener)


def _other_peer_urls(prepared: BootstrapResult) -> list[str]:
    members = prepared.expected_membership or ()
    return [url for each in members if each.id != prepared.identity.member_id for url in each.peer_urls]


def _build_hello_message(identity: NodeIdentity) -> peer_pb2.Hello:
    hello = stranger_hello()
    hello.cluster_id, hello.sender = identity.cluster_id, identity.member_id
    return hello
