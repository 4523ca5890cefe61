"""Counts the rows of row events without decoding their values.

A row's length follows from its columns and its NULL bits. Layouts:
`libs/mysql/binlog/event/rows_event.h` and `calc_field_size` of MySQL, which MariaDB shares.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, TypeAlias

import numpy as np

from kingbus.binlog.errors import MalformedEventError
from kingbus.binlog.event_types import EventType
from kingbus.binlog.table_map import BODY_AT, TableMap, packed, uncompressed
from kingbus.rows.image_sizes import ImageSizes
from kingbus.statements.statement import DELETE, INSERT, UPDATE

UNPACKED_BYTES_MAX: Final = 32 << 20

_FIXED: Final = {
    1: 1, 2: 2, 3: 4, 4: 4, 5: 8, 6: 0, 7: 4, 8: 8, 9: 3, 10: 3, 11: 3, 12: 8, 13: 1, 14: 3,
}  # fmt: skip
"""Bytes of a value, by the column's type: integers, floats and the older times."""
_TIMES: Final = {17: 4, 18: 5, 19: 3}
"""TIMESTAMP2, DATETIME2 and TIME2, without their fractions."""
_VARCHARS: Final = frozenset({15, 253, 141})
_BLOBS: Final = frozenset({249, 250, 251, 252, 255, 245, 242, 140})
"""The blobs, GEOMETRY, JSON, VECTOR and MariaDB's compressed blob; the metadata has the length of
the length."""
_BIT, _ENUM, _SET, _DECIMAL, _STRING = 16, 247, 248, 246, 254
_JSON: Final = 245
_DIGIT_BYTES: Final = (0, 1, 1, 2, 2, 3, 3, 4, 4, 4)

ROW_EVENTS: Final[dict[int, str]] = {
    EventType.WRITE_ROWS_V1: INSERT,
    EventType.WRITE_ROWS: INSERT,
    EventType.WRITE_ROWS_COMPRESSED_V1: INSERT,
    EventType.WRITE_ROWS_COMPRESSED: INSERT,
    EventType.UPDATE_ROWS_V1: UPDATE,
    EventType.UPDATE_ROWS: UPDATE,
    EventType.UPDATE_ROWS_COMPRESSED_V1: UPDATE,
    EventType.UPDATE_ROWS_COMPRESSED: UPDATE,
    EventType.PARTIAL_UPDATE_ROWS: UPDATE,
    EventType.DELETE_ROWS_V1: DELETE,
    EventType.DELETE_ROWS: DELETE,
    EventType.DELETE_ROWS_COMPRESSED_V1: DELETE,
    EventType.DELETE_ROWS_COMPRESSED: DELETE,
}
"""Event types with rows, and what they do to the rows."""
_COMPRESSED: Final = range(EventType.WRITE_ROWS_COMPRESSED_V1, EventType.DELETE_ROWS_COMPRESSED + 1)
_PARTIAL: Final = int(EventType.PARTIAL_UPDATE_ROWS)
_WITHOUT_EXTRA_DATA: Final = frozenset(
    {EventType.WRITE_ROWS_V1, EventType.UPDATE_ROWS_V1, EventType.DELETE_ROWS_V1}
    | {EventType.WRITE_ROWS_COMPRESSED_V1, EventType.UPDATE_ROWS_COMPRESSED_V1}
    | {EventType.DELETE_ROWS_COMPRESSED_V1}
)

MANY: Final = 8
"""With at least this many events, walking through all of them at the same time is faster."""

_Step = tuple[int, int]
"""Bytes to skip, and the length of the length prefix that follows; 0 for none."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Body:
    """The rows of an event from `at` on, and which columns their images have."""

    event: bytes
    at: int
    images: list[bytes]
    is_partial: bool


Form: TypeAlias = tuple[tuple[_Step, ...], bytes]
"""The columns of a table, and which of them an image has. Only such images can be compared."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Images:
    """Hashes of the rows of an event, which are equal within one process.

    `found_by` are the images by which the rows are found or inserted, `afterwards` those by which a
    later event would find them; None if that is unknown.
    """

    form: Form
    found_by: list[int]
    afterwards: list[int] | None


class TableRows:
    """Counts the rows of one table, as its TABLE_MAP event describes it."""

    def __init__(self, table_map: bytes) -> None:
        """Raises MalformedEventError."""
        table = TableMap.decode(table_map)
        self.schema = table.schema.decode(errors="replace")
        self.name = table.name.decode(errors="replace")
        self._columns = [_size(type_, metadata) for type_, metadata in table.columns()]
        self._last_columns = 0xFF >> (-len(table.types) % 8)
        """The bits of the last byte of a bitmap that belong to columns; the others may be set."""
        self._json_columns = table.types.count(_JSON)
        self._steps: dict[tuple[bytes, bytes], list[_Step]] = {}

    def count(self, events: Sequence[bytes]) -> int:
        """The rows of events without their checksums. Raises MalformedEventError."""
        try:
            bodies = [self._body_of(event) for event in events]
            first = bodies[0]
            if (
                len(bodies) >= MANY
                and not first.is_partial
                and any(map(any, first.images))
                and all(body.images == first.images for body in bodies)
            ):
                return self._count_together(bodies)
            return sum(map(self._count, bodies))
        except IndexError:
            raise MalformedEventError("a row event that does not fit its table") from None

    def images(self, event: bytes) -> Images:
        """Those of an event without its checksum. Raises MalformedEventError."""
        try:
            body = self._body_of(event)
            first, *second = self._hashes(body)
        except IndexError:
            raise MalformedEventError("a row event that does not fit its table") from None
        found_by, written = (int.from_bytes(body.images[at], "little") for at in (0, -1))
        afterwards: list[int] | None = None
        if not second or not found_by & written:  # a minimal image whose key stays
            afterwards = first
        elif found_by == written and not body.is_partial:
            afterwards = second[0]
        form = tuple(self._columns), body.images[0]
        return Images(form=form, found_by=first, afterwards=afterwards)

    def _hashes(self, body: "_Body") -> list[list[int]]:
        """For each image of a row, those of all rows. Servers differ in the unused NULL bits."""
        event, at = body.event, body.at
        found: list[list[int]] = [[] for _ in body.images]
        widths = [int.from_bytes(each, "little").bit_count() for each in body.images]
        while at < len(event) and any(widths):
            for number, (present, width) in enumerate(zip(body.images, widths, strict=True)):
                if number and body.is_partial:
                    at = self._after_options(event, at)
                values, end = at + (width + 7) // 8, self._after(event, at, present)
                nulls = int.from_bytes(event[at:values], "little") & ((1 << width) - 1)
                found[number].append(hash((nulls, event[values:end])))
                at = end
        if at != len(event):
            raise IndexError
        return found

    def _body_of(self, event: bytes) -> "_Body":
        type_, at = event[4], BODY_AT
        if type_ not in _WITHOUT_EXTRA_DATA:
            at += int.from_bytes(event[at : at + 2], "little")
        width, at = packed(event, at)
        if width != len(self._columns):
            raise MalformedEventError(f"{width} columns, and the table has {len(self._columns)}")
        images = []
        for _ in range(2 if ROW_EVENTS[type_] == UPDATE else 1):
            image = bytearray(event[at : at + (width + 7) // 8])
            image[-1] &= self._last_columns
            images.append(bytes(image))
            at += len(image)
        if type_ in _COMPRESSED:
            event, at = uncompressed(event, at, bytes_max=UNPACKED_BYTES_MAX), 0
        is_partial = type_ == _PARTIAL
        return _Body(event=event, at=at, images=images, is_partial=is_partial)

    def _count(self, body: "_Body") -> int:
        event, at, end, rows = body.event, body.at, len(body.event), 0
        if not any(map(any, body.images)):
            # A row of defaults, in a minimal row image: it has no bytes, so only one is certain.
            if at < end:
                raise IndexError
            return 1
        while at < end:
            at = self._after(event, at, body.images[0])
            if len(body.images) > 1:
                if body.is_partial:
                    at = self._after_options(event, at)
                at = self._after(event, at, body.images[1])
            rows += 1
        if at > end:
            raise IndexError
        return rows

    def _count_together(self, bodies: Sequence["_Body"]) -> int:
        """Walk through all events at the same time, one row of each per step."""
        ends = np.cumsum([len(body.event) for body in bodies])
        places = ends - [len(body.event) - body.at for body in bodies]
        data = np.frombuffer(b"".join([*(body.event for body in bodies), bytes(8)]), np.uint8)
        images = [ImageSizes(self._columns, present) for present in bodies[0].images]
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
                places = image.behind(data, places)

    def _after(self, event: bytes, at: int, present: bytes) -> int:
        """The place after one image of a row."""
        size = (int.from_bytes(present, "little").bit_count() + 7) // 8
        nulls = event[at : at + size]
        steps = self._steps.get((present, nulls))
        if steps is None:
            steps = self._steps[present, nulls] = self._steps_of(present, nulls)
        at += size
        for skipped, prefix in steps:
            at += skipped
            if prefix:
                at += prefix + int.from_bytes(event[at : at + prefix], "little")
        return at

    def _after_options(self, event: bytes, at: int) -> int:
        """The place after the options of a partial update and the bits for its JSON columns."""
        options, at = packed(event, at)
        return at + (self._json_columns + 7) // 8 if options & 1 else at

    def _steps_of(self, present: bytes, nulls: bytes) -> list[_Step]:
        steps: list[_Step] = []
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


def _size(type_: int, metadata: int) -> _Step:
    """The size of a column's values, or the length of their length prefix."""
    second, first = divmod(metadata, 0x100)
    if type_ in _TIMES:
        return _TIMES[type_] + (first + 1) // 2, 0
    if type_ in _VARCHARS:
        return 0, 2 if second else 1
    if type_ in _BLOBS:
        return 0, first
    if type_ == _BIT:
        return second + (first > 0), 0
    if type_ == _DECIMAL:
        whole = first - second
        parts = whole // 9 * 4 + _DIGIT_BYTES[whole % 9], second // 9 * 4 + _DIGIT_BYTES[second % 9]
        return sum(parts), 0
    if type_ in {_ENUM, _SET}:
        return second, 0
    if type_ == _STRING:
        if first in {_ENUM, _SET}:
            return second, 0
        # The two highest bits of the length are inverted in those of the type.
        longest = ((first & 0x30) << 4 ^ 0x300) | second
        return 0, 2 if longest > 0xFF else 1
    if type_ not in _FIXED:
        raise MalformedEventError(f"a column of the unknown type {type_}")
    return _FIXED[type_], 0
