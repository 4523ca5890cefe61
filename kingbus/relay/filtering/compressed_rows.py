"""Unpacks the row events that MariaDB writes with `log_bin_compress`, which most connectors skip without an error."""

from typing import Final

from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET
from kingbus.mysql.binlog.table_map import decompress_mariadb_data
from kingbus.mysql.rows.layout import COMPRESSED_ROW_EVENT_TYPES, parse_row_event_header

_ROWS_BYTES_MAX: Final = 1 << 30
"""The largest `max_allowed_packet`."""
PLAIN_TYPE_BY_COMPRESSED: Final = {
    number: EventType[EventType(number).name.replace("_COMPRESSED", "")] for number in COMPRESSED_ROW_EVENT_TYPES
}


def unpack_row_event(event: bytes) -> bytes:
    """Return the plain form of a compressed row event, both without checksum. Raises MalformedEventError.

    The header keeps the old size, which the output buffer corrects.
    """
    rows_at = parse_row_event_header(event)[1].stop
    head = bytearray(event[:rows_at])
    head[EVENT_TYPE_OFFSET] = PLAIN_TYPE_BY_COMPRESSED[event[EVENT_TYPE_OFFSET]]
    return b"".join((head, decompress_mariadb_data(event, rows_at, bytes_max=_ROWS_BYTES_MAX, strict=True)))
