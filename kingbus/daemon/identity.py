"""Generates the random number from which a new cluster derives the `server_id` and `server_uuid` that it shows to MySQL
servers.

The cluster id is not unique enough, because it is computed from `initial-cluster`, so two deployments of the same
configuration share it. The first leader writes the random number to the Raft log before it creates the cluster key. An
older cluster that has a key but no such number keeps using the cluster id.

Members also compare the number when they connect, because nodes that lost their data can found the cluster again.
"""

import secrets
from typing import Final

import trio

from kingbus.admin.common.proposals import propose
from kingbus.node.raft_driver import RaftDriver
from kingbus.pb.command_pb2 import Command, DrawnIdentity
from kingbus.relay.relays import RelayStateMachine
from kingbus.state.command import version_needed

MEMBER_VERSIONS_WAIT_SECONDS_MAX: Final = 15.0
URGENT_VERSIONS_WAIT_SECONDS_MAX: Final = 3.0
"""How long a new cluster's first leader waits for all members to publish their versions when a client already needs the
server id or the cluster key. Otherwise the leader waits for `MEMBER_VERSIONS_WAIT_SECONDS_MAX`.
"""
IDENTITY_WAIT_SECONDS_MAX: Final = 5.0
"""How long a MySQL client that connects to a new cluster waits for the leader to generate the cluster's server id and
UUID.
"""


class ServerIdentityGenerator:
    """Generates, on a new cluster's leader, the random number from which the cluster's MySQL server id and UUID are
    derived. Clients can wait until the number exists.
    """

    def __init__(self, node: RaftDriver, relays: RelayStateMachine) -> None:
        self._node = node
        self._relays = relays
        self._led_at: float | None = None
        self._is_needed = False
        self._number = 1 + secrets.randbits(63)

    def log_id(self) -> int:
        """Return the number by which members recognize this node's log, or 0 if none is known.

        A leader that still waits for an absent member gives the number that it will propose. It has applied all
        commits, so an absent member that returns with a number has it from another log.
        """
        state = self._relays.state
        if self._node.leadership.is_ready and not state.has_final_server_ids:
            return self._number
        return state.drawn_identity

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
