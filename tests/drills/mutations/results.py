"""What earlier runs of scripts/drill mutate found, kept so that the next one is quicker."""

import hashlib
import json
import threading
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any


@dataclass(frozen=True, slots=True)
class Verdict:
    """Which test noticed a defect, "" for none, and how long it took to find out."""

    killed_by: str
    seconds: float


class Results:
    """Verdicts, and the tests that passed. Safe to use from several threads."""

    def __init__(self, path: Path, *, sources: str) -> None:
        """`sources` tells the present sources from others: see `digest`."""
        self.seconds_file = path.with_suffix(".seconds.json")
        self._path = path
        self._sources = sources
        self._lock = threading.Lock()
        self._found: dict[str, dict[str, Any]] = _read(path)
        self._seconds: dict[str, float] = _read(self.seconds_file)
        self._passed: set[str] = set()
        path.parent.mkdir(parents=True, exist_ok=True)

    def verdict(self, name: str) -> Verdict | None:
        """That of a defect, if it is of the present sources."""
        found = self._found.get(name)
        if found is None or found["sources"] != self._sources:
            return None
        return Verdict(found["killed_by"], found["seconds"])

    def last_killer(self, name: str) -> str:
        """The test that noticed a defect the last time, whatever the sources were; or ""."""
        killed_by = str(self._found.get(name, {}).get("killed_by", ""))
        return killed_by if "::" in killed_by else ""

    def keep(self, name: str, verdict: Verdict) -> None:
        """Remember a verdict on the present sources."""
        with self._lock:
            self._found[name] = {
                "killed_by": verdict.killed_by,
                "seconds": round(verdict.seconds, 1),
                "sources": self._sources,
            }
            _write(self._path, self._found)

    def keep_passed(self, seconds: Mapping[str, float]) -> None:
        """Remember tests that passed, and how long they took: the quickest run first."""
        with self._lock:
            self._passed |= seconds.keys()
            self._seconds |= seconds
            _write(self.seconds_file, self._seconds)

    def has_passed(self, test: str) -> bool:
        """Whether a test passed in this run: one that always fails notices nothing."""
        return test in self._passed


def digest(paths: Iterable[Path]) -> str:
    """A hash of all files there, except compiled ones."""
    found = hashlib.blake2b(digest_size=16)
    for top in paths:
        for path in sorted(top.rglob("*")) if top.is_dir() else [top]:
            if path.is_file() and "__pycache__" not in path.parts:
                found.update(f"{path.relative_to(top.parent)}\0{path.stat().st_size}\0".encode())
                found.update(path.read_bytes())
    return found.hexdigest()


def _read(path: Path) -> dict[str, Any]:
    return dict(json.loads(path.read_text("utf-8"))) if path.exists() else {}


def _write(path: Path, table: Mapping[str, Any]) -> None:
    """Replace the file at once: another process may be reading it."""
    partial = path.with_suffix(".partial")
    partial.write_text(json.dumps(table, indent=1), "utf-8")
    partial.replace(path)
