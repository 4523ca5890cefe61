"""Implements `kingbus storage repair`, which replaces corrupt Raft log entries of a stopped member with copies fetched
from another member's admin API.

`cluster.storage.repair` finds the damage in the log, and `relay.log.check` compares the index database with the log. An
inconsistent database is renamed if the next start can rebuild it.
"""

import base64
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from pathlib import Path

from kingbus.admin.api.client import AdminApiError, AdminClient
from kingbus.base.errors import REPLACE_MEMBER_ADVICE, KingbusError
from kingbus.base.files import folder_exists, path_exists
from kingbus.cluster.storage.at_rest import LogEncryptionKeyring
from kingbus.cluster.storage.directory import DataDirectory
from kingbus.cluster.storage.errors import StorageError
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.cluster.storage.log_keys import load_log_keys_from_file
from kingbus.cluster.storage.repair import repair_stopped_node_log
from kingbus.cluster.storage.snapshot_files import can_rebuild_database
from kingbus.cluster.storage.state_store import StateStore
from kingbus.raft.types import Entry, EntryType
from kingbus.relay.log.check import verify_state_against_raft_log
from kingbus.relay.state.command import head_bytes

_ENTRIES_MISSING_HTTP_STATUSES = (404, 410)


class RepairRefusedError(KingbusError):
    """`kingbus storage repair` cannot repair this data directory, for example because it has no Raft log or the chosen
    peer belongs to another cluster.
    """


def repair_data_directory_from_peer(data_dir: Path, api: AdminClient, *, key_file: Path | None = None) -> Iterator[str]:
    """Repair a stopped member's Raft log with entries fetched from the member at `api`, and yield a progress message
    after each step. Does blocking I/O, and is safe to repeat.

    `key_file` holds the key for an encrypted log, and defaults to the key in the directory. A damaged index database is
    moved aside if the next start can rebuild it from the log. Raises RepairRefusedError, AdminApiError, SecretError or
    a storage error.
    """
    keys = load_log_keys_from_file(data_dir, key_file)
    with DataDirectory.open_existing(data_dir) as directory:
        if directory.identity is None:
            raise RepairRefusedError(f"{data_dir} holds no member")
        if not folder_exists(directory.log_path):
            raise RepairRefusedError(
                f"{data_dir} has no log",
                hint="If this member has never run, there is nothing to repair, so just "
                f"start the node. Otherwise {REPLACE_MEMBER_ADVICE}.",
            )
        theirs = int(api.get_status()["cluster_id"], 16)
        if theirs != directory.identity.cluster_id:
            raise RepairRefusedError(
                f"{data_dir} belongs to a member of cluster {directory.identity.cluster_id:x}, "
                f"but the node at {api.url} belongs to a different cluster, {theirs:x}",
                hint="Repair from a member of the cluster that the data directory belongs to.",
            )
        is_explained = False
        for done in repair_stopped_node_log(
            directory.log_path, _make_entry_fetcher(api), keys=keys, head_bytes=head_bytes
        ):
            is_explained = True
            taken = f", {done.entries} entries from {api.url}" if done.entries else ""
            yield f"{done.path}: {done.what}{taken}"
        yield from _repair_database(directory, keys, compares=not is_explained)


def _make_entry_fetcher(api: AdminClient) -> Callable[[int, int], Sequence[Entry]]:
    def fetch(lo: int, hi: int) -> list[Entry]:
        try:
            found = api.post_storage_entries({"from_index": lo, "to_index": hi - 1}, seconds=60.0)
        except AdminApiError as error:
            if error.status in _ENTRIES_MISSING_HTTP_STATUSES:
                return []
            raise
        return [
            Entry(each["term"], each["index"], EntryType(each["type"]), base64.b64decode(each["data"]))
            for each in found
        ]

    return fetch


def _repair_database(directory: DataDirectory, keys: LogEncryptionKeyring, *, compares: bool) -> Iterator[str]:
    path = directory.rocksdb_path
    if not path_exists(path):
        return
    with closing(RaftLogStore.open_for_reading(directory.log_path, keys=keys)) as log:
        problem = _find_database_damage(path, log, compares=compares)
        if problem is None:
            return
        if log.first_index() > 1 and not can_rebuild_database(directory):
            raise RepairRefusedError(
                "the node's database is damaged, and the log, which begins at index "
                f"{log.first_index()}, cannot rebuild it: {problem}",
                hint=REPLACE_MEMBER_ADVICE,
            )
    aside = directory.move_damaged_database_aside()
    yield (
        f"{path}: renamed to {aside.name}; the next start rebuilds it from the log, because this "
        f"database is damaged ({problem})"
    )


def _find_database_damage(path: Path, log: RaftLogStore, *, compares: bool) -> StorageError | None:
    try:
        with closing(StateStore.open_for_reading(path)) as database:
            database.verify_all_checksums()
            # Compare the index database with the Raft log only if no other damage was found, because that comparison
            # replays the whole log and is slow.
            for _ in verify_state_against_raft_log(database, log) if compares else ():
                pass
    except StorageError as error:
        return error
    return None
