"""Finds rows that an undo would give to another parent than the one they had.

If customer 7 was deleted after its orders, and there is a new customer 7, no key objects to the
orders coming back. Only the log shows it: a key that a row referred to has changed hands.
"""

import sqlite3
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final

from kingbus.procedures.mistakes.log.changes import Step, Turn, temporary_database
from kingbus.procedures.mistakes.log.key_moves import KeyMove, Mover, key_of
from kingbus.procedures.mistakes.log.key_weights import Key, KeyWeights
from kingbus.rows.errors import InexactError
from kingbus.servers.foreign_keys import ForeignKey

_BATCH_ROWS: Final = 1000

# For each key, the last turn in which others gave it to a row (`taken`), in which they took it from
# the row that `mark` describes (`freed`), and in which the mistake or an undo gave it (`lent`).
# `moved` is like `taken`, for a row that had another key before and may have brought its children.
_HISTORY: Final = (
    "CREATE TABLE history (weight PRIMARY KEY, taken DEFAULT 0, freed DEFAULT 0, mark,"
    " lent DEFAULT 0, moved DEFAULT 0) WITHOUT ROWID"
)
_FREED: Final = "freed = :turn, mark = :mark"
_GIVEN: Final = {
    Mover.OTHERS: "taken = :turn",
    Mover.MISTAKE: "lent = :turn",
    Mover.UNDO: (
        "taken = CASE WHEN mark = :mark THEN taken ELSE MAX(taken, freed) END,"
        " lent = CASE WHEN freed THEN lent ELSE :turn END, freed = 0"
    ),
}
# A key that was only freed has no other holder; the check of foreign keys names that case.
_NOTE: Final = (
    "INSERT OR IGNORE INTO noted SELECT ?1, MAX(taken, freed) >= ?3 FROM history"
    " WHERE weight = ?2 AND (taken OR lent) AND MAX(taken, freed, lent) >= ?3"
)
_NOTE_HELD: Final = (
    "INSERT OR IGNORE INTO held SELECT ?1 FROM history WHERE weight = ?2 AND moved >= ?3"
)


class ParentKeys:
    """For one foreign key, whose columns are at `places` in the child's images."""

    def __init__(
        self,
        key: ForeignKey,
        places: Sequence[int],
        moves: Iterator[KeyMove],
        weights: KeyWeights,
        *,
        moves_rows: bool,
    ) -> None:
        """`moves` are only read once they matter. `moves_rows`: a cascade changes a row's key."""
        self._moves_rows = moves_rows
        self.key = key
        self.is_in_doubt = False
        """Whether the key of a noted step has changed hands."""
        self.needs_parents_undone = False
        """Whether a row gets its own parent back only if the parents' rows are undone too."""
        self.unread = ""
        """Why changes of the parent are unknown, if a noted step depends on them."""
        self._places = places
        self._moves = moves
        self._weights = weights
        self._keys: sqlite3.Connection | None = None

    def close(self) -> None:
        if self._keys is not None:
            self._keys.close()

    def note(self, turns: Sequence[Turn]) -> None:
        """Take steps of the mistake, oldest first."""
        dropped = [
            (key, turn) for turn, steps in turns for key in set(map(self._dropped, steps)) if key
        ]
        self._note(_NOTE, dropped)
        if self._moves_rows:
            held = ((key_of(new, self._places), turn) for turn, steps in turns for _, new in steps)
            self._note(_NOTE_HELD, [(key, turn) for key, turn in held if key and all(key)])

    def _note(self, statement: str, keys: Sequence[tuple[Key, int]]) -> None:
        if keys and self._history().execute("SELECT 1 FROM history LIMIT 1").fetchone():
            weights = self._weights.of(key for key, _ in keys)
            rows = [("\t".join(key), weights[key], turn) for key, turn in keys]
            self.is_in_doubt |= self._history().executemany(statement, rows).rowcount > 0

    def has_lost_parent(self, step: Step) -> bool:
        """For a net change whose steps were noted. Also sets `needs_parents_undone`."""
        if not self.is_in_doubt:
            return False
        held = "\t".join(key_of(step[1], self._places))
        if self._history().execute("SELECT 1 FROM held WHERE key = ?", (held,)).fetchone():
            return True  # the row at its key may be another parent's
        query, key = "SELECT is_lost FROM noted WHERE key = ?", "\t".join(self._dropped(step))
        found = self._history().execute(query, (key,)).fetchone()
        self.needs_parents_undone |= found is not None and not found[0]
        return bool(found and found[0])

    def _dropped(self, step: Step) -> Key:
        """The key that a row has ceased to refer to; otherwise empty."""
        before, after = step
        key = key_of(before, self._places)
        return key if all(key) and key != key_of(after, self._places) else ()

    def _history(self) -> sqlite3.Connection:
        if self._keys is None:
            self._keys = temporary_database()
            self._keys.execute(_HISTORY)
            self._keys.execute("CREATE TABLE noted (key PRIMARY KEY, is_lost) WITHOUT ROWID")
            self._keys.execute("CREATE TABLE held (key PRIMARY KEY) WITHOUT ROWID")
            try:
                while moves := list(islice(self._moves, _BATCH_ROWS)):
                    self._follow(self._keys, moves)
            except InexactError as error:
                self.unread = str(error)
        return self._keys

    def _follow(self, keys: sqlite3.Connection, moves: Sequence[KeyMove]) -> None:
        weights = self._weights.of(key for each in moves for key in (each.old, each.new) if key)
        keys.executemany("INSERT OR IGNORE INTO history (weight) VALUES (?)", zip(weights.values()))

        def change(what: str, **values: object) -> None:
            keys.execute(f"UPDATE history SET {what} WHERE weight = :weight", values)  # noqa: S608

        for each in moves:
            old, new = weights.get(each.old), weights.get(each.new)
            if old == new:  # only spelled anew
                continue
            # A row that comes back is known by the key that it had meanwhile, or by its values.
            if old and each.mover is Mover.OTHERS:
                change(_FREED, weight=old, turn=each.turn, mark=new or each.digest)
            if old and new and each.mover is Mover.OTHERS:
                change("moved = :turn", weight=new, turn=each.turn)
            if new:
                change(_GIVEN[each.mover], weight=new, turn=each.turn, mark=old or each.digest)
