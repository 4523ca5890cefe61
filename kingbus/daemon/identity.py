"""Keeps the log id: the random number from which a cluster derives the `server_id` and `server_uuid` that MySQL sees.

The cluster id is not unique enough, because it is computed from `initial-cluster`, so two deployments of the same
configuration share it. The founders agree on the log id before their first entry, and members compare it when they
connect. The first leader writes it to the Raft log before it creates the cluster key. An older cluster that has a key
but no such number keeps using the cluster id.
"""

import secrets
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final

import trio

from kingbus.admin.common.proposals import propose
from kingbus.base.pb.command_pb2 import Command, DrawnIdentity
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.cluster.storage.directory import DataDirectory
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.state.relay_state import RelayState

IDENTITY_WAIT_SECONDS_MAX: Final = 5.0
"""How long a MySQL client that connects to a new cluster waits for the leader to generate the cluster's server id and
UUID.
"""
UNNUMBERED_LOG_ID: Final = 1
"""Stands for every log that has no random number, and tells it from any log that is founded today."""


def draw_log_id() -> int:
    return UNNUMBERED_LOG_ID + 1 + secrets.randbits(63)


@dataclass(eq=False, repr=False)
class LogId:
    """The id of this node's log. It is kept in the identity file too, so that it is known without the database."""

    directory: DataDirectory
    state: Callable[[], RelayState]
    runner: ThreadRunner

    def get(self) -> int:
        """Return the id, or 0 while a log that an older version began has not shown it."""
        state, identity = self.state(), self.directory.identity
        assert identity is not None
        return state.drawn_identity or identity.log_id or (UNNUMBERED_LOG_ID if state.has_final_server_ids else 0)

    async def store(self) -> None:
        """Add the id to an identity file that lacks it."""
        identity = self.directory.identity
        if identity is not None and identity.log_id != self.get():
            await self.runner(self.directory.replace_identity, replace(identity, log_id=self.get()))


class ServerIdentityGenerator:
    """Writes the log id to a new cluster's log, and lets clients wait for that.

    `agreed` is the founders' number. It is 0 if an old release has founded the cluster, and the leader then draws one.
    """

    def __init__(self, node: RaftDriver, relays: RelayStateMachine, *, agreed: int = 0) -> None:
        self._node = node
        self._relays = relays
        self._number = agreed or draw_log_id()

    async def step(self) -> bool:
        """On the leader, write the random number for the cluster's server id and UUID to the Raft log.

        Return False while this is still pending, in which case the caller must not create the cluster key yet. Raises a
        KingbusError if the Raft proposal fails.
        """
        state, node = self._relays.state, self._node
        if state.has_final_server_ids:
            return True
        if not node.leadership.is_ready:
            return False
        await propose(node, state, Command(drawn_identity=DrawnIdentity(number=self._number)))
        return True

    async def wait(self) -> bool:
        """Wait briefly until this node knows the cluster's MySQL server id and UUID, and return whether the node knows
        them.
        """
        with trio.move_on_after(IDENTITY_WAIT_SECONDS_MAX):
            while not self._relays.state.has_final_server_ids:
                await self._relays.changed.wait()
        return self._relays.state.has_final_server_ids
