"""Finds the binlog files in a directory that is to be imported, recognizing them by their content.

This module also decompresses the files and reads their first events. It never writes to the directory, and must not
depend on the archive. Every call blocks.
"""

import gzip
import os
import re
import zlib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import zstandard

from kingbus.archive.errors import ArchiveError
from kingbus.archive.files.chunks import CHUNK_BYTES
from kingbus.base.texts import format_and_n_more_suffix, format_count_with_noun
from kingbus.mysql.binlog.checksum import has_valid_crc
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import FormatDescription, decode_previous_gtids
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import (
    BINLOG_FILE_MAGIC,
    EVENT_HEADER_BYTES,
    FIRST_EVENT_POSITION,
    FLAG_BINLOG_IN_USE,
    EventHeader,
)
from kingbus.mysql.binlog.mariadb import decode_gtid_list, position_in_gtid_list
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition

FILE_HEADER_EVENTS_BYTES_MAX: Final = 17 << 20
"""The maximum number of bytes read at the start of a binlog file to find its FORMAT_DESCRIPTION and PREVIOUS_GTIDS
events. It is just above 16 MiB, because the relay accepts no GTID list that needs more than one MySQL packet.
"""
ZSTD_WINDOW_BYTES_MAX: Final = 128 << 20
"""The maximum memory that decompressing a zstd file may use. The zstd program has the same limit."""
INDEX_OR_CNF_FILE_BYTES_MAX: Final = 16 << 20
FLAG_RELAY_LOG: Final = 0x0040
ENCRYPTED_BINLOG_MAGIC: Final = b"\xfdbin"
PERCONA_START_ENCRYPTION: Final = 159
REPLACE_FILE_HINT: Final = "replace it with an intact copy"

_FIRST_EVENT_FLAGS_OFFSET: Final = FIRST_EVENT_POSITION + EVENT_HEADER_BYTES - 2
# This pattern matches the magic number of an ordinary or a skippable zstd frame.
_ZSTD_MAGIC_PATTERN: Final = re.compile(rb"\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18")
_FILE_NUMBER_PATTERN: Final = re.compile(r"(?<=(.))\.(\d{6,10})(?![^\W_])")
_UNSUPPORTED_ARCHIVE_PATTERN: Final = re.compile(r"(?i)\.(tar(\.gz|\.zstd?)?|tgz|t?xz|t?bz2|zip|7z|rar|lz4|xbstream)$")
_SIDECAR_FILE_SUFFIXES: Final = frozenset({".idx", ".json", ".md5", ".sha1", ".sha256", ".meta"})


class ImportRefusedError(ArchiveError):
    """`kingbus archive import` rejects the binlog files, for example because one is damaged or missing."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BinlogFileHeaderInfo:
    """The information in the first events of a binlog file."""

    first_event_header: EventHeader
    description: FormatDescription
    previous_gtids: GtidSet
    """The GTIDs that the server had logged before this file, from its PREVIOUS_GTIDS or GTID_LIST event."""
    mariadb_position: MariadbGtidPosition | None
    """For a MariaDB file, the last GTID of each replication domain before the file. It is kept besides the GTID set,
    because a set does not show which transaction came last.
    """


@dataclass(slots=True, kw_only=True)
class FoundBinlogFile:
    """A binlog file that `kingbus archive import` has found on disk. Either `first_events` holds its parsed first
    events, or `read_error` says why they are unreadable. `display_path` is relative to the import directory.
    """

    path: Path
    display_path: str
    first_events: BinlogFileHeaderInfo | None = None
    read_error: ImportRefusedError | None = None
    is_truncated: bool = False
    """Whether reading has shown that the file's gzip stream ends early."""

    @property
    def name(self) -> str:
        """The name that the server gave the file, derived from its name on disk; "" if that name has no file number."""
        found = min(_FILE_NUMBER_PATTERN.finditer(self.path.name), key=_binlog_number_likelihood_key, default=None)
        return self.path.name[: found.end()] if found else ""

    def read_chunks(self, size: int = CHUNK_BYTES) -> Iterator[bytes]:
        """Yield the file's decompressed bytes with the "in use" flag cleared, as a server would send them. Raises
        ImportRefusedError.
        """
        try:
            for at, chunk in enumerate(_split_into_equal_chunks(_read_decompressed(self, size), size)):
                if not at and len(chunk) > _FIRST_EVENT_FLAGS_OFFSET:
                    chunk[_FIRST_EVENT_FLAGS_OFFSET] &= ~FLAG_BINLOG_IN_USE
                yield bytes(chunk)
        except (gzip.BadGzipFile, zlib.error, zstandard.ZstdError) as error:
            raise ImportRefusedError(
                f"{self.display_path} cannot be decompressed: {error}",
                hint=f"decompress it yourself, or {REPLACE_FILE_HINT}",
            ) from error
        except OSError as error:
            raise ImportRefusedError(
                f"{self.display_path} cannot be read: {error.strerror or error}", hint="make it readable for this user"
            ) from error


@dataclass(slots=True, kw_only=True)
class ImportDirectoryContents:
    """The result of searching the import directory: its binlog files, and notes for the user."""

    files: list[FoundBinlogFile] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    names_in_index_files: set[str] = field(default_factory=set)
    """The binlog file names listed in any `.index` files in the directory."""
    server_uuids_by_folder: dict[Path, str] = field(default_factory=dict)
    """The server UUID from each `auto.cnf` file, by folder."""


def _binlog_number_likelihood_key(number: re.Match[str]) -> tuple[bool, bool, bool]:
    """Return a sort key that is lowest for the number in a file name that is most likely the binlog sequence number.

    Backup scripts add dates and times before and after the name that the server gave the file.
    """
    before, digits = number.groups()
    return len(digits) >= len("YYYYMMDD"), not before.isalpha(), not digits.startswith("0")


def binlog_base_name(name: str) -> str:
    return name.rpartition(".")[0]


def binlog_file_number(name: str) -> int:
    return int(name.rpartition(".")[2] or 0)


def find_binlog_files(directory: Path, *, without: Path | None = None) -> ImportDirectoryContents:
    """Examine every file below a directory, except those in the folder `without`, and return the binlog files found."""
    found, others, relay_logs = ImportDirectoryContents(), [], 0
    for path in _walk_directory(directory, without, found.notes):
        file = FoundBinlogFile(path=path, display_path=str(path.relative_to(directory)))
        magic = b""
        try:
            magic = next(file.read_chunks(FIRST_EVENT_POSITION), b"")
            if magic in {BINLOG_FILE_MAGIC, ENCRYPTED_BINLOG_MAGIC}:
                file.first_events = _read_first_events(file)
        except ImportRefusedError as error:
            file.read_error = error
        if magic not in {BINLOG_FILE_MAGIC, ENCRYPTED_BINLOG_MAGIC}:
            others.append(file)
        elif file.first_events.first_event_header.flags & FLAG_RELAY_LOG if file.first_events else "relay" in path.name:
            relay_logs += 1
        else:
            found.files.append(file)
    _examine_non_binlog_files(others, found)
    if relay_logs:
        found.notes.append(f"left out {format_count_with_noun(relay_logs, 'relay log')}")
    return found


def _walk_directory(directory: Path, without: Path | None, notes: list[str]) -> Iterator[Path]:
    def note(error: OSError) -> None:
        notes.append(f"{error.filename} cannot be read: {error.strerror}")

    seen = {without.resolve()} if without is not None else set()
    for folder, folders, names in os.walk(directory, onerror=note, followlinks=True):
        if (real := Path(folder).resolve()) in seen:
            folders.clear()
            continue
        seen.add(real)
        folders.sort()
        for name in sorted(names):
            path = Path(folder, name)
            # Skip pipes, because opening one would block. Yield broken links, so that they are reported.
            if os.path.isfile(path) or not os.path.exists(path):  # noqa: PTH110, PTH113 - never raise
                yield path


def _examine_non_binlog_files(others: Iterable[FoundBinlogFile], found: ImportDirectoryContents) -> None:
    """Examine the files in the import directory that do not begin like a binlog file. Read `.index` and `auto.cnf`
    files, and note unsupported archive formats.

    A file that is named like a missing binlog file is added to `found.files` with a `read_error`.
    """
    names = {file.name for file in found.files}
    bases = set(map(binlog_base_name, names))
    unread, packed = [], []
    for file in others:
        is_absent = file.name and file.name not in names and file.path.suffix not in _SIDECAR_FILE_SUFFIXES
        if is_absent and (not bases or binlog_base_name(file.name) in bases):
            file.read_error = file.read_error or ImportRefusedError(
                f"{file.display_path} is empty, or not a binlog file in plain, gzip or zstd form",
                hint=f"unpack it, or {REPLACE_FILE_HINT}",
            )
            found.files.append(file)
        elif file.read_error is not None:
            unread.append(file.read_error)
        elif _UNSUPPORTED_ARCHIVE_PATTERN.search(file.path.name):
            packed.append(file.display_path)
        elif file.path.suffix == ".index":
            found.names_in_index_files.update(
                re.findall(r"([^/\\\n]+\.\d{6,10})\r?$", _read_text_file(file), re.MULTILINE)
            )
        elif file.path.name == "auto.cnf":
            for uuid in re.findall(r"server-uuid\s*=\s*([0-9a-f-]{36})", _read_text_file(file)):
                found.server_uuids_by_folder[file.path.parent] = uuid
    if packed:
        more = format_and_n_more_suffix(len(packed) - 1)
        found.notes.append(
            f"did not search {packed[0]}{more}, whose archive format is not supported: unpack any binlog files in there"
        )
    if unread:
        more = f" (and {len(unread) - 1} more)" if len(unread) > 1 else ""
        found.notes.append(f"left out: {unread[0]}{more}")


def _read_text_file(file: FoundBinlogFile) -> str:
    with suppress(OSError), file.path.open("rb") as opened:
        return opened.read(INDEX_OR_CNF_FILE_BYTES_MAX).decode(errors="replace")
    return ""


def _read_decompressed(file: FoundBinlogFile, size: int) -> Iterator[bytes]:
    """Yield the content of a plain, gzip or zstd file, in chunks of up to `size` bytes.

    A truncated compressed stream yields the bytes up to the truncation, just as a truncated plain file does.
    """
    with file.path.open("rb") as opened:
        magic = opened.read(4)
        opened.seek(0)
        if magic.startswith(b"\x1f\x8b"):
            with gzip.GzipFile(fileobj=opened) as unzipped:
                try:
                    yield from iter(lambda: unzipped.read1(size), b"")
                except EOFError:
                    file.is_truncated = True
        elif _ZSTD_MAGIC_PATTERN.fullmatch(magic):
            zstd = zstandard.ZstdDecompressor(max_window_size=ZSTD_WINDOW_BYTES_MAX)
            with zstd.stream_reader(opened, read_across_frames=True) as reader:
                yield from iter(lambda: reader.read(size), b"")
        else:
            yield from iter(lambda: opened.read(size), b"")


def _split_into_equal_chunks(parts: Iterable[bytes], size: int) -> Iterator[bytearray]:
    held = bytearray()
    for part in parts:
        held += part
        while len(held) >= size:
            yield held[:size]
            del held[:size]
    if held:
        yield held


def compare_stream_lengths(one: Iterable[bytes], other: Iterable[bytes]) -> int | None:
    """Compare the lengths of two byte streams; None unless one is a prefix of the other.

    The result is positive if `one` is longer, negative if `other` is, and 0 if they are equal.
    """
    ones, others = (_split_into_equal_chunks(one, CHUNK_BYTES), _split_into_equal_chunks(other, CHUNK_BYTES))
    while True:
        left, right = next(ones, bytearray()), next(others, bytearray())
        if not (left.startswith(right) or right.startswith(left)):
            return None
        if not left or len(left) != len(right):
            return len(left) - len(right)


def _read_first_events(file: FoundBinlogFile) -> BinlogFileHeaderInfo:
    chunks, data = file.read_chunks(4096), bytearray()

    def part(at: int, size: int) -> bytes:
        while len(data) < min(at + size, FILE_HEADER_EVENTS_BYTES_MAX) and (more := next(chunks, b"")):
            data.extend(more)
        return bytes(data[at : at + size])

    def event_at(at: int) -> tuple[EventHeader, bytes]:
        if len(begin := part(at, EVENT_HEADER_BYTES)) == EVENT_HEADER_BYTES:
            header = EventHeader.decode(begin)
            if len(event := part(at, header.size)) == header.size:
                return header, event
        raise ImportRefusedError(f"{file.display_path} is cut off in its first events", hint=REPLACE_FILE_HINT)

    def type_at(at: int) -> int | None:
        """Return the type of the event at this offset; None if there is no valid unencrypted header."""
        if len(begin := part(at, EVENT_HEADER_BYTES)) < EVENT_HEADER_BYTES:
            return None
        header = EventHeader.decode(begin)
        return header.type if header.log_pos == at + header.size else None

    if part(0, FIRST_EVENT_POSITION) == ENCRYPTED_BINLOG_MAGIC:
        raise _encrypted_file_error(file, "mysqlbinlog")
    try:
        header, event = event_at(FIRST_EVENT_POSITION)
        description = FormatDescription.decode(event)
        crc_bytes = description.crc_bytes
        if crc_bytes and not has_valid_crc(event):
            raise MalformedEventError("the checksum of the file's FORMAT_DESCRIPTION event is wrong")
        if not header.log_pos and not header.flags & FLAG_RELAY_LOG:
            raise ImportRefusedError(
                f"{file.display_path} lacks its beginning",
                hint="fetch it again from the server with mysqlbinlog, without --start-position",
            )
        at = FIRST_EVENT_POSITION + header.size
        if (kind := type_at(at)) in {EventType.START_ENCRYPTION, PERCONA_START_ENCRYPTION}:
            at += event_at(at)[0].size
            # Refuse the file only if the next event is unreadable, because a decrypted copy from the server also has
            # the START_ENCRYPTION event.
            if type_at(at) is None:
                is_mariadb = kind == EventType.START_ENCRYPTION
                raise _encrypted_file_error(file, "mariadb-binlog" if is_mariadb else "mysqlbinlog")
        listed, position = GtidSet(), None
        if type_at(at) == EventType.PREVIOUS_GTIDS:
            listed = decode_previous_gtids(event_at(at)[1], crc_bytes=crc_bytes)
        elif type_at(at) == EventType.GTID_LIST:
            listed = decode_gtid_list(event_at(at)[1], crc_bytes=crc_bytes)
            position = position_in_gtid_list(event_at(at)[1], crc_bytes=crc_bytes)
    except MalformedEventError as error:
        raise ImportRefusedError(f"{file.display_path} is damaged: {error}", hint=REPLACE_FILE_HINT) from error
    return BinlogFileHeaderInfo(
        first_event_header=header, description=description, previous_gtids=listed, mariadb_position=position
    )


def _encrypted_file_error(file: FoundBinlogFile, program: str) -> ImportRefusedError:
    return ImportRefusedError(
        f"{file.display_path} was encrypted by the server",
        hint=f"fetch the files into an empty directory with `{program} --read-from-remote-server "
        "--raw --to-last-log --host=HOST --user=USER -p FIRST_FILE`, and import that",
    )
