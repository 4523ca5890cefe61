"""Cuts a part of a binlog file into one entry for each transaction, as the receiver would.

`committed_log` runs it as a program, so that cutting and storing have a core each: it reads an order from standard
input, and writes lists of cuts to standard output, all pickled.
"""

import mmap
import pickle
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from struct import Struct, pack
from typing import TypeAlias

from kingbus.base.crc import crc32
from kingbus.base.pb.command_pb2 import Command
from kingbus.base.pb.record_pb2 import BatchRow
from kingbus.mysql.binlog.event_types import EventType
from kingbus.relay.state.command import version_needed

Cut: TypeAlias = tuple[bytes, int, bytes, int, bytes]
"""An entry's data and its checksum, uuid and number of its GTID, and its encoded row."""

_AT_ONCE = 1000
_GTID = int(EventType.GTID)
_event_head = Struct("<IB4xI").unpack_from
"""Time, type and size."""
_gtid_body = Struct("<20x16sQ17xQ").unpack_from
"""Uuid, number, and the time of the commit in the lowest 55 bits."""
_packet_head = Struct("<IB").pack
_u32_at = Struct("<I").unpack_from
_one_gtid = Struct("<Q16sQQQ").pack


@dataclass(frozen=True, slots=True, kw_only=True)
class Order:
    """Whole transactions between two positions, and the session that they continue."""

    path: Path
    start: int
    end: int
    session: int
    sequence: int
    epoch: int
    ordinal: int


def _cuts(file: mmap.mmap, order: Order) -> Iterator[Cut]:
    """Each is dated as if it had been received at the moment of its commit."""
    command, row = Command(), BatchRow(file=order.ordinal)
    meta = command.event_batch
    meta.session, meta.epoch, meta.file_name = order.session, order.epoch, order.path.name
    meta.transaction_packets, meta.visible_transactions, meta.received_time = bytes(4), 1, 1
    command.version = version_needed(command)
    run, last = meta.gtid_runs.add(), meta.last_transaction
    at, end, sequence, number = order.start, order.end, order.sequence, 1
    while at < end:
        stamp, kind, size = _event_head(file, at)
        assert kind == _GTID, f"the event at {at} is in no transaction"
        uuid, gtid, committed = _gtid_body(file, at)
        start = meta.start_position = last.start_position = row.start_position = at
        meta.first_time, meta.first_sequence = stamp, number
        last.first_event_crc = _u32_at(file, at + size - 4)[0]
        offsets, parts, extra = [], [], -start
        while True:
            offsets.append(at + extra)
            parts.append(_packet_head(size + 1 | number << 24, 0))
            parts.append(file[at : at + size])
            at, extra, number, last_time = at + size, extra + 5, number + 1 & 0xFF, stamp
            if at == end:
                break
            stamp, kind, size = _event_head(file, at)
            if kind == _GTID:
                break
        meta.end_position = meta.visible_position = last.end_position = row.end_position = at
        meta.visible_packets = row.packets = len(offsets)
        meta.packet_offsets = pack(f"<{len(offsets)}I", *offsets)
        milliseconds = (committed & (1 << 55) - 1) // 1000
        meta.received_time, meta.caught_up_time = milliseconds // 1000, milliseconds
        meta.sequence, meta.last_time = sequence, last_time
        run.uuid, run.first, run.last = uuid, gtid, gtid
        last.last_event_crc = _u32_at(file, at - 4)[0]
        row.gtids, row.bytes = _one_gtid(1, uuid, 1, gtid, gtid + 1), at + extra
        body = command.SerializeToString()
        data = b"".join((len(body).to_bytes(4, "little"), body, *parts))
        sequence += 1
        yield data, crc32(data), uuid, gtid, row.SerializeToString()


if __name__ == "__main__":
    _order = Order(**pickle.load(sys.stdin.buffer))
    with _order.path.open("rb") as _file:
        _all = _cuts(mmap.mmap(_file.fileno(), 0, access=mmap.ACCESS_READ), _order)
        while _some := list(islice(_all, _AT_ONCE)):
            sys.stdout.buffer.write(pickle.dumps(_some))
