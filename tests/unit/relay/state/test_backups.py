"""Notes of backups in the replicated state: their limits, and that no record loses them."""

import pytest

from kingbus.base.pb.command_pb2 import BackupNote, Command, Purge
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.state import backups
from kingbus.relay.state.relay_state import RelayState
from tests.support.relay_logs import UUID_A, BinlogFile, gtids, packets_of
from tests.support.state.applied_commands import Applied


def note(name: str, text: str, time: int = 1) -> Command:
    return Command(backup_note=BackupNote(name=name, gtids=gtids(text).encode(), time=time))


def forget(name: str) -> Command:
    return Command(backup_note=BackupNote(name=name, forgotten=True))


def told(state: RelayState) -> dict[str, str]:
    return {name: str(backup.gtids) for name, backup in state.backups.items()}


def test_backup_record_can_be_added_replaced_and_removed() -> None:
    applied = Applied()
    assert applied.apply(note("sunday", "a:1-5")).is_accepted
    assert applied.apply(note("sunday", "a:1-9", time=7)).is_accepted
    assert applied.state.backups["sunday"] == (gtids("a:1-9"), 7)
    again = RelayState.from_record(applied.state.to_record())
    assert again.backups == applied.state.backups
    assert applied.apply(forget("sunday")).is_accepted
    assert not applied.state.backups
    assert "no backup named sunday" in applied.apply(forget("sunday")).reason


@pytest.mark.parametrize("name", ["", "two words", "-x", "a" * 65, "new\nline"])
def test_backup_record_with_an_invalid_name_is_refused(name: str) -> None:
    assert "name" in Applied().apply(note(name, "a:1")).reason


def test_backup_record_with_a_malformed_gtid_set_is_refused() -> None:
    command = Command(backup_note=BackupNote(name="one", gtids=b"\x01"))
    assert "malformed" in Applied().apply(command).reason


def test_backup_records_are_limited_in_number_and_size(monkeypatch: pytest.MonkeyPatch) -> None:
    """Of their number and of their size; a note can be replaced all the same."""
    monkeypatch.setattr(backups, "BACKUPS_MAX", 2)
    applied = Applied()
    assert applied.apply(note("one", "a:1")).is_accepted
    assert applied.apply(note("two", "a:1")).is_accepted
    assert "2 registered backups" in applied.apply(note("three", "a:1")).reason
    assert applied.apply(note("two", "a:1-2")).is_accepted
    monkeypatch.setattr(backups, "BACKUPS_BYTES_MAX", 100)
    assert "exceed" in applied.apply(note("two", "a:1:3:5:7:9:11")).reason
    assert applied.apply(note("two", "a:1-3")).is_accepted


def test_state_saved_at_the_start_of_a_binlog_includes_the_backups_recorded_so_far() -> None:
    """A new member begins with them and applies what came after."""
    applied = Applied()
    state, cutter = applied.state, applied.session()
    applied.apply(note("old", "a:1"))
    applied.apply(note("changed", "a:1"))
    known, starts = {}, {}
    for part in range(1, 4):
        known[part] = told(state)
        file = BinlogFile(f"binlog.{part:06d}", UUID_A, state.executed.copy())
        file.transaction(part)
        changes = applied.batch(cutter, file, packets_of(file.events))
        assert changes.start is not None
        starts[part] = changes.start[1]
        assert not starts[part].backups
        applied.apply(note("changed", f"a:1-{part + 1}"))
        applied.apply(note(f"new-{part}", "a:1"))
        if part == 2:
            applied.apply(forget("old"))
    state = RelayState.from_record(state.to_record(), applied.file_rows.values())
    for first in range(1, 4):
        purge = Command(purge=Purge(first_index=state.file(first).first_index))  # type: ignore[union-attr]
        state.apply(state.index + 1, purge)
        whole = RelayState.from_record(state.rebuild_state_at_oldest_file(starts[first]))
        assert told(whole) == known[first]


def test_backup_contains_the_gtids_in_its_gtid_set_or_up_to_its_mariadb_position() -> None:
    """MariaDB's names the last transaction of each domain, from whichever server."""
    backup = backups.RegisteredBackup(gtids("a:1-5"), 1)
    assert backup.contains_gtids(gtids("a:2-5"))
    assert not backup.contains_gtids(gtids("a:5-6"))
    backup = backups.RegisteredBackup(GtidSet.parse("0-1-5,1-1-3"), 1)
    assert backup.contains_gtids(GtidSet.parse("0-2-4"))
    assert not backup.contains_gtids(GtidSet.parse("1-2-4"))
    assert not backup.contains_gtids(GtidSet.parse("2-1-1"))
