"""Decodes the binlog's QUERY events, and encodes them again for replicas with a table filter, which must not see the
names of other databases.

All functions here take and return events without the trailing checksum.
"""

import re
import zlib
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import (
    LOAD_QUERY_EXTRA_BYTES,
    QUERY_SCHEMA_LENGTH_OFFSET,
    QUERY_STATUS_LENGTH_OFFSET,
    QUERY_STATUS_VARS_OFFSET,
    status_variable_offsets,
)
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, EVENT_TYPE_OFFSET, BytesLike
from kingbus.mysql.binlog.table_map import TRUNCATED_EVENT_MESSAGE, decompress_mariadb_data
from kingbus.mysql.protocol.versions import parse_server_version

STATEMENT_TEXT_BYTES_MAX: Final = 16 << 20
_SQL_MODE, _CHARSETS, _INVOKER, _DATABASES = 1, 4, 11, 12
_TIME_ZONE, _MICROSECONDS, _MICROSECONDS_MARIADB = 5, 13, 128
_GTID_FLAGS_STATUS_CODE: Final = 130
_TWO_PHASE_ALTER_FLAGS: Final = 2 | 8
_CHARSET_STATUS_VARIABLE_BYTES: Final = 6
_UNKNOWN_DATABASES_STATUS_VARIABLE: Final = bytes((_DATABASES, 254))
"""The QUERY event status variable with which MySQL says that a statement updated too many databases to list. It is
written in place of the real list to hide database names, and makes a parallel replica apply the statement on its own.
"""
_STATUS_PADDING_BYTE: Final = b"\xff"
"""An invalid status variable code, used to pad a rewritten QUERY binlog event to a given length. A replica ignores the
rest of the status variables when it meets an unknown code.
"""


class TransactionBoundary(IntEnum):
    """The role of a logged statement in its transaction. The statement begins the transaction (BEGIN), is a marker
    inside it (XA END), ends it (COMMIT), or does none of these.
    """

    NONE = 0
    BEGINS = 1
    INSIDE = 2
    ENDS = 3


_XA_ID_REGEX: Final = rb" X'[0-9a-fA-F]*',X'[0-9a-fA-F]*',-?\d+"
_XA_COMPLETION_PATTERN: Final = re.compile(rb"XA (?:COMMIT|ROLLBACK)(%b)" % _XA_ID_REGEX)
# The pattern need not allow for SQL comments, because the server itself generates the BEGIN, COMMIT, ROLLBACK and XA
# statements in the binlog.
_TRANSACTION_BOUNDARY_PATTERN: Final = re.compile(
    rb"(BEGIN|XA START%b)|(XA END%b)"
    rb"|(COMMIT|ROLLBACK|XA (?:COMMIT|ROLLBACK)%b(?: ONE PHASE)?)" % (_XA_ID_REGEX, _XA_ID_REGEX, _XA_ID_REGEX)
)


@dataclass(frozen=True, slots=True)
class QueryEvent:
    """A decoded binlog event that carries an SQL statement: QUERY, QUERY_COMPRESSED or EXECUTE_LOAD_QUERY. The
    `encode_*` methods do not support EXECUTE_LOAD_QUERY.
    """

    header_and_post_header: bytes
    status_variables: bytes
    database: bytes
    possibly_compressed_text: bytes

    @classmethod
    def decode(cls, event: BytesLike) -> QueryEvent:
        """Split a binlog QUERY event, without its checksum, into header, status variables, default database and
        statement text. Raises MalformedEventError if the event is truncated.
        """
        if len(event) <= QUERY_STATUS_VARS_OFFSET:
            raise MalformedEventError(TRUNCATED_EVENT_MESSAGE)
        is_load = event[EVENT_TYPE_OFFSET] == EventType.EXECUTE_LOAD_QUERY
        status = QUERY_STATUS_VARS_OFFSET + (LOAD_QUERY_EXTRA_BYTES if is_load else 0)
        database = status + int.from_bytes(event[QUERY_STATUS_LENGTH_OFFSET:QUERY_STATUS_VARS_OFFSET], "little")
        text = database + event[QUERY_SCHEMA_LENGTH_OFFSET] + 1
        if text > len(event):
            raise MalformedEventError(TRUNCATED_EVENT_MESSAGE)
        parts = event[:status], event[status:database], event[database : text - 1], event[text:]
        return cls(*map(bytes, parts))

    @property
    def _is_compressed(self) -> bool:
        return self.header_and_post_header[EVENT_TYPE_OFFSET] == EventType.QUERY_COMPRESSED

    def text(self) -> bytes:
        """Return the statement's text, decompressed if necessary. Raises MalformedEventError."""
        if self._is_compressed:
            return decompress_mariadb_data(
                self.possibly_compressed_text, 0, bytes_max=STATEMENT_TEXT_BYTES_MAX, strict=True
            )
        return self.possibly_compressed_text

    def with_plain_text(self, text: bytes) -> QueryEvent:
        """Return this event as an uncompressed one, given the result of `text`."""
        if not self._is_compressed:
            return self
        head = bytearray(self.header_and_post_header)
        head[EVENT_TYPE_OFFSET] = EventType.QUERY
        return QueryEvent(bytes(head), self.status_variables, self.database, text)

    @property
    def has_nonzero_error_code(self) -> bool:
        """Whether this QUERY binlog event has a non-zero error code. The statement then failed on the source, and a
        replica expects the same error when it runs the statement.
        """
        return any(self.header_and_post_header[QUERY_SCHEMA_LENGTH_OFFSET + 1 : QUERY_STATUS_LENGTH_OFFSET])

    @property
    def is_uncommitted_alter(self) -> bool:
        """Whether the event starts or rolls back an ALTER that MariaDB logs in two phases."""
        return bool(self._read_integer_status_variable(_GTID_FLAGS_STATUS_CODE, 1) & _TWO_PHASE_ALTER_FLAGS)

    @property
    def sql_mode(self) -> int:
        return self._read_integer_status_variable(_SQL_MODE, 8)

    @property
    def charset(self) -> int:
        """The collation id of the session's character_set_client, as recorded in this QUERY binlog event, or 0 if the
        event does not record it.
        """
        return self._read_integer_status_variable(_CHARSETS, 2)

    @property
    def time_zone(self) -> bytes:
        """The session's time_zone, as recorded in this QUERY binlog event. Empty if the statement did not depend on the
        time zone.
        """
        at = status_variable_offsets(self.status_variables).get(_TIME_ZONE)
        return b"" if at is None else self.status_variables[at + 1 : at + 1 + self.status_variables[at]]

    @property
    def start_time_microseconds(self) -> int:
        """The fractional seconds of the statement's start time, in microseconds, as recorded in this QUERY binlog
        event. Servers record them only if the statement used them, as NOW(6) does; otherwise the value is 0.
        """
        return self._read_integer_status_variable(_MICROSECONDS, 3) or self._read_integer_status_variable(
            _MICROSECONDS_MARIADB, 3
        )

    @property
    def accessed_databases(self) -> tuple[str, ...]:
        """The databases that the statement accessed, including through triggers, views and functions, as MySQL lists
        them in the QUERY event.

        The result is empty if that is unknown: MariaDB writes no such list, and MySQL omits the list if the parent
        table of a foreign key is involved.
        """
        at = status_variable_offsets(self.status_variables).get(_DATABASES)
        if at is None or self.status_variables[at : at + 1] in {b"", _UNKNOWN_DATABASES_STATUS_VARIABLE[1:]}:
            return ()
        *names, _ = self.status_variables[at + 1 :].split(b"\0", self.status_variables[at])
        if len(names) != self.status_variables[at] or not all(names):
            return ()
        return tuple(name.decode(errors="surrogateescape") for name in names)

    def was_logged_without_executing(self, server_version: str) -> bool:
        """Return whether MySQL 5.6 or 5.7 generated this statement for the binlog without executing it, like the DELETE
        that empties a MEMORY table after a restart.

        For every DML statement that it really executes, MySQL 5 logs a list of databases in a status variable somewhere
        after the character sets. The raw bytes are searched for that list, because parsing would stop at an unknown
        status variable.
        """
        if parse_server_version(server_version).series not in {(5, 6), (5, 7)}:
            return False
        at = status_variable_offsets(self.status_variables).get(_CHARSETS)
        return at is not None and _DATABASES not in self.status_variables[at + _CHARSET_STATUS_VARIABLE_BYTES :]

    def _read_integer_status_variable(self, variable: int, size: int) -> int:
        at = status_variable_offsets(self.status_variables).get(variable)
        return 0 if at is None else int.from_bytes(self.status_variables[at : at + size], "little")

    def encode_without_names(self, *, pads: bool) -> bytes:
        """Encode this QUERY event again without its default database, its list of updated databases and its invoker
        account. With `pads`, the event is padded to its original length, so that binlog positions stay valid.
        """
        status = _replace_status_variable(
            _replace_status_variable(self.status_variables, _DATABASES, b""), _INVOKER, b""
        )
        return self._encode_query_event(status, b"", self.possibly_compressed_text, pads=pads)

    def encode_with_statement(self, text: bytes | None, *, database: bytes, pads: bool) -> bytes:
        """Encode this QUERY event again with `database` as its default database and, unless `text` is None, with a new
        statement text.

        The list of updated databases and the invoker account are hidden. With `pads`, the event is padded so that it
        does not get shorter.
        """
        if text is None:
            text = self.possibly_compressed_text
        elif self._is_compressed:
            text = b"\x84" + len(text).to_bytes(4) + zlib.compress(text)
        status = _replace_status_variable(
            _replace_status_variable(self.status_variables, _DATABASES, _UNKNOWN_DATABASES_STATUS_VARIABLE),
            _INVOKER,
            b"",
        )
        return self._encode_query_event(status, database, text, pads=pads)

    def _encode_query_event(self, status: bytes, database: bytes, text: bytes, *, pads: bool) -> bytes:
        if pads:
            text = text.ljust(len(self.possibly_compressed_text))
            room = len(self.status_variables) + len(self.database) + len(self.possibly_compressed_text)
            status = status.ljust(room - len(database) - len(text), _STATUS_PADDING_BYTE)
        head = bytearray(self.header_and_post_header)
        head[QUERY_SCHEMA_LENGTH_OFFSET] = len(database)
        head[QUERY_STATUS_LENGTH_OFFSET:] = len(status).to_bytes(2, "little")
        return b"".join((head, status, database, b"\0", text))


def classify_boundary_statement(text: bytes) -> TransactionBoundary:
    """Classify the text of a binlog statement as beginning a transaction (BEGIN, XA START), ending one (COMMIT,
    ROLLBACK, XA COMMIT, XA ROLLBACK), marking a point inside one (XA END), or none of these.
    """
    found = _TRANSACTION_BOUNDARY_PATTERN.fullmatch(text)
    return TransactionBoundary(found.lastindex or 0) if found else TransactionBoundary.NONE


def get_completed_xa_id(text: bytes) -> bytes:
    """Return the XA transaction id from a binlog statement XA COMMIT or XA ROLLBACK that completes a prepared
    transaction. Returns b"" for any other statement.
    """
    found = _XA_COMPLETION_PATTERN.fullmatch(text)
    return found[1] if found else b""


def build_minimal_query_event_body(text: bytes, size: int = 0) -> bytes:
    """Build the body of a QUERY binlog event for the SQL statement `text`, with no default database and no session
    settings. The body is padded to at least `size` bytes.
    """
    head = bytes(QUERY_STATUS_LENGTH_OFFSET - EVENT_HEADER_BYTES)
    status = _STATUS_PADDING_BYTE * (size - len(head) - len(text) - 3)
    return head + len(status).to_bytes(2, "little") + status + b"\0" + text


def _replace_status_variable(status: bytes, variable: int, by: bytes) -> bytes:
    """In the status variables `status` of a QUERY binlog event, replace the variable with the code `variable`,
    including its code byte, by the bytes `by`. Only Q_UPDATED_DB_NAMES and Q_INVOKER are supported.
    """
    start = status_variable_offsets(status).get(variable) if variable in status else None
    if start is None:
        return status
    end = start + 1
    if variable == _INVOKER:
        end += status[start]
        end += 1 + status[end]
    elif status[start] != _UNKNOWN_DATABASES_STATUS_VARIABLE[1]:
        for _ in range(status[start]):
            end = status.index(0, end) + 1
    return status[: start - 1] + by + status[end:]
