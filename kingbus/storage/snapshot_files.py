"""The content of snapshots, and the completion of an interrupted installation at start.

    mark       the database says, durably, which snapshot is being installed
    log        a new segment, which begins with the log's start and the hard state, replaces all
               others as soon as it has its name; they are removed after that
    state      one synced batch replaces the old state by the new one and removes the mark

A running node takes these steps itself (see `node.Node`), after it has stopped its readers.
Wherever a crash occurs, the log is complete: it is the old one or the new one, with its hard state,
so no vote is forgotten. `finish_interrupted_snapshot` takes the remaining steps.

Before a log is cut, a snapshot of its new start is stored next to it: with that and the log, a lost
database can be rebuilt. After a crash before the cut, the stored snapshot may be later than the
log's start. It is earlier only if the disk was full; then it cannot be used. An installed snapshot
is stored as well, before its mark is removed.
"""

from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from google.protobuf.message import DecodeError

from kingbus.crc import crc32
from kingbus.pb import raft_pb2
from kingbus.pb.record_pb2 import Members, RelayState, SnapshotData
from kingbus.raft.types import HardState, Snapshot
from kingbus.storage.crash_scan import find_log
from kingbus.storage.directory import DataDirectory, NodeIdentity
from kingbus.storage.errors import DiskFullError, StorageError
from kingbus.storage.files import LocalFileSystem
from kingbus.storage.layout import LOG_START_FILE
from kingbus.storage.log import LogStore, LogWrite
from kingbus.storage.record import snapshot_from_pb, snapshot_to_pb
from kingbus.storage.state_store import StateStore

__all__ = [
    "SNAPSHOT_VERSION",
    "UnreadableSnapshotError",
    "can_rebuild_database",
    "decode_start_file",
    "finish_interrupted_snapshot",
    "pack_snapshot",
    "read_start_file",
    "rebuild_database",
    "unpack_snapshot",
    "write_start_file",
]

SNAPSHOT_VERSION = 1
_CRC_BYTES = 4


class UnreadableSnapshotError(StorageError):
    """This version of kingbus cannot decode a snapshot. Nothing was changed."""

    hint = "run the version of the leader, or a later one"


def pack_snapshot(members: Members, state: bytes) -> bytes:
    """Encode a snapshot's data from the current membership and the relay state at the snapshot's
    index.
    """
    data = SnapshotData(version=SNAPSHOT_VERSION, members=members, state=state)
    return data.SerializeToString()


def unpack_snapshot(snapshot: Snapshot) -> tuple[Members, bytes]:
    """Decode the data of a snapshot. Raises UnreadableSnapshotError."""
    data = SnapshotData()
    try:
        data.ParseFromString(snapshot.data)
    except DecodeError:
        raise UnreadableSnapshotError(
            f"the Raft snapshot at log index {snapshot.index} does not decode as a protobuf message"
        ) from None
    if data.version != SNAPSHOT_VERSION:
        raise UnreadableSnapshotError(
            f"the snapshot of index {snapshot.index} has version {data.version}; "
            f"this program knows version {SNAPSHOT_VERSION}"
        )
    return data.members, data.state


def finish_interrupted_snapshot(
    directory: DataDirectory, database: StateStore, log: LogStore
) -> Snapshot | None:
    """Finish installing a Raft snapshot if a crash interrupted the installation. Returns that
    snapshot, or None if no installation was pending.

    Call this at startup, before anything else reads the Raft log or the database. This call blocks.
    The node acknowledged nothing after the installation began, so later entries may safely be
    dropped.
    """
    snapshot = database.installing()
    if snapshot is None:
        return None
    members, state = unpack_snapshot(snapshot)
    if log.first_index() <= snapshot.index:
        hard_state, _ = log.initial_state()
        if hard_state.term < snapshot.term:
            hard_state = HardState(term=snapshot.term)
        write = LogWrite(snapshot=snapshot, hard_state=hard_state)
        log.write(write)
        log.publish(write)
    record = RelayState.FromString(state)
    # Carry on if the disk is full. The only consequence is that the database cannot be rebuilt from
    # the log until the next purge.
    with suppress(DiskFullError):
        write_start_file(directory, snapshot)
    database.finish_snapshot_install(snapshot, state=record, members=members)
    return snapshot


def write_start_file(directory: DataDirectory, snapshot: Snapshot) -> None:
    """Write and sync the `log-start` file, a snapshot of the relay state just before the Raft log's
    new first entry. The database can then be rebuilt although older entries are purged. This call
    blocks.
    """
    directory.write_file(LOG_START_FILE, _encode_log_start_file(snapshot))


def _encode_log_start_file(snapshot: Snapshot) -> bytes:
    data = snapshot_to_pb(snapshot).SerializeToString()
    return crc32(data).to_bytes(_CRC_BYTES, "little") + data


def _read_log_start(directory: DataDirectory) -> Snapshot | None:
    return decode_start_file(read_start_file(directory.path, directory.identity))


def read_start_file(data_dir: Path, identity: NodeIdentity | None) -> bytes:
    """Read the `log-start` file, with its cluster id updated if a new cluster was forced since.

    Returns empty bytes if the file is missing or damaged. This call blocks.
    """
    try:
        data = (data_dir / LOG_START_FILE).read_bytes()
    except OSError:
        return b""
    if (snapshot := decode_start_file(data)) is None:
        return b""
    if identity is not None and identity.former_ids:
        members, state = unpack_snapshot(snapshot)
        if members.cluster_id in identity.former_ids:
            # Update the stored cluster id, because `--force-new-cluster` was used after the file
            # was written.
            members.cluster_id = identity.cluster_id
            return _encode_log_start_file(replace(snapshot, data=pack_snapshot(members, state)))
    return data


def decode_start_file(data: bytes) -> Snapshot | None:
    """Decode the content of a `log-start` file, or return None if its checksum is wrong."""
    if not data or crc32(data[_CRC_BYTES:]) != int.from_bytes(data[:_CRC_BYTES], "little"):
        return None
    return snapshot_from_pb(raft_pb2.Snapshot.FromString(data[_CRC_BYTES:]))


def can_rebuild_database(directory: DataDirectory) -> bool:
    """Return whether the database can be rebuilt from the log and the `log-start` file. Blocks."""
    if not directory.log_path.is_dir():
        return False
    found, identity = find_log(LocalFileSystem(), directory.log_path), directory.identity
    if found is None or identity is None:
        return False
    start = found.last_segment_scan.log_start.index
    if not start:
        return (
            not identity.former_ids
            # A Raft log that was never purged is enough to rebuild the database, except after
            # `--force-new-cluster`, because the log's entries then lack the current cluster id.
        )
    kept = _read_log_start(directory)
    return kept is not None and start <= kept.index


def rebuild_database(directory: DataDirectory, database: StateStore, log: LogStore) -> None:
    """Initialize an empty database from the `log-start` file, if the log has been purged.

    If the log was never purged, applying it rebuilds the database by itself. This call blocks.
    """
    if database.applied() or log.first_index() == 1:
        return
    snapshot = _read_log_start(directory)
    if snapshot is None or not log.first_index() <= snapshot.index + 1 <= log.last_index() + 1:
        return
    _, conf_state = log.initial_state()
    snapshot = replace(snapshot, term=log.term(snapshot.index), conf_state=conf_state)
    members, state = unpack_snapshot(snapshot)
    database.finish_snapshot_install(snapshot, state=RelayState.FromString(state), members=members)
