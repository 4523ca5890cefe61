"""Parses, formats, encodes and compares GTID sets, including the tagged GTIDs of MySQL 8.3.

The text form follows the MySQL manual ("GTID Format and Storage"), on one line. The binary form is that of
PREVIOUS_GTIDS and COM_BINLOG_DUMP_GTID, with MySQL's newer encoding if the set has tags.

A set can also hold MariaDB GTIDs. These are written as `domain-server-sequence`, meaning all sequence numbers from 1 up
to that number, or like `0-1-7..9:12..15` if numbers are missing.
"""

# ruff: noqa: SLF001 - a set looks into other sets of its own kind

import re
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterator, Sequence
from struct import Struct
from typing import Final, TypeAlias
from uuid import UUID

import numpy as np
import numpy.typing as npt

from kingbus.base.errors import KingbusError
from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.binlog.mariadb_gtid import (
    MARIADB,
    MYSQL,
    MariadbGtidPosition,
    MariadbSkippedGtids,
    is_mariadb_domain_server_key,
    make_domain_server_key,
    parse_gtid,
    split_domain_server_key,
)

GTID_NUMBER_MAX: Final = (1 << 63) - 2
"""The highest transaction number in MySQL, for which 2^63 - 1 itself is not valid."""

GTID_TAG_LENGTH_MAX: Final = 32
_GTID_TEXT_CHARS_MAX: Final = 500

_TAG_PATTERN = re.compile(r"[a-z_][a-z0-9_]{0,31}")
_UUID_PATTERN = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}|[0-9a-f]{32}")
_INTERVAL_PATTERN = re.compile(r"(\d{1,19})(?:\s*-\s*(\d{1,19}))?")
_NUMPY_PARSE_CHARS_MIN: Final = 2000
"""If the text for one uuid in a GTID set has at least this many characters, it is parsed with numpy."""
_COLON, _DASH, _NOUGHT = map(np.uint8, b":-0")
_MARIADB_RANGES_PATTERN = re.compile(r"(\d{1,10})-(\d{1,10})-(\d{1,19}\.\.\d{1,19}(?::\d{1,19}\.\.\d{1,19})*)")
_MARIADB_PREFIX_PATTERN = re.compile(r"\d{1,10}-\d{1,10}-\d")
_UINT64_STRUCT = Struct("<Q")
_INTERVAL_STRUCT = Struct("<QQ")
_ONE_INTERVAL_SET_STRUCT = Struct("<QQQ")
_TAGGED_GTID_SET_FORMAT_CODE = 1


class MalformedGtidSetError(KingbusError):
    """A malformed GTID set, in text or binary."""


_BULK: Final = 64
"""Operations on GTID sets use numpy from this many intervals on. For fewer intervals a Python loop is faster, because
each numpy call has a fixed cost.
"""

_Uint64Array = npt.NDArray[np.uint64]


class _GtidNumberIntervals:
    """The transaction numbers of one server uuid in a GTID set, as sorted half-open intervals that neither overlap nor
    touch.

    Starts and ends are kept in two arrays of 64-bit integers, so that large sets need no Python object per interval,
    and `bisect` needs no key function.
    """

    __slots__ = ("_text", "_texts", "ends", "starts")

    def __init__(self, starts: array[int], ends: array[int]) -> None:
        self.starts = starts
        self.ends = ends
        # This caches the text form (like `1-5:7:`) of the leading GTID intervals, so that a large set is not formatted
        # again after each transaction.
        self._text = ""
        # This is the number of leading GTID intervals whose formatted text is cached in `_text`. Later intervals may
        # still change.
        self._texts = 0

    @classmethod
    def of(cls, start: int, end: int) -> _GtidNumberIntervals:
        """Create a set with the single interval [start, end)."""
        return cls(array("Q", (start,)), array("Q", (end,)))

    @classmethod
    def from_numpy(cls, starts: _Uint64Array, ends: _Uint64Array) -> _GtidNumberIntervals:
        """Create a set from arrays of intervals that are already in order."""
        return cls(array("Q", starts.tobytes()), array("Q", ends.tobytes()))

    @classmethod
    def decode(cls, view: memoryview, at: int, count: int) -> _GtidNumberIntervals | None:
        """Decode `count` GTID intervals (at least one) from MySQL's binary format, at offset `at`.
        Return None if the intervals are unsorted, overlapping or out of range.
        """
        pairs = np.frombuffer(view, "<u8", count * 2, at).reshape(count, 2)
        starts, ends = pairs[:, 0], pairs[:, 1]
        in_order = (starts < ends).all() and (ends[:-1] < starts[1:]).all()
        if not in_order or starts[0] == 0 or ends[-1] > GTID_NUMBER_MAX + 1:
            return None
        return cls.from_numpy(starts.astype(np.uint64), ends.astype(np.uint64))

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, _GtidNumberIntervals):
            return NotImplemented
        return self.starts == other.starts and self.ends == other.ends

    __hash__ = None  # type: ignore[assignment]  # mutable

    def __len__(self) -> int:
        return len(self.starts)

    def copy(self) -> _GtidNumberIntervals:
        return _GtidNumberIntervals(self.starts[:], self.ends[:])

    def _as_numpy_views(self) -> tuple[_Uint64Array, _Uint64Array]:
        """Return numpy views of the interval starts and ends, without copying. Drop the views before adding an
        interval, because an `array` cannot be resized while a view of it exists.
        """
        return np.frombuffer(self.starts, np.uint64), np.frombuffer(self.ends, np.uint64)

    def count(self) -> int:
        return sum(self.ends) - sum(self.starts)

    def add(self, start: int, end: int) -> None:
        """Add the transaction numbers from `start` up to, but not including, `end`. Appending after the highest number
        takes O(1); inserting elsewhere needs a binary search and moves the later intervals.
        """
        starts, ends = self.starts, self.ends
        if not starts or start > ends[-1]:
            starts.append(start)
            ends.append(end)
            return
        if start == ends[-1]:
            ends[-1] = end
            self._invalidate_text_cache(len(ends) - 1)
            return
        # Find the first interval that touches or follows the new interval.
        low = bisect_left(ends, start)
        # Find the first interval that lies wholly after the new interval.
        high = bisect_right(starts, end, low)
        if low < high:
            start = min(start, starts[low])
            end = max(end, ends[high - 1])
        self._invalidate_text_cache(low)
        if high - low == 1:
            starts[low], ends[low] = start, end
        else:
            starts[low:high] = array("Q", (start,))
            ends[low:high] = array("Q", (end,))

    def has(self, start: int, end: int) -> bool:
        at = bisect_right(self.starts, start) - 1
        return at >= 0 and self.ends[at] >= end

    def overlaps_interval(self, start: int, end: int) -> bool:
        """Return whether the set contains any number of [start, end)."""
        at = bisect_right(self.ends, start)
        return at < len(self.starts) and self.starts[at] < end

    def contains(self, other: _GtidNumberIntervals) -> bool:
        count = len(other.starts)
        if count == 1:  # Take a shortcut for a single interval, which is the usual case.
            return self.has(other.starts[0], other.ends[0])
        if count < _BULK or count * 16 < len(self.starts):
            return all(map(self.has, other.starts, other.ends, strict=False))
        starts, ends = self._as_numpy_views()
        first, last = other._as_numpy_views()
        at = np.searchsorted(starts, first, side="right")
        return bool(at.all() and (ends[at - 1] >= last).all())

    def union(self, other: _GtidNumberIntervals) -> _GtidNumberIntervals:
        if not self.starts or not other.starts:
            return (self if self.starts else other).copy()
        return self.union_of_all((self, other))

    @classmethod
    def union_of_all(cls, parts: Sequence[_GtidNumberIntervals]) -> _GtidNumberIntervals:
        """Return the union of several sets, none of which may be empty."""
        starts = np.concatenate([part._as_numpy_views()[0] for part in parts])
        ends = np.concatenate([part._as_numpy_views()[1] for part in parts])
        # A stable sort is fast here, because it merges the already sorted inputs.
        order = np.argsort(starts, kind="stable")
        starts, reach = starts[order], np.maximum.accumulate(ends[order])
        begins = np.append(True, starts[1:] > reach[:-1])
        stops = np.append(begins[1:], True)
        return cls.from_numpy(starts[begins], reach[stops])

    def subtract(self, other: _GtidNumberIntervals) -> _GtidNumberIntervals:
        if not other.starts:
            return self.copy()
        # Return early if `other` contains all of these GTID intervals, so that the difference is empty. This check is
        # cheap, and is usually true when GTID sets are compared.
        if other.contains(self):
            return _GtidNumberIntervals(array("Q"), array("Q"))
        # Subtract `other` by intersecting this set with the complement of `other`, that is, with the numbers before,
        # between and after its intervals.
        starts, ends = other._as_numpy_views()
        holes = np.append(_UINT64_ZERO, ends), np.append(starts, _GTID_NUMBER_LIMIT)
        return self._intersect_arrays(*holes)

    def intersect(self, other: _GtidNumberIntervals) -> _GtidNumberIntervals:
        return self._intersect_arrays(*other._as_numpy_views())

    def _intersect_arrays(self, starts: _Uint64Array, ends: _Uint64Array) -> _GtidNumberIntervals:
        """Return the intersection of this set with the intervals given by `starts` and `ends`, which must be sorted and
        must not touch.

        Each resulting interval starts at a start of one input that lies inside the other input, and ends at such an
        end. No two resulting intervals touch, so the sorted starts and ends pair up.
        """
        mine, my_ends = self._as_numpy_views()
        begins = _merge_sorted_arrays(
            mine[_are_in_intervals(mine, starts, ends)], starts[_are_in_intervals(starts, mine, my_ends)]
        )
        stops = _merge_sorted_arrays(
            my_ends[_are_in_intervals(my_ends - _UINT64_ONE, starts, ends)],
            ends[_are_in_intervals(ends - _UINT64_ONE, mine, my_ends)],
        )
        return self.from_numpy(begins, stops)

    def overlaps(self, other: _GtidNumberIntervals) -> bool:
        few, many = (self, other) if len(self.starts) < len(other.starts) else (other, self)
        count = len(few.starts)
        if count == 1:
            return many.overlaps_interval(few.starts[0], few.ends[0])
        if count < _BULK or count * 16 < len(many.starts):
            return any(map(many.overlaps_interval, few.starts, few.ends, strict=False))
        starts, ends = many._as_numpy_views()
        first, last = few._as_numpy_views()
        at = np.searchsorted(ends, first, side="right")
        is_there = at < len(starts)
        return bool((starts[at[is_there]] < last[is_there]).any())

    def encode(self) -> bytes:
        # Take a shortcut for a single interval, which is what most uuids have.
        if len(self.starts) == 1:
            return _ONE_INTERVAL_SET_STRUCT.pack(1, self.starts[0], self.ends[0])
        flat = np.empty((len(self.starts), 2), dtype="<u8")
        flat[:, 0], flat[:, 1] = self._as_numpy_views()
        return _UINT64_STRUCT.pack(len(self.starts)) + flat.tobytes()

    def text(self) -> str:
        """Format the intervals like `1-5:7`. The text of the unchanged intervals is cached."""
        last = len(self.starts) - 1
        if last - self._texts >= _BULK:
            self._text += _format_many_intervals(*(each[self._texts : last] for each in self._as_numpy_views()))
            self._texts = last
        elif self._texts < last:
            more = map(_format_interval, self.starts[self._texts : last], self.ends[self._texts : last], strict=False)
            self._text += "".join(f"{each}:" for each in more)
            self._texts = last
        return self._text + _format_interval(self.starts[last], self.ends[last])

    def _invalidate_text_cache(self, first: int) -> None:
        """Discard the cached text form of the GTID intervals if the text includes the interval at index `first`, which
        is about to change.
        """
        if first < self._texts:
            self._text, self._texts = "", 0


def _format_interval(start: int, end: int) -> str:
    return str(start) if end == start + 1 else f"{start}-{end - 1}"


def _format_many_intervals(starts: _Uint64Array, ends: _Uint64Array) -> str:
    """Format many GTID intervals at once as text like `1-5:7:`, with a colon after each interval.

    Calling `str` on one list of numbers takes half the time of formatting each number. The last number of an interval
    is negated, so that its minus sign supplies the hyphen.
    """
    numbers = np.empty((len(starts), 2), dtype=np.int64)
    numbers[:, 0], numbers[:, 1] = starts, ends
    numbers[:, 1] = 1 - numbers[:, 1]
    is_written = np.ones_like(numbers, dtype=np.bool_)
    is_written[:, 1] = numbers[:, 0] != -numbers[:, 1]
    text = str(numbers[is_written].tolist())
    return text[1:-1].replace(", -", "-").replace(", ", ":") + ":"


_UINT64_ZERO: Final = np.uint64(0)
_UINT64_ONE: Final = np.uint64(1)
_GTID_NUMBER_LIMIT: Final = np.uint64(1 << 63)


def _merge_sorted_arrays(one: _Uint64Array, two: _Uint64Array) -> _Uint64Array:
    """Merge two sorted arrays without duplicates."""
    both = np.concatenate((one, two))
    both.sort(kind="stable")  # A stable sort is fast here, because it merges the two sorted inputs.
    single: _Uint64Array = both[np.append(True, both[1:] != both[:-1])[: len(both)]]
    return single


def _are_in_intervals(numbers: _Uint64Array, starts: _Uint64Array, ends: _Uint64Array) -> npt.NDArray[np.bool_]:
    """Return for each number whether it is in any of the intervals."""
    at = np.searchsorted(starts, numbers, side="right")
    found: npt.NDArray[np.bool_] = at > 0
    found[found] = ends[at[found] - 1] > numbers[found]
    return found


class GtidSet:
    """A mutable set of GTIDs: intervals of numbers per (server uuid, tag)."""

    __slots__ = ("_groups",)

    def __init__(self) -> None:
        self._groups: dict[tuple[bytes, str], _GtidNumberIntervals] = {}

    @classmethod
    def parse(cls, text: str) -> GtidSet:
        """Parse MySQL's text form, `uuid:1-5:7:tag:3,uuid:…`, ignoring white space.

        Raises MalformedGtidSetError, which names the wrong part.
        """
        result = cls()
        for part in text.split(","):
            if group := part.strip().lower():
                result._parse_server_gtids(group)
        return result

    def _parse_server_gtids(self, group: str) -> None:
        if _MARIADB_PREFIX_PATTERN.match(group) and _UUID_PATTERN.match(group) is None:
            self._parse_mariadb_gtids(group)
            return
        if len(group) >= _NUMPY_PARSE_CHARS_MIN and self._parse_server_gtids_with_numpy(group):
            return
        uuid_text, *fields = (field.strip() for field in group.split(":"))
        if _UUID_PATTERN.fullmatch(uuid_text) is None:
            raise MalformedGtidSetError(f"{uuid_text[:60]!r} in a GTID set is not a server uuid")
        if not fields:
            raise MalformedGtidSetError(f"no transaction numbers after {uuid_text!r} in a GTID set")
        uuid, tag, tag_is_open = UUID(uuid_text).bytes, "", False
        for field in fields:
            numbers = _INTERVAL_PATTERN.fullmatch(field)
            if numbers is not None:
                first = int(numbers[1])
                last = first if numbers[2] is None else int(numbers[2])
                if not 0 < first <= last <= GTID_NUMBER_MAX:
                    raise MalformedGtidSetError(f"{field!r} in a GTID set is not an interval")
                self.add(uuid, tag, first, last)
                tag_is_open = False
            elif _TAG_PATTERN.fullmatch(field) and not tag_is_open:
                tag, tag_is_open = field, True
            else:
                raise MalformedGtidSetError(f"{field[:60]!r} in a GTID set is neither an interval nor a tag")
        if tag_is_open:
            raise MalformedGtidSetError(f"no transaction numbers after tag {tag!r} in a GTID set")

    def _parse_server_gtids_with_numpy(self, group: str) -> bool:
        """Parse one server's part of a GTID set (`uuid:1-5:7:...`) with numpy, which is faster for a long text, and add
        it to this set.

        This works if the text has no tags and its intervals are in order, as servers write them. Return False for any
        other text; the caller then parses it field by field and reports errors.
        """
        uuid_text, _, text = group.partition(":")
        if _UUID_PATTERN.fullmatch(uuid_text) is None or not text.isascii():
            return False
        letters = np.frombuffer(text.encode("ascii"), np.uint8)
        signs = np.flatnonzero((letters == _COLON) | (letters == _DASH))
        # Compute the number of digits in each number.
        digits = np.diff(signs, prepend=-1, append=len(letters)) - 1
        if np.count_nonzero(letters - _NOUGHT <= 9) != digits.sum():
            return False
        # Mark the separators that are dashes, which join the two ends of one interval.
        spans = letters[signs] == _DASH
        if digits.min() < 1 or digits.max() > 19 or (spans[1:] & spans[:-1]).any():
            return False
        numbers = np.fromstring(text.replace("-", ":"), dtype=np.uint64, sep=":")
        firsts = numbers[np.append(True, ~spans)]
        lasts = numbers[np.append(~spans, True)]
        rises = (firsts <= lasts).all() and (lasts[:-1] < firsts[1:]).all()
        if not rises or firsts[0] == 0 or lasts[-1] > GTID_NUMBER_MAX:
            return False
        ends = lasts + _UINT64_ONE
        begins = np.append(True, firsts[1:] > ends[:-1])  # Merge intervals that touch each other.
        stops = np.append(begins[1:], True)
        read = _GtidNumberIntervals.from_numpy(firsts[begins], ends[stops])
        key = UUID(uuid_text).bytes, ""
        known = self._groups.get(key)
        self._groups[key] = read if known is None else known.union(read)
        return True

    def _parse_mariadb_gtids(self, group: str) -> None:
        gtid, parts = parse_gtid(group), _MARIADB_RANGES_PATTERN.fullmatch(group)
        if gtid is not None:
            domain, server, sequence = gtid
            self.add(make_domain_server_key(domain, server), "", 1, sequence)
            return
        if parts is None:
            raise MalformedGtidSetError(f"{group[:60]!r} in a GTID set is not a MariaDB GTID")
        domain, server = int(parts[1]), int(parts[2])
        for field in parts[3].split(":"):
            first, last = (int(number) for number in field.split(".."))
            in_order = 0 < first <= last <= GTID_NUMBER_MAX
            if not in_order or max(domain, server) > 0xFFFF_FFFF:
                raise MalformedGtidSetError(f"{group[:60]!r} in a GTID set is not an interval")
            self.add(make_domain_server_key(domain, server), "", first, last)

    def __str__(self) -> str:
        parts: list[str] = []
        last_uuid = b""
        for uuid, tag in sorted(self._groups):
            if is_mariadb_domain_server_key(uuid):
                parts += [",", _format_mariadb_gtids(uuid, self._groups[uuid, tag])]
                continue
            numbers = self._groups[uuid, tag].text()
            if uuid != last_uuid:
                parts.append("," if parts else "")
                parts.append(str(UUID(bytes=uuid)))
                last_uuid = uuid
            parts.append(f":{tag}:{numbers}" if tag else f":{numbers}")
        return "".join(parts).removeprefix(",")

    def __repr__(self) -> str:
        return f"GtidSet({self})"

    @property
    def interval_count(self) -> int:
        """The total number of intervals in this GTID set; `uuid:1-5:7` has two. Memory use and the cost of most set
        operations grow with this number.
        """
        return sum(map(len, self._groups.values()))

    @classmethod
    def decode(cls, data: bytes | bytearray | memoryview) -> GtidSet:
        """Decode a GTID set from MySQL's binary format, with or without tags. Raises MalformedGtidSetError if `data` is
        invalid or has bytes after the set.
        """
        view = memoryview(data)
        if len(view) < 8:
            raise MalformedGtidSetError(f"an encoded GTID set of {len(view)} bytes is too short")
        (head,) = _UINT64_STRUCT.unpack_from(view, 0)
        tagged = head >> 56 == _TAGGED_GTID_SET_FORMAT_CODE
        if tagged and head & 0xFF != _TAGGED_GTID_SET_FORMAT_CODE:
            raise MalformedGtidSetError("an encoded GTID set has an unknown format")
        groups = (head >> 8) & 0xFFFF_FFFF_FFFF if tagged else head
        found: dict[tuple[bytes, str], list[_GtidNumberIntervals]] = {}
        at = 8
        for _ in range(groups):
            if at + 24 + tagged > len(view):
                raise MalformedGtidSetError("an encoded GTID set is truncated")
            uuid, tag = bytes(view[at : at + 16]), ""
            at += 16
            if tagged:
                tag, at = _decode_tag(view, at)
            intervals, at = _decode_intervals(view, at)
            if intervals is not None:
                found.setdefault((uuid, tag), []).append(intervals)
        if at != len(view):
            raise MalformedGtidSetError(f"{len(view) - at} bytes after an encoded GTID set")
        result = cls()
        # Merge the intervals of any uuid that appears more than once in the encoded GTID set. MySQL servers never
        # repeat a uuid, but other clients might.
        result._groups = {
            key: parts[0] if len(parts) == 1 else _GtidNumberIntervals.union_of_all(parts)
            for key, parts in found.items()
        }
        return result

    def encode(self) -> bytes:
        """Encode the set in MySQL's binary format, using the old format if the set has no tags."""
        tagged = any(tag for _, tag in self._groups)
        head = len(self._groups)
        if tagged:
            head = _TAGGED_GTID_SET_FORMAT_CODE << 56 | head << 8 | _TAGGED_GTID_SET_FORMAT_CODE
        parts = [_UINT64_STRUCT.pack(head)]
        for uuid, tag in sorted(self._groups):
            parts.append(uuid)
            if tagged:
                # The tag's length is a variable-length integer. One byte is enough, because a tag has at most 32
                # characters.
                parts.append(bytes((len(tag) << 1,)) + tag.encode("ascii"))
            parts.append(self._groups[uuid, tag].encode())
        return b"".join(parts)

    def add(self, uuid: bytes, tag: str, first: int, last: int) -> None:
        """Add the GTIDs `uuid:tag:first-last` to the set; both ends are inclusive. This takes constant time if `first`
        is above all existing numbers of that uuid and tag.
        """
        assert len(uuid) == 16
        assert 0 < first <= last <= GTID_NUMBER_MAX
        intervals = self._groups.get((uuid, tag))
        if intervals is None:
            self._groups[uuid, tag] = _GtidNumberIntervals.of(first, last + 1)
        else:
            intervals.add(first, last + 1)

    def add_range_if_consecutive(self, uuid: bytes, tag: str, first: int, last: int) -> bool:
        """Add the numbers only if `first` directly follows the highest number of this uuid and tag.

        Return whether they were added.
        """
        intervals = self._groups.get((uuid, tag))
        if intervals is None or intervals.ends[-1] != first:
            return False
        assert first <= last <= GTID_NUMBER_MAX
        # Extend the last GTID interval in place. The cached text form of the intervals need not be cleared, because the
        # cache never includes the last interval.
        intervals.ends[-1] = last + 1
        return True

    def update(self, other: GtidSet) -> None:
        """Add all GTIDs of `other` to this set."""
        for key, theirs in other._groups.items():
            mine = self._groups.get(key)
            if mine is None:
                self._groups[key] = theirs.copy()
            elif len(theirs.starts) < _BULK or len(theirs.starts) * 16 < len(mine.starts):
                for start, end in zip(theirs.starts, theirs.ends, strict=True):
                    mine.add(start, end)
            else:
                self._groups[key] = mine.union(theirs)

    def copy(self) -> GtidSet:
        result = GtidSet()
        result._groups = {key: intervals.copy() for key, intervals in self._groups.items()}
        return result

    def union(self, other: GtidSet) -> GtidSet:
        result = self.copy()
        result.update(other)
        return result

    def subtract(self, other: GtidSet) -> GtidSet:
        """Return a new set with the GTIDs of this set that are not in `other`."""
        result = GtidSet()
        for key, mine in self._groups.items():
            theirs = other._groups.get(key)
            left = mine.copy() if theirs is None else mine.subtract(theirs)
            if left.starts:
                result._groups[key] = left
        return result

    def intersect(self, other: GtidSet) -> GtidSet:
        result = GtidSet()
        for key, mine in self._groups.items():
            theirs = other._groups.get(key)
            if theirs is not None and (both := mine.intersect(theirs)).starts:
                result._groups[key] = both
        return result

    def filter_by_uuids(self, uuids: Collection[bytes]) -> GtidSet:
        """Return a new set with only the GTIDs of these server uuids, with any tags."""
        result = GtidSet()
        result._groups = {key: intervals.copy() for key, intervals in self._groups.items() if key[0] in uuids}
        return result

    def contains(self, other: GtidSet) -> bool:
        """Return whether `other` is a subset of this set."""
        for key, theirs in other._groups.items():
            mine = self._groups.get(key)
            if mine is None or not mine.contains(theirs):
                return False
        return True

    def contains_gtid(self, uuid: bytes, tag: str, number: int) -> bool:
        return self.contains_range(uuid, tag, number, number)

    def contains_range(self, uuid: bytes, tag: str, first: int, last: int) -> bool:
        """Return whether the set contains all numbers from `first` to `last`, inclusive."""
        intervals = self._groups.get((uuid, tag))
        return intervals is not None and intervals.has(first, last + 1)

    def overlaps(self, other: GtidSet) -> bool:
        """Return whether any GTID is in both sets. The running time depends on the smaller set.

        The alias `meets` lets callers treat a GTID set and a MariaDB GTID position alike.
        """
        few, many = (self, other) if len(self._groups) < len(other._groups) else (other, self)
        for key, theirs in few._groups.items():
            mine = many._groups.get(key)
            if mine is not None and mine.overlaps(theirs):
                return True
        return False

    meets = overlaps

    def overlaps_range(self, uuid: bytes, tag: str, first: int, last: int) -> bool:
        """Return whether the set contains any number from `first` to `last`, inclusive."""
        intervals = self._groups.get((uuid, tag))
        return intervals is not None and intervals.overlaps_interval(first, last + 1)

    def count(self) -> int:
        """Return the number of transactions in the set."""
        return sum(intervals.count() for intervals in self._groups.values())

    def uuids(self) -> set[bytes]:
        return {uuid for uuid, _ in self._groups}

    def runs(self) -> Iterator[tuple[bytes, str, int, int]]:
        """Yield each interval as (uuid, tag, first, last), with `last` inclusive, in MySQL's order."""
        for uuid, tag in sorted(self._groups):
            intervals = self._groups[uuid, tag]
            for start, end in zip(intervals.starts, intervals.ends, strict=True):
                yield uuid, tag, start, end - 1

    def __bool__(self) -> bool:
        return bool(self._groups)

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, GtidSet):
            return NotImplemented
        return self._groups == other._groups

    __hash__ = None  # type: ignore[assignment]  # mutable


ReplicaGtids: TypeAlias = GtidSet | MariadbGtidPosition
"""The transactions that a replica reports as already executed when it connects: a GTID set for MySQL, or the last GTID
of each replication domain for MariaDB.
"""

SkippedGtids: TypeAlias = ReplicaGtids | MariadbSkippedGtids
"""The transactions that are not sent to a replica: the transactions that the replica already has, and any after the end
that it requested, as with START SLAVE UNTIL.
"""


def is_valid_gtid_tag(text: str) -> bool:
    """Return whether `text` is a valid GTID tag."""
    return _TAG_PATTERN.fullmatch(text) is not None


def _decode_intervals(view: memoryview, at: int) -> tuple[_GtidNumberIntervals | None, int]:
    """Decode the intervals of one server uuid from a binary GTID set, starting at offset `at`.
    Return the intervals (None if there are none) and the offset of the next unread byte.
    """
    if at + 8 > len(view):
        raise MalformedGtidSetError("an encoded GTID set is truncated")
    count: int = _UINT64_STRUCT.unpack_from(view, at)[0]
    at += 8
    if count > (len(view) - at) // 16:
        raise MalformedGtidSetError("an encoded GTID set is truncated")
    if count == 0:
        return None, at
    # Decode a single interval, the usual case, without numpy, which would take twice as long.
    if count == 1:
        start, end = _INTERVAL_STRUCT.unpack_from(view, at)
        in_order = 0 < start < end <= GTID_NUMBER_MAX + 1
        intervals = _GtidNumberIntervals.of(start, end) if in_order else None
    else:
        intervals = _GtidNumberIntervals.decode(view, at, count)
    if intervals is None:
        raise MalformedGtidSetError("an encoded GTID set has intervals out of order")
    return intervals, at + count * 16


def _decode_tag(view: memoryview, at: int) -> tuple[str, int]:
    length = view[at] >> 1
    # Reject a GTID tag that is too long or truncated. If the lowest bit of the length byte is set, the length takes
    # several bytes, which no valid tag needs.
    if view[at] & 1 or length > GTID_TAG_LENGTH_MAX or at + 1 + length > len(view):
        raise MalformedGtidSetError("an encoded GTID set has a tag of invalid length")
    tag = bytes(view[at + 1 : at + 1 + length]).decode("ascii", "replace")
    if tag and not is_valid_gtid_tag(tag):
        raise MalformedGtidSetError(f"an encoded GTID set has the invalid tag {tag!r}")
    return tag, at + 1 + length


def _format_mariadb_gtids(key: bytes, intervals: _GtidNumberIntervals) -> str:
    domain, server = split_domain_server_key(key)
    if len(intervals) == 1 and intervals.starts[0] == 1:
        return f"{domain}-{server}-{intervals.ends[0] - 1}"
    pairs = zip(intervals.starts, intervals.ends, strict=True)
    numbers = ":".join(f"{start}..{end - 1}" for start, end in pairs)
    return f"{domain}-{server}-{numbers}"


def format_gtid(uuid: bytes, tag: str, number: int) -> str:
    """Format a GTID as `uuid:number`, `uuid:tag:number`, or MariaDB's `domain-server-number`."""
    if is_mariadb_domain_server_key(uuid):
        domain, server = split_domain_server_key(uuid)
        return f"{domain}-{server}-{number}"
    return f"{UUID(bytes=uuid)}:{tag}:{number}" if tag else f"{UUID(bytes=uuid)}:{number}"


def iter_gtid_strings(gtids: GtidSet) -> Iterator[str]:
    """Yield the GTIDs of a small set one by one."""
    for uuid, tag, first, last in gtids.runs():
        for number in range(first, last + 1):
            yield format_gtid(uuid, tag, number)


def abbreviate_gtid_set(gtids: GtidSet) -> str:
    """Abbreviate a set for a message."""
    return escape_and_truncate(str(gtids), _GTID_TEXT_CHARS_MAX)


def gtid_set_flavor(gtids: GtidSet) -> str:
    """Return the flavor of a GTID set, `mysql` or `mariadb`, or "" for an empty set."""
    if not gtids:
        return ""
    return MARIADB if any(map(is_mariadb_domain_server_key, gtids.uuids())) else MYSQL


def format_gtid_set(gtids: GtidSet) -> str:
    """Format a GTID set in the notation of its server flavor: UUIDs with intervals for MySQL, and the last GTID of each
    domain for MariaDB.
    """
    return str(MariadbGtidPosition.from_gtid_set(gtids)) if gtid_set_flavor(gtids) == MARIADB else str(gtids)
