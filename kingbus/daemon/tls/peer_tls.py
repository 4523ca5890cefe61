"""Secures connections between cluster members with TLS. Implements `transport.security.Security`.

A member issues and renews its own certificate with a CA derived from the cluster key, a secret that all members share.
A member that lacks the key encrypts without proving its identity. Until the cluster makes certificates mandatory, any
server at a member's address is accepted as that member, and one that has TLS disabled is contacted without it.
This module must not depend on how the key arrives.
"""

import ssl
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field
from datetime import UTC, datetime
from functools import partial
from hashlib import sha256
from typing import Self

import trio

from kingbus.base.membership.cluster import Cluster
from kingbus.base.membership.member import PeerAddress
from kingbus.base.pb import peer_pb2
from kingbus.base.security.authority import (
    CERTIFICATE_LIFETIME,
    MEMBER_ORGANIZATIONAL_UNIT,
    IssuedCertificate,
    MemberCertificateIdentity,
    TrustedAuthorities,
    parse_certificate,
)
from kingbus.base.security.certificate_files import (
    CaCertificateBundle,
    CertificateAndKey,
    describe_host_mismatch,
    load_pem_into_tls_context,
)
from kingbus.base.security.reloaded_files import CertificateFileReloader, CertificateState
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.storage.directory import NodeIdentity as StoredIdentity
from kingbus.daemon.config.credentials import Credentials
from kingbus.transport.connection import Connection, accept_tls, dial
from kingbus.transport.errors import PeerUnreachableError, TlsError
from kingbus.transport.hello import Refusal, Verdict
from kingbus.transport.security import doubt_receiver, judge_identity, judge_unproven
from kingbus.transport.tls import CLUSTER_NAME, begins_with_tls, client_context, server_context

_NON_MEMBER_IDENTITY = MemberCertificateIdentity(cluster_id=0, member_id=0, role="none")
_OTHER_USER_REASON = (
    "a member without a certificate must run as the same user, unless all have one cluster-key-file and "
    "tls.peer.mode: required"
)


def certificate_identity(stored: StoredIdentity) -> MemberCertificateIdentity:
    """Return the identity (cluster id, member id and role) for this member's TLS certificate, from the identity that is
    stored in its data directory.
    """
    return MemberCertificateIdentity(
        cluster_id=stored.cluster_id, member_id=stored.member_id, role=MEMBER_ORGANIZATIONAL_UNIT
    )


@dataclass(eq=False)
class PeerTlsConnector:
    """Opens and accepts the TLS connections between cluster members. `identity` goes into this node's certificate, and
    is None for a node that is not a member yet.

    The callbacks return current values: `secret` the cluster key, `trust` the trusted certificate authorities, and
    `newcomers` the members that have never run and so may have no certificate. With `is_plain`, connections to members
    do not use TLS. With `trusts_only_own_user`, other users of the machine are never members without a certificate.
    """

    identity: MemberCertificateIdentity | None
    _: KW_ONLY
    secret: Callable[[], ClusterKeyring | None] = lambda: None
    trust: Callable[[], TrustedAuthorities | None] = lambda: None
    seen: TrustedAuthorities | None = None
    """Newer certificate authorities learned from a peer's certificate, after a key rotation that this node has
    missed. They are used until this node's Raft log catches up.
    """
    is_required: Callable[[], bool] = lambda: False
    newcomers: Callable[[], Collection[int]] = frozenset
    is_plain: bool = False
    trusts_only_own_user: bool = False
    files: PeerCertificateFiles | None = None
    _made: _PeerTlsContexts | None = field(default=None, init=False)

    async def dial(self, url: str, *, timeout_seconds: float, ssl_context: ssl.SSLContext | None = None) -> Connection:
        """Open a connection to the member at `url`, over TLS if possible.

        While certificates are not yet required, fall back to an unencrypted connection if the member's version does not
        support TLS.
        """
        if ssl_context is not None or self.is_plain:
            return await dial(url, timeout_seconds=timeout_seconds, ssl_context=ssl_context)
        contexts, is_required = self._contexts(), self.is_required()
        if is_required and contexts.trust is not None:
            try:
                connection = await dial(
                    url,
                    timeout_seconds=timeout_seconds,
                    ssl_context=contexts.verifying_client_context,
                    names_host=self.files is not None,
                )
            except TlsError as error:
                if error.is_silent or not await self._probe_newer_authority(url, timeout_seconds):
                    raise
                return await self.dial(url, timeout_seconds=timeout_seconds)
            connection.doubt = partial(contexts.describe_identity_mismatch, connection.certificate, url)
        else:
            try:
                context = contexts.client
                connection = await dial(url, timeout_seconds=timeout_seconds, ssl_context=context)
            except TlsError as error:
                if not error.is_silent or is_required:
                    raise
                return await dial(url, timeout_seconds=timeout_seconds)
        if self._adopt_newer_authority(connection.shown):
            # The peer's certificate shows that the cluster's CA has been rotated. Reconnect with a certificate from the
            # new CA, because the peer no longer accepts the old CA.
            await connection.aclose()
            return await self.dial(url, timeout_seconds=timeout_seconds)
        return connection

    async def accept(self, stream: trio.SocketStream) -> Connection:
        """Accept an incoming connection on the peer port, and perform the TLS handshake if the client begins with one.

        Raises TlsError if the client wants TLS but `tls.peer.mode` is disabled.
        """
        if not await begins_with_tls(stream):
            return Connection(stream)
        if self.is_plain:
            raise TlsError("a TLS client connected to the plain peer port", is_silent=True)
        connection = await accept_tls(stream, self._contexts().server)
        self._adopt_newer_authority(connection.certificate)
        return connection

    def judge(self, hello: peer_pb2.Hello, verdict: Verdict, connection: Connection, cluster: Cluster) -> Verdict:
        """Decide whether to accept a peer's opening message (hello), by checking the sender's claimed id against its
        TLS certificate.
        """
        if connection.certificate:
            return judge_identity(
                hello, verdict, MemberCertificateIdentity.from_certificate(connection.certificate), cluster
            )
        if self.trusts_only_own_user and verdict.is_member and not connection.is_from_own_user():
            return Verdict(code=Refusal.CERTIFICATE, reason=_OTHER_USER_REASON)
        if not self.is_required():
            return verdict
        return judge_unproven(hello, verdict, is_encrypted=connection.is_encrypted, newcomers=self.newcomers())

    def prove(self, connection: Connection) -> peer_pb2.MemberProof | None:
        """Return a signature of the cluster's certificate authority which proves that the certificate from
        `tls.peer.cert` belongs to this member.

        Return None unless the client is itself a member. Anybody who had both the proof and the certificate's private
        key could pose as this member.
        """
        trust, identity = self._current_authorities(), self.identity
        if self.files is None or trust is None or identity is None or not connection.certificate:
            return None
        client = MemberCertificateIdentity.from_certificate(connection.certificate)
        if client is None or client.role != MEMBER_ORGANIZATIONAL_UNIT:
            return None
        return peer_pb2.MemberProof(
            cluster_id=identity.cluster_id,
            member_id=identity.member_id,
            signature=trust.authority.sign_certificate_ownership(identity, self.files.pair.value.fingerprint),
        )

    async def refresh(self) -> None:
        """Reload changed `tls.peer` certificate files, and renew this member's own certificate if it expires soon.

        Renewal cannot wait for the next connection, because connections between members may last for months.
        """
        if self.files is not None and await self.files.refresh():
            self._made = None
        if self._made is not None:
            self._contexts()

    def states(self) -> Iterator[CertificateState]:
        """Yield the expiry time and any load error of each TLS certificate that this node uses for connections to other
        cluster members.
        """
        made = self._made
        if made is not None and made.trust is not None:
            yield CertificateState(certificate_purpose="peer", expires=made.certificate_expiry)
        if self.files is not None:
            yield from self.files.states()

    def _current_authorities(self) -> TrustedAuthorities | None:
        trust, secret = self.trust(), self.secret()
        if trust is None and secret is not None:
            trust = TrustedAuthorities.from_key_announcement(secret, None)
        if trust is not None and self.seen is not None and trust.is_older_than(self.seen):
            return self.seen
        return trust

    async def _probe_newer_authority(self, url: str, timeout_seconds: float) -> bool:
        """After a failed TLS handshake, fetch the peer's certificate without verification, and return whether it proves
        that the cluster has a newer certificate authority.

        This lets a member reconnect after it has missed several rotations of the cluster key.
        """
        with suppress(PeerUnreachableError):
            client = self._contexts().client
            connection = await dial(url, timeout_seconds=timeout_seconds, ssl_context=client)
            await connection.aclose()
            return self._adopt_newer_authority(connection.shown)
        return False

    def _adopt_newer_authority(self, certificate: bytes) -> bool:
        """Switch to a newer cluster CA if another member's `certificate` proves that the cluster key was rotated, for
        example while this node was down.

        Return whether the set of trusted CAs has changed.
        """
        trust = self._current_authorities()
        if trust is None or not certificate:
            return False
        seen = trust.with_newer_ca_from_certificate(certificate)
        if seen == trust:
            return False
        self.seen = seen
        return True

    def _contexts(self) -> _PeerTlsContexts:
        trust, now = self._current_authorities(), datetime.now(UTC)
        made = self._made
        if made is None or made.trust != trust or made.is_renewal_due(now):
            self._made = made = _PeerTlsContexts.issue_certificate_and_build(self.identity, trust, now, self.files)
        return made


@dataclass(slots=True, kw_only=True)
class PeerCertificateFiles:
    """The files that the operator has configured under `tls.peer`: this member's certificate and key, and the CA file
    that verifies other members' certificates.
    """

    pair: CertificateFileReloader[CertificateAndKey]
    trusted_ca_file: CertificateFileReloader[CaCertificateBundle]
    blocking_call_runner: BlockingCallRunner
    _verification_error: str | None = field(default=None, init=False)
    """Why the configured CA file does not accept this member's own certificate, or an empty string if it does. None
    until the files are first checked.
    """

    async def refresh(self) -> bool:
        """Reload the certificate and CA files configured under `tls.peer`, and return whether any file had changed."""
        return await self.blocking_call_runner(self._reload_if_ca_accepts_certificate)

    def _reload_if_ca_accepts_certificate(self) -> bool:
        """Reload the `tls.peer` certificate and CA files, unless the CA would then no longer accept the certificate.
        Return whether anything changed.

        Such a mismatch would go unnoticed on open connections, and would break the cluster when members reconnect,
        perhaps months later.
        """
        pair, authorities = self.pair, self.trusted_ca_file

        def reason_to_reject_files(trusted: CaCertificateBundle, *shown: CertificateAndKey) -> str:
            refusals = [trusted.verification_problem(each) for each in shown]
            is_worse = all(refusals) and not authorities.value.verification_problem(pair.value)
            return refusals[0] if is_worse else ""

        def refresh_pair() -> bool:
            return pair.refresh(lambda new: reason_to_reject_files(authorities.value, new))

        has_changed = refresh_pair()
        if authorities.refresh(lambda new: reason_to_reject_files(new, pair.newest, pair.value)):
            # Try the member's certificate file again now that a new CA file is loaded. The old CA file may have caused
            # a new certificate to be rejected.
            refresh_pair()
            has_changed = True
        if has_changed or self._verification_error != "":
            self._verification_error = authorities.value.verification_problem(pair.value)
        return has_changed

    def states(self) -> Iterator[CertificateState]:
        """Yield the expiry time and any error of the certificate configured as `tls.peer.cert`, and any load error of
        the CA file that verifies other members.
        """
        pair, problem = self.pair.value, self.pair.problem or self._verification_error or ""
        yield CertificateState(certificate_purpose="peer", file=str(pair.cert), expires=pair.expires, problem=problem)
        if self.trusted_ca_file.problem:
            yield self.trusted_ca_file.describe("peer", self.trusted_ca_file.value.path)


def configured_peer_certificate_files(
    credentials: Credentials, runner: BlockingCallRunner
) -> PeerCertificateFiles | None:
    """Return the certificate and CA files that are configured under `tls.peer` for connections between cluster members,
    or None unless both are configured.
    """
    pair, authorities = credentials.peer_pair, credentials.peer_authorities
    if pair is None or authorities is None:
        return None
    return PeerCertificateFiles(pair=pair, trusted_ca_file=authorities, blocking_call_runner=runner)


@dataclass(frozen=True, slots=True, kw_only=True)
class _PeerTlsContexts:
    """The client and server TLS contexts for connections between members, built around one certificate of this member.

    If `trust` is None, the member lacks the cluster key and uses a throwaway certificate that no peer can verify.
    """

    trust: TrustedAuthorities | None
    is_renewal_due: Callable[[datetime], bool]
    certificate_expiry: datetime
    client: ssl.SSLContext
    verifying_client_context: ssl.SSLContext
    server: ssl.SSLContext

    @classmethod
    def issue_certificate_and_build(
        cls,
        identity: MemberCertificateIdentity | None,
        trust: TrustedAuthorities | None,
        now: datetime,
        files: PeerCertificateFiles | None,
    ) -> Self:
        authority = (trust or TrustedAuthorities(secret=ClusterKeyring.generate_random_key())).authority
        issued = authority.issue_member_certificate(identity or _NON_MEMBER_IDENTITY, now)
        authorities = trust.accepted_authorities_pem() if trust is not None else ""
        server = server_context(authorities)
        _load_certificate(server, issued)
        client, strict = client_context(""), client_context(authorities)
        if files is not None:
            files.trusted_ca_file.value.load_into_tls_context(strict)
            _select_certificate_by_sni(server, authorities, files.pair.value)
        if trust is not None and identity is not None:
            _load_certificate(client, issued)
            _load_certificate(strict, issued)
        return cls(
            trust=trust,
            is_renewal_due=issued.is_due_for_renewal,
            certificate_expiry=now + CERTIFICATE_LIFETIME,
            client=client,
            verifying_client_context=strict,
            server=server,
        )

    def describe_identity_mismatch(
        self, certificate: bytes, url: str, hello: peer_pb2.Hello, reply: peer_pb2.HelloReply
    ) -> str:
        """Check that the TLS server at `url` is the cluster member that this node meant to reach.
        Return a description of the mismatch, or "" if the identity is right.

        A certificate issued by the cluster contains the member's id. A certificate from `tls.peer.cert` contains only a
        host name, so `reply` must then carry a signed proof of the member's id.
        """
        if self.trust is None or self.trust.has_issued_certificate(certificate):
            return doubt_receiver(hello, MemberCertificateIdentity.from_certificate(certificate))
        host = PeerAddress.parse(url).host
        if problem := describe_host_mismatch(parse_certificate(certificate), host):
            return f"the certificate there {problem}"
        proof = reply.proof
        member = MemberCertificateIdentity(
            cluster_id=proof.cluster_id, member_id=proof.member_id, role=MEMBER_ORGANIZATIONAL_UNIT
        )
        if not self.trust.is_ownership_signature_valid(member, sha256(certificate).digest(), proof.signature):
            return (
                f"the peer's TLS certificate is valid for {host}, but no member of this cluster "
                "has proved to be its owner"
            )
        return doubt_receiver(hello, member)


def _select_certificate_by_sni(server: ssl.SSLContext, authorities: str, pair: CertificateAndKey) -> None:
    """Make the peer port present the certificate from `tls.peer.cert`, unless the client asks by SNI for the
    certificate that the cluster has issued.
    """
    context = server_context(authorities)
    pair.load_into_tls_context(context)

    def choose(connection: ssl.SSLObject, name: str | None, _: ssl.SSLContext) -> None:
        if name != CLUSTER_NAME:
            connection.context = context

    server.sni_callback = choose


def _load_certificate(context: ssl.SSLContext, issued: IssuedCertificate) -> None:
    load_pem_into_tls_context(context, issued.certificate.encode(), issued.key.reveal().encode())
