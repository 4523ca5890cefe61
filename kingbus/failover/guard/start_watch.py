"""Keeps what this machine's files say about the start and the stop of its database servers, for the guard's reports.

Also measures the free space of those servers, which SQL does not show.
"""

import math
import os
import socket
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from kingbus.base.inputs.addresses import Address
from kingbus.base.net import own_machine, resolver
from kingbus.failover.machine_files import find_start_faults
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.server import AdminServerConnection
from kingbus.mysql.servers.start_faults import StartFaults

_GUARD_DATA: Final = "var/lib/kingbus-guard"
"""Where an installed guard saves. Importing this from `setup` would cost every guard that package's memory."""
_REPEAT_SECONDS: Final = 60.0
_FAULTY_REPEAT_SECONDS: Final = 5.0
"""A warning should end soon after its remedy."""

VOLUME_CHECK_SECONDS: Final = 5.0
_MIB: Final = 1 << 20
_FREE_BYTES_MIN: Final = 16 * _MIB
"""InnoDB extends a table by 4 MiB and gives back what it cannot complete, so a full volume seldom shows 0."""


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


def read_own_data_directory(server: AdminServerConnection) -> str:
    """Return the server's data directory if the server has this machine's host name, and otherwise ""."""
    with suppress(ServerRefusedError):
        hostname, directory = server.rows("SELECT @@GLOBAL.hostname, @@GLOBAL.datadir")[0]
        return str(directory) if hostname == socket.gethostname() else ""
    return ""


def explain_lack_of_space(address: str, directory: str, *, was_full: bool) -> str | None:
    """Return how full the volume is, "" if it has room, or None if this machine cannot tell. This may hang.

    A volume that `was_full` needs twice the room, so that the problem does not come and go.
    """
    # Host names are not unique, as on a clone.
    if not any(map(own_machine.has_address, resolver.list_ips(Address.parse(address).host))):
        return None
    try:
        volume = os.statvfs(directory)
    except OSError:
        return None
    if volume.f_blocks and volume.f_bavail * volume.f_frsize < _FREE_BYTES_MIN * (2 if was_full else 1):
        return f"{directory} has less than {2 * _FREE_BYTES_MIN // _MIB} MiB left"
    return f"{directory} has no inode left" if volume.f_files and not volume.f_favail else ""
