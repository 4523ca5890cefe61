"""Puts a source's transactions into the directories of nodes, one entry for each, without a node.

That is the log of a relay that keeps up with its source. A receiver needs a sync for each entry; here a gigabyte takes
a minute. The entries, the records around them and the rows of the database are those of the fast path.

For MySQL with GTIDs and checksums, the default channel, and a log that is not transformed at rest.
"""

import pickle
import shutil
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from dataclasses import asdict, replace

from kingbus.base.pb.record_pb2 import BatchRow
from kingbus.cluster.node.machine import CommittedEntryBatch
from kingbus.cluster.storage.directory import NodeIdentity
from kingbus.cluster.storage.files import Buffer, LocalFileSystem, write_all_buffers
from kingbus.cluster.storage.log import RaftLogStore, RaftLogWriteRequest
from kingbus.cluster.storage.state_store import StateDatabaseWrite, StateStore
from kingbus.daemon.config.loading import load
from kingbus.raft.types import Entry, EntryType, HardState
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.state.batches import UNREAD_BYTES_MIN
from kingbus.relay.state.command import decode_command
from kingbus.relay.state.relay_state import RelayState
from kingbus.relay.state.retention import compute_rocksdb_disk_budget, limit_segment_size
from tests.support.cluster import KingbusCluster, KingbusNode
from tests.support.installations import REPOSITORY
from tests.support.servers import MySQLServer
from tests.support.transaction_entries import Cut, Order

_WRITE_BYTES = 4 << 20


def store_as_committed(cluster: KingbusCluster, source: MySQLServer, *, in_place: bool = False) -> int:
    """Store all that the source's open file has after the cluster's end; the number of entries.

    The cluster has pulled up to some place in that file, and was halted. Started again, it goes on pulling. The log is
    written anew, naming no member, so that all nodes can get a copy. That of a single node can be continued `in_place`,
    under its id.
    """
    node = max(cluster, key=_last_index)
    name, end = source.binlog_position()
    with ExitStack() as stack:
        log, database, state = _open(node, stack, in_place=in_place)
        assert state.session and state.visible.file_name == name, "it does not pull this file"
        assert state.open_transaction is None, "a transaction is open"
        first = log.last_index()
        cutting = stack.enter_context(
            subprocess.Popen(
                [sys.executable, "-m", Order.__module__],
                cwd=REPOSITORY,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                pipesize=1 << 20,
            )
        )
        stack.callback(cutting.kill)
        order = Order(
            path=source.binlog_path(name),
            start=state.visible.position,
            end=end,
            session=state.session,
            sequence=state.next_sequence,
            epoch=state.epoch,
            ordinal=state.visible.file,
        )
        assert cutting.stdin is not None and cutting.stdout is not None
        pickle.dump(asdict(order), cutting.stdin)
        cutting.stdin.close()
        while state.visible.position < end:
            _store(log, database, state, pickle.load(cutting.stdout))
        count = log.last_index() - first
        _commit(log, [], log.initial_state()[0], log.last_index())
        database.sync()
    for other in cluster:
        if other is not node:
            for part in ("log", "state"):
                shutil.rmtree(other.data_dir / part)
                shutil.copytree(node.data_dir / part, other.data_dir / part)
    return count


def halt(cluster: KingbusCluster) -> None:
    """Kill the nodes once they are equal, so that the receiver's session stays valid."""
    cluster.wait_equal()
    for node in (*cluster.followers(), cluster.leader()):
        node.kill9()


def _store(log: RaftLogStore, database: StateStore, state: RelayState, cuts: Sequence[Cut]) -> None:
    known, index = log.initial_state()[0], log.last_index()
    term, vote, ends = known.term, known.vote, (index + 1, index + len(cuts))
    rows = []
    for data, checksum, uuid, number, encoded_row in cuts:
        hard_state = HardState(term, vote, index)
        index += 1
        entry = Entry(term, index, EntryType.NORMAL, data, checksum)
        log.write_single_entry(entry, hard_state)
        log.publish_single_entry(entry, hard_state)
        if (
            index not in ends
            and len(data) < UNREAD_BYTES_MIN
            and state.executed.add_range_if_consecutive(uuid, "", number, number)
        ):
            rows.append((index, BatchRow.FromString(encoded_row)))
        else:
            rows.append((index, _apply(state, entry)))
    database.write(StateDatabaseWrite(applied=index, term=term, batches=rows, checkpoint=state.to_record()))


def _apply(state: RelayState, entry: Entry) -> BatchRow:
    """Apply a batch as a node does, after others of which only the GTIDs were counted."""
    command, packets = decode_command(entry.data)
    meta = command.event_batch
    state.next_sequence = meta.sequence
    state.visible = replace(state.visible, position=meta.start_position)
    state.files[-1].end_position = meta.start_position
    changes = state.apply(entry.index, command, packet_bytes=len(packets))
    assert changes.batch_row is not None, changes.reason
    return changes.batch_row


def _last_index(node: KingbusNode) -> int:
    with closing(RaftLogStore.open_for_reading(node.data_dir / "log")) as log:
        return log.last_index()


def _open(node: KingbusNode, stack: ExitStack, *, in_place: bool) -> tuple[RaftLogStore, StateStore, RelayState]:
    """With all entries committed and applied."""
    config, path = load(node.config_file), node.data_dir / "log"
    reserve = config.reserve_data_size
    identity = NodeIdentity.decode((node.data_dir / "identity.json").read_bytes())
    with closing(RaftLogStore.open_for_reading(path)) as old:
        entries = [] if in_place else _entries(old, 1)
        (hard_state, members), members_at = old.initial_state(), old._conf[0]
        last = old.last_index()
        assert hard_state.term == old.term(last), "there was an election meanwhile"
    if not in_place:
        shutil.rmtree(path)
    log = RaftLogStore.open(
        path,
        segment_bytes=limit_segment_size(reserve, config.segment_size),
        reserve_bytes=reserve,
        index_bytes=compute_rocksdb_disk_budget(reserve),
        cache_bytes=0,
        cluster_id=identity.cluster_id,
        member_id=identity.member_id if in_place else 0,
        files=_GatheringFiles(),
    )
    stack.enter_context(closing(log))
    log.set_conf_state(members_at, members)
    _commit(log, entries, hard_state, last)
    database = StateStore.open(node.data_dir / "state", disk_bytes=compute_rocksdb_disk_budget(reserve))
    stack.enter_context(closing(database))
    relays = RelayStateMachine.load(database=database, log=log, runner=_no_threads)
    relays.apply(CommittedEntryBatch(entries=_entries(log, relays.applied_index + 1)))
    return log, database, relays.state


def _entries(log: RaftLogStore, first: int) -> list[Entry]:
    found: list[Entry] = []
    while first + len(found) <= log.last_index():
        found += log.read(first + len(found), log.last_index() + 1, _WRITE_BYTES)
    return found


def _commit(log: RaftLogStore, entries: Sequence[Entry], known: HardState, index: int) -> None:
    write = RaftLogWriteRequest(entries=entries, hard_state=replace(known, commit=index))
    log.write(write)
    log.publish(write)


async def _no_threads[*Ts, T](function: Callable[[*Ts], T], *args: *Ts) -> T:
    raise AssertionError(f"nobody reads meanwhile: {function} {args}")


class _GatheringFiles(LocalFileSystem):
    """Joins the writes that follow each other in a file, and leaves out the syncs between them."""

    def __init__(self) -> None:
        self._fd = self._start = self._end = -1
        self._held: list[Buffer] = []

    def pwritev(self, fd: int, buffers: Sequence[Buffer], offset: int) -> int:
        if fd != self._fd or offset != self._end or offset - self._start > _WRITE_BYTES:
            self._flush()
            self._fd, self._start = fd, offset
        data = b"".join(buffers)
        self._held.append(data)
        self._end = offset + len(data)
        return len(data)

    def _flush(self) -> None:
        if self._held:
            write_all_buffers(LocalFileSystem(), self._fd, [b"".join(self._held)], self._start)
        self._fd, self._held = -1, []

    def fdatasync(self, fd: int) -> None:
        pass

    def fsync(self, fd: int) -> None:
        self._flush()

    def truncate(self, fd: int, size: int) -> None:
        self._flush()
        super().truncate(fd, size)

    def pread(self, fd: int, length: int, offset: int) -> bytes:
        self._flush()
        return super().pread(fd, length, offset)

    def close(self, fd: int) -> None:
        self._flush()
        super().close(fd)
