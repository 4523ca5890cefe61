"""For `kingbus recover undo`, finds later statement-format binlog events that may have changed a table indirectly,
through a view, trigger or stored function.

The database server is asked which names are views, have triggers, or are functions that write. The server knows only
its present objects, so a statement that used an object which has since been dropped or replaced is assumed to have
changed any table.
"""

from collections.abc import Iterable, Iterator

from kingbus.mysql.statements.parser import StatementEffect
from kingbus.mysql.statements.reach import find_referenced_objects
from kingbus.mysql.statements.statement import ALL_TABLES, CHANGE_KIND_DDL, ParsedBinlogStatement, QualifiedTableName
from kingbus.recover.mistakes.table_structures import SchemaReader


class IndirectWriteDetector:
    """Detects logged SQL statements that may have changed tables through views, triggers or stored functions, which an
    undo could not see in row events. Call `record_statement` in binlog order.

    For each table or function that a statement uses, the detector stores how many of the transactions to undo preceded
    the last use.
    """

    def __init__(self) -> None:
        self._written: dict[QualifiedTableName, int] = {}
        self._read: dict[QualifiedTableName, int] = {}
        self._called: dict[QualifiedTableName, int] = {}
        # This set contains the tables that were created in the scanned part of the binlog and have no trigger so far.
        self._plain: set[QualifiedTableName] = set()
        self._doubts: dict[str, int] = {}

    def record_statement(self, statement: ParsedBinlogStatement, turn: int) -> None:
        if statement.effect in {StatementEffect.NONE, StatementEffect.ADMINISTERS}:
            return
        reach = find_referenced_objects(statement)
        if reach.is_incomplete:
            self._doubts["does not show which tables it changes"] = turn
        self._called |= dict.fromkeys(reach.possible_stored_functions, turn)
        self._read |= {table: turn for table in reach.tables_read if table not in self._plain}
        if statement.kind != CHANGE_KIND_DDL:
            self._written |= {table: turn for table in statement.tables if table not in self._plain}
        elif "TEMPORARY" not in statement.modifier_keywords:
            self._record_ddl_statement(statement)

    def iter_suspect_statements(self, catalogue: SchemaReader) -> Iterator[tuple[int, str]]:
        """Yield each logged SQL statement that may have changed any table through a view, a trigger or a stored
        function.

        Each result is a pair: the number of transactions to undo that precede the statement, and a description for an
        error message.
        """
        yield from ((turn, text) for text, turn in self._doubts.items())
        for verb, uses, ask in (
            ("writes to", self._written, catalogue.why_write_may_change_other_tables),
            ("reads", self._read, catalogue.why_select_may_change_rows),
            ("calls", self._called, catalogue.why_function_may_change_rows),
        ):
            for name, turn in uses.items():
                if doubt := ask(name):
                    yield turn, f"{verb} {name}, {doubt}"

    def _record_ddl_statement(self, statement: ParsedBinlogStatement) -> None:
        verb, what, subject = statement.verb, statement.object_kind, statement.defined_object_name
        replaces = verb == "DROP" or "REPLACE" in statement.modifier_keywords
        if subject is not None and what == "TRIGGER":
            self._invalidate_no_trigger_cache(statement.tables)
            # DROP TRIGGER and CREATE OR REPLACE TRIGGER do not name the old trigger's table. So assume that every
            # earlier write to a table of this schema may have fired the trigger.
            if replaces:
                schema = QualifiedTableName(subject.schema_name, ALL_TABLES)
                self._mark_objects_dropped(
                    self._written, [schema], "whose schema has lost a trigger since that statement ran"
                )
        elif subject is not None and what == "FUNCTION":
            if replaces:
                self._mark_objects_dropped(self._called, [QualifiedTableName(subject.schema_name, subject.table)])
        elif statement.table_renames or (replaces and what in {"TABLE", "VIEW", "DATABASE"}):
            self._invalidate_no_trigger_cache(statement.tables)
            for uses in (self._written, self._read, self._called):
                self._mark_objects_dropped(uses, statement.tables)
        if (verb, what) == ("CREATE", "TABLE") and "EXISTS" not in statement.modifier_keywords:
            self._plain.update(statement.tables)

    def _invalidate_no_trigger_cache(self, tables: Iterable[QualifiedTableName]) -> None:
        for table in tables:
            self._plain = {each for each in self._plain if not each.may_be_same_table(table)}

    def _mark_objects_dropped(
        self,
        uses: dict[QualifiedTableName, int],
        gone: Iterable[QualifiedTableName],
        why: str = "which was dropped, renamed or replaced since",
    ) -> None:
        for each in gone:
            for name in list(filter(each.may_be_same_table, uses)):
                self._doubts[f"uses {name}, {why}"] = uses.pop(name)
