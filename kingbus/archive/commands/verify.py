"""Implements `kingbus archive verify`, and shows its progress.

Every archived binlog file is read, either through a running node or directly from its bucket or directory. The
checks themselves are in `kingbus.archive.files.verify`.
"""

from collections.abc import Callable
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING, Protocol, TypedDict

from kingbus.admin.api.client import AdminApiError, AdminClient
from kingbus.archive.commands.restore import copy_config_with_archive_location
from kingbus.archive.errors import ArchiveStorageError, DamagedObjectError
from kingbus.archive.files.catalogue import ArchivedFileCatalogue
from kingbus.archive.files.verify import (
    ArchivedFileVerifier,
    find_catalogue_faults,
    index_files_by_name,
    list_accepted_gaps,
    was_deleted_or_replaced,
)
from kingbus.archive.store import Store
from kingbus.base.api_types import AcceptedGapData, ArchiveToVerifyData
from kingbus.cli.common.outcomes import UsageError
from kingbus.cli.common.progress_bar import show_progress_bar
from kingbus.cli.config.file import load_config_or_print_problems
from kingbus.daemon.config import AuthSection, TlsSection

if TYPE_CHECKING:
    from kingbus.archive.stores.encrypting_store import EncryptingStore


class ArchiveVerificationResult(TypedDict):
    """The result of `kingbus archive verify`, in the form that `--json` prints."""

    files: int
    bytes: int
    faults: list[dict[str, str]]
    gaps: list[AcceptedGapData]


class VerifiableArchive(Protocol):
    """The interface through which `kingbus archive verify` lists and checks archived binlog files, either through a
    node or directly in the storage. Both methods may raise KingbusError.
    """

    def files(self) -> ArchiveToVerifyData:
        """List the binlog files to read, and the faults and accepted gaps that show in the archive's metadata."""
        ...

    def check(self, name: str, advance: Callable[[int], None]) -> str:
        """Verify one archived binlog file. Return a description of the damage, or "" if the file is intact. `advance`
        is called with the size of each chunk that was read, to show progress.
        """
        ...


class AdminApiArchiveVerifier:
    """Lists and verifies archived binlog files through the admin API of a running kingbus node."""

    def __init__(self, api: AdminClient) -> None:
        self._api = api

    def files(self) -> ArchiveToVerifyData:
        return self._api.post_archive_verify()

    def check(self, name: str, advance: Callable[[int], None]) -> str:
        chunk: int | None = 0
        while chunk is not None:
            try:
                part = self._api.post_archive_verify_file({"file": name, "chunk": chunk})
            except AdminApiError as error:
                if error.status == HTTPStatus.NOT_FOUND:
                    # Do not report the binlog file as damaged: it was deleted from the archive after the verification
                    # had listed it.
                    return ""
                raise
            advance(part["size"])
            if part["problem"]:
                return part["problem"]
            chunk = part["next_chunk"]
        return ""


class DirectArchiveVerifier:
    """Lists and verifies archived binlog files by reading the bucket or directory directly, without a running node.
    Only one chunk of a file is in memory at a time.
    """

    def __init__(self, store: Store) -> None:
        self._catalogue = ArchivedFileCatalogue(store)

    def files(self) -> ArchiveToVerifyData:
        self._reload_catalogue()
        files, faults = self._catalogue.files(), find_catalogue_faults(self._catalogue)
        return {
            "files": [{"name": file.row.served_name, "size": file.size} for file in files],
            "faults": [{"file": each.file, "problem": each.problem, "is_missing": each.is_missing} for each in faults],
            "gaps": [{"file": name, "missing_before": gtids} for name, gtids in list_accepted_gaps(files)],
        }

    def _reload_catalogue(self) -> None:
        self._catalogue.update_cache(self._catalogue.load())

    def check(self, name: str, advance: Callable[[int], None]) -> str:
        file = index_files_by_name(self._catalogue.files()).get(name)
        while file is not None:
            running = ArchivedFileVerifier(file)
            try:
                while not running.is_done:
                    advance(running.read(self._catalogue))
            except (DamagedObjectError, ArchiveStorageError) as error:
                self._reload_catalogue()
                if was_deleted_or_replaced(self._catalogue, file):
                    file = index_files_by_name(self._catalogue.files()).get(name)
                    continue
                if isinstance(error, ArchiveStorageError):
                    raise
                return str(error)
            break
        return ""


def verify_all_archived_files(archive: VerifiableArchive) -> ArchiveVerificationResult:
    """Verify every binlog file in an archive. Return the number of files and bytes, the problems found, and the missing
    transactions that an operator has accepted with `kingbus source accept-gap`.
    """
    listed = archive.files()
    files, missing = listed["files"], {each["file"] for each in listed["faults"] if each.get("is_missing")}
    faults = [{"file": each["file"], "problem": each["problem"]} for each in listed["faults"]]
    read = 0
    with show_progress_bar(total=sum(file["size"] for file in files)) as update:

        def count(size: int) -> None:
            nonlocal read
            read += size
            update(advance=size)

        names = [file["name"] for file in files if file["name"] not in missing]
        faults += [{"file": name, "problem": problem} for name in names if (problem := archive.check(name, count))]
    return {"files": len(files), "bytes": read, "faults": faults, "gaps": listed["gaps"]}


def open_archive_store(place: str | None, file: Path) -> EncryptingStore:
    """Open the binlog archive at `place` (a URL or a directory), using the credentials and encryption keys from the
    configuration file `file`. If `place` is None, open the archive that the file configures.
    """
    from kingbus.archive.node.wiring import create_archive_store
    from kingbus.daemon.startup.options import options_of

    config = load_config_or_print_problems(file)
    if place is not None:
        config = copy_config_with_archive_location(config, place)
    if config.archive is None:
        raise UsageError(f"{file} has no archive section: name the archive with --from")
    # Drop the source, server, auth and TLS settings from the configuration, so that opening the archive does not
    # require read access to their password and key files.
    without = {"source": None, "server": None, "channels": (), "auth": AuthSection()}
    only = config.model_copy(update={"tls": TlsSection(), **without})
    return create_archive_store(options_of(only))
