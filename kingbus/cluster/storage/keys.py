"""Every key of the database, in one table.

| key                         | value                                              |
|-----------------------------|----------------------------------------------------|
| `v`                         | format version, u32                                |
| `a`                         | applied index and its term, u64 each               |
| `c`                         | written by earlier versions, and never read        |
| `m`                         | record.Members                                     |
| `s` channel u32             | record.RelayState, the newest checkpoint           |
| `b` channel u32, index u64  | record.BatchRow                                    |
| `n` channel u32, index u64  | record.Span that begins with that entry            |
| `l` channel u32, index u64  | record.SpanLayout of the span that ends with it    |
| `f` channel u32, ordinal u64| record.FileRow                                     |
| `t` channel u32, ordinal u64| record.RelayState: the start of that file          |
| `i`                         | raft.Snapshot that is being installed              |

Numbers in keys are big-endian, so that the database's order of bytes is the order of numbers; those in values are
little-endian, as everywhere on the disk. A letter is never reused for something else.
"""

import struct

FORMAT_VERSION_KEY = b"v"
APPLIED_INDEX_KEY = b"a"
MEMBERS_KEY = b"m"
INSTALLING_SNAPSHOT_KEY = b"i"

KEY_NUMBER_MAX = 2**64 - 1
CHANNEL_NUMBER_MAX = 2**32 - 1

_CHANNEL_KEY_STRUCT = struct.Struct(">cI")
_ROW_KEY_STRUCT = struct.Struct(">cIQ")


def latest_relay_state_key(channel: int) -> bytes:
    """Return the RocksDB key of the most recently saved relay state (binlog files, GTID sets and configuration) of the
    replication channel with this number.
    """
    return _CHANNEL_KEY_STRUCT.pack(b"s", channel)


def batch_metadata_key(channel: int, index: int) -> bytes:
    """Return the RocksDB key under which the metadata of the binlog events in Raft log entry `index` is stored, for the
    given replication channel.
    """
    return _ROW_KEY_STRUCT.pack(b"b", channel, index)


def span_summary_key(channel: int, index: int) -> bytes:
    """Return the RocksDB key of the summary of a "span": about 1 MiB of consecutive small Raft log entries, which a
    reader can fetch at once or skip. `index` is the span's first entry.
    """
    return _ROW_KEY_STRUCT.pack(b"n", channel, index)


def span_byte_layout_key(channel: int, index: int) -> bytes:
    """Return the RocksDB key that stores where the binlog events of a "span" lie in the Raft log's files. A span is
    about 1 MiB of consecutive small Raft log entries, and `index` is its last entry.
    """
    return _ROW_KEY_STRUCT.pack(b"l", channel, index)


def binlog_file_metadata_key(channel: int, ordinal: int) -> bytes:
    """Return the RocksDB key of the metadata of a replication channel's `ordinal`-th binlog file."""
    return _ROW_KEY_STRUCT.pack(b"f", channel, ordinal)


def file_start_state_key(channel: int, ordinal: int) -> bytes:
    """Return the RocksDB key of the replicated state that was saved just before a replication channel's `ordinal`-th
    binlog file began.
    """
    return _ROW_KEY_STRUCT.pack(b"t", channel, ordinal)


def extract_key_channel(key: bytes) -> int:
    """Return the replication channel number in a RocksDB key that `latest_relay_state_key` has built."""
    _, channel = _CHANNEL_KEY_STRUCT.unpack(key)
    assert isinstance(channel, int)
    return channel


def extract_key_index_or_ordinal(key: bytes) -> int:
    """Return the last part of a RocksDB key: the Raft log index for a key from `batch_metadata_key`, or the binlog
    file's sequence number for a key from `binlog_file_metadata_key`.
    """
    _, _, number = _ROW_KEY_STRUCT.unpack(key)
    assert isinstance(number, int)
    return number
