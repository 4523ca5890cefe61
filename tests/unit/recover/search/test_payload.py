"""Little compressed data cannot take much memory."""

import tracemalloc
import zlib

import pytest
import zstandard

from kingbus.archive.errors import DamagedObjectError
from kingbus.archive.files.chunks import CHUNK_BYTES, compress_chunk, decompress_chunk
from kingbus.mysql.binlog import payload
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.payload import TransactionPayloadDecompressor, is_event_untruncated
from kingbus.mysql.binlog.table_map import DECOMPRESSED_BYTES_MAX, decompress_mariadb_data
from kingbus.recover.search.criteria import SearchCriteria
from kingbus.recover.search.descriptions import TableMapCache, TransactionSummary
from tests.support.binlog.row_events import event
from tests.support.changes import WRITE_ROWS, compressed_transaction


def test_payload_decompression_memory_does_not_grow_with_transaction_size() -> None:
    row, packer = event(WRITE_ROWS, bytes(1 << 20), crc=False), zstandard.ZstdCompressor()
    stream = packer.compressobj()
    packed = b"".join(stream.compress(row) for _ in range(100)) + stream.flush()
    whole = compressed_transaction(packed, 100 * len(row))
    tracemalloc.start()
    try:
        assert sum(each == row for each in TransactionPayloadDecompressor().take(whole)) == 100
        assert tracemalloc.get_traced_memory()[1] < 40 << 20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("step", [1, 3, 50, 1000])
def test_a_compressed_payload_is_decoded_wherever_packets_and_frames_are_split(
    step: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Of an event above the limit only the beginning is kept."""
    monkeypatch.setattr(payload, "EVENT_BYTES_MAX", 100)
    events = [event(WRITE_ROWS, bytes(range(size)), crc=False) for size in (5, 250, 81, 200, 0)]
    data = b"".join(events)
    frames = b"".join(zstandard.compress(data[at : at + 70]) for at in range(0, len(data), 70))
    whole, reader = (compressed_transaction(frames, len(data)) + b"\x01crc", TransactionPayloadDecompressor())
    read = list(reader.take(whole[:40]))
    assert not reader.is_complete
    for at in range(40, len(whole), step):
        read += reader.take(whole[at : at + step])
    assert read == [each[:100] for each in events]
    assert list(map(is_event_untruncated, read)) == [True, False, True, False, True]
    assert reader.is_complete


def test_compressed_transaction_larger_than_its_declared_size_raises() -> None:
    packed = zstandard.compress(event(WRITE_ROWS, bytes(100), crc=False))
    with pytest.raises(MalformedEventError, match="larger than it states"):
        list(TransactionPayloadDecompressor().take(compressed_transaction(packed, 50)))


def test_a_search_reports_transactions_that_it_cannot_read() -> None:
    description = TransactionSummary(TableMapCache(), SearchCriteria(kind="delete"))
    description.add_event(compressed_transaction(b"no zstd frame", 50))
    assert description.matches_search_criteria
    assert description.rows() is None


def test_search_decompresses_only_the_start_of_a_large_statement() -> None:
    packed = b"\x84" + (1 << 30).to_bytes(4) + zlib.compress(bytes(1000))
    assert len(decompress_mariadb_data(packed, 0, bytes_max=DECOMPRESSED_BYTES_MAX, head=10)) <= 11
    with pytest.raises(MalformedEventError, match="too many to be decompressed"):
        decompress_mariadb_data(packed, 0, bytes_max=DECOMPRESSED_BYTES_MAX)


def test_archive_chunk_declaring_a_larger_size_than_expected_is_not_decompressed() -> None:
    stored = compress_chunk(bytes(CHUNK_BYTES + 1), "zstd")
    with pytest.raises(DamagedObjectError, match=f"declares {CHUNK_BYTES + 1} bytes instead of 5"):
        decompress_chunk(stored[:20], "zstd", 5)
