"""Finds the other objects that a CREATE TABLE or ALTER TABLE refers to, such as foreign key parents, sequences and the
table after LIKE, and removes foreign keys from such statements.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from kingbus.mysql.statements.reader import ParsedTableName, StatementTokenCursor

_SEQUENCE_FUNCTIONS: Final = frozenset({"NEXTVAL", "LASTVAL", "SETVAL"})


@dataclass(frozen=True, slots=True)
class ForeignKeyClause:
    """A foreign key clause in a CREATE TABLE or ALTER TABLE. The clause consists of the statement's tokens from
    `start_token_index` up to `end`, so removing those tokens removes the key.
    """

    referenced_table: ParsedTableName
    has_cascading_action: bool
    name: bytes
    """The foreign key's constraint name, unquoted and in lower case; empty if the statement gives no name."""
    start_token_index: int
    end: int

    @property
    def has_generated_name(self) -> bool:
        """Whether the foreign key is unnamed, or has a name like those that servers generate, such as `orders_ibfk_1`.
        Such a key affects the numbers in the generated names of later keys.
        """
        return not self.name or self.name.isdigit() or b"_ibfk_" in self.name


@dataclass(slots=True)
class TableDdlBody:
    """What a CREATE TABLE or ALTER TABLE refers to after the table's name: foreign keys, other tables and sequences,
    and whether a query fills the table.
    """

    start_token_index: int
    """The index, among the statement's tokens, of the first token after the table's name."""
    required_objects: list[ParsedTableName] = field(default_factory=list)
    """The objects that must exist for this CREATE TABLE or ALTER TABLE to succeed: the table after LIKE, and the
    sequences used in default values.
    """
    is_like_other_table: bool = False
    merge_union_tables: list[ParsedTableName] = field(default_factory=list)
    """The underlying tables in the UNION=(...) option of a table with ENGINE=MERGE."""
    foreign_keys: list[ForeignKeyClause] = field(default_factory=list)
    has_select_query: bool = False


def parse_table_ddl_body(reader: StatementTokenCursor, table: ParsedTableName, *, is_new: bool) -> TableDdlBody:
    """Parse the rest of a CREATE TABLE or ALTER TABLE after the table's name, to find its foreign keys and the other
    tables and sequences that it refers to. Parsing stops at a SELECT that fills the table.
    """
    reader.index = table.end
    reader.skip_wait_clause()
    found = TableDdlBody(reader.index)
    if reader.consume_if_any("LIKE") or reader.consume_if_sequence("(", "LIKE"):
        found.required_objects.append(reader.name())
        found.is_like_other_table = True
    while reader.has_more_tokens and not found.has_select_query:
        match reader.consume_token():
            case "SELECT":
                found.has_select_query = True
            case "VALUES" | "TABLE" if is_new:
                found.has_select_query = reader.peek_keyword(-1) == "TABLE" or reader.peek_keyword() not in {
                    "LESS",
                    "IN",
                }
            case "UNION":
                reader.consume_if_any("=")
                reader.expect_any_keyword("(")
                found.merge_union_tables += [] if reader.consume_if_any(")") else reader.read_table_name_list()
            case "FOREIGN" | "REFERENCES" if reader.peek_keyword(-2) != "DROP":
                found.foreign_keys.append(_read_foreign_key(reader, table))
            case key if _starts_sequence_reference(reader, key):
                found.required_objects.append(reader.name())
    return found


def _starts_sequence_reference(reader: StatementTokenCursor, key: str) -> bool:
    if key in _SEQUENCE_FUNCTIONS:
        # A word such as NEXTVAL before a parenthesis is not always a sequence function. The word can also be an index
        # name, as in `KEY nextval (id)`, or a column with a prefix length, as in `nextval(10)`.
        is_index = reader.peek_keyword(-2) in {"KEY", "INDEX", "UNIQUE"} or reader.peek_keyword(1).isdigit()
        return not is_index and bool(reader.consume_if_any("("))
    return key in {"NEXT", "PREVIOUS"} and reader.consume_if_sequence("VALUE", "FOR")


def _read_foreign_key(reader: StatementTokenCursor, table: ParsedTableName) -> ForeignKeyClause:
    """Parse a foreign key definition in a CREATE TABLE or ALTER TABLE. The reader must have just consumed FOREIGN, or
    the REFERENCES of a column definition.
    """
    back = next((count for count in (2, 3) if reader.peek_keyword(-count) == "CONSTRAINT"), 1)
    start = reader.index - back - (reader.peek_keyword(-back - 1) == "ADD")
    name = _unquote_and_lowercase_name(reader.text(reader.index - back + 1, reader.index - 1))
    if reader.peek_keyword(-1) == "FOREIGN":
        reader.skip_past_keyword("REFERENCES")
    parent = reader.name(table.schema_name)
    if reader.consume_if_any("("):
        reader.skip_past_keyword(")")
    if reader.consume_if_any("MATCH"):
        reader.consume_token()
    changes_rows = False
    while reader.consume_if_sequence("ON", "DELETE") or reader.consume_if_sequence("ON", "UPDATE"):
        changes_rows |= reader.peek_keyword() not in {"RESTRICT", "NO"}
        reader.consume_if_any("SET", "NO")
        reader.consume_token()
    return ForeignKeyClause(parent, changes_rows, name, start, reader.index)


def _unquote_and_lowercase_name(name: bytes) -> bytes:
    return name.strip(b'`"[]').lower()


def only_recreates_foreign_keys(reader: StatementTokenCursor, keys: Sequence[ForeignKeyClause], body: int) -> bool:
    """Return whether an ALTER TABLE only drops the foreign keys `keys` and adds them again under names that differ just
    in leading underscores.

    This is how pt-online-schema-change points a child table at the new copy of its parent. `body` is the index of the
    first token after the table's name.
    """
    start = body
    for key in keys:
        drop = [reader.peek_keyword(start + each - reader.index) for each in range(3)]
        if drop != ["DROP", "FOREIGN", "KEY"] or key.start_token_index != start + 5:
            return False
        former = _unquote_and_lowercase_name(reader.text(start + 3, start + 4))
        if former == key.name or former.lstrip(b"_") != key.name.lstrip(b"_"):
            return False
        start = key.end + 1
    return bool(keys) and keys[-1].end == reader.index


def rewrite_table_ddl(
    reader: StatementTokenCursor,
    body: int,
    *,
    without: Sequence[ForeignKeyClause],
    renamed: Mapping[ParsedTableName, bytes],
) -> bytes:
    """Return a CREATE TABLE or ALTER TABLE without some foreign keys and with other names for some sequences, or b""
    if no clause remains.

    `body` is the index of the first token after the table's name. Keys and names are in the statement's order.
    """

    def spell(start: int, end: int) -> bytes:
        parts: list[bytes] = []
        for name, alias in renamed.items():
            if start <= name.start_token_index < end:
                parts += reader.text(start, name.start_token_index), alias
                start = name.end
        return b" ".join([*parts, reader.text(start, end)])

    starts = [body, *(key.end for key in without)]
    ends = [*(key.start_token_index for key in without), reader.index]
    pieces: list[bytes] = []
    for start, end in zip(starts, ends, strict=True):
        piece = spell(start, end)
        if not pieces or pieces[-1].endswith(b"("):
            piece = piece.removeprefix(b",")
        if piece := piece.removesuffix(b",").strip():
            pieces.append(piece)
    return b" ".join([reader.text(0, body), *pieces]) if pieces else b""
