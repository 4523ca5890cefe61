"""Finds the id of the connection that made a transaction, and source restarts, which reuse ids.

Every statement in the log has the connection id, and MySQL begins each transaction with a
statement. MariaDB logs no BEGIN. From 11.5 on its GTID event has the id; before that, a transaction
with only row events has none.
"""

from collections.abc import Sequence
from itertools import pairwise
from typing import Final

import numpy as np

from kingbus.binlog.arrays import Numbers
from kingbus.binlog.event_types import EventType
from kingbus.binlog.events import FormatDescription
from kingbus.binlog.header import HEADER_BYTES
from kingbus.binlog.packet_layout import EVENT_AT
from kingbus.pb.record_pb2 import FileRow
from kingbus.relay.contents import type_table, types_of
from kingbus.relay.served_batch import ServedBatch
from kingbus.relay.served_rows import Readable
from kingbus.statements.statement import QUERIES

UNNAMED: Final = 0
"""The connection id for a transaction whose events name no connection. No real connection has this
id.
"""
UNREAD: Final = -1
"""The connection id for a transaction whose id was not read, because it may be in compressed events
or in the next batch.
"""

_QUERIES: Final = type_table(*QUERIES)
_ID_BYTES: Final = 4
# A MariaDB GTID event begins with the sequence number (u64), the domain (u32) and flags (u8). Each
# later field is present only if its flag is set: the commit id (u64), the XID (format u32, two
# lengths u8, and the parts), more flags (u8), the engines (u8), the sequence number of an ALTER's
# start (u64), and the connection id (u32).
_FLAGS_AT: Final = HEADER_BYTES + 12
_HAS_COMMIT_ID, _HAS_XID = 0x02, 0xC0
_HAS_ENGINES, _ENDS_ALTER, _HAS_CONNECTION = 0x01, 0x0C, 0x10


def connection_in(event: bytes) -> int:
    """Return the connection id in a statement event or MariaDB GTID event, or else `UNNAMED`.

    `event` must be given without its checksum.
    """

    def byte(at: int) -> int:
        return event[at] if at < len(event) else 0

    at = HEADER_BYTES
    if event[4] == EventType.GTID_MARIADB:
        flags = byte(_FLAGS_AT)
        at = _FLAGS_AT + 1 + 8 * bool(flags & _HAS_COMMIT_ID)
        at += 6 + byte(at + 4) + byte(at + 5) if flags & _HAS_XID else 0
        if not (more := byte(at)) & _HAS_CONNECTION:
            return UNNAMED
        at += 1 + bool(more & _HAS_ENGINES) + 8 * bool(more & _ENDS_ALTER)
    is_there = at + _ID_BYTES <= len(event)
    return int.from_bytes(event[at : at + _ID_BYTES], "little") if is_there else UNNAMED


def connections_of(batch: ServedBatch, starts: Numbers, count: int, *, crc_bytes: int) -> Numbers:
    """Return the first connection id in each transaction that begins at the packets `starts`."""
    types = types_of(batch, count)
    naming = np.flatnonzero(_QUERIES[types] | (types == EventType.TRANSACTION_PAYLOAD))
    firsts = np.append(naming, count)[np.searchsorted(naming, starts)]
    has_one = firsts < np.append(starts[1:], count)
    firsts = np.where(has_one, firsts, starts)
    ids = batch.numbers_at(batch.offsets[firsts] + EVENT_AT + HEADER_BYTES, _ID_BYTES)
    ids = np.where(has_one, np.where(_QUERIES[types[firsts]], ids, UNREAD), UNNAMED)
    is_mariadb = types[starts] == EventType.GTID_MARIADB
    if is_mariadb.any():
        own = _in_mariadb_gtids(batch, starts, crc_bytes)
        ids = np.where(is_mariadb & (own != UNNAMED), own, ids)
    return ids


def _in_mariadb_gtids(batch: ServedBatch, packets: Numbers, crc_bytes: int) -> Numbers:
    at = batch.offsets[packets] + EVENT_AT + _FLAGS_AT
    flags = batch.numbers_at(at, 1)
    at = at + 1 + 8 * (flags & _HAS_COMMIT_ID > 0)
    xid_bytes = 6 + batch.numbers_at(at + 4, 1) + batch.numbers_at(at + 5, 1)
    at += xid_bytes * (flags & _HAS_XID > 0)
    more = batch.numbers_at(at, 1)
    at += 1 + (more & _HAS_ENGINES > 0) + 8 * (more & _ENDS_ALTER > 0)
    is_there = at + _ID_BYTES <= batch.offsets[packets + 1] - crc_bytes
    ids: Numbers = batch.numbers_at(at, _ID_BYTES) * (is_there & (more & _HAS_CONNECTION > 0))
    return ids


async def restarts(log: Readable, first: str, last: str) -> Sequence[FileRow]:
    """Return the files after `first` and up to `last` before which the source may have restarted.

    Errors of reading the log are passed on.
    """
    files = list(log.state.files)
    numbers = {file.served_name: number for number, file in enumerate(files)}
    found = []
    with log.reading():
        for former, file in pairwise(files[numbers.get(first, 0) : numbers.get(last, 0) + 1]):
            if not _follows(former, file) or await _is_first_after_restart(log, file):
                found.append(file)
    return found


def _follows(former: FileRow, file: FileRow) -> bool:
    """Return whether `file` is the next binlog file that the same source wrote after `former`.

    A source does not send an empty file again, and a missing file may be the one that showed a
    restart.
    """
    one, two = (each.name.rpartition(".")[2] for each in (former, file))
    is_next = one.isdecimal() and two.isdecimal() and int(one) + 1 == int(two)
    return is_next and former.epoch == file.epoch


async def _is_first_after_restart(log: Readable, file: FileRow) -> bool:
    """Return whether the file is the first after a server's start; only then is `created` set."""
    if file.description:
        return bool(FormatDescription.decode(file.description).created)
    batch = await log.read_start(file)
    packets = np.flatnonzero(types_of(batch, batch.count) == EventType.FORMAT_DESCRIPTION)
    return any(FormatDescription.decode(batch.event(at)).created for at in packets[:1].tolist())
