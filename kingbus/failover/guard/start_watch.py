"""Keeps what this machine's files say about the start and the stop of its database servers, for the guard's reports."""

import math
import time
from collections.abc import Collection, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from kingbus.failover.machine_files.survey import find_start_faults
from kingbus.mysql.servers.start_faults import StartFaults

_GUARD_DATA: Final = "var/lib/kingbus-guard"
"""Where an installed guard saves. Importing this from `setup` would cost every guard that package's memory."""
_REPEAT_SECONDS: Final = 60.0
_FAULTY_REPEAT_SECONDS: Final = 5.0
"""A warning should end soon after its remedy."""


def find_root(directory: Path) -> Path:
    """Return the root of the machine's files for a guard that saves to `directory`, also after `install --root`."""
    path = str(directory.absolute())
    return Path(path.removesuffix(_GUARD_DATA) if path.endswith(f"/{_GUARD_DATA}") else "/")


class StartWatch:
    """Reads the files below `root`. One thread calls `survey_if_due`, and any thread may call `add_to`."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._addresses: set[str] = set()
        self._due_at = -math.inf
        self._faults: Mapping[str, StartFaults] = {}

    def survey_if_due(self, addresses: Collection[str]) -> None:
        if self._addresses != set(addresses) or time.monotonic() >= self._due_at:
            self._addresses, self._faults = set(addresses), find_start_faults(self._root, addresses)
            self._due_at = time.monotonic() + (_FAULTY_REPEAT_SECONDS if self._faults else _REPEAT_SECONDS)

    def add_to(self, encoded: dict[str, Any], address: str, *, persists_read_only: bool) -> dict[str, Any]:
        """Add a server's faults to its encoded facts. `SET PERSIST` overrules the option files."""
        if (faults := self._faults.get(address)) is None:
            return encoded
        return (replace(faults, writable_file="", group="") if persists_read_only else faults).add_to(encoded)
