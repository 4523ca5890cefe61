"""The list of files is what it always was, whoever made which part of it when."""

import pytest

from kingbus.admin.files import binlog_files
from kingbus.admin.files.binlog_files import BinlogFileLister
from kingbus.archive.node.routes import ArchivedFileLister
from kingbus.base.pb.command_pb2 import Command, Purge
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.state import packed_sets
from kingbus.relay.state.relay_state import RelayState
from tests.support.admin.fakes import FakeArchive, FakeArchivedFile
from tests.support.relay_logs import (
    UUID_A,
    UUID_B,
    BinlogFile,
    Cutter,
    batch_command,
    gtids,
    packets_of,
    session_command,
)


def state_with(count: int) -> RelayState:
    """So many files with a transaction each."""
    state = RelayState()
    state.apply(1, session_command())
    cutter = Cutter(session=1, epoch=state.epoch)
    for number in range(1, count + 1):
        file = BinlogFile(f"binlog.{number:06d}", UUID_A, state.executed.copy())
        file.transaction(number)
        meta, raw = cutter.cut(file, packets_of(file.events))
        assert state.apply(state.index + 1, batch_command(meta), packet_bytes=len(raw)).is_accepted
    return state


async def listed(lists: BinlogFileLister, state: RelayState, *, with_sets: bool = True) -> list[str | None]:
    pieces = [each async for each in lists.list_local_files(state, None, gtids=with_sets)]
    assert all(pieces)
    return [file.previous_gtids for piece in pieces for file in piece]


@pytest.mark.parametrize("at_once", [1, 2, 100])
async def test_each_file_lists_its_previous_gtids(at_once: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(binlog_files, "FILES_AT_ONCE", at_once)
    state, lists = state_with(5), BinlogFileLister()
    wanted = ["", *(str(gtids(f"a:1-{number}")) for number in range(1, 5))]
    assert await listed(lists, state) == wanted
    assert await listed(lists, state) == wanted
    assert await listed(lists, state, with_sets=False) == [None] * 5

    purge = Purge(first_index=state.file(3).first_index)
    assert state.apply(state.index + 1, Command(purge=purge)).is_accepted
    assert await listed(lists, state) == wanted[2:]


async def test_file_of_a_new_source_lists_its_name_there_and_the_former_sources_files_are_marked() -> None:
    state = state_with(2)

    async def list_names() -> list[tuple[object, ...]]:
        files = [file async for piece in BinlogFileLister().list_local_files(state, None) for file in piece]
        return [(each.name, each.connector_name, each.source_name, each.is_of_current_source) for each in files]

    assert await list_names() == [(name, name, name, True) for name in ("binlog.000001", "binlog.000002")]
    former = [(name, name, name, False) for name in ("binlog.000001", "binlog.000002")]
    assert state.apply(state.index + 1, session_command(epoch=2, uuid=UUID_B)).is_accepted
    assert await list_names() == former

    file = BinlogFile("binlog.000001", UUID_B, state.executed.copy())
    file.transaction(1)
    meta, raw = Cutter(session=state.index, epoch=2).cut(file, packets_of(file.events))
    assert state.apply(state.index + 1, batch_command(meta), packet_bytes=len(raw)).is_accepted
    assert await list_names() == [*former, ("e2-binlog.000001", "binlog.102000001", "binlog.000001", True)]


async def test_file_list_decodes_gtids_of_closed_binlogs_only_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the open one is decoded for the second list."""
    state, lists = state_with(5), BinlogFileLister()
    await listed(lists, state)
    decoded = []

    class Counted(GtidSet):
        @classmethod
        def decode(cls, data: bytes | bytearray | memoryview) -> GtidSet:
            decoded.append(data)
            return GtidSet.decode(data)

    monkeypatch.setattr(binlog_files, "GtidSet", Counted)
    await listed(lists, state)
    assert len(decoded) == 1


async def test_cached_gtid_strings_are_evicted_when_their_archived_binlog_is_deleted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise a node would keep those of every file that the archive ever had."""
    made = []

    class Counted(GtidSet):
        def copy(self) -> GtidSet:
            made.append(self)
            return GtidSet()

    archive, lists = FakeArchive(), ArchivedFileLister()
    held = [FakeArchivedFile(gtids_before=Counted())]
    for files in (held, held, [], held):
        monkeypatch.setattr(archive, "files", lambda files=files: files)
        assert len([each async for each in lists.list_archived_files(archive)]) == len(files)
    assert len(made) == 2


async def test_files_purged_during_a_listing_are_omitted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(binlog_files, "FILES_AT_ONCE", 1)
    monkeypatch.setattr(packed_sets, "PACKED_FROM_BYTES", 0)  # as if the sets were large
    state, lists = state_with(5), BinlogFileLister()
    names = []
    async for piece in lists.list_local_files(state, None):
        names += [file.name for file in piece]
        if len(names) == 1:
            purge = Purge(first_index=state.file(4).first_index)
            assert state.apply(state.index + 1, Command(purge=purge)).is_accepted
    assert names == ["binlog.000001", "binlog.000004", "binlog.000005"]
