"""What is in the archive is the source's files, each with an entry that comes after it."""

import copy
import hashlib
import itertools
import json
from collections.abc import Callable
from typing import Any

import pytest
import trio
import zstandard

from kingbus.archive.errors import ArchiveObjectConflictError, ArchiveStorageError, DamagedObjectError
from kingbus.archive.files.archived_file import ArchivedFile
from kingbus.archive.node.archiver import Archiver
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import BINLOG_FILE_MAGIC
from tests.support.archive.files import archived, files_of
from tests.support.archived_node import ArchivedNode, small_chunks
from tests.support.memory_store import MemoryStore
from tests.support.relay_logs import gtids
from tests.support.relay_node import RelayNode


async def test_closed_binlog_files_are_archived_byte_for_byte() -> None:
    """Byte for byte, oldest first, each before its entry; the open one is not touched."""
    node, files = archived()
    await node.archive_all()
    assert node.store.order == [
        "files/binlog.000001",
        "catalogue/0000000001-binlog.000001.json",
        "files/binlog.000002",
        "catalogue/0000000002-binlog.000002.json",
    ]
    for file in files[:2]:
        assert node.store.objects[f"files/{file.name}"] == BINLOG_FILE_MAGIC + file.bytes()
    status = node.archiver.status()
    assert (status.files, status.files_behind, status.newest_file_name) == (2, 0, "binlog.000002")


async def test_catalogue_entry_records_name_size_checksum_and_gtids_of_its_binlog() -> None:
    """Name, epoch, ordinal, sums, sets and times; another node reads the same from it."""
    node, files = archived()
    await node.archive_all()
    key = "catalogue/0000000002-binlog.000002.json"
    entry = json.loads(node.store.objects[key])
    content = BINLOG_FILE_MAGIC + files[1].bytes()
    assert entry["name"] == "binlog.000002"
    assert (entry["epoch"], entry["ordinal"], entry["complete"]) == (1, 2, True)
    assert entry["size"] == len(content)
    assert entry["sha256"] == hashlib.sha256(content).hexdigest()
    assert GtidSet.parse(entry["gtids_before"]) == gtids("a:1-5")
    assert GtidSet.parse(entry["gtids"]) == gtids("a:6-10")
    assert 0 < entry["first_time"] < entry["last_time"]
    other = ArchivedNode(node.node, store=node.store)
    await other.archiver.reload_catalogue()
    assert other.catalogue.files() == node.catalogue.files()
    assert other.catalogue.files()[1].row.start.server_version == files[1].version


async def test_concurrent_archive_refreshes_share_one_read_of_the_catalogue(autojump_clock: object) -> None:
    """But not with a reading that may have begun too early to see what they are to see."""
    node, _ = archived()
    await node.archive_all()
    readings = 0

    async def slowly(function: Callable[..., Any], *args: Any) -> Any:
        nonlocal readings
        readings += 1
        result = function(*args)
        await trio.sleep(1)
        return result

    other = ArchivedNode(node.node, store=node.store, runner=slowly)
    key = "catalogue/0000000002-binlog.000002.json"
    entry = node.store.objects.pop(key)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(other.archiver.reload_catalogue)
        await trio.sleep(0.5)
        node.store.objects[key] = entry
        for _ in range(3):
            nursery.start_soon(other.archiver.reload_catalogue)
    assert readings == 2
    assert other.catalogue.files() == node.catalogue.files()
    node.store.calls_left = 0
    with pytest.raises(ArchiveStorageError):
        await other.archiver.reload_catalogue()


async def test_compressed_archive_files_can_be_unpacked_without_kingbus(monkeypatch: pytest.MonkeyPatch) -> None:
    """They are ordinary zstd files, of several frames, and each chunk can be had by itself."""
    small_chunks(monkeypatch, 500)
    node, files = archived(compression="zstd")
    await node.archive_all()
    content = BINLOG_FILE_MAGIC + files[0].bytes()
    stored = node.store.objects["files/binlog.000001.zst"]
    assert len(stored) < len(content)
    reader = zstandard.ZstdDecompressor().stream_reader(stored, read_across_frames=True)
    assert reader.read() == content
    file = node.catalogue.files()[0]
    assert len(file.stored_chunk_sizes) > 3
    read = [file.read_chunk(node.store, at) for at in range(len(file.stored_chunk_sizes))]
    assert b"".join(read) == content


@pytest.mark.parametrize("cut_after", range(1, 13))
@pytest.mark.parametrize("compression", ["none", "zstd"])
async def test_archiving_resumes_consistently_after_a_store_outage_at_any_point(
    monkeypatch: pytest.MonkeyPatch, cut_after: int, compression: str
) -> None:
    """There is never an entry without its file, and what was sent is not sent again."""
    small_chunks(monkeypatch, 500)
    node, files = archived(compression=compression)
    node.store.calls_left = cut_after
    with pytest.raises(ArchiveStorageError):
        await node.archive_all()
    entries = [key for key in node.store.objects if key.startswith("catalogue/")]
    for key in entries:
        assert json.loads(node.store.objects[key])["object"] in node.store.objects
    node.store.calls_left = 1 << 30
    again = ArchivedNode(node.node, store=node.store, compression=compression)
    parts = {key: list(parts) for key, parts in node.store.parts.items()}
    await again.archive_all()
    assert [file.row.served_name for file in again.catalogue.files()] == [file.name for file in files[:2]]
    for file, source in zip(again.catalogue.files(), files, strict=False):
        read = [file.read_chunk(node.store, at) for at in range(len(file.stored_chunk_sizes))]
        assert b"".join(read) == BINLOG_FILE_MAGIC + source.bytes()
    for key, before in parts.items():
        assert node.store.objects[key].startswith(b"".join(before))


@pytest.mark.parametrize("is_long", [False, True])
async def test_an_existing_object_with_different_content_is_never_replaced(is_long: bool) -> None:
    """The file of another cluster, or one that was damaged, stays as it is and is named, also where it has the same
    size.
    """
    node, files = archived()
    other = bytearray(BINLOG_FILE_MAGIC + files[0].bytes()) if is_long else bytearray(b"something else")
    other[-5] ^= 1
    node.store.objects["files/binlog.000001"] = bytes(other)
    for _ in range(2):
        with pytest.raises(ArchiveObjectConflictError, match=r"files/binlog\.000001"):
            await node.archiver.step()
    assert node.store.objects["files/binlog.000001"] == bytes(other)
    assert not node.store.names("catalogue/")


async def test_binlog_uploaded_but_not_in_the_catalogue_is_indexed_without_a_second_upload() -> None:
    """A crash between the two leaves it so; a longer one is another."""
    node, files = archived()
    content = BINLOG_FILE_MAGIC + files[0].bytes()
    node.store.objects["files/binlog.000001"] = content
    await node.archive_all()
    assert len(node.catalogue) == 2
    assert "files/binlog.000001" not in node.store.order

    node, _ = archived()
    node.store.objects["files/binlog.000001"] = content + b"x"
    with pytest.raises(ArchiveObjectConflictError):
        await node.archiver.step()


async def test_archiving_over_another_clusters_catalogue_entry_raises_conflict_error() -> None:
    """Two clusters that count alike must not share an archive."""
    node, _ = archived()
    await node.archive_all()
    files = files_of(3, size=700)
    other = RelayNode()
    other.hold(*files, size=4)
    second = ArchivedNode(other, store=node.store)
    before = dict(node.store.objects)
    with pytest.raises(ArchiveObjectConflictError, match="000001"):
        await second.archiver.step()
    assert node.store.objects == before


async def test_only_the_leader_uploads_binlogs_to_the_archive() -> None:
    """The others read what it puts there; one that is deposed in the middle stops."""
    node, _ = archived()
    node.leads = False
    assert not await node.archiver.step()
    assert not node.store.objects
    assert node.archiver.status().files_behind == 2
    other = ArchivedNode(node.node, store=node.store)
    await other.archive_all()
    await node.archiver.reload_catalogue()
    assert node.archiver.status().files_behind == 0


async def test_waiting_files_are_not_counted_before_the_archive_is_read() -> None:
    node, _ = archived()
    assert node.archiver.status().files_behind is None
    await node.archiver.reload_catalogue()
    assert node.archiver.status().files_behind == 2


async def test_old_and_new_leader_archiving_the_same_binlog_upload_it_only_once() -> None:
    """The second finds the file and the entry of the first, whenever it looked."""
    node, _ = archived()
    other = ArchivedNode(node.node, store=node.store)
    other.catalogue.read_at = None
    await node.archive_all()
    before = dict(node.store.objects)
    # It has not seen the entry when it begins.
    await other.archiver._upload_binlog_file(node.node.relay.state.files[0])
    assert node.store.objects == before
    assert len(other.catalogue) == 1


async def is_overtaken(calls: int, compression: str) -> bool:
    """Archive everything, and let another leader do the same after so many calls."""
    other, _ = archived()
    made = itertools.count()

    async def runner(call: Any, *arguments: Any) -> Any:
        if next(made) == calls:
            begun = copy.deepcopy(other.store.parts)
            await other.archive_all()
            other.store.parts.update(begun)  # each leader has its own upload
        return call(*arguments)

    node = ArchivedNode(other.node, store=other.store, compression=compression, runner=runner)
    await node.archive_all()
    await other.archiver.reload_catalogue()
    assert len(node.catalogue) == 2
    assert node.catalogue.entries() == other.catalogue.entries()
    return next(made) > calls


@pytest.mark.parametrize("compression", ["none", "zstd"])
async def test_deposed_leaders_archiver_reports_no_conflict_with_the_new_leaders_uploads(compression: str) -> None:
    calls = 0
    while await is_overtaken(calls, compression):
        calls += 1


async def test_different_object_written_during_the_upload_raises_conflict_error() -> None:
    other, files = archived()
    foreign = bytearray(BINLOG_FILE_MAGIC + files[0].bytes())
    foreign[-5] ^= 1

    async def runner(call: Any, *arguments: Any) -> Any:
        if other.store.parts:
            other.store.objects["files/binlog.000001"] = bytes(foreign)
        return call(*arguments)

    with pytest.raises(ArchiveObjectConflictError):
        await ArchivedNode(other.node, store=other.store, runner=runner).archiver.step()
    assert not other.store.names("catalogue/")


async def test_damaged_catalogue_entry_is_reported_and_not_used() -> None:
    """By its name; the others are read all the same, and it is, too, once it is whole."""
    node, _ = archived()
    await node.archive_all()
    key = "catalogue/0000000001-binlog.000001.json"
    whole, node.store.objects[key] = node.store.objects[key], b"{}"
    other = ArchivedNode(node.node, store=node.store)
    await other.archiver.reload_catalogue()
    assert [file.row.ordinal for file in other.catalogue.files()] == [2]
    (told,) = other.archiver.status().damage_messages
    assert key in told
    node.store.objects[key] = whole
    await other.archiver.reload_catalogue()
    assert [file.row.ordinal for file in other.catalogue.files()] == [1, 2]
    assert other.archiver.status().damage_messages == []


@pytest.mark.parametrize(
    "change",
    [
        {"version": 2},
        {"chunk_bytes": 7},
        {"chunks": []},
        {"chunk_crc32": []},
        {"compression": "lzma"},
        {"gtids_after": "nonsense"},
        {"size": None},
        {"ordinal": "first"},
    ],
)
async def test_malformed_catalogue_entries_are_rejected(change: dict[str, object]) -> None:
    """Every field that is used is looked at."""
    node, _ = archived()
    await node.archive_all()
    entry = json.loads(node.store.objects["catalogue/0000000001-binlog.000001.json"])
    with pytest.raises(DamagedObjectError, match="the key"):
        ArchivedFile.decode(json.dumps(entry | change).encode(), "the key")


async def test_archive_status_counts_binlogs_that_were_purged_before_being_archived() -> None:
    """An operator sees that the archive has a hole."""
    node, _ = archived(count=5)
    await node.archiver.step()
    node.purge(3)
    await node.archive_all()
    assert [file.row.ordinal for file in node.catalogue.files()] == [1, 4]
    assert node.archiver.status().files_missing == 2


async def test_incomplete_binlog_is_archived_with_its_gaps_listed_in_the_catalogue() -> None:
    """Its entry says so, and where."""
    from tests.support.relay_logs import packets_of

    (file, following) = files_of(2)
    packets = packets_of(file.events)
    relay = RelayNode()
    relay.session()
    relay.batch(file, packets[:2])
    relay.batch(file, packets[6:], gap_before=packets[6].event.start - packets[1].event.end)
    relay.hold(following)
    node = ArchivedNode(relay)
    await node.archive_all()
    entry = json.loads(node.store.objects["catalogue/0000000001-binlog.000001.json"])
    assert not entry["complete"]
    assert entry["gaps"] == [[packets[1].event.end, packets[6].event.start]]
    assert node.catalogue.files()[0].row.gaps == relay.relay.state.files[0].gaps


async def test_archiver_retries_while_the_object_store_is_unavailable(autojump_clock: object) -> None:
    """With patience, without an end; the status says what is wrong until it is right again."""
    import trio

    node, _ = archived()
    node.store.calls_left = 0
    async with trio.open_nursery() as nursery:
        nursery.start_soon(node.archiver.run)
        await trio.sleep(300)
        status = node.archiver.status()
        assert "away" in status.error
        assert 8 <= status.error_count <= 24  # closed files and the open one
        assert status.last_success is None
        node.store.calls_left = 1 << 30
        await trio.sleep(100)
        status = node.archiver.status()
        assert (status.error, status.files_behind) == ("", 0)
        assert status.last_success is not None
        nursery.cancel_scope.cancel()


def test_archive_status_contains_no_secrets() -> None:
    """What a store is called is shown."""
    node, _ = archived()
    assert isinstance(node.archiver, Archiver)
    assert node.archiver.status().store_location == MemoryStore.display_location
