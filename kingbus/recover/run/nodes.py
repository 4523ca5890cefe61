"""Chooses the kingbus node from which a restored server replicates during a recovery, and moves to the next node if the
server's replica status shows that it cannot connect.
"""

from collections.abc import Sequence
from typing import Final

from kingbus.base.inputs.addresses import Address
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.recover.run.target_status import RestoredServerError

NODE_UNREACHABLE_SECONDS_MAX: Final = 15.0
"""How long a restored server may keep trying to connect to one kingbus node before the recovery points it at the next
node.
"""


class RelayNodeSelector:
    """Selects the relay node from which the restored server replicates. The `addresses` are tried in the
    given order.
    """

    def __init__(self, addresses: Sequence[Address], *, now: float) -> None:
        self._addresses = addresses
        self._at = 0
        self._failed = 0
        self._denied = 0
        self._reached_at = now
        self._was_reached = False

    @property
    def current_address(self) -> Address:
        return self._addresses[self._at]

    def switch_node_if_unreachable(self, replication: ReplicaStatus, *, now: float) -> str:
        """If the restored server has been unable to connect to the current kingbus node for too long, select the next
        node and return the reason. Otherwise return "".

        A timeout is used because a hanging node causes no replication error. Raises RestoredServerError if the server
        has never reached any node, or if all nodes refuse its login.
        """
        if replication.receives == "Yes":
            self._was_reached, self._denied = True, 0
        if replication.receives != "Connecting":
            self._reached_at = now
            return ""
        if now - self._reached_at < NODE_UNREACHABLE_SECONDS_MAX:
            return ""
        why = str(replication.receive_error) or f"{self.current_address} does not answer"
        self._failed += 1
        if self._failed >= len(self._addresses) and not self._was_reached:
            raise RestoredServerError(
                f"the restored server cannot reach any member of the relay cluster: {why}",
                hint="give a relay address that the restored server can reach: --listener HOST:PORT",
            )
        self._denied += replication.is_login_refused
        if self._denied >= len(self._addresses):
            raise RestoredServerError(
                f"the relay no longer knows {replication.user}: the recovery was removed together "
                "with this temporary replication user",
                hint="repeat the command to start a new recovery",
            )
        self._at, self._reached_at = (self._at + 1) % len(self._addresses), now
        return why
