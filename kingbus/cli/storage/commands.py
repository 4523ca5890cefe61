"""Defines the `kingbus storage` subcommands, which verify, repair or recover the data directory of a stopped node."""

import sys
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from kingbus.base.errors import KingbusError
from kingbus.base.files import path_exists
from kingbus.base.inputs.units import format_size
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.descriptions import label_restore_summary_fields
from kingbus.cli.common.options import ClusterKeyFileOption, JsonOutputOption, TokenFileOption
from kingbus.cli.common.outcomes import UsageError, is_on_terminal
from kingbus.cli.common.output import print_stderr, print_stdout, show_fields, show_json
from kingbus.cli.common.progress_bar import show_progress_bar
from kingbus.cli.common.work_left import print_remaining_steps
from kingbus.cli.storage import next_steps
from kingbus.cluster.storage.errors import (
    CorruptRecordError,
    DamagedDatabaseError,
    DirectoryInUseError,
    MissingEncryptionKeyError,
)

if TYPE_CHECKING:
    from kingbus.cluster.storage.directory import DataDirectory
    from kingbus.cluster.storage.verify import VerifyProgress


class DamagedLogError(KingbusError):
    """`kingbus storage verify` found a corrupt record in the node's Raft log. The message names the file and the
    damage.
    """


class NodeNameNotConfirmedError(KingbusError):
    """The user typed the wrong node name when asked to confirm `kingbus storage recover`, so nothing was changed."""


def verify(
    data_dir: Annotated[Path, typer.Option("--data-dir", help="The node's data directory.")],
    key_file: ClusterKeyFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Check a stopped node's Raft log for corruption, and check that its index database matches the log."""
    from kingbus.cluster.storage.directory import DataDirectory
    from kingbus.cluster.storage.log_keys import load_log_keys_from_file
    from kingbus.cluster.storage.snapshot_files import can_rebuild_database

    keys = load_log_keys_from_file(data_dir, key_file)
    with DataDirectory.open_existing(data_dir) as directory:
        last = _verify_raft_log_records(directory.log_path, keys)
        if last.problem is not None:
            raise DamagedLogError(
                f"{last.path} is damaged: {last.problem}", hint=last.problem.hint or CorruptRecordError.hint
            )
        try:
            applied, unchecked = _verify_index_matches_raft_log(directory, keys)
        except DamagedDatabaseError as error:
            if can_rebuild_database(directory):
                error.hint = (
                    f"check the disk, delete {directory.rocksdb_path}, and start the node: it copies or rebuilds the "
                    "database"
                )
            raise
    if as_json:
        show_json(
            {
                "bytes": last.total_bytes,
                "entries": last.entries,
                "last_index": last.last_index,
                "unsynced_tail_bytes": last.torn_tail_bytes,
                "unopened_entries": last.unopened,
                "applied_index": applied,
                "database_checked": not unchecked,
            }
        )
        return
    cut = format_size(last.torn_tail_bytes)
    tail = f"; {cut} at the end was not synced and will be cut" if last.torn_tail_bytes else ""
    size = format_size(last.total_bytes)
    print_stdout(f"{last.entries} entries in {size}, up to index {last.last_index}{tail}")
    if last.unopened:
        print_stdout(
            f"{last.unopened} of them are sealed and were not opened (these encrypted entries "
            "have correct checksums); --cluster-key-file opens them"
        )
    if unchecked:
        print_stdout(unchecked)
    elif applied is None:
        print_stdout("no database: the next start rebuilds it from the log")
    else:
        print_stdout(f"the database matches the log up to index {applied}")


def _verify_index_matches_raft_log(directory: DataDirectory, keys: Any) -> tuple[int | None, str]:
    """Check that a stopped node's index database matches its Raft log. Raises StateDatabaseMismatchError if not.

    Return the last Raft index applied to the database (None if there is no database), and a message if the check had to
    be skipped.
    """
    from kingbus.cluster.storage.log import RaftLogStore
    from kingbus.cluster.storage.snapshot_files import can_rebuild_database
    from kingbus.cluster.storage.state_store import StateStore
    from kingbus.relay.log.check import StateDatabaseMismatchError, verify_state_against_raft_log

    log_path, state_path = directory.log_path, directory.rocksdb_path
    try:
        log = RaftLogStore.open_for_reading(log_path, keys=keys)
    except MissingEncryptionKeyError as error:
        return None, f"the database was not checked: {error}; --cluster-key-file opens it"
    try:
        if not path_exists(state_path):
            if log.first_index() > 1 and not can_rebuild_database(directory):
                raise StateDatabaseMismatchError(
                    f"there is no database, and the log begins at index {log.first_index()}"
                )
            return None, ""
        database = StateStore.open_for_reading(state_path)
        try:
            if database.installing() is not None:
                return database.applied(), (
                    "the database was not checked: a snapshot was being installed, which the next start completes"
                )
            with show_progress_bar("database", counts_bytes=False) as update:
                for done, total in verify_state_against_raft_log(database, log):
                    update(completed=done, total=total)
            return database.applied(), ""
        finally:
            database.close()
    finally:
        log.close()


def _verify_raft_log_records(log: Path, keys: Any) -> VerifyProgress:
    """Verify every record in the Raft log's files while showing a progress bar. Return the last progress report, which
    has the totals and any corruption found.
    """
    from kingbus.cluster.storage.verify import verify_raft_log_records

    report: VerifyProgress | None = None
    with show_progress_bar() as update:
        for report in verify_raft_log_records(log, keys=keys):
            update(completed=report.verified_bytes, total=report.total_bytes)
    assert report is not None, "it ends with one"
    return report


def repair(
    data_dir: Annotated[Path, typer.Option("--data-dir", help="The node's data directory.")],
    source: Annotated[str, typer.Option("--from", help="Admin URL of a member that is up.")],
    key_file: ClusterKeyFileOption = None,
    token_file: TokenFileOption = None,
) -> None:
    """Repair a stopped node's corrupt Raft log with data from another member.

    The command repairs single records of the last log file (segment), closed and packed segments, and their indexes. A
    damaged database is moved to state.damaged-N, which you can delete, and is rebuilt at the next start.

    The command cannot repair a missing segment, more than a byte of a segment's header, consecutive records of the last
    segment, or the files FORMAT and identity.json. A running node repairs its log by itself.
    """
    from kingbus.cluster.storage.layout import CLUSTER_KEY_FILE
    from kingbus.daemon.offline.repair import repair_data_directory_from_peer

    count = 0
    keys = [data_dir / CLUSTER_KEY_FILE] if key_file is None else [key_file]
    with create_admin_client(source, token_file, key_files=keys, data_dir=data_dir) as api:
        for line in repair_data_directory_from_peer(data_dir, api, key_file=key_file):
            print_stdout(line)
            count += 1
    if not count:
        print_stdout("nothing is damaged")
    else:
        print_remaining_steps(["start the node, then compare the members: `kingbus cluster scrub`"])


def recover(
    data_dir: Annotated[Path, typer.Option("--data-dir", help="The node's data directory.")],
    force_new_cluster: Annotated[
        bool, typer.Option("--force-new-cluster", help="Make this node the only voter of a new cluster.")
    ] = False,
    yes_i_am: Annotated[str, typer.Option("--yes-i-am", help="The node's name, to confirm without a terminal.")] = "",
    pauses_node: Annotated[
        bool,
        typer.Option("--pause-node", help="Let a running node without a leader pause meanwhile, as in a container."),
    ] = False,
    key_file: ClusterKeyFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """After most voting members are lost for good, turn one stopped node into a new single-node cluster."""
    from kingbus.cluster.storage.pause import pause_node
    from kingbus.daemon.config.installed import is_from_bundle
    from kingbus.daemon.offline.force_new_cluster import lock_and_inspect_member

    if not force_new_cluster:
        raise UsageError(
            "--force-new-cluster is needed, to confirm that this node becomes a new cluster without the other members"
        )
    with ExitStack() as stack:
        if pauses_node:
            stack.enter_context(pause_node(data_dir))
        try:
            member = stack.enter_context(lock_and_inspect_member(data_dir, key_file=key_file))
        except DirectoryInUseError as error:
            error.hint = "stop the node first, or add --pause-node"
            raise
        if as_json:
            show_json(member.summary_for_operator)
        else:
            show_fields(label_restore_summary_fields(member.summary_for_operator))
        _confirm_node_name(member.name, yes_i_am)
        cluster_id = member.create_new_cluster()
    print_stderr(f"{member.name} is the only voter of the new cluster {cluster_id:x}")
    steps = next_steps.after_site_recovery if key_file and is_from_bundle(key_file) else next_steps.after_recovery
    print_remaining_steps(next_steps.after_paused_recovery() if pauses_node else steps(member.name))


def _confirm_node_name(name: str, given: str) -> None:
    if not given:
        if not is_on_terminal():
            raise UsageError("nothing was changed: without a terminal, give the node's name with --yes-i-am")
        sys.stderr.write(
            "The other members are abandoned: data that only they have is lost, and if a majority"
            "\nof them returns, it continues as another cluster. Type the name of this node: "
        )
        sys.stderr.flush()
        given = sys.stdin.readline().strip()
    if given != name:
        raise NodeNameNotConfirmedError(f"nothing was changed: this node is {name!r}, not {given!r}")
