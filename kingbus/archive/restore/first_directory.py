"""Implements `kingbus storage restore`, which creates the data directory of a new one-member cluster from the binlog
archive.

`archive.restore.plan` selects the binlog files, and `archive.restore.log` writes them. This module runs those steps
and chooses the new member's identity.

The directory is first marked as incomplete, and its identity file is written last. So no node can start from a partial
restore, and repeating the command starts over.
"""

import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from kingbus.archive.files.archived_file import ArchivedFile
from kingbus.archive.files.catalogue import ArchivedFileCatalogue
from kingbus.archive.node.wiring import create_archive_store
from kingbus.archive.restore.log import RestoredLogWriter
from kingbus.archive.restore.plan import (
    RAFT_LOG_SIZE_OVERHEAD_FACTOR,
    RestoreError,
    RestorePlan,
    plan_restore,
    reload_file_description,
)
from kingbus.base.files import path_exists
from kingbus.base.inputs.units import format_size
from kingbus.base.membership.cluster import Cluster
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.cluster.storage.directory import DataDirectory, NodeIdentity, require_empty_for_restore
from kingbus.cluster.storage.state_store import StateStore
from kingbus.daemon.config import Config
from kingbus.daemon.startup.options import NodeOptions
from kingbus.daemon.startup.start import open_raft_log
from kingbus.daemon.trial import record_restore_origin
from kingbus.relay.state.retention import compute_rocksdb_disk_budget, limit_segment_size


@dataclass(slots=True, kw_only=True)
class PlannedRestore:
    """A planned restore of a data directory from the binlog archive. Iterating over `write_steps` performs the restore,
    and yields the size in bytes of each written part.

    `newest_binlog_file` is the last binlog file. It comes from the plan, and is updated to the file that was really
    restored once the restore ends.
    """

    plan: RestorePlan
    newest_binlog_file: ArchivedFile
    write_steps: Iterator[int] = field(default_factory=lambda: iter(()))


def plan_restore_from_archive(
    options: NodeOptions,
    *,
    first: str = "",
    last: str = "",
    takes_over: bool = False,
    report: Callable[[str], object] = lambda _: None,
) -> PlannedRestore:
    """Plan the restore of the configured binlog archive into the configured data directory. This function blocks, and
    changes nothing until the caller iterates over the plan's steps.

    `first` and `last` name the range of binlog files; see `plan_restore`. With `takes_over`, the new cluster replaces
    the lost cluster for good, instead of being a trial restore. `report` is called from threads while the steps wait
    for the archive. Both this function and the steps raise RestoreError, ArchiveStorageError and StorageError.
    """
    config = options.config
    require_empty_for_restore(config.data_dir)
    store = create_archive_store(options)
    catalogue = ArchivedFileCatalogue(store)
    catalogue.update_cache(catalogue.load())
    plan = plan_restore(
        catalogue,
        room=_restorable_binlog_bytes_max(config),
        first=first,
        last=last,
        **({"mode": config.source.mode} if config.source is not None and config.source.mode != "auto" else {}),
    )
    _check_free_disk_space(config.data_dir, plan)
    found = PlannedRestore(plan=plan, newest_binlog_file=plan.files_to_restore[-1])
    found.write_steps = _write_restored_directory(config, found, catalogue, report, takes_over=takes_over)
    return found


def _restorable_binlog_bytes_max(config: Config) -> int:
    """Return how many bytes of restored binlogs fit into `reserve-data-size` without causing a purge. Space for the
    index database and for three Raft log segment files is subtracted.
    """
    reserve = config.reserve_data_size
    return reserve - compute_rocksdb_disk_budget(reserve) - 3 * limit_segment_size(reserve, config.segment_size)


def _check_free_disk_space(data_dir: Path, plan: RestorePlan) -> None:
    there = next(each for each in (data_dir, *data_dir.absolute().parents) if path_exists(each))
    free, needed = (shutil.disk_usage(there).free, int(plan.total_bytes * RAFT_LOG_SIZE_OVERHEAD_FACTOR))
    if free < needed:
        raise RestoreError(
            f"{data_dir} has {format_size(free)} free, and {format_size(needed)} is needed",
            hint="Free some disk space, or lower reserve-data-size. Binlog files that do not "
            "fit are then served from the archive.",
        )


def _write_restored_directory(
    config: Config,
    found: PlannedRestore,
    catalogue: ArchivedFileCatalogue,
    report: Callable[[str], object],
    *,
    takes_over: bool,
) -> Iterator[int]:
    plan = found.plan
    cluster, identity = _create_single_member_cluster(config, plan.snapshot_raft_index)
    key_file = config.cluster_key_file
    secret = ClusterKeyring.load(key_file) if key_file is not None else None
    disk_bytes = compute_rocksdb_disk_budget(config.reserve_data_size)
    with DataDirectory.open_for_restore(config.data_dir) as directory:
        with (
            closing(StateStore.open(directory.rocksdb_path, disk_bytes=disk_bytes)) as database,
            closing(open_raft_log(config, directory, identity, secret)) as log,
        ):
            restored = RestoredLogWriter(plan, cluster, directory=directory, database=database, log=log)
            yield from restored.restore_files(
                catalogue.store, renewed=partial(reload_file_description, catalogue), report=report
            )
            found.newest_binlog_file = restored.newest
        record_restore_origin(directory.path, None if takes_over else config.archive)
        directory.finish_restore(identity)


def _create_single_member_cluster(config: Config, index: int) -> tuple[Cluster, NodeIdentity]:
    """Create the member list and node identity for a one-member cluster that is restored from the binlog archive.

    The cluster gets a new id, so that surviving old members do not mistake it for their own. The old id is kept as
    `origin_id`, because the MySQL server id and UUID that replicas and the source know may be derived from it.
    """
    former = Cluster.initial(config.initial_members)
    member = former.named(config.name)
    if member is None:
        raise RestoreError(f"initial-cluster does not name this member, {config.name}")
    cluster_id = int.from_bytes(os.urandom(8), "big") or 1
    cluster = replace(former, cluster_id=cluster_id, index=index, members=(member,))
    identity = NodeIdentity(
        name=config.name,
        member_id=member.id,
        cluster_id=cluster_id,
        created=datetime.now(tz=UTC).isoformat(timespec="seconds"),
        origin_id=former.cluster_id,
    )
    return cluster, identity
