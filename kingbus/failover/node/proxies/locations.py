"""Reads where this node finds the recorded servers, from what its resolver knows already.

The leader sends its view with its answer about the primary.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final

from kingbus.base.inputs.addresses import SOURCE_PORT, Address
from kingbus.base.net import own_machine, resolver
from kingbus.failover.node.proxies.routes import Location
from kingbus.relay.state.instances import list_instances
from kingbus.relay.state.relay_state import RelayState

PRIMARY_CHECK_PATH: Final = "/internal/source/primary"
WRITABILITY_UNKNOWN_TEXT: Final = "may or may not take writes"
"""The reason that the leader gives other nodes when it does not know whether the source accepts writes."""


def locate_servers(state: RelayState) -> dict[str, Location]:
    """Return the addresses of a channel's servers. A server whose name has never resolved has none."""
    found, own = {}, None
    for server, address in _list_servers(state):
        if not resolver.name_in(server):
            found[server] = Location((address.host,))
            continue
        own = own_machine.read_interfaces() if own is None else own
        ips = sorted(resolver.known_ips(address.host), key=lambda ip: ":" in ip)
        if own_machine.hides_network_address(address.host, ips):
            behind = resolver.own_network_address(address.host, address.port)
            found[server] = Location((behind,) if behind else (), is_own_machine=True)
        else:
            usable = tuple(ip for ip in ips if not own_machine.is_link_local(ip))
            found[server] = Location(usable, is_own_machine=not own.keys().isdisjoint(ips))
    return found


def offer_to_members(locations: Mapping[str, Location]) -> dict[str, list[str]]:
    return {server: list(each.ips) for server, each in locations.items() if each.ips and not each.is_own_machine}


def prefer_leaders(own: Mapping[str, Location], offered: Mapping[str, Sequence[str]]) -> dict[str, Location]:
    """Combine both views. The leader has found the primary at its address, and all nodes should tell the same."""
    return {**own, **{server: Location(tuple(ips)) for server, ips in offered.items()}}


def list_moves(states: Iterable[RelayState]) -> dict[str, float]:
    """Return the servers whose names have led to a new address, with the seconds since."""
    ages = ((server, resolver.seconds_since_move(e.host)) for state in states for server, e in _list_servers(state))
    return {server: age for server, age in ages if age is not None}


def _list_servers(state: RelayState) -> Iterator[tuple[str, Address]]:
    recorded = list_instances(state.choice, state.source_config) if state.choice else ()
    configured = state.source_config.addresses if state.source_config else ()
    for text in dict.fromkeys((*(each.address for each in recorded), *configured)):
        with suppress(ValueError):
            address = Address.parse_user_input(text, port=SOURCE_PORT)
            yield str(address).lower(), address
