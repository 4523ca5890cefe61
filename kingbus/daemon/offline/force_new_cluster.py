"""Implements `kingbus storage recover --force-new-cluster`, which turns one stopped member into a new cluster after the
majority is lost.

This module opens the member's files, and summarizes their contents for the operator to confirm. The changes themselves
are made by `cluster.node.force_new_cluster`. This module must not depend on how the operator confirms.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from kingbus.base.errors import KingbusError
from kingbus.base.files import path_exists
from kingbus.cluster.node.bootstrap import (
    emptied_directory_error,
    has_member_removed_marker,
    require_directory_of_member,
)
from kingbus.cluster.node.force_new_cluster import SurvivingMember, convert_to_new_cluster, examine, read_entries_from
from kingbus.cluster.storage.at_rest import PLAIN_LOG_ENCODING, LogEncodingSettings, LogEncryptionKeyring
from kingbus.cluster.storage.directory import DataDirectory, NodeIdentity
from kingbus.cluster.storage.files import LocalFileSystem
from kingbus.cluster.storage.layout import CLUSTER_KEY_FILE, LOST_LOG_MARKER_FILE
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.cluster.storage.log_keys import load_log_keys_from_file
from kingbus.cluster.storage.snapshot_files import resume_snapshot_install
from kingbus.cluster.storage.state_store import StateStore
from kingbus.relay.log.check import apply_raft_entry_to_state
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.state.relay_state import RelayState

SEGMENT_BYTES_MIN = 1 << 20


class CannotForceClusterError(KingbusError):
    """`kingbus storage recover --force-new-cluster` is refused, because the data directory has no Raft log or its
    member is already the cluster's only member.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class ForceNewClusterCandidate:
    """A stopped member that `kingbus storage recover --force-new-cluster` has inspected, and can turn into a new
    one-member cluster.

    `summary_for_operator` holds the facts, in display order, that are shown to the operator for confirmation.
    """

    name: str
    summary_for_operator: dict[str, Any]
    create_new_cluster: partial[int]
    """A blocking function that converts this member's data directory into a new one-member cluster, and returns the new
    cluster id.
    """


@contextmanager
def lock_and_inspect_member(data_dir: Path, *, key_file: Path | None = None) -> Iterator[ForceNewClusterCandidate]:
    """Lock a stopped member's data directory for `--force-new-cluster`, and yield a summary of its data together with
    the function that performs the recovery. Does blocking I/O.

    `key_file` holds the key for an encrypted Raft log, and defaults to the key in the directory. Raises
    CannotForceClusterError, MemberRemovedError, RestartError, SecretError or a storage error.
    """
    keys = load_log_keys_from_file(data_dir, key_file)
    with DataDirectory.open_existing(data_dir) as directory:
        identity = directory.identity
        if identity is None or not directory.has_log:
            raise CannotForceClusterError(f"{data_dir} holds no member with a log")
        require_directory_of_member(identity.name, identity, is_removed=has_member_removed_marker(directory))
        if path_exists(data_dir / LOST_LOG_MARKER_FILE):
            raise emptied_directory_error(identity.name)
        with closing(StateStore.open(directory.rocksdb_path)) as database:
            if database.installing() is not None:
                _finish_snapshot_install(directory, identity, database, keys)
            with closing(RaftLogStore.open_for_reading(directory.log_path, keys=keys)) as log:
                survivor = examine(identity, database, log)
                summary = _summarize_member_data(survivor, directory, database, log, keys, key_file)
                form = log.form()
            if survivor.is_only_member and not survivor.has_interrupted_attempt:
                raise CannotForceClusterError(
                    f"{identity.name} is already the only member of its cluster: start it "
                    "normally, since no new cluster is needed"
                )
            yield ForceNewClusterCandidate(
                name=identity.name,
                summary_for_operator=summary,
                create_new_cluster=partial(_force_new_cluster, directory, database, survivor, keys, form),
            )


def _open_raft_log_for_writing(
    directory: DataDirectory,
    identity: NodeIdentity,
    keys: LogEncryptionKeyring,
    form: LogEncodingSettings = PLAIN_LOG_ENCODING,
) -> RaftLogStore:
    """Open a stopped member's Raft log for writing, with the compression and encryption in `form`.
    The size of the existing segment files is kept, because a larger new file might not fit on the disk.
    """
    files = LocalFileSystem()
    newest = max((files.file_bytes(path) for path in directory.log_path.glob("*-*.segment")), default=SEGMENT_BYTES_MIN)
    segment_bytes = max(newest, SEGMENT_BYTES_MIN)
    return RaftLogStore.open(
        directory.log_path,
        segment_bytes=segment_bytes,
        reserve_bytes=2 * segment_bytes,
        cluster_id=identity.cluster_id,
        member_id=identity.member_id,
        former_ids=identity.former_ids,
        at_rest=form,
        keys=keys,
    )


def _finish_snapshot_install(
    directory: DataDirectory, identity: NodeIdentity, database: StateStore, keys: LogEncryptionKeyring
) -> None:
    with closing(_open_raft_log_for_writing(directory, identity, keys)) as log:
        resume_snapshot_install(directory, database, log)


def _summarize_member_data(
    survivor: SurvivingMember,
    directory: DataDirectory,
    database: StateStore,
    log: RaftLogStore,
    keys: LogEncryptionKeyring,
    key_file: Path | None,
) -> dict[str, Any]:
    relays = RelayStateMachine.load(database=database, log=log, runner=_fail_on_worker_thread_call)
    state = relays.state
    applied_set = str(state.executed)
    _replay_unapplied_log_entries(state, log)
    summary = {
        "name": survivor.identity.name,
        "cluster": f"{survivor.identity.cluster_id:x}",
        "members": sorted(member.name for member in survivor.cluster),
        "last_term": survivor.last_term,
        "last_index": survivor.last_index,
        "commit_index": max(survivor.hard_state.commit, survivor.applied),
        "applied_index": survivor.applied,
        "first_index": survivor.first_index,
        "executed_gtid_set": applied_set,
        "executed_with_whole_log": str(state.executed),
    }
    if state.cluster_key is not None:
        place = key_file or "the data directory"
        is_there = state.cluster_key.key_id in keys if key_file else path_exists(directory.path / CLUSTER_KEY_FILE)
        summary["cluster_key"] = f"in {place}" if is_there else f"not in {place}"
    if survivor.has_interrupted_attempt:
        summary["unfinished"] = "this completes an interrupted recovery"
    return summary


def _replay_unapplied_log_entries(state: RelayState, log: RaftLogStore) -> None:
    """Apply the rest of the Raft log to the in-memory `state`, to show the operator which GTIDs the recovered cluster
    will have. `--force-new-cluster` commits all of these entries.
    """
    for entry in read_entries_from(log, state.index + 1):
        apply_raft_entry_to_state(state, entry)


def _force_new_cluster(
    directory: DataDirectory,
    database: StateStore,
    survivor: SurvivingMember,
    keys: LogEncryptionKeyring,
    form: LogEncodingSettings,
) -> int:
    with closing(_open_raft_log_for_writing(directory, survivor.identity, keys, form)) as log:
        convert_to_new_cluster(
            survivor, directory, database, log, cluster_id=_generate_random_cluster_id(survivor.identity)
        )
    identity = directory.identity
    assert identity is not None
    return identity.cluster_id


def _generate_random_cluster_id(identity: NodeIdentity) -> int:
    """Return a random, unused cluster id. It is random so that two clusters recovered from different members of the
    same old cluster cannot be mistaken for each other.
    """
    used = {0, identity.cluster_id, *identity.former_ids}
    while (found := int.from_bytes(os.urandom(8), "big")) in used:
        pass
    return found


async def _fail_on_worker_thread_call[*Ts, T](function: Callable[[*Ts], T], *args: *Ts) -> T:
    raise AssertionError(f"nobody reads while a member is examined: {function} {args}")
