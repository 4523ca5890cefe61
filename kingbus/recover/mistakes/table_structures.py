"""Reads a table's current definition from the server: engine, keys, triggers and foreign keys."""

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Any

from kingbus.base.texts import quote_sql_identifier
from kingbus.mysql.rows.definitions import ColumnDefinition, QueryFunction, fetch_column_definitions
from kingbus.mysql.servers.foreign_keys import ForeignKey, read_foreign_keys
from kingbus.mysql.servers.privileges import Grants
from kingbus.mysql.statements.statement import CHANGE_KINDS, QualifiedTableName
from kingbus.mysql.statements.summary import is_provider_table
from kingbus.recover.mistakes.errors import UndoRefusedError
from kingbus.recover.mistakes.programs import find_tables_in_program_writes, may_program_body_change_rows


@dataclass(frozen=True, slots=True)
class Trigger:
    """A trigger on a table, as read from information_schema.

    `kind` is "insert", "update" or "delete". `may_write_other_rows` says whether the trigger may change rows other than
    the row that fired it.
    """

    name: str
    kind: str
    may_write_other_rows: bool
    body: str
    uses_oracle_sql_mode: bool = False
    """Whether the trigger was created with sql_mode=ORACLE. Such a trigger can call a procedure without the keyword
    CALL, so scanning its body may miss writes.
    """

    @property
    def reads_old_row(self) -> bool:
        return bool(re.search(r'(?i)\bOLD[`"]?\.', self.body))

    def may_write_to(self, table: QualifiedTableName) -> bool:
        """Tell whether this trigger may change `table`: its body may write rows, and mentions the table's name. Stored
        routines that the trigger calls are not examined.
        """
        return self.may_write_other_rows and self._body_has_table_after(r"(?<![\w$])", table)

    def inserts_into_table(self, table: QualifiedTableName) -> bool:
        """Tell whether the trigger's body has an INSERT or REPLACE into this table."""
        return self._body_has_table_after(r"\b(INSERT|REPLACE)\s+((IGNORE|INTO)\s+)*", table)

    def updates_table(self, table: QualifiedTableName) -> bool:
        return self._body_has_table_after(r"\bUPDATE\s+(IGNORE\s+)?", table)

    def deletes_from_table(self, table: QualifiedTableName) -> bool:
        return self._body_has_table_after(r"\b(DELETE\b[^;]*?\bFROM|REPLACE(\s+INTO)?)\s+", table)

    def _body_has_table_after(self, words: str, table: QualifiedTableName) -> bool:
        name = re.escape(table.name.replace("`", "``"))
        return bool(re.search(rf'(?i){words}([^\s(]+\.)?[`"]?{name}(?![\w$])', self.body))

    def may_assign_column(self, column: str) -> bool:
        """Tell whether the trigger's body assigns to this column of the NEW row."""
        name = re.escape(column.replace("`", "``"))
        return bool(re.search(rf'(?i)\bNEW[`"]?\.[`"]?{name}[`"]?\s*:?=', self.body))


@dataclass(frozen=True, slots=True, kw_only=True)
class TableStructure:
    """A table's current columns, unique keys, triggers and foreign keys, as read from a database server. Column names
    in keys are in lower case.
    """

    table: QualifiedTableName
    columns: Sequence[ColumnDefinition] = ()
    key: tuple[str, ...] = ()
    """The columns that identify a row: those of the primary key, or else of the first unique key without nullable
    columns. Empty if the table has neither.
    """
    key_index_name: str = ""
    unique_keys: tuple[tuple[str, ...], ...] = ()
    computed_unique_key_names: tuple[str, ...] = ()
    """The names of unique keys over prefixes, expressions or generated columns."""
    triggers: tuple[Trigger, ...] = ()
    are_triggers_visible: bool = True
    foreign_keys_to_parents: tuple[ForeignKey, ...] = ()
    foreign_keys_from_children: tuple[ForeignKey, ...] = ()
    all_foreign_keys: Sequence[ForeignKey] = ()
    """Every foreign key of the server, for following a cascade beyond the table's children."""


class SchemaReader:
    """Reads table definitions, triggers and foreign keys from a server's information_schema."""

    def __init__(self, ask: QueryFunction, grants: Grants, *, is_mariadb: bool) -> None:
        self._ask = ask
        self._is_mariadb = is_mariadb
        self.grants = grants
        self.foreign_keys = read_foreign_keys(ask)

    def read_undoable_table(self, table: QualifiedTableName) -> TableStructure | None:
        """Read a table's definition for `kingbus recover undo`. Raises UndoRefusedError if the table is missing,
        system-versioned or non-transactional.

        Return None for a MariaDB sequence, because an undo never sets back a sequence or an AUTO_INCREMENT counter.
        """
        found = list(self._look_up(table).values())
        if not found:
            raise UndoRefusedError(
                f"the table {table} does not exist at the target server, or this MySQL user lacks "
                "the privilege to see it"
            )
        type_, engine, transactions = found[0]
        if type_ == "SEQUENCE":
            return None
        self.check_not_system_versioned(table)
        if transactions != "YES":
            raise UndoRefusedError(
                f"the storage engine of {table} ({engine or type_}) has no transactions, so an undo could stop halfway"
            )
        return self.read_table_structure(table)

    def check_not_system_versioned(self, table: QualifiedTableName) -> None:
        """Raise UndoRefusedError if `table` is a MariaDB system-versioned table, because an undo cannot rewrite its row
        history.
        """
        if self._is_mariadb and "SYSTEM VERSIONED" in (type_ for type_, *_ in self._look_up(table).values()):
            raise UndoRefusedError(
                f"{table} is system-versioned, and its history cannot be rewritten",
                hint="to see the table's former rows, query it with FOR SYSTEM_TIME ALL",
            )

    def is_readable_base_table(self, table: QualifiedTableName) -> bool:
        """Tell whether `table` is an ordinary table that this user may read."""
        return self.grants.has_privilege("SELECT", table) and "BASE TABLE" in (
            type_ for type_, *_ in self._look_up(table).values()
        )

    def read_table_structure(self, table: QualifiedTableName) -> TableStructure:
        """Read the columns, unique keys, triggers and foreign keys of an existing table, whatever its storage engine.
        Raises NotReproducibleInSqlError.
        """
        names = (table.schema, table.name)
        parts = self._ask(
            "SELECT index_name, column_name, nullable, sub_part FROM information_schema.statistics WHERE table_schema ="
            " %s AND table_name = %s AND non_unique = 0 ORDER BY index_name <> 'PRIMARY', index_name, seq_in_index",
            names,
        )
        indexes = [list(index) for _, index in groupby(parts, lambda part: part[0])]
        unique = {
            index[0][0]: tuple(name.lower() for _, name, *_ in index)
            for index in indexes
            # Skip functional indexes, for whose expression parts information_schema reports no column name.
            if all(name for _, name, *_ in index)
        }
        with_null = {index for index, _, null, _ in parts if null}
        key_index = next((index for index in unique if index not in with_null), "")
        columns = self.read_column_definitions(table)
        stored = {each.name for each in columns if not each.is_generated}
        computed = {index for index, name, _, prefix in parts if prefix or name not in stored}
        return TableStructure(
            table=table,
            columns=columns,
            key=unique.get(key_index, ()),
            key_index_name=key_index,
            unique_keys=tuple(unique.values()),
            computed_unique_key_names=tuple(sorted(computed)),
            triggers=self.read_triggers(table),
            are_triggers_visible=self.grants.has_privilege("TRIGGER", table),
            foreign_keys_to_parents=tuple(key for key in self.foreign_keys if key.child_table == table),
            foreign_keys_from_children=tuple(key for key in self.foreign_keys if key.parent_table == table),
            all_foreign_keys=self.foreign_keys,
        )

    def read_column_definitions(self, table: QualifiedTableName) -> list[ColumnDefinition]:
        """Read a table's column definitions. Raises NotReproducibleInSqlError."""
        return fetch_column_definitions(self._ask, table.schema, table.name, is_mariadb=self._is_mariadb)

    def read_first_index_columns(self, table: QualifiedTableName) -> set[str]:
        """Return the lower-case name of the first column of each of the table's indexes."""
        found = self._ask(
            "SELECT column_name FROM information_schema.statistics"
            " WHERE table_schema = %s AND table_name = %s AND seq_in_index = 1",
            (table.schema, table.name),
        )
        return {name.lower() for (name,) in found if name}

    def why_select_may_change_rows(self, name: QualifiedTableName) -> str:
        """Return why a SELECT from `name` might change rows, or "" if it cannot. The name may be a view, which can call
        a stored function that writes.

        The result, such as "which is a view", is meant to follow the name in a message.
        """
        if "VIEW" in (listed := [type_ for type_, *_ in self._look_up(name).values()]):
            return "which is a view"
        # The name is not a view if information_schema lists it as a table, or omits it although this MySQL user can see
        # the whole schema. An omitted name is a temporary table or an alias.
        if listed or self.grants.has_privilege("SELECT", QualifiedTableName(name.schema, "")):
            return ""
        return (
            "a table or view that this MySQL user cannot see without SELECT, TRIGGER ON "
            f"{quote_sql_identifier(name.schema)}.*"
        )

    def why_write_may_change_other_tables(self, name: QualifiedTableName) -> str:
        """Return why writing to the table `name` might also change other tables (it may be a view, or have a trigger
        that writes), or "" if it cannot.
        """
        if is_provider_table(name):
            return ""  # No server allows a trigger in the schema `mysql`, which few accounts can see.
        if doubt := self.why_select_may_change_rows(name):
            return doubt
        for table in self._look_up(name):
            if not self.grants.has_privilege("TRIGGER", table):
                return f"whose triggers this MySQL user cannot see without TRIGGER ON {table.sql}"
            for trigger in self.read_triggers(table):
                if trigger.may_write_other_rows:
                    return f"a table whose trigger {trigger.name} may change other tables"
        return ""

    def why_function_may_change_rows(self, name: QualifiedTableName) -> str:
        """Return why calling the stored function `name` might change rows, or "" if its body does not write.

        A function that information_schema does not list is assumed to write, because this MySQL user may merely lack
        the privilege to see it.
        """
        bodies = self._ask(
            "SELECT routine_definition FROM information_schema.routines"
            " WHERE routine_schema = %s AND routine_name = %s AND routine_type = 'FUNCTION'",
            (name.schema, name.name),
        )
        is_harmless = bodies and not any(may_program_body_change_rows(body) for (body,) in bodies)
        return "" if is_harmless else "which may be a stored function that changes rows in other tables"

    def describe_trigger_rollback_risk(self, table: QualifiedTableName, kinds: Collection[str]) -> str:
        """Return why rolling back changes to `table` might not revert everything that its triggers write, for example
        to a MyISAM table. Return an empty string if a rollback is safe.

        `kinds` are the kinds of row changes (insert, update, delete) that would fire triggers.
        """
        # With enforce_gtid_consistency on, a rollback is always complete, because MySQL refuses statements that change
        # both transactional and non-transactional tables.
        if not self._is_mariadb and self._ask("SELECT @@enforce_gtid_consistency = 'ON'", ())[0][0]:
            return ""
        ahead, seen = [(table, kinds)], {table}
        while ahead:
            at, fired = ahead.pop()
            if not self.grants.has_privilege("TRIGGER", at):
                return f"this user cannot see the triggers of {at} without TRIGGER ON {at.sql}"
            for trigger in self.read_triggers(at):
                if trigger.kind not in fired or not trigger.may_write_other_rows:
                    continue
                used = find_tables_in_program_writes(trigger.body, at.schema)
                if used is None or trigger.uses_oracle_sql_mode:
                    return f"trigger {trigger.name} on {at} does not show which tables it changes"
                for other in sorted(used - seen, key=str):
                    if [row[2] for row in self._look_up(other).values()] != ["YES"]:
                        return (
                            f"trigger {trigger.name} on {at} uses {other}, which is not a table "
                            "with transactions, or is not visible to this MySQL user"
                        )
                    if self._has_sequence_default(other):
                        return f"trigger {trigger.name} on {at} uses {other}, which has a sequence"
                    seen.add(other)
                    ahead.append((other, CHANGE_KINDS))
        return ""

    def _has_sequence_default(self, table: QualifiedTableName) -> bool:
        return bool(
            self._ask(
                "SELECT 1 FROM information_schema.columns WHERE table_schema = %s"
                " AND table_name = %s AND column_default LIKE '%%nextval(%%'",
                (table.schema, table.name),
            )
        )

    def _look_up(self, name: QualifiedTableName) -> dict[QualifiedTableName, Sequence[Any]]:
        """Map each match of `name` to its table type, engine, and support for transactions."""
        found = self._ask(
            "SELECT t.table_schema, t.table_name, t.table_type, t.engine, e.transactions"
            " FROM information_schema.tables t"
            " LEFT JOIN information_schema.engines e ON e.engine = t.engine"
            " WHERE t.table_schema = %s AND t.table_name = %s",
            (name.schema, name.name),
        )
        return {QualifiedTableName(schema, table): facts for schema, table, *facts in found}

    def read_triggers(self, table: QualifiedTableName) -> tuple[Trigger, ...]:
        found = self._ask(
            "SELECT trigger_name, event_manipulation, action_statement, sql_mode LIKE '%%ORACLE%%'"
            " FROM information_schema.triggers"
            " WHERE event_object_schema = %s AND event_object_table = %s ORDER BY 1",
            (table.schema, table.name),
        )
        return tuple(
            Trigger(name, kind, bool(is_opaque) or may_program_body_change_rows(body), body or "", bool(is_opaque))
            for name, kinds, body, is_opaque in found
            for kind in kinds.lower().split(",")
        )
