"""Repairs damaged parts of a stopped node's log, with entries from a peer.

Nothing is trusted without proof. In the last segment, the only one with votes, a record is restored
only if the chain proves that it is, byte for byte, what was there: the header of the next record
contains its checksum. In a closed segment only the entries matter. It is written again, with all
entries that still verify here and the others from the peer, up to the length that the next segment
gives, and replaces the old one when it gets its name. The index at a segment's end follows from the
log and needs no peer. A packed segment keeps the blocks that verify, and the others are made again
of the peer's entries. Any other segment that may contain compressed or sealed entries gets none
from a peer. Anything that cannot be proven is refused, naming the place: then the member has to be
replaced. Must not know how to reach a peer.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import product
from pathlib import Path

from kingbus.crc import crc32
from kingbus.errors import REPLACE_MEMBER, KingbusError
from kingbus.raft.types import Entry, HardState
from kingbus.storage.at_rest import Keyring
from kingbus.storage.block import HeadBytes
from kingbus.storage.block_reader import read_block
from kingbus.storage.crash_scan import check_tail, find_last, find_log, synced_when_idle
from kingbus.storage.errors import CorruptRecordError, StorageError
from kingbus.storage.files import FileSystem, LocalFileSystem, write_all
from kingbus.storage.layout import LOCK_FILE
from kingbus.storage.packed_writer import PackedWriter
from kingbus.storage.record import (
    BODY_BYTES_MAX,
    CRC_BYTES,
    ENTRY_TYPES,
    HEADER,
    HEADER_BYTES,
    SYNCED_BYTES,
    RecordKind,
    SyncedMark,
    pack_hard_state,
    pack_header,
    pack_record,
)
from kingbus.storage.replay import Replay, read_idle_mark
from kingbus.storage.segment import (
    REPAIR_NAME,
    SEGMENT_HEADER_BYTES,
    SYNCED_NAME,
    Segment,
    SegmentHeader,
    SegmentIndex,
    is_complete,
    pack_footer,
    read_footer,
    read_header,
    sequence_of,
)

__all__ = ["CannotRepairError", "Fetch", "Repaired", "repair_log"]

FILLER_BYTES_MAX = 32 << 20
FETCH_ENTRIES = 256
COMMITS_TRIED_MAX = 1 << 12
"""The hard state is found by trying values. With more attempts, one could match by chance."""

_OF_OTHER_FORM = (
    "entries of this segment are compressed or sealed, and replacing them by a peer's is not"
    " supported yet"
)

Fetch = Callable[[int, int], Sequence[Entry]]
"""Returns entries lo to hi-1 of a peer, or fewer but at least one. Raises KingbusErrors."""


class CannotRepairError(CorruptRecordError):
    """The original data cannot be proven from what is left."""

    hint = f"check the disk; then {REPLACE_MEMBER}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Repaired:
    """One thing that was repaired; `entries` came from the peer."""

    path: Path
    what: str
    entries: int = 0


def repair_log(
    directory: Path,
    fetch: Fetch,
    *,
    files: FileSystem | None = None,
    keys: Keyring | None = None,
    head_bytes: HeadBytes = len,
) -> Iterator[Repaired]:
    """Repair what can be repaired, and report each repair once it is durable. Blocks.

    Each step may be interrupted, and everything may be repeated. Raises DirectoryInUseError,
    CannotRepairError, CorruptRecordError if the head of a segment is damaged or a segment is
    missing, and what `fetch` raises. New blocks of a packed segment are split by `head_bytes`;
    SealedLogError if they have to be sealed with a key that is not among `keys`.
    """
    files = files or LocalFileSystem()
    lock = files.lock(directory / LOCK_FILE)
    try:
        if REPAIR_NAME in files.names(directory):
            files.unlink(directory / REPAIR_NAME)
        # The last segment first: its records say where the log begins.
        yield from _repair_last(files, directory, fetch)
        found = find_log(files, directory)
        if found is None:
            raise StorageError(f"{directory} holds no log")
        repack = partial(_repack, files, fetch, keys if keys is not None else Keyring(), head_bytes)
        for segment, after in zip(found.segments, found.segments[1:], strict=False):
            yield from _repair_closed(files, segment, after.header, fetch, repack)
    except OSError as error:
        raise StorageError(f"cannot repair the log in {directory}: {error}") from error
    finally:
        files.unlock(lock)


# Closed segments


def _repair_closed(
    files: FileSystem,
    segment: Segment,
    after: SegmentHeader,
    fetch: Fetch,
    repack: Callable[[int, Segment, SegmentHeader, SegmentIndex], int],
) -> Iterator[Repaired]:
    fd = files.open(segment.path, write=True)
    try:
        replay = Replay(files, fd, segment.path, segment.header).run()
        footer = read_footer(files, fd)
        if is_complete(segment.header, replay.index, replay.end, after):
            if footer != (replay.index, replay.end):
                _write_footer(files, fd, replay.index, replay.end, replay.previous)
                yield Repaired(path=segment.path, what="the index at its end was written again")
            return
        index = footer[0] if footer and is_complete(segment.header, *footer, after) else None
        if segment.header.packed:
            entries = repack(fd, segment, after, index or replay.index)
        elif segment.header.transforms:
            raise CannotRepairError(
                segment.path, replay.end, f"{replay.fault or 'it is truncated'}; {_OF_OTHER_FORM}"
            )
        else:
            entries = _Rebuilt(files, fd, segment, after, index=index, fetch=fetch).write()
    finally:
        files.close(fd)
    yield Repaired(
        path=segment.path,
        what=f"written again, damaged at byte {replay.end}: {replay.fault or 'it is truncated'}",
        entries=entries,
    )


def _repack(
    files: FileSystem,
    fetch: Fetch,
    keys: Keyring,
    head_bytes: HeadBytes,
    old: int,
    segment: Segment,
    after: SegmentHeader,
    known: SegmentIndex,
) -> int:
    """Write a packed segment again, and return how many entries came from the peer.

    `known` is its index, or the beginning of that.
    """
    header, path = segment.header, segment.path.parent / REPAIR_NAME
    if header.key_id:
        keys.require(header.key_id, segment.path)
    fd = files.open(path, create=True)
    try:
        # The header does not say whether tails were compressed; sealed ones are read whole anyway.
        level = int(header.transforms)
        writer = PackedWriter(files, fd, header, keys=keys, level=level, head_bytes=head_bytes)
        at, taken = header.first_index, 0
        while at < after.first_index:
            stop = after.first_index
            if at <= known.last_index:
                run = known.locate(at)
                stop = min(stop, run.stop)
                with suppress(CorruptRecordError):
                    writer.copy(*read_block(files, old, segment.path, run)[:3])
                    at = stop
            for entry in _of_peer(fetch, segment, at, stop):
                if at <= known.last_index and entry.term != known.term(at):
                    raise _other_log(segment, entry.index, entry.term)
                writer.add([entry])
                taken += 1
            at = stop
        writer.finish()
        terms, last = [header.previous_term, *writer.index.terms], after.first_index - 1
        if terms != sorted(terms) or writer.index.term(last) != after.previous_term:
            raise _other_log(segment, last, writer.index.term(last))
    except (KingbusError, OSError):
        files.unlink(path)  # it may be what fills the disk
        raise
    finally:
        files.close(fd)
    files.rename(path, segment.path)
    files.sync_directory(path.parent)
    return taken


def _of_peer(fetch: Fetch, segment: Segment, lo: int, hi: int) -> Iterator[Entry]:
    while lo < hi:
        entries = fetch(lo, min(hi, lo + FETCH_ENTRIES))[: hi - lo]
        if not entries or any(each.index != at for at, each in enumerate(entries, lo)):
            what = f"the peer did not send entry {lo}"
            raise CannotRepairError(segment.path, segment.header.size, what)
        yield from entries
        lo += len(entries)


def _other_log(segment: Segment, index: int, term: int) -> CannotRepairError:
    what = f"entry {index} cannot be of term {term}: the peer has another log"
    return CannotRepairError(segment.path, segment.header.size, what)


def _write_footer(files: FileSystem, fd: int, index: SegmentIndex, end: int, previous: int) -> None:
    _write_durably(files, fd, pack_footer(index, end, previous), end, is_last=True)


def _write_durably(
    files: FileSystem, fd: int, data: bytes, at: int, *, is_last: bool = False
) -> None:
    """Write and sync, so that the next attempt does not trust what a failed sync left in memory."""
    before = files.pread(fd, len(data), at)
    end = write_all(files, fd, [data], at)
    if is_last:
        files.truncate(fd, end)
    try:
        files.fsync(fd)
    except OSError:
        write_all(files, fd, [before.ljust(len(data), b"\0")], at)
        raise


class _Rebuilt:
    """A closed segment that is being written: header, filler, entries, index."""

    def __init__(
        self,
        files: FileSystem,
        fd: int,
        segment: Segment,
        after: SegmentHeader,
        *,
        index: SegmentIndex | None,
        fetch: Fetch,
    ) -> None:
        self._files = files
        self._old = fd
        self._segment = segment
        self._after = after
        self._index = index
        self._fetch = fetch
        self._fetched: dict[int, Entry] = {}
        self._taken = 0

    def write(self) -> int:
        """Write it, and return how many entries came from the peer. Blocks."""
        files, segment, after = self._files, self._segment, self._after
        first, stop = segment.first_index, after.first_index
        places = _salvaged(files, self._old, segment, self._index)
        sizes = sum(self._size(index, places) for index in range(first, stop))
        room = after.previous_end - SEGMENT_HEADER_BYTES - sizes
        if room and room < HEADER_BYTES:
            raise self._refusal(f"its entries leave {room} bytes, too few for a record")
        path = segment.path.parent / REPAIR_NAME
        fd = files.open(path, create=True)
        try:
            end, index, previous = self._fill(fd, places, room)
            if end != after.previous_end:
                raise self._refusal(f"its entries end at {end}, not at {after.previous_end}")
            _write_footer(files, fd, index, end, previous)
        except (KingbusError, OSError):
            files.unlink(path)  # it may be what fills the disk
            raise
        finally:
            files.close(fd)
        files.rename(path, segment.path)
        files.sync_directory(path.parent)
        return self._taken

    def _refusal(self, what: str) -> CannotRepairError:
        return CannotRepairError(self._segment.path, SEGMENT_HEADER_BYTES, what)

    def _size(self, index: int, places: dict[int, tuple[int, int]]) -> int:
        if index in places:
            return HEADER_BYTES + places[index][1]
        return HEADER_BYTES + len(self._of_peer(index).data)

    def _of_peer(self, index: int) -> Entry:
        if index not in self._fetched:
            stop = min(self._after.first_index, index + FETCH_ENTRIES)
            self._fetched = {entry.index: entry for entry in self._fetch(index, stop)}
        try:
            return self._fetched[index]
        except KeyError:
            raise self._refusal(f"the peer did not send entry {index}") from None

    def _fill(
        self, fd: int, places: dict[int, tuple[int, int]], room: int
    ) -> tuple[int, SegmentIndex, int]:
        header, previous = self._segment.header.pack()
        at = write_all(self._files, fd, [header], 0)
        index = SegmentIndex(self._segment.first_index)
        first, term = self._segment.first_index, self._segment.header.previous_term
        while room:
            # An entry that the next one replaces, as after an election.
            size = room if room <= FILLER_BYTES_MAX else FILLER_BYTES_MAX // 2
            filler = Entry(term, first, data=bytes(size - HEADER_BYTES))
            index.add(first, term, at)
            at, previous = self._put(fd, filler, at, previous)
            room -= size
        for number in range(first, self._after.first_index):
            entry = self._entry(number, places)
            if entry.term < term or entry.term > self._after.previous_term:
                raise self._refusal(f"entry {number} of term {entry.term} cannot be at this place")
            term = entry.term
            index.add(number, term, at)
            at, previous = self._put(fd, entry, at, previous)
        if term != self._after.previous_term:
            raise self._refusal(
                f"its last entry is of term {term}, not {self._after.previous_term}:"
                " the peer has another log"
            )
        self._files.fsync(fd)
        return at, index, previous

    def _entry(self, index: int, places: dict[int, tuple[int, int]]) -> Entry:
        if index in places:
            offset, length = places[index]
            record = self._files.pread(self._old, HEADER_BYTES + length, offset)
            _, _, body_crc, _, _, entry_type, _, _, term = HEADER.unpack_from(record)
            return Entry(term, index, ENTRY_TYPES[entry_type], record[HEADER_BYTES:], body_crc)
        entry = self._of_peer(index)
        if self._index is not None and entry.term != self._index.term(index):
            raise self._refusal(
                f"entry {index} has term {entry.term} at the peer, but had term"
                f" {self._index.term(index)} here"
            )
        self._taken += 1
        return entry

    def _put(self, fd: int, entry: Entry, at: int, previous: int) -> tuple[int, int]:
        header, crc = _entry_header(entry, previous)
        return write_all(self._files, fd, [header, entry.data], at), crc


def _entry_header(entry: Entry, previous: int) -> tuple[bytes, int]:
    return pack_header(
        previous=previous,
        body_crc=crc32(entry.data),
        length=len(entry.data),
        kind=RecordKind.ENTRY,
        entry_type=entry.type,
        index=entry.index,
        term=entry.term,
    )


def _salvaged(
    files: FileSystem, fd: int, segment: Segment, index: SegmentIndex | None
) -> dict[int, tuple[int, int]]:
    """Offset and length of the entries that verify and have the right term.

    Without the segment's index it is unknown which of two entries with one number counts.
    """
    places: dict[int, tuple[int, int]] = {}
    if index is None:
        return places
    size = files.size(fd)
    for number, begin in enumerate(index.offsets):
        more = number + 1 < len(index.offsets)
        end = index.offsets[number + 1] if more else size
        at = begin
        while at + HEADER_BYTES <= end:
            header = files.pread(fd, HEADER_BYTES, at)
            if len(header) < HEADER_BYTES or crc32(header[CRC_BYTES:]) != HEADER.unpack(header)[0]:
                break  # reading can continue at the next point
            _, _, body_crc, length, kind, entry_type, _, found, term = HEADER.unpack(header)
            if length > BODY_BYTES_MAX or kind == RecordKind.INDEX:
                break
            if (
                kind == RecordKind.ENTRY
                and entry_type < len(ENTRY_TYPES)
                and segment.first_index <= found <= index.last_index
                and index.term(found) == term
            ):
                body = files.pread(fd, length, at + HEADER_BYTES)
                if len(body) == length and crc32(body) == body_crc:
                    places[found] = at, length
            at += HEADER_BYTES + length
    return places


# The last segment


def _repair_last(files: FileSystem, directory: Path, fetch: Fetch) -> Iterator[Repaired]:
    while True:
        found = find_last(files, directory)
        if found is None:
            raise StorageError(f"{directory} holds no log")
        segment, replay = found
        fd = files.open(segment.path, write=True)
        try:
            try:
                check_tail(files, fd, segment, replay)
                return
            except CorruptRecordError:
                idle = read_idle_mark(files, directory / SYNCED_NAME)
                if idle is not None and idle.position > segment.sequence:
                    raise  # there was a later segment, so this is not the last one
            last = _LastSegment(files, fd, segment, replay, fetch)
            what, record, taken = last.proven()
            _write_durably(files, fd, record, replay.end)
        finally:
            files.close(fd)
        yield Repaired(path=segment.path, what=f"{what} at byte {replay.end}", entries=taken)


class _LastSegment:
    """Finds the record that was after the last good one, and proves it."""

    def __init__(
        self, files: FileSystem, fd: int, segment: Segment, replay: Replay, fetch: Fetch
    ) -> None:
        self._files = files
        self._fd = fd
        self._segment = segment
        self._replay = replay
        self._fetch = fetch
        self._at = replay.end
        self._previous = replay.previous

    def proven(self) -> tuple[str, bytes, int]:
        """The record's kind and bytes, and how many entries came from the peer."""
        for candidates in (self._marks, self._hard_states, self._starts, self._entries):
            for what, record, crc, taken in candidates():
                if self._fits(record, crc):
                    return what, record, taken
        fault = self._replay.fault or "zeros where a record should be"
        transforms = self._segment.header.transforms
        why = _OF_OTHER_FORM if transforms else "the original data cannot be proven"
        raise CannotRepairError(self._segment.path, self._at, f"{fault}; {why}")

    def _fits(self, record: bytes, crc: int) -> bool:
        """Whether the next record names this one, or the log ends here according to a mark."""
        end = self._at + len(record)
        header = self._files.pread(self._fd, HEADER_BYTES, end)
        if len(header) == HEADER_BYTES:
            found_crc, previous, *_ = HEADER.unpack(header)
            if crc32(header[CRC_BYTES:]) == found_crc and previous == crc:
                return True
            if crc32(header[CRC_BYTES:]) == found_crc and found_crc:
                return False
        # An intact header here contains its own checksum and that of its body.
        own = self._files.pread(self._fd, HEADER_BYTES, self._at)
        if len(own) == HEADER_BYTES and own == record[:HEADER_BYTES]:
            return True
        return _ends_here(self._files, self._segment, end)

    def _marks(self) -> Iterator[tuple[str, bytes, int, int]]:
        idle = _ends_here(self._files, self._segment, self._at + SYNCED_BYTES)
        begin = self._segment.header.size
        ends = [self._at] if idle else _boundaries(self._files, self._fd, begin, self._at)
        for synced in ends:
            mark = SyncedMark(
                segment_id=self._segment.header.segment_id, position=self._at, synced=synced
            )
            record, crc = pack_record(RecordKind.SYNCED, mark.pack(), self._previous)
            yield "a mark", record, crc, 0

    def _hard_states(self) -> Iterator[tuple[str, bytes, int, int]]:
        known, index = self._replay.hard_state, self._replay.index
        terms = {known.term, max(known.term, index.last_term)}
        stop = min(index.last_index, known.commit + COMMITS_TRIED_MAX) + 1
        for term, vote, commit in product(terms, {known.vote, 0}, range(known.commit, stop)):
            body = pack_hard_state(HardState(term, vote, commit))
            record, crc = pack_record(RecordKind.HARD_STATE, body, self._previous)
            yield "a hard state", record, crc, 0

    def _starts(self) -> Iterator[tuple[str, bytes, int, int]]:
        """Candidates for the start of the log after a purge, from the oldest segment left."""
        known, (oldest, stop) = self._replay.log_start, self._oldest()
        last_term = self._replay.index.last_term
        tried = 0
        for index in range(max(oldest.first_index - 1, known.index), stop):
            terms = range(max(oldest.previous_term, known.term), last_term + 1)
            if index >= self._segment.first_index:
                terms = range(self._replay.index.term(index), self._replay.index.term(index) + 1)
            for term in terms:
                tried += 1
                if tried > COMMITS_TRIED_MAX:
                    return
                start = replace(known, index=index, term=term)
                record, crc = pack_record(RecordKind.LOG_START, start.pack(), self._previous)
                yield "the start of the log", record, crc, 0

    def _oldest(self) -> tuple[SegmentHeader, int]:
        """The header of the oldest segment, and the index before which its entries end."""
        files, directory = self._files, self._segment.path.parent
        names = [name for name in files.names(directory) if sequence_of(name) is not None]
        headers = []
        for name in names[:2]:
            fd = files.open(directory / name)
            try:
                headers.append(read_header(files, fd, directory / name))
            finally:
                files.close(fd)
        stop = headers[1].first_index - 1 if len(headers) > 1 else self._replay.index.last_index + 1
        return headers[0], stop

    def _entries(self) -> Iterator[tuple[str, bytes, int, int]]:
        if self._segment.header.transforms:
            return
        # The next entry or, after an election, one that replaced uncommitted entries. The peer does
        # not know those that were replaced.
        stop = self._replay.index.last_index + 2
        first = max(self._replay.hard_state.commit + 1, self._segment.first_index)
        first = min(max(first, stop - FETCH_ENTRIES), stop - 1)
        for number in range(stop - 1, first - 1, -1):
            for entry in self._fetch(number, number + 1):
                if entry.index == number:
                    header, crc = _entry_header(entry, self._previous)
                    yield f"entry {number}", header + entry.data, crc, 1


def _ends_here(files: FileSystem, segment: Segment, end: int) -> bool:
    idle = read_idle_mark(files, segment.path.parent / SYNCED_NAME)
    return synced_when_idle(segment, idle) == end


def _boundaries(files: FileSystem, fd: int, begin: int, end: int) -> list[int]:
    """The ends of the records from `begin` on, newest first: the offsets that a mark can name."""
    found = []
    at = begin
    while at <= end:
        found.append(at)
        header = files.pread(fd, HEADER_BYTES, at)
        if len(header) < HEADER_BYTES:
            break
        at += HEADER_BYTES + HEADER.unpack(header)[3]
    return found[::-1]
