"""Finds what is wrong with the start and the stop of the site's database servers on this machine."""

import re
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kingbus.base.inputs.addresses import Address
from kingbus.base.net import own_machine, resolver
from kingbus.failover.machine_files.option_files import StartOptions, read_start_options
from kingbus.failover.machine_files.units import Service, UnitFiles
from kingbus.mysql.servers.start_faults import StartFaults

_NODE_UNIT: Final = "kingbus.service"
_SERVER_PROGRAM: Final = re.compile(r"(/\S*(?:bin|libexec)/(?:mysqld|mariadbd)(?:[_-]safe)?)(?![^\s\"';])")
_SERVER_CONTAINER: Final = re.compile(
    r"\b(?:docker|podman) (?:run|start)\b.*[ /](?:mysql|mysql-server|mariadb|percona|percona-server)(?:[:@]\S+)?(?: |$)"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class DatabaseUnit:
    """A service that runs MySQL or MariaDB. `options` is None if they are unknown."""

    name: str
    stops_late: bool
    """Whether this machine has a node that a shutdown may stop first."""
    options: StartOptions | None


def list_database_units(root: Path) -> list[DatabaseUnit]:
    """List the database services that run or are enabled."""
    try:
        files = UnitFiles(root)
        node = files.read_service(_NODE_UNIT)
        services = [each for each in files.list_services_in_use() if _runs_database(each)]
    except OSError:
        return []
    return [
        DatabaseUnit(
            name=each.name, stops_late=bool(node and not node.outlasts(each)), options=_find_options(root, each)
        )
        for each in services
    ]


def find_start_faults(root: Path, addresses: Iterable[str]) -> dict[str, StartFaults]:
    """Return the faults of those servers at `addresses` that are on this machine. This may wait for name servers."""
    units = list_database_units(root)
    found = {}
    for address in addresses:
        server = Address.parse(address)
        own = [each for each in units if each.options and each.options.port == str(server.port)]
        late = tuple(each.name for each in own or units if each.stops_late and (own or each.options is None))
        # If several units have this port, it is unknown which of them is the server's.
        options = own[0].options if len(own) == 1 else None
        faults = StartFaults(late_units=late)
        if options is not None and not options.is_read_only:
            faults = StartFaults(late_units=late, writable_file=options.file, group=options.group)
        if faults != StartFaults() and any(map(own_machine.has_address, resolver.list_ips(server.host))):
            found[address] = faults
    return found


def _runs_database(service: Service) -> bool:
    command = " ".join(service.list_words("ExecStart"))
    return bool(_SERVER_PROGRAM.search(command) or _SERVER_CONTAINER.search(command))


def _find_options(root: Path, service: Service) -> StartOptions | None:
    with suppress(OSError, ValueError):
        command = service.expand_command(root)
        # A container has files of its own, and may have another port inside.
        if not _SERVER_CONTAINER.search(command) and (programs := list(_SERVER_PROGRAM.finditer(command))):
            arguments = [each.strip("\"';") for each in command[programs[-1].end() :].split()]
            return read_start_options(root, programs[-1][1], arguments)
    return None
