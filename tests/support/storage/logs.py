"""Opens logs, and writes entries to them."""

from dataclasses import replace
from pathlib import Path

from kingbus.base.crc import crc32
from kingbus.cluster.storage.log import RaftLogStore, RaftLogWriteRequest
from kingbus.raft.types import Entry, EntryType, HardState
from tests.support.storage.simulated_disk import SimulatedDisk


class Logs:
    """Opens and writes logs on one simulated disk."""

    def __init__(self):
        self.disk = SimulatedDisk()
        self.directory = Path("/log")

    def open(self, *, segment_bytes=4096, reserve_bytes=1 << 30, **options):
        return RaftLogStore.open(
            self.directory, segment_bytes=segment_bytes, reserve_bytes=reserve_bytes, files=self.disk, **options
        )

    def segment_paths(self):
        return [self.directory / name for name in self.disk.names(self.directory) if "-" in name]

    def size(self, path):
        return len(self.disk.names_now[path].data)


def append(store, *entries, hard_state=None, **options):
    write = RaftLogWriteRequest(entries=entries, hard_state=hard_state, **options)
    store.write(write)
    store.publish(write)


class Writing:
    """One write, by the fast path if `fast_path` and the write has its shape, else the general."""

    def __init__(self, store, write, *, fast_path):
        self.store, self.whole, self.one = store, write, None
        if fast_path and len(write.entries) == 1 and write.must_sync and write.snapshot is None:
            (one,) = write.entries
            hard_state = write.hard_state or store.initial_state()[0]
            self.one = replace(one, checksum=crc32(one.data)), hard_state

    def write(self):
        if self.one is None:
            self.store.write(self.whole)
        else:
            self.store.write_single_entry(*self.one)

    def publish(self):
        if self.one is None:
            self.store.publish(self.whole)
        else:
            self.store.publish_single_entry(*self.one)


def entry(index, data=b"", *, term=1):
    return Entry(term, index, EntryType.NORMAL, data)


def commit(index, *, term=1):
    return HardState(term, 1, index)
