"""All certificates of a node: loads new files, renews certificates, and reports on them."""

import ssl
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from pathlib import Path
from typing import Protocol

from kingbus import metrics
from kingbus.admin.replies import AuthorityData
from kingbus.authority import Lineage
from kingbus.authority_note import note_trust
from kingbus.certificate_files import CertificateError
from kingbus.daemon.threads import Threads
from kingbus.kept_files import CertificateState
from kingbus.pb.command_pb2 import TlsOptions
from kingbus.source.tls import SourceContexts

WARNED_BEFORE = timedelta(days=14)
"""Files are replaced by operators or their programs; the cluster renews its own certificates."""


class CertificateUse(Protocol):
    """The certificates for one purpose."""

    async def look(self) -> None:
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

    async def look(self) -> None:
        """Load and renew what is due everywhere. Raises CertificateError; repeating is safe."""
        for use in self._uses:
            try:
                await use.look()
            except OSError as error:  # for instance because no file can be opened now
                raise CertificateError("", f"certificates: {error.strerror or error}") from error

    def states(self) -> list[CertificateState]:
        """All certificates in use."""
        return [state for use in self._uses for state in use.states()]

    def warnings(self) -> Iterator[str]:
        """Warnings that require an operator's action."""
        soon = datetime.now(UTC) + WARNED_BEFORE
        for state in self.states():
            if state.problem:
                yield f"certificate ({state.use}): {state.problem}"
            elif state.file and state.expires is not None and state.expires < soon:
                yield f"certificate ({state.use}): {state.file} expires {state.expires:%Y-%m-%d}"
        due = [each for each in self._replicas() if each[0] < soon.timestamp()]
        if due:
            until, host = min(due)
            day = f"{datetime.fromtimestamp(until, UTC):%Y-%m-%d}"
            if len(due) == 1:
                yield f"replica {host} logged in with a certificate that expires {day}"
            else:
                yield (
                    f"{len(due)} replicas logged in with certificates that expire soon, "
                    f"the first is that of {host}, on {day}"
                )

    def show(self) -> None:
        """Set the metrics."""
        metrics.CERTIFICATE_EXPIRY.clear()
        metrics.CERTIFICATE_PROBLEM.clear()
        for state in self.states():
            labels = (state.use, state.file)
            metrics.CERTIFICATE_PROBLEM.labels(*labels).set(bool(state.problem))
            if state.expires is not None:
                metrics.CERTIFICATE_EXPIRY.labels(*labels).set(state.expires.timestamp())


@lru_cache(maxsize=1)
def authority_of(lineage: Lineage) -> AuthorityData:
    """The cluster's authority in the form that is public."""
    return AuthorityData(
        fingerprint=lineage.trust.authority.fingerprint,
        certificate=lineage.trust.accepted(),
        former=[ssl.DER_cert_to_PEM_cert(each.certificate) for each in lineage.former],
    )


class AuthorityNote:
    """Keeps the `authority_note` of a data directory current, from the first change on."""

    def __init__(
        self, directory: Path, lineage: Callable[[], Lineage | None], runner: Threads
    ) -> None:
        self._directory = directory
        self._lineage = lineage
        self._runner = runner
        self._noted: Lineage | None = None

    async def look(self) -> None:
        """Note a change."""
        lineage = self._lineage()
        if lineage is not None and lineage.former and lineage != self._noted:
            with suppress(OSError):  # a node starts with a full disk; the next look tries again
                await self._runner(note_trust, self._directory, lineage.trust)
                self._noted = lineage

    def states(self) -> Iterable[CertificateState]:
        """None: the note is not a certificate."""
        return ()


class SourceCertificates:
    """The certificates for sources; `wanted` returns the TLS options of every channel's source."""

    def __init__(self, wanted: Callable[[], Iterable[TlsOptions]], runner: Threads) -> None:
        self.contexts = SourceContexts()
        self._wanted = wanted
        self._runner = runner

    async def look(self) -> None:
        """Load changed files."""
        wanted = [tls for tls in self._wanted() if tls.ca or tls.cert]
        if wanted or self.contexts.states():
            await self._runner(self.contexts.look, wanted)

    def states(self) -> Iterable[CertificateState]:
        """The client certificates, and all files with problems."""
        return self.contexts.states()
