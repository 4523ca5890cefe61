"""Checks this machine for `setup install`: that a node can listen there, and how its database server starts and stops.
No packet is sent.

Also names the commands without which SELinux keeps this machine's database server and HAProxy from a site's ports. This
follows the policy of Fedora and CentOS Stream 9 and 10, from which RHEL and Rocky take theirs. There `mysqld_t` may
connect only to ports of MySQL's own types, and `haproxy_t` may use little more than the ports of HTTP.
"""

import errno
import socket
from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Final

from kingbus.base.inputs.addresses import Address
from kingbus.base.net.sockets import ListenError, open_bound_socket
from kingbus.daemon.config import Config
from kingbus.daemon.config.installed import is_closed_to_members, needs_all_addresses
from kingbus.failover.machine_files import find_start_faults, list_database_units
from kingbus.mysql.servers.start_faults import advise_on_late_stop, describe_late_stop
from kingbus.setup.folder.site import SetupError

_STATE: Final = "sys/fs/selinux"


def require_own_host(host: str) -> None:
    """Raise SetupError unless a bundle's host is this machine."""
    try:
        open_bound_socket(Address(host=host, port=0), what="").close()
    except ListenError as error:
        is_foreign = getattr(error.__cause__, "errno", None) == errno.EADDRNOTAVAIL
        reason = "does not have that address" if is_foreign else "cannot resolve that name"
        raise SetupError(
            f"this bundle is for {host}, but this machine, {socket.gethostname()}, {reason}",
            hint="install each bundle on the machine after which it is named",
        ) from None


def require_free_ports(config: Config) -> None:
    """Raise SetupError unless the node can listen, at an address that other nodes can reach."""
    widened = config.peer_url.address.host if needs_all_addresses(config, is_installed=True) else None
    if widened is None and is_closed_to_members(config):
        raise SetupError(
            f"{config.peer_url.address.host} is a loopback address, which the other nodes cannot reach",
            hint="prepare the site with the machine's name or network address in --nodes",
        )
    addresses = {
        "peer-url": config.peer_url.address,
        "admin-url": config.admin_listen_address,
        "metrics-addr": config.metrics_addr,
        "server.addr": config.server.addr if config.server else None,
    }
    for key, address in addresses.items():
        try:
            if address is not None and address.host != "*":
                open_bound_socket(replace(address, host="*") if address.host == widened else address, what=key).close()
        except ListenError as error:
            raise SetupError(str(error), hint="`ss -ltnp` shows what listens there") from None


def list_selinux_warnings(root: Path, listener_port: int) -> Iterator[str]:
    """Yield nothing unless SELinux enforces. A bundle does not say which programs run on its machine."""
    if not _is_on(root / _STATE / "enforce"):
        return
    if not _is_on(root / _STATE / "booleans/mysql_connect_any"):
        label = f"-t mysqld_port_t -p tcp {listener_port}"
        yield (
            f"SELinux enforces here, and keeps a database server from the nodes' port {listener_port}. If one runs "
            f"here, run once as root: `semanage port -a {label} || semanage port -m {label}`"
        )
    if not _is_on(root / _STATE / "booleans/haproxy_connect_any"):
        yield (
            "SELinux enforces here, and keeps HAProxy's service from the site's ports. If that runs here, "
            "run once as root: `setsebool -P haproxy_connect_any 1`"
        )


def _is_on(file: Path) -> bool:
    """Read a switch. A boolean's file has the present value, and then the pending one."""
    try:
        return file.read_bytes().startswith(b"1")
    except OSError:
        return False


def list_database_warnings(root: Path, guarded: Iterable[str]) -> Iterator[str]:
    """Yield the warnings, once the node's unit is written.

    Only the `guarded` servers need `read_only`: before automatic failover is ready, nobody would open them.
    """
    if units := " ".join(each.name for each in list_database_units(root) if each.stops_late):
        yield f"{describe_late_stop(units)}; {advise_on_late_stop(units)}"
    for address, faults in find_start_faults(root, guarded).items():
        for problem in replace(faults, late_units=()).problems(address):
            yield f"{problem.text}; {problem.action}"
