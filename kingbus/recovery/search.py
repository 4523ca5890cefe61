"""Searches log and archive for transactions, from the oldest on.

Files and batches are skipped if their rows show that nothing matches. The others are read, and
searched in threads, a few megabytes at a time.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

import trio

from kingbus.binlog.gtid import GtidSet
from kingbus.pb.record_pb2 import FileRow
from kingbus.recovery.commit_times import MICROSECONDS, file_is_later
from kingbus.recovery.criteria import Criteria, Found
from kingbus.recovery.descriptions import Tables
from kingbus.recovery.ends import before_all
from kingbus.recovery.file_scan import FileScan
from kingbus.recovery.moments import Moments
from kingbus.recovery.scanner import FileScanner
from kingbus.recovery.walk import FileWalk
from kingbus.relay.served_batch import ServedBatch
from kingbus.relay.served_rows import INDEX_BASE, Readable, Row, clipped, gtids_of

STEP_BYTES: Final = 4 << 20
STEP_ROWS: Final = 1024
"""Rows searched in one step: some milliseconds, after which the search can be cancelled."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """The progress: `read` bytes of `size` were searched."""

    read: int
    size: int


class Search:
    """One search up to the visible end at its start. Finds at most `limit` transactions."""

    def __init__(self, log: Readable, criteria: Criteria, *, limit: int) -> None:
        self.left = limit
        self.progress = Progress(read=0, size=0)
        self._log = log
        self._criteria = criteria
        self._end = log.state.visible
        self._tables = Tables()
        self._files: list[FileRow] = []
        self._first = 0  # index of the first row in the next file
        self._before = 0  # bytes of the files that are done
        self._is_begun = False
        self._is_taken = False  # the last row was searched
        self._scanner: FileScanner | None = None
        self._walk: FileWalk | None = None

    async def step(self) -> Sequence[Found] | None:
        """The results of the next part of the log; None after the end, or when the limit is
        reached.

        Raises PurgedWhileReadingError and InstallingError.
        """
        found: Sequence[Found] | None = None
        with self._log.reading():
            if not self._is_begun:
                await self._begin()
            found = await self._step()
        return found  # noqa: RET504 - `reading` may end the block early, and then raises

    async def _begin(self) -> None:
        self._is_begun = True
        moments, criteria = Moments(self._log), self._criteria
        files = moments.files
        if criteria.gtids is not None:
            files = await self._with_gtids(files, criteria.gtids)
        if criteria.until is not None:
            files = [each for each in files if not file_is_later(each, criteria.until)]
        if criteria.since is not None:
            numbers = await moments.not_over(criteria.since - 1)
            left = {moments.files[each].ordinal for each in numbers}
            files = [each for each in files if each.ordinal in left]
            if files:
                self._first = await moments.near(files[0], criteria.since - 1)
        for file in files:
            copy = FileRow()
            copy.CopyFrom(file)
            self._files.append(copy)
        self.progress = Progress(read=0, size=sum(map(_size, self._files)))

    async def _with_gtids(self, files: Sequence[FileRow], gtids: GtidSet) -> list[FileRow]:
        """The files that have transactions of this set.

        Sets only grow from file to file, so all files between two equal sets are skipped at once.
        """
        state = self._log.state
        counts = {len(files): gtids.intersect(state.executed).count()}

        async def had(number: int) -> int:
            """How many of them were executed when a file began."""
            if number not in counts:
                await trio.lowlevel.checkpoint()  # a set can take ten milliseconds
                before = GtidSet.decode(state.previous_gtids(files[number]))
                counts[number] = gtids.intersect(before).count()
            return counts[number]

        found, ranges = [], [(0, len(files))]
        while ranges:
            first, last = ranges.pop()
            if first == last or await had(first) == await had(last):
                continue
            if last - first == 1:
                found.append(files[first])
                continue
            middle = (first + last) // 2
            ranges += [(middle, last), (first, middle)]
        return found

    async def _step(self) -> Sequence[Found] | None:
        if self._walk is None:
            if not self._files or self.left <= 0:
                return None
            self._walk = FileWalk(self._log, self._files[0], first=self._first)
            self._scanner = FileScanner(self._files[0], self._criteria, self._tables)
            self._first, self._is_taken = 0, False
        parts, is_over = await self._read(self._walk)
        found = await self._log.in_thread(partial(self._scan, parts)) if parts else []
        is_over |= self._scanner is not None and self._scanner.is_past
        self.left -= len(found)
        if self.left <= 0:
            self._files.clear()
        if is_over or self.left <= 0:
            self._walk = None
        if is_over and self._files:
            self._before += _size(self._files.pop(0))
            self._note(self._before)
        return found

    async def _read(self, walk: FileWalk) -> tuple[list[tuple[Row, ServedBatch]], bool]:
        """The next batches to search, and whether the file ends with them."""
        parts: list[tuple[Row, ServedBatch]] = []
        size = 0
        for _ in range(STEP_ROWS):
            row = await walk.next_row()
            if row is None or self._end.index < row.index < INDEX_BASE:
                return parts, True
            row = clipped(row, self._end)
            self._is_taken = self._may_matter(row)
            if self._is_taken:
                parts.append((row, await walk.batch(row)))
                size += row.row.bytes
            self._note(self._before + row.row.end_position - walk.file.start_position)
            if size >= STEP_BYTES:
                break
        return parts, False

    def _may_matter(self, row: Row) -> bool:
        """Whether a matching transaction may start or continue in the row."""
        gtids = self._criteria.gtids
        if gtids is None or (row.row.begins_in_transaction and self._is_taken):
            return True
        return gtids_of(row.row.gtids).overlaps(gtids)

    def _note(self, read: int) -> None:
        self.progress = Progress(read=read, size=self.progress.size)

    def _scan(self, parts: Sequence[tuple[Row, ServedBatch]]) -> list[Found]:
        assert self._scanner is not None
        found: list[Found] = []
        for row, batch in self._scanner.narrowed(parts):
            found += self._scanner.take(row, batch, self.left - len(found))
            if len(found) >= self.left:
                break
        return found


def _size(file: FileRow) -> int:
    return file.end_position - file.start_position


async def find_beside(log: Readable, moment: int) -> tuple[Found | None, Found | None]:
    """The last transaction committed up to a moment, and the first one after it.

    The moment is in microseconds. Raises EndError if nothing was committed by then,
    PurgedWhileReadingError and InstallingError.
    """
    before: Found | None = None
    after: Found | None = None
    with log.reading():
        moments = Moments(log)
        later = await moments.first_later(moment)
        number, start = len(moments.files), None
        if later is not None:
            number, scan = later.file, later.scan
            start = await scan.start_before(later.row, later.place)
            batch = await scan.batch(later.row)
            position = batch.position_of(int(batch.transaction_packets[later.place]))
            after = await _found_at(log, moments.files[number], later.row, position)
        file = moments.files[min(number, len(moments.files) - 1)] if moments.files else None
        while start is None and number:
            number -= 1
            file = moments.files[number]
            scan = FileScan(log, file)
            while await scan.next_row() is not None:
                pass
            start = await scan.last_start()
        if start is None or file is None:
            raise before_all(moment / MICROSECONDS, moments.files)
        before = await _found_at(log, file, *start)
    return before, after


async def _found_at(log: Readable, file: FileRow, row: Row, position: int) -> Found | None:
    """The transaction that begins at this position, in this row."""
    walk = FileWalk(log, file, first=row.index)
    scanner = FileScanner(walk.file, Criteria(position=position), Tables())
    while (each := await walk.next_row()) is not None:
        batch = await walk.batch(each)
        found = await log.in_thread(partial(scanner.take, each, batch, 1))
        if found:
            return found[0]
    return None
