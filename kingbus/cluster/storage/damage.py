"""Tracks the Raft log segment files in which a running node has found corruption, until the files are repaired or
purged.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kingbus.cluster.storage.errors import CorruptRecordError
from kingbus.cluster.storage.segment import Segment

READ_WAIT_FOR_REPAIR_SECONDS: Final = 60.0
"""How many seconds a read that hits a corrupt Raft log segment file keeps retrying, while the node makes its first
attempt to repair the file from another node.
"""
WAIT_AFTER_FAILED_REPAIR_SECONDS: Final = 10.0
"""How long a reader of a damaged Raft log segment keeps waiting after an attempt to repair the segment has failed. This
is enough time for replicas that can switch nodes to move to another node.
"""


@dataclass(slots=True, eq=False, kw_only=True)
class SegmentDamage:
    """The corruption found in one Raft log segment file. `text` is the error message, and is empty as long as
    corruption is only suspected.
    """

    segment: Segment
    text: str = ""
    repair_failure_reason: str = ""
    """The reason why the last attempt to repair this segment file failed, or an empty string."""


class DamagedSegmentTracker:
    """Remembers which of the Raft log's segment files are corrupt, so that they can be repaired.
    `segments` returns the log's current files. This class is thread-safe.
    """

    def __init__(self, segments: Callable[[], Sequence[Segment]]) -> None:
        self._segments = segments
        self._found: dict[Segment, SegmentDamage] = {}
        self.wake: Callable[[], None] | None = None
        """The callback that wakes the background repair task when a Raft log segment file is first found to be corrupt;
        None if no repair task runs.
        """
        self._failed_reads: dict[int | Segment, tuple[Path, int, str]] = {}

    def record_damage(self, segment: Segment, error: CorruptRecordError | None = None) -> None:
        """Record that a Raft log segment file is corrupt or, without `error`, that the file should be checked. The
        background repair task is woken for a newly recorded file.

        If that task runs, `error.repair_wait_seconds` is set to tell the reader how long to keep retrying.
        """
        new, wake = SegmentDamage(segment=segment), self.wake
        damage = self._found.setdefault(segment, new)
        if error is not None:
            damage.text = str(error)
            if wake is not None:
                error.repair_wait_seconds = (
                    WAIT_AFTER_FAILED_REPAIR_SECONDS if damage.repair_failure_reason else READ_WAIT_FOR_REPAIR_SECONDS
                )
        if damage is new and wake is not None:
            wake()

    def clear_segment_damage(self, segment: Segment) -> None:
        """Stop tracking a Raft log segment file as corrupt, because the file was repaired or purged."""
        self._found.pop(segment, None)
        self.clear_failed_reads()

    def clear_failed_reads(self) -> None:
        """Forget which reads of the Raft log have failed on corrupt data, so that `fail_fast_if_damaged` lets those
        reads go to the disk again.
        """
        self._failed_reads = {}

    @contextmanager
    def fail_fast_if_damaged(self, read: int | Segment) -> Iterator[None]:
        """Wrap an expensive read of the Raft log. If the same read has already hit corruption that is not repaired yet,
        raise that CorruptRecordError again without reading.

        `read` identifies the read by its first entry's index, or by the segment file that is scanned.
        """
        failed = self._failed_reads
        if read in failed:
            raise CorruptRecordError(*failed[read])
        try:
            yield
        except CorruptRecordError as error:
            if self.wake is not None:
                failed[read] = error.path, error.offset, error.what
            raise

    def all(self) -> list[SegmentDamage]:
        """List the known corruption of each segment file that is still part of the Raft log, in the order
        of discovery.
        """
        for segment in list(self._found):
            if segment not in self._segments():
                self.clear_segment_damage(segment)
        return list(self._found.values())

    def __contains__(self, segment: Segment) -> bool:
        return segment in self._found

    def has_unrepairable_damage(self) -> bool:
        """Return whether the Raft log has a damaged segment file that an attempted repair has failed to mend."""
        return any(each.text and each.repair_failure_reason for each in self.all())
