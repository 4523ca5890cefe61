"""Damaged stretches put right: byte for byte, or at least every entry; or refused."""

import copy
import errno
import pickle
import struct
from random import Random

import pytest

from kingbus.cluster.storage.at_rest import PLAIN_LOG_ENCODING
from kingbus.cluster.storage.errors import CorruptRecordError, StorageError
from kingbus.cluster.storage.live_repair import repair_segment_from_peer
from kingbus.cluster.storage.packing import SegmentPacker
from kingbus.cluster.storage.record import RecordKind
from kingbus.cluster.storage.repair import UnrepairableRecordError, repair_stopped_node_log
from kingbus.cluster.storage.segment import PREALLOCATED_SEGMENT_FILE, REPAIR_TEMP_FILE, read_segment_header
from kingbus.cluster.storage.verify import verify_raft_log_records
from kingbus.raft.types import Entry, EntryType, HardState
from tests.support.storage.logs import Logs, append
from tests.support.storage.observation import FORMS, observe
from tests.support.storage.simulated_disk import PowerLostError

SEGMENT_BYTES = 4096


class Member(Logs):
    """A closed log of several segments, with truncations; and a peer that has the same entries."""

    def __init__(self, *, seed=0, close=True, form=PLAIN_LOG_ENCODING):
        super().__init__()
        random = Random(seed)
        store = self.open(segment_bytes=SEGMENT_BYTES, at_rest=form)
        last = committed = 0
        for term in range(1, 14):
            first = max(committed, last - random.randint(0, 2)) + 1
            sizes = [random.choice((0, 30, 300, 900)) for _ in range(random.randint(1, 6))]
            entries = [Entry(term, first + n, EntryType.NORMAL, random.randbytes(size)) for n, size in enumerate(sizes)]
            last = entries[-1].index
            committed = max(committed, last - 3)
            append(store, *entries, hard_state=HardState(term, 1, committed))
            if term % 4 == 0:
                store.note_idle()
        self.keys = store.keys
        self.says = observe(store)
        self.peer = {e.index: e for e in store.read(1, last + 1, 1 << 30)}
        if close:
            store.close()
        else:
            self.disk.kill_process()
        self.asked = 0

    def copy(self):
        """Another member with the same disk; quicker than writing the log again."""
        other = copy.copy(self)
        other.disk = pickle.loads(pickle.dumps(self.disk))
        return other

    def fetch(self, lo, hi):
        self.asked += 1
        return [self.peer[index] for index in range(lo, min(hi, lo + 5)) if index in self.peer]

    def repair(self, fetch=None):
        return list(repair_stopped_node_log(self.directory, fetch or self.fetch, files=self.disk, keys=self.keys))

    def data(self, path):
        return self.disk.names_now[path].data

    def images(self):
        return {path: bytes(self.data(path)) for path in self.segment_paths()}

    def problem(self):
        return [report.problem for report in verify_raft_log_records(self.directory, files=self.disk)][-1]

    def records(self, path):
        """Offset, kind and length of each record of a segment that is well."""
        data, at = self.data(path), read_segment_header(self.disk, self.disk.open(path), path).size
        while any(data[at : at + 36]):
            length, kind = int.from_bytes(data[at + 12 : at + 16], "little"), data[at + 16]
            yield at, RecordKind(kind), length
            if kind == RecordKind.INDEX:
                return
            at += 36 + length

    def was_replaced(self, path, at):
        """Whether the entry there is none of those that the log has in the end."""
        index, term = struct.unpack_from("<QQ", self.data(path), at + 20)
        return index > self.says.last or self.says.term(index) != term

    def assert_well(self):
        assert self.problem() is None
        store = self.open(segment_bytes=SEGMENT_BYTES, cache_bytes=0, keys=self.keys)
        found = observe(store)
        assert (found.entries, found.hard_state) == (self.says.entries, self.says.hard_state)
        terms = [store.term(index) for index in range(1, self.says.last + 1)]
        assert terms == [self.says.term(index) for index in range(1, self.says.last + 1)]
        store.close()


def test_repair_of_an_intact_log_writes_nothing_and_contacts_no_peer():
    """Nothing is asked for and nothing is written."""
    member = Member()
    before = member.images()

    assert member.repair() == []

    assert member.images() == before
    assert member.asked == 0


@pytest.mark.parametrize("seed", range(3))
def test_a_flipped_bit_in_any_record_is_repaired_or_the_repair_is_refused(seed):
    """In every record of every segment, head and body: entries, votes and terms are there again.

    In the last segment every byte is what it was. Refused are its head, which nothing proves, and entries there that
    were replaced, of which the peer knows nothing.
    """
    random = Random(seed)
    sound = Member(seed=seed)
    refused = repaired = 0
    for number, path in enumerate(sound.segment_paths()):
        is_last = path == sound.segment_paths()[-1]
        for at, kind, length in list(sound.records(path)):
            for place in (at + random.randrange(36), *([at + 36 + length // 2] if length else [])):
                member = sound.copy()
                before = member.images()
                member.disk.flip_bit(path, place, random.randrange(8))
                refusal = None
                try:
                    done = member.repair()
                except CorruptRecordError as error:
                    refusal = error
                if refusal is not None:
                    assert refusal.path == path
                    assert is_last
                    assert kind in {RecordKind.LOG_START, RecordKind.HARD_STATE} or (
                        kind is RecordKind.ENTRY and sound.was_replaced(path, at)
                    ), (number, at)
                    refused += 1
                    continue
                assert done, (path, at, kind)
                if is_last:
                    assert member.images() == before
                member.assert_well()
                repaired += 1
    assert repaired > 30
    assert refused < repaired / 4


def test_zeroed_ranges_and_truncated_closed_segments_are_repaired():
    """Zeros over many records, a file that ends early, an index that is gone too."""
    for spoil in (
        lambda data: data.__setitem__(slice(300, 1800), bytes(1500)),
        lambda data: data.__delitem__(slice(1500, None)),
        lambda data: (data.__setitem__(slice(300, 900), b"x" * 600), data.__setitem__(slice(-40, None), bytes(40))),
        lambda data: data.__setitem__(slice(-40, None), bytes(40)),
    ):
        member = Member(seed=1)
        assert len(member.segment_paths()) > 3
        path = member.segment_paths()[1]
        spoil(member.data(path))
        assert member.problem() is not None

        (done,) = member.repair()

        assert done.path == path
        member.assert_well()


def test_segment_index_is_repaired_without_fetching_entries_from_a_peer():
    """The index at the end follows from the records; entries that verify are kept."""
    member = Member(seed=1)
    path = member.segment_paths()[1]
    member.data(path)[-10] ^= 1

    def nobody(lo, hi):
        raise AssertionError((lo, hi))

    (done,) = member.repair(nobody)
    assert "index" in done.what
    member.assert_well()


def test_a_peer_with_a_different_log_is_not_used_for_repair():
    """Other terms or lengths: refused, and the damaged file stays as it is."""
    for change in (
        lambda e: Entry(e.term + 1, e.index, e.type, e.data),
        lambda e: Entry(e.term, e.index, e.type, e.data + b"x" * 2000),
    ):
        member = Member(seed=1)
        path = member.segment_paths()[1]
        del member.data(path)[200:]
        before = member.images()
        member.peer = {index: change(entry) for index, entry in member.peer.items()}

        with pytest.raises(UnrepairableRecordError):
            member.repair()
        assert member.images() == before

    member = Member(seed=1)
    del member.data(member.segment_paths()[1])[200:]
    member.peer = {}
    with pytest.raises(UnrepairableRecordError, match="the peer did not send entry"):
        member.repair()


def test_a_peer_with_a_different_entry_in_the_middle_is_not_used_for_repair():
    """Its term would fit between its neighbours: only the segment's own index tells."""
    member = Member(seed=0)
    path = member.segment_paths()[1]
    data, term = member.data(path), member.says.term
    entries = [
        (at, struct.unpack_from("<Q", data, at + 20)[0])
        for at, kind, _ in member.records(path)
        if kind == RecordKind.ENTRY and not member.was_replaced(path, at)
    ]
    at, index = next(each for each in entries[1:-1] if term(each[1] - 1) < term(each[1]))
    data[at] ^= 1
    entry = member.peer[index]
    member.peer[index] = Entry(entry.term - 1, index, entry.type, entry.data)

    with pytest.raises(UnrepairableRecordError, match=f"had term {entry.term} on this node"):
        member.repair()


def test_repair_refuses_to_guess_a_damaged_hard_state():
    """Damage to the hard state of the last segment that cannot be proven ends it with the place."""
    member = Member(seed=2)
    path = member.segment_paths()[-1]
    start = next(at for at, kind, _ in member.records(path) if kind is RecordKind.SYNCED)
    data = member.data(path)
    end = len(bytes(data).rstrip(b"\0"))
    data[start:end] = bytes(end - start)

    with pytest.raises(StorageError) as raised:
        member.repair()
    assert str(path) in str(raised.value)


def test_repair_interrupted_by_power_loss_can_be_repeated():
    """At whatever call the power goes: repeated, it ends the same."""
    operations, done = 0, False
    while not done:
        member = Member(seed=1)
        path = member.segment_paths()[1]
        del member.data(path)[700:]
        del member.disk.names_durable[path].durable[700:]
        member.data(member.segment_paths()[2])[-10] ^= 1
        member.disk.random.seed(operations)
        member.disk.operations_left = operations
        try:
            member.repair()
            done = True
        except PowerLostError:
            member.disk.lose_power()
            member.repair()
        member.disk.operations_left = None
        member.assert_well()
        operations += 1
    assert operations > 4


def test_temporary_file_of_an_unfinished_repair_is_removed():
    """It removes its file when the disk is full; the next start removes that of a killed one."""
    member = Member(seed=1)
    del member.data(member.segment_paths()[1])[700:]
    member.disk.errors["pwritev"] = errno.ENOSPC
    with pytest.raises(StorageError, match="injected"):
        member.repair()
    assert REPAIR_TEMP_FILE not in member.disk.names(member.directory)
    member.repair()

    member.disk.close(member.disk.open(member.directory / REPAIR_TEMP_FILE, create=True))
    member.assert_well()
    assert REPAIR_TEMP_FILE not in member.disk.names(member.directory)


@pytest.mark.parametrize("form", FORMS[1:])
def test_entries_and_headers_are_restored_in_their_original_encoding(form):
    for number in (1, -1):
        member = Member(form=form)
        path, before = member.segment_paths()[number], member.images()
        places = [
            at
            for at, kind, length in member.records(path)
            if kind == RecordKind.ENTRY and length and not member.was_replaced(path, at)
        ]
        member.data(path)[places[-1] + 20] ^= 1
        member.data(path)[30] ^= 0x55

        assert len(member.repair()) == 2
        assert member.images() == before


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("is_packed", [False, True])
@pytest.mark.parametrize("number", [0, 1, -1])
def test_segments_can_be_repaired_while_the_log_is_open(form, is_packed, number):
    """In a segment that is partly purged, a closed one and the active one."""
    sound = Member(form=form)
    del sound.peer[1], sound.peer[2]
    for lost in (slice(20, 60), slice(700, 702), slice(150, 900), slice(-9, None), slice(None)):
        member = sound.copy()
        store = member.open(segment_bytes=SEGMENT_BYTES, at_rest=form, cache_bytes=0)
        store.truncate_before(3)
        packing = SegmentPacker(store, len, block_bytes=1000)
        while is_packed and packing.step(member.says.last):
            pass
        before, path = observe(store), member.segment_paths()[number]
        member.data(path)[lost] = b"?" * len(member.data(path)[lost])
        store.request_segment_check(path)
        store.note_idle()

        for damage in store.damages.all():
            repair_segment_from_peer(store, damage.segment, member.fetch, len)

        assert not store.damages.all()
        assert observe(store) == before
        store.close()
        assert member.problem() is None
        assert observe(member.open(segment_bytes=SEGMENT_BYTES, at_rest=form)) == before
        if form.key is not None:
            assert not any(e.data and e.data in member.data(path) for e in member.peer.values())


def test_segment_repair_at_a_full_disk_quota_reuses_preallocated_space():
    member = Member(seed=1)
    store = member.open(segment_bytes=SEGMENT_BYTES)
    for index in range(member.says.last + 1, member.says.last + 9):
        append(store, Entry(13, index, data=bytes(900)))
    assert PREALLOCATED_SEGMENT_FILE in member.disk.names(member.directory)
    store.index_bytes += store.unused_disk_budget_bytes
    segment, seen = store.list_closed_segments()[1][0], []
    header, size = segment.header, segment.file_bytes
    del member.data(segment.path)[700:]

    def fetch(lo, hi):
        seen.append({PREALLOCATED_SEGMENT_FILE, REPAIR_TEMP_FILE}.intersection(member.disk.names(member.directory)))
        return member.fetch(lo, hi)

    repair_segment_from_peer(store, segment, fetch, len)

    assert seen[-1] == {REPAIR_TEMP_FILE}
    assert store.unused_disk_budget_bytes == size - segment.file_bytes
    assert store.open_segment_file(header) is None  # places in the old file no longer apply


@pytest.mark.parametrize("form", FORMS)
def test_segment_indexes_and_fsync_markers_are_repaired_without_a_peer(form):
    """The index of a closed segment, and a mark of the last one: byte for byte, without a peer."""
    member = Member(form=form)
    sound = member.images()
    closed, *_, last = member.segment_paths()
    ((at, _, length),) = [r for r in member.records(closed) if r[1] == RecordKind.INDEX]
    member.data(closed)[at + 36 + length // 2] ^= 1
    mark = next(at for at, kind, _ in member.records(last) if kind == RecordKind.SYNCED)
    member.data(last)[mark + 40] ^= 1

    assert len(member.repair()) == 2

    assert member.images() == sound
    assert not member.asked


@pytest.mark.parametrize("kind", [RecordKind.ENTRY, RecordKind.LOG_START])
def test_repair_handles_corruption_in_the_last_segment_after_a_purge(kind):
    """What was purged is said there, perhaps behind the damage, perhaps in the damaged place."""
    member = Member(close=False)
    store = member.open(segment_bytes=SEGMENT_BYTES)
    store.truncate_before(member.says.last - 3)
    append(store, Entry(13, member.says.last + 1, data=b"more" * 20))
    store.close()
    path = member.segment_paths()[-1]
    at = [at for at, found, length in member.records(path) if found is kind and length][-1]
    if kind is RecordKind.ENTRY:
        (at, *_) = [at for at, found, length in member.records(path) if found is kind and length]
    before = member.images()
    member.disk.flip_bit(path, at + 40, 2)
    problem = member.problem()
    assert (problem.path, problem.offset) == (path, at)

    assert len(member.repair()) == 1

    assert member.images() == before
    assert member.problem() is None


@pytest.mark.parametrize("is_closed", [False, True])
def test_segment_repair_is_redone_if_its_fsync_failed(is_closed):
    """What a failed sync left in memory does not count as repaired."""
    member = Member()
    path = member.segment_paths()[0 if is_closed else -1]
    before = bytes(member.data(path))
    kind = RecordKind.INDEX if is_closed else RecordKind.ENTRY
    at = next(at for at, found, length in member.records(path) if found is kind and length)
    member.disk.flip_bit(path, at + 40, 2)
    member.disk.errors["fsync"] = errno.EIO
    with pytest.raises(StorageError, match="injected"):
        member.repair()
    member.disk.kill_process()

    assert len(member.repair()) == 1
    member.disk.lose_power(keep=0.0)
    assert bytes(member.data(path)) == before
