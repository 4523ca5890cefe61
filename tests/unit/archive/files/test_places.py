"""The archive of a relay without GTIDs keeps its changes of server and its gaps, and a restore repeats them."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from uuid import UUID

import pytest

from kingbus.archive.files.verify import find_catalogue_faults, list_accepted_gaps
from kingbus.archive.node.routes import describe_archived_file
from kingbus.base.pb.command_pb2 import Command, SourceChoice, SourceConfig, SourceRange, SourceSkip
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.ingest import BinlogStreamParser
from kingbus.recover.search.limits import SearchWarningCode
from kingbus.recover.search.question import SearchRequest, build_uncovered_range_warnings
from kingbus.recover.search.ranges import AcceptedGapError, BinlogChunk, read_table_transactions
from kingbus.recover.search.whole_log import open_log_with_archive
from kingbus.relay.log.check import verify_state_against_raft_log
from kingbus.relay.state.choice import copy_with_next_revision, update_source_for_new_config
from kingbus.relay.state.command import encode_command
from kingbus.relay.state.places import build_place, find_next_range, get_server_with_known_place
from kingbus.relay.state.relay_state import RelayState
from tests.support.archive.restore import Restored, planned
from tests.support.archive.stray_transactions import dumps_of
from tests.support.archived_node import ArchivedNode
from tests.support.events import SERVER_ID, BinlogFile, packets_of, query
from tests.support.relay_logs import UUID_A, UUID_B, session_command
from tests.support.relay_node import RelayNode, by_position

BLUE, GREEN = (str(UUID(bytes=each)) for each in (UUID_A, UUID_B))
NAMES = ["binlog.000001", "e2-binlog.000004", "e2-binlog.000007", "e4-binlog.000009", "e4-binlog.000010"]
BEFORE_GAP = ["t1_0", "t1_1", "t1_2", "t4_1", "t7_2"]


def tables_in(data: bytearray) -> list[str]:
    return re.findall(r"CREATE TABLE (\w+)", data.decode("latin-1"))


def file_of(number: int) -> BinlogFile:
    file = BinlogFile(name=f"binlog.{number:06}").begin()
    for at in range(3):
        file.transaction(b"", 0, [(EventType.QUERY, query(f"CREATE TABLE t{number}_{at} (a INT)".encode()))])
    return file


def start_of(file: BinlogFile, transaction: int) -> int:
    return next(each.start for each in file.events if each.transaction == transaction)


class Life:
    """A switch that takes an earlier change of green, a place that got no file, and a gap."""

    def __init__(self) -> None:
        self.node = RelayNode()
        self.archive = ArchivedNode(self.node, open_every=0)

    def go_on_at(self, *ranges: SourceRange, is_gap: bool = False) -> None:
        state = self.node.relay.state
        choice = copy_with_next_revision(state.choice or SourceChoice(address="db:3306", server_uuid=GREEN))
        choice.place.CopyFrom(build_place(state, GREEN, ranges, is_gap=is_gap))
        self.node.command(Command(source_choice=choice))

    def pull(self, file: BinlogFile, start: int = 4, end: int = 0) -> None:
        """Pull a range of a file in a session of its own, and skip what lies before it."""
        state = self.node.relay.state
        command = session_command(epoch=state.epoch or 1, uuid=UUID_B if state.choice else UUID_A)
        command.receiver_session.mode, command.receiver_session.source_address = "position", "db:3306"
        command.receiver_session.source_id = SERVER_ID + bool(state.choice)
        self.node.command(command)
        if start > 4:
            skip = SourceSkip(session=state.session, epoch=state.epoch, file_name=file.name)
            skip.start_position, skip.end_position = state.visible.position, start
            self.node.command(Command(source_skip=skip))
            self.node.command(command)
        point = replace(state.get_replication_resume_position(), gtid_mode=False, last_transaction=None)
        stream = BinlogStreamParser(replace(point, by_position=start > 4, dump_position=start if start > 4 else 0))
        events = list(file.sent_from(start))
        events = events[: len(events) - sum(each.start >= (end or file.position) for each in file.events)]
        for packet in packets_of(events):
            stream.receive(packet)
        for batch in stream.take(idle=True):
            self.node.commit(encode_command(Command(event_batch=batch.meta), batch.packets))

    def steps(self) -> Iterator[None]:
        blue, early, green, late = map(file_of, (1, 4, 7, 9))
        self.pull(blue)
        yield
        taken = [(4, start_of(early, 0)), (start_of(early, 1), start_of(early, 2))]
        header = 4, start_of(green, 0)
        self.go_on_at(
            *(SourceRange(file_name=early.name, start=start, end=end) for start, end in taken),
            SourceRange(file_name=green.name, start=4, end=header[1]),
            SourceRange(file_name=green.name, start=start_of(green, 2)),
        )
        for part in taken:
            self.pull(early, *part)
            yield
        self.pull(green, *header)
        yield
        self.pull(green, start_of(green, 2))
        yield
        for name in ("binlog.000008", late.name):
            self.go_on_at(SourceRange(file_name=name, start=4), is_gap=True)
        self.pull(late)
        yield
        self.pull(file_of(10))
        yield

    async def live(self, count: int = 99) -> Life:
        for _ in zip(range(count), self.steps(), strict=False):
            await self.archive.archiver.pieces.step()
            await self.archive.archive_all()
        return self

    @contextmanager
    def restored(self, path: Path, **asked: str) -> Iterator[Restored]:
        restored = Restored(path / "data", planned(self.archive.store, **asked), self.archive.store)
        try:
            assert list(verify_state_against_raft_log(restored.database, restored.log))
            yield restored
        finally:
            restored.close()


def describe_files(state: RelayState) -> list[object]:
    rising = state.monotonic_file_names.get_renumbered_name
    return [(f.served_name, rising(f), f.end_position, list(f.gaps), f.follows_gap) for f in state.files]


@pytest.mark.parametrize("count", range(1, 8))
async def test_restored_relay_has_the_same_files_and_pulls_the_same_range_next(count: int, tmp_path: Path) -> None:
    life = await Life().live(count)
    lost = life.node.relay.state
    with life.restored(tmp_path) as restored:
        state = restored.relay.state
        assert describe_files(state) == describe_files(lost)
        assert find_next_range(state) == find_next_range(lost)
        assert (state.epoch, get_server_with_known_place(state)) == (lost.epoch, get_server_with_known_place(lost))
        assert (state.place.first_epoch, state.place.left_at) == (lost.place.first_epoch, lost.place.left_at)
        if state.choice is not None:
            config = SourceConfig(addresses=["db:3306"])
            chosen = update_source_for_new_config(state.choice, GtidSet(), None, config, state.source)
            assert (chosen.server_uuid, chosen.place) == (GREEN, state.place)


@pytest.mark.parametrize("first", range(1, len(NAMES)))
async def test_restore_of_the_newest_files_keeps_their_names_and_gaps(first: int, tmp_path: Path) -> None:
    life = await Life().live()
    assert [row.served_name for row in life.node.relay.state.files] == NAMES
    with life.restored(tmp_path, first=NAMES[first]) as restored:
        assert describe_files(restored.relay.state) == describe_files(life.node.relay.state)[first:]


@pytest.mark.parametrize("last", NAMES[:3])
async def test_restore_that_ends_before_a_change_uses_no_epoch_again(last: str, tmp_path: Path) -> None:
    life = await Life().live()
    with life.restored(tmp_path, last=last) as restored:
        state = restored.relay.state
        assert (state.epoch, get_server_with_known_place(state)) == (4, "")


async def test_file_that_was_archived_without_its_ranges_leaves_the_place_unknown(tmp_path: Path) -> None:
    life = Life()
    life.archive = ArchivedNode(life.node)
    list(life.steps())
    for _ in NAMES[:2]:
        await life.archive.archiver.step()
    with life.restored(tmp_path) as restored:
        assert restored.relay.state.files[-1].served_name == NAMES[1]
        assert not get_server_with_known_place(restored.relay.state)


async def test_verification_finds_no_fault_at_a_switch_and_lists_the_gap() -> None:
    life = await Life().live()
    read = ArchivedNode(life.node, store=life.archive.store)
    await read.archiver.reload_catalogue()
    files = read.catalogue.files()
    assert not list(find_catalogue_faults(read.catalogue))
    assert list_accepted_gaps(files) == [(NAMES[3], "")]
    shown = [describe_archived_file(each, previous_gtids="", gtids="") for each in files]
    assert [each.name for each in shown if each.follows_gap] == [NAMES[3]]


@pytest.mark.parametrize("purged", [0, 2, 4])
async def test_searches_pass_a_switch_and_show_the_gap(purged: int) -> None:
    life = await Life().live()
    if purged:
        life.archive.purge(purged)
    log = await open_log_with_archive(life.node.relay, ArchivedNode(life.node, store=life.archive.store).archiver)
    warnings = await build_uncovered_range_warnings(log, SearchRequest({"table": "test.*"}, limit=9))
    assert f"before {NAMES[3]} is in an accepted gap" in warnings[SearchWarningCode.GAP]
    data = bytearray()

    async def take(chunk: BinlogChunk) -> None:
        data.extend(chunk.data)

    with pytest.raises(AcceptedGapError, match=NAMES[3]):
        await read_table_transactions(log, log.state.files[0], 4, [], take)
    assert tables_in(data) == BEFORE_GAP


@pytest.mark.parametrize("where", [1, 2, 3, 4, "restored"])
async def test_reader_passes_a_switch_and_stops_at_the_gap(where: int | str, tmp_path: Path) -> None:
    life = await Life().live()
    with life.restored(tmp_path) as restored:
        dump = dumps_of(restored)
        if isinstance(where, int):
            life.archive.purge(where)
            dump = ArchivedNode(life.node, store=life.archive.store).dump
        before, after = await dump(by_position(NAMES[0])), await dump(by_position(NAMES[3]))
    assert tables_in(before.raw) == BEFORE_GAP
    assert before.refusal is not None and NAMES[3] in before.refusal.message
    assert after.finished and len(tables_in(after.raw)) == 6
