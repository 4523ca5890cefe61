"""Decides when to rewrite completed segment files of the Raft log in a packed format.
`cluster.storage.packing` does the rewriting.

Packing runs in the background.
"""

import time
from typing import Final

import trio

from kingbus.base import log
from kingbus.base.tasks import next_aligned_wakeup_time
from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.storage.errors import StorageError
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.cluster.storage.packing import SegmentPacker
from kingbus.daemon.cluster_view import ClusterView
from kingbus.relay.log.pacing import compute_background_pause_seconds
from kingbus.relay.state.command import head_bytes

_log = log.get_logger("daemon")

PACKING_POLL_SECONDS: Final = 2.0
PACKING_ROUND_SECONDS_MAX: Final = 0.2
"""The longest time for which the worker thread packs log files without returning. A shutdown of the node waits at most
this long for the thread.
"""


class PackingTask:
    """Rewrites closed segment files of the Raft log in packed form in the background.

    Start `run` in the member's nursery.
    """

    def __init__(self, store: RaftLogStore, view: ClusterView) -> None:
        self._packing = SegmentPacker(store, head_bytes)
        self._view = view
        self._runner = BlockingCallRunner(1)
        self._hurried = trio.Event()
        self._is_stuck = False
        self.is_catching_up = False
        """Whether this member is catching up with the leader."""

    def will_packing_free_space(self) -> bool:
        """Return whether waiting will free disk space, because a completed log file is ready to be packed and packing
        is not stuck.
        """
        return not self._is_stuck and self._is_due()

    def request_urgent_packing(self) -> None:
        """Start packing log files immediately, because new Raft entries are waiting for disk space. During a catch-up,
        the usual throttling pauses are skipped too.
        """
        self._hurried.set()

    async def run(self) -> None:
        """Pack each completed segment file of the Raft log as soon as it is eligible, to save disk space. Runs until
        cancelled.
        """
        try:
            while True:
                with trio.move_on_at(next_aligned_wakeup_time(PACKING_POLL_SECONDS)):
                    await self._hurried.wait()
                while self._is_due() and await self._pack_segments_in_thread():
                    pass
                self._is_stuck = self._is_stuck and self._is_due()
                self._hurried = trio.Event()
        finally:
            self._is_stuck = True
            with trio.CancelScope(shield=True):
                await self._runner(self._packing.abort_packing)

    def _is_due(self) -> bool:
        """Return whether a completed log file is ready to be packed."""
        return self._packing.has_segment_to_pack(self._view.applied())

    async def _pack_segments_in_thread(self) -> bool:
        try:
            applied = self._view.applied()
            has_more = await self._runner(self._run_packing_round, applied)
        except StorageError as error:
            _log.warning("a segment file of the Raft log could not be packed", reason=error.explain())
            return False
        self._is_stuck = not has_more and self._packing.has_segment_to_pack(applied)
        return has_more

    def _run_packing_round(self, applied: int) -> bool:
        end = time.monotonic() + PACKING_ROUND_SECONDS_MAX
        while time.monotonic() < end:
            began = time.thread_time()
            if not self._packing.step(applied):
                return False
            if not (self.is_catching_up and self._hurried.is_set()):
                time.sleep(compute_background_pause_seconds(time.thread_time() - began))
        return True
