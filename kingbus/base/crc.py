"""Provides `crc32`, the checksum that zlib computes and that MySQL appends to binlog events.

The function comes from the ISA-L library, which is ten times as fast as most systems' zlib on processors with
carry-less multiplication. Speed matters because the same binlog data is checksummed several times between the source
and a replica.
"""

from isal.isal_zlib import crc32

__all__ = ["crc32"]
