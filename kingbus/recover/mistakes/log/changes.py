"""Reduces all changes that the transactions to undo (the "mistake") made to a row to one net change, from the first
before-image to the last after-image.

A row image is a list of SQL literals, with "" for a value that was not logged. The rows are kept in a temporary SQLite
database, which moves to disk when it outgrows its cache.
"""

import hashlib
import sqlite3
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import closing
from enum import IntEnum
from functools import partial
from itertools import groupby, zip_longest
from typing import Final, NamedTuple

from kingbus.recover.mistakes.values.exact_rows import EventRowImages, SqlLiteralRowImage

RowImagePair = tuple[SqlLiteralRowImage, SqlLiteralRowImage]
"""The images of a row before and after one change. An image is empty if the row does not exist."""
RowChangesWithTransactionNumber = tuple[int, list[RowImagePair]]
"""A list of row changes, paired with their position in the binlog. The position is the number of transactions to undo
that had begun by then, which allows merging these changes with those of other transactions.
"""

_CREATE_OLD_KEY_INDEX_SQL: Final = "CREATE INDEX IF NOT EXISTS o ON r (old)"


class LaterRowChange(NamedTuple):
    """The before-image and after-image of a row that was changed by a transaction which `kingbus recover undo` does not
    revert, logged after the first transaction that it does revert.
    """

    before: SqlLiteralRowImage
    after: SqlLiteralRowImage


class EarlierUndoRowChange(LaterRowChange):
    """A row change that an earlier run of `kingbus recover undo` made.

    Such a change may put a row back to the values that the transactions being undone now had left. The row then counts
    as untouched, rather than as deliberately rewritten by an application.
    """

    __slots__ = ()


class LaterRowOutcome(IntEnum):
    """How later transactions have affected a row that `kingbus recover undo` is about to restore."""

    LEFT = 0
    """Since the transactions to undo, nobody has changed the row, or only columns that the undo does not restore have
    changed.
    """
    REWRITTEN = 1
    """A later transaction changed the row again. Even if the row now has the values that the transactions to undo
    wrote, the later transaction set those values.
    """
    MOVED = 2
    """A later transaction gave the row a new primary key value, which occurs nowhere in the transactions to undo."""
    ADOPTED = 3
    """The parent row that this row referred to through a foreign key no longer has that key value, so the restored row
    might point to a different parent.
    """


class NetRowChange(NamedTuple):
    """The net effect of the transactions to undo on one row. `before_image` is the row's image before those
    transactions, and `after_image` its image after them.

    An image is empty if the row did not exist at that time.
    """

    before_image: SqlLiteralRowImage
    after_image: SqlLiteralRowImage
    has_interleaved_change: bool = False
    """Whether another transaction changed the same values of this row between two of the transactions to undo, so that
    the row cannot be restored safely.
    """
    is_key_taken_over: bool = False
    """Whether the transactions to undo gave this row's primary key value to a different row. The after-image then
    describes that other row, so the undo must compare all columns instead of only the changed columns.
    """
    duplicate_count: int = 1
    """In a table without a unique key, how many identical rows were added or removed. Each of those rows gets its own
    `NetRowChange`.
    """
    duplicate_index: int = 0
    """In a table without a unique key, the index of this row among the identical rows that the transactions to undo
    added or removed.
    """
    fate: int = LaterRowOutcome.LEFT
    is_in_key_swap_group: bool = False
    """Whether the transactions to undo may have passed primary key values between this row and other rows, as in a
    swap. Such rows must be restored all together or not at all.
    """
    has_other_columns_updated: bool = False
    """Whether a later transaction updated other columns of this row than the undo restores. The new values may have
    been computed from the wrong values that the undo is reverting.
    """


def complete_after_image(before: SqlLiteralRowImage, after: SqlLiteralRowImage) -> SqlLiteralRowImage:
    """Complete an update's after-image with the unchanged values from its before-image."""
    return [new or old for old, new in zip(before, after, strict=True)] if before and "" in after else after


def row_key_of_image(key: Sequence[int], image: SqlLiteralRowImage) -> str | None:
    return "\t".join([image[at] for at in key] or image) if image else None


def row_changes_of_event(rows: EventRowImages) -> Iterator[RowImagePair]:
    """Yield a (before-image, after-image) pair for each row of a decoded row event. The before-image of an INSERT and
    the after-image of a DELETE are empty.
    """
    for before, after in zip_longest(rows.before, rows.after, fillvalue=SqlLiteralRowImage()):
        yield before, complete_after_image(before, after)


def merge_into_net_change(change: NetRowChange, step: RowImagePair, clocks: Collection[int]) -> NetRowChange:
    """Combine a row's net change so far (`change`) with the row's next before-image and after-image (`step`), and
    return the change from the first before-image to the latest after-image.

    `clocks` holds the indexes of columns such as updated_at, which every update sets and which therefore cause no
    conflict.
    """
    before, after = step
    former, is_broken = list(change.before_image), change.has_interleaved_change
    for at, (left, found) in enumerate(zip(change.after_image, before, strict=True)):
        if found and found != left:
            if former and (former[at] == left or at in clocks):
                # Another transaction wrote this value between two of the transactions to undo, so the undo keeps the
                # value.
                former[at] = found
            # The column's value differs from the value that the previous transaction to undo left, so another
            # transaction changed it in between. An empty `left` is no conflict: the column did not exist yet.
            elif left:
                is_broken = True
    after = [new or old for new, old in zip(after, change.after_image, strict=False)]
    return NetRowChange(
        former, after, is_broken, fate=change.fate, has_other_columns_updated=change.has_other_columns_updated
    )


def columns_to_verify(change: NetRowChange, clocks: Collection[int]) -> set[int]:
    """Return the indexes of the columns that must still hold the values written by the transactions to undo, or else
    restoring this row would overwrite a later change.

    For an UPDATE these are the changed columns, without the updated_at-style columns in `clocks` if any other column
    changed.
    """
    if change.is_key_taken_over or not change.before_image:
        return set(range(len(change.after_image)))
    changed = {at for at, left in enumerate(change.after_image) if left != change.before_image[at]}
    return changed.difference(clocks) or changed


def _row_images_match_where_logged(
    one: SqlLiteralRowImage, other: SqlLiteralRowImage, columns: Collection[int] = ()
) -> bool:
    """Tell whether two row images have equal values at the indexes `columns`, or at all indexes if none are given.
    Values that the binlog omits are ignored.
    """
    if not (one and other):
        return one == other
    return all(one[at] == other[at] for at in columns or range(len(one)) if one[at] and other[at])


class KeyedRowTracker:
    """Computes each row's net change from a table's row events. Rows are identified by their primary or unique key, and
    are tracked through updates that change the key.
    """

    def __init__(self, key: Sequence[int], clocks: Collection[int] = ()) -> None:
        self.is_entangled = False
        """Whether the transactions to undo passed primary key values from one row to another, as in a swap. Restoring
        only some of those rows would then lose or duplicate a row.
        """
        self.reused = ""
        """The primary key of a row that the transactions to undo deleted, if a later transaction used that key for
        another row and then released it. Otherwise an empty string.
        """
        self._key = key
        self._row_key_of_image = partial(row_key_of_image, key)
        self._clocks = clocks
        self._has_later = False

    def iter_net_changes(self, steps: Iterable[RowImagePair]) -> Iterator[NetRowChange]:
        """Yield the net change of each row, from its first before-image to its last after-image.
        `steps` must list the individual row changes in binlog order.
        """
        with closing(open_temporary_sqlite()) as rows:
            self._has_later = False
            # Track three primary key values for each row: `old` from before the transactions to undo, `new` from after
            # them, and `now` from after all later transactions.
            rows.execute("CREATE TABLE r (old, new UNIQUE, now, former, latter, broken, fate, written)")
            for kind, run in groupby(steps, type):
                is_later = issubclass(kind, LaterRowChange)
                if is_later and not self._has_later:
                    # Create the SQLite indexes only at the first row change of a transaction that is not being undone,
                    # because only such changes need them. That is faster than maintaining the indexes from the start.
                    self._has_later = True
                    rows.execute(_CREATE_OLD_KEY_INDEX_SQL)
                    rows.execute("CREATE INDEX IF NOT EXISTS n ON r (now) WHERE now IS NOT NULL")
                take = self._record_later_change if is_later else self._record_change_to_undo
                for step in run:
                    take(rows, step)
            rows.execute(_CREATE_OLD_KEY_INDEX_SQL)
            # If the transactions to undo removed the same primary key value from several rows in turn, mark all but the
            # newest row as conflicting, because the undo can give the key back to only one row.
            rows.execute(
                "UPDATE r SET broken = 1 WHERE EXISTS (SELECT 1 FROM r s WHERE s.old = r.old AND s.rowid > r.rowid)"
            )
            yield from self._read_net_changes(rows)

    def _record_change_to_undo(self, rows: sqlite3.Connection, step: RowImagePair) -> None:
        old, new = map(self._row_key_of_image, step)
        change, number = NetRowChange(*step), None
        query = "SELECT rowid, former, latter, broken, fate, written FROM r WHERE "
        query += "now = ?" if self._has_later else "new = ?"
        if old and (known := rows.execute(query, (old,)).fetchone()):
            number, former, left, is_broken, fate, is_written = known
            so_far = NetRowChange(
                _parse_row_image(former),
                _parse_row_image(left),
                is_broken,
                fate=fate,
                has_other_columns_updated=is_written,
            )
            change = merge_into_net_change(so_far, step, self._clocks)
        if self._has_later or (new and new != old):
            # If another tracked row is still listed under this primary key value, mark that row as conflicting. A key
            # is unique, so a transaction that is not being undone must have removed that row.
            for key in {old, new}:
                rows.execute(
                    "UPDATE r SET new = NULL, now = NULLIF(now, new), broken = 1 WHERE new = ? AND rowid IS NOT ?",
                    (key, number),
                )
        images = "\t".join(change.before_image), "\t".join(change.after_image)
        facts = change.has_interleaved_change, int(change.fate), change.has_other_columns_updated
        rows.execute(
            "REPLACE INTO r (rowid, old, new, now, former, latter, broken, fate, written)"
            " VALUES (?1, ?2, ?3, ?3, ?4, ?5, ?6, ?7, ?8)",
            (number, self._row_key_of_image(change.before_image), new, *images, *facts),
        )

    def _record_later_change(self, rows: sqlite3.Connection, step: RowImagePair) -> None:
        """Apply a row change from a transaction that is not being undone to the SQLite table `rows`, marking any row to
        be restored that the change rewrote or gave a new primary key.

        A new row that only temporarily reused a deleted row's key does not block the undo.
        """
        start, end = map(self._row_key_of_image, step)
        # Use `=` instead of IN when only one key value is searched, because SQLite builds a temporary table for IN,
        # which takes longer than the search itself.
        keys = "= ?2" if start in {end, None} else "IN (?1, ?2)"
        for number, old, new, now, former, left in rows.execute(
            "SELECT rowid, old, new, now, former, latter FROM r"  # noqa: S608
            f" WHERE now {keys} OR old {keys} OR new = ?2",
            (start, end),
        ).fetchall():
            change = NetRowChange(_parse_row_image(former), _parse_row_image(left))
            fixed = columns_to_verify(change, self._clocks).union(self._key)
            was_left, is_left = (_row_images_match_where_logged(change.after_image, each, fixed) for each in step)
            if isinstance(step, EarlierUndoRowChange) and is_left and not was_left:
                rows.execute("UPDATE r SET now = new, fate = 0 WHERE rowid = ?", (number,))
                continue
            if not change.after_image and start and old == start != end:
                self.reused = self.reused or start.replace("\t", ", ")
            if now and now == start:
                key, is_hit = end, not is_left or end != start
            # A later transaction gave this row's primary key value to another row. This row must therefore have been
            # deleted by a foreign key cascade, which the binlog does not show.
            elif now and now == end:
                key, is_hit = None, True
            # Check whether the later transaction has already put back the values that the row had before the
            # transactions to undo, as a previous `kingbus recover undo` would.
            else:
                key, is_hit = (now, bool(old) and _row_images_match_where_logged(change.before_image, step[1]))
            if is_hit:
                fate = LaterRowOutcome.REWRITTEN if key in {None, old, new} else LaterRowOutcome.MOVED
                rows.execute("UPDATE r SET now = ?, fate = ? WHERE rowid = ?", (key, fate, number))
            elif now and now == start and not isinstance(step, EarlierUndoRowChange):
                rows.execute("UPDATE r SET written = 1 WHERE rowid = ?", (number,))

    def _read_net_changes(self, rows: sqlite3.Connection) -> Iterator[NetRowChange]:
        """Yield the net row changes that were collected in the SQLite database `rows`.

        If a primary key value passed from one row to another, yield a single change that replaces the row under that
        key. With one change per row, a repeated undo could not tell whether two rows that swapped keys have already
        been swapped back.
        """
        for former, left, is_broken, fate, written, heir, heirs_fate, is_heir in rows.execute(
            "SELECT r.former, r.latter, r.broken, r.fate, r.written OR IFNULL(h.written, 0), h.latter, IFNULL(h.fate,"
            " 0), (SELECT 1 FROM r s WHERE r.old IS NOT r.new AND s.old = r.new AND NOT s.broken) FROM r LEFT JOIN r h"
            " ON r.old IS NOT r.new AND h.new = r.old AND NOT h.broken ORDER BY r.rowid"
        ):
            change = partial(NetRowChange, fate=fate, has_other_columns_updated=bool(written))
            if is_broken or not (heir or is_heir):
                if former != left or (is_broken and former):
                    broken = bool(is_broken)
                    yield change(_parse_row_image(former), _parse_row_image(left), broken, is_in_key_swap_group=broken)
                continue
            self.is_entangled |= bool(former and left)
            if former and (former != heir or "" in _parse_row_image(former)):
                worse = max(fate, heirs_fate)
                yield change(
                    _parse_row_image(former),
                    _parse_row_image(heir),
                    is_key_taken_over=bool(heir),
                    fate=worse,
                    is_in_key_swap_group=True,
                )
            if left and not is_heir:
                yield change([], _parse_row_image(left), is_in_key_swap_group=True)


def net_changes_of_keyless_table(steps: Iterable[RowImagePair]) -> Iterator[NetRowChange]:
    """Reduce the row changes of a table without a unique key to the rows that were added or removed overall, and yield
    one change for each.

    Rows are identified by all of their values, so an UPDATE counts as one removal and one addition.
    """
    with closing(open_temporary_sqlite()) as rows:
        rows.execute("CREATE TABLE r (digest UNIQUE, added, image, fate)")
        for step in steps:
            for added, text in zip((-1, 1), map("\t".join, step), strict=True):
                if text:
                    _update_keyless_row_count(rows, step, added, text)
        for added, text, fate in rows.execute("SELECT added, image, fate FROM r ORDER BY rowid"):
            sides: RowImagePair = ([], _parse_row_image(text)) if added > 0 else (_parse_row_image(text), [])
            for copy in range(abs(added)):
                yield NetRowChange(*sides, duplicate_count=abs(added), duplicate_index=copy, fate=fate)


def _update_keyless_row_count(rows: sqlite3.Connection, step: RowImagePair, added: int, text: str) -> None:
    """For a table without a unique key, record in the SQLite database `rows` that the row image `text` was added
    (`added` is 1) or removed (-1).

    Transactions to undo adjust the row's count, whereas later transactions only mark the row as changed since.
    """
    digest = hashlib.sha256(text.encode()).digest()
    if not isinstance(step, LaterRowChange):
        rows.execute(
            "INSERT INTO r VALUES (?1, ?2, ?3, 0) ON CONFLICT (digest) DO UPDATE SET added = added + ?2",
            (digest, added, text),
        )
        return
    note = "UPDATE r SET fate = ? WHERE digest = ? AND added * ? < 0"
    rows.execute(
        note, (LaterRowOutcome.MOVED if added < 0 and step.after else LaterRowOutcome.REWRITTEN, digest, added)
    )
    if isinstance(step, EarlierUndoRowChange):
        rows.execute(note, (LaterRowOutcome.LEFT, digest, -added))


def open_temporary_sqlite() -> sqlite3.Connection:
    rows = sqlite3.connect("")
    rows.execute("PRAGMA journal_mode = OFF")
    rows.execute("PRAGMA cache_size = -16384")  # A negative cache size is in KiB.
    return rows


def _parse_row_image(text: str | None) -> SqlLiteralRowImage:
    return text.split("\t") if text else []
