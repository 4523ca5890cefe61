"""A replica that the shared sender can serve."""

from collections.abc import Callable

import trio

from kingbus.relay.replicas.dump.request import DumpRequest
from tests.support.relay_node import Replica


class Together(Replica):
    """A replica whose socket takes at once as many bytes as `room` says, and the rest later."""

    can_send_nowait = True

    def __init__(self, request: DumpRequest, room: Callable[[], int] = lambda: 1 << 30) -> None:
        super().__init__(request)
        self.at_once = 0
        """How many buffers were offered by the shared sender."""
        self.drained = trio.Event()
        self.drained.set()
        self.room = room
        self._rest = b""

    def send_nowait(self, buffer: bytes | bytearray | memoryview) -> bool:
        assert not self._rest, "the rest comes first"
        self.at_once += 1
        taken = min(self.room(), len(buffer))
        self.raw += buffer[:taken]
        self.sent_at.append(trio.current_time())
        self._rest = bytes(buffer[taken:])
        return not self._rest

    async def send_remaining_bytes(self) -> None:
        with trio.CancelScope(shield=True):
            await self.drained.wait()
        self.raw += self._rest
        self._rest = b""

    async def send(self, buffers: bytes | bytearray | memoryview) -> None:
        assert not self._rest, "the rest comes first"
        await super().send(buffers)
