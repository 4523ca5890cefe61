"""Damage on the disk: told from an unfinished write, and never served."""

from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kingbus.cluster.storage.at_rest import LogEncryptionKeyring
from kingbus.cluster.storage.errors import CorruptRecordError, StorageError
from kingbus.cluster.storage.verify import verify_raft_log_records
from kingbus.raft.types import Entry, EntryType, HardState
from tests.support.storage.logs import Logs, append, commit, entry
from tests.support.storage.observation import FORMS, KEY, observe

NO_LIMIT = 1 << 60


# Spread evenly, which floats() would not be.
places = st.integers(0, 2**40).map(lambda seed: Random(seed).random())


OPENING = {"segment_bytes": 2048, "keys": LogEncryptionKeyring([KEY])}


def filled(seed):
    """A closed log of several segments with truncations, and what it says. Every seed but the multiples of 4 has one of
    the other forms at rest.
    """
    random = Random(seed)
    logs = Logs()
    logs.disk.random.seed(seed)
    store = logs.open(**OPENING, at_rest=FORMS[seed % 4])
    last = committed = 0
    for term in range(1, 12):
        first = max(committed, last - random.randint(0, 4)) + 1
        count = random.randint(1, 6)
        sizes = [random.choice((0, 30, 300, 900)) for _ in range(count)]
        entries = [
            Entry(term, first + n, EntryType.NORMAL, 2 * random.randbytes(size // 2)) for n, size in enumerate(sizes)
        ]
        last = first + count - 1
        committed = max(committed, last - 5)
        append(store, *entries, hard_state=HardState(term, 1, committed))
    says = observe(store)
    store.close()
    return logs, says


@settings(max_examples=400, deadline=None)
@given(seed=st.integers(0, 30), place=places, bit=st.integers(0, 7))
def test_log_with_a_flipped_bit_raises_or_returns_correct_data(seed, place, bit):
    """Whichever bit of a segment changes: the log says the same as before, or an error."""
    logs, says = filled(seed)
    paths = logs.segment_paths()
    offset = int(sum(map(logs.size, paths)) * place)
    while offset >= logs.size(paths[0]):
        offset -= logs.size(paths.pop(0))
    logs.disk.flip_bit(paths[0], offset, bit)

    try:
        store = logs.open(**OPENING, cache_bytes=0)
        found = observe(store)
        terms = [store.term(index) for index in range(says.start, says.last + 1)]
    except StorageError:
        return

    assert found == says
    assert terms == [says.term(index) for index in range(says.start, says.last + 1)]


@settings(max_examples=200, deadline=None)
@given(seed=st.integers(0, 30), place=places, length=st.integers(1, 3000), noise=st.booleans())
def test_log_with_an_overwritten_byte_range_raises_or_returns_correct_data(seed, place, length, noise):
    """The same for a stretch that became zeros, or noise."""
    logs, says = filled(seed)
    paths = logs.segment_paths()
    path = paths[int(len(paths) * place)]
    data = logs.disk.names_now[path].data
    end = len(data) if path != paths[-1] else len(bytes(data).rstrip(b"\0"))
    start = int(end * place)
    stop = min(start + length, end)
    data[start:stop] = Random(seed).randbytes(stop - start) if noise else bytes(stop - start)

    try:
        found = observe(logs.open(**OPENING, cache_bytes=0))
    except StorageError:
        return

    assert found == says


@settings(max_examples=150, deadline=None)
@given(seed=st.integers(0, 30), place=places, bit=st.integers(0, 7))
def test_verify_detects_any_flipped_bit_in_the_log(seed, place, bit):
    """Below the end of the records there is no bit that may change unnoticed."""
    logs, _ = filled(seed)
    assert [report.problem for report in verify_raft_log_records(logs.directory, files=logs.disk)][-1] is None
    paths = logs.segment_paths()
    ends = [logs.size(path) for path in paths[:-1]]
    ends.append(len(bytes(logs.disk.names_now[paths[-1]].data).rstrip(b"\0")))
    offset = int(sum(ends) * place)
    while offset >= ends[0]:
        offset -= ends.pop(0)
        paths.pop(0)
    logs.disk.flip_bit(paths[0], offset, bit)

    # How far it got says little: what the damaged record had replaced may have been longer.
    *_, last = verify_raft_log_records(logs.directory, files=logs.disk)

    assert last.problem is not None


def test_entry_whose_term_has_changed_on_disk_is_not_returned(logs):
    """The term ends the record's header, and only the header's checksum covers it."""
    store = logs.open(segment_bytes=8192, cache_bytes=0)
    append(store, entry(1, b"first"), entry(2, b"second"))
    append(store, entry(3, b"third"))
    path = logs.segment_paths()[0]
    logs.disk.flip_bit(path, logs.disk.names_now[path].data.index(b"second") - 8, 3)

    with pytest.raises(CorruptRecordError):
        store.entries(2, 3, NO_LIMIT)


def test_corruption_after_the_last_fsync_marker_is_truncated_as_a_torn_write(logs):
    """Nothing says that the last write was finished, so it is cut off, and that is told."""
    store = logs.open(segment_bytes=8192)
    append(store, entry(1, b"first"))
    end = store.total_record_bytes
    append(store, entry(2, b"second"))
    logs.disk.kill_process()
    logs.disk.flip_bit(logs.segment_paths()[0], end + 68 + 36 + 2, 3)

    store = logs.open(segment_bytes=8192)

    assert store.last_index() == 1
    assert store.torn_tail is not None
    assert (store.torn_tail.offset, store.torn_tail.reason) == (
        end + 68,
        "the record's body does not verify against its checksum in the Raft log",
    )


@pytest.mark.parametrize("how", ["bit", "zeros", "noise"])
def test_corruption_before_an_fsync_marker_is_reported(logs, how):
    """A second after the last write the log knows that all of it was durable."""
    store = logs.open(segment_bytes=8192)
    append(store, entry(1, b"first"))
    end = store.total_record_bytes
    append(store, entry(2, b"second"))
    assert store.note_idle()
    logs.disk.kill_process()
    path = logs.segment_paths()[0]
    data = logs.disk.names_now[path].data
    match how:
        case "bit":
            data[end + 70] ^= 1
        case "zeros":
            data[end : end + 100] = bytes(100)
        case "noise":
            data[end : end + 100] = Random(1).randbytes(100)

    for _ in range(2):
        with pytest.raises(CorruptRecordError) as raised:
            logs.open(segment_bytes=8192)
        assert raised.value.path == path
        assert end <= raised.value.offset <= end + 68
        assert f"{path}: corrupt at byte {raised.value.offset}" in str(raised.value)
        assert "kingbus member replace" in raised.value.hint


def test_corruption_in_any_write_but_the_last_is_not_mistaken_for_a_torn_tail(logs):
    """Without any idleness too, only the newest write can be taken for unfinished."""
    store = logs.open(segment_bytes=8192)
    append(store, entry(1, b"first"))
    end = store.total_record_bytes
    append(store, entry(2, b"second"))
    append(store, entry(3, b"third"))
    logs.disk.kill_process()
    logs.disk.flip_bit(logs.segment_paths()[0], end + 70, 0)

    with pytest.raises(CorruptRecordError, match="had been durable up to byte"):
        logs.open(segment_bytes=8192)


def test_corruption_in_unsynced_writes_is_treated_as_a_torn_tail(logs):
    """Of two writes without a sync the disk may have lost the first: that is a tail, no damage."""
    store = logs.open(segment_bytes=8192)
    append(store, entry(1, b"first"))
    end = store.total_record_bytes
    append(store, entry(2, b"second"), must_sync=False)
    append(store, entry(3, b"third"), must_sync=False)
    logs.disk.kill_process()
    logs.disk.flip_bit(logs.segment_paths()[0], end + 70, 0)

    store = logs.open(segment_bytes=8192)

    assert store.last_index() == 1
    assert store.torn_tail is not None


def test_fsync_marker_bytes_inside_entry_data_are_ignored(logs):
    """Data that looks like a mark of this very file does not turn a tail into corruption."""
    store = logs.open(segment_bytes=8192)
    append(store, entry(1, b"first"))
    path = logs.segment_paths()[0]
    end = store.total_record_bytes
    append(store, entry(2, b"x"))
    store.note_idle()
    mark = bytes(logs.disk.names_now[path].data[end : end + 68])
    real_end = end + 68 + 37 + 68
    append(store, entry(3, b"a" * 300 + mark + b"b" * 3000))
    logs.disk.kill_process()
    logs.disk.flip_bit(path, real_end + 70, 0)

    store = logs.open(segment_bytes=8192)

    assert store.last_index() == 2


def test_damage_in_a_closed_segment_fails_only_reads_of_the_damaged_entry(logs):
    """Opening does not read closed segments; a read of the bad entry fails, its neighbours work."""
    store = logs.open(segment_bytes=4096)
    for index in range(1, 20):
        append(store, entry(index, bytes([index]) * 1000))
    store.close()
    path = logs.segment_paths()[1]
    at = bytes(logs.disk.names_now[path].data).index(bytes([5]) * 1000)
    logs.disk.flip_bit(path, at + 10, 0)
    store = logs.open(segment_bytes=4096)

    assert store.read(4, 5, NO_LIMIT)[0].data == bytes([4]) * 1000
    assert store.read(6, 7, NO_LIMIT)[0].data == bytes([6]) * 1000
    with pytest.raises(CorruptRecordError, match=r"segment: corrupt at byte \d+: the body of ent"):
        store.read(4, 7, NO_LIMIT)


def test_corrupt_segment_index_is_rebuilt_by_scanning_the_segment(logs):
    """The index of a closed segment is only a help: without it the segment is read once."""
    store = logs.open(segment_bytes=4096)
    for index in range(1, 20):
        append(store, entry(index, bytes([index]) * 1000, term=index), hard_state=commit(0, term=index))
    store.close()
    path = logs.segment_paths()[1]
    logs.disk.flip_bit(path, logs.size(path) - 30, 0)
    store = logs.open(segment_bytes=4096, cache_bytes=0)

    assert [e.data[0] for e in store.read(1, 20, NO_LIMIT)] == list(range(1, 20))
    assert [store.term(index) for index in range(1, 20)] == list(range(1, 20))


def test_segment_index_rebuild_fails_if_the_entries_are_corrupt_too(logs):
    """When the records do not reach to where the next segment says, nothing is guessed."""
    store = logs.open(segment_bytes=4096)
    for index in range(1, 20):
        append(store, entry(index, bytes([index]) * 1000), hard_state=commit(index - 1))
    store.close()
    path = logs.segment_paths()[1]
    logs.disk.flip_bit(path, logs.size(path) - 30, 0)
    logs.disk.flip_bit(path, 1500, 0)
    store = logs.open(segment_bytes=4096, cache_bytes=0)

    with pytest.raises(CorruptRecordError):
        store.read(5, 6, NO_LIMIT)


def test_opening_the_log_fails_if_a_middle_segment_is_missing(logs):
    """A hole in the middle of the log is not overlooked."""
    store = logs.open(segment_bytes=4096)
    for index in range(1, 20):
        append(store, entry(index, bytes(1500)))
    store.close()
    logs.disk.names_now.pop(logs.segment_paths()[2])

    with pytest.raises(CorruptRecordError, match="number 3, is missing"):
        logs.open(segment_bytes=4096)


def test_opening_the_log_fails_if_a_segment_header_does_not_match_its_file_name(logs):
    """Each file says which one it is."""
    store = logs.open(segment_bytes=4096)
    for index in range(1, 20):
        append(store, entry(index, bytes(1500)))
    store.close()
    paths = logs.segment_paths()
    logs.disk.names_now[paths[2]] = logs.disk.names_now[paths[3]]

    with pytest.raises(CorruptRecordError, match="it has the header of"):
        logs.open(segment_bytes=4096)


def test_opening_the_log_fails_if_the_last_segment_is_missing(logs):
    """When the log was idle or closed since, the segment that it ended in must be there."""
    store = logs.open(segment_bytes=4096)
    for index in range(1, 20):
        append(store, entry(index, bytes(1500)))
    store.close()
    logs.disk.names_now.pop(logs.segment_paths()[-1])

    with pytest.raises(CorruptRecordError, match="the segment after it, number"):
        logs.open(segment_bytes=4096)
