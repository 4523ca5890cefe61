"""Saves the list of known replicas and the binlog files that they still need to a file, so that those binlog files are
not purged after all members restart.

The file is optional: newer information from other members overrides it, and a node can start without it.
"""

import json
import time
from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass, field, replace
from typing import Final

import trio

from kingbus.base import log
from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.storage.directory import DataDirectory
from kingbus.cluster.storage.errors import StorageError
from kingbus.cluster.storage.layout import REPLICA_POSITIONS_FILE
from kingbus.relay.retention.purger import REPLICA_POSITION_POLL_SECONDS
from kingbus.relay.retention.replica_needs import (
    decode_retention_needs,
    encode_retention_needs,
    is_forgotten_or_refused,
)
from kingbus.relay.retention.replica_tracker import IDLE_MEMBER_POLL_SECONDS
from kingbus.relay.state.proven_time import RESTART_SECONDS_MAX
from kingbus.relay.state.retention import OldestBinlogNeededByReplica

_log = log.get_logger("daemon")

LAST_SEEN_PRECISION_SECONDS: Final = 60
"""The precision with which each replica's last-seen time is saved to disk. While replicas are connected, the file is
therefore rewritten only once in this period.
"""
REPLICAS_PER_CHECK_INTERVAL: Final = 100
"""The list of known replicas is checked for changes less often as it grows: the pause gets one interval longer for each
this many replicas. A thousand replicas thus cost no more CPU time than a hundred.
"""
LOADED_LAST_SEEN_AGE_SECONDS_MIN: Final = 2 * IDLE_MEMBER_POLL_SECONDS + 1
"""A replica that is loaded from disk after a restart counts as last seen at least this long ago. It is thus never
mistaken for a connected replica, however quick the restart was.
"""


@dataclass(eq=False, repr=False)
class KnownReplicasFile:
    """Saves the list of known replicas and their binlog positions to a file, and loads the list after a restart.

    The caller must run `run` as a background task. `clock` returns the wall-clock time.

    A replica is waited for during `wait_seconds`. One that is older at a start by `clock` than by `proven_time` is
    *doubtful*, and its files are kept by the proven time. The list that members exchange has only its age by `clock`,
    because the other age would override what the others have seen while this node was off.
    """

    directory: DataDirectory
    _: KW_ONLY
    cluster_id: int
    runner: BlockingCallRunner
    wait_seconds: float
    proven_time: Callable[[], float]
    clock: Callable[[], float] = time.time
    _doubtful: list[tuple[OldestBinlogNeededByReplica, float]] = field(default_factory=list, init=False)
    """Each doubtful replica as it was loaded, with the Unix time at which it was last seen."""
    _written: list[tuple[OldestBinlogNeededByReplica, float]] = field(default_factory=list, init=False)
    _saving: trio.Lock = field(default_factory=trio.Lock, init=False)

    async def load(self) -> list[OldestBinlogNeededByReplica]:
        """Load the known replicas. The time since the file was written is added to each one's last-seen age."""
        # A thread cannot ask for the proven time, which needs trio's clock.
        return await self.runner(self._read, self.proven_time())

    def _read(self, proven: float) -> list[OldestBinlogNeededByReplica]:
        path = self.directory.path / REPLICA_POSITIONS_FILE
        try:
            stored = json.loads(path.read_bytes())
            if stored["cluster_id"] != self.cluster_id:
                # Ignore a file that was written by another cluster, because the replica positions in it are indexes
                # into that cluster's Raft log.
                return []
            saved_at = float(stored["time"])
            needs = decode_retention_needs(stored["replicas"])
        except FileNotFoundError:
            return []
        except (OSError, ValueError, TypeError, KeyError) as error:
            _log.warning(
                "the file of known replicas cannot be read and will be replaced", file=str(path), reason=str(error)
            )
            return []
        loaded, passed = [], self.clock() - saved_at
        for each in needs:
            # An overdue replica was saved as doubtful, so its age holds the error of a clock that may be right again.
            was_doubtful = each.seen_seconds_ago > self.wait_seconds
            need = _copy_with_older_last_seen(each, passed if was_doubtful else max(0.0, passed))
            seen_at = saved_at - each.seen_seconds_ago
            is_overdue = need.seen_seconds_ago > self.wait_seconds
            if not is_overdue:
                loaded.append(need)
            # A sighting that is far ahead of the proven time would hold files for too long.
            is_aged = -RESTART_SECONDS_MAX <= proven - seen_at < need.seen_seconds_ago - RESTART_SECONDS_MAX
            if (is_overdue or is_aged) and not is_forgotten_or_refused(each):
                self._doubtful.append((need, seen_at))
        return loaded

    def list_doubtful_needs(self) -> list[OldestBinlogNeededByReplica]:
        """List the doubtful replicas, with their ages by the proven time."""
        now = self.proven_time()
        return [
            replace(need, seen_seconds_ago=max(now - seen_at, LOADED_LAST_SEEN_AGE_SECONDS_MIN))
            for need, seen_at in self._doubtful
        ]

    async def run(self, table: Callable[[], Sequence[OldestBinlogNeededByReplica]]) -> None:
        """Periodically save the known replicas and their binlog positions, which the callback `table` returns, to disk
        if they have changed. Runs until cancelled.
        """
        while True:
            await trio.sleep(REPLICA_POSITION_POLL_SECONDS * (1 + len(self._written) // REPLICAS_PER_CHECK_INTERVAL))
            await self.save_if_changed(table())

    async def save_if_changed(self, needs: Sequence[OldestBinlogNeededByReplica]) -> None:
        """Save the known replicas and their binlog positions (`needs`) to disk, unless they are unchanged since the
        last save. A write error is only logged.
        """
        async with self._saving:
            await self._save_if_changed(needs)

    async def _save_if_changed(self, needs: Sequence[OldestBinlogNeededByReplica]) -> None:
        now = self.clock()
        if self._doubtful:
            known, oldest = {_key(each): each for each in needs}, self.proven_time() - self.wait_seconds
            self._doubtful = [
                (each, at) for each, at in self._doubtful if at >= oldest and not _is_news(known.get(_key(each)), each)
            ]
            known |= {_key(each): replace(each, seen_seconds_ago=now - at) for each, at in self._doubtful}
            needs = list(known.values())
        content = [
            (replace(each, seen_seconds_ago=0), (now - each.seen_seconds_ago) // LAST_SEEN_PRECISION_SECONDS)
            for each in needs
        ]
        if content == self._written:
            return
        stored = {"cluster_id": self.cluster_id, "time": now, "replicas": encode_retention_needs(needs)}
        try:
            await self.runner(self.directory.write_file, REPLICA_POSITIONS_FILE, json.dumps(stored).encode())
        except StorageError as error:
            _log.debug("the list of known replicas could not be saved to disk", reason=str(error))
        else:
            self._written = content


def _key(need: OldestBinlogNeededByReplica) -> tuple[str, int]:
    return need.replica, need.channel


def _is_news(listed: OldestBinlogNeededByReplica | None, loaded: OldestBinlogNeededByReplica) -> bool:
    """Return whether the list has another record than the loaded one, whose age can only have grown."""
    if listed is None:
        return False
    return is_forgotten_or_refused(listed) or listed.seen_seconds_ago < loaded.seen_seconds_ago


def _copy_with_older_last_seen(need: OldestBinlogNeededByReplica, seconds: float) -> OldestBinlogNeededByReplica:
    age = need.seen_seconds_ago + seconds
    # The record of a forgotten or refused replica keeps its exact age. Raising the age could make an older record of
    # the same replica, held by another member, look newer.
    return replace(
        need, seen_seconds_ago=age if is_forgotten_or_refused(need) else max(age, LOADED_LAST_SEEN_AGE_SECONDS_MIN)
    )
