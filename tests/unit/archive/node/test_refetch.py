"""What a node remembers of files that were purged too early, and how it picks their bytes from a new dump."""

from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from kingbus.archive.errors import ArchiveStorageError
from kingbus.archive.files.file_stream import BinlogFileToPacketConverter, create_binlog_file_parser
from kingbus.archive.node.memory import ArchiveMemory, Remembered
from kingbus.archive.node.owed import OwedFile
from kingbus.archive.node.refetch import FileNotAtSourceError, OwedBytes, SourceFileReader
from kingbus.archive.store import write_test_object
from kingbus.archive.stores.directory import DirectoryStore
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import BINLOG_FILE_MAGIC
from tests.support.archive.files import archived, files_of
from tests.support.archived_node import ArchivedNode
from tests.support.relay_logs import BinlogFile
from tests.support.relay_node import RelayNode, run_inline


def memory_of(node: ArchivedNode, folder: Path) -> ArchiveMemory:
    return ArchiveMemory(log=node.node.relay, catalogue=node.catalogue, runner=run_inline, file=folder / "memory")


@pytest.mark.parametrize("leads", [True, False])
async def test_purged_file_is_remembered_over_a_restart_and_gets_the_same_entry(leads: bool, tmp_path: Path) -> None:
    (node, files), (reference, _) = archived(), archived()
    memory = memory_of(node, tmp_path)
    await (memory.note_purge(node.node.relay.state.files[1].first_index) if leads else memory.step())
    assert memory.list_owed() == []
    node.purge(1)
    if not leads:
        await memory.step()

    memory = memory_of(node, tmp_path)
    (owed,) = memory.list_owed()

    async def read(_size: int) -> bytes:
        return BINLOG_FILE_MAGIC + files[0].bytes()

    await node.archiver.upload_fetched_file(owed, read, run_inline)
    await reference.archive_all()
    assert node.archiver.files() == reference.archiver.files()[:1]
    await memory.step()
    assert not Remembered.read(tmp_path / "memory", "memory").owed


async def test_restarted_node_knows_what_is_archived_while_the_store_is_away(tmp_path: Path) -> None:
    node, _ = archived()
    await node.archive_all()
    await memory_of(node, tmp_path).step()
    known = Remembered.read(tmp_path / "memory", "memory")
    restarted = ArchivedNode(node.node)
    restarted.archiver.archived_through = lambda: known.archived_through
    assert (known.is_written, restarted.archiver.read_position()) == (True, (3, 0))
    assert not Remembered.read(tmp_path / "memory", "another place").is_written


def describe(file: BinlogFile, following: BinlogFile) -> OwedFile:
    node = RelayNode()
    node.hold(file, following)
    return OwedFile.from_relay_state(node.relay.state, node.relay.state.files[0])


def pick(owed: OwedFile, file: BinlogFile) -> bytes:
    """Return what is taken from a dump of `file`."""
    row = FileRow(name=file.name, start=file.start_message())
    parser, picked = create_binlog_file_parser(row, GtidSet(), gtid_mode=False), OwedBytes(owed)
    for packets in BinlogFileToPacketConverter(row, "it").feed(BINLOG_FILE_MAGIC + file.bytes()):
        parser.receive(packets)
        for batch in parser.take(idle=False):
            picked.take(batch)
    for batch in parser.take(idle=True):
        picked.take(batch)
    assert picked.is_complete
    return bytes(picked.ready)


@pytest.mark.parametrize("size", [300, 700_000, 17 << 20])
def test_fetched_file_lacks_the_transactions_that_the_relay_had_skipped(size: int) -> None:
    file, following = files_of(2, transactions=2 if size > 1 << 20 else 5, size=size)[0], files_of(2)[1]
    owed = describe(files_of(2)[0], following)
    owed.row.end_position = file.end
    assert pick(owed, file) == BINLOG_FILE_MAGIC + file.bytes()
    start, end = file.events[1].end, next(each.end for each in file.events if each.type == 16)
    owed.row.gaps.add(start=start, end=end)
    assert pick(owed, file) == BINLOG_FILE_MAGIC + file.bytes(4, start) + file.bytes(end)


def test_another_file_of_the_same_name_is_refused() -> None:
    file, following = files_of(2)
    owed = describe(file, following)
    with pytest.raises(FileNotAtSourceError, match="does not end where"):
        pick(owed, files_of(2, size=400)[0])
    owed.row.start.created += 1
    with pytest.raises(FileNotAtSourceError, match="another file"):
        pick(owed, file)


async def test_a_fetch_that_hangs_keeps_the_source_from_purging_for_only_an_hour() -> None:
    connection = Mock(allow_long_pauses=AsyncMock(), start_dump=AsyncMock())
    open_source = AsyncMock(return_value=(connection, Mock(checksum="CRC32")))
    await SourceFileReader(describe(*files_of(2)), open_source, is_compressed=False).read(len(BINLOG_FILE_MAGIC))
    connection.allow_long_pauses.assert_awaited_once_with(3600)


def test_write_test_leaves_nothing_and_refuses_a_bare_mount_point(tmp_path: Path) -> None:
    write_test_object(DirectoryStore(tmp_path, owner="n1"))
    with pytest.raises(ArchiveStorageError, match="is empty, although"):
        write_test_object(DirectoryStore(tmp_path, owner="n1", is_written=True))
    assert not list(tmp_path.iterdir())
