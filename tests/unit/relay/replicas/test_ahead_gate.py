"""Readers that return after they were refused for being ahead."""

from collections.abc import Callable
from dataclasses import replace
from uuid import UUID

import pytest
import trio

from kingbus.admin.api.errors import UnavailableError
from kingbus.admin.channels.ahead_readers import (
    AheadReaderOperations,
    LeaderAheadReaders,
    RecordAheadReader,
    ReleaseAheadReader,
)
from kingbus.base.pb.command_pb2 import AheadReader, Command, SourceChoice
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.replicas.dump.ahead_gate import AheadReaderGate
from kingbus.relay.replicas.dump.request import DumpRequest
from kingbus.relay.replicas.dump.source_reports import SourceReportCache, SourceStateReport
from kingbus.relay.state import ahead_readers, suspects
from kingbus.relay.state.choice import copy_with_next_revision
from tests.support.relay_logs import UUID_A, BinlogFile, Cutter, gtids, session_command
from tests.support.relay_node import RelayNode, by_gtid, by_position

NOW = 2000
IDENTITY = "00000000-0000-1000-8000-000000000002"
SERVER = {"is_server": True, "server_id": 22, "replica_uuid": IDENTITY}
CONNECTOR = {"server_id": 22}
LACKS_THEM = SourceStateReport(gtids_still_to_receive=GtidSet(), clock=NOW, is_receiving=True, quiet_seconds=0)
SILENT = SourceStateReport(clock=NOW)


class Scene:
    """A relay with `a:1-2`. It stands in for Raft, and for the leader's report on the source."""

    def __init__(self, told: SourceStateReport = LACKS_THEM) -> None:
        self.told = told
        self.node, file = RelayNode(), BinlogFile("binlog.000001", UUID_A, gtids(""))
        for number in (1, 2):
            file.transaction(number)
        self.node.hold(file)
        choice = SourceChoice(number=1, address="db1:3306", server_uuid=str(UUID(bytes=UUID_A)))
        self.node.command(Command(source_choice=choice))
        self.leader = AheadReaderOperations(relay=self.node.relay, records=self, is_leader=lambda: True)
        self.gate = AheadReaderGate(self.node.relay, self)

    @property
    def choice(self) -> SourceChoice:
        return self.node.relay.state.choice

    async def update_source_choice(self, change: Callable[[SourceChoice], None]) -> None:
        change(choice := copy_with_next_revision(self.choice))
        self.node.command(Command(source_choice=choice))

    async def record(self, refusal: AheadReader) -> None:
        await self.leader.record(RecordAheadReader(record=refusal.SerializeToString().hex()))

    async def release(self, name: str, *, is_doubtful: bool) -> None:
        await self.leader.release(ReleaseAheadReader(name=name, is_doubtful=is_doubtful))

    async def catch_up(self) -> None:
        await trio.lowlevel.checkpoint()

    async def read_index(self) -> int:
        return 0

    async def wait_until_index_applied(self, _index: int) -> None:
        await trio.sleep(0.01)

    async def _ask(self) -> SourceStateReport:
        return self.told

    async def connect(self, request: DumpRequest) -> int | None:
        """Return the code of the error, if the reader gets one."""
        reports = SourceReportCache(self._ask)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(reports.run)
            replica = await self.node.dump(request, catch_up=self, reports=reports, gate=self.gate)
            nursery.cancel_scope.cancel()
        return replica.refusal.code if replica.refusal else None

    def receive(self, file: BinlogFile, *, epoch: int = 1) -> None:
        command = session_command(epoch=epoch)
        command.receiver_session.source_address = self.choice.address
        self.node.command(command)
        self.node.cutter = Cutter(session=len(self.node.log.entries), epoch=epoch)
        self.node.hold(file)


def second_file(written: int, *, created: int = NOW - 5, last: int = 5) -> BinlogFile:
    file = BinlogFile("binlog.000002", UUID_A, gtids("a:1-2"), created=created)
    file.time = written - 1
    for number in range(3, last + 1):
        file.transaction(number)
    return file


def ahead(kind: str, who: dict[str, object]) -> DumpRequest:
    return (
        by_gtid("a:1-4", **who) if kind == "gtid" else by_position("binlog.000002", second_file(0, last=4).end, **who)
    )


@pytest.mark.parametrize("who", [SERVER, CONNECTOR])
@pytest.mark.parametrize("kind", ["gtid", "position"])
@pytest.mark.parametrize(("told", "first_code"), [(LACKS_THEM, 1236), (SILENT, 1105)])
@pytest.mark.parametrize(("written", "code"), [(NOW + 5, 1236), (NOW - 60, None)])
async def test_a_returning_reader_is_served_only_if_its_own_transactions_have_arrived(
    who: dict[str, object],
    kind: str,
    told: SourceStateReport,
    first_code: int,
    written: int,
    code: int | None,
    autojump_clock: object,
) -> None:
    scene, request = Scene(told), ahead(kind, who)
    assert await scene.connect(request) == first_code
    scene.receive(second_file(written))
    assert await scene.connect(request) == code
    await scene.leader.review()
    assert [each.is_diverged for each in scene.choice.ahead] == ([True] if code else [])
    assert await scene.connect(request) == code
    assert bool(suspects.describe_data_loss_risk(scene.choice, IDENTITY)) == (who is SERVER and bool(code))
    # A connector may draw a new server id at each start. A server with another identity is another server.
    assert await scene.connect(replace(request, server_id=23, replica_uuid="")) == (code if who is CONNECTOR else None)


@pytest.mark.parametrize("kind", ["gtid", "position"])
async def test_a_connector_with_random_server_ids_has_one_record_that_stops_no_other_offset(
    kind: str, autojump_clock: object
) -> None:
    scene = Scene()
    for number in range(3):
        assert await scene.connect(ahead(kind, {"server_id": (1 << 31) + number})) == 1236
    assert len(scene.choice.ahead) == 1
    scene.receive(file := second_file(NOW + 5))

    assert await scene.connect(ahead(kind, CONNECTOR)) == 1236
    for other in (
        by_gtid("a:1-3", **CONNECTOR),
        by_gtid("a:1-5", **CONNECTOR),
        by_position(file.name, file.end, **CONNECTOR),
    ):
        assert await scene.connect(other) is None
    assert await scene.leader.forget_connector(f"server id {1 << 31}")
    assert await scene.connect(ahead(kind, CONNECTOR)) is None


async def test_a_statement_that_began_between_the_crash_and_the_refusal_is_no_lost_one(autojump_clock: object) -> None:
    scene, request = Scene(), ahead("gtid", SERVER)
    await scene.connect(request)
    scene.receive(second_file(NOW - 30, created=NOW - 40))
    assert await scene.connect(request) == 1236


async def test_a_replica_goes_on_after_a_switch_to_a_source_that_has_its_transactions(autojump_clock: object) -> None:
    scene, request = Scene(), ahead("gtid", SERVER)
    await scene.connect(request)
    assert not suspects.describe_data_loss_risk(scene.choice, IDENTITY), "promoting it would save the transactions"
    scene.receive(second_file(NOW - 30, created=NOW - 40), epoch=2)
    assert await scene.connect(request) is None


async def test_a_replica_goes_on_after_empty_transactions_were_committed_for_it(autojump_clock: object) -> None:
    scene, request = Scene(), by_gtid("a:1-3", **SERVER)
    await scene.connect(request)
    file = second_file(NOW + 60, last=2)
    file.transaction_of(3, [(EventType.QUERY, b"BEGIN"), (EventType.QUERY, b"COMMIT")])
    file.transaction(4)
    scene.receive(file)
    assert await scene.connect(request) is None


@pytest.mark.parametrize(
    ("kind", "back", "code", "is_suspect"),
    [
        ("gtid", by_gtid("a:1-5", **SERVER), None, False),
        ("gtid", by_gtid("a:1-2", **SERVER), None, False),
        ("gtid", by_gtid("a:1-3", **SERVER), None, True),
        ("gtid", by_gtid("a:1-4,b:1", **SERVER), 1236, True),
        ("gtid", by_position("binlog.000001", **SERVER), None, True),
        ("position", by_position("binlog.000001", **SERVER), None, False),
    ],
    ids=["new copy", "old backup", "some of the GTIDs", "own write", "by position", "corrected"],
)
async def test_another_offset_ends_the_refusal_but_not_every_doubt(
    kind: str, back: DumpRequest, code: int | None, is_suspect: bool, autojump_clock: object
) -> None:
    scene = Scene()
    await scene.connect(ahead(kind, SERVER))
    scene.receive(second_file(NOW + 5))
    await scene.leader.review()
    assert await scene.connect(back) == code
    assert bool(suspects.describe_data_loss_risk(scene.choice, IDENTITY)) == is_suspect


async def test_another_connector_with_the_same_server_id_does_not_end_the_refusal(autojump_clock: object) -> None:
    scene, request = Scene(), ahead("gtid", CONNECTOR)
    await scene.connect(request)
    scene.receive(second_file(NOW + 5))
    await scene.leader.review()

    assert await scene.connect(by_gtid("a:1", **CONNECTOR)) is None
    assert await scene.connect(request) == 1236


async def test_position_in_a_later_sources_file_of_the_same_name_marks_no_server(autojump_clock: object) -> None:
    scene, later = Scene(), BinlogFile("binlog.000001", UUID_A, gtids("a:1-2"))
    for number in range(3, 9):
        later.transaction(number)
    scene.receive(later, epoch=2)

    assert await scene.connect(by_position(later.name, later.end, **SERVER)) == 1236
    assert not scene.choice.ahead


@pytest.mark.parametrize("who", [SERVER, CONNECTOR])
async def test_the_command_in_the_error_ends_the_refusal(who: dict[str, object], autojump_clock: object) -> None:
    scene, request = Scene(), ahead("gtid", who)
    await scene.connect(request)
    scene.receive(second_file(NOW + 5))
    await scene.leader.review()
    assert not await scene.leader.forget_connector(IDENTITY)
    if who is SERVER:
        await scene.update_source_choice(lambda choice: suspects.clear_suspect_mark(choice, IDENTITY))
    else:
        assert await scene.leader.forget_connector("server id 22 of cdc")
    assert await scene.connect(request) is None


async def test_a_replica_tries_again_until_its_refusal_is_recorded(autojump_clock: object) -> None:
    async def forward(*_: object) -> None:
        raise UnavailableError("no leader")

    scene = Scene()
    scene.gate = AheadReaderGate(scene.node.relay, LeaderAheadReaders(forward, scene.catch_up, ""))
    assert await scene.connect(ahead("gtid", SERVER)) == 1105


async def test_retries_write_nothing_more(autojump_clock: object) -> None:
    scene = Scene(SILENT)
    for _ in range(3):
        await scene.connect(ahead("gtid", SERVER))
    assert scene.choice.number == 2


def test_a_mariadb_replica_counts_as_passed_once_its_server_has_written_a_higher_number() -> None:
    record = AheadReader(lacking=GtidSet.parse("0-1-6").encode())
    assert ahead_readers.is_still_ahead(record, GtidSet.parse("0-2-9"))
    assert not ahead_readers.is_still_ahead(record, GtidSet.parse("0-1-9"))


def test_a_full_list_keeps_the_diverged_readers() -> None:
    choice = SourceChoice(ahead=[AheadReader(name=str(at)) for at in range(ahead_readers.AHEAD_READERS_MAX)])
    choice.ahead[0].is_diverged = True
    ahead_readers.record_ahead_reader(choice, AheadReader(name="new"))
    assert [each.name for each in (*choice.ahead[:2], choice.ahead[-1])] == ["0", "2", "new"]
