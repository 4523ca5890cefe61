"""All certificates of a node: loads new files, renews certificates, and reports on them."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Protocol

from kingbus import metrics
from kingbus.pb.command_pb2 import TlsOptions
from kingbus.problems import Problem
from kingbus.security.authority import AuthorityLineage
from kingbus.security.authority_note import write_ca_generation_file
from kingbus.security.certificate_files import CertificateError
from kingbus.security.reloaded_files import CertificateState
from kingbus.security.revocations import Revocations
from kingbus.servers.wire.tls import SourceTlsContextCache
from kingbus.threads import BlockingCallRunner

EXPIRY_WARNING_PERIOD = timedelta(days=14)
"""How long before its expiry a certificate file causes a warning. Operators must replace files,
whereas the cluster renews its own certificates.
"""


class CertificateIssuer(Protocol):
    """The cluster's own certificate authority."""

    def authority_lineage(self) -> AuthorityLineage | None:
        """Return the cluster's current certificate authority with its predecessors from earlier key
        rotations. Return None if this node does not have the cluster key yet.
        """

    def revoked(self) -> Revocations:
        """Return the client certificates that the cluster's own certificate authority has
        revoked.
        """

    def accepts_certificate_logins(self) -> bool:
        """Return whether any certificate from this authority is valid for an admin API login."""


class CertificateProvider(Protocol):
    """The certificates for one purpose, such as the admin API or the peer port."""

    async def refresh(self) -> None:
        """Load changed certificate files, and renew certificates that expire soon."""

    def states(self) -> Iterable[CertificateState]:
        """Return the state of each certificate in use."""


class Certificates:
    """Refreshes all certificates of the node, and reports on them.

    `replicas` returns the certificate's expiry time and the host of each replica.
    """

    def __init__(
        self,
        uses: Sequence[CertificateProvider],
        *,
        replicas: Callable[[], Iterable[tuple[int, str]]] = tuple,
    ) -> None:
        self._uses = uses
        self._replicas = replicas

    async def refresh(self) -> None:
        """Reload or renew all certificates that need it. Raises CertificateError; a retry is
        safe.
        """
        for use in self._uses:
            try:
                await use.refresh()
            # Reloading or issuing a certificate can fail with an OS error, for example if the
            # process has reached its limit of open files.
            except OSError as error:
                raise CertificateError("", f"certificates: {error.strerror or error}") from error

    def states(self) -> list[CertificateState]:
        """Return the state of every certificate in use."""
        return [state for use in self._uses for state in use.states()]

    def problems(self) -> Iterator[Problem]:
        """Yield a problem for each certificate that has expired, expires soon or is unusable."""
        now = datetime.now(UTC)
        soon = now + EXPIRY_WARNING_PERIOD
        for state in self.states():
            own_until = state.expires if state.file else None
            if state.is_outdated or (own_until is not None and own_until < now):
                code, text = "certificate-expired", state.problem or f"{state.file} has expired"
            elif state.problem:
                code, text = "certificate-unusable", state.problem
            elif own_until is not None and own_until < soon:
                code, text = "certificate-expires", f"{state.file} expires {own_until:%Y-%m-%d}"
            else:
                continue
            yield Problem(code=code, text=f"certificate ({state.certificate_purpose}): {text}")
        due = [each for each in self._replicas() if each[0] < soon.timestamp()]
        if due:
            until, host = min(due)
            day = f"{datetime.fromtimestamp(until, UTC):%Y-%m-%d}"
            if len(due) == 1:
                text = f"replica {host} logged in with a certificate that expires {day}"
            else:
                text = (
                    f"{len(due)} replicas logged in with certificates that expire soon, "
                    f"the first is that of {host}, on {day}"
                )
            action = "give the replica a new certificate, then STOP REPLICA and START REPLICA there"
            yield Problem(code="certificate-expires", text=text, action=action)

    def show(self) -> None:
        """Export the expiry times and problems of the certificates as metrics."""
        metrics.CERTIFICATE_EXPIRY.clear()
        metrics.CERTIFICATE_PROBLEM.clear()
        for state in self.states():
            labels = (state.certificate_purpose, state.file)
            metrics.CERTIFICATE_PROBLEM.labels(*labels).set(bool(state.problem))
            if state.expires is not None:
                metrics.CERTIFICATE_EXPIRY.labels(*labels).set(state.expires.timestamp())


class AuthorityFileWriter:
    """Saves which generation of the cluster's certificate authority is current in a file of the
    data directory.

    The file (see `authority_note`) is written only after a key rotation has replaced the cluster's
    first authority.
    """

    def __init__(self, path: Path, issuer: CertificateIssuer, runner: BlockingCallRunner) -> None:
        self._path = path
        self._issuer = issuer
        self._runner = runner
        self._noted: AuthorityLineage | None = None

    async def refresh(self) -> None:
        """Record the cluster's certificate authority in the data directory, if a key rotation has
        changed the authority.
        """
        lineage = self._issuer.authority_lineage()
        if lineage is not None and lineage.former and lineage != self._noted:
            # Ignore a write error, because a full disk must not stop the node. The next refresh
            # tries again.
            with suppress(OSError):
                await self._runner(write_ca_generation_file, self._path, lineage.trust)
                self._noted = lineage

    def states(self) -> Iterable[CertificateState]:
        """Return no certificate states, because this object only records the cluster's authority in
        a file and serves no certificate.
        """
        return ()


class SourceCertificates:
    """The TLS certificates for connections to sources.

    `options` returns the TLS options of every channel's source.
    """

    def __init__(
        self, options: Callable[[], Iterable[TlsOptions]], runner: BlockingCallRunner
    ) -> None:
        self.contexts = SourceTlsContextCache()
        self._options = options
        self._runner = runner

    async def refresh(self) -> None:
        """Reload the certificate files that have changed."""
        with_files = [tls for tls in self._options() if tls.ca or tls.cert]
        if with_files or self.contexts.states():
            await self._runner(self.contexts.refresh, with_files)

    def states(self) -> Iterable[CertificateState]:
        """Return the state of each client certificate, and of each file that has a problem."""
        return self.contexts.states()
