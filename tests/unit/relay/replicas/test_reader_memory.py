"""What libraries are sent that remember table numbers, or whether events have checksums."""

from collections.abc import Callable
from typing import Any

import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st

from kingbus.base.crc import crc32
from kingbus.mysql.binlog.checksum import has_valid_crc
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import table_id
from kingbus.mysql.protocol.programs import ClientProgram, classify_program
from kingbus.relay.replicas.dump.reader_memory import table_number_mask
from kingbus.relay.replicas.dump.shared_sender import CaughtUpReplicaSender
from tests.support.relay_logs import PACKET_MAX, ROTATE, ROWS, UUID_A, XID, BinlogFile, gtids, packets_of
from tests.support.relay_node import RelayNode, Replica, by_gtid, by_position
from tests.support.replicas.together import Together

PYTHON, ZONGJI = ClientProgram.PYMYSQL, ClientProgram.NODE_MYSQL2
TABLE = 90


def binlog(number: int, *, size: int = 10, **more: Any) -> BinlogFile:
    """A file that a running server began, with one transaction on the table `TABLE`."""
    previous = gtids(f"a:1-{number - 1}" if number > 1 else "")
    file = BinlogFile(f"binlog.{number:06}", UUID_A, previous, **{"created": 0, **more})
    write(file, number, size)
    return file


def write(file: BinlogFile, number: int, size: int = 10) -> None:
    table = TABLE.to_bytes(6, "little")
    file.transaction_of(number, [(EventType.TABLE_MAP, table + bytes(9)), (ROWS, table + bytes(size)), (XID, bytes(8))])


def made_rotates_have_time(replica: Replica) -> list[bool]:
    return [event[:4] != bytes(4) for event in replica.events if event[4] == ROTATE and event[17] & 0x20]


def table_numbers(replica: Replica) -> list[int]:
    return [table_id(event) for event in replica.events if event[4] in {EventType.TABLE_MAP, ROWS}]


def log_with_change(end: Callable[[BinlogFile], None], *, epoch: int = 1, **second: Any) -> RelayNode:
    """Three files. The first has this `end`, and the second rotates to the third."""
    node, files = RelayNode(), [binlog(1), binlog(2, **second), binlog(3, server_id=second.get("server_id", 11))]
    end(files[0])
    files[1].rotate(files[2].name)
    node.hold(files[0])
    node.session(epoch=epoch)
    node.hold(*files[1:])
    return node


def rotate(file: BinlogFile) -> None:
    file.rotate("binlog.000002")


CHANGES: dict[str, Callable[[], RelayNode]] = {
    "shutdown": lambda: log_with_change(BinlogFile.stop, created=2000),
    "crash or switch": lambda: log_with_change(lambda _: None),
    "restart after a rotation": lambda: log_with_change(rotate, created=2000),
    "switch after a rotation": lambda: log_with_change(rotate, epoch=2),
    "switch behind a relay": lambda: log_with_change(rotate, server_id=12),
    "skipped file": lambda: log_with_change(lambda file: file.rotate("other.000002")),
}


@pytest.mark.parametrize("ask", [by_position, by_gtid])
@pytest.mark.parametrize("change", CHANGES)
async def test_each_library_loses_its_table_numbers_at_a_change_of_server(change: str, ask: Any) -> None:
    node = CHANGES[change]()

    python, zongji = [await node.dump(ask(program=program)) for program in (PYTHON, ZONGJI)]

    assert made_rotates_have_time(python) == [False, True, False]
    assert table_numbers(python) == [TABLE] * 6
    assert table_numbers(zongji) == [TABLE] * 2 + [TABLE ^ table_number_mask(2)] * 4
    assert all(has_valid_crc(event) for event in python.events + zongji.events)


@pytest.mark.parametrize("program", sorted(set(ClientProgram) - {PYTHON, ZONGJI}, key=str))
async def test_other_programs_get_the_stored_events_across_a_change(program: ClientProgram) -> None:
    replica = await log_with_change(BinlogFile.stop, crc=False).dump(by_position(program=program))
    assert not any(made_rotates_have_time(replica))
    assert table_numbers(replica) == [TABLE] * 6
    assert binlog(2, crc=False).bytes() in b"".join(replica.stored)


@pytest.mark.parametrize("program", [PYTHON, ZONGJI])
async def test_a_plain_rotation_changes_nothing(program: ClientProgram) -> None:
    node = log_with_change(rotate)
    assert (await node.dump(by_position(program=program))).raw == (await node.dump(by_position())).raw


async def test_python_library_forgets_its_tables_when_it_starts_over_in_an_older_file() -> None:
    """By position it may have reconnected inside a transaction, whose tables it still needs."""
    node = log_with_change(BinlogFile.stop)
    for request, forgets in [(by_gtid, True), (by_position, False)]:
        replica = await node.dump(request(program=PYTHON, mariadb_capability=4))
        assert made_rotates_have_time(replica)[0] == forgets


@given(st.integers(1, 1 << 20), st.integers(1, 0xFFFE), st.binary(min_size=6, max_size=60))
def test_masks_keep_checksums_and_give_each_run_its_own_numbers(ordinal: int, later: int, body: bytes) -> None:
    mask = table_number_mask(ordinal)
    masked = (int.from_bytes(body[:6], "little") ^ mask).to_bytes(6, "little") + body[6:]
    assert crc32(b"header" + masked) == crc32(b"header" + body)
    assert 0 != mask >> 32 != table_number_mask(ordinal + later) >> 32


@pytest.mark.parametrize("program", [PYTHON, ZONGJI])
@pytest.mark.parametrize("size", [10, 1 << 20, *range(PACKET_MAX - 31, PACKET_MAX - 24)])
async def test_library_that_was_told_of_checksums_gets_them_in_every_file(program: ClientProgram, size: int) -> None:
    """Around 16 MiB, four bytes more are a packet more."""
    node, files = RelayNode(), [binlog(1), binlog(2, crc=False, size=size), binlog(3)]
    node.hold(*files, size=2)

    replica = await node.dump(by_position(program=program))

    assert all(has_valid_crc(event) and len(event) == int.from_bytes(event[9:13], "little") for event in replica.events)
    stored = [event for file in files for event in file.events]
    assert [event[13:17] for event in replica.stored] == [event.data[13:17] for event in stored]
    assert replica.stored[-8][25:-4] == bytes(size)
    assert table_numbers(replica)[2:4] == [TABLE ^ (program is ZONGJI) * table_number_mask(2)] * 2


async def test_events_are_also_converted_at_the_end_of_the_log() -> None:
    node, file = RelayNode(in_memory=10), binlog(1, crc=False)
    node.hold(file)
    replica = Together(by_position(file.name, file.end, program=PYTHON, non_blocking=False))
    sender = CaughtUpReplicaSender(node.relay)
    async with trio.open_nursery() as nursery:
        await nursery.start(sender.run)
        nursery.start_soon(lambda: replica.attach(node, sender=sender))
        await trio.testing.wait_all_tasks_blocked()
        write(file, 2)
        node.batch(file, packets_of(file.events[-4:]))
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert table_numbers(replica) == [TABLE] * 2
    assert all(has_valid_crc(event) for event in replica.events)


async def test_reader_that_was_told_of_no_checksums_is_made_to_reconnect_when_they_begin() -> None:
    """If it still announces no support then, it gets the server's refusal."""
    node = RelayNode()
    node.hold(binlog(1, crc=False))
    async with node.dumping(by_position(checksum=None, non_blocking=False)) as replica:
        node.hold(binlog(2))
        await trio.testing.wait_all_tasks_blocked()
    again = await node.dump(by_position(checksum=None))
    assert replica.refusal is not None and again.refusal is not None
    assert (replica.refusal.code, again.refusal.code) == (2013, 1236)


def test_libraries_are_recognized_by_their_drivers() -> None:
    assert classify_program({"_client_name": "pymysql", "program_name": "orders"}) is PYTHON
    assert classify_program({"_client_name": "Node-MySQL-2"}) is ZONGJI
    assert classify_program({"_client_name": "pymysql", "program_name": "kingbus"}) is ClientProgram.KINGBUS
