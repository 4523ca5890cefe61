"""Presents the binlog as it was right after a chosen transaction, for a point-in-time recovery.

`PointInTimeLog` wraps any `ReadableBinlog`, so that readers behave as if that transaction were the newest. A batch of
events that reaches past that transaction is shortened, and so is never sent straight from disk. This module must not
depend on who chose the transaction, or on who reads.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Final

import trio

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.gtid import GtidSet, ReplicaGtids
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.relay.log.log_end import BinlogStopPosition
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import (
    BinlogView,
    ChannelStateView,
    FileSummaryLoader,
    IndexedBatchMetadata,
    OnDiskPacketRange,
    ReadableBinlog,
    ReadOnlyChannelState,
    truncate_batch_at_position,
)
from kingbus.relay.state.changes import VisibleEnd

UNREACHABLE_LOG_INDEX: Final = (1 << 63) - 1
"""A Raft log index that no entry reaches. It serves as `last_index` of the binlog file in which a point-in-time
recovery ends, so that readers never get that file's ROTATE event.
"""


def list_files_up_to_recovery_target(files: Iterable[FileRow], end: BinlogStopPosition) -> list[FileRow]:
    """Return the metadata of the binlog files up to `end`, where a point-in-time recovery stops, with the last file cut
    off there. Return an empty list if that position is no longer stored.
    """
    found = [row for row in files if row.ordinal <= end.ordinal]
    if not found or found[-1].ordinal != end.ordinal or found[-1].cut_position >= end.position:
        return []
    found[-1] = _truncate_file_row_at_end(found[-1], end)
    return found


def _truncate_file_row_at_end(file: FileRow, end: BinlogStopPosition) -> FileRow:
    row = FileRow()
    row.CopyFrom(file)
    row.end_position, row.last_index, row.closed = end.position, UNREACHABLE_LOG_INDEX, False
    gaps = [gap for gap in file.gaps if gap.start < end.position]
    row.ClearField("gaps")
    row.gaps.extend(gaps)
    return row


class PointInTimeState(ChannelStateView):
    """Presents the relay's binlog files and GTID sets as they were at the point where a point-in-time recovery stops.
    `live` is a function that returns the current state.
    """

    def __init__(self, live: Callable[[], ReadOnlyChannelState], end: BinlogStopPosition) -> None:
        super().__init__(live)
        self._end = end
        self._file: tuple[int, int, FileRow] | None = None

    @property
    def files(self) -> Sequence[FileRow]:
        return list_files_up_to_recovery_target(self._live().files, self._end)

    @property
    def executed(self) -> GtidSet:
        return self._end.executed

    @property
    def mariadb_position(self) -> MariadbGtidPosition:
        """The MariaDB GTID position at the point where the recovery stops.

        It can be computed from the highest executed sequence numbers, because `recovery.ends` never chooses a point at
        which a domain's sequence number has gone backwards.
        """
        return MariadbGtidPosition.from_gtid_set(self._end.executed)

    @property
    def purged(self) -> GtidSet:
        is_held = self.file(self._end.ordinal) is not None
        executed = self._end.executed
        return self._live().purged.intersect(executed) if is_held else executed

    @property
    def accepted_lost_gtids(self) -> GtidSet:
        """The GTIDs that an operator had accepted as lost in source changes before the point where the recovery stops.

        GTIDs lost in a later source change are excluded, because they still existed at that point.
        """
        live, last = self._live(), self.file(self._end.ordinal)
        given_up = live.accepted_lost_gtids
        if not given_up or last is None:
            return given_up
        first = next(row for row in live.files if row.epoch == last.epoch)
        return given_up.intersect(GtidSet.decode(live.previous_gtids(first))).union(live.waived_gtids)

    @property
    def visible(self) -> VisibleEnd:
        """The binlog file and position at which the point-in-time recovery stops, beyond which readers get no events.
        The result's Raft log index is left unset, because it is not known here.
        """
        file = self.file(self._end.ordinal)
        return VisibleEnd(
            file=self._end.ordinal,
            file_name=file.name if file is not None else "",
            served_name=self._end.file,
            position=self._end.position,
        )

    def file(self, ordinal: int) -> FileRow | None:
        if ordinal > self._end.ordinal:
            return None
        row = self._live().file(ordinal)
        if row is None or ordinal < self._end.ordinal:
            return row
        if row.cut_position >= self._end.position:
            return None
        # Reuse the shortened metadata of the recovery's last binlog file. It must be rebuilt only if a purge has
        # removed the file's beginning, because events that arrive after the recovery's end point are hidden anyway.
        if self._file is None or self._file[:2] != (row.first_index, row.cut_position):
            self._file = (row.first_index, row.cut_position, _truncate_file_row_at_end(row, self._end))
        return self._file[2]

    def find_file_by_name(self, served_name: str) -> FileRow | None:
        row = self._live().find_file_by_name(served_name)
        return self.file(row.ordinal) if row is not None else None

    def previous_gtids(self, row: FileRow) -> bytes:
        return self._live().previous_gtids(row)

    def find_start_file_for_gtids(self, gtids: ReplicaGtids) -> FileRow | None:
        row = self._live().find_start_file_for_gtids(gtids)
        return self.file(min(row.ordinal, self._end.ordinal)) if row is not None else None

    def get_next_served_file_name(self, file: FileRow, name: str) -> str:
        return self._live().get_next_served_file_name(file, name)


class PointInTimeLog(BinlogView):
    """A view of the binlog that stops at the end point of a point-in-time recovery, for one reader.
    Implements `served_rows.ReadableBinlog`.
    """

    def __init__(
        self, log: ReadableBinlog, end: BinlogStopPosition, *, reached: Callable[[], None] = lambda: None
    ) -> None:
        """Wrap the binlog `log` so that it appears to stop at `end`. The callback `reached` is called when the reader
        has read everything up to `end` and waits for more events.
        """
        super().__init__(log)
        self._end = end
        self._reached = reached
        self._last: IndexedBatchMetadata | None = None
        self.state = PointInTimeState(lambda: log.state, end)

    async def wait_for_new_events(self, visible: VisibleEnd) -> None:
        """Call the `reached` callback, because the reader is at the point where the recovery stops, and then wait until
        cancelled, because this view of the binlog never grows.
        """
        assert visible.file == self._end.ordinal
        self._reached()
        await trio.sleep_forever()

    async def read_rows(
        self, after_index: int, limit: int, *, join_after: int | None = None
    ) -> list[IndexedBatchMetadata]:
        last = self._last
        if last is not None and after_index + 1 == last.index and not last.merged_from_index:
            await trio.lowlevel.checkpoint()
            return [last]
        rows = await self._live.read_rows(after_index, limit, join_after=join_after)
        return await self._truncate_batches_at_target(rows)

    async def find_row(self, file: FileRow, position: int, *, joined: bool = False) -> IndexedBatchMetadata | None:
        row = self._live.state.file(file.ordinal)
        if row is None:
            return None
        if (file.ordinal, position) >= (self._end.ordinal, self._end.position):
            # Search just before the recovery's end point, so that a batch of events that begins exactly there is not
            # found.
            position = self._end.position - 1
        found = await self._live.find_row(row, position, joined=joined)
        return None if found is None else (await self._truncate_batches_at_target([found]))[0]

    async def read_batch(self, row: IndexedBatchMetadata) -> DecodedEventBatch:
        return await self._live.read_batch(row)

    async def read_outline(self, row: IndexedBatchMetadata) -> DecodedEventBatch:
        return await self._live.read_outline(row)

    async def read_start(self, file: FileRow) -> DecodedEventBatch:
        return await self._live.read_start(file)

    def get_file_summary(self, file: FileRow) -> FileSummaryLoader | None:
        return self._live.get_file_summary(file)

    def stored(self, row: IndexedBatchMetadata) -> OnDiskPacketRange | None:
        return self._live.stored(row)

    async def _truncate_batches_at_target(self, rows: Sequence[IndexedBatchMetadata]) -> list[IndexedBatchMetadata]:
        end = self._end.ordinal, self._end.position
        kept = [each for each in rows if (each.batch_row.file, each.batch_row.start_position) < end]
        if kept and (kept[-1].batch_row.file, kept[-1].batch_row.end_position) >= end:
            row, last = kept[-1], self._last
            if last is None or (last.first, last.index) != (row.first, row.index):
                batch = await self._live.read_outline(row)
                last = self._last = truncate_batch_at_position(row, batch, self._end.position)
            kept[-1] = last
        return kept
