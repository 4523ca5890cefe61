"""Makes a source's open binary log long in seconds, by repeating transactions that it has written.

MySQL needs 0.1 ms for a commit, which is minutes for a gigabyte of small ones. So it only makes room, with a few huge
rows, and copies of real transactions are written over those. Each copy has its own GTID, positions, times and
checksums. The server then goes on in the same file.

The copies are in no table and repeat their keys, so a replica cannot apply them. The server counts them as purged until
it is restarted: it reads the file then, and begins a new one.
"""

import time
from struct import Struct

import numpy as np
from numpy.typing import NDArray

from kingbus.base.crc import crc32
from kingbus.mysql.binlog.event_types import EventType
from tests.support.servers import MySQLServer

_ROW_BYTES = 6 << 20
_ROOM_BYTES_MIN = 1 << 17
"""From here to 16 MiB a transaction takes the same number of bytes besides its row."""
_type_and_size = Struct("<4xB4xI").unpack_from
_END_AT, _GTID_AT, _CLOCK_AT, _COMMIT_TIME_AT = 13, 36, 45, 61


def prepare(source: MySQLServer) -> None:
    """Create the table that `repeat` needs."""
    source.execute("CREATE DATABASE room")
    source.execute("CREATE TABLE room.nowhere (v LONGBLOB) ENGINE = BLACKHOLE")


def repeat(source: MySQLServer, start: int, times: int) -> None:
    """Append copies of all that the open file has from position `start` on.

    Nobody else may write or read meanwhile.
    """
    name, end = source.binlog_position()
    with source.binlog_path(name).open("r+b") as file:
        file.seek(start)
        sample = bytearray(file.read(end - start))
        starts, stops, gtids = _events(sample)
        data = np.frombuffer(sample, np.uint8)
        first, clock = (_number(sample, gtids[0] + at) for at in (_GTID_AT, _CLOCK_AT + 8))
        _make_room(source, times * len(sample), first + (times + 1) * len(gtids) - 1)
        view, bounds = memoryview(sample), list(zip(starts.tolist(), stops.tolist(), strict=True))
        for turn in range(1, times + 1):
            counts, now = np.arange(len(gtids)) + turn * len(gtids), time.time_ns() // 1000
            _put(data, starts, now // 10**6, 4)
            _put(data, starts + _END_AT, stops + start + turn * len(sample), 4)
            _put(data, gtids + _GTID_AT, first + counts, 8)
            _put(data, gtids + _CLOCK_AT, clock + counts - 1, 8)
            _put(data, gtids + _CLOCK_AT + 8, clock + counts, 8)
            _put(data, gtids + _COMMIT_TIME_AT, now, 7)
            _put(data, stops - 4, np.array([crc32(view[at : stop - 4]) for at, stop in bounds]), 4)
            file.write(sample)


def _events(sample: bytearray) -> tuple[NDArray[np.int64], ...]:
    """Where the events start, where they end, and where those with a GTID start."""
    bounds, gtids = [0], []
    while bounds[-1] < len(sample):
        kind, size = _type_and_size(sample, bounds[-1])
        if kind == EventType.GTID:
            gtids.append(bounds[-1])
        bounds.append(bounds[-1] + size)
    return np.array(bounds[:-1]), np.array(bounds[1:]), np.array(gtids)


def _number(sample: bytearray, at: int) -> int:
    return int.from_bytes(sample[at : at + 8], "little")


def _put(data: NDArray[np.uint8], places: NDArray[np.int64], values: NDArray[np.int64] | int, width: int) -> None:
    for byte in range(width):
        data[places + byte] = values >> 8 * byte & 0xFF


def _make_room(source: MySQLServer, size: int, last_gtid: int) -> None:
    """Let the file grow by exactly so many bytes, and the executed set up to this number."""
    assert size >= 3 * _ROOM_BYTES_MIN, f"{size} bytes are too few to repeat"
    name, position = source.binlog_position()
    end, row = position + size, _ROOM_BYTES_MIN
    while position < end:
        source.execute("INSERT INTO room.nowhere VALUES (REPEAT('a', %s))", row)
        now_in, reached = source.binlog_position()
        assert now_in == name, "the copies do not fit into max_binlog_size"
        left = end - reached - (reached - position - row)
        position, row = reached, left if left < 2 * _ROW_BYTES else _ROW_BYTES
    assert position == end, (position, end)
    uuid = source.server_uuid()
    missing = source.value("SELECT GTID_SUBTRACT(%s, @@gtid_executed)", f"{uuid}:1-{last_gtid}")
    source.execute("SET GLOBAL gtid_purged = %s", f"+{missing}")
