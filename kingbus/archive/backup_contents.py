"""Finds out what a backup contains: its GTID set, or the source's position at which it was taken.

`read_backup_metadata` reads a file or directory, and `parse_backup_text` parses the text. The supported formats are a
plain GTID set, the files of XtraBackup and mariadb-backup, dumps of mysqldump and mariadb-dump, the `metadata` of
mydumper, and the `@.json` of MySQL Shell.

For a dump of mysqldump or mariadb-dump, it also finds out which rows it has, and whether it is complete. Both programs
write each row or statement on one line, and escape line breaks in values.
"""

import bz2
import codecs
import gzip
import json
import lzma
import os
import re
import stat
import zlib
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import IO, Final, cast

import zstandard

from kingbus.base.errors import KingbusError
from kingbus.base.files import folder_exists, path_exists, regular_file_exists
from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError, format_gtid_set
from kingbus.mysql.protocol.versions import parse_server_version
from kingbus.mysql.statements.statement import SYSTEM_SCHEMAS, QualifiedTableName

BACKUP_METADATA_FILE_NAMES: Final = (
    "mariadb_backup_binlog_info",
    "xtrabackup_binlog_info",
    "mariadb_backup_info",
    "xtrabackup_info",
    "metadata",
    "@.json",
)
"""The files in a backup directory that record the backup's GTID set or binlog position, in order of preference."""

HEAD_BYTES: Final = 64 << 20
"""The number of bytes that are read from the start of a backup file to find its GTID set. A set of a million intervals
has about 40 MB of text.
"""
TAIL_BYTES: Final = 4 << 20
"""The number of bytes that are read from the end of a dump, where mariadb-dump and some versions of mysqldump write the
GTID set.
"""

_BINLOG_FILE_NAME_REGEX: Final = r"[^\s'\"]+\.\d{6,20}"
_SET_GLOBAL_PREFIX_REGEX: Final = r"(?im)^[ \t]*(?:--|/\*)?[ \t]*SET (?:@@)?GLOBAL[. ]"
_GTID_PURGED_PATTERN: Final = re.compile(
    # A dump may write a `+` before the GTID set, which appends the set to gtid_purged. The `+` appears either in a
    # versioned comment of its own or inside the quoted string.
    rf"{_SET_GLOBAL_PREFIX_REGEX}GTID_PURGED[ \t]*=[^'\n]*(?:'\+'\*/[ \t]*)?'\+?([^']*)'"
)
_GTID_SLAVE_POS_PATTERN: Final = re.compile(rf"{_SET_GLOBAL_PREFIX_REGEX}gtid_slave_pos[ \t]*=[^'\n]*'([^']*)'")
_MYSQLDUMP_VERSION_PATTERN: Final = re.compile(r"(?m)^-- MySQL dump \S+ +Distrib (\d+\.\d+\.\d+)")
_DUMP_HEADER_CHARS_MAX: Final = 4096
"""The number of leading characters searched for mysqldump's header, which may follow a warning."""
_TABLE_STATEMENT_PATTERN: Final = re.compile(r"(?m)^(?:CREATE|INSERT|REPLACE) ")
_CHANGE_MASTER_PATTERN: Final = re.compile(
    r"(?im)^[ \t]*(?:--[ \t]*)?CHANGE (?:MASTER|REPLICATION SOURCE)[^;\n]{0,200} TO[^;]{0,500}?"
    rf"(?:MASTER|SOURCE)_LOG_FILE[ \t]*=[ \t]*'({_BINLOG_FILE_NAME_REGEX})',"
    r"\s*(?:MASTER|SOURCE)_LOG_POS[ \t]*=[ \t]*(\d{1,20})(?!\d)"
)
_XTRABACKUP_INFO_PATTERN: Final = re.compile(
    rf"(?m)^binlog_pos[ \t]*=[ \t]*filename '({_BINLOG_FILE_NAME_REGEX})', position '(\d{{1,20}})'"
    r"(?:, GTID of the last change '([^']*)')?"
)
_BINLOG_INFO_FILE_PATTERN: Final = re.compile(rf"\s*({_BINLOG_FILE_NAME_REGEX})\s+(\d{{1,20}})(?:\s+(\S[^\0]*))?\s*")
_MYDUMPER_SOURCE_SECTION_PATTERN: Final = re.compile(
    r"(?im)^(?:\[(?:source|master)\][ \t]*$|SHOW (?:MASTER|BINARY LOG|BINLOG) STATUS:)"
    r"(.*?)(?=^\[|^SHOW |^Finished|\Z)",
    re.DOTALL,
)
_MYDUMPER_REPLICA_SECTION_PATTERN: Final = re.compile(
    r"(?im)^(?:\[replication[^\]\n]*\][ \t]*$|SHOW (?:SLAVE|REPLICA) STATUS:)"
    r"(.*?)(?=^\[|^SHOW |^Finished|\Z)",
    re.DOTALL,
)
_MYDUMPER_GTID_SET_PATTERN: Final = re.compile(
    r"(?im)^[ \t#]*(?:executed_gtid_set[ \t]*=|GTID:)[ \t]*\"?([^\"#=]*?)\"?[ \t]*"
    r"(?=\n[ \t]*\n|\n[^\n]*=|\Z)"
)
_MYDUMPER_GTID_SLAVE_POS_PATTERN: Final = re.compile(r"(?im)^[ \t#]*gtid_slave_pos[ \t]*=[ \t]*['\"]?([-,\d]*)")
_MYDUMPER_BINLOG_FILE_PATTERN: Final = re.compile(
    r"(?im)^[ \t#]*(?:SOURCE_LOG_FILE[ \t]*=|File[ \t]*=|Log:)"
    rf"[ \t]*\"?({_BINLOG_FILE_NAME_REGEX})\"?"
)
_MYDUMPER_BINLOG_POSITION_PATTERN: Final = re.compile(
    r"(?im)^[ \t#]*(?:SOURCE_LOG_POS[ \t]*=|Position[ \t]*=|Pos:)[ \t]*(\d{1,20})(?!\d)"
)

_KEYLESS_INCONSISTENT_DUMP_WARNING: Final = (
    "has no primary key, and the dump does not show that it is of one moment: unless mysqldump ran "
    "with --single-transaction or --lock-all-tables, rows written meanwhile are there twice"
)
DUMP_MAY_HAVE_LATER_CHANGES_WARNING: Final = (
    "the dump does not show that it is of one moment, and its file's time does not show that it was finished before "
    "the mistake. Unless mysqldump ran with --single-transaction or --lock-all-tables, it may have later changes"
)

_DECOMPRESSOR_BY_MAGIC_BYTES: Final[dict[bytes, Callable[[IO[bytes]], object]]] = {
    b"\x1f\x8b": lambda packed: gzip.GzipFile(fileobj=packed),
    b"\xfd7zXZ\0": lzma.LZMAFile,
    b"BZh": bz2.BZ2File,
}
"""The decompressor for each format of compressed backup, keyed by the magic bytes at the start of the file."""
_ZSTD_MAGIC_PATTERN: Final = re.compile(rb"\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18")
"""Matches the start of a zstd frame, or of the skippable frame with which pzstd begins a file."""
_UTF_16_BYTE_ORDER_MARKS: Final = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
_PHYSICAL_BACKUP_INFO_FILE_NAMES: Final = BACKUP_METADATA_FILE_NAMES[:4]
_SLAVE_INFO_FILE_NAMES: Final = ("mariadb_backup_slave_info", "xtrabackup_slave_info")
"""The files in which XtraBackup or mariadb-backup, run with `--slave-info`, records how far the backed-up server had
replicated.
"""
_UNENCODED_SCHEMA_DIRECTORY_PATTERN: Final = re.compile(r"[A-Za-z0-9_]+")
"""Matches the directory names in a physical backup that are identical to their schema's name. MySQL encodes any other
character of a schema name on disk.
"""

DUMP_LINE_BYTES_MAX: Final = 64 << 20
"""The longest line of an SQL dump that is parsed when counting rows. If a table's INSERT line is longer, its row count
is treated as unknown.
"""
COUNTED_TABLES_MAX: Final = 1_000_000

_DUMP_HEADER_PATTERN: Final = re.compile(r"(?m)^-- (?:MySQL|MariaDB) dump ")
_DUMP_STATEMENT_PATTERN: Final = re.compile(
    r"(?m)^(?:/\*!\d+ SET |CREATE (?:TABLE|DATABASE) |(?:INSERT|REPLACE) |LOCK TABLES )"
)
_SAVE_CHARSET_STATEMENT: Final = "SET @OLD_CHARACTER_SET_CLIENT="
_RESTORE_CHARSET_STATEMENT: Final = "SET CHARACTER_SET_CLIENT=@OLD_CHARACTER_SET_CLIENT"
_DUMP_COMPLETED_COMMENT: Final = "\n-- Dump completed"
_IDENTIFIER_REGEX: Final = rb"(`(?:[^`]|``)+`|\"(?:[^\"]|\"\")+\"|[^\s(;]+)"
_USE_STATEMENT_PATTERN: Final = re.compile(rb"USE " + _IDENTIFIER_REGEX)
_HOST_COMMENT_PATTERN: Final = re.compile(rb"-- Host: \S* +Database: (.*?)\s*$")
_CREATE_TABLE_PATTERN: Final = re.compile(rb"CREATE TABLE (?:IF NOT EXISTS )?" + _IDENTIFIER_REGEX)
_PRIMARY_KEY_LINE_PREFIX: Final = b"  PRIMARY KEY "
_UNRELIABLE_ROW_COUNT_ENGINE_PATTERN: Final = re.compile(
    rb"(?i)\) ENGINE=(?:MRG_MyISAM|FEDERATED|MEMORY|CONNECT|SPIDER|.* WITH SYSTEM VERSIONING)"
)
"""Matches the ENGINE line of a dumped table whose row count cannot be compared with a restored server: the rows are
stored elsewhere (FEDERATED), lost at a restart (MEMORY), or dumped with their history (system versioning).
"""
_STORED_PROGRAM_PATTERN: Final = re.compile(
    rb"/\*!50003 CREATE\*/ .{0,600}?/\*!50003 (?P<triggers>TRIGGER) "
    rb"|CREATE DEFINER=\S+ (?P<routines>PROCEDURE|FUNCTION) |/\*!50001 (?P<views>VIEW) "
)
"""Matches a line of an SQL dump that creates a trigger, stored routine or view. The name of the matching group
(`triggers`, `routines` or `views`) is the information_schema table that lists such objects.
"""
_INSERT_STATEMENT_PATTERN: Final = re.compile(
    rb"(?:INSERT|REPLACE) +(?:(?:DELAYED|IGNORE) +)*INTO " + _IDENTIFIER_REGEX
)


class BackupError(KingbusError):
    """Raised when a backup file or directory is unreadable or truncated, or does not reliably show which transactions
    the backup contains.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupContents:
    """Describes which transactions a backup contains: either the GTID set `gtids`, or everything before a binlog
    `binlog_file` and `position` of the source.

    `claimed_gtids` is the GTID set that loading the dump sets as gtid_purged, if that set may list more than the dump
    contains. `warning` is a warning about why the dump may not match its GTID set. `tables` lists a dump's tables with
    their row counts, if they were counted. `schemas` lists the schemas of a physical backup.
    """

    gtids: GtidSet | None = None
    binlog_file: str = ""
    position: int = 0
    claimed_gtids: GtidSet | None = None
    warning: str = ""
    may_contain_later_changes: bool = field(default=False, compare=False)
    """Whether the dump may contain changes beyond its GTID set, because nothing shows that it was taken from one
    consistent snapshot.
    """
    file_modified_at: float = field(default=0.0, compare=False)
    tables: Mapping[QualifiedTableName, int | None] | None = None
    stored_program_counts: Mapping[str, int] = field(default_factory=dict)
    schemas: Sequence[str] = ()


def parse_backup_text(text: str) -> BackupContents | None:
    """Extract the GTID set or binlog position of a backup from the text of a dump or a metadata file. Return None if
    the format is unknown.

    Raises MalformedGtidSetError, and BackupError for a dump that is not a consistent snapshot of its source.
    """
    if text.lstrip().startswith("{"):
        return _parse_mysql_shell_metadata(text)
    if dumped := _GTID_PURGED_PATTERN.search(text):
        return _parse_mysqldump_gtid_state(text, _parse_gtid_set(dumped[1]), at=dumped.start())
    if positions := _GTID_SLAVE_POS_PATTERN.findall(text):
        return BackupContents(gtids=_combine_gtid_sets(positions))
    if info := _XTRABACKUP_INFO_PATTERN.search(text):
        return _backup_contents_from_metadata(info[3], info[1], info[2])
    if _MYDUMPER_SOURCE_SECTION_PATTERN.search(text) or _MYDUMPER_REPLICA_SECTION_PATTERN.search(text):
        return _parse_mydumper_metadata(text)
    if position := _CHANGE_MASTER_PATTERN.search(text):
        return _backup_contents_from_metadata(None, position[1], position[2])
    if info := _BINLOG_INFO_FILE_PATTERN.fullmatch(text):
        return _backup_contents_from_metadata(info[3], info[1], info[2])
    try:
        gtids = _parse_gtid_set(text)
    except MalformedGtidSetError:
        return None
    return BackupContents(gtids=gtids) if gtids else None


def _parse_mysqldump_gtid_state(text: str, gtids: GtidSet, *, at: int) -> BackupContents:
    """Determine which transactions a mysqldump contains, given the GTID_PURGED value `gtids` found at the offset `at`
    in its text.

    mysqldump 5.7.36 to 5.7.40 read that value after the tables, so it may list transactions that the dump lacks. The
    dump's binlog position, which is read under the initial lock, is then used instead; without a position, BackupError
    is raised. A value at the start of a dump that also has a position was read under the same lock, and is reliable.
    """
    by = _MYSQLDUMP_VERSION_PATTERN.search(text, 0, _DUMP_HEADER_CHARS_MAX)
    version = parse_server_version(by[1]).numbers if by is not None else ()
    if not gtids:
        return BackupContents(gtids=gtids)
    if version >= (8, 0, 32) or (5, 7, 41) <= version < (5, 8):
        # mysqldump 8.0.32 and later, and 5.7.41 and later, read the GTID set before the tables. Unless the dump also
        # has a binlog position (--source-data), nothing shows that it is one consistent snapshot, so it may contain
        # later changes.
        return BackupContents(gtids=gtids, may_contain_later_changes=not _CHANGE_MASTER_PATTERN.search(text))
    is_late = _TABLE_STATEMENT_PATTERN.search(text, 0, at) is not None
    position = _CHANGE_MASTER_PATTERN.search(text) if version or is_late else None
    if is_late and position is not None:
        return BackupContents(binlog_file=position[1], position=int(position[2]), claimed_gtids=gtids)
    if is_late:
        raise BackupError(
            "mysqldump looked up GTID_PURGED after it had read the tables, so that it may name "
            "transactions that the dump lacks",
            hint="take the dump with --master-data=2, so that mysqldump also writes the source's position; if nothing "
            "was written during this dump, pass its GTID_PURGED value: --backup-gtids SET",
        )
    doubt = ""
    if by is not None and position is None:
        doubt = (
            f"mysqldump {by[1]} looks up GTID_PURGED without a lock, unless it writes the source's position, too: the "
            "dump may lack the last transactions, or have later ones"
        )
    return BackupContents(gtids=gtids, warning=doubt)


def _parse_mydumper_metadata(text: str) -> BackupContents | None:
    own = section[1] if (section := _MYDUMPER_SOURCE_SECTION_PATTERN.search(text)) else ""
    applied = _MYDUMPER_REPLICA_SECTION_PATTERN.findall(text)
    sets = (
        *map(_MYDUMPER_GTID_SET_PATTERN.search, (own, *applied)),
        *map(_MYDUMPER_GTID_SLAVE_POS_PATTERN.search, applied),
    )
    file, position = (_MYDUMPER_BINLOG_FILE_PATTERN.search(own), _MYDUMPER_BINLOG_POSITION_PATTERN.search(own))
    place = (file[1], position[1]) if file and position else ("", "0")
    return _backup_contents_from_metadata(str(_combine_gtid_sets(found[1] for found in sets if found)), *place)


def _combine_gtid_sets(texts: Iterable[str]) -> GtidSet:
    """Return the union of the GTID sets in a backup's metadata: the GTIDs in the server's own binlog, and the GTIDs
    that it applied as a replica.

    Either set alone may be incomplete, because a replica need not log the transactions that it applies, and a promoted
    replica no longer applies any.
    """
    found = GtidSet()
    for text in texts:
        found.update(_parse_gtid_set(text))
    return GtidSet.parse(format_gtid_set(found))


def _add_gtids_from_slave_info(found: BackupContents | None, file: Path) -> BackupContents | None:
    """If `file` belongs to a physical backup taken with `--slave-info`, add to `found` the GTIDs that the backed-up
    server had applied as a replica.
    """
    for other in map(file.with_name, _SLAVE_INFO_FILE_NAMES if file.name in _PHYSICAL_BACKUP_INFO_FILE_NAMES else ()):
        applied = parse_backup_text(other.read_text("latin-1")) if regular_file_exists(other) else None
        if applied is not None and applied.gtids:
            found = found or BackupContents()
            gtids = _combine_gtid_sets(str(each) for each in (found.gtids, applied.gtids) if each)
            return replace(found, gtids=gtids)
    return found


def _parse_mysql_shell_metadata(text: str) -> BackupContents | None:
    try:
        metadata = json.loads(text)
    except ValueError, RecursionError:
        return None
    if not isinstance(metadata.get("gtidExecuted"), str):
        return None
    if metadata.get("gtidExecutedInconsistent"):
        raise BackupError(
            "according to MySQL Shell there were writes during this dump, so it is not a "
            "consistent state of the source",
            hint="take a new dump with consistent: true",
        )
    place = str(metadata.get("binlogFile") or ""), str(metadata.get("binlogPosition") or 0)
    return _backup_contents_from_metadata(metadata["gtidExecuted"], *place)


def _backup_contents_from_metadata(gtids: str | None, file: str, position: str) -> BackupContents | None:
    """Describe a backup by the GTID set, binlog file and position found in its metadata. Return None if there is
    neither a GTID set nor a file name.

    `gtids` is empty or None if the server did not use GTIDs.
    """
    parsed = _parse_gtid_set(gtids) if gtids else GtidSet()
    if not parsed and not file:
        return None
    return BackupContents(gtids=parsed or None, binlog_file=file, position=int(position))


def _parse_gtid_set(text: str) -> GtidSet:
    """Parse a GTID set as it appears in a backup's text.

    Servers break lines after commas, and `mysql --batch` writes each break as a backslash and an n.
    """
    return GtidSet.parse(text.replace("\\n", "").strip().strip("'\""))


def read_backup_metadata(path: Path, *, counts: bool = False) -> BackupContents:
    """Find out which transactions a backup contains. `path` is a backup directory, one of its metadata files, or a
    dump, which may be compressed.

    With `counts`, also count the dump's rows. This function blocks, and raises BackupError, also for a truncated
    backup.
    """
    file, counter = _find_backup_metadata_file(path), DumpRowCounter() if counts else None
    try:
        status = file.stat()
        if not stat.S_ISREG(status.st_mode):
            raise BackupError(f"the backup {path} is not a regular file")
        with file.open("rb") as opened:
            head, tail = _read_head_and_tail(opened, counter)
        _require_dump_not_truncated(file, head, tail or head)
        found = _add_gtids_from_slave_info(parse_backup_text(f"{head}\n{tail}" if tail else head), file)
        _require_mysql_shell_dump_finished(file)
        schemas = (
            _list_backup_schemas(file) if folder_exists(path) and file.name in _PHYSICAL_BACKUP_INFO_FILE_NAMES else ()
        )
    except (OSError, EOFError, lzma.LZMAError, zlib.error, zstandard.ZstdError) as error:
        reason = getattr(error, "strerror", None) or str(error)
        raise BackupError(f"the backup {path} cannot be read: {reason}") from error
    except MalformedGtidSetError as error:
        raise BackupError(f"{file}: {error}") from error
    if found is None:
        raise BackupError(
            f"{file} does not show which transactions the backup contains", hint="name its GTID set: --backup-gtids SET"
        )
    tables = counter.tables if counter is not None and counter.tables else None
    doubts = [found.warning]
    if looks_like_sql_dump(head) and not dump_should_have_end_marker(head):
        doubts.append(
            "the dump is compact and has no end mark such as `-- Dump completed`, so it may have been cut off unnoticed"
        )
    if counter is not None and counter.keyless and found.may_contain_later_changes:
        # A dump without a consistent snapshot may already contain changes that the recovery applies again. Warn only
        # about tables without a primary key, where that silently duplicates rows. With a key, the repeated event stops
        # replication or changes nothing.
        doubts.append(f"{escape_and_truncate(str(next(iter(counter.keyless))))} {_KEYLESS_INCONSISTENT_DUMP_WARNING}")
    if counter is not None and counter.partial:
        first = escape_and_truncate(str(next(iter(counter.partial))))
        doubts.append(f"the dump lacks rows of {len(counter.partial):,} tables, such as {first}")
    return replace(
        found,
        warning="; ".join(filter(None, doubts)),
        file_modified_at=status.st_mtime,
        tables=tables,
        stored_program_counts=dict(counter.programs) if counter is not None else {},
        schemas=schemas,
    )


def _require_dump_not_truncated(file: Path, head: str, tail: str) -> None:
    if looks_like_sql_dump(head) and (why := why_dump_seems_truncated(head, tail)):
        raise BackupError(f"the dump {file} was cut off before its end: {why}", hint="use another backup")


def _require_mysql_shell_dump_finished(file: Path) -> None:
    """Raise BackupError for an unfinished MySQL Shell dump.

    MySQL Shell writes `@.json` and `@.sql` first, and `@.done.json` last.
    """
    is_shells = file.name == "@.json" and path_exists(file.with_name("@.sql"))
    if is_shells and not path_exists(file.with_name("@.done.json")):
        raise BackupError(f"the dump {file.parent} was cut off: it has no @.done.json", hint="use another backup")


def _list_backup_schemas(file: Path) -> tuple[str, ...]:
    """List the schemas that have tables in the physical backup that contains `file`."""
    folders = (entry for entry in file.parent.iterdir() if _UNENCODED_SCHEMA_DIRECTORY_PATTERN.fullmatch(entry.name))
    return tuple(
        folder.name
        for folder in sorted(folders)
        if folder.name not in SYSTEM_SCHEMAS and folder_exists(folder) and any(folder.glob("*.ibd*"))
    )


def _find_backup_metadata_file(path: Path) -> Path:
    if not folder_exists(path):
        return path
    for name in BACKUP_METADATA_FILE_NAMES:
        if regular_file_exists(path / name):
            return path / name
    raise BackupError(
        f"the directory {path} has none of {', '.join(BACKUP_METADATA_FILE_NAMES)}",
        hint="name the backup's GTID set: --backup-gtids SET",
    )


def _read_head_and_tail(opened: IO[bytes], counter: DumpRowCounter | None) -> tuple[str, str]:
    """Return the decompressed text at the start of a file and, for a longer dump, at its end."""
    magic = opened.read(6)
    opened.seek(0)
    stream = _decompressed_stream(opened, magic)
    head = _read_up_to_size(stream, HEAD_BYTES)
    text = _decode_backup_text(head, head)
    if not looks_like_sql_dump(text):
        return text, ""
    # Do not count the rows of a dump that was saved as UTF-16, because that encoding garbles binary values.
    counter = None if head.startswith(_UTF_16_BYTE_ORDER_MARKS) else counter
    if counter is not None:
        for at in range(0, len(head), TAIL_BYTES):
            counter.feed(head[at : at + TAIL_BYTES])
    elif stream is opened:
        size = os.fstat(opened.fileno()).st_size
        opened.seek(max(len(head), (size - 2 * TAIL_BYTES) // 2 * 2))
    tail, has_more = head[-TAIL_BYTES:], False
    while piece := _read_up_to_size(stream, TAIL_BYTES):
        tail, has_more = tail[-TAIL_BYTES:] + piece, True
        if counter is not None:
            counter.feed(piece)
    return text, _decode_backup_text(tail, head) if has_more else ""


def _decompressed_stream(opened: IO[bytes], magic: bytes) -> IO[bytes]:
    """Wrap a file in the decompressor that its first bytes call for, if any."""
    if _ZSTD_MAGIC_PATTERN.match(magic):
        stream = zstandard.ZstdDecompressor().stream_reader(opened, read_across_frames=True)
        return cast("IO[bytes]", stream)
    for begins, unpacking in _DECOMPRESSOR_BY_MAGIC_BYTES.items():
        if magic.startswith(begins):
            return cast("IO[bytes]", unpacking(opened))
    return opened


def _read_up_to_size(stream: IO[bytes], size: int) -> bytes:
    """Read up to `size` bytes, in several steps because a decompressor may return less at once."""
    found = bytearray()
    while len(found) < size and (piece := stream.read(min(size - len(found), 1 << 20))):
        found += piece
    return bytes(found)


def _decode_backup_text(data: bytes, head: bytes) -> str:
    """Decode bytes of a backup file as Latin-1, or as UTF-16 if the file's start `head` has a byte order mark, as when
    PowerShell's `>` wrote the dump. Line ends are normalized.
    """
    if head.startswith(_UTF_16_BYTE_ORDER_MARKS):
        encoding = "utf-16-le" if head.startswith(b"\xff\xfe") else "utf-16-be"
        text = data.decode(encoding, "replace")
    else:
        text = data.decode("latin-1").removeprefix("ï»¿")
    return text.removeprefix("\ufeff").replace("\r\n", "\n")


def looks_like_sql_dump(head: str) -> bool:
    """Tell whether a file that starts with `head` is an SQL dump rather than a backup's metadata."""
    return bool(_DUMP_HEADER_PATTERN.search(head, 0, _DUMP_HEADER_CHARS_MAX) or _DUMP_STATEMENT_PATTERN.search(head))


def why_dump_seems_truncated(head: str, tail: str) -> str:
    """Return why an SQL dump seems to be truncated, such as a missing `-- Dump completed` line, or "" if it looks
    complete. `head` and `tail` are the text at the start and the end of the file.
    """
    if _DUMP_HEADER_PATTERN.search(head, 0, _DUMP_HEADER_CHARS_MAX):
        # If several dumps were concatenated into one file, look for the `-- Dump completed` line only after the last
        # dump's header.
        last = max((heading.start() for heading in _DUMP_HEADER_PATTERN.finditer(tail)), default=0)
        return "" if _DUMP_COMPLETED_COMMENT in tail[last:] else "the file does not end with `-- Dump completed`"
    if (
        _SAVE_CHARSET_STATEMENT in head[:_DUMP_HEADER_CHARS_MAX] and _RESTORE_CHARSET_STATEMENT not in tail
        # This is a dump made with --skip-comments, so its final SET statement is the only end marker.
    ):
        return "the file lacks the final statements that reset the session settings changed at its beginning"
    line = tail.rstrip().rpartition("\n")[2]
    return "" if line.endswith(";") or line.startswith("--") else "it ends inside a statement"


def dump_should_have_end_marker(head: str) -> bool:
    """Tell whether an SQL dump that starts with the text `head` must end with a known line, such as
    `-- Dump completed`. Truncation can be detected reliably only in such a dump.
    """
    return (
        bool(_DUMP_HEADER_PATTERN.search(head, 0, _DUMP_HEADER_CHARS_MAX))
        or _SAVE_CHARSET_STATEMENT in head[:_DUMP_HEADER_CHARS_MAX]
    )


class DumpRowCounter:
    """Counts the rows of each table in a dump. Pass all bytes of the dump to `feed`.

    `tables` then has the row count of each non-system table, or None where the count is unknown.
    """

    def __init__(self) -> None:
        self.tables: dict[QualifiedTableName, int | None] = {}
        self.partial: dict[QualifiedTableName, None] = {}
        """The tables whose rows, according to the dump's comments, were omitted or only partly dumped."""
        self.keyless: dict[QualifiedTableName, None] = {}
        """The tables whose CREATE TABLE in the SQL dump has no primary key, as an ordered set."""
        self.programs: Counter[str] = Counter()
        """How many `triggers`, `routines` and `views` the SQL dump creates. They are created after the rows, so a
        server that lacks them has not loaded the whole dump.
        """
        self._schema = ""
        self._last: QualifiedTableName | None = None
        self._has_comments = False
        # This is the table whose INSERT statement may continue on the next line of the dump.
        self._filled: QualifiedTableName | None = None
        self._is_in_program = False
        self._begun = bytearray()
        self._is_too_long = False

    def feed(self, data: bytes) -> None:
        first, *lines = data.split(b"\n")
        self._is_too_long |= len(self._begun) + len(first) > DUMP_LINE_BYTES_MAX
        if not self._is_too_long:
            self._begun += first
        if not lines:
            return
        self._parse_dump_line(bytes(self._begun), is_whole=not self._is_too_long)
        self._begun, self._is_too_long = bytearray(lines.pop()), False
        for line in lines:
            self._parse_dump_line(line, is_whole=True)

    def _parse_dump_line(self, line: bytes, *, is_whole: bool) -> None:
        if self._filled is not None and line.startswith(b"("):
            self._count_inserted_rows(self._filled, line, is_whole=is_whole)
            return
        self._filled = None
        if (program := _STORED_PROGRAM_PATTERN.match(line)) and self._schema not in {"", *SYSTEM_SCHEMAS}:
            self.programs[str(program.lastgroup)] += 1
        elif line.startswith(b"DELIMITER "):
            self._is_in_program = line.split()[1:] != [b";"]
        elif self._is_in_program:
            return  # Skip the body of a trigger or procedure, because it may contain any statement.
        elif found := _USE_STATEMENT_PATTERN.match(line) or _HOST_COMMENT_PATTERN.match(line):
            self._schema = _unquote_identifier(found[1])
        elif (found := _CREATE_TABLE_PATTERN.match(line)) and (table := self._resolve_table_name(found[1])):
            self.tables[table], self._last = 0, table
            self.keyless[table] = None
            self.partial |= {table: None} if self._has_comments else {}
        elif line.startswith(b"-- Table structure for table "):
            self._has_comments, self._last = True, None
        elif self._last is not None and line.startswith((b"-- ", b") ENGINE=", _PRIMARY_KEY_LINE_PREFIX)):
            self._parse_table_detail_line(self._last, line)
        elif (found := _INSERT_STATEMENT_PATTERN.match(line)) and (table := self._resolve_table_name(found[1])):
            self._filled = table
            self._count_inserted_rows(table, line.partition(b" VALUES")[2], is_whole=is_whole)

    def _parse_table_detail_line(self, table: QualifiedTableName, line: bytes) -> None:
        if _UNRELIABLE_ROW_COUNT_ENGINE_PATTERN.match(line):
            self.tables[table] = None
            self.partial.pop(table, None)
        elif line.startswith(b"-- Dumping data for table "):
            self.partial.pop(table, None)
        elif line.startswith(_PRIMARY_KEY_LINE_PREFIX):
            self.keyless.pop(table, None)
        elif line.startswith(b"-- WHERE: "):
            self.partial[table] = None

    def _resolve_table_name(self, name: bytes) -> QualifiedTableName | None:
        if self._schema in {"", *SYSTEM_SCHEMAS} or len(self.tables) >= COUNTED_TABLES_MAX:
            return None
        return QualifiedTableName(self._schema, _unquote_identifier(name))

    def _count_inserted_rows(self, table: QualifiedTableName, rows: bytes, *, is_whole: bool) -> None:
        bare = b"".join(rows.replace(b"\\\\", b"").replace(b"\\'", b"").split(b"'")[::2])
        before = self.tables.get(table, 0)
        count = bare.count(b"),(") + (b"(" in bare)
        self.tables[table] = before + count if before is not None and is_whole else None


def _unquote_identifier(name: bytes) -> str:
    quote = name[:1]
    if quote in {b"`", b'"'}:
        name = name[1:-1].replace(quote * 2, quote)
    return name.decode(errors="replace")
