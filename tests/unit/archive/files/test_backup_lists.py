"""Registered backups outlive their cluster, and nothing is deleted while they are unknown."""

from pathlib import Path

import pytest

from kingbus.archive.errors import ArchiveObjectConflictError, ArchiveStorageError
from kingbus.archive.files.backup_lists import (
    PLACEHOLDER_BACKUP_NAME,
    BackupList,
    find_backup_list_keys,
    next_backup_list_key,
)
from kingbus.archive.files.verify import find_catalogue_faults
from kingbus.archive.restore.plan import RestorePlan, plan_restore
from kingbus.base.pb.command_pb2 import (
    BackupNote,
    Command,
    FilteredReplica,
    ReceiverSession,
    SourceChoice,
    SourceConfig,
)
from kingbus.relay.state.backups import RegisteredBackup
from kingbus.relay.state.choice import derive_source_record, update_source_for_new_config
from tests.support.archive.restore import Restored
from tests.support.archive.retention import Kept, kept_archive
from tests.support.relay_logs import gtids


def note(kept: Kept, name: str, *, forgotten: bool = False) -> None:
    told = BackupNote(name=name, gtids=gtids("a:1-5").encode(), time=1, forgotten=forgotten)
    kept.node.node.command(Command(backup_note=told))


def planned(kept: Kept) -> RestorePlan:
    return plan_restore(kept.node.catalogue, room=1 << 30)


async def test_archive_restore_recovers_the_recorded_backups(tmp_path: Path) -> None:
    kept = await kept_archive()
    await kept.mirror.sync_list_if_due()
    assert not planned(kept).registered_backups
    note(kept, "monthly")
    assert await kept.mirror.sync_list_after_change() == ""
    assert len(find_backup_list_keys(kept.node.store)) == 1
    assert not list(find_catalogue_faults(kept.node.catalogue))
    restored = Restored(tmp_path, planned(kept), kept.node.store)
    restored.close()
    restored.directory.close()
    assert restored.relay.state.backups == {"monthly": RegisteredBackup(gtids("a:1-5"), 1)}


async def test_archive_restore_recovers_the_list_of_filtered_replicas(tmp_path: Path) -> None:
    kept = await kept_archive()
    filtered = [
        FilteredReplica(server_uuid="mariadb-server-2", user="shop"),
        FilteredReplica(server_uuid="b", user="r", tables=["a.*"], since=gtids("a:1").encode()),
    ]
    for number, some in enumerate((filtered[:1], [], filtered), 1):
        kept.node.node.command(Command(source_choice=SourceChoice(number=number, filtered=some)))
        await kept.mirror.sync_list_if_due()
        assert planned(kept).filtered_replicas == tuple(some)
    restored = Restored(tmp_path, planned(kept), kept.node.store)
    restored.close()
    restored.directory.close()
    assert restored.relay.state.choice == SourceChoice(number=1, filtered=filtered)


async def test_restore_reports_filtered_replicas_as_unknown_only_if_their_list_is_corrupt() -> None:
    kept = await kept_archive()
    assert planned(kept).filtered_replicas == ()  # as version 0.2.0 leaves it
    kept.node.store.put("backups/0000000001.json", b"damaged")
    assert planned(kept).filtered_replicas is None


@pytest.mark.parametrize("address", ["former:1", "other:1"])
def test_filtered_replicas_do_not_affect_the_first_source_after_a_restore(address: str) -> None:
    """Another server at the former address must not count as named by the operator."""
    source = ReceiverSession(source_address="former:1", source_uuid="a")
    config, filtered = SourceConfig(addresses=[address]), [FilteredReplica(user="shop")]
    expected = derive_source_record(config, source, has_session=False)
    expected.MergeFrom(SourceChoice(number=2, filtered=filtered))
    restored = SourceChoice(number=1, filtered=filtered)
    assert update_source_for_new_config(restored, gtids("a:1"), None, config, source) == expected


async def test_forgotten_backup_is_not_restored_even_if_the_store_denies_deletes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def refuse(_key: str) -> None:
        raise ArchiveStorageError("access denied")

    kept = await kept_archive()
    monkeypatch.setattr(kept.node.store, "delete", refuse)
    for forgotten in (False, True):
        note(kept, "monthly", forgotten=forgotten)
        assert await kept.mirror.sync_list_after_change() == ""
    assert not planned(kept).registered_backups


async def test_backup_list_is_uploaded_to_the_archive_after_an_object_store_outage_ends() -> None:
    kept = await kept_archive()
    await kept.mirror.sync_list_if_due()
    kept.node.store.calls_left = 0
    note(kept, "monthly")
    assert "the store is away" in await kept.mirror.sync_list_after_change()
    kept.node.store.calls_left = 1000
    await kept.mirror.sync_list_if_due()
    assert set(planned(kept).registered_backups) == {"monthly"}


async def test_a_restore_marks_backups_as_unknown_if_the_list_is_missing_stale_or_damaged() -> None:
    """Without a list, with one that an older leader may have outdated, and with a damaged one."""
    kept = await kept_archive()
    note(kept, "monthly")
    assert set(planned(kept).registered_backups) == {PLACEHOLDER_BACKUP_NAME}
    stale = BackupList(
        backups_by_name=kept.node.node.relay.state.backups,
        writer_cluster_identity=kept.node.node.relay.state.drawn_identity,
        all_members_update_list=False,
    )
    kept.node.store.put(next_backup_list_key([]), stale.encode())
    assert set(planned(kept).registered_backups) == {PLACEHOLDER_BACKUP_NAME, "monthly"}
    await kept.mirror.sync_list_if_due()
    assert set(planned(kept).registered_backups) == {"monthly"}
    objects, (key,) = kept.node.store.objects, find_backup_list_keys(kept.node.store)
    objects[key] = objects[key].replace(b":1-5", b":1-9")
    assert set(planned(kept).registered_backups) == {PLACEHOLDER_BACKUP_NAME}
    assert [key in each.problem for each in find_catalogue_faults(kept.node.catalogue)] == [True]
    await kept.mirror.step()
    assert set(planned(kept).registered_backups) == {"monthly"}


async def test_archive_retention_deletes_nothing_while_the_backup_list_is_unknown() -> None:
    kept = await kept_archive()
    note(kept, PLACEHOLDER_BACKUP_NAME)
    await kept.keeper.step()
    assert kept.left() == (5, 5)
    note(kept, PLACEHOLDER_BACKUP_NAME, forgotten=True)
    await kept.keeper.step()
    assert kept.left() == (3, 5)


async def test_stale_backup_list_uploaded_by_a_former_leader_is_overwritten(monkeypatch: pytest.MonkeyPatch) -> None:
    kept = await kept_archive()
    store, put = kept.node.store, kept.node.store.put
    identity = kept.node.node.relay.state.drawn_identity

    def overtaken(key: str, data: bytes) -> None:
        monkeypatch.setattr(store, "put", put)
        put(
            key, BackupList(backups_by_name={}, writer_cluster_identity=identity, all_members_update_list=True).encode()
        )
        put(key, data)

    monkeypatch.setattr(store, "put", overtaken)
    note(kept, "monthly")
    assert await kept.mirror.sync_list_after_change() == ""
    assert set(planned(kept).registered_backups) == {"monthly"}


async def test_backup_list_from_another_cluster_blocks_archive_deletions() -> None:
    kept = await kept_archive()
    foreign = BackupList(backups_by_name={}, writer_cluster_identity=7, all_members_update_list=True)
    kept.node.store.put("backups/0000000001.json", foreign.encode())
    for step in (kept.mirror.sync_list_if_due, kept.keeper.step):
        with pytest.raises(ArchiveObjectConflictError, match="another cluster"):
            await step()
    assert kept.left() == (5, 5)
    assert set(planned(kept).registered_backups) == {PLACEHOLDER_BACKUP_NAME}
