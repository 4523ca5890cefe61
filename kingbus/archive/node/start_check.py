"""Keeps an empty node from founding a cluster while its archive holds the log of an earlier one.

It finds out whether a cluster has written to the archive. Files from `kingbus archive import` name no cluster.
"""

from enum import Enum, auto

import trio

from kingbus.archive.errors import ArchiveEncryptionKeyError, ArchiveError, DamagedObjectError
from kingbus.archive.files.archived_file import CATALOGUE_OBJECT_KEY_PREFIX
from kingbus.archive.files.backup_lists import find_backup_list_keys
from kingbus.archive.files.catalogue import ArchivedFileCatalogue
from kingbus.archive.files.pieces import PARTIAL_UPLOADS_KEY_PREFIX
from kingbus.archive.node.wiring import create_archive_store
from kingbus.archive.store import Store
from kingbus.base import log
from kingbus.base.texts import quote_shell_word
from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.node.admission import Admission, Wait, WaitKind
from kingbus.daemon.startup.options import NodeOptions

_log = log.get_logger("daemon")

ANSWER_SECONDS_MAX = 10.0
REPEAT_SECONDS = 5.0


async def watch_archive(options: NodeOptions, admission: Admission, *, task_status: trio.TaskStatus[None]) -> None:
    """Keep `admission.archive_obstacle` current until cancelled. Counts as started after the first look.

    An archive that cannot be read is treated like a silent founder: only `initial-cluster-quorum: all` waits for it.
    """
    runner = BlockingCallRunner(1, abandoned=True)
    store = await runner(create_archive_store, options)
    traces = ClusterTraces.NONE

    async def look() -> str:
        nonlocal traces
        failure = f"no answer within {ANSWER_SECONDS_MAX:.0f} s"
        with trio.move_on_after(ANSWER_SECONDS_MAX):
            try:
                traces, failure = await runner(find_cluster_traces, store), ""
            except ArchiveError as error:
                failure = str(error)
        admission.archive_obstacle = _describe_obstacle(options, traces, failure)
        return failure

    if failure := await look():
        _log.warning("it is unknown whether the archive holds the log of an earlier cluster", reason=failure)
    task_status.started()
    while True:
        await trio.sleep(REPEAT_SECONDS)
        await look()


def _describe_obstacle(options: NodeOptions, traces: ClusterTraces, failure: str) -> Wait | None:
    config = options.config
    assert config.archive is not None
    place = config.archive.to
    afresh = "To start afresh, give archive.to an empty place, and restart the nodes"
    if traces is ClusterTraces.BINLOGS:
        file = quote_shell_word(str(options.config_file or "FILE"))
        fact = "holds the log of an earlier cluster"
        action = (
            "Mount the data volumes, and start the other members. If all data directories are lost, stop the nodes, "
            f"and run `kingbus storage restore --from {quote_shell_word(place)} --config {file}` at one of them, as "
            f"the node's user; see 'Everything lost but the archive' in the manual. {afresh}"
        )
    elif traces is ClusterTraces.BACKUP_LIST:
        fact = "belongs to an earlier cluster, which left no binlog file for `kingbus storage restore`"
        action = f"Mount the data volumes, and start the other members. {afresh}"
    elif failure and config.initial_cluster_quorum == "all":
        fact = f"cannot be read, so it is unknown whether it holds the log of an earlier cluster: {failure}"
        action = "Make the archive readable for this node, or correct the section `archive` and restart the node"
    else:
        return None
    text = f"this node has an empty data directory, and founds no cluster: the archive {place} {fact}"
    return Wait(kind=WaitKind.ARCHIVE, text=text, action=action)


class ClusterTraces(Enum):
    """What a cluster has left in an archive."""

    NONE = auto()
    BACKUP_LIST = auto()
    """Only its list of backups, so there is nothing to restore."""
    BINLOGS = auto()


def find_cluster_traces(store: Store) -> ClusterTraces:
    """Look at the archive without writing to it. Blocks, and raises ArchiveError if it cannot be listed."""
    if store.names(PARTIAL_UPLOADS_KEY_PREFIX):
        return ClusterTraces.BINLOGS
    entries = [key for key in store.names(CATALOGUE_OBJECT_KEY_PREFIX) if key.endswith(".json")]
    if find_backup_list_keys(store):
        return ClusterTraces.BINLOGS if entries else ClusterTraces.BACKUP_LIST
    return ClusterTraces.BINLOGS if entries and not _is_imported(store, max(entries)) else ClusterTraces.NONE


def _is_imported(store: Store, key: str) -> bool:
    try:
        origin = ArchivedFileCatalogue(store).read_entry(key).origin
    except ArchiveEncryptionKeyError, DamagedObjectError:
        return False
    return origin.is_imported and not origin.relay_identity_seed
