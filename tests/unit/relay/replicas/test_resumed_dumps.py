"""Libraries that resume inside a transaction get exactly the rest of its rows, and a changed list splits none.

Nor does a reader stop.
"""

import struct

import pytest
import zstandard

from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.base.pb.command_pb2 import ReaderStop, SourceChoice
from kingbus.mysql.binlog.artificial import build_event
from kingbus.mysql.binlog.checksum import has_valid_crc
from kingbus.mysql.binlog.event_types import EventType as Type
from kingbus.mysql.binlog.events import RotateEvent
from kingbus.mysql.binlog.header import FLAG_ARTIFICIAL_EVENT, EventHeader
from kingbus.mysql.protocol.programs import ClientProgram
from kingbus.relay.filtering import packet_buffer
from kingbus.relay.replicas.dump import dump
from tests.support.archived_node import ArchivedNode, small_chunks
from tests.support.relay_logs import UUID_A, BinlogFile, gtids
from tests.support.relay_node import RelayNode, Replica, by_gtid, by_position

NAME = "binlog.000001"
BEGIN, XID = (Type.QUERY, bytes(13) + b"\0BEGIN"), (Type.XID, bytes(8))
LIBRARY = {"server_id": 7, "program": ClientProgram.OTHER}
DEBEZIUM = {"server_id": 7, "heartbeat_period_s": 60.0}


def statement(*changes, padding=0):
    """The events for rows that are written as "table:text". All statements use the same table numbers."""
    tables = list(dict.fromkeys(each.split(":")[0] for each in changes))
    events = [(Type.ROWS_QUERY, b"\0text")]
    for number, table in enumerate(tables):
        names = b"\4shop\0" + bytes([len(table)]) + table.encode() + b"\0"
        events.append((Type.TABLE_MAP, struct.pack("<Q", number) + names + b"\1\3\0\0" + bytes(padding)))
    for at, change in enumerate(changes, 1):
        table, text = change.split(":")
        events.append((Type.WRITE_ROWS, struct.pack("<I2xH", tables.index(table), at == len(changes)) + text.encode()))
    return events


FIRST = [BEGIN, *statement("a:1", "a:2"), *statement("b:3", "a:4", "c:5", "b:6", "a:7", "c:8"), *statement("a:9"), XID]
SECOND = [BEGIN, *statement("b:10", "a:11"), XID]


def node_with(*transactions, size=1 << 30):
    node, file = RelayNode(), BinlogFile(NAME, UUID_A, gtids(""))
    for number, events in enumerate(transactions, 1):
        file.transaction_of(number, events)
    file.rotate("binlog.000002")
    node.hold(file, BinlogFile("binlog.000002", UUID_A, gtids(f"a:1-{len(transactions)}")), size=size)
    return node, file


async def read(node, position, tables, client=LIBRARY):
    """A library's dump, without the checks of a replica, whose positions rise with every event."""
    reader = Replica(by_position(NAME, position, **client, tables=tables and TablePatterns.parse(tables)))
    await reader.attach(node)
    return reader


def decode(events):
    """The rows as a library decodes them, each with the position that it stores after the row."""
    tables, found = {}, []
    for event in events:
        header, number = EventHeader.decode(event), event[19:25]
        assert has_valid_crc(event)
        if header.type == Type.TABLE_MAP:
            tables[number] = event[34 : 34 + event[33]].decode()
        elif header.type == Type.WRITE_ROWS:
            found.append((f"{tables[number]}:{event[27:-4].decode()}", header.log_pos))
            tables = {} if event[25] & 1 else tables
    return found


@pytest.mark.parametrize("size", [1, 3, 100])
@pytest.mark.parametrize("tables", [None, "shop.a,shop.b"])
@pytest.mark.parametrize("is_archived", [False, True])
async def test_library_gets_exactly_the_rows_after_any_position(monkeypatch, size, tables, is_archived):
    small_chunks(monkeypatch, 70 * size)
    held, file = node_with(FIRST, SECOND, size=size)
    node, options = ArchivedNode(held), {**LIBRARY, "tables": tables and TablePatterns.parse(tables)}
    if is_archived:
        await node.archive_all()
        node.purge(1)
    rows = [row for row in decode(each.data for each in file.events) if not (tables and row[0].startswith("c"))]
    for position in (event.start for event in file.events[1:]):
        replica = await node.dump(by_position(NAME, position, **options))
        assert replica.finished
        assert decode(replica.events) == [row for row in rows if row[1] > position]
        assert not tables or b"shop\0\1c" not in replica.raw
        for header in map(EventHeader.decode, replica.events):
            if header.type == Type.TABLE_MAP and header.log_pos <= position:
                assert (header.log_pos, header.flags) == (position, FLAG_ARTIFICIAL_EVENT)


@pytest.mark.parametrize(
    "reader", [{"is_server": True}, {"program": ClientProgram.MYSQLBINLOG}, {"program": ClientProgram.KINGBUS}]
)
async def test_replicas_and_downloads_get_only_the_stored_events(reader):
    node, file = node_with(FIRST)
    for position in (event.start for event in file.events[1:]):
        replica = await node.dump(by_position(NAME, position, **DEBEZIUM, **reader))
        assert b"".join(replica.stored[1:-2]) == file.bytes(start=position)


@pytest.mark.parametrize("tables", [None, "shop.*"])
async def test_debezium_gets_one_begin_that_leaves_its_position_unchanged(tables):
    """With none, it would skip the stored count of events in the next transaction."""
    node, file = node_with(FIRST, size=4)
    for position in (event.start for event in file.events[3:-1]):
        events = (await read(node, position, tables, DEBEZIUM)).events[2:]
        assert [at for at, event in enumerate(events) if event[:-4].endswith(b"BEGIN")] == [0]
        if position > file.events[3].start:
            assert EventHeader.decode(events[0]).log_pos == position
            assert RotateEvent.decode(events[1], crc_bytes=4).position == position


async def test_other_libraries_get_no_second_begin():
    node, file = node_with(FIRST)
    replica = await node.dump(by_position(NAME, file.events[7].start, **LIBRARY, heartbeat_period_s=60.0))
    assert b"BEGIN" not in replica.raw


@pytest.mark.parametrize("tables", [None, "shop.*"])
async def test_large_table_maps_are_repeated_up_to_a_limit(monkeypatch, tables):
    node, file = node_with([BEGIN, *statement("a:1", "b:2", "a:3", padding=1 << 20), XID])
    request = by_position(NAME, file.events[-3].start, **LIBRARY, tables=tables and TablePatterns.parse(tables))
    assert [row for row, _ in decode((await node.dump(request)).events)] == ["a:3"]

    monkeypatch.setattr(packet_buffer, "TABLE_MAPS_BYTES_MAX", 2 << 20)
    replica = await node.dump(request)
    assert replica.refusal.code == 1236
    assert "Start at the beginning of its transaction" in replica.refusal.message
    assert not decode(replica.events)


def compressed(events):
    plain = b"".join(build_event(*each, server_id=1, crc=False) for each in events)
    return [(Type.TRANSACTION_PAYLOAD, b"\2\1\0\0" + zstandard.compress(plain))]


def query(text):
    return Type.QUERY, bytes(13) + b"\0" + text


@pytest.mark.parametrize("later_tables", ["shop.a,shop.b", "shop.*"])
async def test_library_gets_exactly_the_rows_after_any_position_in_a_compressed_transaction(later_tables):
    node, file = node_with(compressed(FIRST), compressed(SECOND))

    events = (await read(node, 4, "shop.a,shop.b")).events
    rows = decode((await read(node, 4, later_tables)).events)
    assert set(decode(events)) <= set(rows)
    assert len({position for _, position in rows}) == len(rows)
    begin = next(EventHeader.decode(event) for event in events if b"BEGIN" in event)
    assert begin.log_pos - begin.size == file.events[3].start
    for position in {EventHeader.decode(event).log_pos for event in events[1:-3]}:
        assert decode((await read(node, position, later_tables)).events) == [row for row in rows if row[1] > position]


async def test_position_that_unpacked_events_share_is_refused_with_the_start_of_their_transaction():
    node, file = node_with(compressed([BEGIN, *statement(*["a:1"] * 1000), XID]))
    _, shared = decode((await read(node, 4, "shop.*")).events)[-1]

    replica = await read(node, shared, "shop.*")

    assert replica.refusal.code == 1236
    assert f"Start at position {file.events[3].start} of {NAME}" in replica.refusal.message
    assert len(decode((await read(node, file.events[3].start, "shop.*")).events)) == 1000


def follow_like_debeziums_client(events):
    """Check that version 0.43 would see no position pass 4 GiB, and return all positions that it takes."""
    taken = []
    for header, event in zip(map(EventHeader.decode, events), events, strict=True):
        if header.type == Type.ROTATE:
            taken.append(int.from_bytes(event[19:27], "little"))
        elif not header.flags & FLAG_ARTIFICIAL_EVENT and (header.type != Type.FORMAT_DESCRIPTION or taken[-1] == 4):
            assert header.log_pos >= taken[-1] + (0 if header.type == Type.HEARTBEAT else header.size)
            taken.append(header.log_pos)
    return taken


@pytest.mark.parametrize(
    "events",
    [
        FIRST,
        compressed(FIRST),
        compressed([BEGIN, *statement(*["a:1"] * 60), XID]),
        [query(b"FLUSH STATUS")],
        [query(b"DROP TABLE shop.a,b.c")],
        [BEGIN, query(b"SAVEPOINT s"), query(b"SAVEPOINT t"), *statement("a:1"), XID],
    ],
    ids=["plain", "compressed", "dense", "emptied", "cut", "savepoints"],
)
async def test_debeziums_client_never_sees_a_position_go_back_and_learns_each_transactions_end(events):
    node, file = node_with(events, SECOND)
    ends = {event.end for event in file.events if event.ends}

    sent = (await read(node, 4, "shop.a,shop.b", DEBEZIUM)).events
    assert ends <= set(follow_like_debeziums_client(sent))
    for position in {EventHeader.decode(event).log_pos for event in sent[1:-4]} - {min(ends) - 1}:
        taken = follow_like_debeziums_client((await read(node, position, "shop.a,shop.b", DEBEZIUM)).events)
        assert {end for end in ends if end > position} <= set(taken)


async def test_maps_that_follow_a_row_of_16_mib_do_not_move_the_reader_back():
    node, _ = node_with([BEGIN, *statement("a:" + "x" * (16 << 20), "c:1", "a:2"), XID])
    reader = await read(node, 4, "shop.a", DEBEZIUM)
    follow_like_debeziums_client(reader.events)
    positions = [EventHeader.decode(event).log_pos for event in reader.events[:-3]]
    assert positions == sorted(positions)
    assert len(decode(reader.events)) == 2


@pytest.mark.parametrize("size", [1, 5, 7])
@pytest.mark.parametrize(("former", "later"), [("ab", "b"), ("", "b"), ("b", "")])
async def test_changed_list_takes_effect_at_the_next_transaction(monkeypatch, size, former, later):
    monkeypatch.setattr(dump, "GATHER_BYTES", 0)
    node, file = node_with(FIRST, SECOND, size=size)
    at_login, tables = (tuple(f"shop.{name}" for name in names) for names in (former, later))

    class Reader(Replica):
        async def send(self, buffers):
            await super().send(buffers)
            if b"BEGIN" in self.raw:
                self.request.list_change.offer(tables, at_login=at_login, ignore_case=False)

    reader = Reader(by_position(NAME, **LIBRARY, tables=TablePatterns.parse(",".join(at_login)) if former else None))
    await reader.attach(node)

    reader.check()
    rows = [row for row, _ in decode(event.data for event in file.events)]
    expected = [row for row in rows[:9] if row[0] in (former or "abc")]
    assert [row for row, _ in decode(reader.events)] == expected + [
        row for row in rows[9:] if row[0] in (later or "ab")
    ]


def write(*changes):
    return [BEGIN, *statement(*changes), XID]


def stop_at_second_transaction(node, file):
    position = next(event.end for event in file.events[2:] if event.ends)
    stop = ReaderStop(epoch=1, file_name=NAME, position=position, schema="shop", table="b", reason="other columns")
    node.relay.state.choice = SourceChoice(reader_stops=[stop])


@pytest.mark.parametrize("size", [1, 4, 100])
@pytest.mark.parametrize("is_archived", [False, True])
async def test_only_readers_that_would_get_the_row_stop(monkeypatch, size, is_archived):
    small_chunks(monkeypatch, 70 * size)
    held, file = node_with(write("a:1"), write("a:2", "b:3"), write("a:4"), size=size)
    node = ArchivedNode(held)
    if is_archived:
        await node.archive_all()
        node.purge(1)
    stop_at_second_transaction(held, file)
    for request, rows, is_stopped in (
        (by_position(NAME, **LIBRARY), ["a:1"], True),
        (by_position(NAME, **LIBRARY, tables=TablePatterns.parse("shop.b")), [], True),
        (by_position(NAME, **LIBRARY, tables=TablePatterns.parse("shop.a")), ["a:1", "a:2", "a:4"], False),
        (by_gtid(""), ["a:1"], True),
        (by_gtid("a:1"), [], True),
        (by_gtid("a:1-2"), ["a:4"], False),
    ):
        reader = await node.dump(request)
        assert [row for row, _ in decode(reader.events)] == rows
        assert "other columns" in reader.refusal.message if is_stopped else reader.finished


async def test_shared_position_is_refused_also_in_a_batch_with_a_stop():
    node, file = node_with(compressed(write(*["a:1"] * 1000)), write("b:2"))
    _, shared = decode((await read(node, 4, "shop.a")).events)[-1]
    stop_at_second_transaction(node, file)
    assert "inside a compressed transaction" in (await read(node, shared, "shop.*")).refusal.message
