"""Which first maps of a new source stop the readers, and where."""

import pytest
import trio

from kingbus.base.pb.command_pb2 import Command, ReaderStop, ReceiverSession, SourceChoice
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.ingest import BinlogStreamParser
from kingbus.relay.source.stream.column_watch import ColumnWatch
from kingbus.relay.state.command import encode_command
from kingbus.relay.state.reader_stops import READER_STOPS_MAX, accept_other_columns, add_reader_stops
from tests.support.events import BinlogFile, packets_of, query
from tests.support.solo_node import SoloNode

INT, BIGINT = 3, 8
BEGIN, XID = (EventType.QUERY, query(b"BEGIN")), (EventType.XID, bytes(8))


def write(table: str, kind: int, size: int = 20) -> list[tuple[EventType, bytes]]:
    body = bytes((kind, ord(table), 0, 0, 0, 0, 1, 0)) + b"\4test\0\1" + table.encode() + bytes((0, 1, kind, 0, 0))
    return [BEGIN, (EventType.TABLE_MAP, body), (EventType.WRITE_ROWS, bytes(size)), XID]


def run(statement: str) -> list[tuple[EventType, bytes]]:
    return [(EventType.QUERY, query(statement.encode()))]


class Relay:
    def __init__(self) -> None:
        self.node, self.choice, self.epoch = SoloNode().lead(), SourceChoice(), 0

    async def pull(self, transactions, *, is_read: bool = True) -> list[int]:
        """Pull from a further server, and return where its transactions begin."""
        self.epoch += 1
        state, file, starts = self.node.state, BinlogFile(f"bin.00000{self.epoch}").begin(), []
        state.choice = None
        session = ReceiverSession(epoch=self.epoch, source_uuid=f"u{self.epoch}", term=1, member_id=1)
        self.node.held.command(Command(receiver_session=session))
        state.choice = self.choice
        for number, parts in enumerate(transactions, 1):
            starts.append(file.position)
            file.transaction(bytes([self.epoch]) * 16, number, parts)
        watch = ColumnWatch(self.node.relay, self._update, semi_sync=True)
        if is_read:
            await watch.run()
        stream = BinlogStreamParser(state.get_replication_resume_position())
        stream.receive(b"".join(packets_of(file.sent_from(4))))
        for batch in stream.take(idle=True):
            if watch.note(batch):
                await watch.settle(batch)
            self.node.propose_on_fast_path(encode_command(Command(event_batch=batch.meta), batch.packets), None)
            self.node.commit()
        assert state.visible.position == file.position
        return starts

    async def _update(self, change) -> None:
        change(self.choice)

    @property
    def stops(self) -> list[tuple[str, int]]:
        return [(each.table, each.position) for each in self.choice.reader_stops]


@pytest.mark.parametrize("size", [20, 20_000])
async def test_only_the_first_map_with_other_columns_stops_readers(size: int) -> None:
    relay = Relay()
    await relay.pull([write("a", INT, size), write("b", INT), write("c", INT), write("c", BIGINT)])
    starts = await relay.pull([write(table, BIGINT, size) for table in "cdaab"])
    assert relay.stops == [("a", starts[2]), ("b", starts[4])]


@pytest.mark.parametrize("is_at_old_source", [True, False])
@pytest.mark.parametrize(
    ("statement", "is_stopped"),
    [
        ("ALTER TABLE a MODIFY id BIGINT", False),
        ("RENAME TABLE a TO old, new TO a", False),
        ("CREATE TABLE IF NOT EXISTS a (id BIGINT)", False),
        ("ALTER TABLE a ADD INDEX (id)", True),
        ("ALTER TABLE b MODIFY id BIGINT", True),
    ],
)
async def test_a_statement_between_the_maps_can_explain_them(
    statement: str, is_stopped: bool, is_at_old_source: bool
) -> None:
    relay = Relay()
    await relay.pull([write("a", INT), *[run(statement)] * is_at_old_source])
    await relay.pull([*[run(statement)] * (not is_at_old_source), write("a", BIGINT)])
    assert bool(relay.stops) == is_stopped


async def test_a_statement_before_the_older_map_explains_nothing() -> None:
    relay = Relay()
    await relay.pull([run("ALTER TABLE a MODIFY id INT"), write("a", INT)])
    await relay.pull([write("b", INT)])
    starts = await relay.pull([write("a", BIGINT)])
    assert relay.stops == [("a", starts[0])]


async def test_columns_that_an_operator_has_accepted_stop_nobody_at_later_sources_either() -> None:
    relay = Relay()
    await relay.pull([write("a", INT), write("b", INT)])
    accept_other_columns(relay.choice, ["test.a"], 2)
    await relay.pull([write("c", INT)])
    starts = await relay.pull([write("a", BIGINT), write("b", BIGINT)])
    assert relay.stops == [("b", starts[1])]


async def test_commits_go_on_while_the_search_for_earlier_maps_hangs(autojump_clock) -> None:
    relay = Relay()
    await relay.pull([write("a", INT)])
    with trio.fail_after(1):
        await relay.pull([write("a", INT)], is_read=False)
    assert not relay.stops


async def test_a_stop_without_a_place_gets_that_of_the_next_transaction() -> None:
    relay = Relay()
    await relay.pull([write("a", INT)])
    add_reader_stops(relay.choice, [ReaderStop(reason="unread")])
    starts = await relay.pull([write("a", INT), write("a", INT)])
    assert relay.stops == [("", starts[0])]


def test_the_last_possible_stop_holds_every_reader() -> None:
    choice = SourceChoice()
    add_reader_stops(choice, (ReaderStop(table="t", position=each // 2) for each in range(4 * READER_STOPS_MAX)))
    assert [each.table for each in choice.reader_stops] == ["t"] * (READER_STOPS_MAX - 1) + [""]
