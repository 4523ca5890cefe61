"""Performs `kingbus archive verify`, and shows its progress.

All files are read, either through a node or directly from the store. `archive.verify` defines the
faults.
"""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol, TypedDict

from kingbus.admin.api.client import AdminApiError
from kingbus.api_types import AcceptedGapData, ArchiveFaultData
from kingbus.archive.catalogue import Catalogue
from kingbus.archive.errors import DamagedObjectError, StoreError
from kingbus.archive.verify import (
    FileCheck,
    find_catalogue_faults,
    index_files_by_name,
    list_accepted_gaps,
    was_deleted_or_replaced,
)
from kingbus.cli.common.errors import UsageError
from kingbus.cli.common.progress_bar import progress_bar
from kingbus.cli.config.file import load
from kingbus.cli.storage.restore import with_archive

if TYPE_CHECKING:
    from kingbus.admin.api.client import AdminClient
    from kingbus.archive.encrypting_store import EncryptingStore
    from kingbus.archive.store import Store

HTTP_NOT_FOUND: Final = 404


class ArchiveListing(NamedTuple):
    """The (name, size) of each file to verify, and the (file, problem) of each fault found without
    reading the files.
    """

    files: Sequence[tuple[str, int]]
    faults: list[tuple[str, str]]
    gaps: Sequence[tuple[str, str]]
    """The missing transactions that an operator accepted with `kingbus source accept-gap`, each as
    (name of the binlog file after the gap, missing GTID set).
    """


class ArchiveVerificationResult(TypedDict):
    """The result of `kingbus archive verify`, in the form that `--json` prints."""

    files: int
    bytes: int
    faults: list[ArchiveFaultData]
    gaps: list[AcceptedGapData]


class VerifiableArchive(Protocol):
    """The interface through which `kingbus archive verify` lists and checks archived binlog files,
    either through a node or directly in the storage. Both methods may raise KingbusError.
    """

    def files(self) -> ArchiveListing: ...

    def check(self, name: str, advance: Callable[[int], None]) -> str:
        """Verify one file, and return its fault or "". `advance` is called with the size of each
        part that was read.
        """
        ...


class ArchiveOfNode:
    """The archive as read by a running node."""

    def __init__(self, api: "AdminClient") -> None:
        self._api = api

    def files(self) -> ArchiveListing:
        found = self._api.post_archive_verify()
        return ArchiveListing(
            [(file["name"], file["size"]) for file in found["files"]],
            [(fault["file"], fault["problem"]) for fault in found["faults"]],
            [(gap["file"], gap["missing_before"]) for gap in found.get("gaps", ())],
        )

    def check(self, name: str, advance: Callable[[int], None]) -> str:
        chunk: int | None = 0
        while chunk is not None:
            try:
                part = self._api.post_archive_verify_file({"file": name, "chunk": chunk})
            except AdminApiError as error:
                if error.status == HTTP_NOT_FOUND:
                    # Report no fault, because the file has been deleted since it was listed.
                    return ""
                raise
            advance(part["size"])
            if part["problem"]:
                return part["problem"]
            chunk = part["next_chunk"]
        return ""


class ArchiveInStore:
    """The archive, read without a node. One chunk is in memory at a time."""

    def __init__(self, store: "Store") -> None:
        self._catalogue = Catalogue(store)

    def files(self) -> ArchiveListing:
        self._refresh()
        return ArchiveListing(
            [(file.row.served_name, file.size) for file in self._catalogue.files()],
            [(fault.file, fault.problem) for fault in find_catalogue_faults(self._catalogue)],
            list_accepted_gaps(self._catalogue.files()),
        )

    def _refresh(self) -> None:
        self._catalogue.update_cache(self._catalogue.load())

    def check(self, name: str, advance: Callable[[int], None]) -> str:
        file = index_files_by_name(self._catalogue.files()).get(name)
        while file is not None:
            running = FileCheck(file)
            try:
                while not running.is_done:
                    advance(running.read(self._catalogue))
            except (DamagedObjectError, StoreError) as error:
                self._refresh()
                if was_deleted_or_replaced(self._catalogue, file):
                    file = index_files_by_name(self._catalogue.files()).get(name)
                    continue
                if isinstance(error, StoreError):
                    raise
                return str(error)
            break
        return ""


def verified(archive: VerifiableArchive) -> ArchiveVerificationResult:
    """Verify every file of an archive. Return the number of files and bytes read, the faults and
    the accepted gaps.
    """
    files, faults, gaps = archive.files()
    missing = {name for name, problem in faults if problem.endswith("is missing")}
    read = 0
    with progress_bar(total=sum(size for _, size in files)) as update:

        def count(size: int) -> None:
            nonlocal read
            read += size
            update(advance=size)

        for name, _ in files:
            if name not in missing and (problem := archive.check(name, count)):
                faults.append((name, problem))
    return {
        "files": len(files),
        "bytes": read,
        "faults": [{"file": name, "problem": problem} for name, problem in faults],
        "gaps": [{"file": name, "missing_before": gtids} for name, gtids in gaps],
    }


def store_at(place: str | None, file: Path) -> "EncryptingStore":
    """Open the archive at a URL or path, or else the configured archive, with the keys from a
    configuration file.
    """
    from kingbus.config import AuthSection, TlsSection
    from kingbus.daemon.startup.archive import open_store
    from kingbus.daemon.startup.options import options_of

    config = load(file)
    if place is not None:
        config = with_archive(config, place)
    if config.archive is None:
        raise UsageError(f"{file} has no archive section: name the archive with --from")
    # Drop the other sections of the configuration, so that their secrets need not be readable.
    without = {"source": None, "server": None, "channels": (), "auth": AuthSection()}
    only = config.model_copy(update={"tls": TlsSection(), **without})
    return open_store(options_of(only))
