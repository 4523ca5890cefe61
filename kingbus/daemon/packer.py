"""Packs this node's closed segments in the background, once every member could read them.

Owns when that happens. `storage.packing` does the work.
"""

import time
from typing import Final

import trio

from kingbus import log
from kingbus.beat import next_beat
from kingbus.daemon.cluster_view import ClusterView
from kingbus.relay.pacing import rest_seconds
from kingbus.state.command import PACKED_VERSION, head_bytes
from kingbus.storage.errors import StorageError
from kingbus.storage.log import LogStore
from kingbus.storage.packing import Packing
from kingbus.threads import Threads

_log = log.get_logger("daemon")

POLL_SECONDS: Final = 2.0
TURN_SECONDS: Final = 0.2
"""The longest time in the thread, for which a stop has to wait."""


class SegmentPacker:
    """Run `run` in the member's nursery."""

    def __init__(self, store: LogStore, view: ClusterView) -> None:
        self._packing = Packing(store, head_bytes)
        self._view = view
        self._runner = Threads(1)
        self._hurried = trio.Event()
        self._is_stuck = False
        self.is_catching_up = False
        """If so, the applied log cannot have the versions of members that joined later."""

    def will_free_space(self) -> bool:
        """Whether there is work that can go on."""
        return not self._is_stuck and self._is_due()

    def hurry(self) -> None:
        """Appends are waiting: pack what is due now, and without rests."""
        self._hurried.set()

    async def run(self) -> None:
        """Pack until cancelled."""
        try:
            while True:
                with trio.move_on_at(next_beat(POLL_SECONDS)):
                    await self._hurried.wait()
                while self._is_due() and await self._take_turn():
                    pass
                self._is_stuck = self._is_stuck and self._is_due()
                self._hurried = trio.Event()
        finally:
            self._is_stuck = True
            with trio.CancelScope(shield=True):
                await self._runner(self._packing.discard)

    def _is_due(self) -> bool:
        """Whether there is a segment to pack, and all members could read the packed form.

        Until the last member is upgraded, this one may be downgraded with its directory.
        """
        view = self._view
        return (
            self._packing.has_work(view.applied())
            and (view.knows_versions() or (self.is_catching_up and view.state().has_identity))
            and view.lowest_version() >= PACKED_VERSION
        )

    async def _take_turn(self) -> bool:
        try:
            applied = self._view.applied()
            has_more = await self._runner(self._turn, applied)
        except StorageError as error:
            _log.warning("a segment was not packed", reason=error.explain())
            return False
        self._is_stuck = not has_more and self._packing.has_work(applied)
        return has_more

    def _turn(self, applied: int) -> bool:
        end = time.monotonic() + TURN_SECONDS
        while time.monotonic() < end:
            began = time.thread_time()
            if not self._packing.step(applied):
                return False
            if not (self.is_catching_up and self._hurried.is_set()):
                time.sleep(rest_seconds(time.thread_time() - began))
        return True
