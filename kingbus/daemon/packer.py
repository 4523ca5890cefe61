"""Packs this node's closed segments in the background, once every member could read them.

Owns when that happens, and its pace. `storage.packing` does the work.
"""

import time
from typing import Final

import trio

from kingbus import log
from kingbus.beat import next_beat
from kingbus.daemon.cluster_view import ClusterView
from kingbus.state.command import PACKED_VERSION, head_bytes
from kingbus.storage.errors import StorageError
from kingbus.storage.log import LogStore
from kingbus.storage.packing import Packing
from kingbus.threads import Threads

_log = log.get_logger("daemon")

POLL_SECONDS: Final = 2.0
TURN_SECONDS: Final = 0.2
"""The longest time in the thread, for which a stop has to wait."""
REST_TIMES: Final = 3
"""A step is followed by a rest of this many times its processor time, in which commits have the
interpreter to themselves. That still packs several times as fast as small entries can be stored."""


class SegmentPacker:
    """Run `run` in the member's nursery."""

    def __init__(self, store: LogStore, view: ClusterView) -> None:
        self._packing = Packing(store, head_bytes)
        self._view = view
        self._runner = Threads(1)

    async def run(self) -> None:
        """Pack until cancelled."""
        try:
            while True:
                await trio.sleep_until(next_beat(POLL_SECONDS))
                while self._is_due() and await self._take_turn():
                    pass
        finally:
            with trio.CancelScope(shield=True):
                await self._runner(self._packing.discard)

    def _is_due(self) -> bool:
        """Until the last member is upgraded, this one may be downgraded with its directory."""
        view = self._view
        return (
            self._packing.has_work(view.applied())
            and view.knows_versions()
            and view.lowest_version() >= PACKED_VERSION
        )

    async def _take_turn(self) -> bool:
        try:
            return await self._runner(self._turn, self._view.applied())
        except StorageError as error:
            _log.warning("a segment was not packed", reason=error.explain())
            return False

    def _turn(self, applied: int) -> bool:
        end = time.monotonic() + TURN_SECONDS
        while time.monotonic() < end:
            began = time.thread_time()
            if not self._packing.step(applied):
                return False
            time.sleep(min(REST_TIMES * (time.thread_time() - began), TURN_SECONDS))
        return True
