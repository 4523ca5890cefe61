"""The cluster as a dump sees it."""

import trio
import trio.testing

from kingbus.base.errors import KingbusError
from tests.support.relay_node import RelayNode

# -- catching up ------------------------------------------------------------------------------


class Cluster:
    """What a node knows of the rest: here, entries that it has not applied yet."""

    def __init__(self, node: RelayNode, *, leader_after: int = 0) -> None:
        self.node = node
        self.waiting: list[bytes] = []
        self.questions = 0
        self.leader_after = leader_after

    async def read_index(self) -> int:
        await trio.lowlevel.checkpoint()
        self.questions += 1
        if self.questions <= self.leader_after:
            raise KingbusError("no leader")
        return len(self.node.log.entries) + len(self.waiting)

    async def wait_until_index_applied(self, index: int) -> None:
        await trio.sleep(1)
        self.node.commit(*self.waiting)
        self.waiting.clear()
        assert index == len(self.node.log.entries)
