"""Secures the connections between nodes, and checks that a connecting node's certificate matches the member id that the
node claims in its handshake.

`Transport` takes an object that implements `Security`; `AsGiven` is the implementation that uses a caller's TLS
contexts. This module must not depend on where keys and certificates come from.
"""

import ssl
from collections.abc import Collection
from typing import Final, Protocol

import trio

from kingbus.base.membership.cluster import Cluster
from kingbus.base.pb import peer_pb2
from kingbus.base.security.authority import MEMBER_ORGANIZATIONAL_UNIT, MemberCertificateIdentity
from kingbus.transport.connection import Connection, Dial, accept_tls, dial
from kingbus.transport.hello import Lane, Refusal, Verdict


class Security(Protocol):
    """The interface that sets up TLS on outgoing and incoming connections between nodes, and authenticates each
    connecting node.
    """

    async def dial(self, url: str, *, timeout_seconds: float, ssl_context: ssl.SSLContext | None = None) -> Connection:
        """Open a connection to the kingbus node at the peer URL `url`, with TLS if that is required. Raises
        PeerUnreachableError if that fails.
        """
        ...

    async def accept(self, stream: trio.SocketStream) -> Connection:
        """Set up a connection that another node has opened to this node, performing the TLS handshake if TLS is used.
        Raises TlsError and OSError.
        """
        ...

    def judge(self, hello: peer_pb2.Hello, verdict: Verdict, connection: Connection, cluster: Cluster) -> Verdict:
        """Authenticate a connecting node. Returns `verdict`, the decision so far, or a refusal if the connection's
        certificate does not match the identity that the node claims in its handshake `hello`.
        """
        ...

    def prove(self, connection: Connection) -> peer_pb2.MemberProof | None:
        """Return a proof that this node is a cluster member, to be sent in the handshake reply. The proof is needed
        only if this node's TLS certificate on the connection does not name a member; otherwise return None.
        """
        ...


class AsGiven:
    """The simplest `Security` implementation: connections between nodes are unencrypted, or use the TLS contexts that
    the caller supplies. Those contexts alone decide who may connect.
    """

    def __init__(self, dial: Dial = dial, server_ssl: ssl.SSLContext | None = None) -> None:
        self.dial = dial
        self._server_ssl = server_ssl

    async def accept(self, stream: trio.SocketStream) -> Connection:
        if self._server_ssl is None:
            return Connection(stream)
        return await accept_tls(stream, self._server_ssl)

    def judge(self, _hello: peer_pb2.Hello, verdict: Verdict, _connection: Connection, _cluster: Cluster) -> Verdict:
        """Return the handshake decision `verdict` unchanged. Any check of the connecting node's certificate was already
        done by the caller's TLS context.
        """
        return verdict

    def prove(self, _connection: Connection) -> None:
        """Send no proof of this node's membership in the handshake reply, because the connecting node's own TLS context
        decides whom to trust.
        """


NO_CERTIFICATE: Final = "shows no certificate of this cluster"


def judge_identity(
    hello: peer_pb2.Hello, verdict: Verdict, identity: MemberCertificateIdentity | None, cluster: Cluster
) -> Verdict:
    """Check that a connecting node's verified certificate names a current member of this cluster, and the same member
    that the handshake `hello` claims.

    Returns `verdict`, the decision so far, or a refusal. `identity` is the certificate's subject, or None for a
    certificate that names no member, such as a client's certificate.
    """
    if identity is None or identity.role != MEMBER_ORGANIZATIONAL_UNIT:
        return _make_refusal_verdict("the connecting node's TLS certificate is not a member's certificate")
    if cluster.cluster_id and identity.cluster_id != cluster.cluster_id:
        return _make_refusal_verdict(
            f"the connecting node's TLS certificate is of cluster {identity.cluster_id:x}, but "
            f"this is a member of {cluster.cluster_id:x}"
        )
    if identity.member_id in cluster.removed:
        return Verdict(code=Refusal.REMOVED, reason=f"member {identity.member_id:x} was removed from the cluster")
    if verdict.is_member and hello.sender != identity.member_id:
        return _make_refusal_verdict(
            f"the connecting node's TLS certificate is of member {identity.member_id:x}, but the "
            f"node claims to be {hello.sender:x}"
        )
    return verdict


def judge_unproven(
    hello: peer_pb2.Hello, verdict: Verdict, *, is_encrypted: bool, newcomers: Collection[int]
) -> Verdict:
    """Decide whether to accept a connecting node that shows no certificate, in a cluster whose members must have
    certificates.

    Over TLS, a non-member may call the RPC methods that are open to anybody. The newly added members in `newcomers` may
    do the same, and may also request the cluster key. Everything else is refused.
    """
    if not is_encrypted:
        return _make_refusal_verdict(
            "this cluster uses TLS between its members, but the peer connected without TLS", code=Refusal.PLAIN
        )
    if verdict.lane is Lane.CALL and not verdict.is_member:
        return verdict
    if verdict.lane is Lane.CALL and hello.sender in newcomers:
        return Verdict(lane=Lane.CALL, is_newcomer=True)
    return _make_refusal_verdict(f"member {hello.sender:x} {NO_CERTIFICATE}")


def doubt_receiver(hello: peer_pb2.Hello, identity: MemberCertificateIdentity | None) -> str:
    """After connecting to another node, check that its TLS certificate (`identity`) names the cluster and member that
    this node meant to reach. Returns a description of the mismatch, or "".

    The intended ids are those in `hello`, this node's handshake message. An id of 0 there is unknown, and matches
    anything.
    """
    if identity is None or identity.role != MEMBER_ORGANIZATIONAL_UNIT:
        return "the TLS certificate of the server at that peer URL is not a member's certificate"
    if hello.cluster_id and identity.cluster_id != hello.cluster_id:
        return f"a member of cluster {identity.cluster_id:x} answers there, so the peer URL leads to another cluster"
    if hello.receiver and identity.member_id != hello.receiver:
        return (
            f"the peer URL leads to the wrong node: member {identity.member_id:x} answers there, not {hello.receiver:x}"
        )
    return ""


def _make_refusal_verdict(reason: str, *, code: str = Refusal.CERTIFICATE) -> Verdict:
    return Verdict(code=code, reason=reason)
