"""The net change of each row of a table, however often the mistake has touched it.

An image is a list of SQL literals, "" for a value that was not logged. The rows are kept in a
temporary SQLite database, which moves to disk when it outgrows its cache.
"""

import hashlib
import sqlite3
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import closing
from enum import IntEnum
from functools import partial
from itertools import groupby, zip_longest
from typing import Final, NamedTuple

from kingbus.rows.exact_rows import Image, Rows

Step = tuple[Image, Image]
"""A row before and after one change; empty where it does not exist."""
Turn = tuple[int, list[Step]]
"""Steps, and how many of the mistake's transactions have begun before them."""

_INDEX_OLD: Final = "CREATE INDEX IF NOT EXISTS o ON r (old)"


class LaterStep(NamedTuple):
    """A `Step` of a transaction that is not undone."""

    before: Image
    after: Image


class UndoStep(LaterStep):
    """One of an earlier undo. If it leads back to what the mistake left, nobody has meant that."""

    __slots__ = ()


class Fate(IntEnum):
    """What later steps have done with a row of the mistake."""

    LEFT = 0
    """Nothing, or only to other columns."""
    REWRITTEN = 1
    """If it now is as the mistake left it, then that is somebody else's work."""
    MOVED = 2
    """It lives on under a key that the mistake does not know."""
    ADOPTED = 3
    """Its former parent has lost its key, which another row may have now."""


class Change(NamedTuple):
    """One row without the mistake and with it; empty where it does not exist."""

    former: Image
    left: Image
    is_broken: bool = False
    """Somebody else changed the same values between two of the transactions."""
    is_replaced: bool = False
    """Another row has taken the key, so all columns count."""
    copies: int = 1
    """In a table without a key: how many equal rows there are, each with a `Change`."""
    copy: int = 0
    """How many of them came right before this one."""
    fate: int = Fate.LEFT
    is_tied: bool = False
    """It may belong to the rows that `KeyedRows.is_entangled` is about."""
    is_written: bool = False
    """Others have updated its other columns since, perhaps because of what the mistake left."""


def filled(before: Image, after: Image) -> Image:
    """An update has not changed the columns that its second image lacks."""
    return [new or old for old, new in zip(before, after, strict=True)]


def steps_of(rows: Rows) -> Iterator[Step]:
    """Yield each row of an event before and after its change."""
    for before, after in zip_longest(rows.before, rows.after, fillvalue=Image()):
        yield before, filled(before, after) if before and after else after


def followed(change: Change, step: Step, clocks: Collection[int]) -> Change:
    """The change after one more step. `clocks` are columns that every update sets."""
    before, after = step
    former, is_broken = list(change.former), change.is_broken
    for at, (left, found) in enumerate(zip(change.left, before, strict=True)):
        if found and found != left:
            if former and (former[at] == left or at in clocks):
                former[at] = found  # somebody else's work, which stays
            elif left:  # a column that was added since has no value to differ from
                is_broken = True
    after = [new or old for new, old in zip(after, change.left, strict=False)]
    return Change(former, after, is_broken, fate=change.fate, is_written=change.is_written)


def compared(change: Change, clocks: Collection[int]) -> set[int]:
    """The columns that must be as the mistake left them."""
    if change.is_replaced or not change.former:
        return set(range(len(change.left)))
    changed = {at for at, left in enumerate(change.left) if left != change.former[at]}
    return changed.difference(clocks) or changed


def _is_like(one: Image, other: Image, columns: Collection[int] = ()) -> bool:
    """In these columns or else in all, as far as both have the values."""
    if not (one and other):
        return one == other
    return all(one[at] == other[at] for at in columns or range(len(one)) if one[at] and other[at])


class KeyedRows:
    """Follows rows by the columns at `key`, also when these change."""

    def __init__(self, key: Sequence[int], clocks: Collection[int] = ()) -> None:
        self.is_entangled = False
        """Rows have moved to each other's keys. Skipping one would lose or double another."""
        self.reused = ""
        """The key of a deleted row that another row has held since, and left again."""
        self._key = key
        self._clocks = clocks
        self._has_later = False

    def changes(self, steps: Iterable[Step]) -> Iterator[Change]:
        """Takes the steps oldest first."""
        with closing(temporary_database()) as rows:
            self._has_later = False
            # A row's keys: `old` before the mistake, `new` after it, `now` after later steps.
            rows.execute(
                "CREATE TABLE r (old, new UNIQUE, now, former, latter, broken, fate, written)"
            )
            for kind, run in groupby(steps, type):
                is_later = issubclass(kind, LaterStep)
                if is_later and not self._has_later:
                    # Building an index is faster than keeping it current.
                    self._has_later = True
                    rows.execute(_INDEX_OLD)
                    rows.execute("CREATE INDEX IF NOT EXISTS n ON r (now) WHERE now IS NOT NULL")
                take = self._take_later if is_later else self._take
                for step in run:
                    take(rows, step)
            rows.execute(_INDEX_OLD)
            # Of several rows that once had one key, only the newest can get it back.
            rows.execute(
                "UPDATE r SET broken = 1 WHERE EXISTS"
                " (SELECT 1 FROM r s WHERE s.old = r.old AND s.rowid > r.rowid)"
            )
            yield from self._net(rows)

    def _key_of(self, image: Image) -> str | None:
        return "\t".join([image[at] for at in self._key]) if image else None

    def _take(self, rows: sqlite3.Connection, step: Step) -> None:
        old, new = map(self._key_of, step)
        change, number = Change(*step), None
        query = "SELECT rowid, former, latter, broken, fate, written FROM r WHERE "
        query += "now = ?" if self._has_later else "new = ?"
        if old and (known := rows.execute(query, (old,)).fetchone()):
            number, former, left, is_broken, fate, is_written = known
            so_far = Change(
                _image(former), _image(left), is_broken, fate=fate, is_written=is_written
            )
            change = followed(so_far, step, self._clocks)
        if self._has_later or (new and new != old):
            for key in {old, new}:  # somebody else has taken away the rows that we had there
                rows.execute(
                    "UPDATE r SET new = NULL, now = NULLIF(now, new), broken = 1"
                    " WHERE new = ? AND rowid IS NOT ?",
                    (key, number),
                )
        images = "\t".join(change.former), "\t".join(change.left)
        facts = change.is_broken, int(change.fate), change.is_written
        rows.execute(
            "REPLACE INTO r (rowid, old, new, now, former, latter, broken, fate, written)"
            " VALUES (?1, ?2, ?3, ?3, ?4, ?5, ?6, ?7, ?8)",
            (number, self._key_of(change.former), new, *images, *facts),
        )

    def _take_later(self, rows: sqlite3.Connection, step: Step) -> None:
        """A different row that has held a deleted row's key for a while is no obstacle."""
        start, end = map(self._key_of, step)
        # For each IN, SQLite makes a table, which takes longer than the search.
        keys = "= ?2" if start in {end, None} else "IN (?1, ?2)"
        for number, old, new, now, former, left in rows.execute(
            "SELECT rowid, old, new, now, former, latter FROM r"  # noqa: S608
            f" WHERE now {keys} OR old {keys} OR new = ?2",
            (start, end),
        ).fetchall():
            change = Change(_image(former), _image(left))
            fixed = compared(change, self._clocks).union(self._key)
            was_left, is_left = (_is_like(change.left, each, fixed) for each in step)
            if isinstance(step, UndoStep) and is_left and not was_left:
                rows.execute("UPDATE r SET now = new, fate = 0 WHERE rowid = ?", (number,))
                continue
            if not change.left and start and old == start != end:
                self.reused = self.reused or start.replace("\t", ", ")
            if now and now == start:
                key, is_hit = end, not is_left or end != start
            elif now and now == end:  # the key was free: a cascade leaves no trace
                key, is_hit = None, True
            else:  # it may be back, as after an undo
                key, is_hit = now, bool(old) and _is_like(change.former, step[1])
            if is_hit:
                fate = Fate.REWRITTEN if key in {None, old, new} else Fate.MOVED
                rows.execute("UPDATE r SET now = ?, fate = ? WHERE rowid = ?", (key, fate, number))
            elif now and now == start and not isinstance(step, UndoStep):
                rows.execute("UPDATE r SET written = 1 WHERE rowid = ?", (number,))

    def _net(self, rows: sqlite3.Connection) -> Iterator[Change]:
        """Where a key has passed from one row to another, the change is that of the key.

        Otherwise nothing would show whether two rows that swapped keys are swapped back already.
        """
        for former, left, is_broken, fate, written, heir, heirs_fate, is_heir in rows.execute(
            "SELECT r.former, r.latter, r.broken, r.fate, r.written OR IFNULL(h.written, 0),"
            " h.latter, IFNULL(h.fate, 0),"
            " (SELECT 1 FROM r s WHERE r.old IS NOT r.new AND s.old = r.new AND NOT s.broken)"
            " FROM r LEFT JOIN r h ON r.old IS NOT r.new AND h.new = r.old AND NOT h.broken"
            " ORDER BY r.rowid"
        ):
            change = partial(Change, fate=fate, is_written=bool(written))
            if is_broken or not (heir or is_heir):
                if former != left or (is_broken and former):
                    broken = bool(is_broken)
                    yield change(_image(former), _image(left), broken, is_tied=broken)
                continue
            self.is_entangled |= bool(former and left)
            if former and (former != heir or "" in _image(former)):
                worse = max(fate, heirs_fate)
                yield change(
                    _image(former), _image(heir), is_replaced=bool(heir), fate=worse, is_tied=True
                )
            if left and not is_heir:
                yield change([], _image(left), is_tied=True)


def keyless_changes(steps: Iterable[Step]) -> Iterator[Change]:
    """Without a key a row is its values: the mistake has added some and taken others away."""
    with closing(temporary_database()) as rows:
        rows.execute("CREATE TABLE r (digest UNIQUE, added, image, fate)")
        for step in steps:
            for added, text in zip((-1, 1), map("\t".join, step), strict=True):
                if text:
                    _count(rows, step, added, text)
        for added, text, fate in rows.execute("SELECT added, image, fate FROM r ORDER BY rowid"):
            sides: Step = ([], _image(text)) if added > 0 else (_image(text), [])
            for copy in range(abs(added)):
                yield Change(*sides, copies=abs(added), copy=copy, fate=fate)


def _count(rows: sqlite3.Connection, step: Step, added: int, text: str) -> None:
    """One image of a step, which has added a row without a key (1) or taken it away (-1)."""
    digest = hashlib.sha256(text.encode()).digest()
    if not isinstance(step, LaterStep):
        rows.execute(
            "INSERT INTO r VALUES (?1, ?2, ?3, 0)"
            " ON CONFLICT (digest) DO UPDATE SET added = added + ?2",
            (digest, added, text),
        )
        return
    note = "UPDATE r SET fate = ? WHERE digest = ? AND added * ? < 0"
    rows.execute(note, (Fate.MOVED if added < 0 and step.after else Fate.REWRITTEN, digest, added))
    if isinstance(step, UndoStep):
        rows.execute(note, (Fate.LEFT, digest, -added))


def temporary_database() -> sqlite3.Connection:
    rows = sqlite3.connect("")
    rows.execute("PRAGMA journal_mode = OFF")
    rows.execute("PRAGMA cache_size = -16384")  # KiB
    return rows


def _image(text: str | None) -> Image:
    return text.split("\t") if text else []
