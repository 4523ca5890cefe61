"""Renames savepoints in a table-filtered binlog stream, because a savepoint's name may reveal data of applications that
the user must not see.

A new name is no longer than the original, unless a very short name follows many other savepoints.
"""

import hashlib
from typing import Final

import numpy as np

from kingbus.mysql.statements.reader import UTF8MB4_COLLATION_ID, SqlDialect, StatementTokenCursor
from kingbus.mysql.statements.statement import parse_statement_from_tokens
from kingbus.relay.filtering.packet_buffer import UnfilterableTransactionError

SAVEPOINTS_PER_TRANSACTION_MAX: Final = 100_000
_HASHED_NAME_CHARS_MIN: Final = 12


class SavepointRenamer:
    """Replaces the savepoint names in one binlog transaction, because the names may reveal data to a user who may see
    only some tables. Long names become hashes, and short names become sequence numbers.
    """

    def __init__(self) -> None:
        self._numbers: dict[str, int] = {}

    def rewrite_savepoint_statement(self, text: bytes, sql_mode: int = 0) -> bytes | None:
        """Return a SAVEPOINT or ROLLBACK TO statement with its savepoint name anonymized, or None if `text` is any
        other SQL statement.
        """
        statement = parse_statement_from_tokens(
            StatementTokenCursor(text, "", SqlDialect(sql_mode=sql_mode, charset=UTF8MB4_COLLATION_ID))
        )
        if (key := statement.normalized_savepoint_name) is None:
            return None
        verb = b"SAVEPOINT" if statement.verb == "SAVEPOINT" else b"ROLLBACK TO"
        if len(key) >= _HASHED_NAME_CHARS_MIN:
            alias = hashlib.sha256(key.encode()).hexdigest()[: min(len(key), 32)]
        else:
            alias = np.base_repr(self._numbers.setdefault(key, len(self._numbers)), 36)
            if len(self._numbers) > SAVEPOINTS_PER_TRANSACTION_MAX:
                raise UnfilterableTransactionError(
                    f"the transaction has more than {SAVEPOINTS_PER_TRANSACTION_MAX} savepoints"
                )
        return b"%b `%b`" % (verb, alias.encode())
