"""Reports to the Raft leader that a node has repaired its own damaged data, so that the repair appears in the event
journal (`kingbus events`). Repairs finish too quickly for the leader's periodic checks to see them.
"""

from collections import deque
from contextlib import suppress
from typing import Final

import trio

from kingbus.admin.journal.change_detector import KIND_DATA_REPAIR, JournalObservation
from kingbus.base.errors import KingbusError
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.transport.errors import CallRefusedError
from kingbus.transport.transport import Transport

REPAIR_REPORT_RPC_METHOD: Final = "repaired"
QUEUED_REPAIR_REPORTS_MAX: Final = 16
REPAIR_REPORT_RETRY_SECONDS: Final = 2.0


class RepairReporter:
    """Tells the leader when this node has repaired its own damaged data, and on the leader collects these reports for
    the event journal.

    Every node runs `run` as a background task. The leader's journal writer calls `pop_reported_repairs`.
    """

    def __init__(self, node: RaftDriver, transport: Transport) -> None:
        self._node = node
        self._transport = transport
        self._sender, self._unsent = trio.open_memory_channel[str](QUEUED_REPAIR_REPORTS_MAX)
        self._heard: deque[JournalObservation] = deque(maxlen=QUEUED_REPAIR_REPORTS_MAX)
        transport.register(REPAIR_REPORT_RPC_METHOD, self._receive_repair_report)

    def queue_repair_report(self, text: str) -> None:
        """Queue a message for the event journal that this node has repaired its damaged data. The journal shows `text`
        after the node's name. If the queue is full, the message is dropped.
        """
        with suppress(trio.WouldBlock):
            self._sender.send_nowait(text)

    def pop_reported_repairs(self) -> list[JournalObservation]:
        """On the leader, return and clear the reports of data repairs that nodes have sent since the last call."""
        return [self._heard.popleft() for _ in range(len(self._heard))]

    async def run(self) -> None:
        """Send this node's queued reports of data repairs to the leader, retrying each until it is accepted. Runs until
        cancelled.
        """
        async for text in self._unsent:
            while not await self._send_report_to_leader(text.encode()):  # noqa: ASYNC110 - a retry
                await trio.sleep(REPAIR_REPORT_RETRY_SECONDS)

    async def _send_report_to_leader(self, body: bytes) -> bool:
        leader = self._node.status().leader_id
        try:
            if leader != self._node.member_id:
                return (await self._transport.call(leader, REPAIR_REPORT_RPC_METHOD, body)).status == 200
            await self._receive_repair_report(leader, body)
        except KingbusError:
            return False
        return True

    async def _receive_repair_report(self, caller: int, body: bytes) -> bytes:
        member = self._node.cluster.get(caller)
        if member is None or not self._node.leadership.is_ready:
            raise CallRefusedError(
                503,
                "this node is not the leader, or does not know the sender, so it cannot record "
                "the repair in the event journal",
            )
        text = f"{member.name} {body.decode(errors='replace')}"
        self._heard.append(JournalObservation(kind=KIND_DATA_REPAIR, subject=member.name, state="repaired", text=text))
        return b""
