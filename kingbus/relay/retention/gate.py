"""The point at which a channel's receiver waits for readers of the log."""

import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

import trio

from kingbus.base.problems import Effect, Problem, ProblemCode
from kingbus.relay.retention.readers import ARCHIVER_LABEL, SourcePace

EXPIRY_MARGIN_SECONDS: Final = 3600.0
"""The receiver stops waiting this long before the source may expire the file that it pulls, or halfway there if the
source keeps its files for less than twice this time.
"""
PAUSE_SECONDS_MAX: Final = 3600
"""How long the source is asked to keep a dump that is not read."""
ARCHIVE_PAUSE_SECONDS_MAX: Final = 2_000_000
"""The same for a receiver that may wait for the archive. Its milliseconds must fit into 31 bits."""
UNANSWERED_POLL_SECONDS: Final = 4.0
DRAIN_BYTES: Final = 16 << 20
"""More than the sockets between a source and the relay hold."""
REPORT_SECONDS: Final = 10.0
"""How long after a pause the status still names its cause, so that it does not flicker."""
FAR_BEHIND_SECONDS: Final = 30.0
"""The lag beyond which a wait for the archive degrades the status."""
_LABELS_MAX: Final = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class PullFacts:
    """What decides whether a receiver may pause."""

    is_awaited: bool = False
    """Whether a commit or a promotion may be waiting for the relay."""
    has_semi_sync: bool = False
    """Whether the relay acknowledges, so that commits may wait again once it has caught up."""
    lag_seconds: float | None = None
    """None while nothing is pulled."""
    source_keeps_seconds: int = 0
    """0 for ever or unknown, and negative if the source keeps no closed file."""
    is_retention_hidden: bool = False
    """Whether the source may drop a file at any time, as a relay or a provider does that tells no retention."""

    @property
    def may_pause(self) -> bool:
        if self.is_awaited:
            return False
        keeps = self.source_keeps_seconds
        if self.lag_seconds is None or not keeps:
            return True
        return self.lag_seconds < keeps - min(EXPIRY_MARGIN_SECONDS, keeps / 2)


class ReceiverGate:
    """Holds a receiver's batches back while the relay waits for a reader.

    The receiver asks `admits` before each batch. That calls `review`, in which `Backpressure` looks at the receivers'
    `facts` and opens or closes their gates.
    """

    def __init__(self, review: Callable[[], None] = lambda: None, *, has_archive: bool = False) -> None:
        self.review = review
        self._has_archive = has_archive
        self.facts: Callable[[], PullFacts] = PullFacts
        self.waits_for: Sequence[str] = ()
        """The labels of the readers for which the gate is closed."""
        self._postponed_for: Sequence[str] = ()
        self._archive_fault = ""
        self._polled_at = math.inf
        self._paused_since: float | None = None
        self._last_pause: tuple[float, Sequence[str]] = -math.inf, ()
        self._bytes_to_drain = 0
        self._has_missed_poll = False
        self.may_dump_be_dead = False
        """Whether the source is back after it has been away. A receiver that reads nothing cannot see its dump end."""

    def set(self, waits_for: Sequence[str], *, postponed_for: Sequence[str], archive_fault: str) -> None:
        """Name the readers for which the gate is closed, and those for which files are kept in a full reserve.

        `archive_fault` says why the awaited archive takes no files, or is empty.
        """
        self.waits_for, self._postponed_for, self._archive_fault = waits_for, postponed_for, archive_fault
        if not waits_for and not postponed_for:
            self._paused_since = None

    @property
    def is_purge_postponed(self) -> bool:
        """Whether files are kept for a reader, so that a full reserve is no error."""
        return bool(self._postponed_for)

    def choose_longest_pause(self, source_keeps_seconds: int) -> int:
        """Return how many seconds a dump must outlast unread. No wait lasts longer than the source keeps its files."""
        if not self._has_archive:
            return PAUSE_SECONDS_MAX
        return max(PAUSE_SECONDS_MAX, min(source_keeps_seconds or ARCHIVE_PAUSE_SECONDS_MAX, ARCHIVE_PAUSE_SECONDS_MAX))

    def admits(self, size: int) -> bool:
        """Return whether a batch of `size` bytes may be proposed now."""
        self.review()
        if not self.waits_for:
            self._bytes_to_drain = 0
            return True
        now = trio.current_time()
        if now - self._polled_at > UNANSWERED_POLL_SECONDS:
            # The source may have died. Only reading on shows that, and saves what it has sent.
            self._bytes_to_drain, self._polled_at = DRAIN_BYTES, math.inf
        if self._bytes_to_drain > 0:
            self._bytes_to_drain -= size
            return True
        self.note_pause()
        return False

    def note_pause(self) -> None:
        """Record that a batch waits, at the closed gate or for a postponed purge."""
        self._last_pause = trio.current_time(), self.waits_for or self._postponed_for
        if self._paused_since is None:
            self._paused_since = trio.current_time()

    def end_pause(self) -> None:
        self._paused_since, self.may_dump_be_dead = None, False

    def forget_reader(self, label: str) -> None:
        """Stop naming a reader that has been given up."""
        paused_at, labels = self._last_pause
        self._last_pause = paused_at, [each for each in labels if each != label]

    def note_poll(self) -> None:
        """Record that the source has answered a poll, which it gets every second while the gate is closed."""
        self._polled_at, self._bytes_to_drain = trio.current_time(), 0
        self.may_dump_be_dead |= self._has_missed_poll
        self._has_missed_poll = False

    def note_missed_poll(self) -> None:
        self._has_missed_poll = True

    def end_session(self) -> None:
        self._polled_at, self._bytes_to_drain, self._has_missed_poll = math.inf, 0, False
        self.end_pause()

    def pace(self) -> SourcePace:
        since = self._paused_since
        return SourcePace(
            lag_seconds=self.facts().lag_seconds,
            paused_seconds=0.0 if since is None else trio.current_time() - since,
        )

    def problems(self, address: str) -> Iterator[Problem]:
        """Yield the problems that say why the relay pulls slowly from `address`, if it does."""
        paused_at, labels = self._last_pause
        if not labels or trio.current_time() - paused_at > REPORT_SECONDS:
            return
        if ARCHIVER_LABEL in labels and self._archive_fault:
            yield _build_archive_outage_problem(address, self._archive_fault)
            return
        if ARCHIVER_LABEL in labels and (self.facts().lag_seconds or 0.0) > FAR_BEHIND_SECONDS:
            yield Problem(
                code=ProblemCode.PULL_HELD,
                subject=address,
                text=f"the relay is more than {FAR_BEHIND_SECONDS:.0f} s behind {address} and waits for the archive, "
                "so neither the relay nor its replicas have the newest transactions",
            )
        names = ", ".join(labels[:_LABELS_MAX])
        if len(labels) > _LABELS_MAX:
            names += f" and {len(labels) - _LABELS_MAX} more"
        yield Problem(
            code=ProblemCode.PULL_SLOWED,
            subject=address,
            text=f"the relay pulls more slowly from {address} and waits for {names}, because "
            "the reserve is full of files that are still being read",
        )


def _build_archive_outage_problem(address: str, fault: str) -> Problem:
    action = "make the archive writable, or raise reserve-data-size on every member"
    return Problem(
        code=ProblemCode.PULL_HELD,
        subject=address,
        text=f"the relay has stopped pulling from {address} and waits for the archive, so readers get nothing new. "
        f"The reserve is full of files that are not archived: {fault}",
        cause=fault,
        action=action,
        advice="make the archive writable: the relay then goes on by itself. A failover would now lose what the relay "
        "lacks, and the source cannot purge those files, so watch its disk. If readers cannot wait, raise "
        "reserve-data-size in every member's file, and restart one member at a time. Without the disk space for that, "
        "remove the section `archive` in the same way, which leaves a gap in the archive",
        effect=Effect.NONE,
    )
