"""SHOW BINLOG EVENTS shows the events of a file, wherever the batches of the log are cut."""

from itertools import pairwise

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from kingbus.base.pb.command_pb2 import Command, Purge
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.protocol.errors import MySQLError
from kingbus.relay.sql.binlog_events import PAGE_ROWS_MAX, collect_event_rows, open_binlog_events
from tests.support.relay_logs import GTID, QUERY, UUID_A, XID, BinlogFile, gtids, packets_of
from tests.support.relay_node import RelayNode
from tests.support.sql.sessions import read_binlog_events


class MemoryLog(RelayNode):
    def append(self, file: BinlogFile, cuts: list[int]) -> None:
        """A whole file, in batches that end before these packets."""
        if self.cutter is None:
            self.session()
        packets = packets_of(file.events)
        bounds = sorted({0, len(packets), *(cut % len(packets) for cut in cuts)})
        for start, end in pairwise(bounds):
            self.batch(file, packets[start:end])


def two_files() -> tuple[BinlogFile, BinlogFile]:
    first = BinlogFile("binlog.000001", UUID_A, GtidSet())
    for number in (1, 2, 3):
        first.transaction(number)
    first.rotate("binlog.000002")
    second = BinlogFile("binlog.000002", UUID_A, gtids("a:1-3"))
    second.transaction(4)
    return first, second


@given(st.lists(st.integers(0, 50), max_size=6))
def test_show_binlog_events_lists_all_events_of_one_file_in_order(cuts: list[int]) -> None:
    """Names, places and sizes are the file's, however it was cut; the next file is not shown."""

    async def check() -> None:
        log = MemoryLog()
        first, second = two_files()
        log.append(first, cuts)
        log.append(second, cuts)
        rows = await read_binlog_events(log.relay, "", 4, 0, 1000)

        assert [(row.position, row.end_position) for row in rows] == [
            (event.start, event.end) for event in first.events
        ]
        assert {row.file for row in rows} == {"binlog.000001"}
        from_third = await read_binlog_events(log.relay, "binlog.000001", first.events[2].start, 1, 4)
        assert from_third == rows[3:7]

    trio.run(check)


async def test_show_binlog_events_decodes_statements_in_the_clients_character_set() -> None:
    log, file = MemoryLog(), BinlogFile("binlog.000001", UUID_A, GtidSet())
    latin1 = b"\x04" + 3 * (8).to_bytes(2, "little")
    head = bytes(11) + len(latin1).to_bytes(2, "little") + latin1 + b"\0"
    gtid = b"\x01" + UUID_A + (1).to_bytes(8, "little") + b"\x02" + bytes(16)
    file._add(GTID, gtid, gtid=(UUID_A, "", 1), in_transaction=True)
    drop = head + "DROP TABLE süß".encode("latin-1")
    file._add(QUERY, drop, in_transaction=True, ends=True)
    log.append(file, [])
    assert (await read_binlog_events(log.relay, file.name, 4, 0, 9))[-1].info == "DROP TABLE süß"


async def test_the_info_column_describes_each_event_type() -> None:
    """In the words of the server."""
    log = MemoryLog()
    first, second = two_files()
    log.append(first, [])
    log.append(second, [])
    shown = [(row.event_type, row.info) for row in await read_binlog_events(log.relay, first.name, 4, 0, 6)]
    uuid = str(gtids("a:1")).partition(":")[0]

    assert shown == [
        ("Format_desc", "Server ver: 9.7.4, Binlog ver: 4"),
        ("Previous_gtids", ""),
        ("Gtid", f"SET @@SESSION.GTID_NEXT= '{uuid}:1'"),
        ("Query", "BEGIN"),
        ("Write_rows", f"table_id: {0x010101010101} flags: STMT_END_F"),
        ("Xid", "COMMIT /* xid=1 */"),
    ]
    last = (await read_binlog_events(log.relay, first.name, first.events[-1].start, 0, 6))[0]
    assert (last.event_type, last.info) == ("Rotate", "binlog.000002;pos=4")
    assert (await read_binlog_events(log.relay, second.name, 4, 1, 1))[0].info == f"{uuid}:1-3"


@pytest.mark.parametrize(
    ("version", "flags"),
    [
        ("9.7.4-2", " flags: STMT_END_F NO_FOREIGN_KEY_CHECKS_F USE_SQL_FOREIGN_KEY_F"),
        ("26.1.0", " flags: STMT_END_F NO_FOREIGN_KEY_CHECKS_F USE_SQL_FOREIGN_KEY_F"),
        ("5.6.24-log", " flags: STMT_END_F"),
        ("10.11.18-MariaDB-log", " flags: STMT_END_F"),
    ],
)
async def test_the_info_column_describes_statements_and_table_maps(version: str, flags: str) -> None:
    """The schema, unless it does not matter, and the number of a data definition; names; the text behind rows, and the
    flags of rows that the source's version shows.
    """
    log = MemoryLog()
    file = BinlogFile("binlog.000001", UUID_A, GtidSet(), version=version)
    inside = {"in_transaction": True}
    gtid = b"\x01" + UUID_A + (1).to_bytes(8, "little") + b"\x02" + bytes(16)
    file._add(GTID, gtid, gtid=(UUID_A, "", 1), **inside)
    variables = b"\x00" + bytes(4) + b"\x11" + (77).to_bytes(8, "little")
    head = bytes(8) + b"\x03" + bytes(2) + len(variables).to_bytes(2, "little")
    file._add(QUERY, head + variables + b"a`b\0CREATE TABLE t (a INT)", **inside)
    table = (9).to_bytes(6, "little") + b"\1\0" + b"\4shop\0" + b"\6orders\0" + b"\1\3\0\0"
    file._add(EventType.TABLE_MAP, table, **inside)
    file._add(EventType.ROWS_QUERY, b"\x08INSERT 1", **inside)
    for value in (0x13, 0):
        rows = (9).to_bytes(6, "little") + bytes((value,)) + bytes(3)
        file._add(EventType.UPDATE_ROWS, rows, **inside)
    file._add(XID, (1).to_bytes(8, "little"), ends=True, **inside)
    file.rotate("binlog.000002")
    log.append(file, [])
    shown = [row.info for row in await read_binlog_events(log.relay, file.name, 4, 3, 5)]

    assert shown == [
        "use `a``b`; CREATE TABLE t (a INT) /* xid=77 */",
        "table_id: 9 (shop.orders)",
        "# INSERT 1",
        f"table_id: 9{flags}",
        "table_id: 9",
    ]


async def test_show_binlog_events_distinguishes_unknown_file_bad_position_and_end_of_log() -> None:
    """An unknown file is told apart from a position inside an event, and from the end."""
    log = MemoryLog()
    assert await read_binlog_events(log.relay, "", 4, 0, 10) == []
    first, second = two_files()
    log.append(first, [5])
    log.append(second, [])

    assert await read_binlog_events(log.relay, "nosuch", 4, 0, 10) is None
    inside = first.events[3].start + 1
    with pytest.raises(MySQLError, match=f"at position {inside}: no event") as caught:
        await read_binlog_events(log.relay, first.name, inside, 0, 10)
    assert caught.value.code == 1220
    assert await read_binlog_events(log.relay, first.name, first.end, 0, 10) == []
    assert await read_binlog_events(log.relay, first.name, 1 << 70, 0, 10) == []


@given(st.lists(st.integers(0, 50), max_size=6), st.integers(0, 400))
def test_show_binlog_events_rounds_a_position_in_the_header_up_to_the_next_event(
    cuts: list[int], position: int
) -> None:
    """From anywhere up to the end of the first event behind what every file begins with, the next event is the first
    one shown; behind that a position must be an event's, as MySQL has it.
    """

    async def check() -> None:
        log = MemoryLog()
        first, second = two_files()
        log.append(first, cuts)
        log.append(second, cuts)
        starts = [event.start for event in first.events]
        if position <= starts[3] or position in starts:
            rows = await read_binlog_events(log.relay, first.name, position, 0, 1000)
            assert [row.position for row in rows] == [at for at in starts if at >= position]
        else:
            with pytest.raises(MySQLError, match="1220"):
                await read_binlog_events(log.relay, first.name, position, 0, 10)

    assert 200 < two_files()[0].events[3].start < 300
    trio.run(check)


def long_file(statements: list[bytes]) -> BinlogFile:
    file = BinlogFile("binlog.000001", UUID_A, GtidSet())
    for number, text in enumerate(statements, 1):
        gtid = b"\x01" + UUID_A + number.to_bytes(8, "little") + b"\x02" + bytes(16)
        file._add(GTID, gtid, gtid=(UUID_A, "", number), in_transaction=True)
        file._add(QUERY, bytes(14) + text, in_transaction=True, ends=True)
    file.rotate("binlog.000002")
    return file


@pytest.mark.parametrize(("offset", "limit"), [(0, None), (1, 256), (700, 300), (1000, 5000), (5000, None), (3, 0)])
async def test_pages_are_small_and_have_all_rows(offset: int, limit: int | None) -> None:
    log, file = MemoryLog(), long_file([b"DROP TABLE t"] * 600)
    log.append(file, [2, 702, 710])
    pages = await open_binlog_events(log.relay, file.name, 4, offset, limit)
    positions = []
    while page := await pages.next_page():
        assert len(page) <= PAGE_ROWS_MAX
        positions += [row.position for row in page]
    assert positions == [event.start for event in file.events][offset:][:limit]


async def test_statement_of_several_packets_is_whole_and_a_full_reply_says_what_it_cuts() -> None:
    text = "DROP TABLE " + "t" * (17 << 20)
    log, file = MemoryLog(), long_file([text.encode()] * 3)
    log.append(file, [4])
    infos = [row.info for row in await read_binlog_events(log.relay, file.name, 4, 0, 9) if row.event_type == "Query"]
    assert [info == text for info in infos] == [True, True, False]
    assert infos[2].endswith(f"more characters; list from position {file.events[-2].start} to see them]")


async def test_purge_during_a_listing_ends_it_with_an_error() -> None:
    log, file = MemoryLog(), long_file([b"DROP TABLE t%d -- " % number + b"x" * 600_000 for number in range(30)])
    log.append(file, list(range(0, 62, 2)))
    log.append(BinlogFile("binlog.000002", UUID_A, gtids("a:1-30")), [])
    pages = await open_binlog_events(log.relay, file.name, 4, 0, None)
    assert await pages.next_page()
    log.command(Command(purge=Purge(first_index=log.relay.state.files[1].first_index)))
    with pytest.raises(MySQLError, match="purged") as caught:
        await collect_event_rows(pages)
    assert caught.value.code == 1220


async def test_file_without_its_beginning_is_listed_with_a_warning_and_refuses_a_purged_position() -> None:
    log, file = MemoryLog(), long_file([b"DROP TABLE t"] * 3)
    packets = packets_of(file.events)
    log.session()
    log.batch(file, packets[:6])
    assert not (await open_binlog_events(log.relay, file.name, 4, 0, None)).warning
    log.command(
        Command(purge=Purge(first_index=log.relay.state.files[0].last_index + 1, description=file.events[0].data))
    )
    log.batch(file, packets[6:])
    pages = await open_binlog_events(log.relay, file.name, 4, 0, None)
    assert f"only from position {file.events[6].start} on" in pages.warning
    assert [row.position for row in await collect_event_rows(pages)] == [event.start for event in file.events[6:]]
    with pytest.raises(MySQLError, match="only from position"):
        await open_binlog_events(log.relay, file.name, file.events[4].start, 0, None)
