"""Measures the free space of a database server that runs on the guard's own machine. SQL does not show it."""

import os
import socket
from contextlib import suppress
from typing import Final

from kingbus.base.inputs.addresses import Address
from kingbus.base.net import own_machine, resolver
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.server import AdminServerConnection

CHECK_SECONDS: Final = 5.0
_MIB: Final = 1 << 20
_FREE_BYTES_MIN: Final = 16 * _MIB
"""InnoDB extends a table by 4 MiB and gives back what it cannot complete, so a full volume seldom shows 0."""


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
