"""Creates and installs the Raft snapshots of the relay's state.

A snapshot contains no binlog events. For each replication channel it has the state just before the oldest stored binlog
file, or the current state if there is no file; the events follow as ordinary Raft log entries. The log begins with the
oldest file of any channel, so a channel ignores entries that its state already includes. The needed state is saved
whenever a binlog file begins; see `RelayState.rebuild_state_at_oldest_file`.

`cluster/storage/snapshot_files.py` describes the steps of an installation. This module performs those that concern the
database and binlog readers.
"""

from collections.abc import Callable
from dataclasses import dataclass

from google.protobuf.message import DecodeError

from kingbus.base.log import get_logger
from kingbus.base.pb.record_pb2 import FileRow, Members
from kingbus.base.pb.record_pb2 import RelayState as StateRecord
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.cluster.storage.errors import DiskFullError
from kingbus.cluster.storage.snapshot_files import (
    UnreadableSnapshotError,
    decode_snapshot_payload,
    encode_snapshot_payload,
)
from kingbus.cluster.storage.state_store import StateStore
from kingbus.raft.errors import SnapshotTemporarilyUnavailableError
from kingbus.raft.types import ConfState, Snapshot
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.state.relay_state import RelayState

_log = get_logger("replication")


@dataclass(eq=False, repr=False, kw_only=True)
class RelaySnapshots:
    """Creates and installs the Raft snapshots of the relay's state, for members that need purged log entries.
    Implements `cluster.node.machine.SnapshotStateMachine`.

    `installed` is called after a snapshot has replaced the whole state. `keep` is a blocking function that saves the
    state at the start of the Raft log, from which a lost database is rebuilt.
    """

    relays: RelayStateMachine
    database: StateStore
    runner: ThreadRunner
    installed: Callable[[], None] = lambda: None
    keep: Callable[[Snapshot], None] | None = None

    @property
    def first_index(self) -> int:
        """The index of the oldest Raft log entry that must be kept, which is the start of the oldest stored binlog
        file.

        The value is 1 as long as no binlog file was purged and no replication channel removed.
        """
        firsts, removed = self._list_oldest_file_per_channel(), self.relays.state.removed_channels
        removed_at = removed.index if removed is not None else 0
        if not removed_at and not any(row.ordinal > 1 or row.cut_position for row in firsts):
            return 1
        return min((row.first_index for row in firsts), default=removed_at)

    def _list_oldest_file_per_channel(self) -> list[FileRow]:
        states = [channel.state for channel in self.relays.channels.values()]
        return [state.files[0] for state in states if state.files]

    def make_snapshot(self) -> tuple[int, bytes]:
        """Build the data of a Raft snapshot. Return the Raft log index just before the oldest stored binlog file, and
        the serialized state of every replication channel.

        Raises SnapshotTemporarilyUnavailableError until the first binlog file has been received. If only removed
        channels had files, the snapshot has the current state.
        """
        firsts = self._list_oldest_file_per_channel()
        if not firsts and self.relays.state.removed_channels is None:
            raise SnapshotTemporarilyUnavailableError
        whole = self._build_channel_start_record(self.relays.state)
        for _, channel in sorted(self.relays.channels.items())[1:]:
            whole.others.append(self._build_channel_start_record(channel.state))
        before = (row.first_index - 1 for row in firsts)
        return min(before, default=self.relays.applied_index), whole.SerializeToString()

    def _build_channel_start_record(self, state: RelayState) -> StateRecord:
        if not state.files:
            state.skip_log_entry(self.relays.applied_index)
            return state.to_record()
        first = state.files[0]
        start = self.database.start(state.channel, first.ordinal)
        if start is None:
            _log.error(
                "cannot build a snapshot: the database lacks the state at the start of the first file",
                file=first.served_name,
            )
            raise SnapshotTemporarilyUnavailableError
        return state.rebuild_state_at_oldest_file(start)

    def check_snapshot(self, snapshot: Snapshot) -> None:
        """Check that a Raft snapshot from the leader can be decoded and is consistent, before it is installed. Raises
        KingbusError otherwise.
        """
        _decode_snapshot(snapshot)

    async def begin(self, snapshot: Snapshot) -> None:
        """Begin installing a Raft snapshot: stop everything that reads binlog events on this node, then record durably
        in the database that an installation is in progress.
        """
        self.relays.begin_snapshot_install()
        await self.runner(self.database.begin_snapshot_install, snapshot)

    async def finish(self, snapshot: Snapshot) -> None:
        """Finish installing a Raft snapshot: store the snapshot's state in the database, and let clients read binlog
        events again. The Raft log must already match the snapshot.
        """
        members, record, (state, *others) = _decode_snapshot(snapshot)

        def write() -> None:
            self.database.finish_snapshot_install(snapshot, state=record, members=members)

        if self.keep is not None:
            await self._store_log_start_snapshot(self.keep, snapshot)
        await self.runner(write)
        self.relays.install(state, applied=snapshot.index, others=others)
        self.installed()

    async def sync(self) -> None:
        """Flush the node's state database to disk, and save the state at the start of the Raft log in the `log-start`
        file. If the database is lost, it is rebuilt from that file and the log.
        """
        await self.runner(self.database.sync)
        if self.keep is not None:
            start = self._build_log_start_snapshot()
            if start is not None:
                await self._store_log_start_snapshot(self.keep, start)

    async def _store_log_start_snapshot(self, keep: Callable[[Snapshot], None], start: Snapshot) -> None:
        try:
            await self.runner(keep, start)
        except DiskFullError as error:
            # If the disk is too full to save the `log-start` file, only warn. The binlog purge that asked for this save
            # must go ahead, because it frees disk space.
            _log.warning(
                "cannot save the log-start file, so until the next purge a lost database cannot be rebuilt",
                reason=str(error),
            )

    def _build_log_start_snapshot(self) -> Snapshot | None:
        """Build a Raft snapshot of the state just before the oldest stored binlog file, or return None if that state is
        not available yet. The Raft term and configuration are left empty, because the Raft log stores them itself.
        """
        members = self.database.members()
        try:
            index, state = self.make_snapshot()
        except SnapshotTemporarilyUnavailableError:
            return None
        if members is None:
            return None
        return Snapshot(
            index=index,
            term=0,
            conf_state=ConfState(),
            data=encode_snapshot_payload(members, state),
            conf_index=members.index,
        )


def _decode_snapshot(snapshot: Snapshot) -> tuple[Members, StateRecord, list[RelayState]]:
    """Decode a Raft snapshot into the cluster's members, the raw state record, and the state of each replication
    channel (the default channel first). Raises UnreadableSnapshotError.
    """
    members, encoded = decode_snapshot_payload(snapshot)
    try:
        record = StateRecord.FromString(encoded)
    except DecodeError:
        raise UnreadableSnapshotError(
            f"the relay state in the snapshot of index {snapshot.index} does not decode as a protobuf message"
        ) from None
    try:
        states = [RelayState.from_record(each) for each in (record, *record.others)]
    except AssertionError as error:
        raise UnreadableSnapshotError(
            f"the relay state in the snapshot of index {snapshot.index} contradicts itself: {error}"
        ) from None
    ahead = bool(record.others) or bool(states[0].channels)
    for state in states:
        if state.index < snapshot.index or (state.index > snapshot.index and not ahead):
            raise UnreadableSnapshotError(
                f"the snapshot of index {snapshot.index} has the relay state of index "
                f"{state.index}, but the two indexes must match"
            )
    return members, record, states
