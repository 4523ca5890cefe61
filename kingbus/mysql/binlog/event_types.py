"""The types of binlog events, with the names of MySQL's `mysql::binlog::event`.

MariaDB's own types start at 160, where MySQL has none.
"""

from enum import IntEnum
from typing import Final


class EventType(IntEnum):
    """The binlog event type codes of MySQL (up to version 9) and MariaDB. The relay also passes on events whose type is
    not listed here.
    """

    UNKNOWN = 0
    START_V3 = 1
    QUERY = 2
    STOP = 3
    ROTATE = 4
    INTVAR = 5
    LOAD = 6
    SLAVE = 7
    CREATE_FILE = 8
    APPEND_BLOCK = 9
    EXEC_LOAD = 10
    DELETE_FILE = 11
    NEW_LOAD = 12
    RAND = 13
    USER_VAR = 14
    FORMAT_DESCRIPTION = 15
    XID = 16
    BEGIN_LOAD_QUERY = 17
    EXECUTE_LOAD_QUERY = 18
    TABLE_MAP = 19
    WRITE_ROWS_V1 = 23
    UPDATE_ROWS_V1 = 24
    DELETE_ROWS_V1 = 25
    INCIDENT = 26
    HEARTBEAT = 27
    IGNORABLE = 28
    ROWS_QUERY = 29
    WRITE_ROWS = 30
    UPDATE_ROWS = 31
    DELETE_ROWS = 32
    GTID = 33
    ANONYMOUS_GTID = 34
    PREVIOUS_GTIDS = 35
    TRANSACTION_CONTEXT = 36
    VIEW_CHANGE = 37
    XA_PREPARE = 38
    PARTIAL_UPDATE_ROWS = 39
    TRANSACTION_PAYLOAD = 40
    HEARTBEAT_V2 = 41
    GTID_TAGGED = 42
    ANNOTATE_ROWS = 160
    BINLOG_CHECKPOINT = 161
    GTID_MARIADB = 162
    GTID_LIST = 163
    START_ENCRYPTION = 164
    QUERY_COMPRESSED = 165
    WRITE_ROWS_COMPRESSED_V1 = 166
    UPDATE_ROWS_COMPRESSED_V1 = 167
    DELETE_ROWS_COMPRESSED_V1 = 168
    WRITE_ROWS_COMPRESSED = 169
    UPDATE_ROWS_COMPRESSED = 170
    DELETE_ROWS_COMPRESSED = 171


MYSQL_ROW_EVENT_TYPES: Final = frozenset(
    {
        EventType.WRITE_ROWS_V1,
        EventType.UPDATE_ROWS_V1,
        EventType.DELETE_ROWS_V1,
        EventType.WRITE_ROWS,
        EventType.UPDATE_ROWS,
        EventType.DELETE_ROWS,
        EventType.PARTIAL_UPDATE_ROWS,
    }
)
"""MySQL's event types that carry changed rows."""

ALL_ROW_EVENT_TYPES: Final = MYSQL_ROW_EVENT_TYPES | {each for each in EventType if "ROWS_COMPRESSED" in each.name}
"""All event types that carry changed rows, including MariaDB's compressed ones."""

GTID_EVENT_TYPES: Final = frozenset({EventType.GTID, EventType.GTID_TAGGED, EventType.GTID_MARIADB})
"""The types that give a transaction its GTID. In a dump by GTID set, every transaction begins with one of them."""

TRANSACTION_START_TYPES: Final = GTID_EVENT_TYPES | {EventType.ANONYMOUS_GTID}
"""The types that begin a transaction in any log. MySQL 5.6 without GTIDs writes none of them."""

FILE_EVENT_TYPES: Final = frozenset(
    {
        *(EventType.FORMAT_DESCRIPTION, EventType.ROTATE, EventType.STOP, EventType.PREVIOUS_GTIDS),
        *(EventType.GTID_LIST, EventType.BINLOG_CHECKPOINT, EventType.START_ENCRYPTION),
    }
)
"""The types that belong to the file itself, and to no transaction."""

HEARTBEAT_TYPES: Final = frozenset((EventType.HEARTBEAT, EventType.HEARTBEAT_V2))
"""The types of heartbeat events. A source sends heartbeats to idle replicas, but never writes them to a binlog file."""


PARTIAL_ROW_DATA: Final = 172
"""The type of the fragments into which MariaDB 12.3 cuts a very large row event. The relay stores none: its searches,
filters and undos would not see the rows.
"""

MARIADB_EVENT_TYPE_COUNT_MIN: Final = EventType.GTID_LIST
"""A FORMAT_DESCRIPTION with at least this many event types was written by MariaDB."""


def event_type_name(type_number: int) -> str:
    """Return the name of an event type, or its number if the type is unknown."""
    try:
        return EventType(type_number).name
    except ValueError:
        return f"type {type_number}"
