"""Fits a node to its machine: to a name that is a loopback address there, and to `setup install --root`."""

from pathlib import Path

from kingbus.base import log
from kingbus.base.files import path_exists
from kingbus.base.net import own_machine, sockets
from kingbus.daemon.config.installed import NODE_CONFIG, RECEIPT, SOURCE_CA, is_closed_to_members, needs_all_addresses
from kingbus.daemon.startup.options import NodeOptions
from kingbus.mysql.servers.wire.tls import relocate_ca

_log = log.get_logger("daemon")


def fit_to_machine(options: NodeOptions) -> None:
    """Call this before any port is opened. It may wait for name servers."""
    if options.is_standalone:
        return
    root = _find_root(options.config_file)
    if root is not None and path_exists(root / SOURCE_CA):
        # The cluster stores one path for all members, but each has a root of its own.
        relocate_ca(f"/{SOURCE_CA}", root / SOURCE_CA)
    host = options.config.peer_url.address.host
    if needs_all_addresses(options.config, is_installed=root is not None):
        sockets.widen_to_all_addresses(host)
        _log.info("listening at all addresses, because the node's name is a loopback address here", host=host)
    elif not own_machine.means_loopback(host) and is_closed_to_members(options.config):
        _log.warning(
            "other machines cannot reach this node, because its name is a loopback address here",
            host=host,
            hint="unless a tunnel leads here, give the name this machine's network address, and restart the node",
        )


def _find_root(config_file: Path | None) -> Path | None:
    """Return the folder below which `setup install` has written this file, if it has."""
    if config_file is None or not (path := config_file.absolute()).match(NODE_CONFIG):
        return None
    root = path.parents[NODE_CONFIG.count("/")]
    return root if path_exists(root / RECEIPT) else None
