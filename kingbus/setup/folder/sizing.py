"""Chooses the nodes' machines. This module does no I/O."""

import itertools
from collections.abc import Collection, Sequence

from kingbus.base.inputs.addresses import Address
from kingbus.base.membership.member import MEMBER_NAME_LENGTH_MAX
from kingbus.base.texts import format_count_with_noun
from kingbus.setup.folder.site import Node, SetupError


def place_nodes(servers: Sequence[Address], primary: Address, hosts: Sequence[str]) -> tuple[Node, ...]:
    """Put nodes on `hosts`, or else on three of the servers' machines. Raises SetupError."""
    if not hosts:
        machines = {each.host.lower(): each.host for each in servers}
        if len(machines) < 3:
            raise SetupError(
                f"the servers are on {format_count_with_noun(len(machines), 'machine')}, but the "
                "nodes need three to survive the loss of one",
                hint="name three machines, which may include these: --nodes HOST,HOST,HOST",
            )
        if len(machines) > 3:
            # A failover is faster if it does not have to wait for an election too.
            del machines[primary.host.lower()]
        hosts = list(machines.values())[:3]
    nodes: list[Node] = []
    for host in hosts:
        nodes.append(name_node(host, [each.name for each in nodes]))
    check_places(servers, nodes, hint="name other machines with --nodes")
    return tuple(nodes)


def name_node(host: str, taken: Collection[str]) -> Node:
    """Name a node after its host, if that can be a member's name."""
    names = itertools.chain([host], (f"kingbus-{number}" for number in itertools.count(len(taken) + 1)))
    return Node(name=next(e for e in names if len(e) <= MEMBER_NAME_LENGTH_MAX and e not in taken), host=host)


def check_places(servers: Sequence[Address], nodes: Sequence[Node], *, hint: str) -> None:
    """Raise SetupError unless all can reach each other, and have their ports. `hint` is for the latter."""
    places = [*servers, *(node.peer for node in nodes)]
    local = [each.host for each in places if each.is_loopback]
    if local and len(local) < len(places):
        raise SetupError(
            f"the other machines cannot reach {local[0]}",
            hint="name each server and node as the other machines know it",
        )
    for node in nodes:
        for taken in {node.peer, node.admin, node.metrics, node.listener}.intersection(servers):
            raise SetupError(f"the server {taken} has a port that a node needs", hint=hint)
