"""Keeps the log id: the random number from which a cluster derives the `server_id` and `server_uuid` that MySQL sees.

The cluster id is not unique enough, because it is computed from `initial-cluster`, so two deployments of the same
configuration share it. The founders agree on the log id before their first entry, and members compare it when they
connect. The first leader writes it to the Raft log before it creates the cluster key. An older cluster that has a key
but no such number keeps using the cluster id.
"""

import secrets
from collections.abc import Callable
from dataclasses import replace
from typing import Final

import trio

from kingbus.admin.common.proposals import propose
from kingbus.node.machine import ThreadRunner
from kingbus.node.raft_driver import RaftDriver
from kingbus.pb.command_pb2 import Command, DrawnIdentity
from kingbus.relay.relays import RelayStateMachine
from kingbus.state.command import version_needed
from kingbus.state.relay_state import RelayState
from kingbus.storage.directory import DataDirectory

MEMBER_VERSIONS_WAIT_SECONDS_MAX: Final = 15.0
URGENT_VERSIONS_WAIT_SECONDS_MAX: Final = 3.0
"""How long a new cluster's first leader waits for all members to publish their versions when a client already needs the
server id or the cluster key. Otherwise the leader waits for `MEMBER_VERSIONS_WAIT_SECONDS_MAX`.
"""
IDENTITY_WAIT_SECONDS_MAX: Final = 5.0
"""How long a MySQL client that connects to a new cluster waits for the leader to generate the cluster's server id and
UUID.
"""
UNNUMBERED_LOG_ID: Final = 1
"""Stands for every log that has no random number, and tells it from any log that is founded today."""


def draw_log_id() -> int:
    return UNNUMBERED_LOG_ID + 1 + secrets.randbits(63)


class LogId:
    """The id of this node's log. It is kept in the identity file too, so that it is known without the database."""

    def __init__(self, directory: DataDirectory, state: Callable[[], RelayState], runner: ThreadRunner) -> None:
        self._directory = directory
        self._state = state
        self._runner = runner

    def get(self) -> int:
        """Return the id, or 0 while a log that an older version began has not shown it."""
        state, identity = self._state(), self._directory.identity
        assert identity is not None
        return state.drawn_identity or identity.log_id or (UNNUMBERED_LOG_ID if state.has_final_server_ids else 0)

    async def store(self) -> None:
        """Add the id to an identity file that lacks it."""
        identity = self._directory.identity
        if identity is not None and identity.log_id != self.get():
            await self._runner(self._directory.replace_identity, replace(identity, log_id=self.get()))


class ServerIdentityGenerator:
    """Writes the log id to a new cluster's log, and lets clients wait for that.

    `agreed` is the founders' number. It is 0 if one of them had an older version, and the leader then draws one.
    """

    def __init__(self, node: RaftDriver, relays: RelayStateMachine, *, agreed: int = 0) -> None:
        self._node = node
        self._relays = relays
        self._led_at: float | None = None
        self._is_needed = False
        self._number = agreed or draw_log_id()

    async def step(self, *, needs_key: bool = False) -> bool:
        """On the leader, write the random number for the cluster's server id and UUID to the Raft log, if all members'
        versions support that.

        Return False while this is still pending, in which case the caller must not create the cluster key yet. Raises a
        KingbusError if the Raft proposal fails.
        """
        state, node = self._relays.state, self._node
        if state.has_final_server_ids:
            return True
        if not node.leadership.is_ready:
            return False
        command = Command(drawn_identity=DrawnIdentity(number=self._number))
        members = [member.id for member in node.cluster]
        if state.highest_common_format_version(members) < version_needed(command):
            # Generate no random server id, because a member with an older kingbus version would still derive its server
            # id from the cluster id, and the members would disagree.
            return True
        if self._led_at is None:
            self._led_at = trio.current_time()
        timeout = URGENT_VERSIONS_WAIT_SECONDS_MAX if needs_key or self._is_needed else MEMBER_VERSIONS_WAIT_SECONDS_MAX
        if set(members) - set(state.members) and trio.current_time() < self._led_at + timeout:
            return False
        await propose(node, state, command)
        return True

    async def wait(self) -> bool:
        """Wait briefly until this node knows the cluster's MySQL server id and UUID, and return whether the node knows
        them.
        """
        self._is_needed = True
        with trio.move_on_after(IDENTITY_WAIT_SECONDS_MAX):
            while not self._relays.state.has_final_server_ids:
                await self._relays.changed.wait()
        return self._relays.state.has_final_server_ids
