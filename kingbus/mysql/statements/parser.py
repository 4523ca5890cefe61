"""Parses an SQL statement from the binlog just far enough to find its verb, the kind of object, the tables that it
changes, and how it changes them.
"""

from collections.abc import Container
from enum import IntEnum, auto
from typing import Final

from kingbus.mysql.statements.reader import ParsedTableName, StatementTokenCursor, make_unparsable_statement_error

ALL_TABLES: Final = "*"
"""The wildcard table name that stands for every table in a schema, for statements such as DROP DATABASE."""
VIEW_AND_STORED_PROGRAM_KINDS: Final = frozenset(
    {"VIEW", "TRIGGER", "PROCEDURE", "FUNCTION", "EVENT", "PACKAGE", "LIBRARY"}
)
"""The kinds of objects that contain SQL: views and stored programs."""
SERVER_WIDE_OBJECT_KINDS: Final = frozenset(
    {"USER", "ROLE", "SERVER", "INSTANCE", "RESOURCE", "REFERENCE", "MASKING"} | {"TABLESPACE", "LOGFILE"}
)
"""The kinds of server-wide objects in DDL statements, such as users and tablespaces, which belong to no schema."""

_PARENTHESIS_DEPTH_CHANGE: Final = {"(": 1, ")": -1}
_NON_MODIFYING_VERBS: Final = frozenset(
    {"", "BEGIN", "START", "COMMIT", "ROLLBACK", "SAVEPOINT", "RELEASE", "XA", "USE"}
)
_DML_MODIFIER_KEYWORDS: Final = ("LOW_PRIORITY", "HIGH_PRIORITY", "DELAYED", "IGNORE", "INTO")
"""The keywords that can stand between a DML verb and its table name, as in INSERT IGNORE INTO. They are safe to skip,
because reserved words cannot be unquoted table names.
"""
_DML_VERBS: Final = frozenset({"INSERT", "REPLACE", "UPDATE", "DELETE", "SELECT"})
_ROUTINE_CALLING_VERBS: Final = frozenset({"SELECT", "DO", "CALL"})
_ADMINISTRATIVE_VERBS: Final = frozenset({"GRANT", "REVOKE", "FLUSH", "INSTALL", "UNINSTALL"})
_TABLE_LIKE_OBJECT_KINDS: Final = frozenset({"TABLE", "VIEW", "SEQUENCE"})
_DDL_OBJECT_KINDS: Final = (
    _TABLE_LIKE_OBJECT_KINDS | VIEW_AND_STORED_PROGRAM_KINDS | SERVER_WIDE_OBJECT_KINDS | {"INDEX", "DATABASE"}
)
_OBJECT_KIND_SYNONYMS: Final = {"TABLES": "TABLE", "SCHEMA": "DATABASE"}
_DDL_OPTION_KEYWORDS: Final = (
    *("OR", "REPLACE", "GLOBAL", "TEMPORARY", "ONLINE", "OFFLINE", "IGNORE", "UNDO"),
    *("UNIQUE", "FULLTEXT", "SPATIAL", "VECTOR", "LOCAL", "NO_WRITE_TO_BINLOG"),
)
_STORED_PROGRAM_OPTION_KEYWORDS: Final = frozenset({"DEFINER", "ALGORITHM", "SQL", "AGGREGATE", "JSON", "MATERIALIZED"})
_DATABASE_OPTION_KEYWORDS: Final = frozenset({"DEFAULT", "CHARACTER", "CHAR", "COLLATE", "READ"})
_UNRESERVED_DATABASE_OPTIONS: Final = frozenset({"CHARSET", "COMMENT", "ENCRYPTION"})
"""The options of ALTER DATABASE that are not reserved words, and so can also be the database's name. Such a word is the
name if another option follows, as in `ALTER DATABASE comment CHARSET utf8`.
"""
_INDEX_KEYWORDS: Final = frozenset({"INDEX", "KEY", "UNIQUE", "FULLTEXT", "SPATIAL"})
_KEYWORDS_ENDING_TABLE_LIST: Final = frozenset({"SET", "WHERE", "ORDER", "LIMIT"})
_KEYWORDS_ENDING_FROM_CLAUSE: Final = _KEYWORDS_ENDING_TABLE_LIST | {"GROUP", "HAVING", "SELECT", "UPDATE"}
"""The keywords that end the list of tables in a FROM clause. Only words that every MySQL and MariaDB version reserves
are included, because any other word could be an alias or a column.
"""
_DERIVED_TABLE_KEYWORDS: Final = frozenset({"SELECT", "ORDER", "LIMIT"})
_TABLE_LIST_STOP_TOKENS: Final = frozenset({",", "UPDATE", "DROP"})
_JOIN_KEYWORDS: Final = frozenset({"JOIN", "STRAIGHT_JOIN"})
_SUBQUERY_START_KEYWORDS: Final = frozenset({"SELECT", "WITH", "VALUES", "TABLE"})


class StatementEffect(IntEnum):
    """Classifies what an SQL statement from the binlog does to tables, from NONE (such as BEGIN) to UNREADABLE (could
    do anything). Members are ordered, so that `max` gives the more far-reaching effect.
    """

    NONE = auto()
    """The statement begins or ends a transaction, or sets a savepoint."""
    ADMINISTERS = auto()
    """The statement changes accounts, caches or statistics, as GRANT, FLUSH and ANALYZE TABLE do, but no table
    definition and no row.
    """
    DEFINES = auto()
    """The statement is DDL that leaves the columns and rows of existing tables alone, such as CREATE TABLE or CREATE
    INDEX.
    """
    WRITES = auto()
    EMPTIES = auto()
    ALTERS = auto()
    """The statement is DDL that may change an existing table's name, columns or rows, such as ALTER TABLE, RENAME TABLE
    or DROP TABLE.
    """
    CALLS = auto()
    """The statement runs a stored program, which may read and write the rows of any table."""
    UNREADABLE = auto()
    """The statement could not be parsed, so it may do anything to any table."""


class StatementParser:
    """Parses one SQL statement from the binlog to find its verb, the kind of object, and the tables that the statement
    changes.

    The results are stored in attributes, which `Statement` describes. Any method may raise UnfilterableStatementError;
    the attributes then keep what was found until the error.
    """

    def __init__(self, reader: StatementTokenCursor) -> None:
        self.verb = self.object = self.label = ""
        self.options: set[str] = set()
        self.names: list[ParsedTableName] = []
        self.renames: list[tuple[ParsedTableName, ParsedTableName]] = []
        self.subject: ParsedTableName | None = None
        self.drops_constraint = False
        self._reader = reader
        # This set holds the names of the statement's common table expressions.
        self._common: set[str] = set()
        # The number of parentheses that are currently open while a FROM clause or another list of tables is being
        # parsed.
        self._depth = 0

    def parse_and_classify(self) -> StatementEffect:
        """Parse as much of the SQL statement as is needed to classify it, and return whether it writes rows, alters
        tables, or has another effect.
        """
        reader = self._reader
        match verb := self._read_statement_verb():
            case "INSERT" | "REPLACE" | "LOAD":
                if verb == "LOAD":
                    self._skip_to_keyword({"TABLE"})
                self._skip_keywords(*_DML_MODIFIER_KEYWORDS)
                self._read_table_name()
            case "UPDATE" | "DELETE":
                self._read_table_references(may_return=verb == "DELETE" and self._read_delete_up_to_from())
            case "TRUNCATE":
                self.object = reader.consume_if_any("TABLE") or "TABLE"
                self._read_table_name()
                return StatementEffect.EMPTIES
            case "CREATE" | "ALTER" | "DROP" | "RENAME" | "OPTIMIZE" | "ANALYZE" | "REPAIR":
                return self._parse_ddl_statement()
            case _:
                return self._parse_tableless_statement()
        return StatementEffect.WRITES if self.names else StatementEffect.UNREADABLE

    def _parse_tableless_statement(self) -> StatementEffect:
        reader, verb = self._reader, self.verb
        if verb in _ROUTINE_CALLING_VERBS or (verb == "BEGIN" and reader.consume_if_any("NOT")):
            return StatementEffect.CALLS
        if verb in _ADMINISTRATIVE_VERBS or (verb == "SET" and reader.consume_if_any("PASSWORD", "DEFAULT")):
            return StatementEffect.ADMINISTERS
        if verb == "SAVEPOINT" or (verb == "ROLLBACK" and reader.consume_if_any("TO")):
            self.object, self.label = "SAVEPOINT", reader.read_identifier()
        elif verb == "XA":
            self.object, start = reader.consume_token(), reader.index
            while reader.peek_keyword() != "ONE" and reader.has_more_tokens:
                reader.consume_token()
            self.label = reader.text(start, reader.index).decode(errors="replace")
        return StatementEffect.NONE if verb in _NON_MODIFYING_VERBS else StatementEffect.UNREADABLE

    def _consume_next_token(self) -> str:
        """Consume the next SQL token, and return its upper-case keyword or punctuation mark ("" for other tokens). The
        name after an `@` is consumed too, so that a variable or host name is never mistaken for a keyword.
        """
        key = self._reader.consume_token()
        if key == "@" and self._reader.next_is_identifier:
            self._reader.consume_token()
        return key

    def _skip_keywords(self, *keys: str) -> None:
        while self._reader.consume_if_any(*keys):
            pass

    def _skip_to_keyword(self, keys: Container[str]) -> str:
        """Skip SQL tokens up to and including the first of the keywords `keys` that is not inside parentheses. Returns
        the keyword found, or "" at the end of the statement.
        """
        depth = 0
        while self._reader.has_more_tokens:
            key = self._consume_next_token()
            if not depth and key in keys:
                return key
            depth += _PARENTHESIS_DEPTH_CHANGE.get(key, 0)
        return ""

    def _consume_if_exists_clause(self) -> None:
        if self._reader.consume_if_exists_clause():
            self.options.add("EXISTS")

    def _read_table_name(self, database: str = "") -> ParsedTableName:
        self.names.append(self._reader.name(database))
        return self.names[-1]

    def _read_statement_verb(self) -> str:
        """Read the statement's verb, skipping wrappers such as SET STATEMENT, EXPLAIN and WITH."""
        reader = self._reader
        while reader.consume_if_sequence("SET", "STATEMENT"):
            reader.skip_past_keyword("FOR")
        if reader.has_more_tokens:
            # Use "?" as the verb if the SQL statement begins with a quoted name or a value instead of a keyword.
            self.verb = self._consume_next_token() or "?"
        if self.verb in {"ANALYZE", "EXPLAIN", "DESCRIBE", "DESC"}:
            # ANALYZE and EXPLAIN appear in the binlog only if they really ran the statement that they measure, so
            # continue with that inner statement's verb.
            reader.consume_if_any("ANALYZE")
            if reader.consume_if_sequence("FORMAT", "="):
                reader.consume_token()
            self.verb = reader.consume_if_any(*_DML_VERBS, "WITH") or self.verb
        if self.verb == "WITH":
            reader.consume_if_any("RECURSIVE")
            found = ","
            while found == ",":
                self._common.add(reader.read_identifier().casefold())
                found = self._skip_to_keyword(_DML_VERBS | {","})
            self.verb = found or self.verb
        return self.verb

    def _read_delete_up_to_from(self) -> bool:
        """Consume a DELETE statement up to and including FROM. Returns True for the form `DELETE FROM ...`, and False
        for the multi-table form `DELETE t1, t2 FROM ...`.
        """
        self._skip_keywords(*_DML_MODIFIER_KEYWORDS, "QUICK", "HISTORY")
        is_next = self._reader.peek_keyword() == "FROM"
        self._skip_to_keyword({"FROM"})
        return is_next

    def _read_table_references(self, *, may_return: bool) -> None:
        """Parse the table list of an UPDATE or DELETE, including nested joins, and add the table names to `names`.

        With `may_return`, the word RETURNING ends a list of one table, as in MariaDB's DELETE ... RETURNING. In MySQL,
        RETURNING is an ordinary name.
        """
        reader = self._reader
        self._skip_keywords(*_DML_MODIFIER_KEYWORDS)
        self.names += self._read_table_factor()
        is_joined = False
        while reader.has_more_tokens and (self._depth or reader.peek_keyword() not in _KEYWORDS_ENDING_TABLE_LIST):
            key = self._consume_next_token()
            if key == "RETURNING" and may_return:
                return
            may_return &= key not in {",", "USING", *_JOIN_KEYWORDS}
            # Skip the parenthesized text, which is a join condition or a list of columns, indexes or partitions.
            if key == "(":
                self._skip_to_keyword({")"})
            elif key == ")":
                self._depth -= 1
            # This keyword continues a subquery in the table list, as in `((SELECT ...) UNION SELECT ...)`, so skip to
            # the subquery's closing parenthesis.
            elif key in _DERIVED_TABLE_KEYWORDS:
                self._skip_to_closing_parenthesis()
            # Skip the word after FOR in an index hint, so that the JOIN of `USE INDEX FOR JOIN` is not taken for a real
            # join.
            elif key == "FOR":
                self._consume_next_token()
            # In `DELETE FROM aliases USING tables`, the real tables follow USING.
            elif key == "USING" and not is_joined:
                self.names = self._read_table_factor()
            elif key == "," or key in _JOIN_KEYWORDS:
                is_joined |= key in _JOIN_KEYWORDS
                self.names += self._read_table_factor()

    def _read_table_factor(self) -> list[ParsedTableName]:
        """Parse the start of one item in a FROM or JOIN list, and return its table name as a one-element list. Returns
        an empty list if the item is not a real table, such as a subquery or a common table expression.
        """
        reader = self._reader
        while opening := reader.consume_if_any("(", "{"):
            if opening == "{":
                # Skip the word OJ in ODBC's outer join syntax, `{ OJ t1 LEFT JOIN t2 ... }`.
                reader.consume_token()
                continue
            self._depth += 1
            if reader.peek_keyword() in _SUBQUERY_START_KEYWORDS:
                self._skip_to_closing_parenthesis()
                return []
        if not reader.next_is_identifier and reader.peek_keyword() != ".":
            return []
        name = reader.name()
        is_common = len(name.raw_name_parts) == 1 and name.table.casefold() in self._common
        # A name before a parenthesis is not a table, as in LATERAL (…) or JSON_TABLE(…).
        return [] if is_common or reader.peek_keyword() == "(" else [name]

    def _skip_to_closing_parenthesis(self) -> None:
        self._skip_to_keyword({")"})
        self._depth -= 1

    def find_tables_read(self, *, may_nest: bool) -> list[ParsedTableName]:
        """Return the names of the tables that the SQL statement may read: those after FROM, JOIN, LIKE and TABLE.

        If `may_nest` is False, the caller knows that there is no subquery, and parsing of an INSERT stops at VALUES to
        save time.
        """
        reader, names = self._reader, list[ParsedTableName]()
        is_dml = reader.peek_keyword() in _DML_VERBS
        # In DDL, the first TABLE keyword introduces the table being defined. Only a later TABLE keyword introduces a
        # table that the statement reads.
        has_own_table = is_dml
        in_list, is_next = [False], False
        while reader.has_more_tokens and not (is_dml and not may_nest and reader.peek_keyword() == "VALUES"):
            if is_next and reader.next_is_identifier and reader.peek_keyword() not in _SUBQUERY_START_KEYWORDS:
                names.append(reader.name())
                is_next = False
            elif reader.consume_if_any("("):
                in_list.append(is_next)
            elif not reader.consume_if_sequence("{", "OJ"):
                key = self._consume_next_token()
                if key == ")" and len(in_list) > 1:
                    in_list.pop()
                elif key in {"FROM", ";"} or key in _KEYWORDS_ENDING_FROM_CLAUSE:
                    in_list[-1] = key == "FROM"
                is_next = key in {"FROM", "LIKE", *_JOIN_KEYWORDS} or (key == "," and in_list[-1])
                if key == "TABLE":
                    is_next, has_own_table = has_own_table, True
        return names

    def _parse_ddl_statement(self) -> StatementEffect:
        verb, what, options = self.verb, self._read_ddl_object_kind(), self.options
        replaces, is_of_indexes = "REPLACE" in options, False
        if verb == "RENAME" and what not in {"TABLE", "USER"}:
            raise make_unparsable_statement_error()
        self._consume_if_exists_clause()
        if what == "DATABASE":
            self._parse_database_name(is_emptied=verb == "DROP" or replaces)
        elif what == "INDEX":
            self._reader.skip_past_keyword("ON")
            self._read_table_name()
        elif (verb, what) == ("RENAME", "TABLE"):
            self._read_rename_pairs()
        elif (verb, what) == ("ALTER", "TABLE"):
            # With IGNORE, adding a unique index deletes duplicate rows.
            is_of_indexes = self._read_alter_table_clauses(self._read_table_name()) and "IGNORE" not in options
        elif what in _TABLE_LIKE_OBJECT_KINDS:
            first = self._read_table_name()
            self.subject = first if what in VIEW_AND_STORED_PROGRAM_KINDS else None
            # Read the further comma-separated table names, but stop at UPDATE or DROP, because `ANALYZE TABLE t UPDATE
            # HISTOGRAM ON a, b` lists columns there.
            while verb not in {"CREATE", "ALTER"} and self._skip_to_keyword(_TABLE_LIST_STOP_TOKENS) == ",":
                self._read_table_name()
        elif what in VIEW_AND_STORED_PROGRAM_KINDS:
            self.subject = self._reader.name()
            # Read the table only for CREATE TRIGGER, because DROP TRIGGER does not name the table.
            if (verb, what) == ("CREATE", "TRIGGER"):
                self._reader.skip_past_keyword("ON")
                # The table is in the trigger's schema, not in the current schema.
                self._read_table_name(self.subject.schema_name)
        if what in {"USER", "ROLE"} or verb in {"ANALYZE", "OPTIMIZE"}:
            return StatementEffect.ADMINISTERS
        keeps_rows = {
            "CREATE": not replaces or what not in {"TABLE", "SEQUENCE", "DATABASE"},
            "ALTER": is_of_indexes or what == "DATABASE",
            "DROP": what in {"VIEW", "INDEX", "TRIGGER"},
        }
        return StatementEffect.DEFINES if keeps_rows.get(verb) or "TEMPORARY" in options else StatementEffect.ALTERS

    def _read_ddl_object_kind(self) -> str:
        """Consume the modifiers after CREATE, ALTER or another DDL verb, such as TEMPORARY or DEFINER=..., and return
        the kind of object, such as TABLE or VIEW.
        """
        reader = self._reader
        while option := reader.consume_if_any(*_DDL_OPTION_KEYWORDS):
            self.options.add(option)
        key = reader.consume_token()
        if key in _STORED_PROGRAM_OPTION_KEYWORDS:
            while (key := self._consume_next_token()) not in VIEW_AND_STORED_PROGRAM_KINDS:
                # Skip the value after `=`, because a user name such as in `DEFINER=event` could be mistaken for the
                # kind of object.
                if key == "=":
                    reader.consume_token()
        key = _OBJECT_KIND_SYNONYMS.get(key, key)
        if key not in _DDL_OBJECT_KINDS:
            raise make_unparsable_statement_error()
        self.object = key
        if key == "PACKAGE" and reader.peek_keyword() == "BODY" and reader.peek_keyword(1) not in {"AS", "IS"}:
            reader.consume_token()
        return key

    def _parse_database_name(self, *, is_emptied: bool) -> None:
        reader = self._reader
        is_current = self.verb == "ALTER" and (
            reader.peek_keyword() in _DATABASE_OPTION_KEYWORDS
            or (
                reader.peek_keyword() in _UNRESERVED_DATABASE_OPTIONS
                and reader.peek_keyword(1) not in _DATABASE_OPTION_KEYWORDS | _UNRESERVED_DATABASE_OPTIONS
            )
        )
        self.subject = ParsedTableName(reader.database if is_current else reader.read_identifier(), ALL_TABLES)
        if is_emptied:
            self.names.append(self.subject)

    def _read_rename_pairs(self) -> None:
        reader = self._reader
        while not self.renames or reader.consume_if_any(","):
            old = self._read_table_name()
            reader.skip_wait_clause()
            reader.expect_any_keyword("TO")
            self.renames.append((old, self._read_table_name()))
        if reader.has_more_tokens:
            raise make_unparsable_statement_error()

    def _read_alter_table_clauses(self, table: ParsedTableName) -> bool:
        """Parse the clauses of an ALTER TABLE, noting renames and other affected tables. Returns True if the statement
        only adds or drops indexes, adds partitions, or reorganizes RANGE partitions, so that all columns and rows stay.
        """
        reader, keeps_rest = self._reader, True
        reader.skip_wait_clause()
        while reader.has_more_tokens:
            first, second = reader.peek_keyword(), reader.peek_keyword(1)
            if reader.consume_if_sequence("REORGANIZE", "PARTITION"):
                # REORGANIZE PARTITION keeps all rows only for RANGE partitions (VALUES LESS THAN), which must cover the
                # old ranges. New LIST partitions may omit values, whose rows are then deleted.
                self._skip_to_keyword({"INTO"})
                keeps_rest &= (reader.peek_keyword(3), reader.peek_keyword(4)) == ("VALUES", "LESS")
            else:
                keeps_rest &= (
                    first in {"ALGORITHM", "LOCK"}
                    or (first in {"ADD", "DROP"} and second in _INDEX_KEYWORDS)
                    or (first, second) == ("ADD", "PARTITION")
                )
            while (word := self._skip_to_keyword({",", "DROP", "RENAME", "TABLE"})) not in {",", ""}:
                if word == "DROP":
                    self.drops_constraint |= reader.peek_keyword() in {"FOREIGN", "CONSTRAINT"}
                # Count the table in `EXCHANGE PARTITION p WITH TABLE t` as changed too, because its rows are swapped
                # with the partition's.
                elif word == "TABLE":
                    self._read_table_name()
                elif reader.peek_keyword() not in {"COLUMN", "INDEX", "KEY"}:
                    self._skip_keywords("TO", "AS", "=")
                    self.renames.append((table, self._read_table_name()))
        return keeps_rest
