"""Digests what each part depends on.

A file counts for every part, except for test files, the drills' folders, the manual and the README. These count for the
parts whose code reaches them.
"""

import hashlib
import os
import sys
import sysconfig
from collections.abc import Iterable, Mapping
from pathlib import Path

from scripts.nightly import durations, references
from scripts.nightly.parts import Part

# The root is not taken whole, because people redirect the output there.
_FOLDERS = (".ci", "conf", "docs", "kingbus", "scripts", "tests")
_FILES = (".python-version", "Dockerfile", "LICENSE", "README.md", "pyproject.toml", "setup.py")
_VARIABLES = (
    "KINGBUS_AZURITE",
    "KINGBUS_CATALOGUE",
    "KINGBUS_FAKE_GCS",
    "KINGBUS_MARIADB_SUITE",
    "KINGBUS_MYSQLD",
    "KINGBUS_RCLONE",
    "KINGBUS_HELM",
)


def read_files(root: Path) -> dict[str, bytes]:
    """Read the tree's files, committed or not, by their paths from the root."""
    files = {}
    for path in [root / name for name in _FILES] + [path for name in _FOLDERS for path in (root / name).rglob("[!.]*")]:
        name = str(path.relative_to(root))
        if path.parent.name != "__pycache__" and name != durations.FILE:
            try:
                files[name] = path.read_bytes()
            except FileNotFoundError, IsADirectoryError:
                continue
    return files


class Snapshot:
    """The tree's files at one moment, with Python, its packages, and the variables that choose servers."""

    def __init__(self, files: Mapping[str, bytes]) -> None:
        self._files = files
        self._hashes = {path: hashlib.sha256(content).digest() for path, content in files.items()}
        installed = Path(sysconfig.get_path("purelib")).glob("*.dist-info")
        packages = sorted(each.name for each in installed if not each.name.startswith("kingbus-"))
        self._environment = (sys.version, packages, [os.environ.get(name) for name in _VARIABLES])

    def code(self) -> str:
        """Digest the whole tree."""
        return self._digest(self._files, ())

    def digest(self, part: Part) -> str:
        return self._digest(self.inputs(part), (part.name, part.command, part.files))

    def inputs(self, part: Part) -> set[str]:
        """Return the files that the part may read: all of them, unless its code tells."""
        if not part.entries:
            return set(self._files)
        try:
            reached = references.reach(part.entries, self._files)
        except SyntaxError, ValueError:
            return set(self._files)
        drills = {_drill_folder(path) for path in reached.modules}

        def counts(path: str) -> bool:
            if path == "README.md":
                return reached.has_readme
            if path.startswith("docs/"):
                return reached.has_manual
            if references.is_test(path):
                return path in reached.modules
            # `scripts/drill` reads the docstring of every drill's command.
            return _drill_folder(path) in {None, *drills} or path.endswith("/command.py")

        return set(filter(counts, self._files))

    def _digest(self, paths: Iterable[str], settings: object) -> str:
        digest = hashlib.sha256(repr((self._environment, settings)).encode())
        for path in sorted(paths):
            digest.update(os.fsencode(path) + b"\0" + self._hashes[path])
        return digest.hexdigest()[:12]


def _drill_folder(path: str) -> str | None:
    names = path.split("/")
    return names[2] if names[:2] == ["tests", "drills"] and names[3:] else None
