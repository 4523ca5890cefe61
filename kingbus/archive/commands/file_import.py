"""Implements `kingbus archive import`, which uploads existing binlog files from a directory to an archive, shows the
progress, and summarizes the result.
"""

import fcntl
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from uuid import UUID

from kingbus.admin.api.schema import time_text
from kingbus.archive.commands.restore import copy_config_with_archive_location
from kingbus.archive.commands.verify import open_archive_store
from kingbus.archive.errors import ArchiveObjectConflictError, ArchiveStorageError
from kingbus.archive.imports.files import ImportRefusedError, find_binlog_files
from kingbus.archive.imports.sequence import (
    ImportOptions,
    describe_import_caveats,
    scan_and_verify_sequence,
    select_files_to_import,
)
from kingbus.archive.imports.writer import OTHER_ARCHIVE_HINT, ImportWriter
from kingbus.archive.node.wiring import create_archive_store
from kingbus.archive.store import Store
from kingbus.base.files import make_directory_durably
from kingbus.base.inputs.archive_locations import LOCATION_FORMS
from kingbus.base.pb.command_pb2 import ReceiverSession
from kingbus.cli.common.outcomes import UsageError
from kingbus.cli.common.output import print_stderr
from kingbus.cli.common.progress_bar import make_line_timer, show_progress_bar
from kingbus.cli.config.file import load_config_or_print_problems
from kingbus.daemon.config import ArchiveSection, Config
from kingbus.daemon.startup.options import options_of
from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE


def import_binlog_directory(
    directory: Path, to: str, file: Path | None, selection: ImportOptions, *, uuid: str, purged: str
) -> dict[str, Any]:
    """Import a directory's binlog files into an archive, and return a summary.

    Nothing is written until all files have been checked. Blocks.
    """
    uuid, before = _parse_uuid_and_gtid_purged(uuid, purged)
    archive, store = _open_archive(to, file)
    folder = archive.location.directory
    if not os.path.isdir(directory):  # noqa: PTH112 - never raises
        raise UsageError(f"{directory} is not a directory")
    if folder is not None and folder.resolve() == directory.resolve():
        raise UsageError("--to must name another directory than the one with the binlog files to import")
    if folder is None or os.path.lexists(folder):
        # Open the destination archive now, so that a wrong encryption key is reported before the slow check of all
        # binlog files.
        ImportWriter(store, archive.compression)
    found = find_binlog_files(directory, without=folder)
    if not found.files:
        raise ImportRefusedError(
            "; ".join([f"{directory} has no binlog files", *found.notes]),
            hint="SELECT @@log_bin_basename shows where a server keeps them",
        )
    files = select_files_to_import(found, selection)
    with _show_file_progress("checking", len(files)) as begin:
        scans = scan_and_verify_sequence(files, selection, begin)
    last = scans[-1]
    uuid = uuid or found.server_uuids_by_folder.get(last.file.path.parent, "")
    try:
        with _create_and_lock_directory(folder), _show_file_progress("writing", len(files)) as begin:
            writer = ImportWriter(store, archive.compression)
            done = writer.write(scans, uuid=uuid, purged=before, begin=begin)
    except ArchiveObjectConflictError as error:
        raise ImportRefusedError(str(error), hint=OTHER_ARCHIVE_HINT) from error
    except KeyboardInterrupt:
        print_stderr("interrupted: repeat the command to import the rest")
        raise
    return {
        "archive": archive.to,
        "files": len(scans),
        "files_added": done.added_file_count,
        "bytes": sum(scan.size for scan in scans),
        "first_file": scans[0].file_metadata.name,
        "first_time": time_text(scans[0].file_metadata.first_time),
        "last_file": last.file_metadata.name,
        "last_position": last.size,
        "last_time": time_text(last.file_metadata.last_time),
        "executed_gtid_set": str(done.executed),
        "notes": [
            *found.notes,
            *describe_import_caveats(scans, found.names_in_index_files),
            *_notes_for_files_without_gtids(done.source),
        ],
    }


def _parse_uuid_and_gtid_purged(uuid: str, purged: str) -> tuple[str, GtidSet]:
    try:
        return uuid and str(UUID(uuid)), GtidSet.parse(purged)
    except MalformedGtidSetError as error:
        raise UsageError(f"--gtid-purged: {error}") from None
    except ValueError:
        raise UsageError(f"--server-uuid: {uuid} is not a uuid") from None


def _open_archive(to: str, file: Path | None) -> tuple[ArchiveSection, Store]:
    if not to:
        raise UsageError(f"--to needs a directory, {LOCATION_FORMS}")
    bare = {"name": "import", "peer-url": "http://127.0.0.1:9590", "data-dir": os.devnull}
    config = copy_config_with_archive_location(
        load_config_or_print_problems(file) if file else Config.model_validate(bare), to, option="--to"
    )
    assert config.archive is not None
    return config.archive, open_archive_store(to, file) if file else create_archive_store(options_of(config))


def _notes_for_files_without_gtids(source: ReceiverSession) -> Iterator[str]:
    if source.mode != FILE_POSITION_MODE:
        return
    yield "the transactions have no GTIDs: the relay needs source.mode: position"
    if not source.source_uuid:
        yield (
            "the files do not show the server's uuid: to keep pulling from that server, import "
            "them to an empty archive with --server-uuid and the result of SELECT @@server_uuid"
        )


@contextmanager
def _create_and_lock_directory(folder: Path | None) -> Iterator[None]:
    """Create the destination directory of `kingbus archive import`, and lock it for the duration of the `with` block,
    so that two imports cannot write the same temporary files. Does nothing if `folder` is None (a bucket).
    """
    if folder is None:
        yield
        return
    try:
        # Require the parent directory to exist, because a missing parent suggests a typo or an unmounted disk.
        folder.parent.stat()
        make_directory_durably(folder, mode=0o770)
        descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    except OSError as error:
        raise ArchiveStorageError(f"{error.filename}: {error.strerror}") from error
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise ImportRefusedError(f"another import is writing to {folder}") from None
        except OSError:
            # Continue without the lock, because some network file systems cannot lock a directory.
            pass
        yield
    finally:
        os.close(descriptor)


@contextmanager
def _show_file_progress(what: str, total: int) -> Iterator[Callable[[str], None]]:
    """Show progress as a bar on a terminal, and otherwise as periodic lines. Yields the function to call at the start
    of each file.
    """
    done, is_line_due = 0, make_line_timer()
    with show_progress_bar(what, total=total, counts_bytes=False) as update:

        def begin(name: str) -> None:
            nonlocal done
            update(completed=done, description=f"{what} {name}")
            done += 1
            if is_line_due():
                print_stderr(f"{what} {name}, file {done} of {total}")

        yield begin
