"""Stores binlog row events in a temporary file, so that undoing a large transaction does not need much memory."""

from collections.abc import Iterable, Iterator
from struct import Struct
from typing import IO, Final, NamedTuple

from kingbus.mysql.binlog.events import table_id
from kingbus.mysql.binlog.table_map import ROW_EVENT_BODY_OFFSET
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.mistakes.log.timeline import DdlTimeline
from kingbus.recover.mistakes.log.transactions import table_name_of_table_map

_STORED_EVENT_HEADER: Final = Struct("III")
"""The header before each row event in the temporary file. Its three integers are the number of transactions to undo
that had begun before the event, the index of the event's stored table map, and the event's size in bytes.
"""
_EVENT_GROUP_BYTES: Final = 16 << 10


class RowEventGroup(NamedTuple):
    """Consecutive binlog row events of one table that share a table map event. `turn` locates them in the binlog: it is
    the number of transactions to undo that had begun by then.
    """

    turn: int
    table_map_event: bytes
    events: list[bytes]
    ddl_position: int = 0
    """The number of known DDL statements that precede these row events in the binlog. It selects the historical table
    definition with which the events must be decoded.
    """
    is_from_earlier_undo: bool = False

    @property
    def size(self) -> int:
        """The number of bytes that these row events occupy in the temporary file, including the header stored before
        each event.
        """
        return _STORED_EVENT_HEADER.size * len(self.events) + sum(map(len, self.events))


class SpooledTableMap(NamedTuple):
    """A binlog table map event, kept for decoding the row events in the temporary file.
    `ddl_position` is the number of known DDL statements before the event.

    `table` is the table's current name, or the name in the event if the table no longer exists.
    """

    table: QualifiedTableName
    logged_table: QualifiedTableName
    table_still_exists: bool
    ddl_position: int
    table_map_event: bytes


def group_by_table_map(runs: Iterable[RowEventGroup]) -> Iterator[list[RowEventGroup]]:
    """Combine adjacent groups of row events that have the same table map, because small events are decoded faster
    together.
    """
    group: list[RowEventGroup] = []
    room = 0
    for run in runs:
        size = sum(map(len, run.events))
        if group and (size > room or run.table_map_event is not group[0].table_map_event):
            yield group
            group = []
        room = (room if group else _EVENT_GROUP_BYTES) - size
        group.append(run)
    if group:
        yield group


class RowEventSpool:
    """Stores binlog row events in a temporary file to save memory, and reads them back one table at a time.

    All events must be added before any is read. A renamed table is identified by its current name.
    """

    def __init__(self, file: IO[bytes], timeline: DdlTimeline) -> None:
        self.size = 0
        self._file = file
        self._timeline = timeline
        self._point = timeline.start
        self._maps: list[SpooledTableMap] = []
        self._numbers: dict[bytes, int] = {}
        self._mapped: dict[int, int] = {}

    def begin_transaction(self, point: int) -> None:
        """Forget the previous transaction's table IDs, which the next transaction may use for other tables. `point` is
        the number of known DDL statements before the new transaction.
        """
        self._mapped = {}
        if point != self._point:
            self._point, self._numbers = point, {}

    def record_table_map(self, event: bytes) -> None:
        number = self._numbers.setdefault(event[ROW_EVENT_BODY_OFFSET:], len(self._maps))
        if number == len(self._maps):
            logged = table_name_of_table_map(event)
            table = self._timeline.current_table_name(logged, self._point)
            self._maps.append(SpooledTableMap(table or logged, logged, bool(table), self._point, event))
        self._mapped[table_id(event)] = number

    def table_map_of_row_event(self, event: bytes) -> SpooledTableMap | None:
        number = self._mapped.get(table_id(event))
        return None if number is None else self._maps[number]

    def add_row_event(self, event: bytes, turn: int) -> None:
        self.size += self._file.write(_STORED_EVENT_HEADER.pack(turn, self._mapped[table_id(event)], len(event)))
        self.size += self._file.write(event)

    def truncate_to_size(self, size: int) -> None:
        self.size = self._file.seek(size)

    def iter_row_event_groups(self, table: QualifiedTableName, start: int, end: int) -> Iterator[RowEventGroup]:
        """Read the row events of `table` from the temporary file between the offsets `start` and `end`, and yield them
        in small groups, oldest first.
        """
        run, room = RowEventGroup(0, b"", []), 0
        maps = {number: each for number, each in enumerate(self._maps) if each.table == table}
        while start < end:
            self._file.seek(start)
            turn, number, size = _STORED_EVENT_HEADER.unpack(self._file.read(_STORED_EVENT_HEADER.size))
            start += _STORED_EVENT_HEADER.size + size
            if (mapped := maps.get(number)) is None:
                continue
            event = self._file.read(size)
            if size > room or turn != run.turn or mapped.table_map_event is not run.table_map_event:
                if run.events:
                    yield run
                run, room = (RowEventGroup(turn, mapped.table_map_event, [], mapped.ddl_position), _EVENT_GROUP_BYTES)
            run.events.append(event)
            room -= size
        if run.events:
            yield run
