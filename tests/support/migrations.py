"""A table's definition, and random migrations of it, for the drills of undo and recovery. Pure."""

import itertools
import random
from collections.abc import Callable
from dataclasses import dataclass, replace


@dataclass(frozen=True, slots=True)
class Kind:
    """Column types of which each is wider than the one before, and a value for each number."""

    types: tuple[str, ...]
    value: Callable[[int], str]
    doubts: tuple[Kind, ...] = ()
    """What it may be narrowed or converted to."""


def _text(charset: str, *doubts: Kind) -> Kind:
    types = "VARCHAR(20)", "VARCHAR(60)", "VARCHAR(300)", "TEXT"
    return Kind(tuple(f"{each} CHARACTER SET {charset}" for each in types), "'vé{}'".format, doubts)


def _state(number: int) -> str:
    return ("'new'", "'paid'", "'sent'")[number % 3]


_INTEGERS = "SMALLINT", "MEDIUMINT", "INT", "BIGINT"
_UNSIGNED = Kind(tuple(f"{each} UNSIGNED" for each in _INTEGERS), lambda n: str(65_535 - n))
_TINY = Kind(("TINYINT",), lambda n: str(n % 100))
_SHORT = Kind(("VARCHAR(3) CHARACTER SET utf8mb4",), lambda n: f"'{n % 1000}'")
NUMBER = Kind(_INTEGERS, lambda n: str(-200 - n), (_TINY, _UNSIGNED, _text("utf8mb4")))
TEXT = _text("utf8mb4", _SHORT, _text("latin1"))
KINDS = (
    NUMBER,
    TEXT,
    replace(_UNSIGNED, doubts=(_TINY, NUMBER)),
    _text("latin1", TEXT),
    Kind(
        ("DECIMAL(8,2)", "DECIMAL(12,2)", "DECIMAL(16,4)"),
        "{}.95".format,
        (Kind(("DECIMAL(12,1)",), "{}.5".format), NUMBER),
    ),
    Kind(
        ("DATETIME", "DATETIME(3)", "DATETIME(6)"),
        lambda n: f"'{2000 + n}-02-03 04:05:06'",
        (Kind(("DATE",), lambda n: f"'{2000 + n}-02-03'"),),
    ),
    Kind(
        ("ENUM('new','paid','sent')", "ENUM('new','paid','sent','lost')"),
        _state,
        (Kind(("ENUM('draft','new','paid','sent')",), _state), TEXT),
    ),
)


@dataclass(frozen=True, slots=True)
class Column:
    """`origin` is its first name, by which it is known through all renames."""

    origin: str
    name: str
    kind: Kind
    width: int = 0

    def __str__(self) -> str:
        return f"{self.name} {self.kind.types[self.width]}"


@dataclass(frozen=True, slots=True)
class Definition:
    """A table's name, and the columns that migrations may change. It also has `id` and `amount`."""

    name: str
    columns: tuple[Column, ...]

    @classmethod
    def of(cls, name: str, kinds: dict[str, Kind]) -> Definition:
        return cls(name, tuple(Column(each, each, kind) for each, kind in kinds.items()))

    def plus(self, column: Column) -> Definition:
        """With this column, in place of the one of the same origin."""
        return replace(self, columns=(*self.minus(column).columns, column))

    def minus(self, column: Column) -> Definition:
        kept = tuple(each for each in self.columns if each.origin != column.origin)
        return replace(self, columns=kept)


@dataclass(frozen=True, slots=True)
class Migration:
    """One statement of DDL."""

    what: str
    before: Definition
    after: Definition
    statement: str
    clause: str = ""
    """Of its ALTER TABLE, if it can be done as an online schema change."""
    doubted: Column | None = None
    """The column that it narrows or converts, which takes an empty `sql_mode`."""

    @property
    def renamed(self) -> dict[str, str]:
        """The new name of each column that it renames."""
        names = {each.origin: each.name for each in self.after.columns}
        pairs = ((each.name, names.get(each.origin, each.name)) for each in self.before.columns)
        return {old: new for old, new in pairs if old != new}


class Migrator:
    """Draws migrations in the syntax that all servers share."""

    def __init__(self, chance: random.Random) -> None:
        self.chance = chance
        self._numbers = itertools.count(1)

    def harmless(self, table: Definition) -> Migration:
        """One that leaves no doubt about what a row holds afterwards."""
        if self.chance.random() < 0.8:
            return self.alteration(table)
        name, after = table.name, replace(table, name=f"renamed{next(self._numbers)}")
        choices = (
            Migration("rename", table, after, f"RENAME TABLE {name} TO {after.name}"),
            Migration("rename", table, after, f"ALTER TABLE {name} RENAME TO {after.name}"),
            Migration("optimize", table, table, f"OPTIMIZE TABLE `{name}`"),
        )
        return self.chance.choice(choices)

    def alteration(self, table: Definition) -> Migration:
        """A harmless one that has a `clause`."""
        chance, number = self.chance, next(self._numbers)
        column = chance.choice(table.columns)
        new = Column(f"c{number}", f"c{number}", chance.choice(KINDS))
        default = chance.choice(("", f" NOT NULL DEFAULT {new.kind.value(number)}"))
        place = chance.choice(("", "", " FIRST", f" AFTER {column.name}"))
        renamed, wider = replace(column, name=new.name), replace(column, width=column.width + 1)
        choices = [
            ("index", table, f"ADD INDEX i{number} (amount, id)"),
            ("comment", table, f"COMMENT 'release {number}'"),
            ("rebuild", table, chance.choice(("ENGINE=InnoDB", "FORCE"))),
            ("move", table, f"MODIFY {column} {chance.choice(('FIRST', 'AFTER id'))}"),
            *[("add", table.plus(new), f"ADD COLUMN {new}{default}{place}")] * 3,
            *[("change", table.plus(renamed), f"CHANGE COLUMN {column.name} {renamed}")] * 2,
        ]
        if " TEXT" not in str(column):
            value = column.kind.value(number)
            choices += [("default", table, f"ALTER COLUMN {column.name} SET DEFAULT {value}")]
        if wider.width < len(column.kind.types):
            choices += [("widen", table.plus(wider), f"MODIFY {wider}")] * 3
        if len(table.columns) > 2:
            choices += [("drop", table.minus(column), f"DROP COLUMN {column.name}")] * 2
        what, after, clause = chance.choice(choices)
        return Migration(what, table, after, f"ALTER TABLE {table.name} {clause}", clause)

    def doubtful(self, table: Definition) -> Migration:
        """One that narrows or converts a column, unless none is left to do that to."""
        if not (columns := [each for each in table.columns if each.kind.doubts]):
            return self.alteration(table)
        old = self.chance.choice(columns)
        new = replace(old, kind=self.chance.choice(old.kind.doubts), width=0)
        statement = f"ALTER TABLE {table.name} MODIFY {new}"
        return Migration("convert", table, table.plus(new), statement, f"MODIFY {new}", new)
