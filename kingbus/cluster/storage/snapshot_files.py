"""Encodes Raft snapshots, finishes a snapshot installation that a crash interrupted, and rebuilds a lost RocksDB
database.

A running node (see `node.Node`) stops its readers and installs a snapshot in three steps. First, a synced marker in
RocksDB records the snapshot. Second, a new segment file with Raft's hard state replaces the whole Raft log. Third, one
synced RocksDB write stores the new state and removes the marker. After a crash the log is therefore either the old or
the new one, and no vote is forgotten; `resume_snapshot_install` takes the remaining steps.

Before the log is purged, and during an installation, a snapshot of the log's new start is saved in the file
`log-start`. With that file and the log, a lost database can be rebuilt. After a crash the file may be ahead of the
log's start. It is behind only if the disk was full, and is then unusable.
"""

from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from google.protobuf.message import DecodeError

from kingbus.base.crc import crc32
from kingbus.base.files import folder_exists
from kingbus.base.pb import raft_pb2
from kingbus.base.pb.record_pb2 import Members, RelayState, SnapshotData
from kingbus.cluster.storage.crash_scan import find_log_segment_chain
from kingbus.cluster.storage.directory import DataDirectory, NodeIdentity
from kingbus.cluster.storage.errors import DiskFullError, StorageError
from kingbus.cluster.storage.files import LocalFileSystem
from kingbus.cluster.storage.layout import LOG_START_SNAPSHOT_FILE
from kingbus.cluster.storage.log import RaftLogStore, RaftLogWriteRequest
from kingbus.cluster.storage.state_store import StateStore
from kingbus.raft.types import HardState, Snapshot
from kingbus.raft_protobuf import snapshot_from_pb, snapshot_to_pb

SNAPSHOT_FORMAT_VERSION = 1
_CRC_BYTES = 4


class UnreadableSnapshotError(StorageError):
    """Raised if a Raft snapshot is malformed, or has a format version that this kingbus version does not know. The
    node's data is left unchanged.
    """

    hint = "run the version of the leader, or a later one"


def encode_snapshot_payload(members: Members, state: bytes) -> bytes:
    """Encode the payload of a Raft snapshot from the current cluster membership and the serialized replicated state as
    of the snapshot's log index.
    """
    data = SnapshotData(version=SNAPSHOT_FORMAT_VERSION, members=members, state=state)
    return data.SerializeToString()


def decode_snapshot_payload(snapshot: Snapshot) -> tuple[Members, bytes]:
    """Decode a Raft snapshot's payload into the cluster membership and the serialized replicated state. Raises
    UnreadableSnapshotError if the payload is malformed or has an unknown version.
    """
    data = SnapshotData()
    try:
        data.ParseFromString(snapshot.data)
    except DecodeError:
        raise UnreadableSnapshotError(
            f"the Raft snapshot at log index {snapshot.index} does not decode as a protobuf message"
        ) from None
    if data.version != SNAPSHOT_FORMAT_VERSION:
        raise UnreadableSnapshotError(
            f"the snapshot of index {snapshot.index} has version {data.version}; "
            f"this program knows version {SNAPSHOT_FORMAT_VERSION}"
        )
    return data.members, data.state


def resume_snapshot_install(directory: DataDirectory, database: StateStore, log: RaftLogStore) -> Snapshot | None:
    """Finish installing a Raft snapshot if a crash interrupted the installation. Returns that snapshot, or None if no
    installation was pending.

    Call this at startup, before anything else reads the Raft log or the database. This call blocks. The node
    acknowledged nothing after the installation began, so later entries may safely be dropped.
    """
    snapshot = database.installing()
    if snapshot is None:
        return None
    members, state = decode_snapshot_payload(snapshot)
    if log.first_index() <= snapshot.index:
        hard_state, _ = log.initial_state()
        if hard_state.term < snapshot.term:
            hard_state = HardState(term=snapshot.term)
        write = RaftLogWriteRequest(snapshot=snapshot, hard_state=hard_state)
        log.write(write)
        log.publish(write)
    record = RelayState.FromString(state)
    # Ignore a full disk when saving the snapshot to the `log-start` file. That file is needed only to rebuild a lost
    # RocksDB database, and the next purge writes it again.
    with suppress(DiskFullError):
        write_log_start_snapshot_file(directory, snapshot)
    database.finish_snapshot_install(snapshot, state=record, members=members)
    return snapshot


def write_log_start_snapshot_file(directory: DataDirectory, snapshot: Snapshot) -> None:
    """Write and sync the `log-start` file, a snapshot of the relay state just before the Raft log's new first entry.
    The database can then be rebuilt although older entries are purged. This call blocks.
    """
    directory.write_file(LOG_START_SNAPSHOT_FILE, _encode_log_start_file(snapshot))


def _encode_log_start_file(snapshot: Snapshot) -> bytes:
    data = snapshot_to_pb(snapshot).SerializeToString()
    return crc32(data).to_bytes(_CRC_BYTES, "little") + data


def _read_log_start_snapshot(directory: DataDirectory) -> Snapshot | None:
    return decode_log_start_snapshot(read_log_start_file_bytes(directory.path, directory.identity))


def read_log_start_file_bytes(data_dir: Path, identity: NodeIdentity | None) -> bytes:
    """Return the content of the `log-start` file, a Raft snapshot of the state just before the log's first entry, or
    b"" if the file is missing or damaged.

    If `--force-new-cluster` has changed the cluster id since the file was written, the result has the new id. This call
    blocks.
    """
    try:
        data = (data_dir / LOG_START_SNAPSHOT_FILE).read_bytes()
    except OSError:
        return b""
    if (snapshot := decode_log_start_snapshot(data)) is None:
        return b""
    if identity is not None and identity.former_ids:
        members, state = decode_snapshot_payload(snapshot)
        if members.cluster_id in identity.former_ids:
            # The snapshot still has the cluster id from before `--force-new-cluster`, so put in the current id.
            members.cluster_id = identity.cluster_id
            return _encode_log_start_file(replace(snapshot, data=encode_snapshot_payload(members, state)))
    return data


def decode_log_start_snapshot(data: bytes) -> Snapshot | None:
    """Decode the Raft snapshot in the content of a `log-start` file, which holds the state just before the log's first
    entry. Returns None if `data` is empty or its checksum is wrong.
    """
    if not data or crc32(data[_CRC_BYTES:]) != int.from_bytes(data[:_CRC_BYTES], "little"):
        return None
    return snapshot_from_pb(raft_pb2.Snapshot.FromString(data[_CRC_BYTES:]))


def can_rebuild_database(directory: DataDirectory) -> bool:
    """Return whether a lost or corrupt RocksDB database can be rebuilt from this node's own files.
    That needs the Raft log and, if the log has been purged, a matching snapshot in the file `log-start`. This call
    blocks.
    """
    if not folder_exists(directory.log_path):
        return False
    found, identity = (find_log_segment_chain(LocalFileSystem(), directory.log_path), directory.identity)
    if found is None or identity is None:
        return False
    start = found.last_segment_scan.log_start.index
    if not start:
        return (
            not identity.former_ids
            # A Raft log that was never purged is enough to rebuild the database, except after `--force-new-cluster`,
            # because the log's entries then lack the current cluster id.
        )
    kept = _read_log_start_snapshot(directory)
    return kept is not None and start <= kept.index


def seed_empty_database_from_snapshot(directory: DataDirectory, database: StateStore, log: RaftLogStore) -> None:
    """If the RocksDB database is empty and the Raft log's oldest entries have been purged, load the snapshot from the
    file `log-start` into the database. Applying the remaining log then completes the rebuild.

    A log that was never purged needs no snapshot. This call blocks.
    """
    if database.applied() or log.first_index() == 1:
        return
    snapshot = _read_log_start_snapshot(directory)
    if snapshot is None or not log.first_index() <= snapshot.index + 1 <= log.last_index() + 1:
        return
    _, conf_state = log.initial_state()
    snapshot = replace(snapshot, term=log.term(snapshot.index), conf_state=conf_state)
    members, state = decode_snapshot_payload(snapshot)
    database.finish_snapshot_install(snapshot, state=RelayState.FromString(state), members=members)
