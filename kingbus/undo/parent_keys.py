"""Finds rows that an undo would give to another parent than the one they had.

If customer 7 was deleted after its orders, and there is a new customer 7, no key objects to the
orders coming back. Only the log shows it: a key that a row referred to was given out later.
"""

import sqlite3
from collections.abc import Iterator, Sequence
from itertools import zip_longest

from kingbus.recovery.foreign_keys import ForeignKey
from kingbus.rows.errors import InexactError
from kingbus.rows.sessions import NULL
from kingbus.undo.changes import Image, Step, filled, temporary_database
from kingbus.undo.decoders import Decoders
from kingbus.undo.later_log import LaterLog


class ParentKeys:
    """For one foreign key, whose columns are at `places` in the child's images."""

    def __init__(
        self, key: ForeignKey, places: Sequence[int], later: LaterLog, decoders: Decoders
    ) -> None:
        self.key = key
        self.has_reused = False
        self.unread = ""
        """Why changes of the parent are unknown, if a noted step depends on them."""
        self._places = places
        self._later = later
        self._decoders = decoders
        self._keys: sqlite3.Connection | None = None

    def close(self) -> None:
        if self._keys is not None:
            self._keys.close()

    def note(self, turn: int, steps: Sequence[Step]) -> None:
        """Take steps of the mistake. The parent's rows are only read once they matter."""
        if dropped := set(filter(None, map(self._dropped, steps))):
            marking = "UPDATE k SET reused = 1 WHERE key = ? AND turn >= ?"
            marked = self._given().executemany(marking, [(key, turn) for key in dropped])
            self.has_reused |= marked.rowcount > 0

    def is_reused(self, step: Step) -> bool:
        """For a net change whose steps were noted: whether another parent has its former key."""
        query = "SELECT 1 FROM k WHERE key = ? AND reused"
        return self.has_reused and bool(
            self._given().execute(query, (self._dropped(step),)).fetchone()
        )

    def _dropped(self, step: Step) -> str:
        """The key that a row has ceased to refer to, or ""."""
        before, after = step
        key = _key_of(before, self._places)
        return "" if after and key == _key_of(after, self._places) else key

    def _given(self) -> sqlite3.Connection:
        """The keys that parents have got since, each with the last turn in which one did."""
        if self._keys is None:
            self._keys = temporary_database()
            self._keys.execute("CREATE TABLE k (key PRIMARY KEY, turn, reused) WITHOUT ROWID")
            try:
                self._keys.executemany("REPLACE INTO k VALUES (?, ?, 0)", self._read_given())
            except InexactError as error:
                self.unread = str(error)
        return self._keys

    def _read_given(self) -> Iterator[tuple[str, int]]:
        if why := self._later.unread.get(self.key.parent):
            raise InexactError(why)
        for run in self._later.runs(self.key.parent):
            if run.is_undo:  # it has brought former parents back
                continue
            decoder = self._decoders.of(self.key.parent, run.table_map)
            names = [each.name.lower() for each in decoder.columns]
            places = list(map(names.index, self.key.referenced))
            for rows in decoder.decode_all(run.events):
                for before, after in zip_longest(rows.before, rows.after, fillvalue=Image()):
                    whole = filled(before, after) if before and after else after
                    key = _key_of(whole, places)
                    if key and key != _key_of(before, places):
                        if not all(whole[at] for at in places):
                            raise InexactError("binlog_row_image was not FULL")
                        yield key, run.turn


def _key_of(image: Image, places: Sequence[int]) -> str:
    """In lower case, since most collations ignore case; "" if it refers to nothing."""
    values = [image[at] for at in places] if image else []
    return "" if NULL in values else "\t".join(values).lower()
