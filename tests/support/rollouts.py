"""Draws a mistake that is followed by a data migration, for the drills of undo and recovery."""

import json
import random
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

TABLE = "orders"
_BULK = "bulk update"
_KINDS = ("backfill", "backfill", "unit", "to a column", "to a table", "to a new table", _BULK)

Rows = set[tuple[Any, ...]]
"""Each row begins with the name of its table and its id."""


class Rollout:
    """Holds the statements of one seed, each a transaction for the current schema.

    A migration names all rows, also those that the mistake deleted, as it would have done without
    the mistake. Some of its statements therefore change nothing at the source.
    """

    def __init__(self, seed: int, mistakes: Iterable[str]) -> None:
        self._chance = chance = random.Random(f"rollout {seed}")
        self._size = size = chance.choice((40, 60, 120))
        kind, verb = chance.choice(_KINDS), chance.choice(list(mistakes))
        self._pace = chance.choice(("in one statement", "in batches", "row by row"))
        self._where = chance.choice(("", "", "state = 'paid'", "total > 15"))
        self.changes_columns = kind != _BULK
        is_logged = chance.randrange(2)
        self.creation = [
            f"SET sql_log_bin = {is_logged}",
            f"CREATE TABLE {TABLE} (id INT PRIMARY KEY, total INT, state CHAR(4), note TEXT)",
            "CREATE TABLE details (id INT PRIMARY KEY, visits INT)",
            _insert(range(1, size + 1)),
            f"INSERT INTO details SELECT id, 0 FROM {TABLE}",
            "SET sql_log_bin = 1",
        ]
        alteration, migration = self._migration(kind)
        is_early = bool(alteration) and chance.random() < 0.3
        self.before = alteration if is_early else []
        hit = chance.choice((f"id > {size - 10}", "id % 4 = 1", "id IN (7, 20)"))
        change = chance.choice(("total = 0", "total = 1, note = 'wrong'", "state = 'void'"))
        self.mistake = {
            "DELETE": f"DELETE FROM {TABLE} WHERE {hit}",
            "UPDATE": f"UPDATE {TABLE} SET {change} WHERE {hit}",
            "INSERT": _insert(range(size + 10, size + 15)),
        }[verb]
        work = [_insert([size + 1]), f"UPDATE {TABLE} SET state = 'sent' WHERE id = 2"]
        self.after = [*work, *([] if is_early else alteration), *migration]
        self.after += ["UPDATE details SET visits = visits + 1 WHERE id = 3"]
        self.verb = verb
        self._text = (
            f"{'new tables' if is_logged else 'tables older than the log'}: "
            f"{'DDL, ' * is_early}{verb} ({change if verb == 'UPDATE' else 'rows'}), "
            f"{kind} {self._pace}{f' where {self._where}' if self._where else ''}"
        )

    def __str__(self) -> str:
        return self._text

    def _migration(self, kind: str) -> tuple[list[str], list[str]]:
        """Return the DDL that prepares the migration, and the statements that perform it."""
        alter, update = f"ALTER TABLE {TABLE}", f"UPDATE {TABLE} SET"
        drop = f"{alter} DROP note"
        if kind == "backfill":
            column = self._chance.choice(("INT", "INT NOT NULL DEFAULT 0"))
            return [f"{alter} ADD gross {column}"], self._paced(f"{update} gross = total * 2")
        if kind == "unit":
            column = self._chance.choice(("BIGINT", "DECIMAL(12,2)"))
            return [f"{alter} MODIFY total {column}"], self._paced(f"{update} total = total * 100")
        if kind == "to a column":
            copy = f"{update} remark = UPPER(note)"
            return [f"{alter} ADD remark VARCHAR(40)"], [*self._paced(copy), drop]
        if kind == "to a table":
            copy = f"UPDATE details JOIN {TABLE} USING (id) SET remark = note"
            return ["ALTER TABLE details ADD remark TEXT"], [*self._paced(copy), drop]
        if kind == "to a new table":
            create = "CREATE TABLE notes (id INT PRIMARY KEY, remark TEXT)"
            return [create], [*self._paced(f"INSERT INTO notes SELECT id, note FROM {TABLE}"), drop]
        if self._pace == "row by row":  # that would be an application's ordinary work
            self._pace = "in one statement"
        return [], self._paced(f"{update} total = total + 500")

    def _paced(self, statement: str) -> list[str]:
        """Divide a statement among the rows, including those beyond the first ones."""
        if self._pace == "in one statement":
            return [f"{statement} WHERE {self._where}" if self._where else statement]
        step = 1 if self._pace == "row by row" else self._chance.choice((20, 30))
        also = f" AND {self._where}" if self._where else ""
        return [
            f"{statement} WHERE id BETWEEN {first} AND {first + step - 1}{also}"
            for first in range(1, self._size + 15, step)
        ]

    def fault(self, wrong: Rows, *, is_exact: bool, is_accepted: bool, saved: str | None) -> str:
        """Say which promise a command with exit 0 has broken by these rows, if it has broken any.

        `is_accepted` stands for --accept-dependent, and `saved` is the file with the keys.
        """
        some = sorted(wrong, key=str)[:4]
        if wrong and is_exact:
            return f"called exact, but these rows differ: {some}"
        if wrong and self.changes_columns and not is_accepted:
            return f"exit 0 after a data migration, but these rows differ: {some}"
        rows = map(json.loads, Path(saved).read_text().splitlines() if saved else ())
        keys = {int(row["key"]["id"]) for row in rows if row["table"].endswith(f".{TABLE}")}
        unsaved = {row[1] for row in wrong if row[0] == TABLE} - keys
        return f"wrong rows are not saved: {sorted(unsaved)}" if unsaved and is_accepted else ""


def rows_of(ask: Callable[[str], Iterable[Any]], schema: str) -> Rows:
    """Read all rows of a schema with the function `ask`."""
    return {
        (table, *row)
        for (table,) in ask(f"SHOW TABLES FROM {schema}")
        for row in ask(f"SELECT * FROM {schema}.{table}")
    }


def _insert(ids: Iterable[int]) -> str:
    rows = (f"({n}, {n}, '{('paid', 'paid', 'open')[n % 3]}', 'note {n}')" for n in ids)
    return f"INSERT INTO {TABLE} (id, total, state, note) VALUES {', '.join(rows)}"
