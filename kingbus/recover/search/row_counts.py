"""Counts and hashes the rows in binlog row events without decoding their values.

A row's length is computed from the column types, the NULL bitmap and the length prefixes.

The sizes of many row images are computed at once with numpy. The total size of consecutive fixed-length columns depends
only on which are NULL, so it is looked up by the row's NULL bitmap, eight columns at a time.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, TypeAlias

import numpy as np
import numpy.typing as npt

from kingbus.mysql.binlog.arrays import Int64Array
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.table_map import DECOMPRESSED_BYTES_MAX, TableMap, decompress_mariadb_data, read_lenenc_int
from kingbus.mysql.rows.layout import (
    COMPRESSED_ROW_EVENT_TYPES,
    PARTIAL_JSON_OPTION_FLAG,
    PARTIAL_UPDATE_EVENT_TYPE,
    get_value_and_prefix_sizes,
    parse_row_event_header,
)

_JSON_TYPE_CODE: Final = 245

NUMPY_COUNT_EVENTS_MIN: Final = 8
"""The minimum number of row events for which counting their rows together with numpy is faster than counting each event
in Python.
"""

_SkipAndPrefixSizes = tuple[int, int]
"""One step in skipping over a row image: the number of fixed-size bytes to skip, and the size of the length prefix that
follows them, or 0 if none follows.
"""

_ByteArray = npt.NDArray[np.uint8]


@dataclass(slots=True, kw_only=True)
class _ParsedRowEvent:
    """A binlog row event with its header parsed. The rows begin at `rows_offset` in `event`, and `column_bitmaps` has
    the bitmap of included columns for the before and after image.
    """

    event: bytes
    rows_offset: int
    column_bitmaps: list[bytes]
    is_partial_json_update: bool


RowImageLayout: TypeAlias = tuple[tuple[_SkipAndPrefixSizes, ...], bytes]
"""The layout of a row image: the sizes of the table's columns, and the bitmap of the columns that the image contains.
Hashes of row images can be compared only if their layouts are equal.
"""
RawValuesByColumn: TypeAlias = dict[int, bytes | None]
"""The raw bytes of each value in a binlog row image, without length prefix, by column index. None stands for NULL."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RowImageHashes:
    """Hashes of the rows in one row event, used to tell whether a later event changes the same rows. The hashes are
    comparable only within one process.

    `first_image_hashes` has the hashes of the before images (for an insert, of the new rows). `hashes_after_change` has
    the hashes of the before images that a later event would have for these rows, or is None if those are unknown.
    """

    image_layout: RowImageLayout
    first_image_hashes: list[int]
    hashes_after_change: list[int] | None


class TableRowCounter:
    """Counts and hashes the rows in one table's binlog row events, using the column types from its TABLE_MAP event."""

    def __init__(self, table_map: bytes) -> None:
        """Read the table's columns from a TABLE_MAP event. Raises MalformedEventError."""
        table = TableMap.decode(table_map)
        self.schema = table.schema.decode(errors="replace")
        self.name = table.name.decode(errors="replace")
        self.types = list(table.iter_column_types_and_metadata())
        self._columns = [get_value_and_prefix_sizes(type_, metadata) for type_, metadata in self.types]
        self._last_columns = 0xFF >> (-len(table.types) % 8)
        """The mask of the bits in a column bitmap's last byte that stand for real columns. The server may set the
        remaining padding bits arbitrarily.
        """
        self._json_columns = table.types.count(_JSON_TYPE_CODE)
        self._steps: dict[tuple[bytes, bytes], list[_SkipAndPrefixSizes]] = {}

    def count_rows_in_events(self, events: Sequence[bytes]) -> int:
        """Return the total number of rows in these binlog row events, which are given without their checksums. Raises
        MalformedEventError.
        """
        try:
            bodies = [self._parse_row_event_body(event) for event in events]
            first = bodies[0]
            if (
                len(bodies) >= NUMPY_COUNT_EVENTS_MIN
                and not first.is_partial_json_update
                and any(map(any, first.column_bitmaps))
                and all(body.column_bitmaps == first.column_bitmaps for body in bodies)
            ):
                return self._count_rows_with_numpy(bodies)
            return sum(map(self._count_event_rows, bodies))
        except IndexError:
            raise MalformedEventError("a row event does not fit the columns in its table's TABLE_MAP event") from None

    def hash_event_rows(self, event: bytes) -> RowImageHashes:
        """Hash each row of a binlog row event, given without its checksum, so that later events that change the same
        rows can be recognized. Raises MalformedEventError.
        """
        try:
            body = self._parse_row_event_body(event)
            first, *second = self._hash_row_images(body)
        except IndexError:
            raise MalformedEventError("a row event does not fit the columns in its table's TABLE_MAP event") from None
        found_by, written = (int.from_bytes(body.column_bitmaps[at], "little") for at in (0, -1))
        afterwards: list[int] | None = None
        # An insert or delete has only one row image, and a minimal update may leave all columns of its before image
        # unchanged. In these cases a later event identifies the row by the same values, so reuse the hashes.
        if not second or not found_by & written:
            afterwards = first
        elif found_by == written and not body.is_partial_json_update:
            afterwards = second[0]
        form = tuple(self._columns), body.column_bitmaps[0]
        return RowImageHashes(image_layout=form, first_image_hashes=first, hashes_after_change=afterwards)

    def read_raw_row_values(self, event: bytes, *, afterwards: bool = False) -> list[RawValuesByColumn]:
        """Return the raw column values of each row in a binlog row event. By default they come from the first row
        image. With `afterwards`, they are the values that a later event's before image would have for that row.
        """
        body = self._parse_row_event_body(event)
        data, at, found = body.event, body.rows_offset, list[RawValuesByColumn]()
        wanted = int(afterwards and body.column_bitmaps[:1] == body.column_bitmaps[1:])
        bits = int.from_bytes(body.column_bitmaps[0], "little")
        columns = [each for each in enumerate(self._columns) if bits >> each[0] & 1]
        while at < len(data):
            for number, present in enumerate(body.column_bitmaps):
                if number and body.is_partial_json_update:
                    at = self._skip_partial_update_options(data, at)
                if number == wanted:
                    found.append(_read_raw_values(data, at, columns))
                at = self._find_row_image_end(data, at, present)
        return found

    def _hash_row_images(self, body: _ParsedRowEvent) -> list[list[int]]:
        """Hash each row image in a binlog row event, and return one list of hashes per kind of image (before, after).
        The padding bits of the NULL bitmap are ignored, because servers set them differently.
        """
        event, at = body.event, body.rows_offset
        found: list[list[int]] = [[] for _ in body.column_bitmaps]
        widths = [int.from_bytes(image, "little").bit_count() for image in body.column_bitmaps]
        while at < len(event) and any(widths):
            for number, (present, width) in enumerate(zip(body.column_bitmaps, widths, strict=True)):
                if number and body.is_partial_json_update:
                    at = self._skip_partial_update_options(event, at)
                values, end = at + (width + 7) // 8, self._find_row_image_end(event, at, present)
                nulls = int.from_bytes(event[at:values], "little") & ((1 << width) - 1)
                found[number].append(hash((nulls, event[values:end])))
                at = end
        if at != len(event):
            raise IndexError
        return found

    def _parse_row_event_body(self, event: bytes) -> _ParsedRowEvent:
        type_, (width, bitmaps) = event[4], parse_row_event_header(event)
        if width != len(self._columns):
            raise MalformedEventError(f"a row event has {width} columns, and the table has {len(self._columns)}")
        images, at = [], bitmaps.stop
        for start in bitmaps:
            image = bytearray(event[start : start + bitmaps.step])
            image[-1] &= self._last_columns
            images.append(bytes(image))
        if type_ in COMPRESSED_ROW_EVENT_TYPES:
            event, at = decompress_mariadb_data(event, at, bytes_max=DECOMPRESSED_BYTES_MAX), 0
        return _ParsedRowEvent(
            event=event,
            rows_offset=at,
            column_bitmaps=images,
            is_partial_json_update=type_ == PARTIAL_UPDATE_EVENT_TYPE,
        )

    def _count_event_rows(self, body: _ParsedRowEvent) -> int:
        event, at, end, rows = body.event, body.rows_offset, len(body.event), 0
        if not any(map(any, body.column_bitmaps)):
            # The event has no columns, as with `binlog_row_image=MINIMAL` for a row of default values. Such rows take
            # no bytes and cannot be counted, so assume one row.
            if at < end:
                raise IndexError
            return 1
        while at < end:
            at = self._find_row_image_end(event, at, body.column_bitmaps[0])
            if len(body.column_bitmaps) > 1:
                if body.is_partial_json_update:
                    at = self._skip_partial_update_options(event, at)
                at = self._find_row_image_end(event, at, body.column_bitmaps[1])
            rows += 1
        if at > end:
            raise IndexError
        return rows

    def _count_rows_with_numpy(self, bodies: Sequence[_ParsedRowEvent]) -> int:
        """Count the rows of many row events with numpy, by advancing through all events at the same time, one row of
        each per step.
        """
        ends = np.cumsum([len(body.event) for body in bodies])
        places = ends - [len(body.event) - body.rows_offset for body in bodies]
        data = np.frombuffer(b"".join([*(body.event for body in bodies), bytes(8)]), np.uint8)
        images = [RowImageSizeCalculator(self._columns, present) for present in bodies[0].column_bitmaps]
        rows = 0
        while True:
            goes_on = places < ends
            if not goes_on.all():
                if (places > ends).any():
                    raise IndexError
                places, ends = places[goes_on], ends[goes_on]
            if not len(places):
                return rows
            rows += len(places)
            for image in images:
                places = image.find_image_end_offsets(data, places)

    def _find_row_image_end(self, event: bytes, at: int, present: bytes) -> int:
        """Return the offset just past the row image that begins at `at`."""
        size = (int.from_bytes(present, "little").bit_count() + 7) // 8
        nulls = event[at : at + size]
        steps = self._steps.get((present, nulls))
        if steps is None:
            steps = self._steps[present, nulls] = self._compute_row_image_skip_sizes(present, nulls)
        at += size
        for skipped, prefix in steps:
            at += skipped
            if prefix:
                at += prefix + int.from_bytes(event[at : at + prefix], "little")
        return at

    def _skip_partial_update_options(self, event: bytes, at: int) -> int:
        """Return the offset after the options and the JSON column bitmap that precede each after image in a
        PARTIAL_UPDATE_ROWS event.
        """
        options, at = read_lenenc_int(event, at)
        return at + (self._json_columns + 7) // 8 if options & PARTIAL_JSON_OPTION_FLAG else at

    def _compute_row_image_skip_sizes(self, present: bytes, nulls: bytes) -> list[_SkipAndPrefixSizes]:
        steps: list[_SkipAndPrefixSizes] = []
        skipped = number = 0
        for column, (size, prefix) in enumerate(self._columns):
            if not present[column // 8] >> column % 8 & 1:
                continue
            is_null = nulls[number // 8] >> number % 8 & 1
            number += 1
            if is_null:
                continue
            skipped += size
            if prefix:
                steps.append((skipped, prefix))
                skipped = 0
        return [*steps, (skipped, 0)] if skipped else steps


def _read_raw_values(data: bytes, at: int, columns: Sequence[tuple[int, _SkipAndPrefixSizes]]) -> RawValuesByColumn:
    nulls = int.from_bytes(data[at : (at := at + (len(columns) + 7) // 8)], "little")
    found: RawValuesByColumn = {}
    for number, (column, (size, prefix)) in enumerate(columns):
        found[column] = None
        if not nulls >> number & 1:
            start = at + prefix
            at = start + size + int.from_bytes(data[at:start], "little")
            found[column] = data[start:at]
    return found


class RowImageSizeCalculator:
    """Computes with numpy the byte sizes of binlog row images that contain the columns in the bitmap `present`.

    `columns` has each table column's fixed size and the size of its length prefix, one of which is 0.
    """

    def __init__(self, columns: Sequence[tuple[int, int]], present: bytes) -> None:
        there = [column for number, column in enumerate(columns) if present[number // 8] >> number % 8 & 1]
        self._null_bytes = (len(there) + 7) // 8
        self._parts: list[tuple[list[tuple[int, Int64Array]], int, int]] = []
        """A row image is split at its variable-length columns, and this list has one item for each part. An item holds
        lookup tables from the NULL bits to the size of the part's fixed-length columns, then the length-prefix size and
        the index of the variable-length column that ends the part.
        """
        fixed: dict[int, int] = {}
        for number, (size, prefix) in enumerate(there):
            if prefix:
                self._parts.append((_build_size_lookup_tables(fixed), prefix, number))
                fixed = {}
            else:
                fixed[number] = size
        self._parts.append((_build_size_lookup_tables(fixed), 0, 0))

    def find_image_end_offsets(self, data: _ByteArray, places: Int64Array) -> Int64Array:
        """Return the end offsets of the row images that begin at the offsets `places`."""
        nulls = [data[places + at] for at in range(self._null_bytes)]
        places = places + self._null_bytes
        for sums, prefix, number in self._parts:
            for at, sizes in sums:
                places = places + sizes[nulls[at]]
            if prefix:
                places = np.minimum(places, len(data) - prefix)
                length = data[places].astype(np.int64)
                for byte in range(1, prefix):
                    length |= data[places + byte].astype(np.int64) << (8 * byte)
                is_null = nulls[number // 8] >> (number % 8) & 1
                places = places + np.where(is_null, 0, length + prefix)
        return np.minimum(places, len(data))


def _build_size_lookup_tables(fixed: dict[int, int]) -> list[tuple[int, Int64Array]]:
    """Build lookup tables for the total size of a row's fixed-length columns, given their sizes by column index.

    There is one table for each byte of the row's NULL bitmap that covers such a column. The table maps the byte's value
    to the total size of those columns that are not NULL.
    """
    found = []
    for at in sorted({number // 8 for number in fixed}):
        sums = np.zeros(256, dtype=np.int64)
        for number, size in fixed.items():
            if number // 8 == at:
                sums += np.where(np.arange(256) >> (number % 8) & 1, 0, size)
        found.append((at, sums))
    return found
