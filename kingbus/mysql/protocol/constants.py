"""Defines the constants of the MySQL client/server protocol, such as capability flags and command codes, and the size
limits that kingbus applies to packets.
"""

from enum import IntEnum, IntFlag

PROTOCOL_VERSION = 10
"""The only handshake version since MySQL 3.21."""

REPLICA_LOGIN_TEST_BINLOG_NAME = "kingbus-probe.000000"
"""A fake binlog file name that kingbus makes a MySQL server request, just to test whether that server can log in to
kingbus as a replica. No real binlog file has the number 0.
"""
PROBE_USER_PREFIX = "probe_"
"""Begins the name of the temporary relay user for that test."""

SALT_SIZE = 20
"""The length in bytes of the random challenge (MySQL's "scramble") in the server's handshake packet.
`mysql_native_password` and `caching_sha2_password` both use this length.
"""

PACKET_PAYLOAD_MAX = 0xFFFFFF
"""The largest value of a packet's length field. A longer payload is split after this many bytes."""

LOGIN_PAYLOAD_BYTES_MAX = (64 + 4) * 1024
"""The largest packet payload accepted from a client that has not logged in yet. It allows for MySQL's limit of 64 KiB
of connection attributes, plus 4 KiB for the other handshake fields.
"""

COMMAND_PAYLOAD_BYTES_MAX = 16 * 1024 * 1024
"""The largest command packet accepted from a logged-in client. This is ten times the size of a COM_BINLOG_DUMP_GTID
with 100,000 GTID intervals (1.6 MB).
"""

ERROR_TEXT_BYTES_MAX = 511
"""The maximum length of the message in a MySQL ERR packet, which is MYSQL_ERRMSG_SIZE minus the terminating NUL."""

CONNECTION_ATTRIBUTES_MAX = 128
"""The most connection attributes that are read; further ones are ignored. Clients send about ten."""


class Capability(IntFlag):
    """The MySQL protocol's CLIENT_* capability flags, which server and client exchange during the handshake. The low 16
    bits are sent first.
    """

    LONG_PASSWORD = 1 << 0
    FOUND_ROWS = 1 << 1
    LONG_FLAG = 1 << 2
    CONNECT_WITH_DB = 1 << 3
    NO_SCHEMA = 1 << 4
    COMPRESS = 1 << 5
    ODBC = 1 << 6
    LOCAL_FILES = 1 << 7
    IGNORE_SPACE = 1 << 8
    PROTOCOL_41 = 1 << 9
    INTERACTIVE = 1 << 10
    SSL = 1 << 11
    IGNORE_SIGPIPE = 1 << 12
    TRANSACTIONS = 1 << 13
    RESERVED = 1 << 14
    SECURE_CONNECTION = 1 << 15
    MULTI_STATEMENTS = 1 << 16
    MULTI_RESULTS = 1 << 17
    PS_MULTI_RESULTS = 1 << 18
    PLUGIN_AUTH = 1 << 19
    CONNECT_ATTRS = 1 << 20
    PLUGIN_AUTH_LENENC_CLIENT_DATA = 1 << 21
    CAN_HANDLE_EXPIRED_PASSWORDS = 1 << 22
    SESSION_TRACK = 1 << 23
    DEPRECATE_EOF = 1 << 24
    OPTIONAL_RESULTSET_METADATA = 1 << 25
    ZSTD_COMPRESSION_ALGORITHM = 1 << 26
    QUERY_ATTRIBUTES = 1 << 27
    MULTI_FACTOR_AUTHENTICATION = 1 << 28
    CAPABILITY_EXTENSION = 1 << 29
    SSL_VERIFY_SERVER_CERT = 1 << 30
    REMEMBER_OPTIONS = 1 << 31


SERVER_CAPABILITIES = (
    Capability.LONG_PASSWORD
    | Capability.FOUND_ROWS
    | Capability.LONG_FLAG
    | Capability.CONNECT_WITH_DB
    | Capability.ODBC
    | Capability.IGNORE_SPACE
    | Capability.PROTOCOL_41
    | Capability.INTERACTIVE
    | Capability.IGNORE_SIGPIPE
    | Capability.TRANSACTIONS
    | Capability.SECURE_CONNECTION
    | Capability.PLUGIN_AUTH
    | Capability.CONNECT_ATTRS
    | Capability.PLUGIN_AUTH_LENENC_CLIENT_DATA
    | Capability.DEPRECATE_EOF
    | Capability.QUERY_ATTRIBUTES
    | Capability.COMPRESS
    | Capability.ZSTD_COMPRESSION_ALGORITHM
)
"""The capability flags that the relay offers to MySQL clients in its handshake.

SSL is added only if a certificate is configured, because PyMySQL and mariadb-binlog use TLS whenever it is offered.
Compression is used only by clients that are told to. MULTI_STATEMENTS is not offered, and neither is SESSION_TRACK,
which changes the format of OK packets.
"""

PACKET_FORMAT_CAPABILITIES = Capability.DEPRECATE_EOF | Capability.QUERY_ATTRIBUTES
"""The capability flags that change the packet format of queries and results, and that older source servers lack.

They are offered to no client while any user's queries are forwarded to the source, because the handshake is sent before
the user is known.
"""

SQL_BEHAVIOR_CAPABILITIES = Capability.FOUND_ROWS | Capability.IGNORE_SPACE | Capability.INTERACTIVE
"""The client capability flags that change the behavior of SQL statements. When kingbus forwards a client's queries to
the source server, it sets the same flags on that connection.
"""


class Command(IntEnum):
    """The MySQL protocol's COM_* command codes, which form the first byte of a client's command packet."""

    SLEEP = 0x00
    QUIT = 0x01
    INIT_DB = 0x02
    QUERY = 0x03
    FIELD_LIST = 0x04
    REFRESH = 0x07
    STATISTICS = 0x09
    PROCESS_INFO = 0x0A
    PROCESS_KILL = 0x0C
    PING = 0x0E
    CHANGE_USER = 0x11
    BINLOG_DUMP = 0x12
    REGISTER_SLAVE = 0x15
    STMT_PREPARE = 0x16
    STMT_EXECUTE = 0x17
    STMT_SEND_LONG_DATA = 0x18
    STMT_CLOSE = 0x19
    STMT_RESET = 0x1A
    SET_OPTION = 0x1B
    STMT_FETCH = 0x1C
    BINLOG_DUMP_GTID = 0x1E
    RESET_CONNECTION = 0x1F


class DumpFlag(IntFlag):
    """The flags that a replica sends in COM_BINLOG_DUMP and COM_BINLOG_DUMP_GTID."""

    NON_BLOCK = 0x0001
    USE_HEARTBEAT_EVENT_V2 = 0x0002
    SKIP_TAGGED_GTIDS = 0x0004


MARIADB_SEND_ANNOTATE_ROWS = 0x0002
"""The dump flag with which a MariaDB client asks for ANNOTATE_ROWS events. MySQL uses the same bit for
USE_HEARTBEAT_EVENT_V2.
"""


class ServerStatus(IntFlag):
    """Status flags of OK and EOF packets."""

    IN_TRANS = 0x0001
    AUTOCOMMIT = 0x0002


class ColumnType(IntEnum):
    """The MySQL protocol's type codes for result set columns. Only the types that the relay itself sends are listed."""

    LONG = 0x03
    DOUBLE = 0x05
    NULL = 0x06
    TIMESTAMP = 0x07
    LONGLONG = 0x08
    DATE = 0x0A
    TIME = 0x0B
    DATETIME = 0x0C
    JSON = 0xF5
    NEWDECIMAL = 0xF6
    ENUM = 0xF7
    LONG_BLOB = 0xFB
    BLOB = 0xFC
    VAR_STRING = 0xFD
    STRING = 0xFE


class ColumnFlag(IntFlag):
    """The flags in the column definition of a MySQL result set, such as NOT NULL and UNSIGNED."""

    NOT_NULL = 0x0001
    UNSIGNED = 0x0020
    BINARY = 0x0080


BINARY_VALUE_BYTES_BY_COLUMN_TYPE = {0x01: 1, 0x02: 2, 0x0D: 2, 0x03: 4, 0x09: 4, 0x04: 4, 0x08: 8, 0x05: 8, 0x06: 0}
"""The size in bytes of fixed-length values in MySQL's binary protocol, by column type code: integers, floats, YEAR and
NULL. Values of all other types are prefixed with their length.
"""
NULL_BITMAP_OFFSET = 2
"""The number of unused bits at the start of a binary row's NULL bitmap."""

CHARSET_BINARY = 63
CHARSET_UTF8MB4 = 255
"""The id of the collation utf8mb4_0900_ai_ci, the default of MySQL 8 and 9."""

CACHING_SHA2_PASSWORD = "caching_sha2_password"
MYSQL_NATIVE_PASSWORD = "mysql_native_password"
