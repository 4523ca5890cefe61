"""The part of a member's status report that lists the applications' proxies which ask that member."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple


class Proxy(NamedTuple):
    """A proxy with one version of its file. `servers` and `nodes` are empty if they are unknown."""

    address: str
    name: str
    channel: str
    polls: bool
    servers: tuple[str, ...] = ()
    nodes: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Sighting:
    """How many seconds ago a proxy asked first, and last."""

    proxy: Proxy
    first_age: float
    last_age: float
    follows: bool = False
    """Whether it dials the addresses that the nodes tell it, and so needs no list of servers."""
    start_age: float | None = None
    """The age of its last start or reload. Only the nodes that it asked first can tell."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProxyReport:
    """One node's table, as the other members get it."""

    sightings: Sequence[Sighting] = ()
    is_whole: bool = False
    """Whether every running proxy that asks this node is listed."""
    moves: Mapping[str, float] = field(default_factory=dict)
    """The servers whose names have got a new address, with the seconds since."""
