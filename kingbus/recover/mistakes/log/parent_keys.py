"""Finds child rows that `kingbus recover undo` would attach to the wrong foreign key parent.

Suppose that customer 7 was deleted after its orders, and a new customer then got the ID 7. The foreign key would accept
the restored orders. Only the binlog shows that the ID now belongs to another customer.
"""

import sqlite3
from collections.abc import Iterator, Sequence
from dataclasses import KW_ONLY, dataclass, field
from itertools import islice
from typing import Final

from kingbus.mysql.rows.errors import NotReproducibleInSqlError
from kingbus.mysql.servers.foreign_keys import ForeignKey
from kingbus.recover.mistakes.log.changes import RowChangesWithTransactionNumber, RowImagePair, open_temporary_sqlite
from kingbus.recover.mistakes.log.key_moves import KeyChangeOrigin, ParentKeyChange, foreign_key_value_of_row_image
from kingbus.recover.mistakes.log.key_weights import KeyCollationNormalizer, KeyValueLiterals

_KEY_CHANGES_PER_BATCH: Final = 1000

# This temporary SQLite table records when each key value of a foreign key's parent table last passed to another row. A
# time is the number of transactions to undo that had begun by then. `taken` is when another transaction gave the key to
# a row, and `freed` is when another transaction removed the key from the row that `mark` identifies. `lent` is when a
# transaction to undo, or an earlier undo, gave the key to a row. `moved` is like `taken`, but for a row whose key was
# updated, so that its child rows may have followed by cascade.
_CREATE_KEY_HISTORY_SQL: Final = (
    "CREATE TABLE history (weight PRIMARY KEY, taken DEFAULT 0, freed DEFAULT 0, mark,"
    " lent DEFAULT 0, moved DEFAULT 0) WITHOUT ROWID"
)
_KEY_FREED_SET_CLAUSE: Final = "freed = :turn, mark = :mark"
_KEY_ASSIGNED_SET_CLAUSE_BY_ORIGIN: Final = {
    KeyChangeOrigin.OTHERS: "taken = :turn",
    KeyChangeOrigin.MISTAKE: "lent = :turn",
    KeyChangeOrigin.UNDO: (
        "taken = CASE WHEN mark = :mark THEN taken ELSE MAX(taken, freed) END,"
        " lent = CASE WHEN freed THEN lent ELSE :turn END, freed = 0"
    ),
}
# This statement records a child row's former parent key if that key has since passed to another parent row. A key that
# was deleted but not reused is ignored, because the server's foreign key check reports a missing parent anyway.
_RECORD_FORMER_PARENT_SQL: Final = (
    "INSERT OR IGNORE INTO noted SELECT ?1, MAX(taken, freed) >= ?3 FROM history"
    " WHERE weight = ?2 AND (taken OR lent) AND MAX(taken, freed, lent) >= ?3"
)
_RECORD_CURRENT_PARENT_SQL: Final = (
    "INSERT OR IGNORE INTO held SELECT ?1 FROM history WHERE weight = ?2 AND moved >= ?3"
)


@dataclass(eq=False, repr=False)
class ParentKeyReuseDetector:
    """Detects, for one foreign key, whether a key value that a row to restore refers to now belongs to a different
    parent row, as when a deleted customer's ID was reused.

    `places` lists the indexes of the foreign key's columns in the child table's row images.

    It tracks the foreign key `key`. `moves` yields the changes of key values in the parent table, and is
    not read until needed.

    `moves_rows` says whether ON UPDATE CASCADE through this foreign key would change a child row's own primary key.
    """

    key: ForeignKey
    places: Sequence[int]
    moves: Iterator[ParentKeyChange]
    weights: KeyCollationNormalizer
    _: KW_ONLY
    moves_rows: bool
    is_in_doubt: bool = field(default=False, init=False)
    """Whether any child row to restore refers to a parent key that has since passed to another parent row."""
    needs_parents_undone: bool = field(default=False, init=False)
    """Whether some restored child row would refer to its original parent row only if the changes to the parent
    table are undone as well.
    """
    unread: str = field(default="", init=False)
    """The reason why the parent table's changes could not be read from the binlog. It is empty if they were read,
    or if no row to restore depends on them.
    """
    _keys: sqlite3.Connection | None = field(default=None, init=False)

    def close(self) -> None:
        if self._keys is not None:
            self._keys.close()

    def record_child_changes(self, numbered_changes: Sequence[RowChangesWithTransactionNumber]) -> None:
        """Record which parent keys the child table's rows referred to before the transactions to undo changed those
        rows. Pass the row changes oldest first.
        """
        dropped = [
            (key, turn)
            for turn, steps in numbered_changes
            for key in set(map(self._formerly_referenced_parent_key, steps))
            if key
        ]
        self._record_referenced_keys(_RECORD_FORMER_PARENT_SQL, dropped)
        if self.moves_rows:
            held = (
                (foreign_key_value_of_row_image(new, self.places), turn)
                for turn, steps in numbered_changes
                for _, new in steps
            )
            self._record_referenced_keys(
                _RECORD_CURRENT_PARENT_SQL, [(key, turn) for key, turn in held if key and all(key)]
            )

    def _record_referenced_keys(self, statement: str, keys: Sequence[tuple[KeyValueLiterals, int]]) -> None:
        if keys and self._open_key_history_database().execute("SELECT 1 FROM history LIMIT 1").fetchone():
            weights = self.weights.normalize_keys(key for key, _ in keys)
            rows = [("\t".join(key), weights[key], turn) for key, turn in keys]
            self.is_in_doubt |= self._open_key_history_database().executemany(statement, rows).rowcount > 0

    def has_lost_original_parent_row(self, step: RowImagePair) -> bool:
        """Tell whether a child row, once restored, would refer to a key that no longer belongs to its original parent
        row. Also update `needs_parents_undone`.

        `step` is the row's net change. Its individual changes must have been passed to `record_child_changes` before.
        """
        if not self.is_in_doubt:
            return False
        held = "\t".join(foreign_key_value_of_row_image(step[1], self.places))
        if self._open_key_history_database().execute("SELECT 1 FROM held WHERE key = ?", (held,)).fetchone():
            # An ON UPDATE CASCADE has changed primary keys in the child table without logging that. The child row that
            # now has this key may therefore belong to a different parent.
            return True
        query, key = ("SELECT is_lost FROM noted WHERE key = ?", "\t".join(self._formerly_referenced_parent_key(step)))
        found = self._open_key_history_database().execute(query, (key,)).fetchone()
        self.needs_parents_undone |= found is not None and not found[0]
        return bool(found and found[0])

    def _formerly_referenced_parent_key(self, step: RowImagePair) -> KeyValueLiterals:
        """Given a child row's before-image and after-image, return the foreign key value that the row had before but no
        longer has. Return an empty tuple if the value is unchanged, NULL or not logged.
        """
        before, after = step
        key = foreign_key_value_of_row_image(before, self.places)
        return key if all(key) and key != foreign_key_value_of_row_image(after, self.places) else ()

    def _open_key_history_database(self) -> sqlite3.Connection:
        if self._keys is None:
            self._keys = open_temporary_sqlite()
            self._keys.execute(_CREATE_KEY_HISTORY_SQL)
            self._keys.execute("CREATE TABLE noted (key PRIMARY KEY, is_lost) WITHOUT ROWID")
            self._keys.execute("CREATE TABLE held (key PRIMARY KEY) WITHOUT ROWID")
            try:
                while moves := list(islice(self.moves, _KEY_CHANGES_PER_BATCH)):
                    self._apply_parent_key_changes(self._keys, moves)
            except NotReproducibleInSqlError as error:
                self.unread = str(error)
        return self._keys

    def _apply_parent_key_changes(self, keys: sqlite3.Connection, moves: Sequence[ParentKeyChange]) -> None:
        weights = self.weights.normalize_keys(key for each in moves for key in (each.old, each.new) if key)
        keys.executemany("INSERT OR IGNORE INTO history (weight) VALUES (?)", zip(weights.values()))

        def change(what: str, **values: object) -> None:
            keys.execute(f"UPDATE history SET {what} WHERE weight = :weight", values)  # noqa: S608

        for each in moves:
            old, new = weights.get(each.old), weights.get(each.new)
            if old == new:  # Only the spelling changed; the keys are equal under the collation.
                continue
            # When a parent row loses its key, remember the row's new key, or the hash of its values if it was deleted.
            # That identifies the row if it later gets its old key back.
            if old and each.origin is KeyChangeOrigin.OTHERS:
                change(_KEY_FREED_SET_CLAUSE, weight=old, turn=each.turn, mark=new or each.digest)
            if old and new and each.origin is KeyChangeOrigin.OTHERS:
                change("moved = :turn", weight=new, turn=each.turn)
            if new:
                change(
                    _KEY_ASSIGNED_SET_CLAUSE_BY_ORIGIN[each.origin], weight=new, turn=each.turn, mark=old or each.digest
                )
