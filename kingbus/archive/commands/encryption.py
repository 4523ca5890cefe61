"""Implements `kingbus archive decrypt` and `kingbus archive keys`. Both read the binlog archive directly, so they need
no running kingbus node.
"""

import hashlib
import os
from collections import defaultdict
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Final, TypedDict

from kingbus.archive.commands.verify import open_archive_store
from kingbus.archive.errors import ArchiveError, DamagedObjectError, MissingFormerKeyError
from kingbus.archive.files.archived_file import (
    BINLOG_FILES_OBJECT_KEY_PREFIX,
    CATALOGUE_OBJECT_KEY_PREFIX,
    ArchivedFile,
)
from kingbus.archive.files.backup_lists import find_backup_list_keys
from kingbus.archive.files.catalogue import ArchivedFileCatalogue
from kingbus.archive.files.chunks import CHUNK_BYTES, FILE_SUFFIX_BY_COMPRESSION
from kingbus.archive.files.pieces import PARTIAL_UPLOADS_KEY_PREFIX
from kingbus.archive.files.verify import find_missing_files_and_gaps, index_files_by_name
from kingbus.archive.store import Store
from kingbus.archive.stores.directory import DirectoryStore
from kingbus.archive.stores.encrypting_store import EncryptingStore
from kingbus.base.files import sync_directory
from kingbus.cli.common.outcomes import UsageError
from kingbus.cli.common.output import print_stderr, print_stdout
from kingbus.daemon.config.credentials import read_archive_keys

PARALLEL_HEADER_READS: Final = 8


class EncryptionKeyUsageRow(TypedDict):
    """One row of `kingbus archive keys`: an encryption key, and how many archive objects are encrypted with that key.
    `key` is "none" in the row for unencrypted objects.
    """

    key: str
    line: int | None
    objects: int
    newest_file: str | None
    state: str


def open_archive_from_options(source: str | None, config: Path | None, key_file: Path | None) -> EncryptingStore:
    """Open the archive named by --config, or by --from and --key-file. Raises UsageError for other combinations."""
    if config is not None and key_file is None:
        return open_archive_store(source, config)
    if config is not None or source is None or "://" in source.removeprefix("file://"):
        raise UsageError("give either --config FILE, or --from DIRECTORY and --key-file FILE")
    return EncryptingStore(
        DirectoryStore(Path(source.removeprefix("file://")), owner="reader"),
        read_archive_keys(key_file) if key_file is not None else None,
        origin="--key-file",
    )


def count_objects_per_encryption_key(store: EncryptingStore) -> list[EncryptionKeyUsageRow]:
    """Return one row per encryption key for `kingbus archive keys`, by reading from each archive object's header which
    key encrypted the object. Raises ArchiveError.
    """
    names = [
        name
        for prefix in (BINLOG_FILES_OBJECT_KEY_PREFIX, CATALOGUE_OBJECT_KEY_PREFIX, PARTIAL_UPLOADS_KEY_PREFIX)
        for name in store.names(prefix)
    ]
    names += find_backup_list_keys(store)[-1:]
    current, held = store.current_key_id(), store.keys.key_ids if store.keys else []
    if not names and not current:
        raise ArchiveError(f"{store.display_location} has no archived file")
    objects: dict[str, list[str]] = defaultdict(list)
    with ThreadPoolExecutor(PARALLEL_HEADER_READS) as threads:
        for name, found in zip(names, threads.map(store.read_object_encryption_key_id, names), strict=True):
            if found is not None:
                objects[found].append(name)

    def state(key_id: str) -> str:
        if not key_id:
            return "clear text"
        if key_id not in held:
            return "missing"
        if key_id == current:
            return "current"
        if objects[key_id]:
            return "needed"
        return "not needed" if key_id in store.used_key_ids() else "not used yet"

    def newest_file(key_id: str) -> str | None:
        entries = [name for name in objects[key_id] if name.startswith(CATALOGUE_OBJECT_KEY_PREFIX)]
        return entries[-1].partition("-")[2].removesuffix(".json") if entries else None

    return [
        EncryptionKeyUsageRow(
            key=key_id or "none",
            line=held.index(key_id) + 1 if key_id in held else None,
            objects=len(objects[key_id]),
            newest_file=newest_file(key_id),
            state=state(key_id),
        )
        for key_id in dict.fromkeys([*held, *objects, *filter(None, [current])])
    ]


def decrypt_files(store: Store, names: Sequence[str], directory: Path) -> None:
    """Decrypt the archived binlog files with these names (all files if `names` is empty) into `directory`.

    If a file is damaged or its encryption key is missing, the other files are still written before the error is raised.
    """
    catalogue = ArchivedFileCatalogue(store)
    catalogue.update_cache(catalogue.load())
    files, objects = (index_files_by_name(catalogue.files()), store.names(BINLOG_FILES_OBJECT_KEY_PREFIX))
    contents = {name: (name, _iter_verified_file_chunks(store, file)) for name, file in files.items()}
    for key in objects:
        stored_as = key.removeprefix(BINLOG_FILES_OBJECT_KEY_PREFIX)
        name = stored_as.removesuffix(FILE_SUFFIX_BY_COMPRESSION["zstd"])
        if name not in files or not files[name].row.closed:
            contents[name] = stored_as, _iter_unverified_object_chunks(store, key)
    locked = next(iter(catalogue.locked.values()), None)
    if unknown := [name for name in names if name not in contents]:
        raise locked or ArchiveError(f"{store.display_location} has no file {unknown[0]}")
    faults: list[str] = []
    if not names:
        faults += catalogue.damaged.values()
    # Look for missing binlog files only if the metadata of all archived files could be decrypted. Otherwise, a file
    # with unreadable metadata would wrongly be reported as missing.
    if not names and not locked:
        chain = find_missing_files_and_gaps(catalogue.files(), {file.key for file in files.values()})
        faults += [f"{each.file}: {each.problem}" for each in chain]
    if not contents and not faults:
        raise locked or ArchiveError(f"{store.display_location} has no archived file")
    lacking = None if names else locked
    for name in dict.fromkeys(names or contents):
        try:
            print_stdout(str(_write_file_atomically(directory, *contents[name])))
        except DamagedObjectError as error:
            faults.append(str(error))
        except MissingFormerKeyError as error:
            print_stderr(
                f"{name} is left out: decrypting the file needs key {error.key_id}, which is not in the key file"
            )
            lacking = error
    for fault in faults[1:]:
        print_stderr(fault)
    if faults:
        raise DamagedObjectError(f"the archive is damaged: {faults[0]}")
    if lacking:
        raise lacking


def _iter_verified_file_chunks(store: Store, file: ArchivedFile) -> Iterator[bytes]:
    if store.size(file.key) is None:
        raise DamagedObjectError(f"{file.key} is missing")
    checksum = hashlib.sha256()
    for number in range(len(file.stored_chunk_sizes)):
        chunk = file.read_chunk(store, number)
        checksum.update(chunk)
        yield chunk
    if file.open_file_pieces is None and checksum.hexdigest() != file.sha256:
        raise DamagedObjectError(
            f"the SHA-256 of {file.key} differs from the checksum recorded in the archive's catalogue"
        )


def _iter_unverified_object_chunks(store: Store, key: str) -> Iterator[bytes]:
    """Yield the bytes of an archived binlog file whose metadata is missing from the archive. The bytes are decrypted,
    but are neither decompressed nor checked against the file's checksums.
    """
    at = 0
    while chunk := store.get(key, at, CHUNK_BYTES):
        yield chunk
        at += len(chunk)


def _write_file_atomically(directory: Path, name: str, content: Iterator[bytes]) -> Path:
    """Write `content` to a temporary file in `directory`, and rename the file to `name` only when it is complete. If
    reading `content` fails, no partial file remains.
    """
    path = directory / name
    if path.name != name:
        raise DamagedObjectError(f"{name!r} is not the name of a file")
    if os.path.lexists(path):
        raise ArchiveError(f"{path} exists already", hint="name an empty directory with --to")
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        with NamedTemporaryFile(dir=directory, suffix=".partial", delete=False) as partial:
            try:
                partial.writelines(content)
                partial.flush()
                os.fsync(partial.fileno())
                Path(partial.name).rename(path)
            finally:
                Path(partial.name).unlink(missing_ok=True)
        sync_directory(directory)
    except OSError as error:
        raise ArchiveError(f"{path} cannot be written: {error.strerror}") from None
    return path
