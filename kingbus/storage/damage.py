"""The damage that readers have met in an open log, until it is repaired or purged."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kingbus.storage.errors import CorruptRecordError
from kingbus.storage.segment import Segment

REPAIR_SECONDS: Final = 60.0
"""How long a reader waits for the first attempt at a repair."""
MOVE_SECONDS: Final = 10.0
"""How long it waits if that has failed. Replicas that follow the cluster leave within this time."""


@dataclass(slots=True, eq=False, kw_only=True)
class Damage:
    """What is wrong with a segment. `text` is empty while it is only suspected."""

    segment: Segment
    text: str = ""
    obstacle: str = ""
    """Why the last repair failed."""


class Damages:
    """One record for each damaged segment among `segments`. Safe in any thread."""

    def __init__(self, segments: Callable[[], Sequence[Segment]]) -> None:
        self._segments = segments
        self._found: dict[Segment, Damage] = {}
        self.wake: Callable[[], None] | None = None
        """Set by whoever repairs the log; called for each new record."""
        self._failed_reads: dict[int | Segment, tuple[Path, int, str]] = {}

    def note(self, segment: Segment, error: CorruptRecordError | None = None) -> None:
        """Record an error or a suspicion, and tell the error's reader how long to wait."""
        new, wake = Damage(segment=segment), self.wake
        damage = self._found.setdefault(segment, new)
        if error is not None:
            damage.text = str(error)
            if wake is not None:
                error.wait_seconds = MOVE_SECONDS if damage.obstacle else REPAIR_SECONDS
        if damage is new and wake is not None:
            wake()

    def forget(self, segment: Segment) -> None:
        """Drop the record of a segment that is sound again, or no longer in the log."""
        self._found.pop(segment, None)
        self.allow_reads()

    def allow_reads(self) -> None:
        """Let `failing_fast` try everything again."""
        self._failed_reads = {}

    @contextmanager
    def failing_fast(self, read: int | Segment) -> Iterator[None]:
        """Remember if a costly read meets damage, and raise that at once until the next repair.

        `read` is its first entry, or the segment that it scans.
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

    def all(self) -> list[Damage]:
        """The records, oldest first."""
        for segment in list(self._found):
            if segment not in self._segments():
                self.forget(segment)
        return list(self._found.values())

    def __contains__(self, segment: Segment) -> bool:
        return segment in self._found

    def persist(self) -> bool:
        """Whether there is damage that a repair has failed to remove."""
        return any(each.text and each.obstacle for each in self.all())
