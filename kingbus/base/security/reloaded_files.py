"""Reloads TLS certificate files when they change on disk, and keeps using the previous content while the new files are
unusable.

This module decides when a replacement is complete, and logs it. Callers supply the function that parses the files.
"""

import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from kingbus.base.log import get_logger
from kingbus.base.security.certificate_files import CertificateError

_log = get_logger("certificates")

FileChangeStamps = tuple[tuple[int, ...] | None, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateState:
    """The file name, expiry date and any error of a TLS certificate in use, for status output and metrics.

    `file` is empty if the cluster's built-in CA issued the certificate. `problem` says why the certificate, or the
    files that replace it, cannot be used.
    """

    certificate_purpose: str
    """Which connections use the TLS certificate: `admin` (admin API), `peer` (other nodes), `server` (replicas) or
    `source` (the source database).
    """
    file: str = ""
    expires: datetime | None = None
    problem: str = ""
    is_outside_validity_period: bool = False
    """Whether the certificate in use has expired or is not valid yet."""


class CertificateFileReloader[T]:
    """Holds `value`, the parsed content of TLS certificate files, and reloads it when the files change.

    `key` is the configuration key that names the files. The class is thread-safe, and its methods do blocking I/O.
    """

    def __init__(
        self, key: str, files: Sequence[Path], read: Callable[[], T], outdated: Callable[[T, datetime], str]
    ) -> None:
        """Read the certificate files for the first time.

        Raises CertificateError if they are unusable. An expired certificate only causes a warning.
        """
        self.key = key
        self._files = tuple(files)
        self._read = read
        self._outdated = outdated
        self._lock = threading.Lock()
        self._taken = self._current_file_stamps()
        self._failed: FileChangeStamps | None = None
        self.value = read()
        self.newest = self.value
        """The most recent valid content that was read from the certificate files. It differs from `value`, the content
        in use, while the `objection` callback of `refresh` rejects it.
        """
        self.problem = ""

    @property
    def is_outside_validity_period(self) -> bool:
        """Whether the certificates in use have expired or are not valid yet. Does not block."""
        return bool(self.problem and self._outdated(self.value, datetime.now(UTC)))

    def describe(self, purpose: str, file: Path, expires: datetime | None = None) -> CertificateState:
        """Return the state of the certificates in use, with the error of the files that replace them."""
        return CertificateState(
            certificate_purpose=purpose,
            file=str(file),
            expires=expires,
            problem=self.problem,
            is_outside_validity_period=self.is_outside_validity_period,
        )

    def refresh(self, objection: Callable[[T], str] = lambda _: "") -> bool:
        """Reload the certificate files if they have changed, and return whether `value` was replaced.

        An error is reported only if it persists until the next call, because a certificate and its key are not replaced
        at the same instant. The callback `objection` can postpone the use of valid files by returning a reason.
        """
        with self._lock:
            stamps = self._current_file_stamps()
            if stamps == self._taken:
                self.newest = self.value
                self._record_and_log_load_error(self._outdated(self.value, datetime.now(UTC)))
                return False
            try:
                value = self._read()
                if problem := self._outdated(value, datetime.now(UTC)):
                    raise CertificateError("", problem)
                self.newest = value
                if problem := objection(value):
                    raise CertificateError("", problem)
            except CertificateError as error:
                if stamps == self._failed:
                    self._record_and_log_load_error(
                        f"{error}; the new certificate file is ignored, and the previous one is still used"
                    )
                self._failed = stamps
                return False
            self.value, self._taken, self.problem = value, stamps, ""
            _log.info("new certificate files are in use", key=self.key)
            return True

    def _record_and_log_load_error(self, problem: str) -> None:
        if problem and problem != self.problem:
            _log.error("certificate files cannot be used", key=self.key, reason=problem)
        self.problem = problem

    def _current_file_stamps(self) -> FileChangeStamps:
        return tuple(file_change_stamp(path) for path in self._files)


def file_change_stamp(path: Path) -> tuple[int, ...] | None:
    """Return a value that changes with the file, its permissions, or a symlink on its path."""
    try:
        found = path.stat()
    except OSError, ValueError:
        return None
    return found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns
