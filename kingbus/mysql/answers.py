"""Reads a server's answers: a small one whole, and of a stream of them only where it ends."""

from typing import Final

from kingbus.mysql.constants import ColumnFlag, ColumnType, Command, ServerStatus
from kingbus.mysql.errors import PacketTooLargeError
from kingbus.mysql.messages import decode_err, text_of
from kingbus.mysql.packet import HEADER_SIZE, PacketReader
from kingbus.mysql.resultset import Column, ResultSet, Value
from kingbus.mysql.wire import Reader

ANSWER_BYTES_MAX: Final = 8 << 20
"""SHOW VARIABLES with two GTID sets of 100,000 intervals has half of it."""

_EOF_BYTES: Final = 5
_OF_SESSION: Final = 0x2203
"""Status flags that outlast a statement: those of transactions, and NO_BACKSLASH_ESCAPES."""
_KEPT_TYPES: Final = frozenset(
    {ColumnType.LONG, ColumnType.LONGLONG, ColumnType.NEWDECIMAL, ColumnType.DATETIME}
)


def query_command(sql: str) -> bytes:
    """The payload of COM_QUERY."""
    return bytes((Command.QUERY,)) + sql.encode()


class AnswerReader:
    """One answer in text, on a connection without DEPRECATE_EOF."""

    def __init__(self) -> None:
        self._packets = PacketReader(payload_bytes_max=ANSWER_BYTES_MAX, expected_sequence=1)
        self._size = 0
        self._has_begun = self._has_columns = False
        self._columns: list[Column] = []
        self._rows: list[list[Value]] = []
        self.status = ServerStatus(0)

    @property
    def result(self) -> ResultSet | None:
        """None for OK."""
        return ResultSet(columns=self._columns, rows=self._rows) if self._columns else None

    def feed(self, data: bytes) -> bool:
        """Whether the answer is complete. Raises the server's MySQLError, and ProtocolError."""
        self._size += len(data)
        if self._size > ANSWER_BYTES_MAX:
            raise PacketTooLargeError(self._size, ANSWER_BYTES_MAX)
        self._packets.feed(data)
        while (packet := self._packets.next_packet()) is not None:
            if self._take(packet.payload):
                return True
        return False

    def _take(self, payload: bytes) -> bool:
        if payload.startswith(b"\xff"):
            raise decode_err(payload)
        if not self._has_begun:
            self._has_begun, reader = True, Reader(payload)
            if reader.lenenc_int("number of columns"):
                return False
            reader.lenenc_int("affected rows")
            reader.lenenc_int("last id")
            self.status = ServerStatus(reader.uint(2, "status") & _OF_SESSION)
            return True
        if payload.startswith(b"\xfe") and len(payload) == _EOF_BYTES:
            self.status = ServerStatus(int.from_bytes(payload[3:], "little") & _OF_SESSION)
            is_last, self._has_columns = self._has_columns, True
            return is_last
        if self._has_columns:
            self._rows.append(_row(payload, len(self._columns)))
        else:
            self._columns.append(_column(payload))
        return False


def _column(payload: bytes) -> Column:
    reader = Reader(payload)
    names = [reader.lenenc_bytes("name of a column") for _ in range(6)]
    reader.take(3, "character set")
    length, kind = reader.uint(4, "length"), reader.uint(1, "type")
    return Column(
        name=text_of(names[4]),
        type=ColumnType(kind) if kind in _KEPT_TYPES else ColumnType.VAR_STRING,
        length=length,
        flags=ColumnFlag(reader.uint(2, "flags") & ColumnFlag.UNSIGNED),
    )


def _row(payload: bytes, count: int) -> list[Value]:
    reader = Reader(payload)
    values: list[Value] = []
    for _ in range(count):
        if payload.startswith(b"\xfb", len(payload) - reader.remaining):
            reader.take(1, "NULL")
            values.append(None)
        else:
            values.append(text_of(reader.lenenc_bytes("value")))
    return values


def looks_complete(block: bytes) -> bool:
    """Whether it ends with EOF, or is one short packet. No proof: rows may contain any bytes."""
    tail = block[-HEADER_SIZE - _EOF_BYTES :]
    if tail.startswith(b"\x05\0\0") and tail.startswith(b"\xfe", HEADER_SIZE):
        return True
    return block[3:4] == b"\x01" and int.from_bytes(block[:3], "little") == len(block) - HEADER_SIZE


class Marker:
    """A query whose answer shows where all earlier answers end, without a look at their packets.

    `name` is a word of up to 64 letters and digits that nobody can guess.
    """

    _BEFORE_NAME: Final = 17
    """The packet with the number of columns; a header, "def", three empty names and a length."""

    def __init__(self, name: str) -> None:
        self.command = query_command(f"SELECT 1 AS `{name}`")
        self._name = name.encode()
        self._held = b""
        self.answer = b""
        """The beginning of its own answer, once that has come."""

    def earlier(self, data: bytes) -> bytes:
        """Takes the next bytes, and returns those that are known to belong to earlier answers."""
        data = self._held + data
        found = data.find(self._name)
        end = max(0, (len(data) - len(self._name) if found < 0 else found) - self._BEFORE_NAME)
        self._held = data[end:]
        if found >= 0:
            self.answer = self._held
        return data[:end]
