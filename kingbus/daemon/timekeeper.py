"""Keeps a node's proven time: collects the other clocks, and carries the time over a restart.

`relay/state/proven_time.py` has the rules. Only the leader asks for confirmation, because only it hears the source, and
only it deletes anything.
"""

import math
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Final

import trio

from kingbus.base import log
from kingbus.base.tasks import next_aligned_wakeup_time
from kingbus.cluster.node.clocks import find_clock_correction, list_clock_differences
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.cluster.storage.directory import DataDirectory
from kingbus.cluster.storage.errors import StorageError
from kingbus.cluster.storage.layout import PROVEN_TIME_FILE
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.state.proven_time import RESTART_SECONDS_MAX, ProvenClock, find_witnessed_time

_log = log.get_logger("daemon")

CLOCK_POLL_SECONDS: Final = 5.0
SAVE_INTERVAL_SECONDS: Final = 60.0
"""A restart loses at most this much of the proven time. It must stay well below `RESTART_SECONDS_MAX`."""


@dataclass(eq=False, repr=False, kw_only=True)
class Timekeeper:
    """Supplies the proven time of a node. Call `load` first, and keep `run` running.

    `sources` returns the present Unix time of each connected source, and `clock` that of this node.
    """

    node: RaftDriver
    relays: RelayStateMachine
    directory: DataDirectory
    runner: ThreadRunner
    sources: Callable[[], Iterable[float]]
    clock: Callable[[], float] = time.time
    proven: ProvenClock = field(default_factory=ProvenClock)

    def __post_init__(self) -> None:
        self._has_gap = False
        self._saved_at = -math.inf

    def now(self) -> float:
        """Return the proven Unix time, or 0 while the node has neither a saved time nor a binlog file."""
        return self.proven.now(self.clock(), trio.current_time())

    async def load(self) -> None:
        """Go on from the saved time or, without one, from the log's."""
        saved, arrival = await self.runner(self._read), self._find_last_arrival()
        if not saved or saved < arrival <= saved + SAVE_INTERVAL_SECONDS + CLOCK_POLL_SECONDS:
            saved = arrival
        self._resume(saved)

    async def run(self) -> None:
        while True:
            await self.step()
            await trio.sleep_until(next_aligned_wakeup_time(CLOCK_POLL_SECONDS))

    async def step(self) -> None:
        """Compare the clocks, and save the proven time if that is due."""
        if not self.proven.is_known:
            self._resume(self._find_last_arrival())
        if not self.proven.is_known:
            return
        clock, steady, differences = self.clock(), trio.current_time(), list_clock_differences(self.node)
        # The first time that this node knew may have come from its own wrong clock, by way of the log.
        self.proven.limit(clock + find_clock_correction(differences), steady)
        self.proven.confirm(self._find_witnessed_time(clock, differences), clock, steady)
        self._log_change_of_gap()
        if trio.current_time() >= self._saved_at + SAVE_INTERVAL_SECONDS:
            self._saved_at = trio.current_time()
            await self._save()

    def _find_last_arrival(self) -> int:
        """Return when the log's last event arrived, or 0. Files that 0.1.0 received have only their events' times."""
        newest = (row for each in self.relays.channels.values() for row in each.state.files[-1:])
        return max((row.last_received or row.last_time for row in newest), default=0)

    def _resume(self, last_known: int) -> None:
        if last_known:
            self.proven.resume(last_known, self.clock(), trio.current_time())

    def _find_witnessed_time(self, clock: float, differences: Iterable[float]) -> float | None:
        if not self.node.leadership.is_ready:
            return None
        return find_witnessed_time(
            clock,
            voters=[clock + each for each in differences],
            voter_count=len(self.node.cluster.voters),
            source=max(self.sources(), default=None),
        )

    def _log_change_of_gap(self) -> None:
        gap = self.clock() - self.now()
        has_gap = gap > RESTART_SECONDS_MAX
        if has_gap and not self._has_gap:
            _log.info(
                "this node was off, or its clock has jumped forward. So that nothing is purged too early, the skipped "
                "time does not count towards the age of binlog files until this node has been the leader for an hour, "
                "and the clocks of the other voters or the source have confirmed the time",
                seconds=round(gap),
            )
        elif self._has_gap and not has_gap:
            _log.info("the age of binlog files is measured by this node's clock again")
        self._has_gap = has_gap

    def _read(self) -> int:
        path = self.directory.path / PROVEN_TIME_FILE
        try:
            saved = int(path.read_bytes())
            return saved if 0 < saved < 1 << 40 else 0
        except FileNotFoundError:
            return 0
        except (OSError, ValueError) as error:
            _log.warning("the saved time cannot be read and will be replaced", file=str(path), reason=str(error))
            return 0

    async def _save(self) -> None:
        try:
            await self.runner(self.directory.write_file, PROVEN_TIME_FILE, b"%d\n" % self.now())
        except StorageError as error:
            _log.debug("the proven time could not be saved", reason=str(error))
