"""What a new cluster begins with is what the archive holds, and gaps are told."""

from functools import partial
from pathlib import Path

import pytest
import trio

from kingbus.admin.channels.source_report import has_source
from kingbus.archive.errors import ArchiveStorageError
from kingbus.archive.files.catalogue import ArchivedFileCatalogue
from kingbus.archive.restore import log as restored_log
from kingbus.archive.restore.plan import (
    RAFT_LOG_SIZE_OVERHEAD_FACTOR,
    RestoreError,
    plan_restore,
    reload_file_description,
)
from kingbus.base.pb.command_pb2 import Command, SourceSkip
from kingbus.relay.log.check import verify_state_against_raft_log
from tests.support.archive.files import files_of
from tests.support.archive.restore import Restored, archive_of, planned
from tests.support.archived_node import ArchivedNode, small_chunks
from tests.support.memory_store import MemoryStore
from tests.support.relay_logs import UUID_A, BinlogFile, gtids, packets_of
from tests.support.relay_node import RelayNode, Replica, by_gtid, by_position


@pytest.mark.parametrize("sources", [1, 2])
async def test_restored_relay_serves_the_same_dumps_as_the_original_relay(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, sources: int
) -> None:
    """By file and position and by GTID set, from any file on; also after a change of the source.
    The database is what the log makes of it.
    """
    archive, node = await archive_of(4, monkeypatch=monkeypatch, sources=sources)
    plan = planned(archive.store)
    restored = Restored(tmp_path / "data", plan, archive.store)
    assert sum(restored.parts) == plan.total_bytes
    state, before = restored.relay.state, node.relay.state
    assert [row.served_name for row in state.files] == [row.served_name for row in before.files[:4]]
    assert state.executed == archive.catalogue.files()[-1].after
    assert state.purged == before.purged
    assert state.source is not None and before.source is not None
    assert state.source.source_uuid == before.source.source_uuid
    node.relay.state.files.pop()  # the open file is not in the archive
    for request in (by_position("binlog.000001"), by_position("binlog.000003"), by_gtid(), by_gtid("a:1-7")):
        again = Replica(request)
        await again.attach(restored)  # type: ignore[arg-type]
        again.check()
        assert again.refusal is None
        wanted = [event for file in files_of(5)[:4] for event in file.events]
        stored = [event.data for event in wanted][-len(again.stored) :]
        if request.file_name:
            assert again.stored == stored
        assert again.stored[-1] == wanted[-1].data
    assert list(verify_state_against_raft_log(restored.database, restored.log))
    restored.close()


async def test_restore_loads_only_the_newest_binlogs_that_fit_the_reserved_disk_space(tmp_path: Path) -> None:
    """The others stay in the archive, which goes on with them and with what is new."""
    archive, _ = await archive_of(5)
    files = archive.catalogue.files()
    room = int(sum(file.size for file in files[-2:]) * RAFT_LOG_SIZE_OVERHEAD_FACTOR) + 10
    plan = planned(archive.store, room=room)
    assert [file.row.ordinal for file in plan.files_to_restore] == [4, 5]
    assert [file.row.ordinal for file in plan.files_left_in_archive] == [1, 2, 3]
    restored = Restored(tmp_path / "data", plan, archive.store)
    state = restored.relay.state
    assert [row.ordinal for row in state.files] == [4, 5]
    assert state.purged == files[3].gtids_before
    assert list(state.names_used) == [f"binlog.{number:06}" for number in range(1, 6)]
    assert [file.row.ordinal for file in archive.catalogue.iter_preceding_files(state.files[0])] == [3, 2, 1]
    assert archive.archiver.is_file_archived(state.files[0])
    assert state.get_next_served_file_name(state.files[-1], "binlog.000002") == "e1-binlog.000002"
    with pytest.raises(RestoreError, match="reserve-data-size"):
        planned(archive.store, room=10)
    restored.close()


async def test_restore_reports_archive_gaps_with_a_remedy() -> None:
    """A file that was never archived, one whose entry is damaged, and transactions between two."""
    archive, _ = await archive_of(5)
    store, key = archive.store, "catalogue/0000000003-binlog.000003.json"
    whole = store.objects.pop(key)
    with pytest.raises(RestoreError, match=r"lacks 1 file between binlog.000002 and") as told:
        planned(store)
    assert "--first-file binlog.000004" in told.value.hint
    assert "--last-file binlog.000002" in told.value.hint
    assert [file.row.ordinal for file in planned(store, first="binlog.000004").files_to_restore] == [4, 5]
    assert [file.row.ordinal for file in planned(store, last="binlog.000002").files_to_restore] == [1, 2]
    store.objects[key] = b"{}"
    with pytest.raises(RestoreError, match=r"binlog.000003.json is not") as told:
        planned(store)
    assert "--first-file binlog.000004" in told.value.hint
    store.objects[key] = whole.replace(b":1-15", b":1-14")
    with pytest.raises(RestoreError, match=r"lacks the transactions aaa\S*:15 between"):
        planned(store)
    newest = "catalogue/0000000005-binlog.000005.json"
    store.objects[key], store.objects[newest] = whole, b""
    with pytest.raises(RestoreError, match=r"binlog.000005.json") as told:
        planned(store)
    assert told.value.hint == "--last-file binlog.000004 restores what comes before it (only the older binlog files)"
    with pytest.raises(RestoreError, match=r"has no file binlog.000009"):
        planned(store, first="binlog.000009")
    with pytest.raises(RestoreError, match="has no archived file"):
        planned(MemoryStore())


@pytest.mark.parametrize("damage", ["missing", "changed"])
async def test_a_damaged_file_aborts_the_restore_with_a_hint(tmp_path: Path, damage: str) -> None:
    """It ends the restore with the way around it; a store that was only away does not."""
    archive, _ = await archive_of(3)
    plan, key = planned(archive.store), "files/binlog.000002"
    content = bytearray(archive.store.objects.pop(key))
    content[100] ^= 1
    if damage == "changed":
        archive.store.objects[key] = bytes(content)
    with pytest.raises(RestoreError, match=key) as told:
        Restored(tmp_path / "data", plan, archive.store)
    assert "--last-file binlog.000001" in told.value.hint


async def test_a_restore_retries_during_a_brief_store_outage(tmp_path: Path) -> None:
    """Chunks are asked for again; without an end of it the restore fails."""
    archive, _ = await archive_of(2)
    plan = planned(archive.store)

    class Flaky(MemoryStore):
        failures = 3

        def get(self, key: str, start: int, size_max: int) -> bytes:
            if self.failures:
                self.failures -= 1
                raise ArchiveStorageError("the store is away")
            return super().get(key, start, size_max)

    store = Flaky()
    store.objects = archive.store.objects
    Restored(tmp_path / "one", plan, store).close()
    store.failures = 1000
    with pytest.raises(ArchiveStorageError, match="away"):
        Restored(tmp_path / "two", plan, store)


async def test_a_failed_restore_does_not_wait_for_pending_retries(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Damage ends the restore while other chunks are still asked for again, with long pauses."""
    archive, _ = await archive_of(3)
    plan, damaged = planned(archive.store), "files/binlog.000001"

    class Away(MemoryStore):
        def get(self, key: str, start: int, size_max: int) -> bytes:
            if key != damaged:
                raise ArchiveStorageError("the store is away")
            return super().get(key, start, size_max)

    store = Away()
    store.objects = archive.store.objects | {damaged: bytes(plan.files_to_restore[0].size)}
    monkeypatch.setattr(restored_log, "RETRY_DELAYS", (3600.0,))
    with pytest.raises(RestoreError, match=damaged):
        Restored(tmp_path / "data", plan, store, pause=None)


async def test_archives_written_by_earlier_versions_can_be_restored() -> None:
    """Their entries name neither the source nor earlier files; what follows from them is kept."""
    import json

    archive, _ = await archive_of(4)
    store = archive.store
    for former in store.names("catalogue/"):
        entry = json.loads(store.objects.pop(former))
        del entry["names_before"], entry["source"]
        entry["ordinal"] += 5
        key = f"catalogue/{entry['ordinal']:010}-{entry['name']}.json"
        if entry["name"] == "binlog.000004":
            entry["source_name"], entry["epoch"] = "binlog.000009", 2
            entry["name"] = "e2-binlog.000009"
        store.objects[key] = json.dumps(entry).encode()
    plan = planned(store, first="binlog.000003")
    assert plan.sources[2].source_uuid == ""
    assert plan.sources[2].flavor == "mysql"
    assert [name for name, _ in plan.names] == [
        "binlog.000009",
        "unknown-1",
        "unknown-2",
        "unknown-3",
        "unknown-4",
        "binlog.000001",
        "binlog.000002",
    ]


async def test_dump_from_a_restored_relay_continues_past_a_gap_at_the_end_of_a_binlog(tmp_path: Path) -> None:
    """The source wrote nothing after what it had left out."""
    file, node = BinlogFile("binlog.000001", UUID_A, gtids("")), RelayNode()
    file.transaction(1)
    node.hold(file)
    state, end = node.relay.state, file.end + 1000
    skip = SourceSkip(
        session=state.session,
        sequence=state.next_sequence,
        epoch=state.epoch,
        file_name=file.name,
        start_position=file.end,
        end_position=end,
    )
    node.command(Command(source_skip=skip))
    node.session(epoch=2)
    following = BinlogFile("other.000001", UUID_A, gtids("a:1"))
    following.transaction(2)
    following.rotate("other.000002")
    node.hold(following, BinlogFile("other.000002", UUID_A, gtids("a:1-2")))
    archive = ArchivedNode(node)
    await archive.archive_all()
    restored = Restored(tmp_path / "data", planned(archive.store), archive.store)
    replica = Replica(by_position(file.name, end))
    await replica.attach(restored)  # type: ignore[arg-type]
    assert replica.stored[1:] == [event.data for event in following.events]
    restored.close()


async def test_archive_restore_preserves_gtid_gaps_and_multi_packet_transactions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What the relay never had of a file is not there after a restore either, and the same counts as missing; an event
    of several packets goes through several batches.
    """
    small_chunks(monkeypatch, 1 << 20)
    file, last = files_of(2)
    last.transaction(11, (18 << 20,))
    last.rotate("binlog.000003")
    following = BinlogFile("binlog.000003", UUID_A, gtids("a:1-11"))
    packets = packets_of(file.events)
    node = RelayNode()
    node.session(start_set=gtids("a:1"))
    node.batch(file, packets[:2])
    node.batch(file, packets[6:], gap_before=packets[6].event.start - packets[1].event.end)
    node.hold(last, following)
    archive = ArchivedNode(node)
    await archive.archive_all()
    restored = Restored(tmp_path / "data", planned(archive.store), archive.store)
    before, after = node.relay.state.files, restored.relay.state.files
    assert after[0].gaps == before[0].gaps
    assert (after[1].end_position, after[1].start) == (before[1].end_position, before[1].start)
    assert all(archive.archiver.is_file_archived(row) for row in after)
    replica = Replica(by_position("binlog.000002"))
    await replica.attach(restored)  # type: ignore[arg-type]
    assert replica.stored == [event.data for event in last.events]
    restored.close()


async def test_restore_includes_the_open_binlog_up_to_its_last_archived_transaction(
    tmp_path: Path, autojump_clock: object
) -> None:
    """It stays open, so that the source continues it, and what is written to it is archived."""
    *closed, last = files_of(3)
    node = RelayNode()
    node.hold(*closed, size=4)
    archive = ArchivedNode(node, open_every=10.0)
    for at in range(0, len(packets_of(last.events)), 7):
        node.batch(last, packets_of(last.events)[at : at + 7])
        await archive.archive_all()
        await archive.archiver.pieces.step()
        await trio.sleep(10)
    plan = planned(archive.store)
    assert [file.row.closed for file in plan.files_to_restore] == [True, True, False]
    assert plan.sources[1].source_uuid == "aaaaaaaa-0000-0000-0000-000000000001"
    restored = Restored(tmp_path / "data", plan, archive.store)
    state, before = restored.relay.state, node.relay.state
    assert state.executed == plan.files_to_restore[-1].after == before.executed
    assert state.visible.position == before.visible.position
    assert not state.files[-1].closed
    point = state.get_replication_resume_position()
    assert (point.by_position, point.file_name) == (True, last.name)
    assert point.last_transaction is not None and before.last_transaction is not None
    assert point.last_transaction.end_position == before.last_transaction.end_position
    restored.close()


async def test_restore_succeeds_if_the_active_binlog_is_fully_archived_in_the_meantime(
    tmp_path: Path, autojump_clock: object
) -> None:
    """The pieces of the open file are gone when its turn comes, and it is there as a whole."""
    first, last, following = files_of(3)
    node, packets = RelayNode(), packets_of(last.events)
    node.hold(first, size=4)
    archive = ArchivedNode(node, open_every=10.0)
    node.batch(last, packets[:9])
    await archive.archive_all()
    await archive.archiver.pieces.step()
    catalogue = ArchivedFileCatalogue(archive.store)
    catalogue.update_cache(catalogue.load())
    plan = plan_restore(catalogue, room=1 << 30)
    assert [file.row.closed for file in plan.files_to_restore] == [True, False]

    node.batch(last, packets[9:])
    node.hold(following, size=4)
    await archive.archive_all()
    for key in archive.store.names("open/"):
        archive.store.delete(key)
    restored = Restored(tmp_path / "data", plan, archive.store, renewed=partial(reload_file_description, catalogue))
    assert restored.newest.row.closed
    assert restored.relay.state.executed == restored.newest.after
    assert restored.newest.after.subtract(plan.files_to_restore[-1].after)
    restored.close()


async def test_restored_relay_without_a_source_sends_no_error_1236_to_replicas_ahead_of_it(tmp_path: Path) -> None:
    """They had more than the archive, and error 1236 would stop them for good."""
    archive, node = await archive_of(2)
    restored = Restored(tmp_path / "data", planned(archive.store), archive.store)
    assert has_source(restored.relay.state)
    assert not has_source(node.relay.state)
    restored.close()
