"""Reads a MySQL server's responses from the client side of the protocol: parses small responses completely, and finds
where a forwarded stream of responses ends.
"""

from collections.abc import Sequence
from typing import Final

from kingbus.mysql.protocol.constants import Command, ServerStatus
from kingbus.mysql.protocol.errors import PacketTooLargeError
from kingbus.mysql.protocol.messages import decode_err_packet, decode_utf8_lossy
from kingbus.mysql.protocol.packet import PACKET_HEADER_BYTES, PacketReader
from kingbus.mysql.protocol.raw_result import RawResult
from kingbus.mysql.protocol.result_charsets import CHARSET_BY_NAME, UTF8, WIDE_CHARSETS, Charset
from kingbus.mysql.protocol.resultset import Column, ResultSet, encode_column_name_fields
from kingbus.mysql.protocol.wire import PayloadFieldReader

BUFFERED_RESPONSE_BYTES_MAX: Final = 8 << 20
"""The size limit for one response that kingbus buffers from a MySQL server. It is twice the size of a SHOW VARIABLES
result that contains two GTID sets of 100,000 intervals each.
"""

_EOF_PAYLOAD_BYTES: Final = 5
_SESSION_STATUS_FLAGS: Final = 0x2203
"""A mask of the MySQL server status flags that describe the session rather than one statement: the transaction and
autocommit flags, and NO_BACKSLASH_ESCAPES.
"""


def encode_query_command(sql: str) -> bytes:
    """Encode the payload of a COM_QUERY command."""
    return bytes((Command.QUERY,)) + sql.encode()


class ServerResponseReader:
    """Collects the packets of one response from a MySQL server, such as an OK packet or a result set, and detects where
    the response ends.

    The connection must not use CLIENT_DEPRECATE_EOF. Set `prepares` when reading the response to COM_STMT_PREPARE.
    """

    def __init__(self, *, prepares: bool = False) -> None:
        self._packets = PacketReader(payload_bytes_max=BUFFERED_RESPONSE_BYTES_MAX, expected_sequence=1)
        self._size = 0
        self._prepares = prepares
        self._lists_left = 0
        self.payloads: list[bytes] = []
        self.status: ServerStatus | None = None
        """The server status flags from the response's last OK or EOF packet, or None if the response had no such
        packet.
        """

    def feed(self, data: bytes) -> bool:
        """Process more bytes from the MySQL server, and return whether its response is now complete.

        Raises MySQLError if the server sent an ERR packet, and ProtocolError if the response is malformed or too large.
        """
        self._size += len(data)
        if self._size > BUFFERED_RESPONSE_BYTES_MAX:
            raise PacketTooLargeError(self._size, BUFFERED_RESPONSE_BYTES_MAX)
        self._packets.feed(data)
        while (packet := self._packets.next_packet()) is not None:
            self._handle_payload(packet.payload)
            if not self._lists_left:
                return True
        return False

    def _handle_payload(self, payload: bytes) -> None:
        if payload.startswith(b"\xff"):
            raise decode_err_packet(payload)
        if not self.payloads:
            self._read_first_packet(PayloadFieldReader(payload))
        elif payload.startswith(b"\xfe") and len(payload) == _EOF_PAYLOAD_BYTES:
            self.status = ServerStatus(int.from_bytes(payload[3:], "little") & _SESSION_STATUS_FLAGS)
            self._lists_left -= 1
        self.payloads.append(payload)

    def _read_first_packet(self, reader: PayloadFieldReader) -> None:
        if self._prepares:
            reader.read_bytes(5, "statement id")
            counts = (reader.read_uint(2, "number of columns"), reader.read_uint(2, "number of parameters"))
            self._lists_left = sum(map(bool, counts))
        elif reader.read_lenenc_int("number of columns"):
            # A result set has two lists that each end with an EOF packet: the columns and the rows.
            self._lists_left = 2
        else:
            reader.read_lenenc_int("affected rows")
            reader.read_lenenc_int("last id")
            self.status = ServerStatus(reader.read_uint(2, "status") & _SESSION_STATUS_FLAGS)


def decode_text_result_set(payloads: Sequence[bytes]) -> ResultSet | None:
    """Decode the packets of a MySQL text-protocol response into a result set whose values are strings or None. Return
    None if the response is an OK packet.
    """
    raw = RawResult.decode(payloads, binary=False)
    if raw is None:
        return None
    return ResultSet(
        columns=[Column(name=name) for name in raw.names],
        rows=[[cell if cell is None else decode_utf8_lossy(cell) for cell in row] for row in raw.rows],
    )


def looks_like_end_of_response(block: bytes) -> bool:
    """Guess whether the received bytes `block` finish a MySQL server's response, because they end with an EOF packet or
    consist of a single first packet.

    This is only a guess, because row data may contain the same bytes.
    """
    tail = block[-PACKET_HEADER_BYTES - _EOF_PAYLOAD_BYTES :]
    if tail.startswith(b"\x05\0\0") and tail.startswith(b"\xfe", PACKET_HEADER_BYTES):
        return True
    return block[3:4] == b"\x01" and int.from_bytes(block[:3], "little") == len(block) - PACKET_HEADER_BYTES


class EndOfResponseMarkerQuery:
    """An extra query that is sent after forwarded statements. Its response marks where the earlier responses end, so
    that those need not be parsed.

    `name` is the result's column name, a word of up to 62 letters and digits that nobody can guess. The response
    also reveals the session's character sets.
    """

    _BYTES_BEFORE_COLUMN_NAMES: Final = 9
    """The number of bytes in a result set before the names in its first column definition: the packet with the column
    count, and the next packet's header.
    """

    def __init__(self, name: str) -> None:
        self.command = encode_query_command(f"SELECT CONVERT(@@character_set_client USING utf8mb4) AS `{name}` LIMIT 1")
        self._forms = {encode_column_name_fields(name, charset) for charset in (UTF8, *WIDE_CHARSETS)}
        self._held = b""
        self.answer = b""
        """The first bytes of the server's response to the sentinel query itself. Empty until that response has been
        found in the stream.
        """

    @staticmethod
    def decode_charsets(payloads: Sequence[bytes]) -> tuple[Charset, Charset]:
        """Return `character_set_client` and `character_set_results`, from the packets of the whole response."""
        result = RawResult.decode(payloads, binary=False)
        if result is None or not result.rows:
            return UTF8, UTF8
        return CHARSET_BY_NAME.get(decode_utf8_lossy(result.rows[0][0] or b""), UTF8), result.columns[0].charset

    def extract_earlier_responses(self, data: bytes) -> bytes:
        """Process the next bytes from the server, and return the bytes that certainly precede the response to the
        sentinel query.

        Bytes that could be the start of that response are held back until more data arrives.
        """
        data = self._held + data
        found = max(map(data.find, self._forms))
        begin = len(data) - max(map(len, self._forms)) if found < 0 else found
        end = max(0, begin - self._BYTES_BEFORE_COLUMN_NAMES)
        self._held = data[end:]
        if found >= 0:
            self.answer = self._held
        return data[:end]
