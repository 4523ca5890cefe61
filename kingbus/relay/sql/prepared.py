"""Stores the prepared statements of one connection.

A statement is parsed when it is prepared, and is answered like any other statement when it is executed. Parameters are
not supported.
"""

from typing import Final

from kingbus.mysql.protocol.errors import (
    not_supported_error,
    too_many_prepared_statements_error,
    unknown_prepared_stmt_error,
)
from kingbus.mysql.protocol.memory import Share, text_memory_size
from kingbus.relay.sql.statements import parse_sql_statement
from kingbus.relay.sql.syntax_tree import SelectStatement
from kingbus.relay.sql.tables import require_only_system_tables
from kingbus.relay.sql.tokens import TokenKind, tokenize_sql

PREPARED_STATEMENTS_MAX: Final = 256
"""The maximum number of prepared statements per connection. Connection pools keep a few dozen open on each
connection.
"""

PREPARED_TOTAL_CHARS_MAX: Final = 4 << 20
"""The limit for the total size of a connection's prepared statements, which equals the limit for a single statement."""


class PreparedStatements:
    """The texts of one connection's prepared statements, by statement id. Ids start at 1 and are not reused."""

    __slots__ = ("_last_id", "_share", "_texts")

    def __init__(self) -> None:
        self._texts: dict[int, str] = {}
        self._last_id = 0
        self._share = Share()

    def prepare_statement(self, sql: str) -> int:
        """Check and store a statement, and return its new id.

        Raises error 1461 if there are too many statements, error 1235 if the statement has parameters, and the errors
        of `parse_sql_statement`.
        """
        if any(token.text == "?" and token.kind is TokenKind.OPERATOR for token in tokenize_sql(sql)):
            raise not_supported_error("a prepared statement with parameters")
        statement = parse_sql_statement(sql)
        if isinstance(statement, SelectStatement):
            require_only_system_tables(statement)
        # Count the statement's size in memory rather than its length, because a character can take four bytes.
        characters = self._share.held + text_memory_size(sql)
        if len(self._texts) >= PREPARED_STATEMENTS_MAX or characters > PREPARED_TOTAL_CHARS_MAX:
            raise too_many_prepared_statements_error(PREPARED_STATEMENTS_MAX)
        self._last_id = self._last_id % 0xFFFFFFFF + 1
        self._share.set_reserved_bytes(characters)
        self._texts[self._last_id] = sql
        return self._last_id

    def text(self, statement_id: int) -> str:
        """Return the SQL text of a prepared statement. Raises error 1243 for an unknown id."""
        try:
            return self._texts[statement_id]
        except KeyError:
            raise unknown_prepared_stmt_error(statement_id) from None

    def close(self, statement_id: int) -> None:
        """Remove a prepared statement if it exists. COM_STMT_CLOSE has no reply, so an unknown id is not an error."""
        self._share.set_reserved_bytes(self._share.held - text_memory_size(self._texts.pop(statement_id, "")))

    def clear(self) -> None:
        """Discard all prepared statements of this connection, and release the memory reserved for them."""
        self._texts.clear()
        self._share.set_reserved_bytes(0)
