"""A relay over a real log and a real database, and replicas that read it through sockets.

Nothing of Raft: an entry is written, published and applied at once, or only written, as one that is not committed yet.
"""

import os
import socket
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path

import trio

from kingbus.base.pb.record_pb2 import Members
from kingbus.cluster.storage.at_rest import PLAIN_LOG_ENCODING, LogEncodingSettings
from kingbus.cluster.storage.log import RaftLogStore, RaftLogWriteRequest
from kingbus.cluster.storage.state_store import StateStore
from kingbus.raft.types import ConfState, Entry, Snapshot
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.replicas.dump.dump import run_binlog_dump
from kingbus.relay.replicas.dump.request import DumpRefusedError, DumpRequest
from kingbus.relay.replicas.dump.shared_sender import CaughtUpReplicaSender
from kingbus.relay.replicas.server.context import BinlogDumpRunner
from kingbus.relay.replicas.wire.streams import ReplicaStreamWriter
from tests.support.relay_logs import Cutter
from tests.support.relay_node import RELAY_ID, Applied, RelayNode, Replica

SEGMENT_BYTES = 64 << 10


async def in_thread(function, *arguments):
    return await trio.to_thread.run_sync(function, *arguments)


class _Entries:
    """As much of a list as `RelayNode` asks of its log."""

    def __init__(self, store: RaftLogStore) -> None:
        self._store = store

    def __len__(self) -> int:
        return self._store.last_index()


class DiskNode(RelayNode):
    """`RelayNode` over stores on disk."""

    def __init__(self, directory: Path, *, at_rest: LogEncodingSettings = PLAIN_LOG_ENCODING) -> None:
        self.at_rest = at_rest
        self.store = self._open_log(directory / "log")
        self.rows = StateStore.open(directory / "state")
        self.directory = directory / "log"
        self.log = self
        self.entries = _Entries(self.store)
        self.restart()
        self.server_id = RELAY_ID
        self.cutter: Cutter | None = None

    def load(self) -> RelayStateMachine:
        return RelayStateMachine.load(database=self.rows, log=self.store, runner=in_thread, files=self.store)

    def _open_log(self, directory: Path) -> RaftLogStore:
        return RaftLogStore.open(
            directory, segment_bytes=SEGMENT_BYTES, reserve_bytes=1 << 30, cache_bytes=1, at_rest=self.at_rest
        )

    @property
    def database(self):
        """For the count of rows, which `RelayNode.batch` watches."""
        return self

    def write(self, *entries: Entry, snapshot: Snapshot | None = None) -> None:
        write = RaftLogWriteRequest(entries=entries, snapshot=snapshot)
        self.store.write(write)
        self.store.publish(write)

    def batch(self, file, packets, *, gap_before: int = 0) -> int:
        assert self.cutter is not None
        from tests.support.relay_logs import batch_command

        meta, raw = self.cutter.cut(file, packets, gap_before=gap_before)
        self.command(batch_command(meta), raw)
        index = self.store.last_index()
        assert index in dict(self.rows.read_batch_metadata_rows(0, index, 1)), "accepted"
        return index

    def commit(self, *data: bytes) -> None:
        first = self.relay.state.index + 1
        entries = [Entry(term=1, index=first + at, data=each) for at, each in enumerate(data)]
        self.write(*entries)
        self.machine.apply(Applied(entries=entries))

    def purge_log(self) -> None:
        """Give up the entries that no file needs any more, as the append task does."""
        self.rows.sync()
        self.store.truncate_before(self.relay.state.files[0].first_index)

    async def install(self, record) -> None:
        """Another state takes the place of everything, as that of a snapshot does."""
        from kingbus.relay.state.relay_state import RelayState

        snapshot = Snapshot(index=record.index, term=1, conf_state=ConfState(voters=(1,)))
        self.machine.begin_snapshot_install()
        self.rows.begin_snapshot_install(snapshot)
        self.write(snapshot=snapshot)
        self.rows.finish_snapshot_install(snapshot, state=record, members=Members(index=record.index))
        self.machine.install(RelayState.from_record(record))

    def reopen(self) -> None:
        """The process ends, and another begins: whatever lies on the disk is unchecked."""
        self.close()
        self.store = self._open_log(self.directory)
        self.rows = StateStore.open(self.directory.parent / "state")
        self.entries = _Entries(self.store)
        self.restart()

    def close(self) -> None:
        self.store.abandon()
        self.rows.close()


class Attached(Replica):
    """A replica at the other end of a socket; `run` performs its dump by `dumper`.

    Behind `stop_at` bytes it does not read on before `reads` is set.
    """

    def __init__(self, request: DumpRequest) -> None:
        super().__init__(request)
        ours, theirs = socket.socketpair()
        self.far = trio.SocketStream(trio.socket.from_stdlib_socket(theirs))
        self.sink = ReplicaStreamWriter(trio.SocketStream(trio.socket.from_stdlib_socket(ours)))
        self.scope = trio.CancelScope()
        self.ended = trio.Event()
        self.reads = trio.Event()
        self.reads.set()
        self.stop_at = 1 << 60
        self.failure: BaseException | None = None

    @property
    def has_stopped(self) -> bool:
        """Whether it waits for `reads`; a dump that is asked earlier may be anywhere."""
        return not self.reads.is_set()

    async def run(self, dumper) -> None:
        """The dump, and the reading of what it sends, to its end."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._read)
            try:
                with self.scope:
                    await dumper(self.request, sink=self.sink, progress=self.progress)
                    self.finished = True
            except DumpRefusedError as refusal:
                self.refusal = refusal
            except Exception as error:  # noqa: BLE001 - the test looks at it
                self.failure = error
            self.ended.set()
            self.reads.set()
            await self.sink._stream.aclose()

    async def _read(self) -> None:
        while True:
            await self.reads.wait()
            data = await self.far.receive_some(1 << 16)
            if not data:
                break
            self.raw += data
            if len(self.raw) >= self.stop_at:
                self.stop_at = 1 << 60
                self.reads = trio.Event()
        await self.far.aclose()


@asynccontextmanager
async def dumping(
    directory: Path, *, at_rest: LogEncodingSettings = PLAIN_LOG_ENCODING
) -> AsyncIterator[tuple[DiskNode, BinlogDumpRunner]]:
    """A node, and its dumps with a shared sender; what is done with them has 60 s."""
    node = DiskNode(directory, at_rest=at_rest)
    sender = CaughtUpReplicaSender(node.relay)
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(sender.run)
            with trio.fail_after(60):
                yield node, partial(run_binlog_dump, node.relay, identity=node, sender=sender)
            nursery.cancel_scope.cancel()
    finally:
        node.close()


async def here(node: DiskNode, request: DumpRequest) -> Replica:
    """The same dump into memory, which takes nothing from a file."""
    replica = Replica(request)
    try:
        await run_binlog_dump(node.relay, request, sink=replica, identity=node, progress=replica.progress)
        replica.finished = True
    except DumpRefusedError as refusal:
        replica.refusal = refusal
    return replica


async def until(condition: Callable[[], object]) -> None:
    """Wait for a condition; the deadline is the caller's."""
    while not condition():
        await trio.testing.wait_all_tasks_blocked(0.002)


class NotSendable:
    """Packets in what `sendfile` does not serve."""

    def __init__(self, length: int) -> None:
        self.length = length
        self.asked = 0

    @contextmanager
    def opened(self, *, may_block: bool) -> Iterator[tuple[int, int]]:
        self.asked += 1
        ends = os.pipe()
        try:
            yield ends[0], 0
        finally:
            for end in ends:
                os.close(end)
