"""Lets a new node join a cluster with a join token: an existing member adds the node over TLS, and sends it the
cluster's secret key.

The admin API, which may use plain HTTP, only provides the cluster's CA certificate and the members' peer URLs. The node
checks that CA against the fingerprint in the token, and the member's certificate against the CA. Only then does it send
the token's secret. This module must not depend on what a node checks before it joins.
"""

import json
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Final, Self

import trio
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from kingbus.admin.api.client import AdminApiError, AdminClient
from kingbus.admin.api.token_text import TokenText, hash_of, new_secret
from kingbus.admin.members.join_tokens import JOIN_RPC_METHOD
from kingbus.base import log
from kingbus.base.api_types import CreateToken
from kingbus.base.errors import KingbusError
from kingbus.base.security.authority import (
    MEMBER_ORGANIZATIONAL_UNIT,
    MemberCertificateIdentity,
    ReplacedCaCertificates,
    is_pinned_ca_or_successor,
)
from kingbus.base.security.certificate_files import X509_PARSE_ERRORS
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.transport.call import call_url
from kingbus.transport.connection import Connection, Dial, dial
from kingbus.transport.errors import PeerUnreachableError, TransportError
from kingbus.transport.tls import client_context

_log = log.get_logger("daemon")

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


class JoinRequestFailedError(KingbusError):
    """This node's request to join a cluster failed. `status` is the HTTP status code of the cluster's refusal, or 0 if
    no reply arrived.
    """

    def __init__(self, message: str, *, status: int = 0, hint: str = "") -> None:
        super().__init__(message, hint=hint)
        self.status = status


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
