"""Sorts binlog event types into the categories that the per-user table filter (`--tables`) handles alike. An event of
an unlisted type stops the replica's binlog stream with an error, unless it is marked as ignorable.
"""

from typing import Final

from kingbus.mysql.binlog.event_types import MYSQL_ROW_EVENT_TYPES, EventType
from kingbus.mysql.binlog.events import TABLE_ID_BYTES
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, EVENT_TYPE_OFFSET, BytesLike, is_marked_ignorable

# These are the categories into which the table filter sorts binlog event types. They are plain integers, because numpy
# compares integers several times as fast as enum members.
UNKNOWN, GTID, END, QUERY, MAP, ROWS, DROPPED, FILE, CONTEXT, PAYLOAD, INCIDENT = range(11)

_EVENT_NAMES_BY_KIND: Final = {
    GTID: "GTID ANONYMOUS_GTID GTID_TAGGED GTID_MARIADB",
    END: "XID XA_PREPARE",
    QUERY: "QUERY QUERY_COMPRESSED EXECUTE_LOAD_QUERY",
    MAP: "TABLE_MAP",
    ROWS: " ".join(each.name for each in EventType if each in MYSQL_ROW_EVENT_TYPES or "ROWS_COMPRESSED" in each.name),
    # Never send these event types to a user who may see only some tables. Events such as ROWS_QUERY contain the
    # original SQL text, which can reveal data of other tables.
    DROPPED: "ROWS_QUERY ANNOTATE_ROWS BEGIN_LOAD_QUERY APPEND_BLOCK DELETE_FILE IGNORABLE"
    " TRANSACTION_CONTEXT VIEW_CHANGE",
    FILE: "FORMAT_DESCRIPTION PREVIOUS_GTIDS ROTATE STOP GTID_LIST BINLOG_CHECKPOINT START_ENCRYPTION",
    CONTEXT: "INTVAR RAND USER_VAR",
    PAYLOAD: "TRANSACTION_PAYLOAD",
    INCIDENT: "INCIDENT",
}
_KIND_BY_TYPE_NUMBER: Final = {
    int(EventType[name]): kind for kind, names in _EVENT_NAMES_BY_KIND.items() for name in names.split()
}
KIND_OF_EVENT_TYPE: Final = bytes(_KIND_BY_TYPE_NUMBER.get(number, UNKNOWN) for number in range(256))

ROW_EVENT_FLAGS_OFFSET: Final = EVENT_HEADER_BYTES + TABLE_ID_BYTES
STATEMENT_END_FLAG: Final = 0x01
"""MySQL's STMT_END_F flag, which marks the last row event of a statement. A replica closes the statement's tables when
it applies that event.
"""


def kind_of_event(event: BytesLike) -> int:
    """Return the event's category. An unknown ignorable event is dropped, because it may hold data of any table."""
    kind = KIND_OF_EVENT_TYPE[event[EVENT_TYPE_OFFSET]]
    return DROPPED if kind == UNKNOWN and is_marked_ignorable(event) else kind
