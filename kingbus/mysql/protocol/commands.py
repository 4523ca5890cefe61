"""Decodes the MySQL protocol commands that clients send after logging in, and encodes the commands with which kingbus
replicates from a source.

The formats follow the MySQL manual's "Command Phase" pages. GTID sets are left in binary form. The file name in a
binlog dump command is cut at the first NUL, because some clients pad it.
"""

import struct
from dataclasses import dataclass, field

from kingbus.mysql.protocol.constants import BINARY_VALUE_BYTES_BY_COLUMN_TYPE, Capability, Command, DumpFlag
from kingbus.mysql.protocol.errors import MalformedPacketError, TooManyGtidUuidsError
from kingbus.mysql.protocol.messages import decode_utf8_lossy
from kingbus.mysql.protocol.result_charsets import Charset
from kingbus.mysql.protocol.wire import PayloadFieldReader, encode_length_prefixed_bytes

QUERY_ATTRIBUTES_MAX = 256
"""The most query attributes that a client may send with one COM_QUERY; real clients send none or a few. The count is
checked before reading the NULL bitmap, whose size depends on it.
"""


DUMP_GTID_SET_UUIDS_MAX = 4096
"""The most source UUIDs and tags that the GTID set in a COM_BINLOG_DUMP_GTID may contain.

The number of intervals is not limited, because an interval is far cheaper to process than a UUID or tag.
"""

_GTID_SERVER_ENTRY_BYTES = 24
"""The smallest encoded size of one server's entry in a GTID set."""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueryCommand:
    """COM_QUERY. The text may contain a password, so repr does not show it."""

    sql: str = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class PrepareStatement:
    """COM_STMT_PREPARE. The text may contain a password, so repr does not show it."""

    sql: str = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class ExecuteStatement:
    """The COM_STMT_EXECUTE command, with which a client runs a prepared statement. Statement parameters are not
    supported.
    """

    statement_id: int


@dataclass(frozen=True, slots=True, kw_only=True)
class CloseStatementCommand:
    """The COM_STMT_CLOSE command, with which a client discards a prepared statement. The server sends no response."""

    statement_id: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ResetStatementCommand:
    """The COM_STMT_RESET command, with which a client resets a prepared statement."""

    statement_id: int


@dataclass(frozen=True, slots=True)
class PingCommand:
    """The COM_PING command, with which a client checks that the connection is alive."""


@dataclass(frozen=True, slots=True)
class QuitCommand:
    """The COM_QUIT command, with which a client announces that it is closing the connection."""


@dataclass(frozen=True, slots=True)
class StatisticsCommand:
    """The COM_STATISTICS command, with which a client such as `mysqladmin status` requests a line of server statistics
    as plain text.
    """


@dataclass(frozen=True, slots=True)
class ResetConnectionCommand:
    """COM_RESET_CONNECTION, which resets the session's variables."""


@dataclass(frozen=True, slots=True)
class SetOptionCommand:
    """The COM_SET_OPTION command, with which a client turns multi-statement support on or off.
    kingbus replies with an EOF packet and ignores the option.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class InitDbCommand:
    """The COM_INIT_DB command, with which a client selects its default database."""

    name: str


@dataclass(frozen=True, slots=True, kw_only=True)
class RegisterReplicaCommand:
    """The COM_REGISTER_SLAVE command, with which a replica announces its server id, host and port.
    The packet's user and password fields are discarded.
    """

    server_id: int
    host: str
    port: int
    source_id: int


@dataclass(frozen=True, slots=True, kw_only=True)
class BinlogDumpCommand:
    """The COM_BINLOG_DUMP command, with which a replica requests binlog events from a file and position. An empty
    `file` means the oldest binlog file.
    """

    file: str
    position: int
    flags: DumpFlag
    server_id: int


@dataclass(frozen=True, slots=True, kw_only=True)
class BinlogDumpGtidCommand:
    """The COM_BINLOG_DUMP_GTID command, with which a replica requests all transactions outside `gtid_set`. That set is
    still in binary form, and may be empty or malformed.
    """

    file: str
    position: int
    flags: DumpFlag
    server_id: int
    gtid_set: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class UnknownCommand:
    """A client command that the relay does not support. `code` is the command's first byte."""

    code: int


AnyCommand = (
    QueryCommand
    | PrepareStatement
    | ExecuteStatement
    | CloseStatementCommand
    | ResetStatementCommand
    | PingCommand
    | QuitCommand
    | StatisticsCommand
    | ResetConnectionCommand
    | SetOptionCommand
    | InitDbCommand
    | RegisterReplicaCommand
    | BinlogDumpCommand
    | BinlogDumpGtidCommand
    | UnknownCommand
)


def decode_command(payload: bytes, *, capabilities: Capability, charset: Charset) -> AnyCommand:
    """Decode the command in a client's packet.

    `capabilities` are those that client and server share. Raises MalformedPacketError for an empty or truncated packet.
    """
    reader = PayloadFieldReader(payload)
    code = reader.read_uint(1, "command")
    match code:
        case Command.QUERY:
            return _decode_query(reader, capabilities, charset)
        case Command.STMT_PREPARE:
            return PrepareStatement(sql=_decode_sql_text(reader.read_remaining_bytes(), charset))
        case Command.STMT_EXECUTE:
            return ExecuteStatement(statement_id=reader.read_uint(4, "statement id"))
        case Command.STMT_CLOSE:
            return CloseStatementCommand(statement_id=reader.read_uint(4, "statement id"))
        case Command.STMT_RESET:
            return ResetStatementCommand(statement_id=reader.read_uint(4, "statement id"))
        case Command.PING:
            return PingCommand()
        case Command.QUIT:
            return QuitCommand()
        case Command.INIT_DB:
            return InitDbCommand(name=charset.decode(reader.read_remaining_bytes()))
        case Command.STATISTICS:
            return StatisticsCommand()
        case Command.RESET_CONNECTION:
            return ResetConnectionCommand()
        case Command.SET_OPTION:
            return SetOptionCommand()
        case Command.REGISTER_SLAVE:
            return _decode_register_replica(reader)
        case Command.BINLOG_DUMP:
            return _decode_binlog_dump(reader)
        case Command.BINLOG_DUMP_GTID:
            return _decode_binlog_dump_gtid(reader)
        case _:
            return UnknownCommand(code=code)


def _decode_query(reader: PayloadFieldReader, capabilities: Capability, charset: Charset) -> QueryCommand:
    if capabilities & Capability.QUERY_ATTRIBUTES:
        _skip_query_attributes(reader)
    return QueryCommand(sql=_decode_sql_text(reader.read_remaining_bytes(), charset))


def _decode_sql_text(text: bytes, charset: Charset) -> str:
    # Remove a trailing NUL byte, which some MySQL clients append to the SQL text.
    return charset.decode(text.removesuffix(b"\0"))


_TEMPORAL_TYPES = frozenset({0x07, 0x0A, 0x0B, 0x0C})
"""The column types TIMESTAMP, DATE, TIME and DATETIME. In the binary protocol their values have a length byte, followed
by that many bytes.
"""


def _skip_query_attributes(reader: PayloadFieldReader) -> None:
    """Read past the query attributes that precede the SQL text in a COM_QUERY packet. kingbus ignores these
    attributes.
    """
    count = reader.read_lenenc_int("number of query attributes")
    reader.read_lenenc_int("number of query attribute sets")
    if count == 0:
        return
    if count > QUERY_ATTRIBUTES_MAX:
        raise MalformedPacketError(
            f"the query has {count} query attributes, at most {QUERY_ATTRIBUTES_MAX} are allowed"
        )
    nulls = reader.read_bytes((count + 7) // 8, "null bitmap of query attributes")
    if reader.read_uint(1, "new-parameters flag") != 1:
        raise MalformedPacketError("the client sent query attributes without their types")
    types = []
    for _ in range(count):
        types.append(reader.read_uint(2, "type of a query attribute") & 0xFF)
        reader.read_lenenc_bytes("name of a query attribute")
    for index, column_type in enumerate(types):
        if nulls[index // 8] >> (index % 8) & 1:
            continue
        if column_type in BINARY_VALUE_BYTES_BY_COLUMN_TYPE:
            reader.read_bytes(BINARY_VALUE_BYTES_BY_COLUMN_TYPE[column_type], "query attribute")
        elif column_type in _TEMPORAL_TYPES:
            reader.read_length_prefixed_bytes("query attribute")
        else:
            reader.read_lenenc_bytes("query attribute")


def _decode_register_replica(reader: PayloadFieldReader) -> RegisterReplicaCommand:
    server_id = reader.read_uint(4, "server id")
    host = decode_utf8_lossy(reader.read_length_prefixed_bytes("report host"))
    reader.read_length_prefixed_bytes("report user")
    reader.read_length_prefixed_bytes("report password")
    port = reader.read_uint(2, "report port")
    reader.read_uint(4, "replication rank")
    source_id = reader.read_uint(4, "source id")
    return RegisterReplicaCommand(server_id=server_id, host=host, port=port, source_id=source_id)


def _decode_file_name(value: bytes) -> str:
    """Decode the binlog file name in a dump command, up to the first NUL byte. MySQL 5.6 replicas pad the name to the
    length of the previous file name.
    """
    return decode_utf8_lossy(value.partition(b"\0")[0])


def _decode_binlog_dump(reader: PayloadFieldReader) -> BinlogDumpCommand:
    position = reader.read_uint(4, "position")
    flags = DumpFlag(reader.read_uint(2, "dump flags"))
    server_id = reader.read_uint(4, "server id")
    return BinlogDumpCommand(
        file=_decode_file_name(reader.read_remaining_bytes()), position=position, flags=flags, server_id=server_id
    )


def _decode_binlog_dump_gtid(reader: PayloadFieldReader) -> BinlogDumpGtidCommand:
    flags = DumpFlag(reader.read_uint(2, "dump flags"))
    server_id = reader.read_uint(4, "server id")
    file = _decode_file_name(reader.read_bytes(reader.read_uint(4, "file name length"), "file name"))
    position = reader.read_uint(8, "position")
    gtid_set = reader.read_bytes(reader.read_uint(4, "GTID set length"), "GTID set")
    if _count_uuids_in_gtid_set(gtid_set) > DUMP_GTID_SET_UUIDS_MAX:
        raise TooManyGtidUuidsError(DUMP_GTID_SET_UUIDS_MAX)
    return BinlogDumpGtidCommand(file=file, position=position, flags=flags, server_id=server_id, gtid_set=gtid_set)


def _count_uuids_in_gtid_set(gtid_set: bytes) -> int:
    """Return the number of UUIDs and tags that a binary GTID set declares, capped by the number of entries that fit
    into the set's length.

    The count normally fills the first 8 bytes. In the format for tagged GTIDs it has 6 bytes, between two bytes that
    mark that format.
    """
    head = int.from_bytes(gtid_set[:8], "little")
    count = (head >> 8) & 0xFFFF_FFFF_FFFF if head >> 56 else head
    return min(count, len(gtid_set) // _GTID_SERVER_ENTRY_BYTES)


def encode_register_replica(command: RegisterReplicaCommand, *, user: bytes = b"") -> bytes:
    """Encode COM_REGISTER_SLAVE with an empty password. Replicas leave the user empty too."""
    head = struct.pack("<BI", Command.REGISTER_SLAVE, command.server_id)
    login = b"".join(map(encode_length_prefixed_bytes, (command.host.encode(), user, b"")))
    return head + login + struct.pack("<H4xI", command.port, command.source_id)


def encode_binlog_dump_command(command: BinlogDumpCommand) -> bytes:
    """Encode COM_BINLOG_DUMP. The position must fit into four bytes."""
    head = struct.pack("<BIHI", Command.BINLOG_DUMP, command.position, command.flags, command.server_id)
    return head + command.file.encode()


def encode_binlog_dump_gtid_command(command: BinlogDumpGtidCommand) -> bytes:
    """Encode a COM_BINLOG_DUMP_GTID packet payload, which asks a source server for the transactions outside the
    command's GTID set.
    """
    name = command.file.encode()
    head = struct.pack("<BHII", Command.BINLOG_DUMP_GTID, command.flags, command.server_id, len(name))
    return head + name + struct.pack("<QI", command.position, len(command.gtid_set)) + command.gtid_set
