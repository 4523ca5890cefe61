"""Describes where the relay resumes replication after reconnecting to the source, and checks that the source's binlog
file matches the stored file there.

A file's name and creation time do not prove that it is the same file: Galera nodes share both. An event that the source
sends again is therefore discarded only if the relay provably has that event.

If the source lacks the file, or cannot read it to its end, the next connection requests events by GTID set. The usual
checks then decide whether transactions are missing.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

import numpy as np

from kingbus.base.pb.command_pb2 import FileStart, LastTransaction
from kingbus.mysql.binlog.batch import GtidRange
from kingbus.mysql.binlog.boundary import EVENT_CLASS_BY_TYPE_CODE, EventBoundaryRole, EventCodeArray, IndexArray
from kingbus.mysql.binlog.errors import BinlogFileNameReusedError, SourceLostStoredEventsError, SourceStreamError
from kingbus.mysql.binlog.gtid import GtidSet, format_gtid
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition


@dataclass(frozen=True, slots=True, kw_only=True)
class ResumePoint:
    """Where the relay resumes replication when it connects to the source: the last stored binlog file and position, and
    the GTIDs already stored.
    """

    channel: int
    epoch: int
    session: int
    by_position: bool
    """Whether the relay requests the binlog by file and position instead of by GTID set. By position, the source sends
    every event and skips no transactions.
    """
    file_name: str
    """The name, at the source, of the last binlog file that the relay has stored. It is empty if the relay has no file
    from this source to continue.
    """
    position: int
    """The position at which the last complete transaction ends in the relay's last binlog file."""
    executed: GtidSet
    """The GTIDs that the relay has already stored. The stream parser takes ownership of this set, and adds each
    transaction that it receives from the source.
    """
    file_created: int
    """The timestamp in the FORMAT_DESCRIPTION event of the relay's last binlog file, used to recognize that file at the
    source; 0 if the relay has no file.
    """
    file_start: FileStart | None
    last_transaction: LastTransaction | None
    """The last transaction that the relay has stored. If replication resumes at or before its start, the source sends
    the transaction again, and comparing the two copies verifies the source's binlog.
    """
    dump_position: int
    """The binlog position from which the source is asked to send events. It may lie before `position`, the end of the
    stored events, so that the last transaction can be compared.
    """
    gtid_mode: bool = True
    """Whether every transaction must have a GTID."""
    creation_time_by_stored_file: Mapping[str, int] = field(default_factory=dict)
    """Maps the name of each binlog file already received from this source to the timestamp of its FORMAT_DESCRIPTION
    event, or to 0 if the relay has purged the file. It reveals when the source reuses a file name.
    """
    source_may_skip_transactions: bool = True
    """Whether the source may legitimately skip transactions after `position` in the current binlog file, because the
    relay may already have those transactions. If False, such a skip means that the source's file differs from the
    relay's copy.
    """
    mariadb_position: MariadbGtidPosition | None = None
    """The GTID position after which a MariaDB source is asked to send transactions. None means the highest GTID of each
    domain in `executed`.
    """
    stored_end: int | None = None
    """Where the stored file ends, if that is before `position`. The part in between is then stored as skipped."""
    until: int = 0
    """If not 0, the stream ends with RangeReceivedError at this position of its first file."""
    follows_place: bool = False
    """Whether the relay went on at a place without GTIDs, and so lacks those of the transactions that it skipped."""
    may_repeat_gtids: bool = False
    """Whether that place follows a gap. A source that was restored uses GTIDs again that the relay has."""

    @property
    def mariadb_resume_position(self) -> MariadbGtidPosition:
        """The GTID position after which a MariaDB source is asked to send transactions: `mariadb_position` if set, and
        otherwise the highest GTID of each domain in `executed`.
        """
        return self.mariadb_position or MariadbGtidPosition.from_gtid_set(self.executed)


class ResentEventChecker:
    """After a reconnect, checks the events that the source sends again from the part of a binlog file that the relay
    has already stored.

    When replicating by position, the last stored transaction arrives again and is compared. When replicating by GTID,
    the source may send any transaction from that part, and the relay must already have its GTID.
    """

    __slots__ = ("_has_first", "_has_gtid", "_has_last", "_last", "_resume")

    def __init__(self, resume: ResumePoint) -> None:
        last = resume.last_transaction
        is_sent_again = last is not None and resume.by_position and resume.dump_position <= last.start_position
        self._resume = resume
        self._last = last if is_sent_again else None
        self._has_first = self._has_last = False
        # This is true once a transaction was discarded because the relay already has its GTID.
        self._has_gtid = False

    def build_file_mismatch_error(self, text: str) -> SourceStreamError:
        """Build the error for a source binlog file whose content differs from the relay's stored file of the same name.

        When replicating by file and position, the error is fatal. When replicating by GTID, the relay stores the
        source's file as the start of a new series of files (an epoch).
        """
        return SourceLostStoredEventsError(text) if self._resume.by_position else BinlogFileNameReusedError(text)

    def verify_previous_gtids_match(self, previous_gtids: bytes) -> None:
        """Raise SourceStreamError if the PREVIOUS_GTIDS event of the source's binlog file differs from that of the
        relay's stored file with the same name.
        """
        start = self._resume.file_start
        if start is not None and start.previous_gtids not in {b"", previous_gtids}:
            raise self.build_file_mismatch_error(
                f"the source's {self._resume.file_name} begins after other transactions than the relay's"
            )

    def verify_skip_within_stored_file(self, position: int) -> None:
        """Raise SourceStreamError if the source skips ahead to a binlog position beyond the end of the relay's copy of
        the file, although the relay cannot have any later transaction of that file.
        """
        resume = self._resume
        if position > resume.position and not resume.source_may_skip_transactions:
            raise self.build_file_mismatch_error(
                f"the binlog files differ: the transactions that the relay has end at position {position} of the "
                f"source's {resume.file_name}, but at {resume.position} of the relay's copy"
            )

    def check_events_are_stored(
        self, types: EventCodeArray, starts: IndexArray, ends: IndexArray, gtids: Sequence[GtidRange] = ()
    ) -> None:
        """After a reconnect, check the events that the source sends from the part of a binlog file that the relay has
        already stored.

        Raises SourceStreamError unless the relay provably has these events. `gtids` are the GTIDs of the GTID events
        among them.
        """
        resume, classes = self._resume, EVENT_CLASS_BY_TYPE_CODE[types]
        if ends[-1] > resume.position:
            raise self.build_file_mismatch_error(
                f"the binlog files differ: at the source, position {resume.position} of "
                f"{resume.file_name} lies inside an event, but the relay's last event ends there"
            )
        unproven = (classes != EventBoundaryRole.FILE) & (classes != EventBoundaryRole.IGNORE)
        # Mark the INCIDENT events. Unlike other data events, an INCIDENT may occur outside any transaction, so no GTID
        # can prove that the relay has already stored it.
        is_incident = classes == EventBoundaryRole.INCIDENT
        if resume.by_position:
            unproven &= ~is_incident
            if self._last is not None:
                # Events up to the end of the relay's last stored transaction need no proof here, because
                # `verify_last_transaction` verifies that transaction by its checksums.
                unproven &= ends > self._last.end_position
        else:
            self._check_gtids_are_stored(gtids)
            follows_gtid = np.logical_or.accumulate(classes == EventBoundaryRole.GTID) | self._has_gtid
            unproven &= ~follows_gtid | is_incident
            self._has_gtid |= bool(gtids)
        if unproven.any():
            raise self.build_file_mismatch_error(
                f"the source has an event that the relay lacks at position {starts[unproven.argmax()]} of "
                f"{resume.file_name}, which the relay has up to {resume.position}"
            )

    def _check_gtids_are_stored(self, gtids: Sequence[GtidRange]) -> None:
        resume = self._resume
        for run in gtids:
            if not resume.executed.contains_range(run.uuid, run.tag, run.first, run.last):
                raise self.build_file_mismatch_error(
                    f"the relay has {resume.file_name} up to {resume.position}, but lacks "
                    f"{format_gtid(run.uuid, run.tag, run.last)}, which begins before that "
                    "position in the source's file of that name"
                )

    def verify_first_unstored_event(self, type_: int) -> None:
        """Check the first event after the part of a binlog file that the relay has already stored.

        Raises SourceStreamError if the event continues a transaction that was discarded as already stored, because the
        source's file then differs from the relay's copy.
        """
        resume = self._resume
        if self._has_gtid and EVENT_CLASS_BY_TYPE_CODE[type_] not in {EventBoundaryRole.GTID, EventBoundaryRole.FILE}:
            raise self.build_file_mismatch_error(
                f"the binlog files differ: at the source, position {resume.position} of {resume.file_name} lies inside "
                "a transaction, but the relay's last transaction ends there"
            )

    def verify_last_transaction(self, starts: IndexArray, ends: IndexArray, crc_of: Callable[[int], int]) -> None:
        """After a reconnect, verify that the source still has the relay's last stored transaction, by comparing the
        positions and CRCs of its first and last events.

        `starts` and `ends` are the binlog positions of the events that the source sent again. Raises
        SourceLostStoredEventsError if the transaction is different or missing.
        """
        last = self._last
        if last is None:
            return
        is_same = True
        for event in np.flatnonzero(starts == last.start_position).tolist():
            is_same &= crc_of(event) == last.first_event_crc
            self._has_first = True
        for event in np.flatnonzero(ends == last.end_position).tolist():
            is_same &= crc_of(event) == last.last_event_crc
            self._has_last = True
        is_behind = int(ends[-1]) >= self._resume.position
        if not is_same or (is_behind and not (self._has_first and self._has_last)):
            raise SourceLostStoredEventsError(
                f"the source's transaction at position {last.start_position} of "
                f"{self._resume.file_name} differs from the one that the relay received"
            )
