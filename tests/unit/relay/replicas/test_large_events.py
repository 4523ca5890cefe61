"""Many readers meet large events: they share the node's memory for them, and one that stalls keeps none of it."""

import gc
import random
import struct
import tracemalloc
import zlib
from contextlib import suppress
from dataclasses import replace

import pytest
import trio
import trio.testing
import zstandard

from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.mysql.binlog.artificial import build_event
from kingbus.mysql.binlog.event_types import EventType as Type
from kingbus.relay.log import large_events
from kingbus.relay.log.outlines import BatchOutline
from kingbus.relay.log.served_rows import SHARED_BYTES
from kingbus.relay.replicas.dump.dump import run_binlog_dump
from kingbus.relay.replicas.dump.request import DumpProgress, DumpRefusedError
from kingbus.relay.replicas.wire.streams import ReplicaStreamWriter
from tests.support.archived_node import ArchivedNode
from tests.support.relay_logs import PACKET_MAX, UUID_A, BinlogFile, gtids, packets_of
from tests.support.relay_node import RelayNode, by_gtid

MIB = 1 << 20
READERS = 8
BEGIN, XID = (Type.QUERY, bytes(13) + b"\0BEGIN"), (Type.XID, bytes(8))
OWN, OTHER = 1, 2
MAPS = [
    (Type.TABLE_MAP, struct.pack("<Q", number) + b"\4" + name + b"\0\1t\0\1\3\0\0")
    for number, name in ((OWN, b"shop"), (OTHER, b"else"))
]
noise = random.Random(1).randbytes


def statement(*changes):
    """Return the events of a statement on both tables, and those that a reader of `shop` gets."""

    def events(maps, bodies):
        heads = (struct.pack("<I2xH", table, at == len(bodies)) for at, (table, _) in enumerate(bodies, 1))
        rows = [(Type.WRITE_ROWS, head + body) for head, (_, body) in zip(heads, bodies, strict=True)]
        return [BEGIN, *maps, *rows, XID]

    bodies = [(table, noise(size)) for table, size in changes]
    return events(MAPS, bodies), events(MAPS[:1], [each for each in bodies if each[0] == OWN])


def compressed(stored, sent):
    plain = b"".join(build_event(*each, server_id=1, crc=False) for each in stored)
    return [(Type.TRANSACTION_PAYLOAD, b"\2\1\0\0" + zstandard.compress(plain, 1))], sent


def large_statement():
    text = b"CREATE TABLE t (a INT) /* " + b"x" * 3 * MIB + b" */"
    query = Type.QUERY, struct.pack("<8xB2xH", 4, 0) + b"shop\0" + text
    return [query], [query]


SHAPES = {
    "large rows": lambda: [statement(*[(OWN, 3 * MIB), (OTHER, 9)] * 6)],
    "a row of two packets": lambda: [statement((OTHER, 9), (OWN, PACKET_MAX + MIB))],
    "large statements": lambda: [large_statement()] * 2,
    "compressed": lambda: [compressed(*statement(*[(OWN, 8000), (OTHER, 8000)] * 1100))],
    "compressed large rows": lambda: [compressed(*statement(*[(OWN, 3 * MIB), (OTHER, 9)] * 6))],
}


def node_with(transactions):
    """Return a node whose batches end after a MiB, as the receiver's do, and whose log reads copies, as a disk does."""
    node, file = RelayNode(), BinlogFile("binlog.000001", UUID_A, gtids(""))
    for number, events in enumerate(transactions, 1):
        file.transaction_of(number, events)
    file.rotate("binlog.000002")
    node.session()
    batch = []
    for packet in packets_of(file.events):
        batch.append(packet)
        if sum(len(each.data) for each in batch) > MIB or packet.event is file.events[-1]:
            node.batch(file, batch)
            batch = []
    node.hold(BinlogFile("binlog.000002", UUID_A, gtids(f"a:1-{len(transactions)}")))
    read = node.log.read
    node.log.read = lambda *which: [replace(each, data=bytes(bytearray(each.data))) for each in read(*which)]
    return node


class Reader:
    """Takes `room` bytes, and more only after `go_on`. `events` are those of transactions, without the GTID."""

    def __init__(self, *, room=1 << 60, marks=False):
        self.stalled, self.go_on = trio.Event(), trio.Event()
        self._room, self._prefix = room, 3 if marks else 1
        self._pieces = []

    async def send(self, data):
        self._room -= len(data)
        if self._room < 0 and not self.go_on.is_set():
            self.stalled.set()
            await self.go_on.wait()
            if self._pieces is None:
                raise trio.BrokenResourceError
        if self._pieces is not None:
            self._pieces.append(bytes(data))
        await trio.lowlevel.checkpoint()

    def events(self):
        data, at, event = memoryview(b"".join(self._pieces)), 0, b""
        while at < len(data):
            length = int.from_bytes(data[at : at + 3], "little")
            event, at = event + data[at + 4 : at + 4 + length], at + 4 + length
            if length < PACKET_MAX:
                whole, event = event[self._prefix :], b""
                assert zlib.crc32(whole[:-4]).to_bytes(4, "little") == whole[-4:]
                if whole[4] not in {Type.ROTATE, Type.FORMAT_DESCRIPTION, Type.PREVIOUS_GTIDS, Type.GTID}:
                    yield whole[4], whole[19:-4]
        assert at == len(data)


class ForgetfulReader(Reader):
    """Keeps nothing, and hangs up instead of going on."""

    def __init__(self, **options):
        super().__init__(**options)
        self._pieces = None


@pytest.fixture
def small_budgets(monkeypatch):
    """Leave room for one unpacker and few blocks, so that readers who go on must have them made again."""
    monkeypatch.setattr(large_events, "UNPACKERS_BYTES_MAX", 0)
    monkeypatch.setattr(large_events, "BLOCKS_BYTES_MAX", 4 * MIB)


@pytest.mark.usefixtures("small_budgets")
@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize(
    ("tables", "marks", "is_archived"),
    [
        ("shop.*", False, False),
        (None, True, True),
        *(pytest.param(*each, marks=pytest.mark.thorough) for each in (("shop.*", True, True), (None, False, False))),
    ],
)
async def test_stalled_readers_of_large_events_hold_little_memory_and_delay_nobody(shape, tables, marks, is_archived):
    stored, sent = zip(*SHAPES[shape](), strict=True)
    expected = [event for events in (sent if tables else stored) for event in events]
    size = sum(len(body) for _, body in expected)
    node = ArchivedNode(node_with(stored))
    if is_archived:
        await node.archive_all()
        node.purge(1)
    request = by_gtid(tables=tables and TablePatterns.parse(tables), semi_sync=marks)

    async def dump(reader):
        with suppress(trio.BrokenResourceError):
            await node.dumper(request, sink=reader, progress=DumpProgress())

    async def stall(reader):
        stalled.append(reader)
        nursery.start_soon(dump, reader)
        await reader.stalled.wait()

    stalled, late, prompt = [], Reader(room=size // 3, marks=marks), Reader(marks=marks)
    async with trio.open_nursery() as nursery:
        await stall(late)
        await dump(ForgetfulReader())  # fills the caches
        tracemalloc.start()
        try:
            for number in range(READERS):
                await stall(ForgetfulReader(room=size * (number + 1) // (READERS + 1)))
            gc.collect()
            held = tracemalloc.get_traced_memory()[0]
        finally:
            tracemalloc.stop()
        await dump(prompt)
        for reader in stalled:
            reader.go_on.set()
    shared = large_events.BLOCKS_BYTES_MAX + 2 * MIB
    # A reader of the archive shares no batches, and the last one here has a MiB.
    assert held < shared + READERS * (2 * MIB if is_archived else MIB * 3 // 4)
    are_equal = [list(each.events()) == expected for each in (prompt, late)]
    assert are_equal == [True, True]


async def test_readers_with_different_filters_unpack_a_transaction_once(monkeypatch):
    stored, _ = SHAPES["compressed"]()[0]
    node, started = node_with([stored]), []

    class Counted(large_events.PayloadUnpacker):
        def __init__(self, header):
            super().__init__(header)
            started.append(self)

    async def dump(tables):
        request = by_gtid(tables=TablePatterns.parse(tables))
        await run_binlog_dump(node.relay, request, sink=ForgetfulReader(), identity=node, progress=DumpProgress())

    monkeypatch.setattr(large_events, "PayloadUnpacker", Counted)
    async with trio.open_nursery() as nursery:
        for tables in ("shop.*", "else.*", "none.*") * 2:
            nursery.start_soon(dump, tables)
    assert len(started) == 1


@pytest.mark.usefixtures("small_budgets")
async def test_readers_at_more_places_than_unpackers_do_not_start_anew_for_each_block(monkeypatch, mock_clock):
    """The clock stands still, so no turn ends because this machine is slow."""
    stored, _ = SHAPES["compressed"]()[0]
    node, unpacked = node_with([stored] * 3), []

    class Counted(large_events.PayloadUnpacker):
        def unpack(self, size):
            unpacked.append(size)
            return super().unpack(size)

    async def dump(executed):
        request = by_gtid(executed, tables=TablePatterns.parse("none.*"))
        await run_binlog_dump(node.relay, request, sink=ForgetfulReader(), identity=node, progress=DumpProgress())

    mock_clock.autojump_threshold = 1
    monkeypatch.setattr(large_events, "PayloadUnpacker", Counted)
    async with trio.open_nursery() as nursery:
        for executed in ("a:1-2", "a:1:3", "a:2-3"):
            nursery.start_soon(dump, executed)
    size = 3 * sum(len(body) for _, body in statement(*[(OWN, 8000), (OTHER, 8000)] * 1100)[0])
    assert size < sum(unpacked) < 3 * size


async def test_cache_full_of_outlines_maps_at_most_a_gib():
    relay = node_with([statement((OWN, 15 * MIB))[0]]).relay
    row = max(await relay.read_rows(0, 10), key=lambda each: each.batch_row.bytes)
    outline = await relay.read_outline(row)
    assert isinstance(outline, BatchOutline)
    assert SHARED_BYTES // outline.size * len(outline.packets) <= 1024 * MIB


async def test_connection_is_broken_if_a_large_event_is_purged_within_its_packet(monkeypatch):
    """An ERR packet would be taken for the rest of the event."""
    monkeypatch.setattr(large_events, "STORED_BYTES_MAX", 0)
    node = node_with([statement((OWN, 3 * MIB))[0]])

    class Purging:
        async def send_all(self, data):
            if len(data) > 100_000:
                node.log.first = len(node.log.entries)

    sink = ReplicaStreamWriter(Purging())
    with pytest.raises(DumpRefusedError):
        await run_binlog_dump(node.relay, by_gtid(), sink=sink, identity=node, progress=DumpProgress())
    assert sink.is_broken
