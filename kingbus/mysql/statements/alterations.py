"""Determines from a DDL statement's text what it does to the columns and rows of its table."""

from collections import Counter
from dataclasses import dataclass, field
from typing import Final

from kingbus.mysql.statements.column_specs import (
    ColumnSpec,
    consume_clause_keywords,
    parse_column_definition,
    read_charset_clause,
)
from kingbus.mysql.statements.parser import StatementEffect, StatementParser
from kingbus.mysql.statements.reader import (
    StatementTokenCursor,
    UnfilterableStatementError,
    make_unparsable_statement_error,
)
from kingbus.mysql.statements.statement import ParsedBinlogStatement, QualifiedTableName

UNPARSABLE_DDL_REASON: Final = "kingbus cannot read it"
_CHARSET_CONVERSION_REASON: Final = "it converts the character set of all text columns"

_CONSTRAINT_KEYWORDS: Final = frozenset({"CONSTRAINT", "PRIMARY", "UNIQUE", "FOREIGN", "CHECK"})
_NON_COLUMN_KEYWORDS: Final = _CONSTRAINT_KEYWORDS | {"INDEX", "KEY", "FULLTEXT", "SPATIAL", "PARTITION"}
_NON_COLUMN_KEYWORD_PAIRS: Final = frozenset(
    {("PERIOD", "FOR"), ("SYSTEM", "VERSIONING"), ("VECTOR", "INDEX"), ("VECTOR", "KEY")}
)
_ROW_PRESERVING_ENGINES: Final = frozenset({b"INNODB", b"MYISAM", b"ARIA", b"ROCKSDB", b"TOKUDB"})
_ROW_PRESERVING_PARTITION_VERBS: Final = frozenset({"ANALYZE", "CHECK", "OPTIMIZE", "REBUILD", "COALESCE"})
_ROW_PRESERVING_ALTER_KEYWORDS: Final = frozenset(
    {"ALGORITHM", "LOCK", "FORCE", "ENABLE", "DISABLE", "WITH", "WITHOUT", "PARTITION", "REMOVE"}
    | {"COMMENT", "ENGINE", "AUTO_INCREMENT", "ROW_FORMAT", "KEY_BLOCK_SIZE", "TABLESPACE"}
    | {"DEFAULT", "CHARACTER", "CHAR", "CHARSET", "COLLATE", "COMPRESSION", "ENCRYPTION"}
    | {"STATS_AUTO_RECALC", "STATS_PERSISTENT", "STATS_SAMPLE_PAGES", "AUTOEXTEND_SIZE"}
    | {"AVG_ROW_LENGTH", "MAX_ROWS", "MIN_ROWS", "PACK_KEYS", "CHECKSUM", "DELAY_KEY_WRITE"}
    | {"ENCRYPTED", "ENCRYPTION_KEY_ID", "PAGE_COMPRESSED", "PAGE_COMPRESSION_LEVEL"}
    | {"PAGE_CHECKSUM", "TRANSACTIONAL", "ENGINE_ATTRIBUTE", "SECONDARY_ENGINE", "UPGRADE"}
    | {"STORAGE", "INSERT_METHOD", "SECONDARY_ENGINE_ATTRIBUTE", "TABLE_CHECKSUM"}
)
"""The first keywords of those ALTER TABLE clauses and table options that normally change no column and no row, such as
COMMENT or ROW_FORMAT.
"""


@dataclass(frozen=True, slots=True)
class ColumnChange:
    """One column that a DDL statement adds, drops, renames or redefines. `old_name` is empty for an added column, and
    `new_name` is empty for a dropped column.
    """

    old_name: str
    new_name: str
    new_definition: ColumnSpec | None = None
    has_if_exists_clause: bool = False
    """Whether the ALTER TABLE clause for this column has IF EXISTS or IF NOT EXISTS. MariaDB writes such a clause to
    the binlog even if it changed nothing.
    """


@dataclass(slots=True, kw_only=True)
class DdlTableEffects:
    """What one DDL statement does to the columns, keys and rows of its table.

    A CREATE TABLE counts as adding all of its columns, unless the table is created with LIKE or from a SELECT.
    """

    row_change_reason: str = ""
    """The reason why the DDL statement may have changed or removed rows, or an empty string if it cannot have. Changes
    of column types are not judged here.
    """
    columns: list[ColumnChange] = field(default_factory=list)
    columns_with_changed_default: set[str] = field(default_factory=set)
    """The columns whose default ALTER COLUMN sets or drops, in lower case."""
    adds_constraint: bool = False
    """Whether the DDL statement adds a unique key, foreign key or CHECK constraint. Rows from before the statement may
    violate the new constraint.
    """
    changes_primary_key: bool = False
    """Whether the statement adds or drops the primary key."""
    reorganizes_list_partitions: bool = False
    """Whether the DDL statement redefines LIST partitions with REORGANIZE PARTITION, which deletes the rows whose
    values are in none of the new lists.
    """
    default_charset: str = ""
    """The default character set that the DDL statement gives the table, or "" if the statement names none."""
    converts_charset: bool = False
    """Whether the statement has CONVERT TO CHARACTER SET. Such a conversion also counts as possibly changing the stored
    rows, unless the target is utf8mb4, which can only widen columns.
    """
    uses_in_place_algorithm: bool = False
    """Whether the ALTER TABLE has ALGORITHM=INSTANT, INPLACE or NOCOPY. These algorithms cannot convert data, so no
    stored column value has changed.
    """
    like_table: QualifiedTableName | None = None
    """The table whose definition a CREATE TABLE ... LIKE copies."""

    @property
    def may_change_unnamed_columns(self) -> bool:
        """Whether the DDL statement may change columns that it does not name, because it cannot be parsed or converts
        the table's character set.
        """
        return self.row_change_reason in {UNPARSABLE_DDL_REASON, _CHARSET_CONVERSION_REASON}


def analyze_ddl_effects(statement: ParsedBinlogStatement) -> DdlTableEffects:
    """Parse a DDL statement and return what the statement does to the columns, keys and rows of its table.
    `statement.text` must be set.
    """
    verb = statement.verb
    if statement.is_unparsable:
        return DdlTableEffects(row_change_reason=UNPARSABLE_DDL_REASON)
    if statement.object_kind == "TABLE" and verb in {"CREATE", "ALTER"}:
        try:
            found, *others = (_TableDdlParser(each).parse_table_effects() for each in statement.iter_cursors())
        except UnfilterableStatementError:
            return DdlTableEffects(row_change_reason=UNPARSABLE_DDL_REASON)
        return (
            found if all(each == found for each in others) else DdlTableEffects(row_change_reason=UNPARSABLE_DDL_REASON)
        )
    if statement.effect in {StatementEffect.EMPTIES, StatementEffect.ALTERS} and verb != "RENAME":
        return DdlTableEffects(
            row_change_reason="REPAIR TABLE may remove rows"
            if verb == "REPAIR"
            else "the statement removes all rows of the table"
        )
    return DdlTableEffects(
        adds_constraint="UNIQUE" in statement.modifier_keywords,
        changes_primary_key=statement.object_kind == "INDEX" and "`PRIMARY`" in statement.text.upper(),
    )


class _TableDdlParser:
    def __init__(self, reader: StatementTokenCursor) -> None:
        self._reader = reader
        self._found = DdlTableEffects()

    def parse_table_effects(self) -> DdlTableEffects:
        reader, found, head = self._reader, self._found, StatementParser(self._reader)
        if head.parse_and_classify() is StatementEffect.UNREADABLE or not head.names:
            raise make_unparsable_statement_error()
        reader.index = head.names[0].end
        if head.verb == "CREATE":
            self._parse_create_table()
            found.row_change_reason = "it removes all rows" if "REPLACE" in head.options else ""
            return found
        reader.skip_wait_clause()
        while reader.has_more_tokens:
            self._parse_alter_clause()
            list(consume_clause_keywords(reader))
            if reader.has_more_tokens:
                reader.expect_any_keyword(",")
        # If several clauses of one ALTER TABLE name the same column, treat that column's default value as unknown.
        # MariaDB lets a statement add a column and then redefine it.
        clauses = Counter([*found.columns_with_changed_default, *(each.new_name.lower() for each in found.columns)])
        for change in found.columns:
            if change.new_definition and clauses[change.new_name.lower()] > 1:
                (change.new_definition.default, change.new_definition.defaults_to_current_timestamp) = None, False
        if "IGNORE" in head.options and (found.adds_constraint or found.columns):
            found.row_change_reason = "IGNORE deletes or changes the rows that do not fit"
        return found

    def _parse_create_table(self) -> None:
        reader = self._reader
        if reader.consume_if_any("LIKE") or reader.consume_if_sequence("(", "LIKE"):
            name = reader.name()
            self._found.like_table = QualifiedTableName(name.schema_name, name.table)
        elif reader.peek_keyword() == "(" and reader.peek_keyword(1) not in {"SELECT", "WITH", "("}:
            self._add()
            start = reader.index
            self._parse_table_options()
            while reader.consume_if_any(","):
                self._parse_table_options()
            reader.index = start
            while reader.has_more_tokens:
                if reader.consume_token() in {"SELECT", "TABLE"}:
                    self._found.columns.clear()

    def _parse_alter_clause(self) -> None:
        reader, found = self._reader, self._found
        if reader.peek_keyword(1) == "PARTITION" and reader.peek_keyword() not in {"ADD", "FORCE"}:
            self._parse_partition_clause()
        elif reader.peek_keyword() in _ROW_PRESERVING_ALTER_KEYWORDS:
            self._parse_table_options()
        elif reader.consume_if_any("ADD"):
            self._add()
        elif verb := reader.consume_if_any("DROP", "MODIFY", "CHANGE"):
            self._parse_column_change(verb)
        elif reader.consume_if_sequence("RENAME", "COLUMN"):
            is_conditional, old = reader.consume_if_exists_clause(), reader.read_identifier()
            reader.expect_any_keyword("TO")
            found.columns.append(ColumnChange(old, reader.read_identifier(), None, is_conditional))
        elif reader.consume_if_any("ALTER"):
            found.adds_constraint |= reader.peek_keyword() in _CONSTRAINT_KEYWORDS
            reader.consume_if_any("COLUMN")
            reader.consume_if_exists_clause()
            name = reader.read_identifier().lower()
            if reader.peek_keyword(1) == "DEFAULT":
                found.columns_with_changed_default.add(name)
        elif reader.consume_if_sequence("CONVERT", "TO"):
            self._parse_table_options()
            # Treat CONVERT TO CHARACTER SET like adding a constraint, because values of a unique key that were distinct
            # may be equal in the new collation.
            found.converts_charset = found.adds_constraint = True
            found.row_change_reason = (
                found.row_change_reason if found.default_charset == "utf8mb4" else _CHARSET_CONVERSION_REASON
            )
        elif reader.consume_if_any("ORDER"):
            reader.skip_remaining_tokens()
        elif not reader.consume_if_any("RENAME"):
            found.row_change_reason = f"{reader.peek_keyword() or 'a clause'} may change rows"

    def _parse_partition_clause(self) -> None:
        reader = self._reader
        if (verb := reader.consume_token()) == "REORGANIZE":
            # Look for VALUES IN, which marks LIST partitions. Reorganizing those can delete rows, whereas new RANGE
            # partitions must cover all of the old ranges.
            while reader.has_more_tokens:
                self._found.reorganizes_list_partitions |= reader.consume_token() == "IN"
        elif verb not in _ROW_PRESERVING_PARTITION_VERBS:
            self._found.row_change_reason = f"{verb} PARTITION removes or replaces rows"
        reader.skip_remaining_tokens()

    def _parse_table_options(self) -> None:
        reader, found = self._reader, self._found
        for key in consume_clause_keywords(reader):
            found.default_charset = read_charset_clause(reader, key) or found.default_charset
            if key == "ENGINE":
                reader.consume_if_any("=")
                reader.consume_token()
                engine = reader.text(reader.index - 1, reader.index).strip(b"`'\"")
                if engine.upper() not in _ROW_PRESERVING_ENGINES:
                    found.row_change_reason = "the new engine may not keep rows"
            elif key == "ALGORITHM":
                reader.consume_if_any("=")
                found.uses_in_place_algorithm = reader.peek_keyword() in {"INSTANT", "INPLACE", "NOCOPY"}
            elif key in {"VERSIONING", "UNION", "SEQUENCE"}:
                found.row_change_reason = f"{key} may change rows"

    def _skip_index_or_constraint(self) -> bool:
        """Skip the next item of a CREATE TABLE or ALTER TABLE if the item is not a column, but for example an index or
        a constraint. Returns whether an item was skipped.
        """
        reader = self._reader
        if reader.peek_keyword() not in _NON_COLUMN_KEYWORDS and (
            (reader.peek_keyword(), reader.peek_keyword(1)) not in _NON_COLUMN_KEYWORD_PAIRS
        ):
            return False
        if reader.peek_keyword() == "SYSTEM":
            self._found.row_change_reason = "it changes system versioning"
        self._found.changes_primary_key |= "PRIMARY" in list(consume_clause_keywords(reader))
        return True

    def _add(self) -> None:
        reader = self._reader
        reader.consume_if_any("COLUMN")
        is_conditional, is_list = reader.consume_if_exists_clause(), reader.consume_if_any("(")
        while True:
            self._found.adds_constraint |= reader.peek_keyword() in _CONSTRAINT_KEYWORDS
            if not self._skip_index_or_constraint():
                spec = self._parse_column_definition()
                self._found.columns.append(ColumnChange("", spec.name, spec, is_conditional))
            if not is_list or reader.consume_token() != ",":
                return

    def _parse_column_change(self, verb: str) -> None:
        reader = self._reader
        if verb == "DROP" and self._skip_index_or_constraint():
            return
        reader.consume_if_any("COLUMN")
        is_conditional = reader.consume_if_exists_clause()
        old = "" if verb == "MODIFY" else reader.name().table
        spec = None if verb == "DROP" else self._parse_column_definition()
        new = spec.name if spec else ""
        self._found.columns.append(ColumnChange(old or new, new, spec, is_conditional))

    def _parse_column_definition(self) -> ColumnSpec:
        spec = parse_column_definition(self._reader)
        self._found.adds_constraint |= bool(spec.constraint_keywords)
        self._found.changes_primary_key |= "PRIMARY" in spec.constraint_keywords
        return spec
