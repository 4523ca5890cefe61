"""A node notices the files that its archive loses, but not those that kingbus deletes."""

from pathlib import Path

import pytest
import trio

from kingbus.archive.errors import ArchiveStorageError
from kingbus.archive.node.checks import ArchiveVerifier
from kingbus.archive.node.keep_policy import RetentionLimits, stored_bytes
from kingbus.archive.node.loss_watch import BUCKET_SURVEY_SECONDS, LossWatch
from kingbus.base.pb.command_pb2 import BackupNote, Command
from tests.support.archive.retention import DAY, NOW, Kept, archive
from tests.support.archived_node import ArchivedNode
from tests.support.memory_store import MemoryStore
from tests.support.relay_logs import gtids
from tests.support.relay_node import run_inline

NO_LIMITS = RetentionLimits()


class Watched:
    """A node that has just started, with the log and store of `like`, and its watch."""

    def __init__(self, like: ArchivedNode, folder: Path, keep: RetentionLimits = NO_LIMITS) -> None:
        node = self.node = ArchivedNode(like.node, store=like.store)
        self.now = NOW
        self.limits = [keep]
        checks = ArchiveVerifier(archiver=node.archiver, runner=run_inline, refresh=node.archiver.reload_catalogue)
        self.watch = LossWatch(
            archiver=node.archiver,
            store=node.store,
            runner=run_inline,
            purged=checks.purged,
            keep=keep,
            limits=lambda: self.limits,
            file=folder / "record",
            survey_seconds=BUCKET_SURVEY_SECONDS,
            clock=lambda: self.now,
        )

    async def look(self, seconds: float = BUCKET_SURVEY_SECONDS) -> set[int]:
        await trio.sleep(seconds)
        await self.node.archiver.reload_catalogue()
        await self.watch.step()
        return set(self.watch.lost)

    def remove(self, *parts: str) -> dict[str, bytes]:
        objects = self.node.store.objects
        return {key: objects.pop(key) for key in list(objects) if any(part in key for part in parts)}

    def note(self, name: str, last: int) -> None:
        note = BackupNote(name=name, gtids=gtids(f"a:1-{last}").encode(), time=int(self.now))
        self.node.node.command(Command(backup_note=note))


async def watched_archive(folder: Path, keep: RetentionLimits = NO_LIMITS) -> Watched:
    """Five files are archived, and the log has the last of them."""
    watched = Watched((await archive())[0], folder, keep)
    assert not await watched.look()
    return watched


@pytest.mark.parametrize("removed", ["binlog.000001", "files/binlog.000001", "catalogue/0000000001"])
@pytest.mark.parametrize("restarts", [False, True])
async def test_a_lost_file_is_reported_until_it_is_back(
    autojump_clock: object, tmp_path: Path, removed: str, restarts: bool
) -> None:
    watched = await watched_archive(tmp_path)
    watched.note("old", 2)
    watched.note("later", 7)
    objects = watched.remove(removed)
    watched = Watched(watched.node, tmp_path) if restarts else watched
    assert await watched.look() == {1}
    assert list(watched.watch.incomplete) == ["old"]
    watched.node.store.objects |= objects
    assert not await watched.look()
    assert not watched.watch.incomplete


async def test_a_missing_mount_after_a_restart_is_a_loss(autojump_clock: object, tmp_path: Path) -> None:
    watched = await watched_archive(tmp_path)
    watched.node.store = MemoryStore()
    assert await Watched(watched.node, tmp_path).look() == {1, 2, 3, 4}


@pytest.mark.parametrize("removed", ["binlog.000001", "files/binlog.000001"])
async def test_only_a_complete_backup_that_is_noted_after_a_loss_ends_it(
    autojump_clock: object, tmp_path: Path, removed: str
) -> None:
    watched = await watched_archive(tmp_path)
    watched.note("before", 20)
    watched.now += 60
    watched.remove(removed)
    assert await watched.look() == {1}
    watched.now += 60
    watched.note("incomplete", 2)
    assert await watched.look() == {1}
    watched.note("after", 20)
    assert not await watched.look()
    assert not await watched.look()


async def test_a_loss_ends_after_two_days_unless_the_catalogue_lists_the_file(
    autojump_clock: object, tmp_path: Path
) -> None:
    watched = await watched_archive(tmp_path)
    watched.remove("binlog.000001", "files/binlog.000002")
    assert await watched.look() == {1, 2}
    watched.now += 3 * DAY
    assert await watched.look() == {2}
    watched.remove("binlog.000002")
    assert not await watched.look()


@pytest.mark.parametrize("by_size", [False, True])
async def test_expiry_is_no_loss_but_a_further_deletion_is(
    autojump_clock: object, tmp_path: Path, by_size: bool
) -> None:
    """The node learns of the limit from another member only after its first look."""
    watched = await watched_archive(tmp_path)
    size = sum(map(stored_bytes, watched.node.catalogue.entries()[2:]))
    keep = RetentionLimits(size=size) if by_size else RetentionLimits(age_seconds_max=13.5 * DAY)
    watched.limits.append(keep)
    await Kept(watched.node, keep).keeper.step()
    assert len(watched.node.catalogue) == 3
    assert not await watched.look()
    watched.remove("binlog.000003")
    assert await watched.look() == {3}


@pytest.mark.parametrize("removed", ["binlog.000005", "files/binlog.000005"])
async def test_a_lost_file_that_the_log_has_is_archived_again(
    autojump_clock: object, tmp_path: Path, removed: str
) -> None:
    watched = await watched_archive(tmp_path)
    objects = dict(watched.node.store.objects)
    watched.remove(removed)
    assert not await watched.look()
    assert watched.node.archiver.status().files_behind == 1
    await watched.node.archive_all()
    assert watched.node.store.objects == objects
    status = watched.node.archiver.status()
    assert (status.files_behind, status.damage_messages) == (0, [])


class ColdStore(MemoryStore):
    is_cold = True

    def get(self, key: str, start: int, size_max: int) -> bytes:
        if self.is_cold and key.startswith("files/"):
            raise ArchiveStorageError(f"{key}: InvalidObjectState")
        return super().get(key, start, size_max)


async def test_an_old_file_that_is_refused_twice_is_reported(autojump_clock: object, tmp_path: Path) -> None:
    node, _ = await archive()
    store = ColdStore()
    store.objects, node.store = node.store.objects, store
    watched = Watched(node, tmp_path)
    await watched.look()
    assert not watched.watch.unreadable
    await watched.look(30)
    assert "files/binlog.000001" in watched.watch.unreadable
    store.is_cold = False
    await watched.look(30)
    assert not watched.watch.unreadable


async def test_a_sound_bucket_costs_two_requests_in_ten_minutes(autojump_clock: object, tmp_path: Path) -> None:
    watched = await watched_archive(tmp_path)
    store, requests = watched.node.store, 0
    for _ in range(20):
        await trio.sleep(30)
        await watched.node.archiver.reload_catalogue()
        before = store.calls_left
        await watched.watch.step()
        requests += before - store.calls_left
    assert requests == 2
