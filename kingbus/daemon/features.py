"""How the features join a node. Nothing else in a node's core names one.

Each module in `FEATURES` has a function `register`, which returns a `Feature`. Its `join` gets the `Node`, and puts
what it adds into the node's `Additions`.
"""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from functools import cache
from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kingbus.admin.service.additions import Additions
    from kingbus.admin.service.operations import AdminOperationRegistry
    from kingbus.base.security.reloaded_files import CertificateState
    from kingbus.cluster.node.raft_driver import RaftDriver
    from kingbus.daemon.cluster_view import ClusterView
    from kingbus.relay.log.relays import RelayStateMachine
    from kingbus.transport.transport import Transport

FEATURES = (
    "kingbus.archive.node.register",
    "kingbus.recover.node.register",
    "kingbus.failover.node.register",
    "kingbus.setup.node.register",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Node:
    """What a feature gets of a node."""

    raft: RaftDriver
    relays: RelayStateMachine
    view: ClusterView
    transport: Transport
    """A feature registers its peer methods here."""
    api: AdminOperationRegistry
    """The core's operations, and the channels. Those are built after the features have joined."""
    proven_time: Callable[[], float]
    certificates: Callable[[], Iterable[CertificateState]]


type Join = Callable[[Node, Additions], None]


@dataclass(frozen=True, slots=True, kw_only=True)
class Feature:
    """What a feature does during a node's start, in this order. The first two get the `NodeOptions`."""

    watch_founding: Callable[..., Awaitable[None]] | None = None
    """A task that runs while an empty node may found a cluster. It also gets the `Admission`, in which it may object,
    and a `task_status`.
    """
    prepare: Callable[..., Join] | None = None
    """Does blocking work in a thread, once the data directory is open. Its result is called in place of `join`."""
    join: Join


@cache
def load_features() -> tuple[Feature, ...]:
    """Import the features, and let each register once."""
    return tuple(import_module(name).register() for name in FEATURES)


def prepare_features(options: object) -> list[Join]:
    """Return the function with which each feature joins the node that has these `NodeOptions`. Blocks."""
    return [each.prepare(options) if each.prepare else each.join for each in load_features()]
