"""A non-blocking dump that begins in a closed file gets all of it, or an error."""

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio

from kingbus.base.errors import KingbusError
from kingbus.relay.replicas.dump.closed_files import NewestSourceFile, SourceFile
from kingbus.relay.replicas.dump.request import DumpRequest
from tests.support.relay_logs import UUID_A, UUID_B, BinlogFile, gtids, packets_of
from tests.support.relay_node import RelayNode, Replica, by_gtid, by_position

PATIENCE = 7.0
FIRST, SECOND = "binlog.000001", "binlog.000002"
DOWNLOAD = by_position(FIRST)
SCRIPT = by_position(FIRST, server_id=7)
POLL = by_gtid("a:1", server_id=7)


class Scene:
    """A node that has the first transaction of a file. It stands in for the leader too."""

    def __init__(self, *, newest: str = FIRST) -> None:
        self.node, self.file = RelayNode(), BinlogFile(FIRST, UUID_A, gtids(""))
        self.file.transaction(1)
        self.node.hold(self.file)
        self.held = len(self.file.events)
        for number in (2, 3):
            self.file.transaction(number)
        self.file.rotate(SECOND)
        self.at_source, self.source_queries = SourceFile(1, newest), 0
        self.newest = NewestSourceFile(self._exchange)
        self.has_leader, self.applied_at = True, 0.0

    async def _exchange(self, known: SourceFile, asks_source: bool) -> SourceFile:
        self.source_queries += asks_source
        return self.at_source if asks_source else known

    async def read_index(self) -> int:
        if not self.has_leader:
            raise KingbusError("no leader")
        return 0

    async def wait_until_index_applied(self, _index: int) -> None:
        await trio.sleep_until(self.applied_at)

    def list_second_file(self) -> None:
        self.newest.note_shown(self.node.relay.state, SourceFile(1, SECOND))

    async def receive_rest_slowly(self) -> None:
        """A transaction takes longer than the dump's patience, but each of its events comes in time."""
        for packet in packets_of(self.file.events)[self.held :]:
            await trio.sleep(PATIENCE / 2)
            self.node.batch(self.file, [packet])
        self.node.hold(BinlogFile(SECOND, UUID_A, gtids("a:1-3")))

    @asynccontextmanager
    async def dumping(self, request: DumpRequest) -> AsyncIterator[Replica]:
        options = {"catch_up": self, "catch_up_seconds_max": PATIENCE, "newest_file": self.newest}
        async with self.node.dumping(request, **options) as replica:
            yield replica
            await trio.sleep(3 * PATIENCE)


def outcome(replica: Replica) -> int | str:
    return replica.refusal.code if replica.refusal else "eof" if replica.finished else "waits"


@pytest.mark.parametrize(
    ("closed_by", "request_"), [("source", DOWNLOAD), ("list", SCRIPT), ("leader", DOWNLOAD), ("leader", SCRIPT)]
)
async def test_a_closed_file_arrives_whole_while_the_relay_makes_progress(
    closed_by: str, request_: DumpRequest, autojump_clock: object
) -> None:
    scene = Scene(newest=SECOND if closed_by == "source" else FIRST)
    if closed_by == "list":
        scene.list_second_file()
    elif closed_by == "leader":
        scene.applied_at = trio.current_time() + (len(scene.file.events) - scene.held + 1) * PATIENCE / 2
    async with scene.dumping(request_) as replica:
        await scene.receive_rest_slowly()
    assert outcome(replica) == "eof"
    assert all(event.data in replica.stored for event in scene.file.events[scene.held :])


@pytest.mark.parametrize(
    ("fault", "expected"),
    [
        ("none", ["eof", "eof", "eof"]),
        ("listed, and the relay stalls", [1105, 1105, "eof"]),
        ("the member stalls", [1105, 1105, "eof"]),
        ("no leader", [1105, "eof", "eof"]),
    ],
)
async def test_a_dump_that_may_be_short_fails_unless_its_client_polls(
    fault: str, expected: list[int | str], autojump_clock: object
) -> None:
    scene, found = Scene(), []
    scene.has_leader = fault != "no leader"
    scene.applied_at = math.inf if fault == "the member stalls" else 0
    if fault.startswith("listed"):
        scene.list_second_file()
    for request in (DOWNLOAD, SCRIPT, POLL):
        async with scene.dumping(request) as replica:
            pass
        found.append(outcome(replica))
    assert found == expected


async def test_polls_cost_the_source_nothing(autojump_clock: object) -> None:
    scene = Scene()
    for request in (SCRIPT, POLL, DOWNLOAD):
        async with scene.dumping(request):
            pass
        assert scene.source_queries == (request is DOWNLOAD)


async def test_a_download_fails_if_the_source_is_replaced_before_the_end_of_the_file(autojump_clock: object) -> None:
    scene = Scene(newest=SECOND)
    async with scene.dumping(DOWNLOAD) as replica:
        await trio.sleep(1)
        scene.node.session(epoch=2, uuid=UUID_B)
        scene.node.hold(BinlogFile("new.000001", UUID_B, gtids("a:1")))
    assert outcome(replica) == 1236


async def test_an_empty_relay_does_not_serve_a_named_file_as_empty(autojump_clock: object) -> None:
    scene = Scene()
    scene.node = RelayNode()
    async with scene.dumping(DOWNLOAD) as replica:
        pass
    assert outcome(replica) == 1105


async def test_a_download_of_all_files_does_not_end_in_a_later_closed_one(autojump_clock: object) -> None:
    scene = Scene(newest="binlog.000003")
    await scene.receive_rest_slowly()
    async with scene.dumping(DOWNLOAD) as replica:
        pass
    assert outcome(replica) == 1105 and SECOND in replica.refusal.message
