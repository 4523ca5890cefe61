"""TLS for this node's listeners: their certificate, and which client certificates they accept.

Both come from configured files or from the cluster: `admin.keys.listener_certificate` keeps the
cluster's certificate, and the cluster's authority signs those of clients.
"""

import ssl
from collections.abc import Callable, Iterable
from functools import partial

from kingbus.config import ServerTls
from kingbus.config.credentials import Credentials
from kingbus.daemon.tls.certificates import CertificateIssuer
from kingbus.replicas.server.binlog_server import BinlogServer
from kingbus.replicas.server.certificate import GeneratedCertificate, LoginKey
from kingbus.security.authority import AuthorityLineage
from kingbus.security.certificate_files import CaCertificateBundle, CertificatePair
from kingbus.security.reloaded_files import CertificateState
from kingbus.security.revocations import Revocations
from kingbus.threads import BlockingCallRunner

ServerCertificate = CertificatePair | GeneratedCertificate | None
ClientAuthorities = CaCertificateBundle | AuthorityLineage | None


class ListenerTls:
    """Manages the server certificate and the TLS contexts that all of a node's MySQL listeners use
    for connections from replicas.
    """

    def __init__(
        self,
        settings: ServerTls,
        credentials: Credentials,
        runner: BlockingCallRunner,
        *,
        issuer: CertificateIssuer,
        listeners: Callable[[], Iterable[BinlogServer]],
    ) -> None:
        self._settings = settings
        self._configured = credentials.server_pair
        self._configured_clients = credentials.server_clients
        self._runner = runner
        self._made: GeneratedCertificate | None = None
        self.login_key = LoginKey()
        self._issuer = issuer
        self._listeners = listeners
        self._used = shown, clients = self._context_inputs()
        self.context, self.asking_context = self._contexts(shown, clients)
        """The TLS contexts for connections from replicas. `context` is the default, and
        `asking_context` also requests a certificate from the client.
        """
        self.fingerprint = shown.fingerprint if shown is not None else b""
        """The SHA-256 digest of the listeners' certificate."""

    @property
    def is_required(self) -> bool:
        """Whether clients must use TLS."""
        return self._settings.is_required

    @property
    def revoked_certificates(self) -> Revocations:
        """All revoked client certificates, of the cluster and of other authorities."""
        clients = self._configured_clients
        return self._issuer.revoked().with_revocation_lists(
            clients.value.revocation_lists if clients is not None else ()
        )

    async def show(self, made: GeneratedCertificate) -> None:
        """Adopt the certificate and the RSA login key that the cluster has generated for its MySQL
        listeners.

        A certificate from the configuration file has precedence, but the login key is always used.
        """
        await self._runner(self.login_key.replace, made.login_key)
        self._made = made
        await self._rebuild_tls_contexts()

    async def refresh(self) -> None:
        """Load changed certificate files and revocations.

        Open connections survive a new server certificate, but are closed if their client
        certificate is revoked.
        """
        for kept in (self._configured, self._configured_clients):
            if kept is not None:
                await self._runner(kept.refresh)
        for server in self._listeners():
            server.set_revoked_certificates(self.revoked_certificates)
        await self._rebuild_tls_contexts()

    def _context_inputs(self) -> tuple[ServerCertificate, ClientAuthorities]:
        """Return the server certificate and the client authorities that make up the TLS
        contexts.
        """
        if not self._settings.is_offered:
            return None, None
        shown = self._configured.value if self._configured is not None else self._made
        clients = self._configured_clients
        return shown, clients.value if clients is not None else self._issuer.authority_lineage()

    async def _rebuild_tls_contexts(self) -> None:
        shown, clients = sources = self._context_inputs()
        if shown is self._used[0] and clients == self._used[1]:
            return
        contexts = await self._runner(self._contexts, shown, clients)
        self._used = sources
        self.context, self.asking_context = contexts
        self.fingerprint = shown.fingerprint if shown is not None else b""
        for server in self._listeners():
            server.ssl_context, server.asking_context = contexts
            server.fingerprint = self.fingerprint

    def _contexts(
        self, shown: ServerCertificate, clients: ClientAuthorities
    ) -> tuple[ssl.SSLContext | None, ssl.SSLContext | None]:
        """Build two TLS contexts: the default, and one that requests the client's certificate."""
        if shown is None:
            return None, None
        make = (
            shown.server_context
            if isinstance(shown, CertificatePair)
            else partial(shown.context, old_clients=not self.is_required)
        )
        if clients is None:
            return make(), None
        asking = _with_client_verification(make(), clients)
        # If authorities are configured, every client certificate must be verified.
        return asking if isinstance(clients, CaCertificateBundle) else make(), asking

    def states(self) -> Iterable[CertificateState]:
        """Yield the state of the server certificate, and any problem with the client CA file."""
        if not self._settings.is_offered:
            return
        if self._configured is not None:
            pair = self._configured.value
            yield CertificateState(
                certificate_purpose="server",
                file=str(pair.cert),
                expires=pair.expires,
                problem=self._configured.problem,
                is_outdated=self._configured.is_outdated,
            )
        elif self._made is not None:
            yield CertificateState(
                certificate_purpose="server", expires=self._made.x509.not_valid_after_utc
            )
        clients = self._configured_clients
        if clients is not None and clients.problem:
            file = str(clients.value.path)
            yield CertificateState(
                certificate_purpose="server",
                file=file,
                problem=clients.problem,
                is_outdated=clients.is_outdated,
            )


def _with_client_verification(
    context: ssl.SSLContext, clients: CaCertificateBundle | AuthorityLineage
) -> ssl.SSLContext:
    """Configure `context` to verify client certificates against the authorities in `clients`, and
    return the context.

    As in MySQL, a client that sends no certificate can still complete the TLS handshake.
    """
    if isinstance(clients, CaCertificateBundle):
        clients.load_into(context)
    else:
        context.load_verify_locations(cadata=clients.client_authorities_pem())
    context.verify_mode = ssl.CERT_OPTIONAL
    return context
