"""Repairs a corrupt Raft log segment file with entries from another node, while this node keeps reading and writing its
log. The segment that is being appended to cannot be repaired here.
"""

from collections.abc import Callable
from pathlib import Path

from kingbus.cluster.storage.block import MetadataLengthFunction
from kingbus.cluster.storage.errors import DiskFullError, StorageError
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.cluster.storage.repair import (
    ClosedSegmentRepairer,
    FetchEntriesFunction,
    RepairEntryProvider,
    RepairResult,
)
from kingbus.cluster.storage.segment import Segment, SegmentOffsetIndex


def repair_segment_from_peer(
    store: RaftLogStore,
    segment: Segment,
    fetch: FetchEntriesFunction,
    head_bytes: MetadataLengthFunction,
    pause: Callable[[], None] = lambda: None,
) -> RepairResult | None:
    """Repair a Raft log segment file of a running node with entries that `fetch` gets from another node, and clear the
    file's damage record. Returns None if the file was intact.

    This call blocks, and calls `pause` between the steps of a scan. Raises StorageErrors, CompactedError if the segment
    has been purged, and the errors of `fetch`.
    """
    files = store.files
    source = RepairEntryProvider(
        fetch=fetch, keys=store.keys, head_bytes=head_bytes, level=store.at_rest.level, start=store.log_start
    )
    try:
        with store.open_segment_for_repair(segment) as (fd, seen, after):

            def install(new: Path, index: SegmentOffsetIndex) -> None:
                stop = after.first_index
                if not store.replace_segment_file(segment, new, header=seen.header, index=index, stop=stop):
                    files.unlink(new)

            repair = ClosedSegmentRepairer(files, fd, seen, after, source)
            try:
                if not repair.repair_in_place(pause):
                    # Reserve disk space for the repaired copy even if the node's disk budget (`reserve-data-size`) is
                    # used up, because the damage itself may be what blocks a purge.
                    store.reserve_temporary_space(seen.file_bytes, to="repair")
                    if files.free_bytes(store.directory) < 2 * seen.file_bytes:
                        raise DiskFullError("the disk has no room for a repaired copy of the damaged Raft log segment")
                    repair.rewrite_and_install_segment(install)
            finally:
                store.reserve_temporary_space(0, to="repair")
                if repair.fault is not None:
                    store.damages.record_damage(segment, repair.fault)
    except OSError as error:
        raise StorageError(f"cannot repair {segment.path}: {error}") from error
    store.damages.clear_segment_damage(segment)
    return repair.done
