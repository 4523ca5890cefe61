"""Gives positions to the events inside a compressed transaction, which have none in the binlog file."""

from kingbus.base.errors import KingbusError
from kingbus.mysql.binlog.header import BytesLike
from kingbus.mysql.statements.query_events import QueryEvent
from kingbus.relay.filtering import kinds


class SharedPositionError(KingbusError):
    """A reader resumes at the position that all remaining events of the compressed transaction at `start` share."""

    def __init__(self, start: int) -> None:
        super().__init__("the position stands for several events of a compressed transaction")
        self.start = start


class UnpackedPositions:
    """The positions at which the events of the TRANSACTION_PAYLOAD event from `start` to `end` are said to end.

    The BEGIN starts at `start`, because Debezium stores where a BEGIN starts. Each further event ends one byte later,
    so a reader can resume after any of them. Rows of excluded tables count too, so a position means the same with every
    list of tables. If the bytes run out, the remaining events share the position `last`.
    """

    def __init__(self, start: int, end: int, crc_bytes: int) -> None:
        self.last = end - 1
        self._start = self._position = start
        self._crc_bytes = crc_bytes

    def advance(self, event: BytesLike, size: int) -> int:
        """Return the position of the next event, which has `size` bytes. Of a large one, `event` is the head."""
        kind = kinds.kind_of_event(event)
        if self._position == self._start and kind == kinds.QUERY and len(event) == size:
            self._position += len(QueryEvent.decode(event).encode_without_names(pads=False)) + self._crc_bytes
        elif kind not in {kinds.MAP, kinds.DROPPED}:  # A resumed reader gets its table maps again, so they need none.
            self._position += 1
        return min(max(self._position, self._start + 1), self.last)

    def skip_row_event(self) -> None:
        self._position += 1
