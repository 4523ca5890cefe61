"""Finds child rows that `kingbus recover undo` would attach to the wrong foreign key parent, by reading from the binlog
which rows of the parent table have gained or lost a referenced key value.

Suppose that customer 7 was deleted after its orders, and a new customer then got the ID 7. The foreign key would accept
the restored orders. Only the binlog shows that the ID now belongs to another customer.

Key values are normalized so that Python can compare them as the database server would. The server is asked for
collation weights, because only the server knows whether 'José' and 'JOSE ' are equal.
"""

import hashlib
import heapq
import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import KW_ONLY, dataclass, field
from enum import Enum, auto
from itertools import compress, islice
from typing import Final, NamedTuple

from kingbus.base.texts import quote_sql_identifier
from kingbus.mysql.rows.definitions import ColumnDefinition, QueryFunction
from kingbus.mysql.rows.errors import NotReproducibleInSqlError, TableAlteredError
from kingbus.mysql.servers.foreign_keys import ForeignKey
from kingbus.mysql.statements.statement import CHANGE_KIND_DELETE
from kingbus.recover.mistakes.log.changes import (
    RowChangesWithTransactionNumber,
    RowImagePair,
    open_temporary_sqlite,
    row_changes_of_event,
)
from kingbus.recover.mistakes.log.decoders import RowDecoderCache
from kingbus.recover.mistakes.log.later_log import LaterChangeCollector
from kingbus.recover.mistakes.log.spools import RowEventGroup
from kingbus.recover.mistakes.values.exact_rows import SqlLiteralRowImage
from kingbus.recover.mistakes.values.sessions import NULL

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

KeyValueLiterals = tuple[str, ...]
"""The value of a key, as one SQL literal for each of the key's columns."""

_WEIGHT_STRING_QUERY_BYTES: Final = 1 << 16


class KeyCollationNormalizer:
    """Converts the values of a key's `columns` to strings that are equal whenever the database server considers the
    values equal.

    For CHAR and VARCHAR columns, the server is queried for the collation weights.
    """

    def __init__(self, columns: Sequence[ColumnDefinition], ask: QueryFunction) -> None:
        self._columns = columns
        self._ask = ask

    def normalize_keys(self, keys: Iterable[KeyValueLiterals]) -> dict[KeyValueLiterals, str]:
        """Map each foreign key value to a string that is equal for all values that the server's collation treats as
        equal.

        In a few collations, different values also share a string, which at worst refuses a safe undo. MariaDB's
        accent-sensitive and Thai collations may give different strings to values that differ only in a trailing
        no-break space or NUL.
        """
        distinct = list(set(keys))
        parts = map(self._normalize_column_values, self._columns, zip(*distinct, strict=True), strict=False)
        return dict(zip(distinct, map("\t".join, zip(*parts, strict=True)), strict=True))

    def _normalize_column_values(self, column: ColumnDefinition, literals: Sequence[str]) -> Iterable[str]:
        if column.type in {"char", "varchar"}:
            return self._query_collation_weights(column, literals)
        if column.type in {"decimal", "datetime", "timestamp", "time"}:
            return map(_strip_trailing_fraction_zeros, literals)
        return literals

    def _query_collation_weights(self, column: ColumnDefinition, literals: Sequence[str]) -> Iterator[str]:
        # Strip trailing spaces before comparing keys, because a foreign key matches a VARCHAR value with trailing
        # spaces to a CHAR value without them, even in a NO PAD collation.
        texts = (f"RTRIM({_collated_literal_sql(each, column)})" for each in literals)
        # Also trim trailing characters that have the same collation weight as a space, as the no-break space often
        # does.
        space = _weight_string_sql(_collated_literal_sql("' '", column), column)
        ((digits,),) = self._ask(f"SELECT HEX({space})", ())
        weights = (f"TRIM(TRAILING X'{digits}' FROM {_weight_string_sql(each, column)})" for each in texts)
        # Fetch a hash of each collation weight, because a weight can be many times as long as its text.
        terms = [f"IFNULL(SHA2({each}, 224), '-')" for each in weights]
        count = max(1, _WEIGHT_STRING_QUERY_BYTES // max(map(len, terms)))
        for at in range(0, len(terms), count):
            listed = ",".join(terms[at : at + count])
            ((found,),) = self._ask(f"SELECT CONCAT_WS(',', {listed})", ())
            yield from found.split(",")


def _strip_trailing_fraction_zeros(literal: str) -> str:
    """Strip the trailing zeros from the fraction of a DECIMAL or time literal, so that a foreign key's child and parent
    values compare equal even if the columns have different scales.
    """
    whole, _, fraction = literal.strip("'").partition(".")
    return f"{whole}.{fraction.rstrip('0')}"


def _weight_string_sql(text: str, column: ColumnDefinition) -> str:
    # For MariaDB's accent-insensitive, case-sensitive (_ai_cs) collations, ask WEIGHT_STRING for level 1 only, because
    # the level that encodes case would also distinguish accents.
    level = " LEVEL 1" if column.collation.endswith("_ai_cs") else ""
    return f"WEIGHT_STRING({text}{level})"


def _collated_literal_sql(literal: str, column: ColumnDefinition) -> str:
    return (
        f"CONVERT({literal} USING {quote_sql_identifier(column.charset)}) "
        f"COLLATE {quote_sql_identifier(column.collation)}"
    )


class KeyChangeOrigin(Enum):
    MISTAKE = auto()
    UNDO = auto()
    """An earlier run of `kingbus recover undo` changed the parent row's key, whichever transactions that
    run reverted.
    """
    OTHERS = auto()


class ParentKeyChange(NamedTuple):
    """One change to the key value by which child rows refer to a row in a foreign key's parent table. `old` is empty
    for an INSERT and `new` for a DELETE; either is also empty if the value is NULL or was not logged.
    """

    old: KeyValueLiterals
    new: KeyValueLiterals
    turn: int
    origin: KeyChangeOrigin
    digest: bytes
    """A hash of the parent row's values after the change, or before the change if the row was deleted or its key set to
    NULL. Equal hashes show that a deleted row was later inserted again unchanged.
    """


def read_parent_key_changes(
    key: ForeignKey, later: LaterChangeCollector, decoders: RowDecoderCache
) -> Iterator[ParentKeyChange]:
    """Yield, in binlog order, each insert, delete or update in the parent table of the foreign key `key` that changed a
    referenced key value.

    Raises NotReproducibleInSqlError if the binlog does not show those changes.
    """
    if why := later.unread.get(key.parent_table):
        raise NotReproducibleInSqlError(why)
    # If a later ALTER TABLE prevents decoding a row event in full, only the referenced key columns are decoded.
    # Remember the DDL positions of such events, to avoid repeating the failed attempt.
    doubtful: set[int] = set()
    for run, mover in _parent_table_row_events(key, later):
        only = key.referenced_columns if run.ddl_position in doubtful else ()
        try:
            decoder = decoders.decoder_for_table_map(key.parent_table, run.table_map_event, run.ddl_position, only)
        except TableAlteredError:
            doubtful.add(run.ddl_position)
            decoder = decoders.decoder_for_table_map(
                key.parent_table, run.table_map_event, run.ddl_position, only := key.referenced_columns
            )
        names = [each.name.lower() for each in decoder.columns]
        places = list(map(names.index, key.referenced_columns))
        stored = [not each.is_generated for each in decoder.columns]
        for rows in decoder.decode_row_events(run.events):
            for before, whole in row_changes_of_event(rows):
                old = foreign_key_value_of_row_image(before, places)
                new = foreign_key_value_of_row_image(whole, places)
                if old == new:
                    continue
                if not all(new):
                    raise NotReproducibleInSqlError(
                        "a changed key of the parent table is missing from its row event, "
                        "because binlog_row_image was not FULL"
                    )
                old = old if all(old) else ()
                values = "\t".join(compress(whole if new else before, stored))
                if new and (only or key.parent_table in decoders.only):
                    # Hash no values if only some columns were decoded, because a subset of the columns cannot prove
                    # that the same row has come back.
                    values = ""
                yield ParentKeyChange(old, new, run.turn, mover, hashlib.sha256(values.encode()).digest())


def foreign_key_value_of_row_image(image: SqlLiteralRowImage, places: Sequence[int]) -> KeyValueLiterals:
    """Return the values at the column indexes `places` of a row image, as a foreign key value.
    Return an empty tuple if the image is empty or any of the values is NULL.
    """
    values = [image[at] for at in places] if image else []
    return () if NULL in values else tuple(values)


def _parent_table_row_events(
    key: ForeignKey, later: LaterChangeCollector
) -> Iterator[tuple[RowEventGroup, KeyChangeOrigin]]:
    """Yield the row events of a foreign key's parent table in binlog order. Each comes with its origin: a transaction
    to undo, an earlier undo, or any other transaction.

    If the transactions to undo only deleted from the parent table, their events are skipped, because a delete cannot
    give a key value to another row.
    """
    mistake = later.mistake
    use = mistake.uses.get(key.parent_table)
    own = (
        mistake.iter_row_event_groups(key.parent_table) if use and use.row_change_kinds != {CHANGE_KIND_DELETE} else ()
    )
    yield from heapq.merge(
        ((run, KeyChangeOrigin.MISTAKE) for run in own),
        (
            (run, KeyChangeOrigin.UNDO if run.is_from_earlier_undo else KeyChangeOrigin.OTHERS)
            for run in later.iter_row_event_groups(key.parent_table)
        ),
        key=lambda each: each[0].turn,
    )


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
