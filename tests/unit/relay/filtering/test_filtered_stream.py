"""The filtered stream against a model that knows what each event is."""

import random
import struct
import tracemalloc
import zlib
from itertools import accumulate, pairwise

import numpy as np
import pytest
import trio
import zstandard
from hypothesis import given, settings
from hypothesis import strategies as st

from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.mysql.binlog.artificial import build_event
from kingbus.mysql.binlog.checksum import has_valid_crc
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType as Type
from kingbus.mysql.binlog.excerpts import BytesInMemory
from kingbus.mysql.binlog.header import EventHeader
from kingbus.mysql.statements.query_events import QueryEvent
from kingbus.relay.filtering.event_filter import SavepointRenamer
from kingbus.relay.filtering.packet_buffer import FilteredPackets, LargeEventPart, UnfilterableTransactionError
from kingbus.relay.filtering.stream import ReadRequest, TableFilteredBinlogStream, UnpackRequest
from kingbus.relay.log import large_events
from kingbus.relay.log.large_events import LargeEventMemory, NodeBudgets
from kingbus.relay.replicas.dump.filtered_output import build_unfilterable_error

FULL = 0xFFFFFF
TABLES = [(b"shop", b"a"), (b"crm", b"people"), (b"crm", b"secret"), (b"secret", b"a")]
OWN, OTHER = 0, 3
GTID, XID = (Type.GTID, bytes(25)), (Type.XID, bytes(8))
MARKED = 100
"""An unknown type whose events are marked as ignorable, as Aurora's are."""


def encode(type_, body, **more):
    return build_event(type_, body, server_id=1, flags=0x80 * (type_ == MARKED), **more)


def query(text, database=b"", status=b""):
    head = struct.pack("<8xB2xH", len(database), len(status))
    return Type.QUERY, head + status + database + b"\0" + text


def table_map(number, table):
    names = b"".join(bytes([len(name)]) + name + b"\0" for name in TABLES[table])
    return Type.TABLE_MAP, struct.pack("<Q", number) + names + b"\1\3\0\0"


def rows(number, size, *, last):
    return Type.WRITE_ROWS, struct.pack("<I2xH", number, last) + b"r" * size


def payload(events):
    plain = b"".join(encode(*each, crc=False) for each in events)
    return Type.TRANSACTION_PAYLOAD, b"\2\1\0\0" + zstandard.compress(plain)


def statement(tables, changes):
    """Its events, and those that are sent. Each statement uses the same ids."""

    def events(numbers):
        own = [(number, size) for number, size in changes if number in numbers]
        maps = [table_map(number, tables[number]) for number in numbers if own]
        return maps + [rows(*each, last=at == len(own)) for at, each in enumerate(own, 1)]

    numbers = range(len(tables))
    wanted = [number for number in numbers if tables[number] < 2]
    return [(Type.ROWS_QUERY, b"\0a secret text"), *events(numbers)], events(wanted)


@st.composite
def transactions(draw, *, compresses=True):
    def with_marked(events):
        events = list(events)
        for at, body in draw(st.lists(st.tuples(st.integers(0, len(events)), st.sampled_from([0, 20])), max_size=2)):
            events.insert(at, (MARKED, b"secret" * body))
        return events

    shape = draw(st.integers(0, 9))
    if shape == 9:
        ddl = query(b"CREATE TABLE a_table_with_a_long_name (id INT)", b"secret")
        return with_marked([GTID, (Type.USER_VAR, b"secret"), ddl]), [GTID, query(b"BEGIN"), XID]
    if shape == 8:
        text = b"CREATE TABLE shop.t (id INT)"
        stored = query(text, b"secret", b"\x0c\2shop\0secret\0")
        return with_marked([GTID, stored]), [GTID, query(text, b"", b"\x0c\xfe")]
    database = draw(st.sampled_from([b"", b"secret", b"hidden"]))
    status = draw(st.sampled_from([b"", b"\5\3UTC"]))
    stored, sent = [query(b"BEGIN", database, status)], [query(b"BEGIN", b"", status)]
    for tables in draw(st.lists(st.lists(st.integers(0, 3), min_size=1, max_size=3), min_size=1, max_size=3)):
        change = st.tuples(st.integers(0, len(tables) - 1), st.sampled_from([5, 9, 2000] * 20 + [100 << 10, 600 << 10]))
        events, kept = statement(tables, draw(st.lists(change, min_size=1, max_size=4)))
        stored += events
        sent += kept
    stored.append(query(b"COMMIT", database) if shape == 7 else XID)
    sent.append(query(b"COMMIT") if shape == 7 else XID)
    return with_marked([GTID, *([payload(with_marked(stored))] if shape == 6 and compresses else stored)]), [
        GTID,
        *sent,
    ]


def filtered(events, *, crc=True, cuts=(), run=1, start=0, pads=False, mysql=False, unpacks=False):
    """The events that are sent, if batches end at the packets `cuts`."""
    packets, position = [], 4
    for type_, body in events:
        position += 19 + len(body) + 4 * crc
        event = b"\0" + encode(type_, body, crc=crc, log_pos=position)
        parts = (event[at : at + FULL] for at in range(0, len(event) + 1, FULL))
        packets += [struct.pack("<I", len(part)) + part for part in parts]
    stream = TableFilteredBinlogStream(TablePatterns.parse("shop.*,crm.people"), run_events_min=run)
    stream.out.crc_bytes, stream.out.start = 4 * crc, start
    stream.out.pads = stream.out.stamps = pads
    stream.out.is_for_mysql = mysql or pads
    stream.out.unpacks = unpacks
    stream.move_to(4)
    data = memoryview(b"".join(packets))
    offsets = np.array([*accumulate(map(len, packets), initial=0)])
    memory, large = LargeEventMemory(NodeBudgets()), b""
    for first, last in pairwise(sorted({0, len(packets), *(cut % len(packets) for cut in cuts)})):
        for step in stream.filter_packets(BytesInMemory(data), data, offsets, range(first, last)):
            for event in answer(step, memory):
                assert EventHeader.decode(event).size == len(event)
                assert not crc or has_valid_crc(event)
                yield event
            if isinstance(step, LargeEventPart):
                large += step.head + read(step.rest)
                if step.end_position:
                    assert EventHeader.decode(large).size == len(large) + 4 * crc
                    yield large + zlib.crc32(large).to_bytes(4, "little") * crc
                    large = b""
    assert not large


def read(excerpt):
    found = []

    async def keep():  # `trio.run` would keep its result until the next garbage collection
        found.append(await excerpt.read_all())

    trio.run(keep)
    return found.pop()


def answer(step, memory):
    """Do what the filter requests, and yield the events of its packets."""
    if isinstance(step, UnpackRequest):
        step.events = memory.unpack(1, step.position, step.transaction)
    elif isinstance(step, ReadRequest):
        try:
            step.answer = read(step.excerpt)
        except MalformedEventError as error:
            step.answer = error
    elif isinstance(step, FilteredPackets):
        for at, end in pairwise([*step.packet_offsets, len(step.data)]):
            assert int.from_bytes(step.data[at : at + 3], "little") == end - at - 4
            yield bytes(step.data[at + 5 : end])


def contents(events, *, crc=True):
    return [(event[4], event[19 : len(event) - 4 * crc]) for event in events]


def both(log):
    return ([event for each in log for event in each[side]] for side in (0, 1))


@settings(max_examples=80)
@given(st.lists(transactions(), min_size=1, max_size=8), st.booleans(), st.sets(st.integers(0, 99)))
def test_table_filter_output_matches_a_reference_model_for_any_batch_split(log, crc, cuts):
    stored, expected = both(log)
    sent = list(filtered(stored, crc=crc, run=10**6))
    assert contents(sent, crc=crc) == expected
    assert list(filtered(stored, crc=crc)) == sent
    assert list(filtered(stored, crc=crc, cuts=cuts)) == sent

    for at, (before, event) in enumerate(pairwise(expected), 1):
        if event == XID and before[1].endswith(b"BEGIN"):
            expected[at] = query(b"COMMIT")
    sent = list(filtered(stored, crc=crc, run=10**6, mysql=True))
    assert contents(sent, crc=crc) == expected
    assert list(filtered(stored, crc=crc, mysql=True)) == sent
    assert list(filtered(stored, crc=crc, cuts=cuts, mysql=True)) == sent


@settings(max_examples=30)
@given(st.lists(transactions(compresses=False), min_size=1, max_size=3), st.booleans())
def test_filtered_dump_can_resume_after_any_event(log, pads):
    stored, _ = both(log)
    sent = list(filtered(stored, pads=pads))
    assert b"secret" not in b"".join(sent)
    ends = [EventHeader.decode(event).log_pos for event in sent]
    if pads:
        assert [4, *ends] == [*accumulate(map(len, sent), initial=4)]
    for count, end in enumerate(ends, 1):
        assert list(filtered(stored, start=end, pads=pads)) == sent[count:]


def test_ignorable_event_at_the_end_of_the_log_is_replaced_at_once_for_a_replica_that_adds_up_lengths():
    stored = [GTID, query(b"BEGIN"), XID, (MARKED, b"secret")]
    assert contents(filtered(stored, pads=True))[-1] == (Type.IGNORABLE, bytes(6))


def test_gtid_of_a_transaction_with_only_ignorable_events_is_sent():
    whole = [GTID, query(b"BEGIN"), XID]
    assert contents(filtered([GTID, (MARKED, b"secret"), *whole], run=10**6)) == [GTID, *whole]


@pytest.mark.parametrize(
    "event",
    [
        (99, b"a secret of a later version"),
        rows(7, 9, last=True),
        query(b"UPDATE secret.a SET b = 1"),
        (Type.QUERY, b"secret" * 3),
        (Type.TRANSACTION_PAYLOAD, payload([XID])[1][:-9]),
        (Type.TRANSACTION_PAYLOAD, payload([(MARKED, bytes(1 << 20)), XID])[1][:-9]),
        (Type.TRANSACTION_PAYLOAD, payload([(MARKED, bytes(1 << 20)), XID])[1][:-9] + b"secret" * 9),
    ],
)
def test_unfilterable_small_transaction_raises_before_any_of_its_events_are_sent(event):
    whole, sent = [GTID, query(b"BEGIN"), XID], []
    with pytest.raises(UnfilterableTransactionError) as raised:
        sent.extend(filtered([*whole, *whole[:2], event, XID]))
    assert contents(sent) == whole
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize(
    ("text", "may_skip"),
    [
        (b"CREATE TABLE shop.a LIKE secret.a", True),
        (b"ALTER TABLE shop.a ADD FOREIGN KEY (b) REFERENCES secret.a (b) ON DELETE CASCADE", False),
        (b"DROP TABLE SHOP.a", False),
    ],
)
def test_filter_error_suggests_skipping_a_transaction_only_if_no_later_change_is_lost(text, may_skip):
    with pytest.raises(UnfilterableTransactionError) as raised:
        list(filtered([GTID, query(text)]))
    error = build_unfilterable_error(raised.value, (bytes(range(16)), "", 1), "a.000001", 9, by_gtid=True)
    assert ("commit an empty transaction" in error.message) == may_skip


@pytest.mark.parametrize(("more", "compresses"), [(0, False), (2, False), (99, True)])
def test_events_that_span_several_packets_are_filtered_correctly(more, compresses):
    size = FULL - 32 + more
    events, kept = statement([OWN, OTHER], [(0, size), (1, size)])
    stored = [query(b"BEGIN"), *events, XID]
    sent = filtered([GTID, *([payload(stored)] if compresses else stored)], cuts=[6])
    is_equal = contents(sent) == [GTID, query(b"BEGIN"), *kept, XID]
    assert is_equal


def test_a_compressed_transaction_is_not_held_in_memory(monkeypatch):
    monkeypatch.setattr(large_events, "BLOCKS_BYTES_MAX", 4 << 20)
    events, _ = statement([OWN], [(0, 1 << 18)] * 256)
    stored = [GTID, payload([query(b"BEGIN"), *events, XID])]
    tracemalloc.start()
    try:
        assert sum(map(len, filtered(stored))) > 64 << 20
        assert tracemalloc.get_traced_memory()[1] < 32 << 20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("name", ["é", "secret", "a``long_and_secret_name"])
def test_table_filter_masks_savepoint_names_consistently_in_rollback_to_savepoint(name):
    points, text = SavepointRenamer(), f"SAVEPOINT `{name}`".encode()
    renamed = points.rewrite_savepoint_statement(text)
    assert len(renamed) <= len(text)
    assert name.encode() not in renamed
    assert points.rewrite_savepoint_statement(b"SAVEPOINT `x`") != renamed
    back = points.rewrite_savepoint_statement(f"ROLLBACK TO `{name.upper()}`".encode())
    assert back.split()[-1] == renamed.split()[-1]


@pytest.mark.parametrize(
    ("version", "more", "expected"),
    [
        ("5.7.20-log", b"", True),
        ("5.7.20-log", b"\x0c\1shop\0", False),
        ("5.6.24-log", b"\xc8\0\x0c\xfe", False),
        ("10.11.18-MariaDB", b"", False),
    ],
)
def test_query_event_is_flagged_as_not_executed_only_for_mysql_5_sources(version, more, expected):
    event = query(b"DELETE FROM `shop`.`a`", status=b"\4" + b"\x0c\0" * 3 + more)
    decoded = QueryEvent.decode(build_event(*event, server_id=1, crc=False))
    assert decoded.was_logged_without_executing(version) == expected


def compressed(data):
    return b"\x84" + len(data).to_bytes(4) + zlib.compress(data, 1)


@pytest.mark.parametrize("crc", [True, False])
@pytest.mark.parametrize(("size", "times"), [(9, 1), (9, 100_000), (300_000, 1), (FULL + 9, 1)])
def test_compressed_rows_of_mariadb_are_unpacked_only_for_connectors(size, times, crc):
    data = random.Random(1).randbytes(size) * times
    own, other = struct.pack("<I2xH", 1, 0) + b"\1\1", struct.pack("<I2xH", 2, 1) + b"\1\1"
    packed = Type.WRITE_ROWS_COMPRESSED_V1, own + compressed(data)
    start = [GTID, query(b"BEGIN"), table_map(1, OWN)]
    stored = [*start, table_map(2, OTHER), packed, (packed[0], other + compressed(b"secret")), XID]
    last = struct.pack("<I2xH", 1, 1) + b"\1\1"
    for cuts in ((), (5,)):
        sent = contents(filtered(stored, crc=crc, cuts=cuts, unpacks=True), crc=crc)
        assert sent == [*start, (Type.WRITE_ROWS_V1, last + data), XID]
    assert contents(filtered(stored, crc=crc), crc=crc) == [*start, (packed[0], last + compressed(data)), XID]


def test_a_compressed_statement_of_mariadb_is_unpacked_for_connectors():
    text = b"CREATE TABLE shop.a (id INT)"
    stored = [GTID, (Type.QUERY_COMPRESSED, query(compressed(text))[1])]
    assert contents(filtered(stored, unpacks=True)) == [GTID, query(text)]
