"""Checks of a database against its log: one that fits, and every kind of wrong row."""

import pytest

from kingbus.base.pb.record_pb2 import BatchRow
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.cluster.storage.state_store import StateDatabaseWrite, StateStore
from kingbus.relay.log.check import StateDatabaseMismatchError, verify_state_against_raft_log
from tests.damage.history import made
from tests.damage.member import Machine, Promised, live


@pytest.fixture(params=[3, 6], ids=["from the beginning", "behind a purge"])
def member(tmp_path, request):
    """A directory with real files. With several binlog files, the first ones have been purged."""
    live(Machine(tmp_path), made(files=request.param, size=2500), Promised())
    return tmp_path


def check(path):
    """Check a directory, and return where the check ended."""
    log = RaftLogStore.open_for_reading(path / "log")
    database = StateStore.open_for_reading(path / "state")
    try:
        return list(verify_state_against_raft_log(database, log))[-1]
    finally:
        database.close()
        log.close()


def change(path, write):
    """Have something else written."""
    database = StateStore.open(path / "state")
    try:
        applied, term = database.read_applied_index_and_term()
        rows = database.read_batch_metadata_rows(0, 0, 1 << 20)
        files = database.file_rows(0)
        database.write(write(applied, term, rows, files, database))
    finally:
        database.close()


def test_state_check_passes_on_intact_member_data_without_modifying_files(member):
    """The check starts at the beginning of the log and changes nothing."""
    before = {path: path.read_bytes() for path in member.rglob("*") if path.is_file()}

    done, last = check(member)

    assert done == last > 20
    after = {path: path.read_bytes() for path in member.rglob("*") if path.is_file()}
    assert {path for path in before if before[path] != after[path]} <= {member / "log" / "LOCK"}


def other_row(applied, term, rows, files, _):
    index, row = rows[len(rows) // 2]
    row.end_position += 1
    return StateDatabaseWrite(applied=applied, term=term, batches=[(index, row)])


def one_row_less(applied, term, rows, files, _):
    return StateDatabaseWrite(applied=applied, term=term, deleted_batch_indexes=[rows[len(rows) // 2][0]])


def one_row_more(applied, term, rows, files, _):
    return StateDatabaseWrite(applied=applied, term=term, batches=[(applied, BatchRow(file=1))])


def behind_the_last(applied, term, rows, files, _):
    return StateDatabaseWrite(applied=applied, term=term, batches=[(applied + 9, BatchRow(file=1))])


def other_file(applied, term, rows, files, _):
    files[0].last_time += 1
    return StateDatabaseWrite(applied=applied, term=term, files=[files[0]])


def other_state(applied, term, rows, files, database):
    record = database.checkpoint()
    record.epoch += 1
    return StateDatabaseWrite(applied=applied, term=term, checkpoint=record)


def ahead(applied, term, rows, files, _):
    return StateDatabaseWrite(applied=applied + 1000, term=term)


@pytest.mark.parametrize(
    "write", [other_row, one_row_less, one_row_more, behind_the_last, other_file, other_state, ahead]
)
def test_state_check_raises_if_the_state_database_differs_from_the_raft_log(member, write):
    """Different, missing and surplus rows, a wrong state, and an impossible index."""
    change(member, write)

    with pytest.raises(StateDatabaseMismatchError):
        check(member)
