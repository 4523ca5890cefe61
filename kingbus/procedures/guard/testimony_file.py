"""Shares a guard's observations of semi-sync (`SemiSyncEvidence`) between its threads, and saves
evidence of unsafe commits in a file across restarts.
"""

import json
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path

from kingbus.procedures.guard.witness import SemiSyncEvidence


class SemiSyncEvidenceFile:
    """A guard's `SemiSyncEvidence`, backed by a file that exists only while the relay has yet to be
    told of a possible loss of commits.
    """

    def __init__(self, directory: Path, channel: str) -> None:
        self._path = directory / f"guard-doubt{'-' if channel else ''}{channel}.json"
        self._lock = threading.Lock()
        self._stored: SemiSyncEvidence | None = None
        with suppress(OSError, ValueError, TypeError):
            self._stored = SemiSyncEvidence(**json.loads(self._path.read_text()))
        self._present = self._stored or SemiSyncEvidence()

    def about(self, source: str) -> SemiSyncEvidence:
        """Return what the guard knows about the source at this address."""
        present = self._present
        return present if present.source == source else SemiSyncEvidence(source=source)

    def change(self, source: str, change: Callable[[SemiSyncEvidence], SemiSyncEvidence]) -> None:
        with self._lock:
            self._present = change(self.about(source))
            if self._stored is not None and not self._present.must_survive_restart(time.time()):
                self._stored = None
                with suppress(OSError):
                    self._path.unlink()

    def save(self) -> None:
        """Write the file if the guard has evidence that must survive a restart. Raises OSError."""
        with self._lock:
            if self._present != self._stored and self._present.must_survive_restart(time.time()):
                self._path.write_text(json.dumps(asdict(self._present)))
                self._stored = self._present
