"""Finds the id of the client connection that wrote a binlog transaction, and detects source restarts, after which
connection ids are reused.

Every QUERY event has the id, and MySQL starts each transaction with one (BEGIN). MariaDB logs no BEGIN, and has the id
in the GTID event only from 11.5 on, so its older row-only transactions have none.
"""

from collections.abc import Sequence
from itertools import pairwise
from typing import Final

import numpy as np

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.arrays import Int64Array
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import FormatDescription
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES
from kingbus.mysql.binlog.packet_layout import PACKET_EVENT_OFFSET
from kingbus.mysql.statements.statement import QUERY_EVENT_TYPES
from kingbus.relay.log.contents import build_event_type_mask, get_packet_event_types
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import ReadableBinlog

CONNECTION_ID_NOT_LOGGED: Final = 0
"""The connection id for a transaction whose events name no connection. No real connection has this id."""
CONNECTION_ID_NOT_READ: Final = -1
"""The connection id for a transaction whose id was not read, because it may be in compressed events or in the next
batch.
"""

_QUERY_EVENT_TYPE_MASK: Final = build_event_type_mask(*QUERY_EVENT_TYPES)
_CONNECTION_ID_BYTES: Final = 4
# A MariaDB GTID event begins with the sequence number (u64), the domain (u32) and flags (u8). Each later field is
# present only if its flag is set: the commit id (u64), the XID (format u32, two lengths u8, and the parts), more flags
# (u8), the engines (u8), the sequence number of an ALTER's start (u64), and the connection id (u32).
_GTID_FLAGS_OFFSET: Final = EVENT_HEADER_BYTES + 12
_HAS_COMMIT_ID, _HAS_XID = 0x02, 0xC0
_HAS_ENGINES, _ENDS_ALTER, _HAS_CONNECTION = 0x01, 0x0C, 0x10


def read_connection_id(event: bytes) -> int:
    """Return the connection id in a statement event or MariaDB GTID event, or else `CONNECTION_ID_NOT_LOGGED`.

    `event` must be given without its checksum.
    """

    def byte(at: int) -> int:
        return event[at] if at < len(event) else 0

    at = EVENT_HEADER_BYTES
    if event[4] == EventType.GTID_MARIADB:
        flags = byte(_GTID_FLAGS_OFFSET)
        at = _GTID_FLAGS_OFFSET + 1 + 8 * bool(flags & _HAS_COMMIT_ID)
        at += 6 + byte(at + 4) + byte(at + 5) if flags & _HAS_XID else 0
        if not (more := byte(at)) & _HAS_CONNECTION:
            return CONNECTION_ID_NOT_LOGGED
        at += 1 + bool(more & _HAS_ENGINES) + 8 * bool(more & _ENDS_ALTER)
    is_there = at + _CONNECTION_ID_BYTES <= len(event)
    return int.from_bytes(event[at : at + _CONNECTION_ID_BYTES], "little") if is_there else CONNECTION_ID_NOT_LOGGED


def read_connection_ids(batch: DecodedEventBatch, starts: Int64Array, count: int, *, crc_bytes: int) -> Int64Array:
    """Return the id of the client connection that wrote each transaction which begins at the packet indexes `starts` of
    a batch of binlog events. Unknown ids are CONNECTION_ID_NOT_LOGGED or CONNECTION_ID_NOT_READ.
    """
    types = get_packet_event_types(batch, count)
    naming = np.flatnonzero(_QUERY_EVENT_TYPE_MASK[types] | (types == EventType.TRANSACTION_PAYLOAD))
    firsts = np.append(naming, count)[np.searchsorted(naming, starts)]
    has_one = firsts < np.append(starts[1:], count)
    firsts = np.where(has_one, firsts, starts)
    ids = batch.read_integers_at(
        batch.packet_offsets[firsts] + PACKET_EVENT_OFFSET + EVENT_HEADER_BYTES, _CONNECTION_ID_BYTES
    )
    ids = np.where(
        has_one, np.where(_QUERY_EVENT_TYPE_MASK[types[firsts]], ids, CONNECTION_ID_NOT_READ), CONNECTION_ID_NOT_LOGGED
    )
    is_mariadb = types[starts] == EventType.GTID_MARIADB
    if is_mariadb.any():
        own = _read_mariadb_connection_ids(batch, starts, crc_bytes)
        ids = np.where(is_mariadb & (own != CONNECTION_ID_NOT_LOGGED), own, ids)
    return ids


def _read_mariadb_connection_ids(batch: DecodedEventBatch, packets: Int64Array, crc_bytes: int) -> Int64Array:
    at = batch.packet_offsets[packets] + PACKET_EVENT_OFFSET + _GTID_FLAGS_OFFSET
    flags = batch.read_integers_at(at, 1)
    at = at + 1 + 8 * (flags & _HAS_COMMIT_ID > 0)
    xid_bytes = 6 + batch.read_integers_at(at + 4, 1) + batch.read_integers_at(at + 5, 1)
    at += xid_bytes * (flags & _HAS_XID > 0)
    more = batch.read_integers_at(at, 1)
    at += 1 + (more & _HAS_ENGINES > 0) + 8 * (more & _ENDS_ALTER > 0)
    is_there = at + _CONNECTION_ID_BYTES <= batch.packet_offsets[packets + 1] - crc_bytes
    ids: Int64Array = batch.read_integers_at(at, _CONNECTION_ID_BYTES) * (is_there & (more & _HAS_CONNECTION > 0))
    return ids


async def find_files_after_restart(log: ReadableBinlog, first: str, last: str) -> Sequence[FileRow]:
    """Return the binlog files, after the file named `first` and up to `last`, that may be the first file after a
    restart of the source. A restart matters because the server then reuses connection ids.

    Errors of reading the log are passed on.
    """
    files = list(log.state.files)
    numbers = {file.served_name: number for number, file in enumerate(files)}
    found = []
    with log.guard_long_read():
        for former, file in pairwise(files[numbers.get(first, 0) : numbers.get(last, 0) + 1]):
            if not _is_consecutive_binlog_file(former, file) or await _is_first_file_after_restart(log, file):
                found.append(file)
    return found


def _is_consecutive_binlog_file(former: FileRow, file: FileRow) -> bool:
    """Return whether `file` directly follows the binlog file `former` on the same source server.

    If a file in between is missing, it may have been the first after a restart of the source, so a restart cannot be
    ruled out.
    """
    one, two = (each.name.rpartition(".")[2] for each in (former, file))
    is_next = one.isdecimal() and two.isdecimal() and int(one) + 1 == int(two)
    return is_next and former.epoch == file.epoch


async def _is_first_file_after_restart(log: ReadableBinlog, file: FileRow) -> bool:
    """Return whether the source wrote this binlog file right after starting up, which is the only case in which its
    FORMAT_DESCRIPTION event has a `created` time.
    """
    if file.description:
        return bool(FormatDescription.decode(file.description).created)
    batch = await log.read_start(file)
    packets = np.flatnonzero(get_packet_event_types(batch, batch.count) == EventType.FORMAT_DESCRIPTION)
    return any(FormatDescription.decode(batch.event(at)).created for at in packets[:1].tolist())
