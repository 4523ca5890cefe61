"""Checks RocksDB's MANIFEST and write-ahead log files for one kind of damage that would make RocksDB hang on opening.

If a damaged byte turns a record's type into one of the types for recycled log files, RocksDB 9.8 reads that record
again and again. kingbus never recycles log files, so such a type is reported as corruption. All other damage is left to
RocksDB's checksums.

Only record headers are read. The files consist of 32 KiB blocks, which hold records of crc (u32), length (u16), type
(u8) and data; see "Write Ahead Log File Format" in RocksDB's manual.
"""

import struct
from pathlib import Path
from typing import Final

from kingbus.cluster.storage.errors import CorruptRecordError

_ROCKSDB_LOG_BLOCK_BYTES: Final = 32 << 10
_RECORD_HEADER_STRUCT = struct.Struct("<IHB")
_RECYCLED_RECORD_TYPES: Final = frozenset({5, 6, 7, 8, 11})


def reject_logs_that_hang_rocksdb(directory: Path) -> None:
    """Before RocksDB opens the database in `directory`, scan its MANIFEST and write-ahead log files for a damaged
    record type that would make RocksDB hang. Raises CorruptRecordError if there is one, and OSError. This call blocks.
    """
    for path in (*directory.glob("MANIFEST-*"), *directory.glob("*.log")):
        with path.open("rb") as opened:
            begin = 0
            while block := opened.read(_ROCKSDB_LOG_BLOCK_BYTES):
                _reject_recycled_record_types(path, begin, block)
                begin += len(block)


def _reject_recycled_record_types(path: Path, begin: int, block: bytes) -> None:
    at = 0
    while at + _RECORD_HEADER_STRUCT.size <= len(block):
        _, length, kind = _RECORD_HEADER_STRUCT.unpack_from(block, at)
        if kind in _RECYCLED_RECORD_TYPES:
            raise CorruptRecordError(
                path, begin + at, f"RocksDB's log file has a record of kind {kind}, which this database never writes"
            )
        if not kind:
            # Stop checking this block of RocksDB's log at a record of type 0. That is either unwritten space, or damage
            # that RocksDB's own checksum will detect.
            return
        at += _RECORD_HEADER_STRUCT.size + length
