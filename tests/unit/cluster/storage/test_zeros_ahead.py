"""The zeros that the log writes ahead of its end: where they go, and that they change nothing."""

import errno
from contextlib import suppress
from itertools import count
from random import Random

import pytest

from kingbus.cluster.storage.at_rest import LogEncryptionKeyring
from kingbus.cluster.storage.errors import FatalStorageError
from kingbus.cluster.storage.log import RaftLogWriteRequest
from kingbus.cluster.storage.zeros_ahead import ZERO_FILL_BYTES_MAX, ZERO_FILL_PAUSE_WRITES
from tests.support.storage.logs import Logs, Writing, append, commit, entry
from tests.support.storage.observation import FORMS, KEY
from tests.support.storage.simulated_disk import PowerLostError, SimulatedDisk

BLOCK_BYTES = 4096
LARGE_SEGMENT_BYTES = 4 * ZERO_FILL_BYTES_MAX

both_paths = pytest.mark.parametrize("fast_path", [True, False], ids=["fast_path", "general"])


class BlockDisk(SimulatedDisk):
    """Counts zeros, and the syncs that would wait for a journal because a block was new.

    With `zeros_error`, a write of zeros ends after its first half, and the rest fails.
    """

    def __init__(self, **options):
        super().__init__(**options)
        self.zeros_error = None
        self._written_blocks = set()
        self._has_new_block = self._is_half_written = False

    def pwritev(self, fd, buffers, offset):
        data = b"".join(buffers)
        is_zeros = not data.strip(b"\0")
        if is_zeros and self.zeros_error:
            self._is_half_written = not self._is_half_written
            if not self._is_half_written:
                self.counts["failed zeros"] += 1
                raise OSError(self.zeros_error, "injected into a write of zeros")
            data = data[: len(data) // 2 + 1]
        written = super().pwritev(fd, [data], offset)
        self.counts["zeros"] += written if is_zeros else 0
        numbers = range(offset // BLOCK_BYTES, (offset + written - 1) // BLOCK_BYTES + 1)
        blocks = {(self.descriptors[fd], number) for number in numbers}
        self._has_new_block |= not blocks <= self._written_blocks
        self._written_blocks |= blocks
        return written

    def fdatasync(self, fd):
        super().fdatasync(fd)
        self.counts["journal commits"] += self._has_new_block
        self._has_new_block = False


def new_logs(**options):
    logs = Logs()
    logs.disk = BlockDisk(**options)
    return logs


def write(store, size, *, fast_path, index=None, term=1):
    """Write and publish one entry, by default after the last one, and return its data."""
    index = index or store.last_index() + 1
    data = Random(index * term).randbytes(size)
    whole = RaftLogWriteRequest(entries=[entry(index, data, term=term)], hard_state=commit(0, term=term))
    writing = Writing(store, whole, fast_path=fast_path)
    writing.write()
    writing.publish()
    return data


def stored_data(store):
    last = store.last_index()
    return [each.data for each in store.read(1, last + 1, 1 << 30)] if last else []


@both_paths
@pytest.mark.parametrize("size", [1600, 16 * 1600])
def test_prewriting_zeros_avoids_file_system_journal_commits_for_small_writes(fast_path, size):
    logs = new_logs()
    store = logs.open(segment_bytes=LARGE_SEGMENT_BYTES)
    while len(logs.segment_paths()) < 3:
        write(store, size, fast_path=fast_path)
    counts = logs.disk.counts
    assert counts["journal commits"] <= counts["fdatasync"] // 10
    assert counts["zeros"] <= store.total_record_bytes + ZERO_FILL_BYTES_MAX


@both_paths
def test_prewriting_zeros_uses_small_page_cache_pages(fast_path):
    logs = new_logs()
    store = logs.open()
    for _ in range(20):
        write(store, 1600, fast_path=fast_path)
    assert logs.disk.counts["cached in small pages"] == logs.disk.counts["zeros"] > 0


@both_paths
def test_zero_filling_is_skipped_on_copy_on_write_file_systems(fast_path):
    logs = new_logs()
    logs.disk.copies_on_write = True
    store = logs.open()
    for _ in range(30):
        write(store, 300, fast_path=fast_path)
    assert logs.disk.counts["zeros"] == 0


@both_paths
def test_zero_filling_stops_during_large_writes_and_resumes_with_small_writes(fast_path):
    logs = new_logs()
    store = logs.open(segment_bytes=8 * LARGE_SEGMENT_BYTES)
    for _ in range(20):
        write(store, 200_000, fast_path=fast_path)
        append(store, hard_state=commit(store.last_index()))
    for _ in range(ZERO_FILL_PAUSE_WRITES - 1):
        write(store, 100, fast_path=fast_path)
    assert logs.disk.counts["zeros"] == 0
    write(store, 100, fast_path=fast_path)
    assert logs.disk.counts["zeros"] > 0


def test_zero_filling_is_skipped_when_many_small_writes_share_one_sync():
    logs = new_logs()
    store = logs.open(segment_bytes=LARGE_SEGMENT_BYTES)
    for index in range(1, 101):
        append(store, entry(index, b"x" * 1000), must_sync=index == 100)
    assert logs.disk.counts["zeros"] == 0


@both_paths
@pytest.mark.parametrize("form", FORMS)
def test_zero_filling_does_not_change_segment_file_contents(fast_path, form):
    """So readers, copies and older versions see no difference, also after replaced entries."""
    found = []
    for copies_on_write in (False, True):
        logs, random, term, files = new_logs(), Random(1), 1, []
        logs.disk.copies_on_write = copies_on_write
        store = logs.open(at_rest=form)
        for _ in range(150):
            index = store.last_index() + 1
            if random.random() < 0.15:
                index, term = max(1, index - random.randint(1, 12)), term + 1
            write(store, random.choice((1, 90, 700, 5000)), fast_path=fast_path, index=index, term=term)
            if random.random() < 0.1:
                store.close()
                store = logs.open(at_rest=form)
            files.append({path: hash(bytes(i.durable)) for path, i in logs.disk.names_now.items()})
        assert bool(logs.disk.counts["zeros"]) != copies_on_write
        found.append(files)
    assert found[0] == found[1]


@both_paths
@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EDQUOT])
def test_out_of_space_during_zero_filling_does_not_fail_the_append(fast_path, number):
    logs = new_logs()
    store = logs.open(segment_bytes=1 << 16)
    logs.disk.zeros_error = number
    written = [write(store, 1000, fast_path=fast_path) for _ in range(40)]
    assert logs.disk.counts["failed zeros"] == 3, "one attempt for each stretch"
    assert not store.is_out_of_room
    logs.disk.lose_power(keep=0.0)
    assert stored_data(logs.open(segment_bytes=1 << 16)) == written


@both_paths
def test_zero_filling_is_skipped_if_segment_preallocation_failed(fast_path):
    logs = new_logs()
    logs.open(segment_bytes=1 << 16).close()
    logs.disk.errors["allocate"] = errno.ENOSPC
    store = logs.open(segment_bytes=1 << 16)
    write(store, 1000, fast_path=fast_path)
    assert logs.size(logs.segment_paths()[-1]) == store.total_record_bytes


@both_paths
def test_io_error_during_zero_filling_is_fatal(fast_path):
    logs = new_logs()
    store = logs.open()
    logs.disk.zeros_error = errno.EIO
    with pytest.raises(FatalStorageError):
        write(store, 100, fast_path=fast_path)
    assert store.last_index() == 0


@both_paths
@pytest.mark.parametrize("keep", [0.0, 0.5, 1.0])
@pytest.mark.parametrize("form", FORMS)
def test_power_loss_at_any_system_call_keeps_every_synced_entry(fast_path, keep, form):
    for operations in count():
        logs, written = new_logs(seed=operations), []
        store = logs.open(at_rest=form)
        logs.disk.operations_left = operations
        with suppress(PowerLostError):
            while len(written) < 9:
                written.append(write(store, 500, fast_path=fast_path))
        logs.disk.lose_power(keep=keep)
        found = stored_data(logs.open(at_rest=form, keys=LogEncryptionKeyring([KEY])))
        assert found in (written, [*written, Random(len(written) + 1).randbytes(500)])
        if len(written) == 9:
            break
    assert logs.disk.counts["zeros"] > 0
    assert len(logs.segment_paths()) > 1


@both_paths
def test_zero_filled_space_is_not_reported_as_a_torn_write_after_power_loss(fast_path):
    logs = new_logs()
    write(logs.open(), 100, fast_path=fast_path)
    assert logs.disk.counts["zeros"] > 0
    logs.disk.lose_power()
    assert logs.open().torn_tail is None
