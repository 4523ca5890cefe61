"""Checks for `setup install` that a node can listen on this machine. No packet is sent."""

import errno
import socket
from dataclasses import replace

from kingbus.base.inputs.addresses import Address
from kingbus.base.net.sockets import ListenError, open_bound_socket
from kingbus.daemon.config import Config
from kingbus.daemon.config.installed import is_closed_to_members, needs_all_addresses
from kingbus.setup.folder.site import SetupError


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
    if widened is None:
        _require_reachable(config)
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


def _require_reachable(config: Config) -> None:
    if is_closed_to_members(config):
        raise SetupError(
            f"{config.peer_url.address.host} is a loopback address, which the other nodes cannot reach",
            hint="prepare the site with the machine's name or network address in --nodes",
        )
