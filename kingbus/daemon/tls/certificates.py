"""All certificates of a node: loads new files, renews certificates, and reports on them."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Protocol

from kingbus import metrics
from kingbus.pb.command_pb2 import TlsOptions
from kingbus.problems import Problem
from kingbus.security.authority import Lineage
from kingbus.security.authority_note import note_trust
from kingbus.security.certificate_files import CertificateError
from kingbus.security.reloaded_files import CertificateState
from kingbus.security.revocations import Revocations
from kingbus.servers.wire.tls import SourceContexts
from kingbus.threads import Threads

WARNED_BEFORE = timedelta(days=14)
"""Files are replaced by operators or their programs; the cluster renews its own certificates."""


class Issuer(Protocol):
    """The cluster's own certificate authority."""

    def lineage(self) -> Lineage | None:
        """The authority and its predecessors, once this node has the key."""

    def revoked(self) -> Revocations:
        """The client certificates that it has revoked."""

    def accepts_logins(self) -> bool:
        """Whether anybody can log in to the admin API with a certificate that it has issued."""


class CertificateUse(Protocol):
    """The certificates for one purpose."""

    async def refresh(self) -> None:
        """Load changed files, and renew what is due."""

    def states(self) -> Iterable[CertificateState]:
        """The certificates in use."""


class Certificates:
    """All certificates of the node.

    `replicas` returns expiry and host of the certificate of each replica.
    """

    def __init__(
        self,
        uses: Sequence[CertificateUse],
        *,
        replicas: Callable[[], Iterable[tuple[int, str]]] = tuple,
    ) -> None:
        self._uses = uses
        self._replicas = replicas

    async def refresh(self) -> None:
        """Load and renew what is due everywhere. Raises CertificateError; repeating is safe."""
        for use in self._uses:
            try:
                await use.refresh()
            except OSError as error:  # for instance because no file can be opened now
                raise CertificateError("", f"certificates: {error.strerror or error}") from error

    def states(self) -> list[CertificateState]:
        """All certificates in use."""
        return [state for use in self._uses for state in use.states()]

    def problems(self) -> Iterator[Problem]:
        """Warnings that require an operator's action."""
        now = datetime.now(UTC)
        soon = now + WARNED_BEFORE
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
            yield Problem(code=code, text=f"certificate ({state.use}): {text}")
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
        """Set the metrics."""
        metrics.CERTIFICATE_EXPIRY.clear()
        metrics.CERTIFICATE_PROBLEM.clear()
        for state in self.states():
            labels = (state.use, state.file)
            metrics.CERTIFICATE_PROBLEM.labels(*labels).set(bool(state.problem))
            if state.expires is not None:
                metrics.CERTIFICATE_EXPIRY.labels(*labels).set(state.expires.timestamp())


class AuthorityNote:
    """Keeps the `authority_note` of a data directory current, from the first change on."""

    def __init__(self, path: Path, issuer: Issuer, runner: Threads) -> None:
        self._path = path
        self._issuer = issuer
        self._runner = runner
        self._noted: Lineage | None = None

    async def refresh(self) -> None:
        """Note a change."""
        lineage = self._issuer.lineage()
        if lineage is not None and lineage.former and lineage != self._noted:
            with suppress(OSError):  # a node starts with a full disk; the next refresh tries again
                await self._runner(note_trust, self._path, lineage.trust)
                self._noted = lineage

    def states(self) -> Iterable[CertificateState]:
        """None: the note is not a certificate."""
        return ()


class SourceCertificates:
    """The certificates for sources; `options` returns those of every channel's source."""

    def __init__(self, options: Callable[[], Iterable[TlsOptions]], runner: Threads) -> None:
        self.contexts = SourceContexts()
        self._options = options
        self._runner = runner

    async def refresh(self) -> None:
        """Load changed files."""
        with_files = [tls for tls in self._options() if tls.ca or tls.cert]
        if with_files or self.contexts.states():
            await self._runner(self.contexts.refresh, with_files)

    def states(self) -> Iterable[CertificateState]:
        """The client certificates, and all files with problems."""
        return self.contexts.states()
