"""What is deleted from an archive: the oldest files, and never what somebody needs."""

import contextlib

import pytest
import trio

from kingbus.archive.errors import ArchiveStorageError
from kingbus.archive.files.archived_file import ArchivedFile
from kingbus.archive.node.archiver import CATALOGUE_REFRESH_SECONDS
from kingbus.archive.node.cleanup import (
    CLEANUP_POLL_SECONDS,
    OBJECT_DELETION_DELAY_SECONDS,
    ORPHAN_SEARCH_PAUSE_SECONDS,
    OVER_LIMIT_REPORT_DELAY_SECONDS,
)
from kingbus.archive.node.keep_policy import (
    RetentionLimits,
    explain_undeletable_excess_files,
    select_files_to_delete,
    stored_bytes,
)
from kingbus.archive.node.problems import build_over_limit_problem
from kingbus.base.pb.command_pb2 import BackupNote, Command, LogEnd, User, UserChanges
from kingbus.mysql.servers.copies import Copy, Losses
from kingbus.relay.state.backups import RegisteredBackup
from tests.support.archive.retention import DAY, NOW, Kept, archive, kept_archive
from tests.support.archived_node import ArchivedNode
from tests.support.printed_commands import assert_complete
from tests.support.relay_logs import gtids
from tests.support.relay_node import by_gtid


def ordinals(files: list[ArchivedFile]) -> list[int]:
    return [file.row.ordinal for file in files]


async def test_files_expire_by_the_time_they_were_received() -> None:
    """The times in their events do not matter. What the log holds stays."""
    _, files = await archive()
    held = files[-1].row.ordinal
    for days, gone in ((20, []), (14.5, [1]), (13.5, [1, 2]), (1, [1, 2, 3, 4])):
        keep = RetentionLimits(age_seconds_max=days * DAY)
        assert ordinals(select_files_to_delete(files, keep, first_held=held, now=NOW)) == gone
    assert ordinals(select_files_to_delete(files, RetentionLimits(age_seconds_max=1), first_held=3, now=NOW)) == [1, 2]


async def test_files_without_a_receive_time_expire_by_the_time_of_the_next_file() -> None:
    """Their entries do not say when they were received."""
    _, files = await archive()
    for file in files[:2]:
        file.row.first_received = file.row.last_received = 0
    keep = RetentionLimits(age_seconds_max=12.5 * DAY)
    assert ordinals(select_files_to_delete(files, keep, first_held=9, now=NOW)) == [1, 2, 3]
    keep = RetentionLimits(age_seconds_max=13.5 * DAY)
    assert ordinals(select_files_to_delete(files, keep, first_held=9, now=NOW)) == []


async def test_files_are_deleted_until_the_archive_fits_its_size_limit() -> None:
    """The newest one stays, however large it is."""
    _, files = await archive()
    sizes = [stored_bytes(file) for file in files]
    for size, gone in ((sum(sizes), []), (sum(sizes) - 1, [1]), (sum(sizes[3:]), [1, 2, 3])):
        assert ordinals(select_files_to_delete(files, RetentionLimits(size=size), first_held=9, now=NOW)) == gone
    assert ordinals(select_files_to_delete(files, RetentionLimits(size=1), first_held=9, now=NOW)) == [1, 2, 3, 4]


async def test_retention_keeps_archived_binlogs_that_are_being_read_or_needed_by_a_backup() -> None:
    """Nor anything after it: what is left has no gap."""
    _, files = await archive()
    keep = RetentionLimits(age_seconds_max=1)

    def gone(*had: str, read: set[str] | None = None) -> list[int]:
        backups = [RegisteredBackup(gtids(each), 1) for each in had]
        found = select_files_to_delete(files, keep, first_held=9, read=read or set(), backups=backups, now=NOW)
        return ordinals(found)

    assert gone(read={files[2].row.served_name}) == [1, 2]
    assert gone("a:1-30") == [1, 2, 3, 4]
    assert gone("a:1-10") == [1, 2]
    assert gone("a:1-9", "a:1-30") == [1]
    assert gone("b:1-9") == []


async def test_retention_keeps_given_up_transactions_only_for_a_backup_from_before_their_copy() -> None:
    _, files = await archive()
    keep, losses = (
        RetentionLimits(age_seconds_max=1),
        Losses(gtids("a:1-30,b:1"), [Copy(gtids("b:1"), gtids("a:1-30"))]),
    )
    for had, gone in (("a:1-10", [1, 2]), ("b:1", [1, 2, 3, 4])):
        backups = [RegisteredBackup(gtids(had), 1)]
        found = select_files_to_delete(files, keep, first_held=9, backups=backups, losses=losses, now=NOW)
        assert ordinals(found) == gone


async def test_retention_report_names_the_backup_that_blocks_deleting_the_oldest_file() -> None:
    """Such as one of a server that is gone, which nobody remembers."""
    _, files = await archive()
    backups = {name: RegisteredBackup(gtids(had), 1) for name, had in (("new", "a:1-30"), ("old", "b:1-9"))}
    found = explain_undeletable_excess_files(
        files, RetentionLimits(age_seconds_max=DAY), first_held=9, backups=backups, now=NOW
    )
    assert found is not None and (found.reason, found.name) == ("backup", "old")
    assert (
        explain_undeletable_excess_files(
            files, RetentionLimits(age_seconds_max=100 * DAY), first_held=9, backups=backups, now=NOW
        )
        is None
    )
    del backups["old"]
    assert (
        explain_undeletable_excess_files(
            files, RetentionLimits(age_seconds_max=DAY), first_held=9, backups=backups, now=NOW
        )
        is None
    )


@pytest.mark.parametrize("changes_leader", [False, True])
async def test_grace_period_of_an_expired_binlog_is_not_extended_by_later_deletions(
    autojump_clock: object, changes_leader: bool
) -> None:
    """A file is purged every 10 s. Each object stays for its own grace period, and little more."""
    node, _ = await archive(40, held=40)
    await node.archiver.reload_catalogue()
    kept = Kept(node, RetentionLimits(size=1))
    unlisted_at: dict[str, float] = {}
    stayed: dict[str, float] = {}
    for poll in range(72):
        if poll % 2:
            node.purge(1)
        node.leads = not changes_leader or poll % 4 < 3
        await kept.keeper.step()
        for name in (f"binlog.{at:06}" for at in range(1, node.archiver.files()[0].row.ordinal)):
            since = unlisted_at.setdefault(name, trio.current_time())
            if f"files/{name}" not in node.store.objects:
                stayed.setdefault(name, trio.current_time() - since)
        await trio.sleep(CLEANUP_POLL_SECONDS)
    assert len(stayed) > 20
    assert min(stayed.values()) >= OBJECT_DELETION_DELAY_SECONDS
    assert max(stayed.values()) <= OBJECT_DELETION_DELAY_SECONDS + ORPHAN_SEARCH_PAUSE_SECONDS + CLEANUP_POLL_SECONDS


@pytest.mark.parametrize(
    ("reason", "words"),
    [
        ("log", "`kingbus binlog purge --to binlog.000005`"),
        ("backup", "`kingbus backup forget one`"),
        ("recovery", "`kingbus recover remove r`"),
        ("reader", "binlog.000002 is being read"),
        ("member", "a member does not say"),
    ],
)
@pytest.mark.parametrize("keep", [RetentionLimits(size=1), RetentionLimits(age_seconds_max=DAY)])
async def test_archive_that_retention_cannot_shrink_to_its_limit_is_reported_with_the_reason(
    autojump_clock: object, keep: RetentionLimits, reason: str, words: str
) -> None:
    node, _ = await archive(held=4 if reason == "log" else 2)
    await node.archiver.reload_catalogue()
    kept = Kept(node, keep)
    if reason == "backup":
        note = BackupNote(name="one", gtids=gtids("a:1-5").encode(), time=1)
        node.node.command(Command(backup_note=note))
    if reason == "recovery":
        user = User(name="r", end=LogEnd(file=1))
        node.node.command(Command(user_changes=UserChanges(users=[user])))
    kept.read = {"reader": {"binlog.000002"}, "member": None}.get(reason, set())
    await kept.keeper.step()
    assert not kept.keeper.persistent_over_limit_report, "it may pass"
    await trio.sleep(OVER_LIMIT_REPORT_DELAY_SECONDS)
    await kept.keeper.step()
    found = kept.keeper.persistent_over_limit_report
    assert found is not None and found.reason == reason
    problem = build_over_limit_problem(found)
    assert words in f"{problem.text} {problem.advice}"
    assert_complete(problem.action, problem.advice)

    kept.read = set()
    node.node.command(Command(backup_note=BackupNote(name="one", forgotten=True)))
    node.node.command(Command(user_changes=UserChanges(dropped=["r"])))
    if reason == "log":
        node.purge(2)
    await kept.keeper.step()
    assert kept.keeper.persistent_over_limit_report is None
    assert kept.left()[0] == 1, "the newest file always stays, which is no problem"


async def test_retention_deletes_a_binlog_some_time_after_its_catalogue_entry(autojump_clock: object) -> None:
    """Until all members know that it is gone. Then the rest is served without a gap."""
    kept = await kept_archive()
    assert kept.left() == (5, 5)
    await kept.keeper.step()
    assert kept.left() == (3, 5)
    await trio.sleep(CATALOGUE_REFRESH_SECONDS)
    await kept.keeper.step()
    assert kept.left() == (3, 5)
    await trio.sleep(OBJECT_DELETION_DELAY_SECONDS)
    await kept.keeper.step()
    assert kept.left() == (3, 3)
    replica = await kept.node.dump(by_gtid("a:1-10"))
    assert replica.refusal is None
    assert kept.node.dumper.state.purged == gtids("a:1-10")


async def test_retention_deletes_nothing_until_all_members_report_which_binlogs_are_in_use(
    autojump_clock: object,
) -> None:
    kept = await kept_archive()
    kept.read = None
    await kept.keeper.step()
    assert kept.left() == (5, 5)
    kept.read = {"files/binlog.000002"}
    await kept.keeper.step()
    assert kept.left() == (4, 5)
    kept.read = {"binlog.000001"}  # a dump began just before its entry went
    await trio.sleep(OBJECT_DELETION_DELAY_SECONDS)
    await kept.keeper.step()
    assert kept.left() == (3, 5)


async def test_retention_keeps_the_binlogs_a_backup_needs_until_the_backup_is_forgotten(autojump_clock: object) -> None:
    """Until it is forgotten."""
    kept = await kept_archive()
    node = kept.node.node
    note = BackupNote(name="one", gtids=gtids("a:1-5").encode(), time=1)
    node.command(Command(backup_note=note))
    await kept.keeper.step()
    assert kept.left() == (4, 5)
    node.command(Command(backup_note=BackupNote(name="one", forgotten=True)))
    await kept.keeper.step()
    assert kept.left() == (3, 5)


async def test_active_recovery_prevents_deletion_of_the_archived_files_it_needs(autojump_clock: object) -> None:
    """Its server may still be being restored."""
    kept = await kept_archive()
    node = kept.node.node
    user = User(name="r", end=LogEnd(file=1))
    node.command(Command(user_changes=UserChanges(users=[user])))
    await kept.keeper.step()
    assert kept.left() == (5, 5)
    node.command(Command(user_changes=UserChanges(dropped=["r"])))
    await kept.keeper.step()
    assert kept.left() == (3, 5)


async def test_only_the_current_leader_deletes_orphaned_archive_objects(autojump_clock: object) -> None:
    """The objects of entries that are gone; what it does not know stays."""
    kept = await kept_archive()
    kept.node.store.objects |= {"files/readme.txt": b"", "files/binlog.000099": b""}
    await kept.keeper.step()
    kept.node.leads = False
    await trio.sleep(OBJECT_DELETION_DELAY_SECONDS)
    await kept.keeper.step()
    assert kept.left() == (3, 7)
    kept.node.leads = True
    await kept.keeper.step()
    await trio.sleep(OBJECT_DELETION_DELAY_SECONDS)
    await kept.keeper.step()
    assert kept.left() == (3, 5)
    assert "files/readme.txt" in kept.node.store.objects
    assert "files/binlog.000099" in kept.node.store.objects


async def test_retention_keeps_a_file_whose_catalogue_entry_is_damaged(autojump_clock: object) -> None:
    """The entry may be of a later version."""
    kept = await kept_archive()
    kept.node.store.objects["catalogue/0000000001-binlog.000001.json"] = b"{}"
    other = ArchivedNode(kept.node.node, store=kept.node.store)
    await other.archiver.reload_catalogue()
    keeper = Kept(other, RetentionLimits(age_seconds_max=100 * DAY))
    for _ in range(2):
        await keeper.keeper.step()
        await trio.sleep(OBJECT_DELETION_DELAY_SECONDS)
    assert keeper.left() == (5, 5)


async def test_retention_keeps_a_file_whose_catalogue_entry_is_missing_from_a_listing(
    autojump_clock: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Some stores list a new object late, and nothing brings a deleted file back."""
    kept = await kept_archive()
    store = kept.node.store
    other, listed = ArchivedNode(kept.node.node, store=store), store.names

    def names(prefix: str, after: str = "") -> list[str]:
        found = listed(prefix, after)
        return found[1:] if prefix == "catalogue/" else found

    monkeypatch.setattr(store, "names", names)
    keeper = Kept(other, RetentionLimits(age_seconds_max=100 * DAY))
    await other.archiver.reload_catalogue()
    for _ in range(2):
        await keeper.keeper.step()
        await trio.sleep(OBJECT_DELETION_DELAY_SECONDS)
    monkeypatch.undo()
    assert keeper.left() == (5, 5)


@pytest.mark.parametrize("calls", range(1, 12))
async def test_interrupted_deletion_never_leaves_a_catalogue_entry_without_its_binlog(
    autojump_clock: object, calls: int
) -> None:
    """There is never an entry without its file; in the end the same is left."""
    kept = await kept_archive()
    kept.node.store.calls_left = calls
    for _ in range(4):
        with contextlib.suppress(ArchiveStorageError):
            await kept.keeper.step()
        kept.node.store.calls_left = 1 << 30
        entries, files = kept.left()
        assert entries <= files
        await trio.sleep(OBJECT_DELETION_DELAY_SECONDS)
    assert kept.left() == (3, 3)


async def test_without_retention_limits_cleanup_deletes_only_unfinished_uploads(autojump_clock: object) -> None:
    kept = await kept_archive()
    for key in ("files/binlog.000009", "open/0000000009-binlog.000009", "catalogue/9.json"):
        kept.node.store.parts[key] = [b"x"]
    keeper = Kept(kept.node, RetentionLimits())
    await keeper.keeper.step()
    assert keeper.left() == (5, 5)
    assert not kept.node.store.parts


async def test_archive_status_shows_an_error_while_the_store_denies_deletes(autojump_clock: object) -> None:
    """As where the policy lacks s3:DeleteObject; archiving goes on."""
    kept = await kept_archive()

    def refuse(_key: str) -> None:
        raise ArchiveStorageError("DELETE: AccessDenied")

    kept.node.store.delete = refuse  # type: ignore[method-assign]
    kept.node.archiver.also["housekeeping"] = kept.keeper.delete_expired_files_if_due
    async with trio.open_nursery() as nursery:
        nursery.start_soon(kept.node.archiver.run)
        await trio.sleep(100)
        assert "AccessDenied" in kept.node.archiver.status().error
        del kept.node.store.delete  # type: ignore[attr-defined]
        await trio.sleep(200)
        assert kept.node.archiver.status().error == ""
        nursery.cancel_scope.cancel()
    assert kept.left() == (3, 3)
