"""The bytes of held files are those of the source's files, from any offset on."""

import random

import pytest

from kingbus.base.pb.command_pb2 import Command, Purge
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import BINLOG_FILE_MAGIC
from kingbus.relay.log.file_content import (
    OffsetPastFileEndError,
    count_stored_bytes,
    offset_to_binlog_position,
    read_chunk,
)
from kingbus.relay.log.served_rows import PurgedWhileReadingError
from kingbus.relay.state.relay_state import RelayState
from tests.support.relay_logs import PACKET_MAX, UUID_A, BinlogFile, packets_of
from tests.support.relay_node import RelayNode


def two_files() -> tuple[BinlogFile, BinlogFile]:
    first = BinlogFile("binlog.000001", UUID_A, GtidSet())
    for number in range(1, 8):
        first.transaction(number, (10, 200 * number))
    first.rotate("binlog.000002")
    second = BinlogFile("binlog.000002", UUID_A, GtidSet.parse("aaaaaaaa-0000-0000-0000-000000000001:1-7"))
    second.transaction(8)
    return first, second


async def test_binlog_byte_range_reads_return_the_source_bytes() -> None:
    """Any range is that of the source's file, however the file was cut into batches."""
    files = two_files()
    node = RelayNode()
    node.hold(*files, size=3)
    chooser = random.Random(7)
    for file in files:
        whole = BINLOG_FILE_MAGIC + file.bytes()
        for _ in range(60):
            start = chooser.randrange(len(whole) + 1)
            size = chooser.randrange(1, 900)
            chunk = await read_chunk(node.relay, file.name, start, size)
            assert chunk is not None
            assert chunk.data == whole[start : start + size]
            assert chunk.total == len(whole)
            assert chunk.closed == (file is files[0])


async def test_binlog_byte_range_read_reassembles_an_event_spanning_several_packets() -> None:
    """Its packets may be in several batches, and a read may begin inside any of them."""
    file = BinlogFile("binlog.000001", UUID_A, GtidSet())
    file.transaction(1)
    file.transaction(2, (2 * PACKET_MAX + 77,))
    file.transaction(3, (PACKET_MAX - 19 - 4 - 1,))  # an empty packet ends it
    node = RelayNode()
    node.hold(file, size=1)
    whole = BINLOG_FILE_MAGIC + file.bytes()
    large = max(file.events, key=lambda event: len(event.data))
    for start in (0, large.start - 1, large.start + 5, large.start + PACKET_MAX + 1, large.end - 3):
        for size in (10, PACKET_MAX, len(whole)):
            chunk = await read_chunk(node.relay, file.name, start, size)
            assert chunk is not None
            assert chunk.data == whole[start : start + size]


async def test_reading_a_binlog_chunk_inside_a_large_event_skips_its_earlier_batches() -> None:
    """Batches that lie inside an event are skipped by their rows."""
    file = BinlogFile("binlog.000001", UUID_A, GtidSet())
    file.transaction(1, (5 * PACKET_MAX,))
    node = RelayNode()
    node.hold(file, size=1)
    reads = node.log.reads
    end = count_stored_bytes(node.relay.state.files[0])
    await read_chunk(node.relay, file.name, end - 40, 10)
    # What the event begins in, what is wanted and what lies around it, of five times 16 MiB.
    assert node.log.reads - reads <= 4


async def test_partly_stored_binlog_is_read_as_contiguous_bytes_with_source_positions() -> None:
    """The held parts follow each other, and the position of each byte is known."""
    file = BinlogFile("binlog.000001", UUID_A, GtidSet())
    for number in range(1, 5):
        file.transaction(number)
    packets = packets_of(file.events)
    node = RelayNode()
    node.session()
    node.batch(file, packets[:2])
    hole = packets[10].event.start - packets[1].event.end
    node.batch(file, packets[10:], gap_before=hole)
    whole = BINLOG_FILE_MAGIC + file.bytes(end=packets[1].event.end) + file.bytes(packets[10].event.start)
    for start in range(0, len(whole), 13):
        chunk = await read_chunk(node.relay, file.name, start, 29)
        assert chunk is not None
        assert chunk.data == whole[start : start + 29]
    row = node.relay.state.files[0]
    assert count_stored_bytes(row) == len(whole)
    assert offset_to_binlog_position(row, packets[1].event.end) == packets[10].event.start
    assert offset_to_binlog_position(row, packets[1].event.end - 1) == packets[1].event.end - 1


async def test_binlog_byte_range_read_excludes_an_unfinished_transaction() -> None:
    """A file ends at the visible end, even in the middle of a batch."""
    file = BinlogFile("binlog.000001", UUID_A, GtidSet())
    file.transaction(1)
    end = file.end
    file.transaction(2)
    node = RelayNode()
    node.session()
    node.batch(file, packets_of(file.events)[:-1])
    chunk = await read_chunk(node.relay, file.name, 0, 1 << 20)
    assert chunk is not None
    assert chunk.data == BINLOG_FILE_MAGIC + file.bytes(end=end)


async def test_binlog_read_distinguishes_unknown_file_bad_offset_and_purged_file() -> None:
    """An unknown file, an offset after the end, and a purged file have different answers."""
    first, second = two_files()
    node = RelayNode()
    node.hold(first, second)
    assert await read_chunk(node.relay, "binlog.000009", 0, 10) is None
    with pytest.raises(OffsetPastFileEndError, match=f"{second.end} bytes"):
        await read_chunk(node.relay, second.name, second.end + 1, 10)
    state = node.relay.state
    before = RelayState.from_record(state.to_record(), state.files)
    node.command(Command(purge=Purge(first_index=state.files[1].first_index)))
    node.relay.state = before  # as seen by who asked just before
    with pytest.raises(PurgedWhileReadingError, match=first.name):
        await read_chunk(node.relay, first.name, 0, 100)
