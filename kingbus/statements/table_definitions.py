"""Finds the tables that a CREATE TABLE or an ALTER TABLE refers to without changing them."""

from dataclasses import dataclass, field
from typing import Final

from kingbus.statements.reader import Name, StatementReader

_SEQUENCE_FUNCTIONS: Final = frozenset({"NEXTVAL", "LASTVAL", "SETVAL"})


@dataclass(frozen=True, slots=True)
class ForeignKey:
    """`start` and `end` are the numbers of the tokens to cut out to be rid of it."""

    parent: Name
    changes_rows: bool
    name: bytes
    """Without quotes and in lower case; empty if the server chooses it."""
    start: int
    end: int

    @property
    def is_numbered(self) -> bool:
        """Its name is the server's choice, or looks like it, and so affects those of later keys."""
        return not self.name or self.name.isdigit() or b"_ibfk_" in self.name


@dataclass(slots=True)
class Definition:
    """What follows the table's name."""

    start: int
    """The number of its first token."""
    needs: list[Name] = field(default_factory=list)
    """The model of LIKE, and the sequences of default values."""
    merged: list[Name] = field(default_factory=list)
    """The tables whose rows a MERGE table shows."""
    foreign_keys: list[ForeignKey] = field(default_factory=list)
    has_query: bool = False


def read_definition(reader: StatementReader, table: Name, *, is_new: bool) -> Definition:
    """Read what follows the name, to the end or to the query that fills the table."""
    reader.index = table.end
    reader.skip_wait()
    found = Definition(reader.index)
    if reader.take("LIKE") or reader.take_all("(", "LIKE"):
        found.needs.append(reader.name())
    while reader.has_more and not found.has_query:
        match reader.advance():
            case "SELECT":
                found.has_query = True
            case "VALUES" | "TABLE" if is_new:
                found.has_query = reader.key(-1) == "TABLE" or reader.key() not in {"LESS", "IN"}
            case "UNION":
                reader.take("=")
                reader.expect("(")
                found.merged += [] if reader.take(")") else reader.names()
            case "FOREIGN" | "REFERENCES" if reader.key(-2) != "DROP":
                found.foreign_keys.append(_foreign_key(reader, table))
            case key if _begins_sequence(reader, key):
                found.needs.append(reader.name())
    return found


def _begins_sequence(reader: StatementReader, key: str) -> bool:
    if key in _SEQUENCE_FUNCTIONS:
        # An index may have such a name too, and so may a column of which a prefix is indexed.
        is_index = reader.key(-2) in {"KEY", "INDEX", "UNIQUE"} or reader.key(1).isdigit()
        return not is_index and bool(reader.take("("))
    return key in {"NEXT", "PREVIOUS"} and reader.take_all("VALUE", "FOR")


def _foreign_key(reader: StatementReader, table: Name) -> ForeignKey:
    """Read a foreign key, after FOREIGN or after REFERENCES in a column's definition."""
    back = next((count for count in (2, 3) if reader.key(-count) == "CONSTRAINT"), 1)
    start = reader.index - back - (reader.key(-back - 1) == "ADD")
    name = _bare(reader.text(reader.index - back + 1, reader.index - 1))
    if reader.key(-1) == "FOREIGN":
        reader.skip_past("REFERENCES")
    parent = reader.name(table.db)
    if reader.take("("):
        reader.skip_past(")")
    if reader.take("MATCH"):
        reader.advance()
    changes_rows = False
    while reader.take_all("ON", "DELETE") or reader.take_all("ON", "UPDATE"):
        changes_rows |= reader.key() not in {"RESTRICT", "NO"}
        reader.take("SET", "NO")
        reader.advance()
    return ForeignKey(parent, changes_rows, name, start, reader.index)


def _bare(name: bytes) -> bytes:
    return name.strip(b'`"[]').lower()


def only_renews(reader: StatementReader, keys: list[ForeignKey], body: int) -> bool:
    """Whether all that an ALTER TABLE does is to drop each key and add it with other underscores.

    So pt-online-schema-change points a child at the new copy of its parent. `body` is the number
    of the first token after the table's name.
    """
    start = body
    for key in keys:
        drop = [reader.key(start + each - reader.index) for each in range(3)]
        if drop != ["DROP", "FOREIGN", "KEY"] or key.start != start + 5:
            return False
        former = _bare(reader.text(start + 3, start + 4))
        if former == key.name or former.lstrip(b"_") != key.name.lstrip(b"_"):
            return False
        start = key.end + 1
    return bool(keys) and keys[-1].end == reader.index


def text_without(reader: StatementReader, keys: list[ForeignKey], body: int) -> bytes:
    """The statement without these foreign keys; b"" if it has nothing else.

    `body` is the number of the first token after the table's name.
    """
    starts = [body, *(key.end for key in keys)]
    ends = [*(key.start for key in keys), reader.index]
    pieces: list[bytes] = []
    for start, end in zip(starts, ends, strict=True):
        piece = reader.text(start, end)
        if not pieces or pieces[-1].endswith(b"("):
            piece = piece.removeprefix(b",")
        if piece := piece.removesuffix(b",").strip():
            pieces.append(piece)
    return b" ".join([reader.text(0, body), *pieces]) if pieces else b""
