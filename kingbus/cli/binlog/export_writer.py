"""Writes the relay's binlog files to a directory for `kingbus binlog export`, byte-identical to the source server's
files.

Each file is written under a temporary name and renamed when complete. Before an interrupted export is resumed, the
existing bytes are compared, and a file with different content is never replaced. This module must not depend on where
the bytes come from, or on how progress is shown.
"""

import json
import os
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import BinaryIO, Final, Protocol

from kingbus.base.errors import KingbusError
from kingbus.base.files import open_with_mode_0640, path_exists, sync_directory
from kingbus.mysql.binlog.gtid import GtidSet

EXPORT_READ_BYTES: Final = 4 << 20
"""How many bytes of a binlog file an export reads at a time. This is the most that the admin API returns
per request.
"""
RESUME_CHECK_LEADING_BYTES: Final = 1 << 10
"""Before an export continues an existing binlog file on disk, this many leading bytes are compared with the relay's
copy. They cover the FORMAT_DESCRIPTION event, which has the file's creation time.
"""
RESUME_CHECK_TRAILING_BYTES: Final = 64 << 10
"""Before an export continues an existing binlog file on disk, this many trailing bytes are compared with the relay's
copy. That is more than a crash can leave unwritten.
"""


class ExportError(KingbusError):
    """The binlog files cannot be exported. The message names the file and the reason."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ExportableFile:
    """A binlog file that can be exported. `size` is the number of stored bytes, and `previous_gtids` is the GTID set
    before the file.

    `missing_gtids_before` holds the transactions just before the file that the relay never received, and whose loss an
    operator accepted with `kingbus source accept-gap`. `previous_gtids` includes them. Without GTIDs, only
    `follows_gap` shows such a gap.
    """

    name: str
    size: int
    closed: bool
    has_all_events: bool
    previous_gtids: GtidSet
    missing_gtids_before: GtidSet = field(default_factory=GtidSet)
    follows_gap: bool = False


class BinlogExportSource(Protocol):
    """The place from which `kingbus binlog export` reads binlog files: a running node, or the data directory of a
    stopped node. All methods may raise KingbusError.
    """

    def files(self) -> list[ExportableFile]:
        """Return the available binlog files, oldest first."""
        ...

    def executed_gtids(self) -> GtidSet:
        """Return the executed GTID set at the end of the last file."""
        ...

    def read_file_range(self, name: str, offset: int, size_max: int) -> bytes:
        """Read up to `size_max` bytes of a file from an offset. Return no bytes beyond the file's end."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class ExportResult:
    """The result of exporting one binlog file. `outcome` is `written` for a new file, `continued` if an earlier export
    was extended, or `unchanged` if the file was already complete.
    """

    name: str
    size: int
    outcome: str
    open: bool
    complete: bool


def select_files_to_export(
    source: BinlogExportSource, *, first: str = "", last: str = "", gtids: GtidSet | None = None
) -> list[ExportableFile]:
    """Select the binlog files to export: the files from `first` to `last` (by default all files), limited to those that
    contain a transaction of `gtids` if that is given.

    Raises ExportError if `first` or `last` does not exist, or if they are in the wrong order.
    """
    files = source.files()
    names = [file.name for file in files]
    for name in (first, last):
        if name and name not in names:
            raise ExportError(f"binlog file {name} does not exist here on this node; see `kingbus binlog list`")
    begin = names.index(first) if first else 0
    end = names.index(last) + 1 if last else len(files)
    if begin >= end > 0:
        raise ExportError(f"{first} comes after {last}")
    if gtids is None:
        return files[begin:end]
    if not files:
        return []
    ends = [file.previous_gtids.subtract(file.missing_gtids_before) for file in files[1:]]
    ends.append(source.executed_gtids())
    return [
        file
        for file, after in list(zip(files, ends, strict=True))[begin:end]
        if after.subtract(file.previous_gtids).overlaps(gtids)
    ]


def files_preceded_by_gap(
    source: BinlogExportSource, files: Sequence[ExportableFile], gtids: GtidSet | None
) -> list[ExportableFile]:
    """Return the binlog files that are preceded by missing transactions which an operator accepted with
    `kingbus source accept-gap`, so that the export can warn about them.

    Missing transactions count only if they lie between the exported `files`, or overlap the requested `gtids`.
    """
    held = source.files()
    names = [file.name for file in held]
    places = [names.index(file.name) for file in (*files[:1], *files[-1:]) if file.name in names]
    between = range(min(places) + 1, max(places) + 1) if places else ()
    return [
        file
        for at, file in enumerate(held)
        if (file.follows_gap or file.missing_gtids_before)
        and (at in between or file.missing_gtids_before.overlaps(gtids or GtidSet()))
    ]


def export(
    source: BinlogExportSource,
    files: Sequence[ExportableFile],
    directory: Path,
    *,
    progress: Callable[[str, int], object] = lambda _name, _bytes: None,
) -> Iterator[ExportResult]:
    """Copy the binlog files into `directory` one after another, and yield each file's result.

    `progress` is called with the file's name and the number of bytes added. Raises ExportError and the errors of
    `source`; repeating the export resumes it.
    """
    try:
        directory.mkdir(mode=0o750, parents=True, exist_ok=True)
    except OSError as error:
        raise ExportError(f"cannot create {directory}: {error}") from error
    for file in files:
        try:
            yield _FileExporter(source, file, directory, progress).run()
        except OSError as error:
            raise ExportError(f"cannot write {file.name} in {directory}: {error}") from error


class _FileExporter:
    """Copies one binlog file into the export directory, resuming an earlier attempt if possible."""

    def __init__(
        self, source: BinlogExportSource, file: ExportableFile, directory: Path, progress: Callable[[str, int], object]
    ) -> None:
        if file.name != Path(file.name).name or file.name in {"", ".", ".."}:
            raise ExportError(f"{file.name!r} is not a valid file name")
        self._source = source
        self._file = file
        self._directory = directory
        self._progress = progress
        self._final = directory / file.name
        self._partial = directory / f"{file.name}.partial"
        self._mark = directory / f"{file.name}.open"

    def run(self) -> ExportResult:
        present = self._bytes_already_exported()
        self._progress(self._file.name, present)
        if path_exists(self._final):
            outcome = "unchanged"
        else:
            outcome = "continued" if present else "written"
            self._write(present)
        self._update_open_file_marker()
        return ExportResult(
            name=self._file.name,
            size=self._file.size,
            outcome=outcome,
            open=not self._file.closed,
            complete=self._file.has_all_events,
        )

    def _bytes_already_exported(self) -> int:
        """Return how many bytes of this binlog file an earlier export has already written correctly, so that copying
        can resume there. If the binlog file has grown since, the exported copy is renamed back to `NAME.partial`.
        """
        size = _file_size_if_exists(self._final)
        if size is not None:
            if size > self._file.size or not self._matches_source_file(self._final, size):
                raise ExportError(
                    f"{self._final} already exists, with other or more content",
                    hint="remove it, or export to another directory",
                )
            if size < self._file.size:
                self._final.replace(self._partial)
            return size
        size = _file_size_if_exists(self._partial)
        if size is None or size > self._file.size or not self._matches_source_file(self._partial, size):
            return 0
        return size

    def _matches_source_file(self, path: Path, size: int) -> bool:
        """Return whether the first `size` bytes of the relay's binlog file match the previously exported file at
        `path`. Only the beginning and the end of that range are compared.
        """
        head, tail = min(RESUME_CHECK_LEADING_BYTES, size), min(RESUME_CHECK_TRAILING_BYTES, size)
        with path.open("rb") as opened:
            for start, count in ((0, head), (size - tail, tail)):
                opened.seek(start)
                if opened.read(count) != self._read_source_range(start, count):
                    return False
        return True

    def _read_source_range(self, offset: int, size: int) -> bytes:
        """Read `size` bytes of the binlog file being exported, starting at `offset`. Fewer bytes are returned only at
        the file's end.
        """
        data = b""
        while len(data) < size:
            more = self._source.read_file_range(self._file.name, offset + len(data), size - len(data))
            if not more:
                break
            data += more
        return data

    def _write(self, present: int) -> None:
        with open(self._partial, "r+b" if present else "wb", opener=open_with_mode_0640) as opened:
            opened.truncate(present)
            opened.seek(present)
            self._copy_from_offset(opened, present)
            opened.flush()
            try:
                os.fsync(opened.fileno())
            except OSError:
                # After a failed sync, the data can be read back but may exist only in memory, so remove the file.
                self._partial.unlink()
                raise
        self._partial.replace(self._final)
        sync_directory(self._directory)

    def _copy_from_offset(self, opened: BinaryIO, at: int) -> None:
        while at < self._file.size:
            data = self._read_source_range(at, min(EXPORT_READ_BYTES, self._file.size - at))
            if not data:
                raise ExportError(f"{self._file.name} ends at {at} bytes instead of {self._file.size}")
            opened.write(data)
            at += len(data)
            self._progress(self._file.name, len(data))

    def _update_open_file_marker(self) -> None:
        """Create the marker file `NAME.open` next to an exported binlog file that the source is still writing, and
        remove the marker once the binlog file is closed.
        """
        if self._file.closed:
            self._mark.unlink(missing_ok=True)
        else:
            with open(self._mark, "w", encoding="ascii", opener=open_with_mode_0640) as mark:
                mark.write(json.dumps({"exported_bytes": self._file.size}) + "\n")


def _file_size_if_exists(path: Path) -> int | None:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return None
