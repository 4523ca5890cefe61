"""A table as the server has it now: engine, keys, triggers and foreign keys."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Any

from kingbus.procedures.undo.errors import RefusedError
from kingbus.rows.definitions import Definition, definitions
from kingbus.servers.foreign_keys import KEYS, RULES, ForeignKey, keys_of
from kingbus.servers.privileges import Grants
from kingbus.statements.programs import may_write
from kingbus.statements.statement import Table

Ask = Callable[[str, Sequence[Any]], Sequence[tuple[Any, ...]]]


@dataclass(frozen=True, slots=True)
class Trigger:
    """`kind` is the change that fires it; `may_write`: to other rows than its own."""

    name: str
    kind: str
    may_write: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Shape:
    """The columns of keys are in lower case."""

    table: Table
    columns: Sequence[Definition] = ()
    key: tuple[str, ...] = ()
    """The first unique key without NULL, if there is one."""
    key_index: str = ""
    unique: tuple[tuple[str, ...], ...] = ()
    triggers: tuple[Trigger, ...] = ()
    shows_triggers: bool = True
    parents: tuple[ForeignKey, ...] = ()
    children: tuple[ForeignKey, ...] = ()
    descendants: tuple[ForeignKey, ...] = ()
    """The keys of children, of their children, and so on."""


def quoted(*names: str) -> str:
    return ".".join("`" + name.replace("`", "``") + "`" for name in names)


def in_sql(table: Table) -> str:
    return quoted(table.schema, table.name)


class Catalogue:
    """Asks the server about its tables."""

    def __init__(self, ask: Ask, grants: Grants, *, is_mariadb: bool) -> None:
        self._ask = ask
        self._is_mariadb = is_mariadb
        self.grants = grants
        self._foreign_keys = keys_of(ask(KEYS, ()), ask(RULES, ()))

    def shape(self, table: Table) -> Shape | None:
        """None for a sequence, which like AUTO_INCREMENT is never set back. Raises RefusedError."""
        names = (table.schema, table.name)
        found = self._ask(
            "SELECT t.table_type, t.engine, e.transactions FROM information_schema.tables t"
            " LEFT JOIN information_schema.engines e ON e.engine = t.engine"
            " WHERE t.table_schema = %s AND t.table_name = %s",
            names,
        )
        if not found:
            raise RefusedError(f"{table} does not exist at the target, or this user may not see it")
        type_, engine, transactions = found[0]
        if type_ == "SEQUENCE":
            return None
        if type_ == "SYSTEM VERSIONED":
            raise RefusedError(
                f"{table} is system-versioned, and its history cannot be rewritten",
                hint="a query with FOR SYSTEM_TIME ALL shows its former rows",
            )
        if transactions != "YES":
            raise RefusedError(
                f"{table} ({engine or type_}) has no transactions, so an undo could stop halfway"
            )
        parts = self._ask(
            "SELECT index_name, column_name, nullable FROM information_schema.statistics"
            " WHERE table_schema = %s AND table_name = %s AND non_unique = 0"
            " ORDER BY index_name <> 'PRIMARY', index_name, seq_in_index",
            names,
        )
        indexes = [list(index) for _, index in groupby(parts, lambda part: part[0])]
        unique = {
            index[0][0]: tuple(name.lower() for _, name, _ in index)
            for index in indexes
            if all(name for _, name, _ in index)  # an expression has none
        }
        with_null = {index for index, _, null in parts if null}
        key_index = next((index for index in unique if index not in with_null), "")
        return Shape(
            table=table,
            columns=self.columns(table),
            key=unique.get(key_index, ()),
            key_index=key_index,
            unique=tuple(unique.values()),
            triggers=self._triggers(table),
            shows_triggers=self.grants.allow("TRIGGER", table),
            parents=tuple(key for key in self._foreign_keys if key.child == table),
            children=tuple(key for key in self._foreign_keys if key.parent == table),
            descendants=self._descendants(table),
        )

    def columns(self, table: Table) -> list[Definition]:
        """Raises InexactError."""
        return definitions(self._ask, table.schema, table.name, is_mariadb=self._is_mariadb)

    def _descendants(self, table: Table) -> tuple[ForeignKey, ...]:
        tables = {table}
        while more := {key.child for key in self._foreign_keys if key.parent in tables} - tables:
            tables |= more
        return tuple(key for key in self._foreign_keys if key.parent in tables)

    def _triggers(self, table: Table) -> tuple[Trigger, ...]:
        found = self._ask(
            "SELECT trigger_name, event_manipulation, action_statement"
            " FROM information_schema.triggers"
            " WHERE event_object_schema = %s AND event_object_table = %s ORDER BY 1",
            (table.schema, table.name),
        )
        return tuple(
            Trigger(name, kind, may_write(body))
            for name, kinds, body in found
            for kind in kinds.lower().split(",")
        )
