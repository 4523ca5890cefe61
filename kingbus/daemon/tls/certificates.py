"""Keeps all TLS certificates of a node current: reloads changed certificate files, renews certificates that the cluster
issues, and reports expiry times and errors.

Gives the admin API and the MySQL listeners access to the certificate authority that the cluster derives from its
cluster key.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Protocol

from kingbus.admin.keys.cluster_key import ClusterKeyDistributor
from kingbus.admin.service.operations import AdminOperationRegistry
from kingbus.base import metrics
from kingbus.base.pb.command_pb2 import TlsOptions
from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.security.authority import AuthorityLineage, write_ca_generation_file
from kingbus.base.security.certificate_files import CertificateError
from kingbus.base.security.reloaded_files import CertificateState
from kingbus.base.security.revocations import RevokedClientCertificates
from kingbus.base.threads import BlockingCallRunner
from kingbus.mysql.servers.wire.tls import SourceTlsContextCache
from kingbus.relay.log.relays import RelayStateMachine

EXPIRY_WARNING_PERIOD = timedelta(days=14)
"""A node warns when a configured certificate file expires within this period, because the operator must replace the
file. Certificates that the cluster issues are renewed automatically.
"""


@dataclass(eq=False, repr=False)
class ClusterCaAccessor:
    """Gives the admin API and the MySQL listeners access to the cluster's built-in certificate authority and its
    revoked certificates. Implements `certificates.CertificateIssuer`.
    """

    keys: ClusterKeyDistributor
    relays: RelayStateMachine
    operations: Callable[[], AdminOperationRegistry]

    def authority_lineage(self) -> AuthorityLineage | None:
        """Return the cluster's current certificate authority (CA) with the CAs from before earlier key rotations.
        Return None if this node does not yet have the cluster key, from which the CA is derived.
        """
        return self.keys.client_ca_history

    def revoked(self) -> RevokedClientCertificates:
        """Return the client certificates that the cluster has revoked."""
        return RevokedClientCertificates.from_key_announcement(self.relays.state.cluster_key)

    def accepts_certificate_logins(self) -> bool:
        """Return whether the cluster has issued any client certificate with which an admin API account can log in
        without a password.
        """
        announced = self.relays.state.cluster_key
        names = [each.name for each in announced.issued] if announced is not None else []
        return self.operations().logins.accepts_any_certificate_name(names)


class CertificateIssuer(Protocol):
    """The interface to the cluster's built-in certificate authority, which signs TLS certificates for nodes and clients
    and tracks revocations.
    """

    def authority_lineage(self) -> AuthorityLineage | None:
        """Return the cluster's current certificate authority with its predecessors from earlier key rotations. Return
        None if this node does not have the cluster key yet.
        """

    def revoked(self) -> RevokedClientCertificates:
        """Return the client certificates that the cluster's own certificate authority has revoked."""

    def accepts_certificate_logins(self) -> bool:
        """Return whether the cluster's built-in CA has issued any client certificate with which an account can log in
        to the admin API.
        """


class CertificateProvider(Protocol):
    """The interface of an object that manages the TLS certificates for one kind of connection, such as the admin API or
    connections between cluster members.
    """

    async def refresh(self) -> None:
        """Load changed certificate files, and renew certificates that expire soon."""

    def states(self) -> Iterable[CertificateState]:
        """Return the purpose, file, expiry time and any load error of each TLS certificate that this object manages."""


class NodeCertificateManager:
    """Reloads and renews all TLS certificates of a node, and reports their expiry as warnings and metrics.

    The callback `replicas` returns (certificate expiry as Unix time, host) for each MySQL replica that logged in with a
    client certificate.
    """

    def __init__(
        self, uses: Sequence[CertificateProvider], *, replicas: Callable[[], Iterable[tuple[int, str]]] = tuple
    ) -> None:
        self._uses = uses
        self._replicas = replicas

    async def refresh(self) -> None:
        """Reload the node's changed TLS certificate files, and renew certificates that expire soon.
        Raises CertificateError on failure, after which the call can safely be repeated.
        """
        for use in self._uses:
            try:
                await use.refresh()
            # Reloading or issuing a certificate can fail with an OS error, for example if the process has reached its
            # limit of open files.
            except OSError as error:
                raise CertificateError("", f"certificates: {error.strerror or error}") from error

    def states(self) -> list[CertificateState]:
        """Return the purpose, file, expiry time and any load error of every TLS certificate that this node uses."""
        return [state for use in self._uses for state in use.states()]

    def problems(self) -> Iterator[Problem]:
        """Yield a problem for each certificate that has expired, expires soon or is unusable."""
        now = datetime.now(UTC)
        soon = now + EXPIRY_WARNING_PERIOD
        for state in self.states():
            own_until = state.expires if state.file else None
            if state.is_outside_validity_period or (own_until is not None and own_until < now):
                code, text = ProblemCode.CERTIFICATE_EXPIRED, state.problem or f"{state.file} has expired"
            elif state.problem:
                code, text = ProblemCode.CERTIFICATE_UNUSABLE, state.problem
            elif own_until is not None and own_until < soon:
                code, text = ProblemCode.CERTIFICATE_EXPIRES, f"{state.file} expires {own_until:%Y-%m-%d}"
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
            yield Problem(code=ProblemCode.CERTIFICATE_EXPIRES, text=text, action=action)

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
    """Saves which generation of the cluster's certificate authority is current in a file of the data directory.

    The file (see `authority`) is written only after a key rotation has replaced the cluster's first authority.
    """

    def __init__(self, path: Path, issuer: CertificateIssuer, runner: BlockingCallRunner) -> None:
        self._path = path
        self._issuer = issuer
        self._runner = runner
        self._noted: AuthorityLineage | None = None

    async def refresh(self) -> None:
        """Record the cluster's certificate authority in the data directory, if a key rotation has changed the
        authority.
        """
        lineage = self._issuer.authority_lineage()
        if lineage is not None and lineage.former and lineage != self._noted:
            # Ignore a failure to write the file that names the current certificate authority, because a full disk must
            # not stop the node. The next call of `refresh` tries again.
            with suppress(OSError):
                await self._runner(write_ca_generation_file, self._path, lineage.trusted_authorities)
                self._noted = lineage

    def states(self) -> Iterable[CertificateState]:
        """Return an empty tuple. The `CertificateProvider` protocol requires this method, but this class has no TLS
        certificate to report on.
        """
        return ()


class SourceTlsFileReloader:
    """Reloads the CA files and client certificates that this node uses to connect to source MySQL servers over TLS.

    The callback `options` returns the TLS options for the source of each replication channel.
    """

    def __init__(self, options: Callable[[], Iterable[TlsOptions]], runner: BlockingCallRunner) -> None:
        self.contexts = SourceTlsContextCache()
        self._options = options
        self._runner = runner

    async def refresh(self) -> None:
        """Reload any changed CA or client certificate files that are used for TLS connections to source
        MySQL servers.
        """
        with_files = [tls for tls in self._options() if tls.ca or tls.cert]
        if with_files or self.contexts.states():
            await self._runner(self.contexts.refresh, with_files)

    def states(self) -> Iterable[CertificateState]:
        """Return the expiry time of each client certificate used to connect to a source MySQL server, and the error of
        each TLS file that failed to load.
        """
        return self.contexts.states()
