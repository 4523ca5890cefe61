"""The net change of each row of a table, however often the mistake has touched it.

An image is a list of SQL literals, "" for a value that was not logged. The rows are kept in a
temporary SQLite database, which moves to disk when it outgrows its cache.
"""

import hashlib
import sqlite3
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import closing
from typing import NamedTuple

Image = list[str]
Step = tuple[Image, Image]
"""A row before and after one change; empty where it does not exist."""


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


def followed(change: Change, step: Step, clocks: Collection[int]) -> Change:
    """The change after one more step. `clocks` are columns that every update sets."""
    before, after = step
    former, is_broken = list(change.former), change.is_broken
    for at, (left, found) in enumerate(zip(change.left, before, strict=True)):
        if found and found != left:
            if former and (former[at] == left or at in clocks):
                former[at] = found  # somebody else's work, which stays
            else:
                is_broken = True
    after = [new or old for new, old in zip(after, change.left, strict=False)]
    return Change(former, after, is_broken)


class KeyedRows:
    """Follows rows by the columns at `key`, also when these change."""

    def __init__(self, key: Sequence[int], clocks: Collection[int] = ()) -> None:
        self.is_entangled = False
        """Rows have moved to each other's keys. Skipping one would lose or double another."""
        self._key = key
        self._clocks = clocks

    def changes(self, steps: Iterable[Step]) -> Iterator[Change]:
        """Takes the steps oldest first."""
        with closing(_database()) as rows:
            rows.execute("CREATE TABLE r (old, new UNIQUE, former, latter, broken)")
            for step in steps:
                self._take(rows, step)
            rows.execute("CREATE INDEX o ON r (old)")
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
        query = "SELECT rowid, former, latter, broken FROM r WHERE new = ?"
        if old and (known := rows.execute(query, (old,)).fetchone()):
            number, former, left, is_broken = known
            change = followed(Change(_image(former), _image(left), is_broken), step, self._clocks)
        if new and new != old:  # the key was free, so somebody else has removed what we had there
            rows.execute("UPDATE r SET new = NULL, broken = 1 WHERE new = ?", (new,))
        images = "\t".join(change.former), "\t".join(change.left)
        rows.execute(
            "REPLACE INTO r (rowid, old, new, former, latter, broken) VALUES (?, ?, ?, ?, ?, ?)",
            (number, self._key_of(change.former), new, *images, change.is_broken),
        )

    def _net(self, rows: sqlite3.Connection) -> Iterator[Change]:
        """Where a key has passed from one row to another, the change is that of the key.

        Otherwise nothing would show whether two rows that swapped keys are swapped back already.
        """
        for former, left, is_broken, heir, is_heir in rows.execute(
            "SELECT former, latter, broken,"
            " (SELECT latter FROM r s WHERE r.old IS NOT r.new AND s.new = r.old AND NOT s.broken),"
            " (SELECT 1 FROM r s WHERE r.old IS NOT r.new AND s.old = r.new AND NOT s.broken)"
            " FROM r ORDER BY rowid"
        ):
            if is_broken or not (heir or is_heir):
                if former != left or (is_broken and former):
                    yield Change(_image(former), _image(left), bool(is_broken))
                continue
            self.is_entangled |= bool(former and left)
            if former and (former != heir or "" in _image(former)):
                yield Change(_image(former), _image(heir), is_replaced=bool(heir))
            if left and not is_heir:
                yield Change([], _image(left))


def keyless_changes(steps: Iterable[Step]) -> Iterator[Change]:
    """Without a key a row is its values: the mistake has added some and taken others away."""
    with closing(_database()) as rows:
        rows.execute("CREATE TABLE r (digest UNIQUE, added, image)")
        rows.executemany(
            "INSERT INTO r VALUES (?1, ?2, ?3)"
            " ON CONFLICT (digest) DO UPDATE SET added = added + ?2",
            (
                (hashlib.sha256(text.encode()).digest(), added, text)
                for step in steps
                for added, text in zip((-1, 1), map("\t".join, step), strict=True)
                if text
            ),
        )
        for added, text in rows.execute("SELECT added, image FROM r ORDER BY rowid"):
            sides: Step = ([], _image(text)) if added > 0 else (_image(text), [])
            for copy in range(abs(added)):
                yield Change(*sides, copies=abs(added), copy=copy)


def _database() -> sqlite3.Connection:
    rows = sqlite3.connect("")
    rows.execute("PRAGMA journal_mode = OFF")
    rows.execute("PRAGMA cache_size = -16384")  # KiB
    return rows


def _image(text: str | None) -> Image:
    return text.split("\t") if text else []
