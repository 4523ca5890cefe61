"""Tracks the rows changed by transactions that a point-in-time recovery skips, and recognizes these rows in later row
events, even after an ALTER TABLE.

The relay does not know column names, so the position of a dropped or moved column is unknown. Every column order that
fits the types is tried, which may recognize too many rows but never too few. This module does no I/O.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from kingbus.mysql.rows.layout import get_value_and_prefix_sizes
from kingbus.mysql.statements.alterations import ColumnChange, DdlTableEffects
from kingbus.recover.search.row_counts import RawValuesByColumn, RowImageHashes, RowImageLayout, TableRowCounter

_COLUMN_ORDERS_MAX: Final = 20_000
_WIDENABLE_TYPE_GROUPS: Final = ({1, 2, 3, 8, 9, 254}, {4, 5}, {7, 10, 12, 17, 18}, {11, 19})
"""Groups of binlog column type codes between which an ALTER TABLE can widen a column, as from INT to BIGINT. The groups
are integers, floats, dates and times.
"""
_ADDED_COLUMN_INDEX: Final = -1

_ColumnOrder = tuple[int, ...]
"""A table's column order after an ALTER TABLE: for each column, the index that it had before, or -1 for an added
column.
"""
_ComparedColumns = tuple[tuple[int, int | None], ...]
"""The columns by which a row from before an ALTER TABLE is compared with a later row. Each column is given as its index
and the number of leading bytes to compare (None for all).
"""


@dataclass(slots=True)
class RowTrackingMemoryBudget:
    """How many more rows and bytes a recovery plan may keep in memory to track the rows that skipped transactions have
    changed. All tables share one budget.
    """

    rows: int
    bytes: int = 32 << 20

    def try_reserve_rows(self, rows: int) -> bool:
        fits = rows <= self.rows
        self.rows -= rows if fits else 0
        return fits


class DecodedRowEvent(NamedTuple):
    table: TableRowCounter
    data: bytes
    image_hashes: RowImageHashes


@dataclass(slots=True)
class _RowsWithSameColumnLayout:
    """The tracked rows of a table that were logged with the same column layout, that is, without an ALTER TABLE in
    between. They are kept so that later row events that change the same rows can be recognized.
    """

    table: TableRowCounter
    column_layout: RowImageLayout
    row_hashes: set[int] = field(default_factory=set)
    events: list[tuple[bytes, Sequence[int]]] | None = field(default_factory=list)
    """The raw binlog row events that contain the tracked rows, each with the indexes of those rows, kept to hash them
    again after an ALTER TABLE. None if the events would exceed the memory limit.
    """
    later_column_changes: list[ColumnChange] | None = None
    """The columns that ALTER TABLE statements have added, dropped or modified since these rows were written to the
    binlog, or None if the table has not been altered since.
    """
    is_charset_converted: bool = False
    """Whether an ALTER TABLE ... CONVERT TO CHARACTER SET ran after these rows were written, which may have widened all
    text columns of the table.
    """
    hashes_by_later_layout: dict[RowImageLayout, dict[_ComparedColumns, set[int]]] = field(default_factory=dict)
    """A cache for recognizing the tracked rows after an ALTER TABLE. Each later column layout of the table maps to
    hashes of the rows that cover only the columns common to the old and the later layout.
    """


class DivergedRowTracker:
    """Tracks the rows of one table that were changed by transactions which a recovery skips, and so differ between the
    source and the restored server. The rows are kept as hashes, by which later row events that touch them are
    recognized.
    """

    def __init__(self, room: RowTrackingMemoryBudget) -> None:
        self._room = room
        self._generations: list[_RowsWithSameColumnLayout] = []

    def __bool__(self) -> bool:
        return bool(self._generations)

    def record_alter_table(self, alteration: DdlTableEffects) -> None:
        """Record the column changes of an ALTER TABLE, so that the tracked rows can still be recognized in later row
        events. Call this for every ALTER TABLE, because even a new index may add a hidden column.
        """
        for each in self._generations:
            each.later_column_changes = [*(each.later_column_changes or ()), *alteration.columns]
            each.is_charset_converted |= alteration.converts_charset
            self._room.rows += sum(len(it) for view in each.hashes_by_later_layout.values() for it in view.values())
            each.hashes_by_later_layout.clear()

    def add(self, event: DecodedRowEvent, places: Sequence[int]) -> bool:
        """Remember that some rows of a binlog row event differ between the source and the restored server. `places` has
        the rows' indexes within the event, and the rows are kept with their values after the event.

        Return False if those values are unknown, or if the memory limit has been reached.
        """
        images = event.image_hashes
        if images.hashes_after_change is None or not self._room.try_reserve_rows(len(places)):
            return False
        alike = (
            it
            for it in self._generations
            if it.later_column_changes is None and it.column_layout == images.image_layout
        )
        if (last := next(alike, None)) is None:
            self._generations.append(last := _RowsWithSameColumnLayout(event.table, images.image_layout))
        last.row_hashes.update(images.hashes_after_change[at] for at in places)
        self._room.bytes -= len(event.data)
        if last.events is None or self._room.bytes < 0:
            last.events = None
        else:
            last.events.append((event.data, places))
        return True

    def find_tracked_rows_in_event(self, event: DecodedRowEvent) -> set[int] | None:
        """Return the hashes of the rows in a later binlog row event that a skipped transaction had changed before.
        Return None if the rows cannot be compared, for example because the table's columns have changed too much.
        """
        found, form = set[int](), event.image_hashes.image_layout
        for each in self._generations:
            if not each.later_column_changes and each.column_layout == form:
                found |= each.row_hashes.intersection(event.image_hashes.first_image_hashes)
                continue
            if form not in each.hashes_by_later_layout:
                each.hashes_by_later_layout[form] = self._hash_shared_columns(each, event)
            if not (view := each.hashes_by_later_layout[form]):
                return None
            rows = event.table.read_raw_row_values(event.data)
            for image, row in zip(event.image_hashes.first_image_hashes, rows, strict=True):
                if any(_hash_compared_columns(row, parts) in hashes for parts, hashes in view.items()):
                    found.add(image)
        return found

    def _hash_shared_columns(
        self, old: _RowsWithSameColumnLayout, event: DecodedRowEvent
    ) -> dict[_ComparedColumns, set[int]]:
        """Make the tracked rows in `old` comparable with a row event from after an ALTER TABLE, by hashing only the
        columns that both layouts have. Return the hashes for each possible arrangement of those columns.

        The result is empty if the rows cannot be recognized in the new layout.
        """
        if old.later_column_changes is None or old.events is None:
            return {}
        orders = _possible_column_orders(len(old.table.types), old.later_column_changes)
        orders = {each for each in orders if len(each) == len(event.table.types)} or orders
        pairs = {pair for order in orders if (pair := _find_comparable_columns(order, old, event))}
        if not self._room.try_reserve_rows(len(pairs) * len(old.row_hashes)):
            return {}
        view: dict[_ComparedColumns, set[int]] = {}
        for data, places in old.events:
            rows = old.table.read_raw_row_values(data, afterwards=True)
            for then, now in pairs:
                view.setdefault(now, set()).update(_hash_compared_columns(rows[at], then) for at in places)
        return view


def _hash_compared_columns(row: RawValuesByColumn, parts: _ComparedColumns) -> int:
    """Hash the columns `parts` of a row image. Trailing spaces and zero bytes are removed first, because the binlog
    omits the padding of CHAR and BINARY values, and an ALTER TABLE may have changed a column's type.
    """
    return hash(tuple((value := row[at]) and value[:size].rstrip(b" \0") for at, size in parts))


def _possible_column_orders(width: int, changes: Sequence[ColumnChange]) -> set[_ColumnOrder]:
    """Return every column order that a table with `width` columns may have after the ALTER TABLE `changes`. Several are
    possible because the positions of named columns are unknown. Return an empty set if there are too many.
    """
    orders = {tuple(range(width))}
    for change in changes:
        following = set(orders) if change.has_if_exists_clause else set()
        for order in (after for before in orders for after in _column_orders_after_change(before, change)):
            following.add(order)
            if len(following) > _COLUMN_ORDERS_MAX:
                return set()
        orders = following
    return orders


def _column_orders_after_change(order: _ColumnOrder, change: ColumnChange) -> Iterator[_ColumnOrder]:
    after = change.new_definition.after_column if change.new_definition else None
    if change.old_name and change.new_name and after is None:
        yield order
        return
    taken = ((column, order[:at] + order[at + 1 :]) for at, column in enumerate(order))
    for column, rest in taken if change.old_name else [(_ADDED_COLUMN_INDEX, order)]:
        if not change.new_name:
            yield rest
        elif after is None:
            yield (*rest, column)
        else:
            for at in range(1, len(rest) + 1) if after else [0]:
                yield (*rest[:at], column, *rest[at:])


def _find_comparable_columns(
    order: _ColumnOrder, old: _RowsWithSameColumnLayout, event: DecodedRowEvent
) -> tuple[_ComparedColumns, _ComparedColumns] | None:
    """Return the columns by which rows from before an ALTER TABLE can be compared with rows in `event`: once as indexes
    in the old layout, and once in the new. `order` gives the assumed old index of each new column. Return None if the
    column types contradict that order.
    """
    had, has = (int.from_bytes(form[1], "little") for form in (old.column_layout, event.image_hashes.image_layout))
    modified = sum(bool(change.old_name and change.new_definition) for change in old.later_column_changes or ())
    parts = list[tuple[int, int, int | None]]()
    for place, (former, now) in enumerate(zip(order, event.table.types, strict=False)):
        if former == _ADDED_COLUMN_INDEX:
            continue
        then = old.table.types[former]
        types, sizes = ({then[0], now[0]}, (get_value_and_prefix_sizes(*then)[0], get_value_and_prefix_sizes(*now)[0]))
        is_related = len(types) == 1 or any(types <= family for family in _WIDENABLE_TYPE_GROUPS)
        modified -= then != now and (any(sizes) or not old.is_charset_converted)
        if modified < 0 or (any(sizes) and not (all(sizes) and is_related)):
            return None
        keeps_bytes = then == now or not any(sizes) or types <= _WIDENABLE_TYPE_GROUPS[0]
        if keeps_bytes and had >> former & has >> place & 1:
            parts.append((former, place, min(sizes) or None))
    return tuple((at, size) for at, _, size in parts), tuple((at, size) for _, at, size in parts)
