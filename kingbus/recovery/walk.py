"""Reads the rows and batches of one file in order, from log or archive.

Several rows and batches are read at once. Must not know what is searched for.
"""

from collections import deque
from collections.abc import Mapping
from typing import Final

from kingbus.pb.record_pb2 import FileRow
from kingbus.relay.served_batch import ServedBatch
from kingbus.relay.served_rows import INDEX_BASE, PurgedWhileReadingError, Readable, Row

ROWS_AT_ONCE: Final = 1024
SPARSE: Final = 4
"""If there are more entries than this per row, most belong to other channels, and reading ahead
would cost more than it saves."""


class FileWalk:
    """One file, from its first row on, or from the row with the index `first`.

    `file` is a copy, because the row of an open file grows.
    """

    def __init__(self, log: Readable, file: FileRow, *, first: int = 0) -> None:
        self.file = FileRow()
        self.file.CopyFrom(file)
        self._log = log
        self._ahead: Mapping[int, ServedBatch] = {}
        self._rows: deque[Row] = deque()
        self._first = max(first, self.file.first_index)
        self._last_index = 0  # of the rows that were read
        self._is_sparse = False

    async def next_row(self) -> Row | None:
        """The next row of the file; None at its end, or at the visible end.

        Raises PurgedWhileReadingError.
        """
        while self._rows and self._rows[0].index < self._first:
            self._rows.popleft()
        if not self._rows:
            await self._read()
        if not self._rows or self._rows[0].row.file != self.file.ordinal:
            self._check_held()
            return None
        return self._rows.popleft()

    async def _read(self) -> None:
        first = self.file.first_index
        if not self._last_index:
            self._last_index = self._first - 1
            if first >= INDEX_BASE:  # this opens an archived file, which is read in order
                self._last_index = first - 1
                await self._log.read_batches(first, first)
        rows = await self._log.read_rows(self._last_index, ROWS_AT_ONCE)
        self._rows.extend(rows)
        if rows:
            self._last_index = rows[-1].index
            self._is_sparse = rows[-1].index - rows[0].index > SPARSE * len(rows)

    def _check_held(self) -> None:
        if self._log.state.file(self.file.ordinal) is None:
            raise PurgedWhileReadingError(f"{self.file.served_name} was purged while it was read")

    async def batch(self, row: Row) -> ServedBatch:
        """The batch of a row; fastest in order. Raises PurgedWhileReadingError."""
        if row.index not in self._ahead:
            through = row.index if self._is_sparse else max(row.index, self._last_index)
            self._ahead = await self._log.read_batches(row.index, through)
        return self._ahead[row.index]
