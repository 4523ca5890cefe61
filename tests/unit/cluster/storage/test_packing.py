"""Closed segments in their packed form: the same entries, whatever happens meanwhile."""

import errno
from random import Random

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kingbus.base.crc import crc32
from kingbus.cluster.storage.at_rest import LogEncryptionKeyring, decrypt_span_summary
from kingbus.cluster.storage.errors import CorruptRecordError, MissingEncryptionKeyError, StorageError
from kingbus.cluster.storage.packing import SegmentPacker
from kingbus.cluster.storage.repair import UnrepairableRecordError, repair_stopped_node_log
from kingbus.cluster.storage.segment import PACKING_TEMP_FILE
from kingbus.cluster.storage.verify import verify_raft_log_records
from kingbus.raft.types import ConfState, Entry, EntryType, Snapshot, limit_size
from kingbus.relay.state.command import head_bytes
from kingbus.relay.state.retention import NodeDiskUsage
from tests.support.storage.logs import Logs, append, commit, entry
from tests.support.storage.observation import FORMS, KEY
from tests.support.storage.simulated_disk import PowerLostError

ALL = 1 << 60
KEYS = LogEncryptionKeyring([KEY])
PLAIN, COMPRESSES, SEALS, BOTH = FORMS
TEXT = b"a customer's name; "


def command(index, *, term=1, tail=None):
    head = b"a batch at %d" % (index * 37)
    tail = TEXT * (index % 4) if tail is None else tail
    return entry(index, len(head).to_bytes(4, "little") + head + tail, term=term)


ENTRIES = [command(index, term=1 + index // 25) for index in range(1, 41)]


def written(logs, entries=ENTRIES, **options):
    """A log with one write for each entry, all committed."""
    store = logs.open(**options)
    for each in entries:
        append(store, each, hard_state=commit(each.index, term=each.term))
    return store


def packing(store):
    return SegmentPacker(store, head_bytes, block_bytes=400)


def pack(store, applied=ALL, job=None):
    """Pack all that can be; returns which closed segments are packed."""
    job = job or packing(store)
    while job.step(applied):
        pass
    return [segment.header.packed for segment, _ in store.list_closed_segments()]


def read_all(store):
    return store.read(store.first_index(), store.last_index() + 1, ALL)


def verified(logs, keys=KEYS):
    return list(verify_raft_log_records(logs.directory, files=logs.disk, keys=keys))[-1]


def has_copy(logs):
    return PACKING_TEMP_FILE in logs.disk.names(logs.directory)


def tails_of(store, entries, places):
    """What `read_entry_payloads` gives for these entries, and what it should."""
    tails = [each.data[head_bytes(each.data) :] for each in entries]
    columns = [each.index for each in entries], list(map(len, tails)), places
    return store.read_entry_payloads(*(np.array(each, np.int64) for each in columns)), b"".join(tails)


@settings(max_examples=25)
@given(seed=st.integers(0, 1 << 30), before=st.sampled_from(FORMS), after=st.sampled_from(FORMS))
def test_any_entries_are_read_back_unchanged_after_segment_packing(seed, before, after):
    """Also empty ones, configurations and data that is no command; from any form to any."""
    rng, logs, entries, term = Random(seed), Logs(), [], 1
    for index in range(1, 60):
        term += rng.random() < 0.1
        data = command(index).data if rng.random() < 0.7 else bytes(rng.choice((0, 2, 900)))
        kind = rng.choices(list(EntryType), (9, 1, 1))[0]
        entries.append(Entry(term, index, kind, data + rng.randbytes(rng.choice((0, 0, 9)))))
    written(logs, entries, at_rest=before).close()
    store = logs.open(at_rest=after, keys=KEYS)
    assert any(pack(store))

    for _ in range(2):
        lo, limit = rng.randrange(1, 60), rng.randrange(3000)
        assert store.read(lo, 60, limit) == limit_size(entries[lo - 1 :], limit)
        assert [store.term(each.index) for each in entries] == [each.term for each in entries]
        assert [(each, each.checksum) for each in read_all(store)] == [(each, crc32(each.data)) for each in entries]
        store.close()
        assert (verified(logs).problem, verified(logs).entries) == (None, 59)
        store = logs.open(at_rest=after, keys=KEYS)


def test_segment_packing_reduces_disk_usage_by_removing_per_entry_overhead(logs):
    """The reserve sees that, also after a start."""
    entries = [command(index, tail=Random(index).randbytes(400)) for index in range(1, 120)]
    store = written(logs, entries, segment_bytes=64 << 10)
    used, spare = store.total_record_bytes, store.unused_disk_budget_bytes
    assert pack(store, job=SegmentPacker(store, head_bytes)) == [True]

    (_, stop), (size, _) = store.segment_sizes()
    assert size == logs.size(logs.segment_paths()[0]) < 410 * (stop - 1)
    assert used - store.total_record_bytes == store.unused_disk_budget_bytes - spare > 170 * (stop - 1)
    saved = store.saved_bytes
    store.close()
    assert logs.open().saved_bytes == saved != {}


def test_only_small_committed_and_applied_entries_are_packed(logs):
    store = written(logs)
    assert pack(store, applied=store.segment_sizes()[0][2] - 2) == [True, False]
    append(store, *(command(index, term=2) for index in range(41, 150)))
    assert pack(store) == [True, True, False, False]

    store = written(Logs(), [command(at, tail=bytes(5000)) for at in (1, 2, 3)])
    assert not any(pack(store))


@pytest.mark.parametrize("form", FORMS)
def test_end_of_an_unencrypted_entry_is_readable_before_and_after_segment_packing(logs, form):
    """Packed ones need no places; the others have none if their entries must be opened."""
    store = written(logs, at_rest=form)
    _, places = store.read_entries_with_end_offsets(1, 41, ALL)
    found, expected = tails_of(store, ENTRIES, places)
    assert found == (None if form.key else expected)

    pack(store)
    found, expected = tails_of(store, ENTRIES, places)
    assert found == (None if form.key else expected)
    for some in (ENTRIES[:30], ENTRIES[2:30:3], ENTRIES[4:5]):
        found, expected = tails_of(store, some, [0] * len(some))
        assert found == expected
    assert store.read_entry_payloads(np.array([1, 3]), np.full(2, len(TEXT) + 1), np.zeros(2, int)) is None


def test_encrypted_entries_stay_encrypted_after_segment_packing(logs):
    written(logs, at_rest=SEALS).close()
    store = logs.open(keys=KEYS)
    assert all(pack(store))
    store.close()

    assert not any(TEXT in logs.disk.names_now[path].data for path in logs.segment_paths())
    assert (verified(logs, None).problem, verified(logs, None).unopened) == (None, 40)
    with pytest.raises(MissingEncryptionKeyError):
        logs.open()


def test_log_index_records_are_encrypted_like_new_log_entries():
    clear, sealed = (Logs().open(at_rest=form) for form in (PLAIN, SEALS))
    note = sealed.encrypt_span_summary(TEXT)

    assert TEXT not in note
    assert sealed.decrypt_span_summary(note) == sealed.decrypt_span_summary(clear.encrypt_span_summary(TEXT)) == TEXT
    assert clear.decrypt_span_summary(note) is None
    assert decrypt_span_summary(note[:-1], KEYS) is decrypt_span_summary(note[:10], KEYS) is None


def test_reader_opened_before_segment_packing_still_reads_correct_data(logs):
    """The file is closed when its last reader lets go."""
    store = written(logs)
    old = logs.disk.names_now[logs.segment_paths()[0]]
    stored = store.stored(3)
    pack(store)

    with stored.opened() as (fd, start, length):
        assert logs.disk.pread(fd, length, start) == ENTRIES[2].data
    assert store.stored(3) is None
    assert read_all(store) == ENTRIES
    del stored
    assert old not in logs.disk.descriptors.values()


@pytest.mark.parametrize("call", ["open", "pread"])
def test_reads_stay_correct_during_concurrent_segment_packing(call):
    """At each call of the reader, which also has to load the indexes."""
    for calls in range(9):
        logs = Logs()
        written(logs).close()
        store, real, left = logs.open(), getattr(logs.disk, call), [calls]

        def interrupted(*arguments, store=store, real=real, left=left, **options):
            left[0] -= 1
            if left[0] == -1:
                pack(store)
            return real(*arguments, **options)

        setattr(logs.disk, call, interrupted)
        assert read_all(store) == read_all(store) == ENTRIES


@pytest.mark.parametrize("steps", [1, 2])
@pytest.mark.parametrize("event", ["purge", "snapshot"])
def test_segment_purged_during_packing_is_not_recreated(logs, steps, event):
    store = written(logs)
    job = packing(store)
    for _ in range(steps):
        assert job.step(ALL)
    if event == "purge":
        store.truncate_before(40)
    else:
        append(store, snapshot=Snapshot(index=90, term=3, conf_state=ConfState(voters=(1,))))
    store.note_idle()

    assert pack(store, job=job) == []
    assert (len(logs.segment_paths()), has_copy(logs)) == (1, False)


def test_uncommitted_entries_after_a_packed_segment_can_still_be_overwritten(logs):
    store = logs.open()
    append(store, *(command(index) for index in range(1, 100)))
    stop = store.segment_sizes()[0][1]
    append(store, hard_state=commit(stop - 1))
    assert pack(store) == [True, False]
    append(store, command(stop, term=2))
    store.close()

    assert verified(logs).problem is None
    assert read_all(logs.open()) == [*map(command, range(1, stop)), command(stop, term=2)]


def test_crash_during_packing_leaves_either_the_old_or_the_new_segment():
    for calls in range(100):
        logs = Logs()
        logs.disk.random.seed(calls)
        store = written(logs)
        logs.disk.operations_left = calls
        try:
            pack(store)
            break
        except PowerLostError:
            logs.disk.lose_power()
        assert verified(logs).problem is None
        store = logs.open()
        assert not has_copy(logs)
        assert pack(store) == [True, True]
        assert read_all(store) == ENTRIES
    assert 15 < calls < 99


@pytest.mark.parametrize("call", ["create", "pwritev", "fsync", "rename", "sync_directory"])
def test_disk_error_during_segment_packing_loses_no_data(logs, call):
    store = written(logs)
    job = packing(store)
    logs.disk.errors[call] = errno.EIO
    with pytest.raises(StorageError, match="cannot pack"):
        pack(store, job=job)

    assert pack(store, job=job) == [True, call == "sync_directory"]
    assert read_all(store) == ENTRIES
    assert not has_copy(logs)


def test_segment_packing_pauses_and_deletes_its_temporary_file_on_low_disk_space(logs):
    """It does not begin without room, waits for room in the reserve, and gives back what it has."""
    store = written(logs)
    job, disk = packing(store), logs.disk
    disk.capacity -= disk.free_bytes(logs.directory) - 2 * 4096
    assert not job.step(ALL)
    disk.capacity += 1 << 20
    store.index_bytes += store.unused_disk_budget_bytes
    assert not job.step(ALL)
    assert not has_copy(logs)

    store.index_bytes -= 1000
    assert pack(store, job=job) == [False, False]
    assert has_copy(logs)
    store.index_bytes += 1000
    assert not job.step(ALL)
    assert (has_copy(logs), store.packing_bytes) == (False, 0)
    store.index_bytes = 0
    disk.errors["pwritev"] = errno.ENOSPC
    assert pack(store, job=job) == [False, False]
    assert pack(store, job=job) == [True, True]


def test_segment_packing_does_not_exceed_a_full_disk_quota(logs):
    """Purges keep it as full as they may, and yet every segment finds room for its copy."""
    sizes = {"segment_bytes": 8 << 10, "reserve_bytes": 40 << 10}
    store = logs.open(**sizes)
    job = packing(store)
    for index in range(1, 200):
        append(store, command(index, tail=bytes(200)), hard_state=commit(index))
        starts, held = store.segment_sizes()
        usage = NodeDiskUsage(segment_first_indexes=starts, sizes=held, index_bytes=0, **sizes)
        store.truncate_before(usage.oldest_index_that_fits())
        assert all(pack(store, job=job)[:-1])
        assert logs.disk.capacity - logs.disk.free_bytes(logs.directory) <= store.reserve_bytes
    assert store.first_index() > 80


def test_packing_a_corrupt_segment_raises_instead_of_hiding_the_corruption(logs):
    """A new checksum would hide it."""
    store = written(logs)
    path = logs.segment_paths()[1]
    logs.disk.flip_bit(path, logs.disk.names_now[path].data.index(TEXT), 0)
    job = packing(store)
    with pytest.raises(CorruptRecordError, match=path.name):
        pack(store, job=job)
    assert pack(store, job=job) == [True, False]


def repair(logs, entries=ENTRIES):
    def fetch(lo, hi):
        return entries[lo - 1 : hi - 1][:3]

    options = {"files": logs.disk, "keys": KEYS, "head_bytes": head_bytes}
    return list(repair_stopped_node_log(logs.directory, fetch, **options))


@pytest.mark.parametrize("form", [PLAIN, BOTH])
def test_corruption_in_a_packed_segment_is_reported_and_repaired(logs, form):
    """Anywhere after the header, and also in a block that has just been read."""
    store = written(logs, at_rest=form)
    pack(store)
    path = logs.segment_paths()[1]
    for at in (*range(104, logs.size(path), 29), None):
        assert read_all(store) == ENTRIES
        if at is None:
            del logs.disk.names_now[path].data[300:]
        else:
            logs.disk.flip_bit(path, min(at, logs.size(path) - 1), at % 8)
        if at is None or at < store.list_closed_segments()[1][0].index.offsets[-1]:
            with pytest.raises(CorruptRecordError, match=path.name):
                read_all(store)
        store.close()
        assert verified(logs).problem.path == path
        (done,) = repair(logs)
        assert at is None or done.entries < 10
        assert verified(logs).problem is None
        store = logs.open(at_rest=form)
    assert read_all(store) == ENTRIES


@pytest.mark.parametrize("peer", [[], [command(index, term=7) for index in range(1, 41)]])
@pytest.mark.parametrize("keeps_index", [True, False])
def test_corrupt_segment_is_not_repaired_from_a_peer_whose_raft_log_differs(logs, peer, keeps_index):
    store = written(logs)
    pack(store)
    store.close()
    data = logs.disk.names_now[logs.segment_paths()[0]].data
    data[150] ^= 1
    data[-1] ^= not keeps_index
    with pytest.raises(UnrepairableRecordError, match=r"the peer did not send|the other node"):
        repair(logs, peer)


def test_log_fails_to_open_if_the_segment_after_a_packed_segment_is_missing(logs):
    """It has no votes, so a log that ends with it must not open."""
    store = written(logs)
    pack(store)
    store.abandon()
    logs.disk.unlink(logs.segment_paths()[-1])
    with pytest.raises(CorruptRecordError, match="the segment after it is missing"):
        logs.open()
