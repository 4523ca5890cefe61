"""Builds the TLS contexts for connections to source servers, and reloads them when the certificate files change.

The Raft log stores only the file names, so every node needs its own copy of the files. The files are also checked while
unused, so that problems are known before a node has to connect.
"""

import ssl
import threading
import time
from collections.abc import Iterable
from dataclasses import dataclass, replace
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Final

from kingbus.base.log import get_logger
from kingbus.base.pb.command_pb2 import TlsOptions
from kingbus.base.security.certificate_files import (
    CaCertificateBundle,
    CertificateAndKey,
    CertificateError,
    read_ca_bundle,
    read_certificate_and_key,
)
from kingbus.base.security.reloaded_files import CertificateFileReloader, CertificateState
from kingbus.mysql.servers.errors import ReplicationImpossibleError
from kingbus.mysql.servers.wire.driver import create_bare_tls_context

_log = get_logger("source")

_BARE_CONTEXT_SECONDS: Final = 60.0
"""How long a context without files of its own is used, because the system's CAs may change."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _LoadedTlsFiles:
    context: ssl.SSLContext
    client_certificate: CertificateAndKey | None
    ca_bundle: CaCertificateBundle | None

    @property
    def certificate_state(self) -> CertificateState:
        """The file name and expiry date of the client certificate, for status output. Without a client certificate, the
        CA file is reported instead.
        """
        if self.client_certificate is not None:
            return CertificateState(
                certificate_purpose="source",
                file=str(self.client_certificate.cert),
                expires=self.client_certificate.expires,
            )
        assert self.ca_bundle is not None, "there is a file"
        return CertificateState(certificate_purpose="source", file=str(self.ca_bundle.path))

    def describe_invalid_certificate(self, now: datetime) -> str:
        """Return a message that names a certificate file which has expired or is not valid yet, or an empty string."""
        own = self.client_certificate.validity_problem(now) if self.client_certificate is not None else ""
        return own or (self.ca_bundle.validity_problem(now) if self.ca_bundle is not None else "")


class SourceTlsContextCache:
    """Caches one TLS context for each set of certificate files. It is thread-safe, and all methods block."""

    def __init__(self) -> None:
        self._kept: dict[bytes, CertificateFileReloader[_LoadedTlsFiles]] = {}
        self._problems: dict[bytes, str] = {}
        self._bare: dict[str, tuple[float, ssl.SSLContext]] = {}
        self._lock = threading.Lock()

    def get_tls_context(self, tls: TlsOptions) -> ssl.SSLContext:
        """Return the cached TLS context for connecting to a source with the options `tls`. Raises
        ReplicationImpossibleError if the certificate files have never been loaded successfully.
        """
        if not (tls.ca or tls.cert):
            now, kept = time.monotonic(), self._bare.get(tls.mode)
            if kept is None or now >= kept[0] + _BARE_CONTEXT_SECONDS:
                kept = self._bare[tls.mode] = now, create_bare_tls_context(tls)
            return kept[1]
        try:
            return self._load_or_refresh_files(tls).value.context
        except CertificateError as error:
            raise ReplicationImpossibleError(f"cannot load the files for TLS towards the source: {error}") from None

    def refresh(self, in_use: Iterable[TlsOptions]) -> None:
        """Reload the TLS certificate files of all configured sources if they have changed, and forget the files of
        removed sources.
        """
        keys = set()
        for tls in in_use:
            if tls.mode == "disabled" or not (tls.ca or tls.cert):
                continue
            key = _tls_options_cache_key(tls)
            keys.add(key)
            try:
                self._load_or_refresh_files(tls)
                self._problems.pop(key, None)
            except CertificateError as error:
                if self._problems.get(key) != str(error):
                    _log.error("this node cannot load the certificate files for TLS to the source", reason=str(error))
                self._problems[key] = str(error)
        with self._lock:
            for key in (self._kept.keys() | self._problems.keys()) - keys:
                self._kept.pop(key, None)
                self._problems.pop(key, None)

    def states(self) -> list[CertificateState]:
        """List, for status output, the expiry dates of the client certificates used towards sources, and the errors of
        certificate files that cannot be loaded.
        """
        with self._lock:
            found = [
                replace(
                    each.value.certificate_state,
                    problem=each.problem,
                    is_outside_validity_period=each.is_outside_validity_period,
                )
                for each in self._kept.values()
            ]
            found += [CertificateState(certificate_purpose="source", problem=each) for each in self._problems.values()]
        return [each for each in found if each.expires is not None or each.problem]

    def _load_or_refresh_files(self, tls: TlsOptions) -> CertificateFileReloader[_LoadedTlsFiles]:
        key = _tls_options_cache_key(tls)
        with self._lock:
            kept = self._kept.get(key)
        if kept is not None:
            kept.refresh()
            return kept
        files = [Path(each) for each in (_relocated.get(tls.ca, tls.ca), tls.cert, tls.key) if each]
        kept = CertificateFileReloader(
            "tls.source", files, partial(_load_tls_files, tls), _LoadedTlsFiles.describe_invalid_certificate
        )
        with self._lock:
            return self._kept.setdefault(key, kept)


def forbid_clear_text(tls: TlsOptions) -> TlsOptions:
    """Return the options with the mode `required` in place of `preferred`."""
    if tls.mode not in {"", "preferred"}:
        return tls
    return TlsOptions(mode="required", ca=tls.ca, cert=tls.cert, key=tls.key)


def _tls_options_cache_key(tls: TlsOptions) -> bytes:
    # The two modes share a context, so that the files stay loaded when `preferred` acts as `required`.
    return forbid_clear_text(tls).SerializeToString(deterministic=True)


def _load_tls_files(tls: TlsOptions) -> _LoadedTlsFiles:
    context = create_bare_tls_context(tls)
    authorities = pair = None
    if tls.ca:
        authorities = read_ca_bundle(Path(_relocated.get(tls.ca, tls.ca)))
        authorities.load_into_tls_context(context)
    if tls.cert:
        pair = read_certificate_and_key(Path(tls.cert), Path(tls.key or tls.cert))
        pair.load_into_tls_context(context)
    return _LoadedTlsFiles(context=context, client_certificate=pair, ca_bundle=authorities)


_relocated: dict[str, str] = {}


def relocate_ca(stored: str, actual: Path) -> None:
    """Let this process read `actual` wherever a source's settings name the CA file `stored`."""
    _relocated[stored] = str(actual)
