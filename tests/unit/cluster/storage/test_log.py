"""Properties of the log that the model test does not show."""

import contextlib
import errno
import itertools
import threading
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from kingbus.cluster.storage.errors import (
    CorruptRecordError,
    DirectoryInUseError,
    DiskFullError,
    FatalStorageError,
    NotEnoughSpaceError,
    StorageError,
    WrongNodeIdentityError,
)
from kingbus.cluster.storage.files import LocalFileSystem
from kingbus.cluster.storage.log import RaftLogStore, RaftLogWriteRequest
from kingbus.cluster.storage.record import RECORD_BODY_BYTES_MAX, RECORD_HEADER_BYTES, encode_record_header
from kingbus.cluster.storage.replay import SegmentScanner
from kingbus.cluster.storage.segment import POINT_BYTES, PREALLOCATED_SEGMENT_FILE, Segment
from kingbus.raft.storage import CompactedError, SnapshotTemporarilyUnavailableError, UnavailableError
from kingbus.raft.types import ConfState, Entry, EntryType, HardState, Snapshot, entry_size
from tests.support.storage.logs import append, commit, entry
from tests.support.storage.simulated_disk import PowerLostError, SimulatedDisk

NO_LIMIT = 1 << 60


def test_a_new_log_is_empty(logs):
    """A log that was just made holds nothing, and says so as the core asks."""
    store = logs.open()

    assert (store.first_index(), store.last_index(), store.term(0)) == (1, 0, 0)
    assert store.initial_state() == (HardState(), ConfState())
    assert store.entries(1, 1, NO_LIMIT) == []
    with pytest.raises(CompactedError):
        store.entries(0, 1, NO_LIMIT)
    with pytest.raises(UnavailableError):
        store.entries(1, 2, NO_LIMIT)
    with pytest.raises(UnavailableError):
        store.term(1)


def test_appending_entries_with_hard_state_needs_one_fdatasync(logs):
    """Entries and hard state of a gathered write are made durable together, by one fdatasync."""
    store = logs.open()
    logs.disk.counts.clear()

    append(store, *[entry(i, b"x" * 50) for i in range(1, 20)], hard_state=commit(3))

    assert logs.disk.counts["fdatasync"] == 1
    assert logs.disk.counts["fsync"] == 0


def test_append_stores_a_precomputed_entry_checksum_without_recomputing(logs):
    """The sum that an entry carries stands in its record: a wrong one is found by the reader."""
    store = logs.open()
    append(store, Entry(1, 1, EntryType.NORMAL, b"abc", checksum=0x12345678))

    with pytest.raises(CorruptRecordError, match="body of entry 1"):
        store.read(1, 2, NO_LIMIT)


def test_entries_read_from_disk_carry_their_verified_checksum(logs):
    """What is read comes with the sum that was verified, so that peers need not compute it."""
    store = logs.open(cache_bytes=0)
    append(store, Entry(1, 1, EntryType.NORMAL, b"123456789"))

    assert [e.checksum for e in store.entries(1, 2, NO_LIMIT)] == [0xCBF43926]


def test_read_returns_exactly_the_entries_that_fit_the_size_limit(logs):
    """Entries whose sizes sum up to the limit all pass, one byte less leaves the last out."""
    store = logs.open()
    made = [entry(index, bytes(50 * index)) for index in range(1, 6)]
    append(store, *made)
    size = sum(map(entry_size, made[1:4]))

    for read in (store.read, store.cached):
        assert [e.index for e in read(2, 6, size)] == [2, 3, 4]
        assert [e.index for e in read(2, 6, size - 1)] == [2, 3]
        assert [e.index for e in read(2, 6, 0)] == [2]


def test_entry_cache_is_bounded_and_serves_recent_entries_without_disk_reads(logs):
    """Recent entries come from memory; older ones are not in it, whatever their number."""
    store = logs.open(cache_bytes=10_000, segment_bytes=1 << 20)
    for index in range(1, 101):
        append(store, entry(index, b"x" * 700))

    assert store.cached(100, 101, NO_LIMIT) is not None
    assert store.cached(95, 101, NO_LIMIT) is not None
    assert store.cached(90, 101, NO_LIMIT) is None
    logs.disk.counts.clear()
    store.entries(95, 101, NO_LIMIT)
    assert logs.disk.counts["pread"] == 0


def test_opening_the_log_reads_only_the_headers_of_closed_segments(logs):
    """Of closed segments only the headers are read, however many there are."""
    store = logs.open(segment_bytes=64 << 10)
    for index in range(1, 600):
        append(store, entry(index, b"x" * 5000))
    store.close()
    closed = len(logs.segment_paths()) - 1
    assert closed > 40
    logs.disk.counts.clear()

    store = logs.open(segment_bytes=64 << 10)

    assert logs.disk.counts["bytes read"] <= (64 << 10) * 2 + closed * 200
    assert store.last_index() == 599
    assert store.term(5) == 1  # from the headers alone
    assert logs.disk.counts["bytes read"] <= (64 << 10) * 2 + closed * 200


def test_reading_one_entry_from_a_closed_segment_does_not_scan_the_segment(logs):
    """The index at a segment's end leads to any entry, without a scan of the segment."""
    store = logs.open(segment_bytes=1 << 20, cache_bytes=0)
    for first in range(1, 20_001, 100):
        append(store, *[entry(i, i.to_bytes(200, "big")) for i in range(first, first + 100)])
    store.close()
    store = logs.open(segment_bytes=1 << 20, cache_bytes=0)
    logs.disk.counts.clear()

    found = store.read(2345, 2346, NO_LIMIT)

    assert found[0].data == (2345).to_bytes(200, "big")
    assert logs.disk.counts["bytes read"] < 70 << 10


def test_segment_index_is_sparse_for_many_small_entries(logs):
    """Ten million small entries must not fill the memory: the index grows with bytes."""
    store = logs.open(segment_bytes=8 << 20, cache_bytes=0)
    for first in range(1, 30_001, 1000):
        append(store, *[entry(i, b"tiny") for i in range(first, first + 1000)])

    index = store._segments[-1].index
    assert 30_000 // 128 <= len(index.points) <= 30_000 // 100
    assert len(index.terms) == 1


def test_indexes_of_closed_segments_in_memory_are_bounded(logs):
    """Reading through a long log does not collect the index of each segment."""
    store = logs.open(segment_bytes=4096, cache_bytes=0)
    for index in range(1, 201):
        append(store, entry(index, b"x" * 3000))
    store.read(1, 201, NO_LIMIT)

    loaded = [segment for segment in store._segments if segment.index is not None]
    assert len(store._segments) > 150
    assert len(loaded) <= 65


def test_an_entry_larger_than_a_segment_is_kept(logs):
    """One entry always passes."""
    store = logs.open(segment_bytes=4096)
    data = Random(1).randbytes(20_000)
    append(store, entry(1, b"small"), entry(2, data), entry(3, b"small"))
    store.close()
    store = logs.open(segment_bytes=4096)

    assert [e.data for e in store.read(1, 4, NO_LIMIT)] == [b"small", data, b"small"]


def test_entry_above_the_maximum_record_size_is_refused(logs):
    """A body that no reader would accept is not written."""
    store = logs.open()

    with pytest.raises(StorageError, match="a record holds at most"):
        append(store, entry(1, bytes(RECORD_BODY_BYTES_MAX + 1)))


def test_segments_with_only_hard_state_records_roll_over_and_are_deleted(logs):
    """Hard states without entries go on to a new segment too, and the old one leaves the disk."""
    store = logs.open(segment_bytes=4096)
    for term in range(1, 500):
        append(store, hard_state=HardState(term, 1, 0))
    store.note_idle()

    assert len(logs.segment_paths()) == 1
    assert store.total_record_bytes < 4096 * 2
    store.close()
    assert logs.open(segment_bytes=4096).initial_state()[0] == HardState(499, 1, 0)


def test_the_same_hard_state_is_not_written_again(logs):
    """A write that changes nothing costs nothing."""
    store = logs.open()
    append(store, hard_state=commit(0, term=3))
    logs.disk.counts.clear()

    append(store, hard_state=commit(0, term=3))

    assert logs.disk.counts["pwritev"] == 0
    assert logs.disk.counts["fdatasync"] == 0


def test_write_without_must_sync_does_not_call_fdatasync(logs):
    """A new commit index alone may be lost, so it need not wait for the disk."""
    store = logs.open()
    append(store, entry(1), hard_state=commit(0))
    logs.disk.counts.clear()

    append(store, hard_state=commit(1), must_sync=False)

    assert logs.disk.counts["fdatasync"] == 0
    assert store.initial_state()[0] == commit(1)


def test_truncating_conflicting_entries_deletes_their_segment_files(logs):
    """A truncation across segments unlinks what it replaced, with the next write."""
    store = logs.open(segment_bytes=4096)
    for index in range(1, 21):
        append(store, entry(index, b"x" * 1500), hard_state=commit(0))
    assert len(logs.segment_paths()) > 8

    append(store, entry(2, b"y", term=2), hard_state=HardState(2, 0, 0))
    append(store, entry(3, b"z", term=2))

    assert len(logs.segment_paths()) == 2
    assert [e.data[:1] for e in store.read(1, 4, NO_LIMIT)] == [b"x", b"y", b"z"]
    assert store.term(2) == 2


def test_purge_deletes_segment_files_below_the_new_first_index(logs):
    """What lies wholly below the new start is unlinked, and asking for it is CompactedError."""
    store = logs.open(segment_bytes=4096)
    for index in range(1, 21):
        append(store, entry(index, b"x" * 1500), hard_state=commit(index - 1))
    used = store.total_record_bytes

    store.truncate_before(15)

    assert store.first_index() == 15
    assert store.term(14) == 1
    assert store.total_record_bytes < used
    assert len(logs.segment_paths()) < 6
    with pytest.raises(CompactedError):
        store.entries(14, 16, NO_LIMIT)
    with pytest.raises(CompactedError):
        store.term(13)
    store.close()
    store = logs.open(segment_bytes=4096)
    assert (store.first_index(), store.last_index()) == (15, 20)


def test_new_first_index_is_durable_before_purged_segments_are_deleted(logs):
    """After a power failure the log begins where it was purged to, not in a file that is gone."""
    store = logs.open(segment_bytes=4096)
    for index in range(1, 21):
        append(store, entry(index, b"x" * 1500), hard_state=commit(index - 1))
    store.truncate_before(15)

    logs.disk.lose_power(keep=0.0)

    store = logs.open(segment_bytes=4096)
    assert (store.first_index(), store.last_index()) == (15, 20)


@pytest.mark.parametrize("reopened", [False, True])
def test_a_reader_of_a_removed_segment_gets_an_error(logs, reopened):
    """A read that was under way while its segment was purged ends with CompactedError, whether it had come as far as
    the segment's index or not.
    """
    store = logs.open(segment_bytes=4096, cache_bytes=0)
    for index in range(1, 21):
        append(store, entry(index, b"x" * 1500), hard_state=commit(index - 1))
    if reopened:
        store.close()
        store = logs.open(segment_bytes=4096, cache_bytes=0)
    located = store._find_segment_containing

    def locate_and_purge(index):
        found = located(index)
        store.truncate_before(15)
        return found

    store._find_segment_containing = locate_and_purge

    with pytest.raises(CompactedError):
        store.read(2, 4, NO_LIMIT)


def test_reading_an_externally_deleted_segment_raises_corruption_error(logs):
    """Nobody but the log removes its files."""
    store = logs.open(segment_bytes=4096, cache_bytes=0)
    for index in range(1, 21):
        append(store, entry(index, b"x" * 1500), hard_state=commit(index - 1))
    logs.disk.names_now.pop(logs.segment_paths()[1])

    with pytest.raises(CorruptRecordError, match="the file is gone"):
        store.read(1, 10, NO_LIMIT)


def test_installing_a_snapshot_discards_the_log_and_resets_its_first_index(logs):
    """After installing one the log begins behind it, with its configuration and a fit commit."""
    store = logs.open()
    append(store, entry(1, b"old"), entry(2, b"old"), hard_state=commit(1))
    snapshot = Snapshot(50, 3, ConfState((1, 2)), b"", 77)

    append(store, entry(51, b"new", term=3), snapshot=snapshot, hard_state=HardState(3, 0, 2))

    for _ in range(2):
        assert (store.first_index(), store.last_index()) == (51, 51)
        assert store.term(50) == 3
        assert store.initial_state() == (HardState(3, 0, 50), ConfState((1, 2)))
        assert store._conf[0] == 77
        store.close()
        store = logs.open()


def test_a_snapshot_with_committed_entries_survives_a_power_loss_at_any_step(logs):
    """A follower that catches up gathers them into one write; no part of it may block a start."""
    snapshot = Snapshot(50, 3, ConfState((1, 2)), b"", 50)
    entries = [entry(index, b"x" * 1500, term=3) for index in range(51, 61)]
    write = RaftLogWriteRequest(snapshot=snapshot, entries=entries, hard_state=HardState(3, 2, 60))
    found = set()
    for operations in itertools.count():
        logs.disk = SimulatedDisk(seed=operations)
        store = logs.open()
        append(store, entry(1), entry(2), hard_state=commit(1))
        logs.disk.operations_left = operations
        with contextlib.suppress(PowerLostError):
            store.write(write)
            break
        logs.disk.lose_power()
        store = logs.open()
        found.add((store.first_index(), store.initial_state()[0]))
    logs.disk.lose_power()
    store = logs.open()

    assert (store.last_index(), store.initial_state()[0]) == (60, HardState(3, 2, 60))
    assert found - {(51, HardState(3, 2, 60))} == {(1, commit(1)), (51, HardState(3, 2, 50))}


def test_conf_state_older_than_the_snapshot_is_ignored(logs):
    """A late change must not undo the configuration that came with a snapshot."""
    store = logs.open()
    append(store, snapshot=Snapshot(50, 3, ConfState((1, 2)), b"", 77), hard_state=HardState(3, 0, 50))

    store.set_conf_state(60, ConfState((9,)))

    assert store.initial_state()[1] == ConfState((1, 2))


def test_conf_state_survives_reopening_the_log(logs):
    """It goes to the disk with the next write."""
    store = logs.open()
    store.set_conf_state(7, ConfState((1, 2, 3), (4,)))
    append(store, entry(1))
    store.close()
    store = logs.open()

    assert store.initial_state()[1] == ConfState((1, 2, 3), (4,))
    assert store._conf[0] == 7


def test_snapshot_is_unavailable_until_a_snapshot_source_is_set(logs):
    """Until somebody makes them there is none."""
    store = logs.open()
    with pytest.raises(SnapshotTemporarilyUnavailableError):
        store.snapshot()

    store.set_snapshot_source(lambda: Snapshot(5, 1))

    assert store.snapshot() == Snapshot(5, 1)


# Failures of the disk


def test_fdatasync_failure_is_fatal_and_blocks_all_later_log_writes(logs):
    """It is never tried again, and no later write is taken."""
    store = logs.open()
    logs.disk.errors["fdatasync"] = errno.EIO
    write = RaftLogWriteRequest(entries=[entry(1)])
    with pytest.raises(FatalStorageError, match="injected into fdatasync"):
        store.write(write)
    syncs = logs.disk.counts["fdatasync"]

    with pytest.raises(FatalStorageError):
        store.write(write)
    with pytest.raises(FatalStorageError):
        store.note_idle()
    store.close()

    assert logs.disk.counts["fdatasync"] == syncs


@pytest.mark.parametrize("starts", [1, 2])
def test_restart_after_a_failed_fdatasync_rewrites_the_unsynced_data(logs, starts):
    """A start takes nothing for durable that only the page cache has; nor does one behind a start whose own sync
    failed.
    """
    store = logs.open()
    append(store, entry(1, b"a" * 700), hard_state=commit(1))
    write = RaftLogWriteRequest(entries=(entry(2, b"b" * 700),), hard_state=HardState(2, 3, 2))
    logs.disk.errors["fdatasync"] = errno.EIO
    with pytest.raises(FatalStorageError):
        store.write(write)
    store.close()
    logs.disk.kill_process()
    if starts > 1:
        logs.disk.errors["fsync"] = errno.EIO
        with pytest.raises(StorageError):
            logs.open()
        logs.disk.kill_process()

    store = logs.open()
    assert (store.last_index(), store.initial_state()[0]) == (2, HardState(2, 3, 2))
    logs.disk.lose_power(keep=0.0)

    store = logs.open()
    assert (store.last_index(), store.initial_state()[0]) == (2, HardState(2, 3, 2))
    assert store.read(2, 3, NO_LIMIT)[0].data == b"b" * 700


def test_startup_rewrites_only_data_not_yet_marked_as_durable(logs):
    """After a clean end nothing of the log; else the last write, however long the log is."""
    store = logs.open(segment_bytes=1 << 20)
    for index in range(1, 100):
        append(store, entry(index, b"x" * 2000))
    logs.disk.kill_process()
    logs.disk.counts.clear()
    store = logs.open(segment_bytes=1 << 20)
    assert 2000 < logs.disk.counts["bytes written"] < 3000

    store.close()
    logs.disk.counts.clear()
    logs.open(segment_bytes=1 << 20)
    assert logs.disk.counts["bytes written"] == 0


def test_append_on_a_full_disk_leaves_the_log_unchanged_and_can_be_retried(logs):
    """What was there is read as before, and the same write goes through once there is room."""
    logs.disk.capacity = 3 * 4096
    store = logs.open(reserve_bytes=8 * 4096)
    append(store, entry(1, b"kept"))
    write = RaftLogWriteRequest(entries=[entry(2, bytes(9000))], hard_state=commit(1, term=2))

    for _ in range(3):
        with pytest.raises(DiskFullError, match="is full"):
            store.write(write)
        assert store.last_index() == 1
        assert store.initial_state()[0] == HardState()
        assert store.is_out_of_room
    append(store, entry(2, b"small"))
    logs.disk.capacity = 1 << 20
    store.write(write)
    store.publish(write)

    assert not store.is_out_of_room
    assert [len(e.data) for e in store.read(1, 3, NO_LIMIT)] == [4, 9000]
    store.close()
    assert [len(e.data) for e in logs.open().read(1, 3, NO_LIMIT)] == [4, 9000]


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT])
def test_a_write_that_runs_out_of_space_inside_a_segment_is_rolled_back(logs, number):
    """A file system that promises more than it has: the write is taken back."""
    store = logs.open(segment_bytes=1 << 16)
    append(store, entry(1, b"kept"))
    for size in (5000, 100):
        logs.disk.errors["pwritev"] = number
        with pytest.raises(DiskFullError):
            append(store, entry(2, bytes(size)), hard_state=commit(1, term=3))
    logs.disk.errors["pwritev"] = number
    assert not store.note_idle()
    assert store.note_idle()

    append(store, entry(2, b"again"), hard_state=commit(1, term=2))
    logs.disk.lose_power()

    store = logs.open(segment_bytes=1 << 16)
    assert [e.data for e in store.read(1, 3, NO_LIMIT)] == [b"kept", b"again"]
    assert store.initial_state()[0].term == 2


def test_enospc_during_fdatasync_is_fatal_and_not_retried(logs):
    """The pages may be gone: it is not tried again."""
    store = logs.open()
    logs.disk.errors["fdatasync"] = errno.ENOSPC
    with pytest.raises(FatalStorageError):
        append(store, entry(1))
    with pytest.raises(FatalStorageError):
        append(store, entry(1))


def test_purge_on_a_full_disk_raises_and_succeeds_once_space_is_free(logs):
    """The log is not cut, and is cut once there is room."""
    store = logs.open(segment_bytes=4096)
    for index in range(1, 8):
        append(store, entry(index, bytes(1500)), hard_state=commit(index))
    logs.disk.errors["pwritev"] = errno.ENOSPC
    with pytest.raises(DiskFullError):
        store.truncate_before(6)
    assert store.first_index() == 1

    store.truncate_before(6)

    assert store.first_index() == 6


def test_failed_segment_preallocation_marks_the_log_as_full_but_is_not_fatal(logs):
    """The log goes on in the room it has, says that it is full, and recovers when there is room."""
    logs.disk.capacity = 11_000
    store = logs.open(reserve_bytes=1 << 20)
    append(store, entry(1, bytes(3000)), entry(2, bytes(3000)))
    assert not store.has_room(0)

    append(store, entry(3, b"the core's own"))
    logs.disk.capacity = 1 << 20
    store.note_idle()

    assert store.has_room(0)


def test_log_clears_its_disk_full_state_even_if_the_quota_allows_no_spare_segment(logs):
    """No segment ahead is made, and the log does not stay full for the want of one."""
    logs.disk.capacity = 11_000
    store = logs.open(reserve_bytes=1 << 20)
    append(store, entry(1, bytes(3000)), entry(2, bytes(3000)))
    store.index_bytes = 1 << 20
    store.note_idle()
    assert store.is_out_of_room

    logs.disk.capacity = 1 << 20
    store.note_idle()

    assert not store.is_out_of_room
    assert PREALLOCATED_SEGMENT_FILE not in logs.disk.names(logs.directory)


def test_log_reports_no_room_near_the_disk_quota_and_room_again_after_a_purge(logs):
    """The receiver must stop before the reserve is used up; a purge makes room."""
    store = logs.open(segment_bytes=4096, reserve_bytes=5 * 4096)
    index = 0
    while store.has_room(0):
        assert index < 100
        index += 1
        append(store, entry(index, bytes(500)), hard_state=commit(index - 1))
    assert 3 * 4096 < store.total_record_bytes < 5 * 4096

    append(store, entry(index + 1, b"the core's own"), hard_state=commit(index))
    store.truncate_before(index - 5)

    assert store.has_room(0)


def test_raft_log_disk_usage_stays_within_its_quota(logs):
    """Index and what is under way counted in, as long as it is written only while there is room."""
    reserve, index_bytes, pending = 20 * 4096, 3 * 4096, 1000
    store = logs.open(segment_bytes=4096, reserve_bytes=reserve, index_bytes=index_bytes)
    index, largest = 0, 0
    while store.has_room(pending):
        assert index < 400
        for _ in range(2):
            index += 1
            append(store, entry(index, bytes(400)), hard_state=commit(index - 1))
        taken = sum(logs.size(logs.directory / name) for name in logs.disk.names(logs.directory))
        largest = max(largest, taken)
    assert 15 * 4096 < largest <= reserve - index_bytes
    assert not store.has_room(pending)
    starts, sizes = store.segment_sizes()
    assert (starts[0], sum(sizes)) == (1, store.total_record_bytes)

    store.index_bytes = 0
    assert store.has_room(pending)


def test_log_refuses_to_open_with_less_than_two_segments_of_free_space(logs):
    """Below two segments of free space a log does not open; below the reserve it warns."""
    logs.disk.capacity = 7000
    with pytest.raises(NotEnoughSpaceError, match=r"6\.8KB free"):
        logs.open(segment_bytes=4096, reserve_bytes=1 << 20)
    logs.disk.capacity = 20_000

    store = logs.open(segment_bytes=4096, reserve_bytes=1 << 20)

    assert "less than the reserve" in store.problems[0].text
    append(store, entry(1, b"kept"))
    store.close()
    logs.disk.capacity = 4200
    store = logs.open(segment_bytes=4096, reserve_bytes=1 << 20)
    assert "are needed" in store.problems[0].text, "what is there can be served"
    assert store.is_out_of_room
    assert store.read(1, 2, NO_LIMIT)[0].data == b"kept"
    store.close()
    with pytest.raises(StorageError, match="less than two segments"):
        logs.open(segment_bytes=4096, reserve_bytes=5000)


def test_the_space_check_counts_the_bytes_that_the_log_already_uses(logs):
    """A full disk that is full of this very log must not stop it from starting."""
    store = logs.open(segment_bytes=4096)
    for index in range(1, 21):
        append(store, entry(index, bytes(1500)))
    store.close()
    logs.disk.capacity = logs.disk._used() + 100

    logs.open(segment_bytes=4096)


def test_log_refuses_to_open_with_another_cluster_or_member_id(logs):
    """A segment tells whose it is; unknown ids are not compared."""
    logs.open(cluster_id=0xABC, member_id=1).close()

    with pytest.raises(WrongNodeIdentityError, match="belongs to cluster abc, not def"):
        logs.open(cluster_id=0xDEF, member_id=1)
    with pytest.raises(WrongNodeIdentityError, match="belongs to member 1, not 2"):
        logs.open(cluster_id=0xABC, member_id=2)
    logs.open().close()


def test_log_cannot_be_opened_twice_at_the_same_time(logs):
    """One process at a time; and the lock is free again after a failed opening."""
    store = logs.open()
    with pytest.raises(DirectoryInUseError):
        logs.open()
    store.close()
    logs.disk.flip_bit(logs.segment_paths()[0], 3, 0)
    for _ in range(2):
        with pytest.raises(CorruptRecordError, match="not a segment"):
            logs.open()


def test_a_closed_log_refuses_to_write(logs):
    """And may be closed twice."""
    store = logs.open()
    store.close()
    store.close()

    with pytest.raises(StorageError, match="closed"):
        store.write(RaftLogWriteRequest(entries=[entry(1)]))


def test_a_gap_in_entry_indexes_violates_an_invariant(logs):
    """The core never asks for it, so it ends the process instead of becoming an error."""
    store = logs.open()

    with pytest.raises(AssertionError):
        store.write(RaftLogWriteRequest(entries=[entry(2)]))
    with pytest.raises(FatalStorageError):
        store.write(RaftLogWriteRequest(entries=[entry(1)]))


# Records of an earlier life


def test_opening_the_log_zeroes_the_bytes_of_a_torn_tail(logs):
    """The bytes of a cut tail are gone before anything is appended."""
    store = logs.open(segment_bytes=8192)
    append(store, entry(1, b"one"))
    end = store.total_record_bytes
    append(store, entry(2, b"x" * 2000), entry(3, b"two"), must_sync=False)
    path = logs.segment_paths()[0]
    logs.disk.names_now[path].data[end : end + 512] = bytes(512)  # a lost sector
    logs.disk.kill_process()

    store = logs.open(segment_bytes=8192)

    assert store.torn_tail is not None
    assert store.torn_tail.invalid_bytes > 1500
    assert not any(logs.disk.names_now[path].data[end:])
    assert store.last_index() == 1


def test_stale_record_from_before_a_crash_does_not_reappear_after_a_later_append(logs):
    """It verifies by itself and its index fits, but it does not follow the record before it."""
    store = logs.open(segment_bytes=8192)
    path = logs.segment_paths()[0]
    start = store.total_record_bytes
    append(store, entry(1, b"old old old"))
    old_end = store.total_record_bytes
    append(store, entry(2, b"to come back?"), must_sync=False)
    data = logs.disk.names_now[path].data
    old_tail = bytes(data[old_end:])
    data[start:] = bytes(len(data) - start)
    logs.disk.kill_process()
    store = logs.open(segment_bytes=8192)
    append(store, entry(1, b"new new new"))
    assert store.total_record_bytes == old_end
    data = logs.disk.names_now[path].data
    data[old_end:] = old_tail
    logs.disk.kill_process()

    store = logs.open(segment_bytes=8192)

    assert store.last_index() == 1
    assert store.read(1, 2, NO_LIMIT)[0].data == b"new new new"
    assert store.torn_tail is not None
    assert "an older record" in store.torn_tail.reason


def test_recovery_scan_stops_at_a_record_with_a_lower_term(logs):
    """A record that is whole and chained, but of an older term than the one before it, ends it."""
    store = logs.open()
    append(store, entry(1, term=5))
    appender = store._appender
    header, _ = encode_record_header(
        previous=appender._previous, body_crc=0, length=0, kind=1, entry_type=0, index=2, term=4
    )
    path = logs.segment_paths()[0]
    end = store.total_record_bytes
    logs.disk.names_now[path].data[end : end + len(header)] = header
    segment: Segment = store._segments[-1]
    fd = logs.disk.open(path)

    replay = SegmentScanner(logs.disk, fd, segment.header).run()

    assert replay.end == end
    assert "cannot follow" in replay.fault


# Readers and the writer at the same time, on real files


def test_readers_see_whole_entries_while_the_log_is_written(tmp_path):
    """Threads that read committed entries get what was written, across rolls and truncations."""
    store = RaftLogStore.open(tmp_path, segment_bytes=64 << 10, reserve_bytes=1 << 30, cache_bytes=0)
    committed = 0
    done = threading.Event()
    problems, reads = [], []

    def data_of(index):
        return Random(index).randbytes(index * 37 % 5000)

    def read(seed):
        random = Random(seed)
        count = 0
        while not done.is_set() or not count:
            top = committed
            if not top:
                continue
            lo = random.randint(1, top)
            found = store.read(lo, min(lo + 30, top + 1), 50_000)
            count += 1
            if any(e.data != data_of(e.index) for e in found) or found[0].index != lo:
                problems.append(lo)
        reads.append(count)

    threads = [threading.Thread(target=read, args=(seed,)) for seed in range(2)]
    for thread in threads:
        thread.start()
    try:
        for first in range(1, 1001, 5):
            term = 1 + first // 100
            wrong = [entry(i, b"wrong" * 50, term=term) for i in range(first, first + 9)]
            append(store, *wrong, must_sync=False)
            right = [entry(i, data_of(i), term=term + 1) for i in range(first, first + 5)]
            append(store, *right, hard_state=commit(first + 4, term=term + 1))
            committed = first + 4
    finally:
        done.set()
        for thread in threads:
            thread.join()
    store.close()

    assert problems == []
    assert len(reads) == 2


def test_the_log_works_on_a_real_file_system(tmp_path):
    """Rolls, truncation, purge and reopening, through the operating system."""

    def open_log():
        return RaftLogStore.open(tmp_path / "log", segment_bytes=1 << 16, reserve_bytes=1 << 30)

    store = open_log()
    data = {i: Random(i).randbytes(i * 991 % 9000) for i in range(1, 201)}
    for index, body in data.items():
        append(store, entry(index, body), hard_state=commit(index - 1))
    for index in range(200, 211):
        data[index] = b"again" * index
    append(store, *[entry(i, data[i], term=2) for i in range(200, 211)])
    store.truncate_before(50)
    store.close()
    store = open_log()

    assert {e.index: e.data for e in store.read(50, 211, NO_LIMIT)} == {
        index: body for index, body in data.items() if index >= 50
    }
    assert store.torn_tail is None
    store.close()
    names = {path.name for path in (tmp_path / "log").iterdir()}
    assert {"LOCK", "next.segment"} <= names


def test_unusable_log_directory_raises_storage_error(tmp_path):
    """The operating system's own words, and where."""
    (tmp_path / "file").write_text("not a directory")

    with pytest.raises(StorageError, match="cannot open the log in"):
        RaftLogStore.open(tmp_path / "file" / "log", segment_bytes=4096, reserve_bytes=8192, files=LocalFileSystem())


def test_the_simulated_disk_loses_what_was_not_synced():
    """The fake can fail: without a sync nothing survives the harshest power loss."""
    disk = SimulatedDisk()
    path = Path("/log/x")
    fd = disk.open(path, create=True)
    disk.pwritev(fd, [b"data"], 0)
    disk.sync_directory(path.parent)
    disk.lose_power(keep=0.0)

    assert disk.file_bytes(path) == 0


BIG = b"x" * (POINT_BYTES + 1)


def _data_of(logs, stored):
    """What whoever is given a place finds there."""
    with stored.opened() as (fd, offset, length):
        return logs.disk.pread(fd, length, offset)


def test_reported_file_offset_of_each_entry_points_to_its_data(logs):
    """Over segments, until it is given up, and also what was written in place of something."""
    store = logs.open(segment_bytes=1 << 20)
    for index in range(1, 30):
        append(store, entry(index, BIG + b"%d" % index))
    for index in range(20, 25):
        append(store, entry(index, BIG + b"another %d" % index, term=2))
    assert len(logs.segment_paths()) > 1
    for index in range(1, 25):
        (read,) = store.read(index, index + 1, 1)
        assert _data_of(logs, store.stored(index)) == read.data
    assert store.stored(25) is None
    store.truncate_before(15)
    assert store.stored(14) is None
    assert _data_of(logs, store.stored(15)) == BIG + b"15"


@pytest.mark.parametrize("cached", [True, False])
def test_entry_has_no_file_offset_until_its_checksum_has_been_verified(logs, cached):
    """After a start, until it is read; in a snapshot's place everything begins anew."""
    store = logs.open(segment_bytes=1 << 20)
    for index in range(1, 30):
        append(store, entry(index, BIG))
    store.close()
    store = logs.open(segment_bytes=1 << 20, cache_bytes=(1 << 20) * cached)
    assert [store.stored(index) for index in range(1, 30)] == [None] * 29
    store.read(3, 5, NO_LIMIT)
    found = [index for index in range(1, 30) if store.stored(index)]
    assert found == [3, 4]
    append(store, entry(30, BIG))
    assert _data_of(logs, store.stored(30)) == BIG
    append(store, entry(51, BIG, term=3), snapshot=Snapshot(50, 3, ConfState((1,)), b"", 50))
    assert [index for index in range(1, 60) if store.stored(index)] == [51]


def test_entry_offset_is_found_for_entries_between_sparse_index_points(logs):
    """By the headers of the records before it, marks and hard states among them."""
    store = logs.open(segment_bytes=1 << 20)
    for index in range(1, 300):
        append(store, entry(index, b"small %d" % index), hard_state=commit(index - 1))
    append(store, entry(300, BIG), entry(301, b"behind"))
    for index in range(1, 302):
        (read,) = store.read(index, index + 1, 1)
        assert _data_of(logs, store.stored(index)) == read.data
    assert len({store.stored(index).offset for index in range(1, 302)}) < 10


def test_a_removed_segment_stays_readable_while_it_is_open(logs):
    """And is gone for whoever comes later, who is told so."""
    store = logs.open(segment_bytes=1 << 20)
    for index in range(1, 30):
        append(store, entry(index, BIG + b"%d" % index))
    stored = store.stored(1)
    with stored.opened() as (fd, offset, length):
        store.truncate_before(29)
        assert logs.disk.pread(fd, length, offset) == BIG + b"1"
    with pytest.raises(FileNotFoundError), stored.opened():
        pass


def test_opening_an_entry_by_offset_fails_if_another_record_is_at_that_offset(logs):
    """Before anything of it is handed out: a wrong index, no entry, no record, nothing."""
    store = logs.open(segment_bytes=1 << 20)
    for index in range(1, 4):
        append(store, entry(index, BIG))
    stored = store.stored(2)
    for wrong in (
        replace(stored, first=3, index=3),
        replace(stored, first=1, index=2),
        replace(stored, index=1),
        replace(stored, offset=stored.offset + 1),
        replace(stored, offset=stored.offset + RECORD_HEADER_BYTES + len(BIG)),
        replace(stored, offset=1 << 21),
    ):
        with pytest.raises(CorruptRecordError), wrong.opened():
            pass
