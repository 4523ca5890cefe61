"""Checks RocksDB's own logs before RocksDB reads them.

RocksDB 9.8 hangs when it opens a database in which one damaged byte of the MANIFEST or write-ahead
log gives a record the kind used in recycled files: it reads that record again and again. kingbus
does not recycle files, so a record of that kind is damage, and is reported. All other damage is
left to RocksDB's own checksums. This module only walks over the headers of records: in blocks of 32
KiB there are records of crc u32, length u16, kind u8 and their bytes, none across the end of a
block ("Write Ahead Log File Format" in RocksDB's manual).
"""

import struct
from pathlib import Path
from typing import Final

from kingbus.storage.errors import CorruptRecordError

__all__ = ["check_rocksdb_logs"]

_BLOCK_BYTES: Final = 32 << 10
_RECORD_HEADER_STRUCT = struct.Struct("<IHB")
_RECYCLED_RECORD_TYPES: Final = frozenset({5, 6, 7, 8, 11})


def check_rocksdb_logs(directory: Path) -> None:
    """Raise CorruptRecordError for a record at which RocksDB would hang. Blocks. Raises OSError."""
    for path in (*directory.glob("MANIFEST-*"), *directory.glob("*.log")):
        with path.open("rb") as opened:
            begin = 0
            while block := opened.read(_BLOCK_BYTES):
                _check_log_block(path, begin, block)
                begin += len(block)


def _check_log_block(path: Path, begin: int, block: bytes) -> None:
    at = 0
    while at + _RECORD_HEADER_STRUCT.size <= len(block):
        _, length, kind = _RECORD_HEADER_STRUCT.unpack_from(block, at)
        if kind in _RECYCLED_RECORD_TYPES:
            raise CorruptRecordError(
                path,
                begin + at,
                f"RocksDB's log file has a record of kind {kind}, which this database never writes",
            )
        if not kind:
            # Stop at a record type of zero, which is either unwritten space or damage that
            # RocksDB's checksum reveals.
            return
        at += _RECORD_HEADER_STRUCT.size + length
