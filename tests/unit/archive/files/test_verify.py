"""`kingbus archive verify` finds whatever is missing or wrong, with and without a node."""

from collections.abc import Callable
from pathlib import Path

import pytest
import trio

from kingbus.archive.commands.verify import DirectArchiveVerifier, verify_all_archived_files
from kingbus.archive.errors import ArchiveStorageError
from kingbus.archive.files import verify
from kingbus.archive.files.catalogue import ArchivedFileCatalogue
from kingbus.archive.files.verify import find_catalogue_faults
from kingbus.archive.node import checks as checking
from kingbus.archive.node.checks import ArchiveVerifier, ChunkVerificationResult
from kingbus.archive.stores.directory import DirectoryStore
from kingbus.cli.main import run_cli_command
from tests.support.archive.files import archived, files_of
from tests.support.archive.open_file import EVERY, Growing
from tests.support.archived_node import ArchivedNode, small_chunks
from tests.support.memory_store import MemoryStore
from tests.support.relay_node import run_inline


async def whole(monkeypatch: pytest.MonkeyPatch, count: int = 4) -> ArchivedNode:
    """Three files in several chunks each."""
    small_chunks(monkeypatch, 500)
    node, _ = archived(count)
    await node.archive_all()
    return node


def problems(store: MemoryStore) -> list[tuple[str, str]]:
    return [
        (each["file"], each["problem"]) for each in verify_all_archived_files(DirectArchiveVerifier(store))["faults"]
    ]


async def test_verify_reports_no_faults_for_an_intact_archive(monkeypatch: pytest.MonkeyPatch) -> None:
    """Every byte was read, a chunk at a time."""
    node = await whole(monkeypatch)
    found = verify_all_archived_files(DirectArchiveVerifier(node.store))
    assert (found["files"], found["faults"]) == (3, [])
    sizes = [len(data) for key, data in node.store.objects.items() if key.startswith("files/")]
    assert found["bytes"] == sum(sizes)


def _flip(objects: dict[str, bytes], key: str, at: int) -> None:
    data = bytearray(objects[key])
    data[at] ^= 1
    objects[key] = bytes(data)


@pytest.mark.parametrize(
    ("harm", "file", "told"),
    [
        (lambda o: _flip(o, "files/binlog.000002", 700), "binlog.000002", "chunk 1"),
        (lambda o: _flip(o, "files/binlog.000002", -1), "binlog.000002", "chunk"),
        (lambda o: o.pop("files/binlog.000002"), "binlog.000002", "is missing"),
        (
            lambda o: o.pop("catalogue/0000000002-binlog.000002.json"),
            "binlog.000003",
            "a file is missing before it, with the transactions",
        ),
        (lambda o: o.update({"files/binlog.000002": o["files/binlog.000002"] + b"x"}), "binlog.000002", "bytes, not"),
        (lambda o: o.update({"files/binlog.000002": o["files/binlog.000002"][:-1]}), "binlog.000002", "bytes, not"),
    ],
    ids=["flipped", "end-flipped", "no-object", "no-entry", "longer", "shorter"],
)
async def test_verify_detects_and_describes_each_kind_of_archive_corruption(
    monkeypatch: pytest.MonkeyPatch, harm: Callable[[dict[str, bytes]], object], file: str, told: str
) -> None:
    node = await whole(monkeypatch)
    harm(node.store.objects)
    ((named, problem),) = problems(node.store)
    assert (named, told in problem) == (file, True), problem


async def test_verify_reports_an_unreadable_catalogue_entry(monkeypatch: pytest.MonkeyPatch) -> None:
    node = await whole(monkeypatch)
    key = "catalogue/0000000003-binlog.000003.json"
    node.store.objects[key] = b""
    ((named, problem),) = problems(node.store)
    assert (named, problem) == (key, "is not a catalogue entry: it is empty")


async def test_verify_reports_a_catalogue_entry_of_another_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its numbers fit, but not its transactions."""
    node = await whole(monkeypatch)
    catalogue = ArchivedFileCatalogue(node.store)
    catalogue.update_cache(catalogue.load())
    catalogue.files()[1].gtids_before.add(b"x" * 16, "", 1, 2)
    (fault,) = find_catalogue_faults(catalogue)
    assert "binlog.000002" in fault.file
    assert "another cluster" in fault.problem


async def test_file_deleted_during_verify_is_not_reported_as_a_fault(monkeypatch: pytest.MonkeyPatch) -> None:
    """Housekeeping goes on while an archive is checked."""
    node = await whole(monkeypatch)
    archive = DirectArchiveVerifier(node.store)
    assert len(archive.files()["files"]) == 3
    del node.store.objects["catalogue/0000000001-binlog.000001.json"]
    del node.store.objects["files/binlog.000001"]
    assert archive.check("binlog.000001", lambda _size: None) == ""


async def test_a_store_outage_is_not_reported_as_damage(monkeypatch: pytest.MonkeyPatch) -> None:
    node = await whole(monkeypatch)
    archive = DirectArchiveVerifier(node.store)
    archive.files()
    node.store.calls_left = 0
    with pytest.raises(ArchiveStorageError):
        archive.check("binlog.000001", lambda _size: None)


async def test_incremental_verify_on_a_node_detects_a_wrong_file_checksum(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: object
) -> None:
    """And finds a wrong sum of the whole file also over several questions."""
    monkeypatch.setattr(checking, "PART_SECONDS", 0)
    node = await whole(monkeypatch)
    checks = ArchiveVerifier(archiver=node.archiver, runner=run_inline, refresh=node.archiver.reload_catalogue)
    files, faults = await checks.files()
    assert (len(files), faults) == (3, [])
    node.purge(3)
    node.store.objects.pop("catalogue/0000000003-binlog.000003.json")
    (fault,) = (await checks.files())[1]
    assert (fault.file, "a file is missing before it" in fault.problem) == ("binlog.000004", True)

    async def check(name: str) -> tuple[int, str]:
        size, chunk = 0, 0
        while True:
            part = await checks.check(name, chunk)
            assert isinstance(part, ChunkVerificationResult)
            size += part.size
            if part.next_chunk is None:
                return size, part.problem
            assert part.next_chunk > chunk
            chunk = part.next_chunk

    assert await check("binlog.000001") == (files[0].size, "")
    object.__setattr__(files[1], "sha256", "0" * 64)
    assert "SHA-256" in (await check("binlog.000002"))[1]
    assert await checks.check("binlog.000009", 0) is None
    assert await checks.check("binlog.000001", 99) is None
    await trio.lowlevel.checkpoint()


def test_archive_verify_works_without_a_running_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Only the archive's section of the configuration counts, and of its secrets."""
    place = tmp_path / "archive"
    place.mkdir()
    memory = trio.run(whole, monkeypatch).store
    store = DirectoryStore(place, owner="n1")
    for key, data in memory.objects.items():
        store.put(key, data)
    config = tmp_path / "kingbus.yaml"
    config.write_text(
        "name: n1\npeer-url: http://127.0.0.1:5001\ndata-dir: /nonexistent\n"
        "server: {addr: '127.0.0.1:3390', user: u, password-file: /nonexistent/password}\n"
    )
    command = ["archive", "verify", "--from", str(place), "--config", str(config)]
    assert run_cli_command(command) == 0
    assert "checked 3 files" in capsys.readouterr().out
    (place / "files/binlog.000001").write_bytes(b"")
    assert run_cli_command(command) == 1
    assert "binlog.000001" in capsys.readouterr().err
    assert run_cli_command(["archive", "verify", "--config", str(config)]) == 2
    assert "has no archive section" in capsys.readouterr().err
    assert run_cli_command(command[:4]) == 2
    assert "--config" in capsys.readouterr().err


async def test_verify_continues_after_an_unreadable_object(monkeypatch: pytest.MonkeyPatch) -> None:
    """Such as one in a storage class that has to be restored first. A busy store is asked again."""
    monkeypatch.setattr(verify, "PAUSES_SECONDS", (0, 0))
    node = await whole(monkeypatch)
    read, refused = node.store.get, []

    def get(key: str, start: int, size_max: int) -> bytes:
        if key == "files/binlog.000001":
            raise ArchiveStorageError("GET: InvalidObjectState")
        if key == "files/binlog.000002" and len(refused) < 2:
            refused.append(key)
            raise ArchiveStorageError("GET: SlowDown")
        return read(key, start, size_max)

    monkeypatch.setattr(node.store, "get", get)
    assert problems(node.store) == [("binlog.000001", "cannot be read: GET: InvalidObjectState")]


async def test_verify_detects_corruption_in_partially_uploaded_binlogs(autojump_clock: object) -> None:
    """The open one, and a closed one that is not there as a whole yet."""
    growing = Growing(files_of(2))
    while len(growing.left) > 3:
        growing.receive(4)
        await growing.write()
        await trio.sleep(EVERY)
    store = growing.node.store
    assert not store.names("files/")
    found = verify_all_archived_files(DirectArchiveVerifier(store))
    assert (found["files"], found["faults"]) == (2, [])
    assert found["bytes"] > 3000
    for key in store.names("open/"):
        _flip(store.objects, key, -1)
    assert [name for name, _ in problems(store)] == ["binlog.000001", "binlog.000002"]
