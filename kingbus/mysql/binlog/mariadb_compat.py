"""Replaces or omits MariaDB's ANNOTATE_ROWS, BINLOG_CHECKPOINT, GTID and GTID_LIST events for old replicas that do not
understand them.

The replica's `@mariadb_slave_capability` decides, as in MariaDB's `send_event_to_slave`. A replacement has the same
length as the original event, so that binlog positions do not shift (see MariaDB's `Query_log_event::dummy_event` and
`begin_event`).
"""

from functools import lru_cache
from typing import Final

import numpy as np
from numpy.typing import NDArray

from kingbus.mysql.binlog.checksum import CRC_BYTES, append_crc
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import QUERY_STATUS_VARS_OFFSET
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, BytesLike
from kingbus.mysql.binlog.mariadb import FLAG_STANDALONE, GTID_EVENT_BYTES_MIN, GTID_FLAGS_OFFSET

CAPABILITY_ANNOTATE: Final = 1
"""The lowest value of a replica's `@mariadb_slave_capability` at which the replica understands ANNOTATE_ROWS events and
ignores them.
"""
CAPABILITY_TOLERATE_HOLES: Final = 2
"""The lowest value of a replica's `@mariadb_slave_capability` at which events that the replica does not understand may
be omitted, instead of being replaced by dummy events.
"""
CAPABILITY_BINLOG_CHECKPOINT: Final = 3
"""The lowest value of a replica's `@mariadb_slave_capability` at which the replica understands BINLOG_CHECKPOINT
events.
"""
CAPABILITY_GTID: Final = 4
"""The lowest value of a replica's `@mariadb_slave_capability` at which the replica understands MariaDB's GTID and
GTID_LIST events.
"""

_EVENT_TYPE_OFFSET: Final = 4
_HEADER_FLAGS_OFFSET: Final = 17
_FLAG_THREAD_SPECIFIC: Final = 0x0004
_FLAG_SUPPRESS_USE: Final = 0x0008
_QUERY_EVENT_BYTES_MIN: Final = QUERY_STATUS_VARS_OFFSET + 2
_USER_VAR_EVENT_BYTES_MIN: Final = EVENT_HEADER_BYTES + 6
_PLAIN_GTID_EVENT_BYTES: Final = EVENT_HEADER_BYTES + 19
"""The size of a MariaDB GTID event without a commit id. A BEGIN query event has exactly this size, so it can replace
the GTID event for old replicas without shifting binlog positions.
"""
_STATUS_VAR_TIME_ZONE: Final = 5
_TIME_ZONE_BYTES_MAX: Final = 2 + 255
"""The maximum size of a QUERY event's time zone status variable (code, length byte and name). When a MariaDB GTID event
is replaced by a BEGIN of the same size for an old replica, this variable serves as padding, so this is also the maximum
padding.
"""
_DUMMY_VARIABLE: Final = b"!dummyvar"


@lru_cache(maxsize=16)
def build_unsupported_event_lookup(capability: int, *, annotate: bool) -> NDArray[np.bool_]:
    """Return a lookup table by event type: True for the MariaDB events that must be replaced or omitted for a replica
    with this `@mariadb_slave_capability`. `annotate` says whether the replica asked for ANNOTATE_ROWS events.
    """
    table = np.zeros(256, dtype=np.bool_)
    table[EventType.ANNOTATE_ROWS] = not annotate and (
        capability < CAPABILITY_ANNOTATE or capability >= CAPABILITY_TOLERATE_HOLES
    )
    table[EventType.BINLOG_CHECKPOINT] = capability < CAPABILITY_BINLOG_CHECKPOINT
    table[EventType.GTID_MARIADB] = table[EventType.GTID_LIST] = capability < CAPABILITY_GTID
    table.setflags(write=False)
    return table


def build_replacement_event(event: BytesLike, capability: int, *, crc: bool) -> bytes | None:
    """Return a substitute of the same size (BEGIN or a dummy event) for a MariaDB event that an old replica does not
    understand. Return None if the replica's `capability` allows omitting the event.
    """
    type_ = event[_EVENT_TYPE_OFFSET]
    if type_ == EventType.GTID_MARIADB:
        if len(event) < GTID_EVENT_BYTES_MIN:
            raise MalformedEventError(f"a GTID event of {len(event)} bytes is too short")
        if not event[GTID_FLAGS_OFFSET] & FLAG_STANDALONE:
            return _build_begin_event(event, crc=crc)
    if capability >= CAPABILITY_TOLERATE_HOLES:
        return None
    return _build_dummy_event(event, crc=crc)


def _copy_event_with_new_type(event: BytesLike, type_: int, *, crc: bool) -> bytearray:
    """Copy a MariaDB event that an old replica does not understand, as the start of a substitute event.

    The copy has no checksum and gets the event type `type_`. The thread-specific header flag is cleared, and the flag
    that suppresses USE is set.
    """
    changed = bytearray(event[: len(event) - CRC_BYTES] if crc else event)
    flags = int.from_bytes(changed[_HEADER_FLAGS_OFFSET:EVENT_HEADER_BYTES], "little")
    flags = flags & ~_FLAG_THREAD_SPECIFIC | _FLAG_SUPPRESS_USE
    changed[_HEADER_FLAGS_OFFSET:EVENT_HEADER_BYTES] = flags.to_bytes(2, "little")
    changed[_EVENT_TYPE_OFFSET] = type_
    return changed


def _build_begin_event(event: BytesLike, *, crc: bool) -> bytes:
    """Build a QUERY event with BEGIN that has the same length as the GTID event it replaces."""
    changed = _copy_event_with_new_type(event, EventType.QUERY, crc=crc)
    more = len(changed) - _PLAIN_GTID_EVENT_BYTES
    if more < 0 or more == 1 or more > _TIME_ZONE_BYTES_MAX:
        raise MalformedEventError(f"a GTID event of {len(event)} bytes cannot be replaced by BEGIN")
    # A GTID event with a commit id is longer than BEGIN, so pad the replacement with a time zone status variable.
    status = bytes((_STATUS_VAR_TIME_ZONE, more - 2)) + bytes(more - 2) if more else b""
    body = bytes(11) + len(status).to_bytes(2, "little") + status + b"\0BEGIN"
    changed[EVENT_HEADER_BYTES:] = body
    return _append_crc_if_enabled(changed, crc=crc)


def _build_dummy_event(event: BytesLike, *, crc: bool) -> bytes:
    """Build a no-op event of the same size as a MariaDB event that an old replica does not understand. The result is a
    QUERY with an SQL comment, or a USER_VAR event if a QUERY would not fit.
    """
    old_type = event[_EVENT_TYPE_OFFSET]
    changed = _copy_event_with_new_type(event, EventType.QUERY, crc=crc)
    size = len(changed)
    if size < _USER_VAR_EVENT_BYTES_MIN:
        raise MalformedEventError(
            f"an event of {len(event)} bytes is too short to be replaced by a dummy event for an older replica"
        )
    if size < _QUERY_EVENT_BYTES_MIN:
        changed[_EVENT_TYPE_OFFSET] = EventType.USER_VAR
        name = _DUMMY_VARIABLE[: size - (_USER_VAR_EVENT_BYTES_MIN - 1)]
        changed[EVENT_HEADER_BYTES:] = len(name).to_bytes(4, "little") + name + b"\1"
    else:
        room = size - (_QUERY_EVENT_BYTES_MIN - 1)
        text = f"# Dummy event replacing event type {old_type} that slave cannot handle."
        changed[EVENT_HEADER_BYTES:] = bytes(14) + text.encode()[:room].ljust(room)
    assert len(changed) == size
    return _append_crc_if_enabled(changed, crc=crc)


def _append_crc_if_enabled(event: bytearray, *, crc: bool) -> bytes:
    return append_crc(event) if crc else bytes(event)
