"""Reads binlog files for an export, from a running node's admin API or from a stopped node's data directory."""

from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Self

import trio

from kingbus.cli.binlog.export_writer import ExportableFile, ExportError
from kingbus.cli.common.output import print_stderr
from kingbus.mysql.binlog.gtid import GtidSet

if TYPE_CHECKING:
    from kingbus.admin.api.client import AdminClient
    from kingbus.cluster.storage.log import RaftLogStore
    from kingbus.relay.log.channel_log import ChannelBinlogReader
    from kingbus.relay.log.relays import RelayStateMachine


class RunningNodeBinlogFiles:
    """Reads the binlog files of one replication channel through a running node's admin API."""

    def __init__(self, api: AdminClient, channel: str = "") -> None:
        self._api = api
        self._channel = channel

    def files(self) -> list[ExportableFile]:
        return [
            ExportableFile(
                name=row["name"],
                size=row["size"] - sum(end - start for start, end in row["gaps"]),
                closed=row["closed"],
                has_all_events=row["complete"],
                previous_gtids=_parse_previous_gtids(row["name"], row["previous_gtids"]),
                missing_gtids_before=GtidSet.parse(row.get("missing_before") or ""),
                follows_gap=row["follows_gap"],
            )
            for row in self._api.get_binlog_files(channel=self._channel)
        ]

    def fetch_unstored_ranges(self, name: str) -> list[list[int]]:
        """Ask the node which byte ranges of a binlog file it does not store, for example because the source skipped
        them, and return them as [start, end] positions. Raises ExportError if the node no longer has the file.
        """
        for row in self._api.get_binlog_files(gtids=False, channel=self._channel):
            if row["name"] == name:
                return row["gaps"]
        raise ExportError(f"the node no longer stores {name}")

    def executed_gtids(self) -> GtidSet:
        status = self._api.get_binlog_server_status(channel=self._channel)
        return GtidSet.parse(status["executed_gtid_set"])

    def read_file_range(self, name: str, offset: int, size_max: int) -> bytes:
        return self._api.get_binlog_content(file=name, from_=offset, limit=size_max, channel=self._channel)


async def _call_without_thread[*Ts, T](function: Callable[[*Ts], T], *args: *Ts) -> T:
    """Call a blocking function directly instead of in a worker thread. That is safe when reading a stopped node's data
    directory, because no other trio task is running.
    """
    return function(*args)


class DataDirectoryBinlogFiles:
    """A context manager that reads binlog files from the data directory of a stopped node.

    The Raft log that holds the files is opened as at a node's start: the directory is locked, and unsynced bytes left
    by a crash are removed. An encrypted log is decrypted with the cluster key in `key_file`, or else with the key in
    the data directory. Raises storage errors and SecretError.
    """

    def __init__(self, path: Path, key_file: Path | None = None, channel: str = "") -> None:
        self._path = path
        self._channel = channel
        self._key_file = key_file
        self._stack = ExitStack()
        self._relay: ChannelBinlogReader

    def __enter__(self) -> Self:
        from kingbus.cluster.storage.directory import DataDirectory
        from kingbus.cluster.storage.log import RaftLogStore
        from kingbus.cluster.storage.log_keys import load_log_keys_from_file
        from kingbus.cluster.storage.state_store import StateStore
        from kingbus.relay.log.relays import RelayStateMachine

        with ExitStack() as stack:
            directory = stack.enter_context(DataDirectory.open_existing(self._path))
            identity = directory.identity
            if identity is None:
                raise ExportError(
                    f"the data directory {self._path} has never been part of a cluster, so it has no binlog files"
                )
            database = StateStore.open(directory.rocksdb_path)
            stack.callback(database.close)
            if database.installing() is not None:
                raise ExportError(
                    f"the node of {self._path} was stopped while it installed a Raft snapshot",
                    hint="start the node once, so that it completes the installation",
                )
            log = RaftLogStore.open(
                directory.log_path,
                segment_bytes=_READ_ONLY_SEGMENT_BYTES,
                reserve_bytes=2 * _READ_ONLY_SEGMENT_BYTES,
                cluster_id=identity.cluster_id,
                member_id=identity.member_id,
                former_ids=identity.former_ids,
                keys=load_log_keys_from_file(self._path, self._key_file),
            )
            stack.callback(log.close)
            relays = RelayStateMachine.load(database=database, log=log, runner=_call_without_thread)
            _apply_committed_entries(relays, log)
            if self._channel and self._channel not in relays.named:
                raise ExportError(f"no such channel: {self._channel}")
            self._relay = relays.named[self._channel] if self._channel else relays.default
            if _has_unapplied_batch(relays, log, self._relay.state.channel):
                print_stderr(
                    "kingbus: warning: the log ends in events that this node had not applied when it stopped. They may"
                    " be committed, and are left out: start the cluster to get them."
                )
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    @property
    def log(self) -> ChannelBinlogReader:
        """The stored binlog of the selected replication channel. Only one `trio.run` event loop may use the object at a
        time.
        """
        return self._relay

    def files(self) -> list[ExportableFile]:
        from kingbus.relay.log.file_content import count_stored_bytes
        from kingbus.relay.state.gaps import is_binlog_file_complete, missing_before

        state = self._relay.state
        return [
            ExportableFile(
                name=row.served_name,
                size=count_stored_bytes(row),
                closed=row.closed,
                has_all_events=is_binlog_file_complete(row),
                previous_gtids=GtidSet.decode(state.previous_gtids(row)),
                missing_gtids_before=missing_before(row),
                follows_gap=row.follows_gap,
            )
            for row in state.files
        ]

    def executed_gtids(self) -> GtidSet:
        return self._relay.state.executed

    def read_file_range(self, name: str, offset: int, size_max: int) -> bytes:
        from kingbus.relay.log.file_content import read_chunk

        chunk = trio.run(read_chunk, self._relay, name, offset, size_max)
        if chunk is None:
            raise ExportError(f"binlog file {name} does not exist here in the data directory")
        return chunk.data


_READ_ONLY_SEGMENT_BYTES = 1 << 20
"""The segment file size with which a stopped node's Raft log is opened for reading. Nothing is appended, so a small
size avoids requiring the free disk space that a running node needs.
"""


def _apply_committed_entries(relays: RelayStateMachine, log: RaftLogStore) -> None:
    """Apply the committed Raft log entries that the node had not yet indexed when it was killed, so that the export
    includes their events.
    """
    committed = min(log.initial_state()[0].commit, log.last_index())
    for index in range(relays.applied_index + 1, committed + 1):
        if not relays.try_apply_on_fast_path(log.read(index, index + 1, 0)[0]):
            break
    relays.flush_deferred_writes()


def _has_unapplied_batch(relays: RelayStateMachine, log: RaftLogStore, channel: int) -> bool:
    from kingbus.relay.state.command import try_decode_event_batch

    for index in range(relays.applied_index + 1, log.last_index() + 1):
        decoded = try_decode_event_batch(log.read(index, index + 1, 0)[0].data)
        if decoded is not None and decoded[0].session and decoded[0].channel == channel:
            return True
    return False


def _parse_previous_gtids(name: str, gtids: str | None) -> GtidSet:
    if gtids is None:
        raise ExportError(f"the node did not say which transactions come before {name}")
    return GtidSet.parse(gtids)
