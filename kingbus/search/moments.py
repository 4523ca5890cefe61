"""Finds the position of a moment in the log: the first transaction that may have committed later.

Commit times need not rise along the log, so only transactions that were received before the moment
are skipped unread.
"""

from dataclasses import dataclass
from typing import Final

from kingbus.pb.record_pb2 import FileRow
from kingbus.relay.served_rows import INDEX_BASE, Readable, Row
from kingbus.relay.walk import FileWalk
from kingbus.search.commit_times import file_is_later, file_is_over, latest_commit_time, times_of
from kingbus.search.doubts import EndUncertainty
from kingbus.search.file_scan import FileScan, begins_transaction

NEAR_BYTES: Final = 16 << 20
"""A moment is searched by bisection until this many bytes of a file are left."""
BEYOND_BYTES: Final = 16 << 20
BEYOND_ROWS: Final = 4096
"""How many bytes and index rows after a recovery's cut-off are searched for transactions with
earlier timestamps.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class FirstLaterTransaction:
    """The first transaction after a moment: its file's number, its index in `row`, and its
    position.
    """

    file: int
    scan: FileScan
    row: Row
    place: int
    position: int


class Moments:
    """A search by time in the log's current files, numbered from 0. Times are in microseconds."""

    def __init__(self, log: Readable) -> None:
        self._log = log
        self.files = list(log.state.files)

    async def first_later(
        self, limit: int, doubts: EndUncertainty | None = None
    ) -> FirstLaterTransaction | None:
        """Find the first transaction that may have been committed after the time `limit`, or None.

        The transactions that are read before it are recorded in `doubts`.
        """
        for number in await self.files_reaching_past(limit):
            file = self.files[number]
            scan = FileScan(self._log, file)
            near = await self.near(file, limit)
            while (row := await scan.next_row()) is not None:
                if row.index < near or not begins_transaction(row):
                    continue
                batch = await scan.batch(row)
                times = times_of(batch, row.row.packets, file=file)
                is_later = times.latest > limit
                place = int(is_later.argmax()) if is_later.any() else len(is_later)
                if doubts is not None:
                    doubts.take_before(batch, times, place)
                if place < len(is_later):
                    position = batch.position_of(int(batch.transaction_packets[place]))
                    return FirstLaterTransaction(
                        file=number, scan=scan, row=row, place=place, position=position
                    )
        return None

    async def scan_for_earlier_times(
        self, later: FirstLaterTransaction, doubts: EndUncertainty
    ) -> None:
        """Scan up to BEYOND_BYTES past a recovery's cut-off for transactions with earlier
        timestamps, and record them in `doubts`, so that the user can be warned.
        """
        first, size, rows = later.row.first, 0, 0
        for file in self.files[later.file :]:
            if not first and file_is_later(file, doubts.limit):
                return
            walk = FileWalk(self._log, file, first=first)
            while (row := await walk.next_row()) is not None:
                if begins_transaction(row):
                    batch = await walk.batch(row)
                    times = times_of(batch, row.row.packets, file=file)
                    place = batch.transactions_before(later.position) if first else 0
                    if place < len(times.time):
                        doubts.take_after(batch, times, place)
                size, rows = size + row.row.bytes, rows + 1
                if size >= BEYOND_BYTES or rows >= BEYOND_ROWS:
                    return
            first = 0

    async def files_reaching_past(self, limit: int) -> list[int]:
        """Return the numbers of the files that may have a transaction committed after `limit`."""
        following = [*self.files[1:], None]
        left = [
            number
            for number, file in enumerate(self.files)
            if not file_is_over(file, following[number], limit)
        ]
        # Without times of receipt, only a transaction that follows a file confirms its timestamps.
        while (
            left
            and left[0]
            and not self.files[left[0] - 1].last_received
            and await self._begins_later(self.files[left[0]], limit)
        ):
            left.insert(0, left[0] - 1)
        return left

    async def _begins_later(self, file: FileRow, limit: int) -> bool:
        """Return whether the file's first transaction may be after `limit`, or the file has
        none.
        """
        walk = FileWalk(self._log, file)
        while (row := await walk.next_row()) is not None:
            if begins_transaction(row):
                times = times_of(await walk.batch(row), row.row.packets, file=file)
                return bool(times.latest[0] > limit)
        return True

    async def near(self, file: FileRow, limit: int) -> int:
        """Bisect the file for an index row before which nothing was committed after `limit`.

        Return the row's index, or 0 if none is known. Only times of receipt rise with the position,
        so the bisection uses those. An archived file can only be read in order, and is not
        bisected.
        """
        low, high, index = file.start_position, file.end_position, 0
        while file.first_index < INDEX_BASE and high - low > NEAR_BYTES:
            middle = (low + high) // 2
            row = await self._log.find_row(file, middle)
            if row is None:
                break
            batch = await self._log.read_batch(row)
            received = batch.meta.received_time
            # Do not skip transactions that a source with a fast clock stamped later, so that a
            # warning can name them.
            if received and latest_commit_time(max(received, batch.meta.last_time)) <= limit:
                low, index = middle, row.index
            else:
                high = middle
        return index
