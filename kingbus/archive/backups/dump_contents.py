"""Finds out what a dump of mysqldump or mariadb-dump contains, and whether it is complete.

This module does no I/O. Both programs write each row or statement on one line, and escape line breaks in values.
"""

import re
from collections import Counter
from typing import Final

from kingbus.mysql.statements.statement import SYSTEM_SCHEMAS, QualifiedTableName

DUMP_LINE_BYTES_MAX: Final = 64 << 20
"""The longest line of an SQL dump that is parsed when counting rows. If a table's INSERT line is longer, its row count
is treated as unknown.
"""
COUNTED_TABLES_MAX: Final = 1_000_000

_DUMP_HEADER_CHARS_MAX: Final = 4096
_DUMP_HEADER_PATTERN: Final = re.compile(r"(?m)^-- (?:MySQL|MariaDB) dump ")
_DUMP_STATEMENT_PATTERN: Final = re.compile(
    r"(?m)^(?:/\*!\d+ SET |CREATE (?:TABLE|DATABASE) |(?:INSERT|REPLACE) |LOCK TABLES )"
)
_SAVE_CHARSET_STATEMENT: Final = "SET @OLD_CHARACTER_SET_CLIENT="
_RESTORE_CHARSET_STATEMENT: Final = "SET CHARACTER_SET_CLIENT=@OLD_CHARACTER_SET_CLIENT"
_DUMP_COMPLETED_COMMENT: Final = "\n-- Dump completed"
_IDENTIFIER_REGEX: Final = rb"(`(?:[^`]|``)+`|\"(?:[^\"]|\"\")+\"|[^\s(;]+)"
_USE_STATEMENT_PATTERN: Final = re.compile(rb"USE " + _IDENTIFIER_REGEX)
_HOST_COMMENT_PATTERN: Final = re.compile(rb"-- Host: \S* +Database: (.*?)\s*$")
_CREATE_TABLE_PATTERN: Final = re.compile(rb"CREATE TABLE (?:IF NOT EXISTS )?" + _IDENTIFIER_REGEX)
_PRIMARY_KEY_LINE_PREFIX: Final = b"  PRIMARY KEY "
_UNRELIABLE_ROW_COUNT_ENGINE_PATTERN: Final = re.compile(
    rb"(?i)\) ENGINE=(?:MRG_MyISAM|FEDERATED|MEMORY|CONNECT|SPIDER|.* WITH SYSTEM VERSIONING)"
)
"""Matches the ENGINE line of a dumped table whose row count cannot be compared with a restored server: the rows are
stored elsewhere (FEDERATED), lost at a restart (MEMORY), or dumped with their history (system versioning).
"""
_STORED_PROGRAM_PATTERN: Final = re.compile(
    rb"/\*!50003 CREATE\*/ .{0,600}?/\*!50003 (?P<triggers>TRIGGER) "
    rb"|CREATE DEFINER=\S+ (?P<routines>PROCEDURE|FUNCTION) |/\*!50001 (?P<views>VIEW) "
)
"""Matches a line of an SQL dump that creates a trigger, stored routine or view. The name of the matching group
(`triggers`, `routines` or `views`) is the information_schema table that lists such objects.
"""
_INSERT_STATEMENT_PATTERN: Final = re.compile(
    rb"(?:INSERT|REPLACE) +(?:(?:DELAYED|IGNORE) +)*INTO " + _IDENTIFIER_REGEX
)


def looks_like_sql_dump(head: str) -> bool:
    """Tell whether a file that starts with `head` is an SQL dump rather than a backup's metadata."""
    return bool(_DUMP_HEADER_PATTERN.search(head, 0, _DUMP_HEADER_CHARS_MAX) or _DUMP_STATEMENT_PATTERN.search(head))


def why_dump_seems_truncated(head: str, tail: str) -> str:
    """Return why an SQL dump seems to be truncated, such as a missing `-- Dump completed` line, or "" if it looks
    complete. `head` and `tail` are the text at the start and the end of the file.
    """
    if _DUMP_HEADER_PATTERN.search(head, 0, _DUMP_HEADER_CHARS_MAX):
        # If several dumps were concatenated into one file, look for the `-- Dump completed` line only after the last
        # dump's header.
        last = max((heading.start() for heading in _DUMP_HEADER_PATTERN.finditer(tail)), default=0)
        return "" if _DUMP_COMPLETED_COMMENT in tail[last:] else "the file does not end with `-- Dump completed`"
    if (
        _SAVE_CHARSET_STATEMENT in head[:_DUMP_HEADER_CHARS_MAX] and _RESTORE_CHARSET_STATEMENT not in tail
        # This is a dump made with --skip-comments, so its final SET statement is the only end marker.
    ):
        return "the file lacks the final statements that reset the session settings changed at its beginning"
    line = tail.rstrip().rpartition("\n")[2]
    return "" if line.endswith(";") or line.startswith("--") else "it ends inside a statement"


def dump_should_have_end_marker(head: str) -> bool:
    """Tell whether an SQL dump that starts with the text `head` must end with a known line, such as
    `-- Dump completed`. Truncation can be detected reliably only in such a dump.
    """
    return (
        bool(_DUMP_HEADER_PATTERN.search(head, 0, _DUMP_HEADER_CHARS_MAX))
        or _SAVE_CHARSET_STATEMENT in head[:_DUMP_HEADER_CHARS_MAX]
    )


class DumpRowCounter:
    """Counts the rows of each table in a dump. Pass all bytes of the dump to `feed`.

    `tables` then has the row count of each non-system table, or None where the count is unknown.
    """

    def __init__(self) -> None:
        self.tables: dict[QualifiedTableName, int | None] = {}
        self.partial: dict[QualifiedTableName, None] = {}
        """The tables whose rows, according to the dump's comments, were omitted or only partly dumped."""
        self.keyless: dict[QualifiedTableName, None] = {}
        """The tables whose CREATE TABLE in the SQL dump has no primary key, as an ordered set."""
        self.programs: Counter[str] = Counter()
        """How many `triggers`, `routines` and `views` the SQL dump creates. They are created after the rows, so a
        server that lacks them has not loaded the whole dump.
        """
        self._schema = ""
        self._last: QualifiedTableName | None = None
        self._has_comments = False
        # This is the table whose INSERT statement may continue on the next line of the dump.
        self._filled: QualifiedTableName | None = None
        self._is_in_program = False
        self._begun = bytearray()
        self._is_too_long = False

    def feed(self, data: bytes) -> None:
        first, *lines = data.split(b"\n")
        self._is_too_long |= len(self._begun) + len(first) > DUMP_LINE_BYTES_MAX
        if not self._is_too_long:
            self._begun += first
        if not lines:
            return
        self._parse_dump_line(bytes(self._begun), is_whole=not self._is_too_long)
        self._begun, self._is_too_long = bytearray(lines.pop()), False
        for line in lines:
            self._parse_dump_line(line, is_whole=True)

    def _parse_dump_line(self, line: bytes, *, is_whole: bool) -> None:
        if self._filled is not None and line.startswith(b"("):
            self._count_inserted_rows(self._filled, line, is_whole=is_whole)
            return
        self._filled = None
        if (program := _STORED_PROGRAM_PATTERN.match(line)) and self._schema not in {"", *SYSTEM_SCHEMAS}:
            self.programs[str(program.lastgroup)] += 1
        elif line.startswith(b"DELIMITER "):
            self._is_in_program = line.split()[1:] != [b";"]
        elif self._is_in_program:
            return  # Skip the body of a trigger or procedure, because it may contain any statement.
        elif found := _USE_STATEMENT_PATTERN.match(line) or _HOST_COMMENT_PATTERN.match(line):
            self._schema = _unquote_identifier(found[1])
        elif (found := _CREATE_TABLE_PATTERN.match(line)) and (table := self._resolve_table_name(found[1])):
            self.tables[table], self._last = 0, table
            self.keyless[table] = None
            self.partial |= {table: None} if self._has_comments else {}
        elif line.startswith(b"-- Table structure for table "):
            self._has_comments, self._last = True, None
        elif self._last is not None and line.startswith((b"-- ", b") ENGINE=", _PRIMARY_KEY_LINE_PREFIX)):
            self._parse_table_detail_line(self._last, line)
        elif (found := _INSERT_STATEMENT_PATTERN.match(line)) and (table := self._resolve_table_name(found[1])):
            self._filled = table
            self._count_inserted_rows(table, line.partition(b" VALUES")[2], is_whole=is_whole)

    def _parse_table_detail_line(self, table: QualifiedTableName, line: bytes) -> None:
        if _UNRELIABLE_ROW_COUNT_ENGINE_PATTERN.match(line):
            self.tables[table] = None
            self.partial.pop(table, None)
        elif line.startswith(b"-- Dumping data for table "):
            self.partial.pop(table, None)
        elif line.startswith(_PRIMARY_KEY_LINE_PREFIX):
            self.keyless.pop(table, None)
        elif line.startswith(b"-- WHERE: "):
            self.partial[table] = None

    def _resolve_table_name(self, name: bytes) -> QualifiedTableName | None:
        if self._schema in {"", *SYSTEM_SCHEMAS} or len(self.tables) >= COUNTED_TABLES_MAX:
            return None
        return QualifiedTableName(self._schema, _unquote_identifier(name))

    def _count_inserted_rows(self, table: QualifiedTableName, rows: bytes, *, is_whole: bool) -> None:
        bare = b"".join(rows.replace(b"\\\\", b"").replace(b"\\'", b"").split(b"'")[::2])
        before = self.tables.get(table, 0)
        count = bare.count(b"),(") + (b"(" in bare)
        self.tables[table] = before + count if before is not None and is_whole else None


def _unquote_identifier(name: bytes) -> str:
    quote = name[:1]
    if quote in {b"`", b'"'}:
        name = name[1:-1].replace(quote * 2, quote)
    return name.decode(errors="replace")
