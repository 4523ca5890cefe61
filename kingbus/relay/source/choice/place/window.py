"""Reads the relay's last transactions, which a new server must have."""

from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import accumulate
from typing import Final

import numpy as np

from kingbus.base.inputs.places import Place
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.arrays import Int64Array
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.log.walk import BinlogFileBatchIterator
from kingbus.relay.source.choice.transactions import MICROSECONDS, Transactions, TransactionSplitter
from kingbus.relay.state.places import find_next_range, list_times_of_leaving

WINDOW_BYTES: Final = 16 << 20
"""How much of the relay's log is compared: about 50,000 small transactions."""
_FILES_MAX: Final = 500


@dataclass(frozen=True, kw_only=True)
class Window:
    """The relay's last transactions since its last gap, the oldest first, and the files from which they came."""

    parts: Sequence[Transactions]
    end: tuple[int, int] = (0, 0)
    """The visible end, as a file's number and a position."""
    source_id: int = 0
    of_earlier_epochs: int = 0
    """How many of the transactions came before the newest file's epoch."""
    held_files: frozenset[tuple[str, int]] = frozenset()
    """The source's name and the creation time of each file that the relay has."""
    newest_file: tuple[str, int] = ("", 0)
    pending_place: Place | None = None
    """The stored place, if the relay has begun its epoch but is not there yet. It has had what lies in between."""
    last_time: int = 0
    """A file that the source began at this time or later follows all that the relay has."""
    received_at: int = 0
    """When the relay last stored a part of its newest file, or 0 if that is unknown."""
    has_skipped: bool = False
    """Whether the relay has skipped a part of that file, and so ends later than the file began."""
    left_at: Mapping[int, int] = field(default_factory=dict)
    """See `list_times_of_leaving`."""

    def __len__(self) -> int:
        return self._firsts[-1]

    @cached_property
    def _firsts(self) -> list[int]:
        return list(accumulate(map(len, self.parts), initial=0))

    @cached_property
    def keys(self) -> Int64Array:
        return _join([part.keys for part in self.parts])

    @cached_property
    def origins(self) -> Int64Array:
        return _join([part.origins for part in self.parts])

    @cached_property
    def stamps(self) -> Int64Array:
        return _join([part.stamps for part in self.parts])

    @property
    def last_second(self) -> int:
        """The second, by the source's clock, in which the relay's log ends."""
        last = int(self.stamps[-1]) // MICROSECONDS or int(self.parts[-1].read_seconds()[-1]) if len(self) else 0
        return max(self.newest_file[1], last, self.received_at if self.has_skipped and not last else 0)

    @property
    def has_stamps(self) -> bool:
        return len(self) > 0 and bool(self.stamps[-1])

    def locate(self, number: int) -> tuple[Transactions, int]:
        """Return the part with the transaction of this number, and its number there."""
        part = bisect_right(self._firsts, number) - 1
        return self.parts[part], number - self._firsts[part]

    def iter_backwards(self) -> Iterator[tuple[Transactions, int]]:
        return map(self.locate, reversed(range(len(self))))


def _join(arrays: list[Int64Array]) -> Int64Array:
    return np.concatenate([np.empty(0, np.int64), *arrays])


async def read_window(log: ChannelBinlogReader) -> Window:
    """Read the window that ends at the present visible end. Raises PurgedWhileReadingError."""
    state = log.state
    files, visible, left_at = list(state.files), state.visible, list_times_of_leaving(state)
    newest, last_time = files[-1], state.last_event_time
    pending = state.place.ranges[-1] if state.is_newest_file_of_current_source and find_next_range(state) else None
    parts: list[Transactions] = []
    room, earlier = WINDOW_BYTES, 0
    for file in reversed(files[-_FILES_MAX:]):
        end = visible.position if file is newest else file.end_position
        size = end - file.cut_position - sum(gap.end - gap.start for gap in file.gaps)
        found = await _read_file_end(log, file, end, room if room < size else end)
        # The last transaction may be larger than the window.
        while not (found or parts) and room < size:
            room *= 4
            found = await _read_file_end(log, file, end, room if room < size else end)
        parts[:0] = found
        earlier += sum(map(len, found)) if file.epoch != newest.epoch else 0
        room = room - size if parts else WINDOW_BYTES
        if room <= 0 or file.follows_gap:
            break
    return Window(
        parts=parts,
        end=visible.place,
        source_id=0 if state.source is None else state.source.source_id,
        of_earlier_epochs=earlier,
        held_files=frozenset((file.name, file.start.created) for file in files),
        newest_file=(newest.name, newest.start.created),
        pending_place=None if pending is None else Place(pending.file_name, pending.start),
        # A session can set any time for its events.
        last_time=max(newest.start.created, min(last_time, newest.last_received or last_time)),
        received_at=newest.last_received,
        has_skipped=bool(newest.gaps),
        left_at=left_at,
    )


async def _read_file_end(log: ChannelBinlogReader, file: FileRow, end: int, size: int) -> list[Transactions]:
    walk = await BinlogFileBatchIterator.starting_at_position(log, file, max(0, end - size), end=end)
    splitter, found = TransactionSplitter(file.start), list[Transactions]()
    while (row := await walk.next_batch_metadata()) is not None:
        found += splitter.add(await walk.read_batch(row), row.batch_row.packets)
    return found
