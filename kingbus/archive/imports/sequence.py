"""Sorts the binlog files of an import, and verifies that they form one unbroken sequence.

This module selects among the files found, works out the names that they had on the server, and
defines what counts as a gap. It must not depend on the archive.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from kingbus.archive.imports.files import (
    REPLACE_FILE_HINT,
    DirectoryContents,
    FileHead,
    FoundFile,
    ImportRefusedError,
    binlog_base_name,
    binlog_file_number,
    compare_stream_lengths,
)
from kingbus.archive.imports.scan import Scan, scan_file
from kingbus.archive.origin import numbered
from kingbus.archive.verify import SHOWN_GTID_CHARACTERS_MAX
from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.header import FIRST_EVENT_POSITION
from kingbus.binlog.mariadb_gtid import split_domain_server_key
from kingbus.binlog.mariadb_order import last_sequence_by_server
from kingbus.mysql.versions import server_flavor_of
from kingbus.texts import and_more_suffix, quote_shell_word

ROTATION_SECONDS_MAX: Final = 3600
"""The longest accepted time between the end of a file and the start of the next.

It is generous because a ROTATE may carry the start time of the statement before it.
"""
_BINLOG_NAME_PATTERN: Final = re.compile(r"[^/\\]{1,180}\.\d{1,18}")
"""The accepted file names. They are restricted because they become part of object keys."""
_SEPARATE_SERVERS_HINT: Final = "put each server's files into a directory of their own"


@dataclass(frozen=True, slots=True, kw_only=True)
class Selection:
    """The command-line options that select the files to import and relax the checks."""

    first: str = ""
    last: str = ""
    server_ids: Collection[int] = ()
    accepts_cut_off: bool = False
    accepts_time_jump: bool = False


def select_files_to_import(found: DirectoryContents, selection: Selection) -> list[FoundFile]:
    """Return the files to import, oldest first and without duplicates. Blocks, and raises
    ImportRefusedError.
    """
    ids = selection.server_ids
    files = [it for it in found.files if not (ids and it.head) or it.head.header.server_id in ids]
    if not files:
        raise ImportRefusedError(f"no file has the server id {', '.join(map(str, ids))}")
    is_one_name = len({binlog_base_name(file.name) for file in files}) == 1
    if all(file.name for file in files) and (is_one_name or any(file.fault for file in files)):
        files.sort(key=lambda file: binlog_file_number(file.name))
    else:
        files.sort(key=lambda file: (_file_age_sort_key(file.head), binlog_file_number(file.name)))
    begin = _indexes_of_file(files, selection.first)[0] if selection.first else 0
    end = _indexes_of_file(files, selection.last)[-1] + 1 if selection.last else len(files)
    if begin >= end:
        raise ImportRefusedError(f"{selection.first} comes after {selection.last}")
    files = files[begin:end]
    servers = {file.head.header.server_id: file.shown for file in reversed(files) if file.head}
    if len(servers) > 1 and not ids:
        named = ", ".join(f"{shown} has server id {id_}" for id_, shown in sorted(servers.items()))
        options = " or ".join(f"--server-id {id_}" for id_ in sorted(servers))
        raise ImportRefusedError(
            f"the files come from {len(servers)} servers: {named}",
            hint=f"choose one server with {options}; give all of these options if a single "
            "server has changed its server id",
        )
    files = _drop_duplicate_files(files, found.notes)
    if len(files) > 1 and _has_only_first_event(files[-1], files[-2]):
        found.notes.append(
            f"did not import {files.pop().shown}, which contains only a FORMAT_DESCRIPTION event"
        )
    return files


def _has_only_first_event(file: FoundFile, before: FoundFile) -> bool:
    """Return whether `file` follows `before` and contains only its first event.

    Without GTIDs, a new binlog file of MySQL 5.6 has one event, and a relay waits for the second
    event before it stores the file.
    """
    if file.head is None or file.name != numbered(before.name, 1):
        return False
    size = FIRST_EVENT_POSITION + file.head.header.size
    return len(next(file.chunks(size + 1), b"")) == size


def _file_age_sort_key(head: FileHead | None) -> tuple[bool, int, int]:
    return (False, head.listed.count(), head.header.timestamp) if head else (True, 0, 0)


def _indexes_of_file(files: Sequence[FoundFile], name: str) -> list[int]:
    places = [at for at, it in enumerate(files) if name in {it.shown, it.path.name, it.name}]
    if not places:
        raise ImportRefusedError(f"there is no binlog file {name}")
    return places


def _drop_duplicate_files(files: Sequence[FoundFile], notes: list[str]) -> list[FoundFile]:
    """Drop duplicate files, keeping the longest copy of each, and say so in `notes`."""
    alike: dict[object, list[FoundFile]] = defaultdict(list)
    copies = set()
    for file in (each for each in files if each.head):
        kept = alike[_file_age_sort_key(file.head), binlog_file_number(file.name)]
        for at, other in enumerate(kept):
            if (more := compare_stream_lengths(file.chunks(), other.chunks())) is not None:
                kept[at], copy = (file, other) if more > 0 else (other, file)
                copies.add(copy.shown)
                break
        else:
            kept.append(file)
    if copies:
        more_copies = and_more_suffix(len(copies) - 1)
        notes.append(f"left out copies of other files: {min(copies)}{more_copies}")
    return [file for file in files if file.shown not in copies]


def scan_and_verify_sequence(
    files: Sequence[FoundFile], selection: Selection, begin: Callable[[str], None]
) -> list[Scan]:
    """Read all files, determine their names on the server, and verify that they have no gaps.

    `begin` is called with each file's path before the file is read. Blocks, and raises
    ImportRefusedError.
    """
    scans = []
    # Files that are known to be unreadable come first, so that the error does not follow hours of
    # reading.
    for at, file in sorted(enumerate(files), key=lambda each: each[1].fault is None):
        begin(file.shown)
        try:
            scans.append(scan_file(file))
        except ImportRefusedError as error:
            after = [each for each in files[at + 1 :] if each.fault is None]
            error.hint = _hint_with_alternatives(error.hint, files[:at], after)
            raise
    if not all(file.name for file in files):
        # Sort again with the scan results, because files without transactions may have begun in the
        # same second.
        scans.sort(
            key=lambda it: (
                _file_age_sort_key(it.head),
                bool(it.gtids),
                not it.following,
                it.following,
            )
        )
    _assign_server_names(scans)
    files = [scan.file for scan in scans]
    names: dict[str, Scan] = {}
    for scan in scans:
        if (other := names.setdefault(scan.row.name, scan)) is not scan:
            raise ImportRefusedError(
                f"{other.file.shown} and {scan.file.shown} are different files named "
                f"{scan.row.name}: they come from two servers, or the binary log was reset",
                hint=_SEPARATE_SERVERS_HINT,
            )
    for at in range(len(scans) - 1, 0, -1):
        if broken := _find_gap_between(scans[at - 1], scans[at], selection):
            broken.hint = _hint_with_alternatives(broken.hint, files[:at], files[at:])
            raise broken
    last = scans[-1]
    if (
        last.rest or (last.file.is_truncated and not last.has_end)
    ) and not selection.accepts_cut_off:
        raise _truncated_file_error(last)
    for scan in scans:
        scan.row.closed = scan.has_end or scan is not scans[-1]
    return scans


def _hint_with_alternatives(
    mend: str, before: Sequence[FoundFile], after: Sequence[FoundFile]
) -> str:
    ways = [mend]
    if after:
        ways.append(
            f"--first-file {quote_shell_word(after[0].shown)} imports only the part that comes "
            "after the gap or damaged file"
        )
    if before:
        ways.append(
            f"--last-file {quote_shell_word(before[-1].shown)} imports only the part that comes "
            "before the gap or damaged file"
        )
    return "; ".join(ways)


def _assign_server_names(scans: Sequence[Scan]) -> None:
    """Work out the name that each file had on the server.

    Backup tools rename files, so the names in ROTATE events take precedence over the names on disk.
    """
    names = [numbered(scan.following, -1) for scan in scans]
    bases = sorted({binlog_base_name(name) for name in names if name}, key=len, reverse=True)
    for at, scan in enumerate(scans):
        stored = scan.file.name
        base = next((each for each in bases if binlog_base_name(stored).endswith(each)), "")
        if base and not names[at]:
            names[at] = stored[len(binlog_base_name(stored)) - len(base) :]
        elif not names[at] and at and scans[at - 1].following:
            expected = scans[at - 1].following
            is_other = (
                stored and binlog_file_number(stored) != binlog_file_number(names[at - 1]) + 1
            )
            names[at] = stored if is_other else expected
        elif not names[at]:
            names[at] = stored or (numbered(names[at - 1], 1) if at else "")
    for at in range(len(scans) - 2, -1, -1):
        names[at] = names[at] or numbered(names[at + 1], -1)
    for scan, name in zip(scans, names, strict=True):
        if not (_BINLOG_NAME_PATTERN.fullmatch(name) and name.isprintable()):
            raise ImportRefusedError(
                f"cannot determine the name that the binlog file {scan.file.shown} had on the "
                "server",
                hint="rename the file to its name on the server, such as binlog.000001",
            )
        scan.row.name = scan.row.served_name = name


def differences(executed: GtidSet, head: FileHead) -> tuple[GtidSet, GtidSet]:
    """Compare a binlog file's PREVIOUS_GTIDS or GTID_LIST with `executed`, the GTID set at the end
    of the preceding files.

    Return the GTIDs that only the file lists, and the GTIDs that only `executed` has. Both sets are
    empty if the file directly continues the preceding files.
    """
    if head.position is not None:
        # MariaDB lists only the last sequence number of each server, and omits deleted domains.
        ends, executed = last_sequence_by_server(executed), GtidSet()
        for key, end in ends.items():
            if split_domain_server_key(key)[0] in head.position.last:
                executed.add(key, "", 1, end)
    return head.listed.subtract(executed), executed.subtract(head.listed)


def _find_gap_between(before: Scan, after: Scan, selection: Selection) -> ImportRefusedError | None:
    both = f"{before.file.shown} and {after.file.shown}"
    missing, unknown = differences(before.head.listed.union(before.gtids), after.head)
    flavors = {server_flavor_of(each.head.description.server_version) for each in (before, after)}
    if unknown or len(flavors) > 1:
        return ImportRefusedError(
            f"{both} come from two servers, or the binary log was reset between them"
            + (
                f": the second file's list of previous GTIDs lacks {_abbreviate_gtids(unknown)}"
                if unknown
                else ""
            ),
            hint=_SEPARATE_SERVERS_HINT,
        )
    lost = f", with the transactions {_abbreviate_gtids(missing)}" if missing else ""
    is_proven = not before.has_anonymous and bool(after.head.listed)
    is_restart = bool(after.head.description.created)
    expected = numbered(before.row.name, 1)
    is_renamed = binlog_base_name(expected) != binlog_base_name(after.row.name)
    if after.row.name != expected and not (is_renamed and is_proven and not before.following):
        last = numbered(after.row.name, -1)
        what = f"{expected} is" if is_renamed or last == expected else f"{expected} to {last} are"
        return ImportRefusedError(
            f"there is a gap between {both}: {what} missing{lost}",
            hint="add the missing binlog files to the directory",
        )
    if not before.has_end and (missing or not (is_proven or is_restart)):
        return ImportRefusedError(
            f"there is a gap between {both}: the first is cut off at position "
            f"{before.bytes_read}, and its end is missing{lost}",
            hint=REPLACE_FILE_HINT,
        )
    if missing:
        return ImportRefusedError(
            f"there is a gap between {both}: no file has the transactions "
            f"{_abbreviate_gtids(missing)}",
            hint="the files come from two servers, or gtid_purged was set",
        )
    if before.rest and not (is_proven or selection.accepts_cut_off):
        return _truncated_file_error(before)
    return None if is_proven or selection.accepts_time_jump else _find_time_jump(before, after)


def _find_time_jump(before: Scan, after: Scan) -> ImportRefusedError | None:
    """Return an error if the timestamps of two consecutive files do not fit together, and otherwise
    None.

    Without GTIDs, only the timestamps can distinguish two histories that have the same file names.
    """
    began = after.head.header.timestamp
    if (early := before.head.header.timestamp - began) > 0:
        when = f"{early} s before {before.file.shown}"
    elif before.following and (late := began - before.row.last_time) > ROTATION_SECONDS_MAX:
        when = f"{late} s after the end of {before.file.shown}"
    else:
        return None
    return ImportRefusedError(
        f"{after.file.shown} began {when}: they may come from two servers, or the binary log was "
        "reset",
        hint="add --accept-time-jump if both files belong to the same binary log",
    )


def _truncated_file_error(scan: Scan) -> ImportRefusedError:
    why = f"the {scan.rest} bytes after position {scan.size} are not a whole transaction"
    if not scan.rest:
        why = f"its compressed data ends early, at position {scan.size}"
    return ImportRefusedError(
        f"{scan.file.shown} is cut off: {why}",
        hint="copy it again, or add --accept-cut-off to import it up to there",
    )


def _abbreviate_gtids(gtids: GtidSet) -> str:
    text = str(gtids)
    return (
        text if len(text) <= SHOWN_GTID_CHARACTERS_MAX else f"{text[:SHOWN_GTID_CHARACTERS_MAX]}..."
    )


def describe_import_caveats(scans: Sequence[Scan], indexed: Collection[str]) -> Iterator[str]:
    """Yield notes for the operator about an accepted sequence, such as files that were not closed
    or have no checksums.
    """
    for scan, following in pairwise(scans):
        if not scan.has_end:
            proof = f"the GTIDs of {following.file.shown} show that nothing is missing"
            if scan.has_anonymous or not following.head.listed:
                proof = "without GTIDs nothing shows whether this copy is complete"
            yield (
                f"binlog file {scan.file.shown} was not closed by its server, as after a crash; "
                f"{proof}"
            )
    for scan in scans:
        if scan.rest:
            yield (
                f"{scan.file.shown} is cut off: left out the {scan.rest} bytes of an incomplete "
                f"transaction after position {scan.size}"
            )
    last = scans[-1]
    if not last.has_end:
        yield (
            f"{last.file.shown} was still open, or is cut off: the server may have more after "
            f"position {last.size}"
        )
    if (later := numbered(last.row.name, 1)) in indexed:
        yield (
            f"the server's .index file also lists the later binlog file {later}, which is not "
            "imported"
        )
    if unchecked := [scan for scan in scans if not scan.row.start.checksum_algorithm]:
        more = and_more_suffix(len(unchecked) - 1)
        yield f"no checksums in {unchecked[0].file.shown}{more}: only the structure was checked"
