"""Decides whether a cluster restored from a binlog archive replaces the lost original cluster, or is only a test copy
(a "trial") that may run beside the original.

The cluster is a replacement if it is configured to write to the archive from which it was restored. With another
archive, or none, it is a trial. The decision is made at the first start, because the configuration may change after the
restore, and is then stored in the Raft log (`SourceConfig.trial`).
"""

from pathlib import Path
from typing import Final

from kingbus.base.files import path_exists, replace_file_atomically, sync_directory
from kingbus.cluster.storage.layout import RESTORE_ORIGIN_FILE
from kingbus.daemon.config import ArchiveSection

TRIAL_RESTORE_WARNING_TEXT: Final = (
    "this cluster is a trial restore: it pulls under a server id of its own and acknowledges no "
    "semi-sync commit; to replace a lost cluster, restore again with --take-over"
)


def normalize_archive_location(archive: ArchiveSection | None) -> str:
    """Return the URL or absolute directory of the binlog archive in a canonical form, so that two locations can be
    compared. Return "" if no archive is configured.
    """
    if archive is None:
        return ""
    location = archive.location
    if location.directory is None:
        return f"{location.kind.scheme}://{location.bucket}/{location.prefix.strip('/')} {archive.endpoint}".strip()
    return str(Path(archive.to).resolve())


def record_restore_origin(data_dir: Path, archive: ArchiveSection | None) -> None:
    """Write the location of the binlog archive from which the data directory was restored to a file in that directory.
    Blocks.

    If `archive` is None, delete the file. The cluster then counts as the replacement of the original cluster, and not
    as a test restore.
    """
    path = data_dir / RESTORE_ORIGIN_FILE
    if archive is not None:
        replace_file_atomically(path, f"{normalize_archive_location(archive)}\n".encode(), mode=0o640)
    elif path_exists(path):
        path.unlink()
        sync_directory(data_dir)


def starts_as_trial_restore(data_dir: Path, archive: ArchiveSection | None) -> bool:
    """Return whether a data directory that was restored from a binlog archive starts as a test copy, instead of
    replacing the original cluster. Does blocking file I/O.

    The directory is a test copy if the configured `archive` differs from the archive that it was restored from.
    """
    path = data_dir / RESTORE_ORIGIN_FILE
    if path_exists(path) and path.read_text().strip() == normalize_archive_location(archive):
        # This cluster writes to the archive from which it was restored, so it replaces the original cluster. Delete the
        # restore marker, so that a later change of the archive's location does not turn it into a test restore.
        record_restore_origin(data_dir, None)
    return path_exists(path)
