"""Finds rows that an undo would give to another parent than the one they had.

If customer 7 was deleted after its orders, and there is a new customer 7, no key objects to the
orders coming back. Only the log shows it: a key that a row referred to was given out later.
"""

import sqlite3
from collections.abc import Iterator, Sequence
from itertools import islice, zip_longest
from typing import Final

from kingbus.recovery.foreign_keys import ForeignKey
from kingbus.rows.errors import InexactError
from kingbus.rows.sessions import NULL
from kingbus.undo.changes import Image, Step, filled, temporary_database
from kingbus.undo.decoders import Decoders
from kingbus.undo.key_weights import Key, KeyWeights
from kingbus.undo.later_log import LaterLog

_BATCH_ROWS: Final = 1000


class ParentKeys:
    """For one foreign key, whose columns are at `places` in the child's images."""

    def __init__(
        self,
        key: ForeignKey,
        places: Sequence[int],
        later: LaterLog,
        decoders: Decoders,
        weights: KeyWeights,
    ) -> None:
        self.key = key
        self.has_reused = False
        self.unread = ""
        """Why changes of the parent are unknown, if a noted step depends on them."""
        self._places = places
        self._later = later
        self._decoders = decoders
        self._weights = weights
        self._keys: sqlite3.Connection | None = None

    def close(self) -> None:
        if self._keys is not None:
            self._keys.close()

    def note(self, turn: int, steps: Sequence[Step]) -> None:
        """Take steps of the mistake. The parent's rows are only read once they matter."""
        dropped = set(filter(None, map(self._dropped, steps)))
        if dropped and self._given().execute("SELECT 1 FROM given LIMIT 1").fetchone():
            marking = "REPLACE INTO reused SELECT ? FROM given WHERE weight = ? AND turn >= ?"
            weights = self._weights.of(dropped)
            rows = [("\t".join(key), weight, turn) for key, weight in weights.items()]
            self.has_reused |= self._given().executemany(marking, rows).rowcount > 0

    def is_reused(self, step: Step) -> bool:
        """For a net change whose steps were noted: whether another parent has its former key."""
        query = "SELECT 1 FROM reused WHERE key = ?"
        return self.has_reused and bool(
            self._given().execute(query, ("\t".join(self._dropped(step)),)).fetchone()
        )

    def _dropped(self, step: Step) -> Key:
        """The key that a row has ceased to refer to; otherwise empty."""
        before, after = step
        key = _key_of(before, self._places)
        return key if all(key) and key != _key_of(after, self._places) else ()

    def _given(self) -> sqlite3.Connection:
        """The keys that parents have got since, each with the last turn in which one did."""
        if self._keys is None:
            self._keys = temporary_database()
            self._keys.execute("CREATE TABLE given (weight PRIMARY KEY, turn) WITHOUT ROWID")
            self._keys.execute("CREATE TABLE reused (key PRIMARY KEY) WITHOUT ROWID")
            try:
                self._keys.executemany("REPLACE INTO given VALUES (?, ?)", self._read_given())
            except InexactError as error:
                self.unread = str(error)
        return self._keys

    def _read_given(self) -> Iterator[tuple[str, int]]:
        """A parent whose key was only spelled anew is the same parent."""
        changes = self._read_changes()
        while batch := list(islice(changes, _BATCH_ROWS)):
            weights = self._weights.of(key for old, new, _ in batch for key in (old, new) if key)
            for old, new, turn in batch:
                if weights[new] != weights.get(old):
                    yield weights[new], turn

    def _read_changes(self) -> Iterator[tuple[Key, Key, int]]:
        """A parent's key before and after, and the turn."""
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
                    old, new = _key_of(before, places), _key_of(whole, places)
                    if any(new) and new != old:
                        if not all(new):
                            raise InexactError("binlog_row_image was not FULL")
                        yield old if all(old) else (), new, run.turn


def _key_of(image: Image, places: Sequence[int]) -> Key:
    """Empty if it refers to nothing."""
    values = [image[at] for at in places] if image else []
    return () if NULL in values else tuple(values)
