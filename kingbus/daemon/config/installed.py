"""What `setup install` and the node must agree on: the places of files below the root, and where the node listens."""

import os
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from kingbus.base.net import own_machine, resolver
from kingbus.daemon.config.model import Config

NODE_CONFIG: Final = "etc/kingbus/kingbus.yaml"
CLUSTER_KEY: Final = "etc/kingbus/cluster.key"
SOURCE_CA: Final = "etc/kingbus/source-ca.pem"
RECEIPT: Final = "etc/kingbus/installed-from"
"""Names the bundle's cluster and host. The key cannot tell them, because it may be rotated."""


def is_from_bundle(file: Path) -> bool:
    """Tell whether `file` is the configuration or the key that `setup install` has put there."""
    is_named_so = file.name in {Path(NODE_CONFIG).name, Path(CLUSTER_KEY).name}
    return is_named_so and os.access(file.with_name(Path(RECEIPT).name), os.F_OK)


def needs_all_addresses(config: Config, *, is_installed: bool) -> bool:
    """Tell whether other machines must reach the node at its machine's own name, which is a loopback address here.

    They must if a member is elsewhere or has no address yet, or if this is the only node of a site. Anything else is a
    private trial. Any other name with a loopback address was given that address on purpose.
    """
    host = config.peer_url.address.host.lower()
    if own_machine.means_loopback(host) or not own_machine.hides_network_address(host, resolver.list_ips(host)):
        return False
    if others := _other_hosts(config):
        return not all(_stays_here(resolver.list_ips(each)) for each in others)
    return is_installed


def is_closed_to_members(config: Config) -> bool:
    """Tell whether `peer-url` is a loopback address, although another member has a network address."""
    if not _stays_here(resolver.list_ips(config.peer_url.address.host)):
        return False
    return any(own_machine.is_routable(ip) for each in _other_hosts(config) for ip in resolver.list_ips(each))


def _other_hosts(config: Config) -> set[str]:
    hosts = {urlsplit(url).hostname or "" for _, urls in config.initial_members for url in urls}
    return hosts - {config.peer_url.address.host.lower()}


def _stays_here(ips: list[str]) -> bool:
    return any(map(own_machine.is_loopback, ips)) and not any(map(own_machine.is_routable, ips))
