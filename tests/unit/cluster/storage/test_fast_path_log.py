"""The fast path of the log against the general one: the same bytes, answers and errors."""

import errno
import os
import sys
from dataclasses import replace
from pathlib import Path
from random import Random
from threading import Event

import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st

from kingbus.base.crc import crc32
from kingbus.cluster.storage import files
from kingbus.cluster.storage.at_rest import LogEncryptionKeyring
from kingbus.cluster.storage.errors import DiskFullError, FatalStorageError
from kingbus.cluster.storage.log import RaftLogStore, RaftLogWriteRequest
from kingbus.raft.types import ConfState, Entry, EntryType, HardState
from tests.support.storage.logs import Logs, Writing, append, commit, entry
from tests.support.storage.observation import FORMS, KEY, observe

CALLS_MAX = 30

FAULTS = {
    "full": ("pwritev", errno.ENOSPC),
    "quota": ("pwritev", errno.EDQUOT),
    "bad write": ("pwritev", errno.EIO),
    "bad sync": ("fdatasync", errno.EIO),
    "full sync": ("fdatasync", errno.ENOSPC),
}
UNUSUAL = ("replace", "term", "vote", "conf", "idle", "cut", "unsynced", "open", "form", *FAULTS)


class Side:
    """A log that is written by one of the paths. Both sides draw the same random numbers."""

    def __init__(self, *, fast_path, form, short_writes):
        self.fast_path, self.form, self.logs = fast_path, form, Logs()
        self.logs.disk.short_writes = short_writes
        self.logs.disk.random_bytes = Random(1).randbytes
        self.open()

    def open(self):
        self.logs.disk.kill_process()
        self.store = self.logs.open(at_rest=self.form, keys=LogEncryptionKeyring([KEY]), cache_bytes=3000)

    def prepare(self, unusual):
        store, held = self.store, self.store.initial_state()[0]
        match unusual:
            case "conf":
                store.set_conf_state(store._conf[0] + 1, ConfState((1, 2)))
            case "idle":
                store.note_idle()
            case "cut":
                store.truncate_before(held.commit + 1)
            case "unsynced":
                last = entry(store.last_index() + 1, term=held.term)
                append(store, last, must_sync=False)
            case "open":
                self.open()
            case "form":
                self.form = FORMS[(FORMS.index(self.form) + 1) % len(FORMS)]
                self.open()
            case _ if unusual in FAULTS:
                operation, number = FAULTS[unusual]
                self.logs.disk.errors[operation] = number

    def step(self, unusual, data, kind, commits):
        """Write one entry; returns the error, if any."""
        self.prepare(unusual)
        store, held = self.store, self.store.initial_state()[0]
        index = held.commit + 1 if unusual == "replace" else store.last_index() + 1
        state = HardState(
            held.term + (unusual == "term"), held.vote + (unusual == "vote"), index - 1 if commits else held.commit
        )
        write = RaftLogWriteRequest(entries=[Entry(state.term, index, kind, data)], hard_state=state)
        writing, before = Writing(store, write, fast_path=self.fast_path), store.last_index()
        try:
            writing.write()
        except DiskFullError as error:
            return repr(error)
        except FatalStorageError as error:
            with pytest.raises(FatalStorageError):
                writing.write()
            self.open()
            return repr(error)
        finally:
            self.logs.disk.errors.clear()
        assert store.last_index() == before, "visible before it is published"
        writing.publish()
        return None

    def everything(self):
        store = self.store
        indexes = range(store.first_index(), store.last_index() + 1)
        places = [store.stored(index) for index in indexes]
        return {
            "files": {path: (inode.data, inode.durable) for path, inode in self.logs.disk.names_now.items()},
            "places": [place and (place.path, place.first, place.offset) for place in places],
            "cached": [store.cached(index, index + 1, 1) for index in indexes],
            "terms": [store.term(index) for index in indexes],
            "state": observe(store),
            "sizes": (store.segment_sizes(), store.total_record_bytes, store.is_out_of_room),
            "at rest": replace(store.get_encoding_status(), seconds=0.0),
        }


@seed(42)
@settings(max_examples=60, deadline=None)
@given(
    form=st.sampled_from(FORMS),
    short_writes=st.booleans(),
    steps=st.lists(
        st.tuples(
            st.one_of(st.none(), st.sampled_from(UNUSUAL)),
            st.one_of(st.integers(0, 80), st.integers(0, 1500), st.just(5000)),
            st.sampled_from((EntryType.NORMAL, EntryType.NORMAL, *EntryType)),
            st.booleans(),
        ),
        min_size=10,
        max_size=30,
    ),
)
def test_fast_and_general_append_paths_write_the_same_log(form, short_writes, steps):
    fast_path, general = (
        Side(fast_path=fast_path, form=form, short_writes=short_writes) for fast_path in (True, False)
    )
    for unusual, size, kind, commits in steps:
        data = Random(size).randbytes(size) if size % 2 else b"ab" * (size // 2)
        assert fast_path.step(unusual, data, kind, commits) == general.step(unusual, data, kind, commits)
        assert fast_path.everything() == general.everything()


def calls_of_a_write(store, index):
    data = b"row " * 200
    one, state = Entry(1, index, EntryType.NORMAL, data, crc32(data)), commit(index - 1)
    calls = []

    def note(frame, event, function):
        if event == "call":
            calls.append(frame.f_code.co_name)
        # A lock's `__enter__` is reported too, and belongs to its `__exit__`.
        elif event == "c_call" and function.__name__ not in {"setprofile", "__enter__"}:
            calls.append(function.__name__)

    sys.setprofile(note)
    try:
        store.write_single_entry(one, state)
        store.publish_single_entry(one, state)
    finally:
        sys.setprofile(None)
    return calls


def test_fast_path_write_stays_within_its_function_call_budget(tmp_path):
    store = RaftLogStore.open(tmp_path, segment_bytes=1 << 16, reserve_bytes=1 << 20, cache_bytes=3000)
    append(store, entry(1), hard_state=commit(0))
    counts = [len(calls_of_a_write(store, index)) for index in range(2, 12)]
    store.close()
    assert max(counts) <= CALLS_MAX


@pytest.mark.parametrize("form", FORMS)
def test_fast_path_append_is_one_write_and_one_sync_in_every_encoding(logs, form):
    store = logs.open(at_rest=form, segment_bytes=1 << 16)
    append(store, entry(1), hard_state=commit(0))
    logs.disk.counts.clear()
    assert "_check_disk_space_for_write" not in calls_of_a_write(store, 2)
    assert (logs.disk.counts["pwritev"], logs.disk.counts["fdatasync"]) == (1, 1)


def test_truncation_frees_segments_in_another_thread(tmp_path):
    """The writing thread never has the last descriptor of a large segment, and none is leaked."""
    size = files.BACKGROUND_CLOSE_BYTES_MIN
    store = RaftLogStore.open(tmp_path, segment_bytes=size, reserve_bytes=1 << 30)
    append(store, entry(1, bytes(size)), entry(2), hard_state=commit(2))
    first = min(tmp_path.glob("0*.segment"))

    def is_held():
        links = (os.path.realpath(link) for link in Path("/proc/self/fd").iterdir())
        return f"{first} (deleted)" in links

    gate = Event()
    files._file_closing_executor.submit(gate.wait)
    try:
        store.truncate_before(2)
        assert not first.exists()
        assert is_held()
    finally:
        gate.set()
    files._file_closing_executor.submit(int).result()
    assert not is_held()
    store.close()
