"""Names the view or stored program that a statement defines. The filter leaves those out."""

from contextlib import suppress
from typing import Final

from kingbus.binlog import charsets
from kingbus.statements.reader import (
    UTF8,
    Dialect,
    Name,
    RefusedStatementError,
    StatementReader,
)

_KINDS: Final = frozenset(
    {"VIEW", "TRIGGER", "PROCEDURE", "FUNCTION", "EVENT", "PACKAGE", "LIBRARY"}
)
_OPTIONS: Final = ("DEFINER", "ALGORITHM", "SQL", "AGGREGATE", "JSON", "MATERIALIZED")


def program_of(
    text: bytes, *, database: str, sql_mode: int, charset: int
) -> tuple[str, Name] | None:
    """Its kind, such as `view`, and its name. None for any other statement."""
    dialect = Dialect(
        sql_mode=sql_mode, charset=UTF8 if charset in {0, charsets.BINARY} else charset
    )
    reader = StatementReader(text, database, dialect)
    with suppress(RefusedStatementError):
        while reader.take_all("SET", "STATEMENT"):
            reader.skip_past("FOR")
        reader.expect("CREATE", "ALTER", "DROP")
        reader.take_all("OR", "REPLACE")
        if reader.take(*_OPTIONS):
            while reader.key() not in _KINDS:
                reader.advance()
        if kind := reader.take(*_KINDS):
            if kind == "PACKAGE":
                reader.take("BODY")
            reader.condition()
            return kind.lower(), reader.name()
    return None
