"""Lets the guard track whether the source may have confirmed commits that the relay never received. Only
`SemiSyncEvidenceFile` does I/O.

While the relay is down, an operator may run `kingbus source semi-sync off` to unblock the source. The relay cannot be
notified, and later still believes that it has every confirmed commit. If the source then dies, a failover would lose
all commits made since. The guard therefore watches the source itself, and reports its observations to the relay before
it promotes a server.

`kingbus source semi-sync off` announces itself at the source for `GUARD_WARNING_SECONDS` before it changes anything. So
the guard either sees the announcement, or has had no answer for that long. A guard that has seen it stops all guards.
One that has missed some time holds back only itself, because another guard may have watched then.

A shutdown of the source confirms the commits that wait for the relay, and from outside it looks like a crash. So after
an outage that the relay has not checked, a guard replaces only a source that was lost before and has stayed away.
Whatever else holds the commits up, the guard sees them wait, and doubts a source that then goes away.

All times are Unix times. A guard can stall between a question and its use of the answer, so an answer vouches only for
the time before `asked_at`, and is assumed to have come as late as `now`.

The observations are shared between the guard's threads. Any sign that the source committed without semi-sync is saved
in a file, so that it survives a restart of the guard.
"""

import json
import math
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from enum import Enum, auto
from pathlib import Path
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.base.files import replace_file_atomically
from kingbus.failover.channel.locks import GUARD_WARNING_SECONDS
from kingbus.mysql.servers.facts import DatabaseServerFacts

SEMI_SYNC_SEEN_OFF_REASON: Final = "a guard has seen semi-sync switched off while the relay did not pull"
SOURCE_NOT_MONITORED_REASON: Final = (
    "the relay was down and this guard could not watch the source, so semi-sync may have been off"
)
SOURCE_NEVER_SEEN_REASON: Final = (
    "the relay was down and has not caught up with the source since, and this guard has no record "
    "of that time, in which semi-sync may have been off"
)
SOURCE_RAN_IN_OUTAGE_REASON: Final = (
    "the relay was down and has not caught up with the source since, and a shutdown of the source "
    "confirms the commits that wait for the relay"
)
SOURCE_LEFT_WAITING_REASON: Final = (
    "the source went away while its commits waited for the relay, and a shutdown confirms such commits"
)
STUCK_SECONDS: Final = 3.0
"""For how long commits must have waited. An election holds them for less, so the source may die with the leader."""
_AGEING_SECONDS: Final = GUARD_WARNING_SECONDS / 2


class CommitSafety(Enum):
    """What a guard knows about the commits that the source confirmed while the relay was down."""

    SAFE = auto()
    DOUBTED = auto()
    """The guard saw semi-sync off, the announcement, or the source go away from waiting commits. The relay is told."""
    UNKNOWN = auto()
    """The guard cannot rule out an exit or a shutdown during the outage. It holds back, but stops no other guard."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SemiSyncEvidence:
    """The guard's observations of whether semi-sync was active at the source server with the address `source`.

    Up to the time `safe_until`, every commit that the source confirmed also reached the relay; 0 means that nothing is
    known yet. `started` is the source's start time as of `safe_until`. `seen` is the reason to believe that semi-sync
    has been off since, or "". `was_lost` says that the relay lost the source while its commits were safe, and that the
    source has not been seen writable since. `checked_at` is when a leader last knew of no unchecked outage.
    Since `waits_since`, commits have waited while `wait_mark`, the source's start time and count of acknowledgements,
    stayed the same. `is_stuck` says that this has lasted, and `has_left` that the source then went away.
    The field names are the keys of a JSON file.
    """

    source: str = ""
    safe_until: float = 0.0
    started: int = 0
    seen: str = ""
    was_lost: bool = False
    checked_at: float = 0.0
    waits_since: float = 0.0
    wait_mark: Sequence[int] = ()
    is_stuck: bool = False
    has_left: bool = False

    def updated_with_poll_result(
        self, facts: DatabaseServerFacts, now: float, *, asked_at: float, has_notice: bool
    ) -> SemiSyncEvidence:
        """Add a poll of the source. `has_notice` means that `kingbus source semi-sync off` is running there."""
        was_lost = self.was_lost and not facts.is_writable
        holds = facts.semi_sync is not None and facts.semi_sync.makes_commits_wait_for_ack
        if has_notice or (facts.is_writable and not holds):
            return replace(self, seen=SEMI_SYNC_SEEN_OFF_REASON, was_lost=was_lost)
        # While the relay is down, semi-sync that was switched off comes back only through a restart of the source. So
        # if semi-sync is on and the source has not restarted, it was on all the time since the last poll.
        is_same_run = bool(self.started) and facts.started == self.started
        if (holds and is_same_run) or self._was_source_watched_continuously(now):
            return replace(self._extended(asked_at, now), started=facts.started, was_lost=was_lost)
        return replace(self, was_lost=was_lost)

    def updated_with_waits(self, facts: DatabaseServerFacts, now: float, *, is_heard: bool) -> SemiSyncEvidence:
        """Add what a poll shows of waiting commits. While the relay pulls (`is_heard`), it notices them itself."""
        state = facts.semi_sync
        mark = (facts.started, state.acknowledged if state else 0)
        may_wait = facts.is_writable and not is_heard
        if may_wait and mark == tuple(self.wait_mark):
            has_lasted = bool(state and state.waiting) and now - self.waits_since >= STUCK_SECONDS
            return replace(self, is_stuck=self.is_stuck or has_lasted)
        has_left = self.has_left or (self.is_stuck and facts.started != self.wait_mark[0])
        known = replace(self._without_waits(), has_left=has_left)
        return replace(known, waits_since=now, wait_mark=mark) if may_wait and state and state.waiting else known

    def updated_with_absence(self) -> SemiSyncEvidence:
        """Add that neither the relay nor this guard reaches it."""
        return replace(self._without_waits(), has_left=self.has_left or self.is_stuck)

    def updated_with_refused_connection(self, now: float, *, asked_at: float) -> SemiSyncEvidence:
        """Add a refused TCP connection. A server that is down confirms no commits, but that closes no earlier gap."""
        return self._extended(asked_at, now) if self._was_source_watched_continuously(now) else self

    def updated_with_safe_view(self, now: float, *, asked_at: float) -> SemiSyncEvidence:
        """Add an answer of the leader for which `assess` has said SAFE.

        The relay was up, so `kingbus source semi-sync off` would have told it directly.
        """
        return self if self.seen else self._extended(asked_at, now)

    def updated_with_checked_view(self, *, asked_at: float) -> SemiSyncEvidence:
        """Add an answer of a leader that knows of no unchecked outage."""
        return replace(self, checked_at=asked_at)

    def updated_with_reach(self, reach: str) -> SemiSyncEvidence:
        """Add the leader's contact with the source, from an answer for which `assess` has said SAFE."""
        return self if reach == "unknown" else replace(self, was_lost=reach == "lost")

    def assess(
        self, now: float, seconds_since_outage: float | None, *, is_checked: bool = False
    ) -> tuple[CommitSafety, str]:
        """Return whether the relay's record of safe commits can be trusted, and if not, why.

        `is_checked` says that the relay has checked that record at the source since its outage.
        """
        if self.seen:
            return CommitSafety.DOUBTED, self.seen
        # A time in the future shows that the clock was set back, and proves nothing.
        has_record = 0 < self.safe_until <= now + GUARD_WARNING_SECONDS
        outage_end = now - (seconds_since_outage or 0)
        usual = (CommitSafety.DOUBTED, SOURCE_LEFT_WAITING_REASON) if self.has_left else (CommitSafety.SAFE, "")
        if is_checked:
            return usual
        if has_record and outage_end <= self.safe_until + GUARD_WARNING_SECONDS:
            # A new leader may not have been told that its predecessor checked the outage.
            if self.was_lost or outage_end < self.checked_at <= now or seconds_since_outage is None:
                return usual
            return CommitSafety.UNKNOWN, SOURCE_RAN_IN_OUTAGE_REASON
        if has_record and seconds_since_outage is not None:
            return CommitSafety.UNKNOWN, SOURCE_NOT_MONITORED_REASON
        return CommitSafety.UNKNOWN, SOURCE_NEVER_SEEN_REASON

    def reset_as_safe(self, asked_at: float) -> SemiSyncEvidence:
        """Forget what was seen, once the relay's own record covers the time up to `asked_at`."""
        return replace(self, safe_until=asked_at, seen="", has_left=False)

    def is_current(self, now: float) -> bool:
        """Tell whether the record alone rules the emergency exit and a confirming shutdown out, up to `now`."""
        return not (self.seen or self.is_stuck or self.has_left) and self._was_source_watched_continuously(now)

    def count_unwatched_seconds(self, now: float) -> int:
        """Return the age of the record, or 0 if there is none."""
        return math.ceil(now - self.safe_until) if 0 < self.safe_until < now else 0

    def is_about_to_lapse(self, now: float) -> bool:
        """Tell whether the record gets a gap unless the source or the leader answers soon."""
        return self._was_source_watched_continuously(now) and now - self.safe_until > _AGEING_SECONDS

    def must_be_saved_to_disk(self, now: float) -> bool:
        """Return whether the guard saw semi-sync switched off at the source, or could not watch the source for too
        long. The guard must then save this record to disk, because a later failover might lose commits.
        """
        has_gap = bool(self.safe_until) and not self._was_source_watched_continuously(now)
        return bool(self.seen) or self.is_stuck or self.has_left or has_gap

    def _without_waits(self) -> SemiSyncEvidence:
        return replace(self, waits_since=0.0, wait_mark=(), is_stuck=False)

    def _extended(self, asked_at: float, now: float) -> SemiSyncEvidence:
        # Another thread may have had a later answer. A time after `now` shows that the clock was set back.
        return self if asked_at < self.safe_until <= now else replace(self, safe_until=asked_at)

    def _was_source_watched_continuously(self, now: float) -> bool:
        return bool(self.safe_until) and abs(now - self.safe_until) <= GUARD_WARNING_SECONDS


class SemiSyncEvidenceFile:
    """Holds the guard's observations of semi-sync at the source, for use by several threads.

    If the source may have committed without semi-sync while the relay is unreachable, the observations are also kept in
    a file until the relay has been told.
    """

    def __init__(self, directory: Path, channel: str) -> None:
        """Raise KingbusError unless the file can be read and written, since an earlier run may have failed to."""
        self._path = directory / f"guard-doubt{'-' if channel else ''}{channel}.json"
        self._lock = threading.Lock()
        self._stored: SemiSyncEvidence | None = None
        try:
            with suppress(FileNotFoundError, ValueError, TypeError):
                self._stored = SemiSyncEvidence(**json.loads(self._path.read_text()))
            with tempfile.TemporaryFile(dir=directory, buffering=0) as trial:
                trial.write(b"{}")
        except OSError as error:
            raise KingbusError(
                f"the guard cannot keep its record {self._path.absolute()}: {error.strerror}",
                hint="free some space there, or let the guard's user read and write; --save-to names the directory",
            ) from error
        self._present = self._stored or SemiSyncEvidence()

    def evidence_for_source(self, source: str) -> SemiSyncEvidence:
        """Return the observations of semi-sync at the source with this address, or empty evidence if the stored
        observations concern another server.
        """
        present = self._present
        return present if present.source == source else SemiSyncEvidence(source=source)

    def update_evidence(self, source: str, change: Callable[[SemiSyncEvidence], SemiSyncEvidence]) -> None:
        with self._lock:
            self._present = change(self.evidence_for_source(source))
            if self._stored is not None and not self._present.must_be_saved_to_disk(time.time()):
                self._stored = None
                with suppress(OSError):
                    self._path.unlink()

    def save_if_commits_may_be_unsafe(self) -> None:
        """Save the observations to the file if they suggest that the source committed without semi-sync, so that they
        survive a restart of the guard. Raises OSError.
        """
        with self._lock:
            if self._present != self._stored and self._present.must_be_saved_to_disk(time.time()):
                text = json.dumps(asdict(self._present))
                replace_file_atomically(self._path, text.encode(), mode=0o640)
                self._stored = self._present
