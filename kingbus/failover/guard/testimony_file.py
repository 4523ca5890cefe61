"""Stores the guard's observations of whether semi-sync was active at the source.

The observations are shared between the guard's threads. Any sign that the source committed without semi-sync is saved
in a file, so that it survives a restart of the guard.
"""

import json
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path

from kingbus.base.errors import KingbusError
from kingbus.base.files import replace_file_atomically
from kingbus.failover.guard.witness import SemiSyncEvidence


class SemiSyncEvidenceFile:
    """Holds the guard's observations of semi-sync at the source, for use by several threads.

    If the source may have committed without semi-sync while the relay is unreachable, the observations are also kept in
    a file until the relay has been told.
    """

    def __init__(self, directory: Path, channel: str) -> None:
        """Raise KingbusError unless the file can be read and written, since an earlier run may have failed to."""
        self._path = directory / f"guard-doubt{'-' if channel else ''}{channel}.json"
        self._lock = threading.Lock()
        self._stored: SemiSyncEvidence | None = None
        try:
            with suppress(FileNotFoundError, ValueError, TypeError):
                self._stored = SemiSyncEvidence(**json.loads(self._path.read_text()))
            with tempfile.TemporaryFile(dir=directory, buffering=0) as trial:
                trial.write(b"{}")
        except OSError as error:
            raise KingbusError(
                f"the guard cannot keep its record {self._path.absolute()}: {error.strerror}",
                hint="free some space there, or let the guard's user read and write; --save-to names the directory",
            ) from error
        self._present = self._stored or SemiSyncEvidence()

    def evidence_for_source(self, source: str) -> SemiSyncEvidence:
        """Return the observations of semi-sync at the source with this address, or empty evidence if the stored
        observations concern another server.
        """
        present = self._present
        return present if present.source == source else SemiSyncEvidence(source=source)

    def update_evidence(self, source: str, change: Callable[[SemiSyncEvidence], SemiSyncEvidence]) -> None:
        with self._lock:
            self._present = change(self.evidence_for_source(source))
            if self._stored is not None and not self._present.must_be_saved_to_disk(time.time()):
                self._stored = None
                with suppress(OSError):
                    self._path.unlink()

    def save_if_commits_may_be_unsafe(self) -> None:
        """Save the observations to the file if they suggest that the source committed without semi-sync, so that they
        survive a restart of the guard. Raises OSError.
        """
        with self._lock:
            if self._present != self._stored and self._present.must_be_saved_to_disk(time.time()):
                text = json.dumps(asdict(self._present))
                replace_file_atomically(self._path, text.encode(), mode=0o640)
                self._stored = self._present
