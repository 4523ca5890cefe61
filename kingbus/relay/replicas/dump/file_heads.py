"""Tells whether a position lies in a binlog file's *head*, the events before its first transaction.

Readers often stand there, and the heads of all files look alike, so such a position says nothing about its origin.
This module does no I/O.
"""

from typing import Final

from kingbus.base.pb.record_pb2 import FileRow, Gap
from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.event_types import MARIADB_EVENT_TYPE_COUNT_MIN
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, FIRST_EVENT_POSITION
from kingbus.relay.log.served_rows import ReadableBinlog, ReadOnlyChannelState, decode_cached_gtid_set
from kingbus.relay.state.contents import may_repeat_received_transactions

SKIP_SECONDS_MAX: Final = 20.0
"""How long a source may take to pass a gigabyte, or to say how far it is. A seeded source may have nothing to pass."""
_EVENT_FRAME_BYTES: Final = EVENT_HEADER_BYTES + CRC_BYTES
_DESCRIPTION_FIELD_BYTES: Final = 58
"""The fields of a FORMAT_DESCRIPTION, apart from its one byte for each event type."""
_LISTED_GTID_BYTES: Final = 16
_MARIADB_SPARE_BYTES: Final = 64
"""Room for the count and padding of a GTID_LIST, and for a START_ENCRYPTION event."""


def is_in_head(file: FileRow, position: int) -> bool:
    """Return whether `position` may lie before the first transaction of `file`. For MariaDB it errs towards True."""
    start = file.start
    end = FIRST_EVENT_POSITION + 2 * _EVENT_FRAME_BYTES + _DESCRIPTION_FIELD_BYTES + start.event_types
    if not is_from_mariadb(file):
        return position <= end + len(start.previous_gtids)
    listed = len(decode_cached_gtid_set(start.previous_gtids).uuids()) * _LISTED_GTID_BYTES
    checkpoint = _EVENT_FRAME_BYTES + 4 + len(file.name)
    return position <= end + listed + 2 * checkpoint + _MARIADB_SPARE_BYTES


def is_from_mariadb(file: FileRow) -> bool:
    return file.start.event_types >= MARIADB_EVENT_TYPE_COUNT_MIN


def find_skipped_start(file: FileRow) -> Gap | None:
    """Return the range of `file` that the relay has skipped before its first transaction, if there is one."""
    return file.gaps[0] if file.gaps and is_in_head(file, file.gaps[0].start) else None


def may_yet_skip_start(file: FileRow, state: ReadOnlyChannelState, now: float) -> bool:
    """Return whether `file` is the relay's first, and the source is still passing what precedes the relay's start."""
    if file.ordinal != 1 or file.closed or file.gaps or file.cut_position:
        return False
    if abs(now - file.first_received) > SKIP_SECONDS_MAX:
        return False
    config = state.source_config
    if config is not None and config.start_from in {"", "earliest"}:
        return False
    has_no_transaction = state.executed == decode_cached_gtid_set(state.previous_gtids(file))
    return has_no_transaction and may_repeat_received_transactions(file)


async def read_description(log: ReadableBinlog, file: FileRow) -> bytes:
    """Return the file's FORMAT_DESCRIPTION event. Raises PurgedWhileReadingError."""
    return file.description or bytes((await log.read_start(file)).event(0))
