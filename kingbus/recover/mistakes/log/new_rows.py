"""For `kingbus recover undo`, tracks the rows that were inserted into a table after the transactions to undo, and that
still exist.

Such a row may be a deleted row that the application has recreated under a new key, which the undo would then duplicate.
"""

import hashlib
import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from itertools import islice
from typing import Final

from kingbus.mysql.rows.exact_rows import SqlLiteralRowImage
from kingbus.recover.mistakes.log.changes import LaterRowChange, RowImagePair, open_temporary_sqlite, row_key_of_image

_REPORTED_VALUE_CHARS_MAX: Final = 4000
_DELETE_NEW_ROW_SQL: Final = "DELETE FROM new WHERE rowid = (SELECT rowid FROM new WHERE key = ? LIMIT 1)"


class LaterInsertedRowCounter:
    """Counts the rows that were inserted into one table after the transactions to undo and still exist, so that the
    undo can warn of possible duplicates.

    Rows are identified by the columns at the indexes `key`, or by all columns if `key` is empty. The warning shows the
    columns at the indexes `named`.
    """

    def __init__(self, key: Sequence[int], named: Sequence[int], limit: int) -> None:
        self.count = 0
        self.first: list[SqlLiteralRowImage] = []
        """The identifying values of the oldest rows that were inserted after the transactions to undo. The undo's
        report lists these rows.
        """
        self._key = key
        self._named = named
        self._limit = limit

    def track_inserts(self, steps: Iterable[RowImagePair]) -> Iterator[RowImagePair]:
        """Yield the row changes `steps` unchanged, while noting the rows inserted by transactions that are not being
        undone. At the end, store the number of such rows that still exist in `count`, and the oldest rows in `first`.
        """
        with closing(open_temporary_sqlite()) as rows:
            rows.execute("CREATE TABLE new (key, name)")
            rows.execute("CREATE INDEX k ON new (key)")
            for step in steps:
                if isinstance(step, LaterRowChange):
                    self._record_later_change(rows, step)
                yield step
            (self.count,) = rows.execute("SELECT COUNT(*) FROM new").fetchone()
            names = rows.execute("SELECT name FROM new ORDER BY rowid")
            self.first = [name.split("\t") for (name,) in islice(names, self._limit)]

    def _record_later_change(self, rows: sqlite3.Connection, step: LaterRowChange) -> None:
        texts = [row_key_of_image(self._key, image) for image in step]
        if texts[0] == texts[1]:
            return
        old, new = (text and hashlib.sha256(text.encode()).digest() for text in texts)
        # A row that an earlier `kingbus recover undo` inserted is a restored row, and does not count as newly inserted.
        is_new = rows.execute(_DELETE_NEW_ROW_SQL, (old,)).rowcount if old else type(step) is LaterRowChange
        if new and is_new:
            values = (step.after[at] or "NULL" for at in self._named)
            name = "\t".join(each if len(each) < _REPORTED_VALUE_CHARS_MAX else "'...'" for each in values)
            rows.execute("INSERT INTO new VALUES (?, ?)", (new, name))
