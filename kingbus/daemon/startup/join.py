"""Sends the requests of `kingbus join` and `kingbus leave` to a running cluster's admin API.

Before a join request is sent, the data directory, the addresses and the free disk space are checked locally, because a
member that was added but cannot start would still count toward the Raft quorum. This module must not depend on how a
node runs.

With a join token, an existing member adds the node over TLS, and sends it the cluster's secret key. The admin API,
which may use plain HTTP, only provides the cluster's CA certificate and the members' peer URLs. The node checks that CA
against the fingerprint in the token, and the member's certificate against the CA. Only then does it send the token's
secret.
"""

import json
import os
import random
import ssl
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import dataclass, replace
from typing import Any, Final, Self

import trio
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from kingbus.admin.api.client import AdminApiError, AdminClient
from kingbus.admin.api.token_text import TokenText, hash_of, new_secret
from kingbus.admin.api.validation import validated
from kingbus.admin.members.join_tokens import JOIN_RPC_METHOD
from kingbus.admin.members.models import AddMember
from kingbus.base import log
from kingbus.base.api_types import CreateToken, NameToken, RemoveMember
from kingbus.base.errors import KingbusError
from kingbus.base.files import path_exists
from kingbus.base.inputs.addresses import Address, MemberUrl
from kingbus.base.inputs.units import format_size
from kingbus.base.membership.cluster import parse_initial_cluster
from kingbus.base.net.sockets import open_bound_socket
from kingbus.base.security.authority import (
    MEMBER_ORGANIZATIONAL_UNIT,
    MemberCertificateIdentity,
    ReplacedCaCertificates,
    is_pinned_ca_or_successor,
)
from kingbus.base.security.certificate_files import X509_PARSE_ERRORS
from kingbus.base.security.secrets import ClusterKeyring, ClusterKeyWriteError
from kingbus.base.texts import format_shell_arguments
from kingbus.cluster.node.bootstrap import (
    has_member_removed_marker,
    read_membership_saved_at_join,
    require_directory_of_member,
)
from kingbus.cluster.node.dial_back import REACHABILITY_TOKEN_BYTES
from kingbus.cluster.storage.directory import DataDirectory, NodeIdentity, read_identity_file
from kingbus.cluster.storage.files import LocalFileSystem
from kingbus.cluster.storage.layout import CLUSTER_KEY_FILE, MEMBERS_AT_JOIN_FILE
from kingbus.daemon.config import Config
from kingbus.daemon.startup.peer_client import answer_at_peer_port
from kingbus.daemon.startup.replacement import wait_for_cluster_invitation
from kingbus.relay.state.retention import limit_segment_size
from kingbus.transport.call import call_url
from kingbus.transport.connection import Connection, Dial, dial
from kingbus.transport.errors import PeerUnreachableError, TransportError
from kingbus.transport.tls import client_context

# A joining node waits this long for the cluster to add it. The value matches the cluster's own time limit for a
# membership change.
JOIN_REQUEST_SECONDS_MAX: Final = 40.0
JOIN_ATTEMPTS_PER_MEMBER_MAX: Final = 3
"""How many times a joining node sends its join request to each existing cluster member before it gives up."""
JOIN_RETRY_SECONDS: Final = 0.1
SELF_CREATED_TOKEN_TTL_SECONDS: Final = 600
_TOKENS_UNSUPPORTED_STATUSES: Final = frozenset({409, 503})
"""The HTTP statuses with which the admin API signals that it cannot create a join token, because the member uses no
TLS, or because the cluster cannot store one now.
"""

_log = log.get_logger("daemon")

# The timeout for asking a member for its cluster id before a join or leave. A running member answers within
# milliseconds.
STATUS_REQUEST_SECONDS_MAX = 5.0


class JoinRequestFailedError(KingbusError):
    """This node's request to join a cluster failed. `status` is the HTTP status code of the cluster's refusal, or 0 if
    no reply arrived.
    """

    def __init__(self, message: str, *, status: int = 0, hint: str = "") -> None:
        super().__init__(message, hint=hint)
        self.status = status


class JoinRefusedError(KingbusError):
    """This node cannot join or leave the cluster with the given directory and options."""


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinArguments:
    """The arguments of `kingbus join`: the admin API of an existing member, and whether this node stays a non-voting
    learner.

    With a join `join_token`, no admin API credentials are needed, and the node receives the cluster key.
    """

    admin_client: AdminClient
    stays_learner: bool
    join_token: TokenText | None = None

    def cluster_id(self) -> int:
        """Ask the member for the id of the cluster to join. Blocks. Raises AdminApiError."""
        if self.join_token is None:
            return fetch_cluster_id(self.admin_client)
        return JoinDiscoveryReply.fetch_from_admin_api(self.admin_client, self.join_token).cluster_id


async def join_unless_member(
    joining: JoinArguments, config: Config, directory: DataDirectory, *, listens: Address, key_id: str
) -> Config:
    """For `kingbus join`, add this node to the cluster unless its data directory shows that it is already a member.
    Return the configuration with which to start the node.

    `listens` is the already bound address of the peer port. `key_id` identifies the configured cluster key, and is
    empty if there is none. Raises JoinRefusedError, RestartError, MemberRemovedError, and errors of the admin API or of
    opening the port.
    """
    with joining.admin_client:
        if directory.has_log or await _run_in_abandonable_thread(read_membership_saved_at_join, directory) is not None:
            _log.info("this data directory belongs to a member already; starting it without joining")
            await _require_via_node_in_same_cluster(joining, config, directory.identity)
            return config
        require_directory_of_member(
            config.name,
            directory.identity,
            is_removed=await _run_in_abandonable_thread(has_member_removed_marker, directory),
        )
        await _run_in_abandonable_thread(_verify_node_can_start, config, directory)
        try:
            members = await _request_membership(joining, config, directory, listens=listens, key_id=key_id)
        except AdminApiError, JoinRequestFailedError:
            # The join was refused. After `kingbus member replace`, that is expected if the node is started with its
            # original command, whose join token is already used. So wait for the cluster to connect to this node and
            # invite it.
            has_key = config.cluster_key_file is None or bool(key_id)
            found = await wait_for_cluster_invitation(config, listens) if joining.join_token and has_key else None
            if found is None:
                raise
            return found
    own = next((each for each in members if each["name"] == config.name), None)
    if own is None:
        raise JoinRefusedError(f"the cluster accepted the join, but does not name {config.name} among its members")
    known = ",".join(f"{each['name']}={url}" for each in members for url in each["peerURLs"])
    return config.model_copy(
        update={
            "peer_url": MemberUrl.parse(own["peerURLs"][0]),
            "initial_cluster": parse_initial_cluster(known),
            "initial_cluster_state": "existing",
        }
    )


async def _require_via_node_in_same_cluster(
    joining: JoinArguments, config: Config, identity: NodeIdentity | None
) -> None:
    """When `kingbus join` is repeated on a node that is already a member, raise JoinRefusedError if the node named by
    --via belongs to a different cluster. If that node does not answer, only log a warning.
    """
    try:
        cluster_id = await _run_in_abandonable_thread(joining.cluster_id)
    except AdminApiError as error:
        _log.warning("the member that was asked for the join did not return the id of its cluster", reason=str(error))
        return
    require_data_dir_of_same_cluster(config, identity, cluster_id)


def fetch_cluster_id(api: AdminClient) -> int:
    """Ask `api` for the id of its cluster. Blocks. Raises AdminApiError."""
    return int(api.get_status(seconds=STATUS_REQUEST_SECONDS_MAX)["cluster_id"], 16)


def require_data_dir_of_same_cluster(config: Config, identity: NodeIdentity | None, cluster_id: int) -> None:
    """Raise JoinRefusedError if the data directory belongs to another cluster."""
    if identity is not None and identity.cluster_id != cluster_id:
        raise JoinRefusedError(
            f"data-dir {config.data_dir} belongs to a member of cluster {identity.cluster_id:x}, "
            f"but the cluster asked is {cluster_id:x}",
            hint="send the request to a member of the cluster that this data-dir belongs to, "
            "or join with an empty data-dir",
        )


def build_leave_request(config: Config, api: AdminClient) -> RemoveMember:
    """Build the admin API request with which `kingbus leave` removes this node. The request includes the member id or
    peer URL, so that it cannot remove another member with the same name. Blocks.

    Raises JoinRefusedError if `api` belongs to another cluster, or if this node cannot be identified.
    """
    identity = read_identity_file(config.data_dir)
    require_data_dir_of_same_cluster(config, identity, fetch_cluster_id(api))
    if identity is not None:
        return {"name": identity.name, "id": f"{identity.member_id:x}"}
    if config.peer_url.address.is_wildcard:
        raise JoinRefusedError(
            f"cannot tell which member to remove: data-dir {config.data_dir} holds no member, and "
            "peer-url is a wildcard",
            hint=f"kingbus member remove {format_shell_arguments(config.name)}",
        )
    return {"name": config.name, "peer_url": str(config.peer_url)}


def _verify_node_can_start(config: Config, directory: DataDirectory) -> None:
    """Before this node asks to join a cluster, check that it would be able to start: the disk has enough space, the
    port for replicas is free, and the cluster key file can be written. Raises an error if not. Blocks.
    """
    needed = 2 * limit_segment_size(config.reserve_data_size, config.segment_size)
    free = LocalFileSystem().free_bytes(directory.path)
    if free < needed:
        raise JoinRefusedError(
            f"data-dir {directory.path} has {format_size(free)} free; joining needs room for two "
            f"segments of the Raft log, {format_size(needed)}"
        )
    if config.server is not None and config.server.addr is not None:
        open_bound_socket(config.server.addr, what="server.addr").close()
    file = config.cluster_key_file
    if file is not None and not path_exists(file) and not os.access(file.parent, os.W_OK):
        raise JoinRefusedError(f"cluster-key-file {file}: the cluster key cannot be written there")


async def _request_membership(
    joining: JoinArguments, config: Config, directory: DataDirectory, *, listens: Address, key_id: str
) -> list[dict[str, Any]]:
    """Ask the cluster to add this node, and return the cluster's members."""
    proof = random.SystemRandom().randbytes(REACHABILITY_TOKEN_BYTES).hex()
    body: dict[str, object] = {
        "name": config.name,
        "peer_url": str(config.peer_url),
        "admin_url": str(config.admin_url),
        "learner": joining.stays_learner,
        "promote": not joining.stays_learner,
        "dial_back": proof,
        "key_id": key_id,
    }

    @asynccontextmanager
    async def asking() -> AsyncIterator[None]:
        async with answer_at_peer_port(config.name, listens, proof), _create_join_marker_file(directory):
            yield

    api = joining.admin_client
    if joining.join_token is not None:
        return await _join_with_token(api, joining.join_token, config, directory, body, asking)
    require_data_dir_of_same_cluster(
        config, directory.identity, await _run_in_abandonable_thread(fetch_cluster_id, api)
    )
    token = await _run_in_abandonable_thread(create_join_token_for_self, api)
    if token is None:
        async with asking():
            return list(await _run_in_abandonable_thread(api.ask, "POST", "/members", body))
    try:
        return await _join_with_token(api, token, config, directory, body, asking)
    except Exception:
        with suppress(AdminApiError):
            await _run_in_abandonable_thread(api.delete_tokens, NameToken(id=token.id))
        raise


async def _join_with_token(
    api: AdminClient,
    token: TokenText,
    config: Config,
    directory: DataDirectory,
    body: Mapping[str, object],
    asking: Callable[[], AbstractAsyncContextManager[None]],
) -> list[dict[str, Any]]:
    """Join with a token, store the received cluster key, and return the cluster's members."""
    introduction = (await _run_in_abandonable_thread(JoinDiscoveryReply.fetch_from_admin_api, api, token)).verified(
        token
    )
    require_data_dir_of_same_cluster(config, directory.identity, introduction.cluster_id)
    try:
        member = validated(AddMember, body).seen_from(introduction.address)
    except ValueError as error:
        raise JoinRefusedError(str(error)) from None
    async with asking():
        admission = await send_join_request(introduction, token, member.model_dump(mode="json"))
    file = config.cluster_key_file or directory.path / CLUSTER_KEY_FILE
    if config.cluster_key_file is None or not path_exists(file):
        try:
            await _run_in_abandonable_thread(admission.cluster_key.store, file)
        except ClusterKeyWriteError as error:
            raise JoinRefusedError(
                f"this node was added to the cluster, but {error}",
                hint="make the cluster key file writable, and repeat the command",
            ) from error
    return admission.members


@asynccontextmanager
async def _create_join_marker_file(directory: DataDirectory) -> AsyncIterator[None]:
    """Create a marker file in the data directory before a join request is sent. If the join is interrupted, the marker
    keeps `kingbus run` from founding a second cluster in that directory.

    The marker is removed only if the first request is clearly refused. After a timeout or a server error, the node may
    have been added.
    """
    mark = directory.path / MEMBERS_AT_JOIN_FILE
    is_first = not path_exists(mark)
    if is_first:
        await trio.to_thread.run_sync(directory.write_file, MEMBERS_AT_JOIN_FILE, b"")
    try:
        yield
    except (AdminApiError, JoinRequestFailedError) as error:
        if is_first and 400 <= error.status < 500:
            mark.unlink()
        raise


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinDiscoveryReply:
    """The admin API's reply to a node that wants to join with a token: the cluster's id, its CA certificate and the
    members' peer URLs.

    `address` is the joining node's own network address, as the admin API sees it.
    """

    cluster_id: int
    authority_pem: str
    peer_urls: tuple[str, ...]
    address: str | None
    former_authorities: tuple[ReplacedCaCertificates, ...] = ()
    """The cluster's earlier certificate authorities, each with a certificate for its successor.
    They let a join token from before a key rotation verify the current `authority_pem`.
    """

    @classmethod
    def fetch_from_admin_api(cls, api: AdminClient, token: TokenText) -> Self:
        """Fetch the CA certificate and the members' peer URLs of the cluster that this node wants to join. The caller
        must still check the result against the join token with `verified`.

        Makes a blocking HTTP request, and raises AdminApiError if that fails.
        """
        reply = api.post_join({"id": token.id})
        try:
            return cls(
                cluster_id=int(reply["cluster_id"], 16),
                authority_pem=str(reply["authority"]),
                former_authorities=tuple(
                    ReplacedCaCertificates(
                        certificate=ssl.PEM_cert_to_DER_cert(certificate),
                        successor_certificate=ssl.PEM_cert_to_DER_cert(successor),
                    )
                    for certificate, successor in reply.get("former", ())
                ),
                peer_urls=tuple(map(str, reply["peer_urls"])),
                address=reply["address"],
            )
        except KeyError, TypeError, ValueError:
            raise AdminApiError(f"{api.url} did not answer like a kingbus admin API") from None

    def verified(self, token: TokenText) -> Self:
        """Verify the cluster's certificate authority against the fingerprint in the join token.

        Return a copy that trusts only that authority. A successor of the token's authority is accepted too. Raises
        JoinRequestFailedError for any other authority.
        """
        try:
            named = x509.load_pem_x509_certificate(self.authority_pem.encode())
        except X509_PARSE_ERRORS:
            named = None
        if named is None or not is_pinned_ca_or_successor(named, self.former_authorities, token.fingerprint):
            raise JoinRequestFailedError(
                "the certificate authority of this cluster is not the one in the token",
                hint="check that --via names a member of the cluster that created the join "
                "token; if it does, create another token",
            )
        # Keep only the verified CA certificate. The admin API's reply is not authenticated, so an attacker could have
        # appended further certificates to the PEM text.
        return replace(self, authority_pem=named.public_bytes(Encoding.PEM).decode())


@dataclass(frozen=True, slots=True, kw_only=True)
class SuccessfulJoinReply:
    """The cluster's answer to a successful join: the members, including the new node, and the cluster key."""

    members: list[dict[str, Any]]
    cluster_key: ClusterKeyring


def create_join_token_for_self(api: AdminClient) -> TokenText | None:
    """Create a token with which this node can join the cluster, using the admin API login of `api`.
    Makes a blocking HTTP request, and raises AdminApiError if that fails.

    Return None if the cluster does not support join tokens, because its members use no TLS.
    """
    secret = new_secret()
    request: CreateToken = {"ttl": SELF_CREATED_TOKEN_TTL_SECONDS, "secret_hash": hash_of(secret)}
    try:
        created = api.post_tokens(request)
    except AdminApiError as error:
        if error.status in _TOKENS_UNSUPPORTED_STATUSES:
            return None
        raise
    return TokenText(fingerprint=created["fingerprint"], secret=secret)


async def send_join_request(
    introduction: JoinDiscoveryReply, token: TokenText, member: Mapping[str, object]
) -> SuccessfulJoinReply:
    """Send a join request with `token` to the cluster's members in turn, until a member answers.
    `member` describes this node, in the format of the admin API's `POST /members`.

    Raises JoinRequestFailedError if the cluster refuses the node, or if no member can be reached.
    """
    body = json.dumps({"secret": token.secret.reveal(), "member": member}).encode()
    member_only = _make_member_verifying_dialer(introduction)
    problem = "the cluster's answer contains no members"
    give_up_at = trio.current_time() + JOIN_REQUEST_SECONDS_MAX
    for attempt, url in enumerate(introduction.peer_urls * JOIN_ATTEMPTS_PER_MEMBER_MAX):
        if attempt >= len(introduction.peer_urls):
            if trio.current_time() >= give_up_at:
                break
            await trio.sleep(JOIN_RETRY_SECONDS)
        try:
            reply = await call_url(
                url, JOIN_RPC_METHOD, body, timeout_seconds=JOIN_REQUEST_SECONDS_MAX, dial=member_only
            )
        except TransportError as error:
            # Try the next member. Repeating the join request is safe even if this member received it, because the same
            # node may use its join token again.
            problem = str(error)
            _log.debug("a member cannot be reached", reason=problem)
            continue
        if reply.status != 200:
            problem = f"{url}: {reply.message}"
            continue
        answer = json.loads(reply.body)
        if answer["status"] != 200:
            body = answer["body"]
            raise JoinRequestFailedError(body["message"], status=answer["status"], hint=body.get("hint", ""))
        return SuccessfulJoinReply(
            members=answer["body"]["members"],
            cluster_key=ClusterKeyring.from_peer_reply(bytes.fromhex(answer["body"]["cluster_key"])),
        )
    raise JoinRequestFailedError(
        f"no member can be reached over TLS: {problem}",
        hint="Check that this node can reach the members' peer URLs, and repeat the command.",
    )


def _make_member_verifying_dialer(introduction: JoinDiscoveryReply) -> Dial:
    """Return a function that opens a TLS connection to a peer URL, and fails unless the server's certificate belongs to
    a member of the cluster being joined.
    """
    context = client_context(introduction.authority_pem)

    async def dial_member(url: str, *, timeout_seconds: float, ssl_context: ssl.SSLContext | None = None) -> Connection:
        del ssl_context
        connection = await dial(url, timeout_seconds=timeout_seconds, ssl_context=context)
        known = MemberCertificateIdentity.from_certificate(connection.certificate) if connection.certificate else None
        if known is None or (known.role, known.cluster_id) != (MEMBER_ORGANIZATIONAL_UNIT, introduction.cluster_id):
            await connection.aclose()
            raise PeerUnreachableError(
                f"{url}: the server's TLS certificate shows that this is not a member of the cluster"
            )
        return connection

    return dial_member


async def _run_in_abandonable_thread(function: Any, *arguments: Any) -> Any:
    # Abandon the thread on cancellation, so that Ctrl-C or SIGTERM ends a starting node at once. The join request may
    # or may not have reached the cluster, but repeating it is safe.
    return await trio.to_thread.run_sync(function, *arguments, abandon_on_cancel=True)
