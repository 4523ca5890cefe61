"""Answers questions about GTID gaps: transactions between two binlog files that the relay never received, and whose
loss an operator has accepted.

These transactions count as both executed and purged. The file after a gap lists the gap's GTIDs in `missing_before`,
and also in its `previous_gtids`. Until that file begins, the GTIDs are in the relay state's `accepted_gap`. So the
purged set consists of the GTIDs before the oldest stored file and of all later gaps.

*Waived* transactions are no gap. A new MySQL source wrote them before it took over, and they are only a provider's
bookkeeping, or were purged there and accepted as errant. They count as executed and purged from the file that is open
at that moment, so the files still continue each other. As part of `accepted_lost_gtids`, no reader needs to have them.
A relay that changes from positions to GTIDs also waives all that it has passed over; see
`relay.source.modes`.
"""

from collections.abc import Sequence
from typing import Protocol

from kingbus.base.pb import record_pb2
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.relay.state.contents import FIRST_EVENT_POSITION, RelayStateData


class StoredBinlogFiles(Protocol):
    """An object that provides the stored binlog files and the purged GTID set, such as the relay state.
    `gtids_purged_before_first_file` takes such an object.
    """

    @property
    def files(self) -> Sequence[FileRow]: ...
    @property
    def purged(self) -> GtidSet: ...
    def previous_gtids(self, row: FileRow) -> bytes: ...


def missing_before(row: FileRow) -> GtidSet:
    """Return the GTIDs of the transactions that belong just before this binlog file but were never received, and whose
    loss an operator has accepted. The set is normally empty.
    """
    return GtidSet.decode(row.missing_before) if row.missing_before else GtidSet()


def follows_accepted_gap(row: FileRow) -> bool:
    """Return whether an accepted gap lies just before this file, with or without GTIDs."""
    return row.follows_gap or bool(row.missing_before)


def gtids_purged_before_first_file(state: StoredBinlogFiles) -> GtidSet:
    """Return the purged GTIDs that precede the oldest stored binlog file. The whole purged set also contains
    transactions that are missing between later files, which are excluded here.
    """
    files = state.files
    if not files or not state.purged:
        return state.purged
    return state.purged.intersect(GtidSet.decode(state.previous_gtids(files[0])))


def has_older_transactions(source_purged: GtidSet, state: StoredBinlogFiles) -> bool:
    """Return whether a source that has purged `source_purged` still has anything from before the oldest stored file."""
    before = gtids_purged_before_first_file(state)
    if (position := MariadbGtidPosition.from_gtid_set(before)).last:
        return not MariadbGtidPosition.from_gtid_set(source_purged).is_at_or_past(position)
    return not source_purged.contains(before)


def select_waivable_gtids(state: RelayStateData, gtids: GtidSet) -> GtidSet:
    """Return those of `gtids` that the relay neither stores nor has waived."""
    return gtids.subtract(state.waived_gtids).subtract(state.executed.subtract(state.purged))


def get_gtids_at_end_of_file(state: RelayStateData, row: FileRow) -> GtidSet:
    """Return the executed GTID set as of the end of a stored binlog file. Transactions that were lost between this file
    and the next, with an operator's acceptance, are not included.
    """
    following = state.file(row.ordinal + 1)
    if following is None:
        return state.executed.subtract(state.accepted_gap)
    return GtidSet.decode(state.previous_gtids(following)).subtract(missing_before(following))


def is_binlog_file_complete(row: record_pb2.FileRow) -> bool:
    """Return whether the relay has the binlog file from its first event on, with no byte ranges missing or purged."""
    return not (row.gaps or row.cut_position) and row.start_position <= FIRST_EVENT_POSITION
