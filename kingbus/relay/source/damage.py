"""Tells a damaged binlog file at the source from a fault that another connection avoids.

A network can garble an event once, a crash leaves a torn end that a dump by GTID set passes, and the relay can do
without an event that it has already. The file counts as damaged only if the relay gets no further on the next
connection either. This module does no I/O.
"""

from dataclasses import dataclass
from typing import Final

from kingbus.mysql.binlog.errors import (
    ChecksumMismatchError,
    DamagedSourceBinlogError,
    GtidModeOffError,
    GtidModeOnError,
    MalformedStreamError,
    SourceStreamError,
    TruncatedTransactionError,
)
from kingbus.mysql.binlog.resume import ResumePoint

UNREADABLE_EVENT_ERRORS: Final = (
    ChecksumMismatchError,
    MalformedStreamError,
    DamagedSourceBinlogError,
    TruncatedTransactionError,
)
GTID_MODE_REFUSALS: Final = (GtidModeOnError, GtidModeOffError)
"""The errors of a server whose file is intact, but whose `gtid_mode` forbids it to send a transaction."""


class SourceDamagedError(SourceStreamError):
    """The source runs, but repeatedly fails to deliver the same part of its binary log."""

    fatal = True
    hint = "Put an intact copy of the file in its place; `kingbus doctor` names other ways on."


@dataclass(frozen=True, slots=True, kw_only=True)
class UnreadableEvent:
    """A place in the source's binary log at which a dump has failed."""

    log_end: tuple[int, int]
    """The file number and position at which the relay's log ended then."""
    file: str
    """The source's file, or "" if the dump failed before the source named one."""
    position: int
    spoils_only_comparison: bool
    """Whether the event is in the relay's last transaction, which was read again only to compare it. The next dump may
    then begin after that transaction, as a replica's does.
    """
    cause: SourceStreamError

    @property
    def is_garbled(self) -> bool:
        """Whether the event arrived, so that the network may be at fault."""
        return isinstance(self.cause, ChecksumMismatchError | MalformedStreamError)

    def repeats(self, earlier: UnreadableEvent | None) -> bool:
        """Return whether the relay has got no further since the `earlier` failure."""
        return earlier is not None and earlier.log_end == self.log_end

    def to_error(self) -> SourceDamagedError:
        place = f" in {self.file} at position {self.position}" if self.file else ""
        return SourceDamagedError(f"the source's binary log is damaged{place}: {self.cause}")


def locate_failure(
    error: SourceStreamError, point: ResumePoint, place: tuple[str, int], log_end: tuple[int, int]
) -> UnreadableEvent:
    """Describe the failure of a dump that began at `point` and got as far as `place`."""
    file, position = place
    if not file and point.by_position:
        file, position = point.file_name, point.position
    elif file != point.file_name and file in point.creation_time_by_stored_file:
        # MySQL falls back to an earlier file if it cannot open the right one. That one is intact.
        file = ""
    last = point.last_transaction
    is_in_last = False
    if last is not None and file == point.file_name and position < point.position:
        # Garbage at the very start may be a different file, which has no event at that position.
        is_in_last = position > last.start_position or (
            position == last.start_position and isinstance(error, (ChecksumMismatchError, *GTID_MODE_REFUSALS))
        )
    return UnreadableEvent(
        log_end=log_end, file=file, position=position, spoils_only_comparison=is_in_last, cause=error
    )
