"""Determines from a DDL statement's text what it does to the columns and rows of its table."""

from collections import Counter
from dataclasses import dataclass, field
from typing import Final

from kingbus.statements.column_specs import (
    ColumnSpec,
    consume_clause_keywords,
    read_charset_clause,
    read_column,
)
from kingbus.statements.parser import Effect, Parser
from kingbus.statements.reader import (
    UTF8,
    Dialect,
    RefusedStatementError,
    StatementReader,
    possible_dialects,
    unreadable,
)
from kingbus.statements.statement import Statement, Table

UNREADABLE: Final = "kingbus cannot read it"
_CHARSET_CONVERSION_REASON: Final = "it converts the character set of all text columns"

_CONSTRAINT_KEYWORDS: Final = frozenset({"CONSTRAINT", "PRIMARY", "UNIQUE", "FOREIGN", "CHECK"})
_NON_COLUMN_KEYWORDS: Final = _CONSTRAINT_KEYWORDS | {
    "INDEX",
    "KEY",
    "FULLTEXT",
    "SPATIAL",
    "PARTITION",
}
_NON_COLUMN_KEYWORD_PAIRS: Final = frozenset(
    {("PERIOD", "FOR"), ("SYSTEM", "VERSIONING"), ("VECTOR", "INDEX"), ("VECTOR", "KEY")}
)
_ROW_PRESERVING_ENGINES: Final = frozenset({b"INNODB", b"MYISAM", b"ARIA", b"ROCKSDB", b"TOKUDB"})
_HARMLESS_PARTITION_VERBS: Final = frozenset(
    {"ANALYZE", "CHECK", "OPTIMIZE", "REBUILD", "COALESCE"}
)
_HARMLESS_CLAUSES: Final = frozenset(
    {"ALGORITHM", "LOCK", "FORCE", "ENABLE", "DISABLE", "WITH", "WITHOUT", "PARTITION", "REMOVE"}
    | {"COMMENT", "ENGINE", "AUTO_INCREMENT", "ROW_FORMAT", "KEY_BLOCK_SIZE", "TABLESPACE"}
    | {"DEFAULT", "CHARACTER", "CHAR", "CHARSET", "COLLATE", "COMPRESSION", "ENCRYPTION"}
    | {"STATS_AUTO_RECALC", "STATS_PERSISTENT", "STATS_SAMPLE_PAGES", "AUTOEXTEND_SIZE"}
    | {"AVG_ROW_LENGTH", "MAX_ROWS", "MIN_ROWS", "PACK_KEYS", "CHECKSUM", "DELAY_KEY_WRITE"}
    | {"ENCRYPTED", "ENCRYPTION_KEY_ID", "PAGE_COMPRESSED", "PAGE_COMPRESSION_LEVEL"}
    | {"PAGE_CHECKSUM", "TRANSACTIONAL", "ENGINE_ATTRIBUTE", "SECONDARY_ENGINE", "UPGRADE"}
    | {"STORAGE", "INSERT_METHOD", "SECONDARY_ENGINE_ATTRIBUTE", "TABLE_CHECKSUM"}
)
"""The first keywords of those ALTER TABLE clauses and table options that normally change no column
and no row, such as COMMENT or ROW_FORMAT.
"""


@dataclass(frozen=True, slots=True)
class ColumnChange:
    """The change of one column. `old` is empty for an added column, and `new` for a dropped one."""

    old: str
    new: str
    spec: ColumnSpec | None = None
    is_conditional: bool = False
    """Whether the clause has IF EXISTS or IF NOT EXISTS, which MariaDB logs even if nothing
    changed.
    """


@dataclass(slots=True, kw_only=True)
class Alteration:
    """What one DDL statement does to the columns, keys and rows of its table.

    A CREATE TABLE counts as adding all of its columns, unless the table is created with LIKE or
    from a SELECT.
    """

    doubt: str = ""
    """The reason why the DDL statement may have changed or removed rows, or an empty string if it
    cannot have. Changes of column types are not judged here.
    """
    columns: list[ColumnChange] = field(default_factory=list)
    defaults: set[str] = field(default_factory=set)
    """The columns whose default ALTER COLUMN sets or drops, in lower case."""
    adds_constraint: bool = False
    """Whether the statement adds a unique key, foreign key or check, which other rows could have
    violated.
    """
    changes_key: bool = False
    """Whether the statement adds or drops the primary key."""
    reorganizes: bool = False
    """Whether the statement changes the value lists of partitions, which drops the rows that fit no
    list.
    """
    charset: str = ""
    """The table's new default character set."""
    converts: bool = False
    """Whether the statement has CONVERT TO CHARACTER SET. Such a conversion also counts as possibly
    changing the stored rows, unless the target is utf8mb4, which can only widen columns.
    """
    is_in_place: bool = False
    """Whether the statement's ALGORITHM forbids copying the table, so that no stored value has
    changed.
    """
    model: Table | None = None
    """The table whose definition a CREATE TABLE ... LIKE copies."""

    @property
    def may_change_unnamed_columns(self) -> bool:
        """Whether the DDL statement may change columns that it does not name, because it cannot be
        parsed or converts the table's character set.
        """
        return self.doubt in {UNREADABLE, _CHARSET_CONVERSION_REASON}


def alteration_of(statement: Statement) -> Alteration:
    """Parse a DDL statement and return what the statement does to the columns, keys and rows of its
    table. `statement.text` must be set.
    """
    verb = statement.verb
    if statement.is_unreadable:
        return Alteration(doubt=UNREADABLE)
    if statement.object == "TABLE" and verb in {"CREATE", "ALTER"}:
        data = statement.text.encode(errors="replace")
        try:
            found, *others = (
                _ClauseParser(StatementReader(data, statement.schema, dialect)).read()
                for dialect in possible_dialects(
                    data, Dialect(sql_mode=statement.sql_mode, charset=UTF8)
                )
            )
        except RefusedStatementError:
            return Alteration(doubt=UNREADABLE)
        return found if all(each == found for each in others) else Alteration(doubt=UNREADABLE)
    if statement.effect in {Effect.EMPTIES, Effect.ALTERS} and verb != "RENAME":
        return Alteration(
            doubt="REPAIR TABLE may remove rows"
            if verb == "REPAIR"
            else "the statement removes all rows of the table"
        )
    return Alteration(
        adds_constraint="UNIQUE" in statement.options,
        changes_key=statement.object == "INDEX" and "`PRIMARY`" in statement.text.upper(),
    )


class _ClauseParser:
    def __init__(self, reader: StatementReader) -> None:
        self._reader = reader
        self._found = Alteration()

    def read(self) -> Alteration:
        reader, found, head = self._reader, self._found, Parser(self._reader)
        if head.effect() is Effect.UNREADABLE or not head.names:
            raise unreadable()
        reader.index = head.names[0].end
        if head.verb == "CREATE":
            self._parse_create_table()
            found.doubt = "it removes all rows" if "REPLACE" in head.options else ""
            return found
        reader.skip_wait_clause()
        while reader.has_more_tokens:
            self._parse_alter_clause()
            list(consume_clause_keywords(reader))
            if reader.has_more_tokens:
                reader.expect(",")
        # If several clauses of one ALTER TABLE name the same column, treat that column's default
        # value as unknown. MariaDB lets a statement add a column and then redefine it.
        clauses = Counter([*found.defaults, *(each.new.lower() for each in found.columns)])
        for change in found.columns:
            if change.spec and clauses[change.new.lower()] > 1:
                change.spec.default, change.spec.is_stamped = None, False
        if "IGNORE" in head.options and (found.adds_constraint or found.columns):
            found.doubt = "IGNORE deletes or changes the rows that do not fit"
        return found

    def _parse_create_table(self) -> None:
        reader = self._reader
        if reader.take("LIKE") or reader.take_all("(", "LIKE"):
            name = reader.name()
            self._found.model = Table(name.db, name.table)
        elif reader.key() == "(" and reader.key(1) not in {"SELECT", "WITH", "("}:
            self._add()
            start = reader.index
            self._parse_table_options()
            while reader.take(","):
                self._parse_table_options()
            reader.index = start
            while reader.has_more_tokens:
                if reader.advance() in {"SELECT", "TABLE"}:
                    self._found.columns.clear()

    def _parse_alter_clause(self) -> None:
        reader, found = self._reader, self._found
        if reader.key(1) == "PARTITION" and reader.key() not in {"ADD", "FORCE"}:
            self._parse_partition_clause()
        elif reader.key() in _HARMLESS_CLAUSES:
            self._parse_table_options()
        elif reader.take("ADD"):
            self._add()
        elif verb := reader.take("DROP", "MODIFY", "CHANGE"):
            self._parse_column_change(verb)
        elif reader.take_all("RENAME", "COLUMN"):
            is_conditional, old = reader.condition(), reader.identifier()
            reader.expect("TO")
            found.columns.append(ColumnChange(old, reader.identifier(), None, is_conditional))
        elif reader.take("ALTER"):
            found.adds_constraint |= reader.key() in _CONSTRAINT_KEYWORDS
            reader.take("COLUMN")
            reader.condition()
            name = reader.identifier().lower()
            if reader.key(1) == "DEFAULT":
                found.defaults.add(name)
        elif reader.take_all("CONVERT", "TO"):
            self._parse_table_options()
            # Count a character set conversion as a new constraint, because unique keys may collide
            # in the new collation.
            found.converts = found.adds_constraint = True
            found.doubt = found.doubt if found.charset == "utf8mb4" else _CHARSET_CONVERSION_REASON
        elif reader.take("ORDER"):
            reader.finish()
        elif not reader.take("RENAME"):
            found.doubt = f"{reader.key() or 'a clause'} may change rows"

    def _parse_partition_clause(self) -> None:
        reader = self._reader
        if (verb := reader.advance()) == "REORGANIZE":
            # New RANGE partitions must cover the old ranges, but new LIST partitions need not.
            while reader.has_more_tokens:
                self._found.reorganizes |= reader.advance() == "IN"
        elif verb not in _HARMLESS_PARTITION_VERBS:
            self._found.doubt = f"{verb} PARTITION removes or replaces rows"
        reader.finish()

    def _parse_table_options(self) -> None:
        reader, found = self._reader, self._found
        for key in consume_clause_keywords(reader):
            found.charset = read_charset_clause(reader, key) or found.charset
            if key == "ENGINE":
                reader.take("=")
                reader.advance()
                engine = reader.text(reader.index - 1, reader.index).strip(b"`'\"")
                if engine.upper() not in _ROW_PRESERVING_ENGINES:
                    found.doubt = "the new engine may not keep rows"
            elif key == "ALGORITHM":
                reader.take("=")
                found.is_in_place = reader.key() in {"INSTANT", "INPLACE", "NOCOPY"}
            elif key in {"VERSIONING", "UNION", "SEQUENCE"}:
                found.doubt = f"{key} may change rows"

    def _skip_non_column(self) -> bool:
        """Consume the next element if it is a key, a constraint or another non-column; return
        whether it was.
        """
        reader = self._reader
        if reader.key() not in _NON_COLUMN_KEYWORDS and (
            (reader.key(), reader.key(1)) not in _NON_COLUMN_KEYWORD_PAIRS
        ):
            return False
        if reader.key() == "SYSTEM":
            self._found.doubt = "it changes system versioning"
        self._found.changes_key |= "PRIMARY" in list(consume_clause_keywords(reader))
        return True

    def _add(self) -> None:
        reader = self._reader
        reader.take("COLUMN")
        is_conditional, is_list = reader.condition(), reader.take("(")
        while True:
            self._found.adds_constraint |= reader.key() in _CONSTRAINT_KEYWORDS
            if not self._skip_non_column():
                spec = self._parse_column_definition()
                self._found.columns.append(ColumnChange("", spec.name, spec, is_conditional))
            if not is_list or reader.advance() != ",":
                return

    def _parse_column_change(self, verb: str) -> None:
        reader = self._reader
        if verb == "DROP" and self._skip_non_column():
            return
        reader.take("COLUMN")
        is_conditional = reader.condition()
        old = "" if verb == "MODIFY" else reader.name().table
        spec = None if verb == "DROP" else self._parse_column_definition()
        new = spec.name if spec else ""
        self._found.columns.append(ColumnChange(old or new, new, spec, is_conditional))

    def _parse_column_definition(self) -> ColumnSpec:
        spec = read_column(self._reader)
        self._found.adds_constraint |= bool(spec.constraints)
        self._found.changes_key |= "PRIMARY" in spec.constraints
        return spec
