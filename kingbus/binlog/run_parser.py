"""Parses runs of ordinary events with numpy: the path of nearly all bytes under load.

Checks positions and checksums, skips what the relay has already, and finds where transactions begin
and end. The number of Python calls does not depend on the number of events.
"""

from typing import Final

import numpy as np

from kingbus.binlog.batch import Run
from kingbus.binlog.batch_cutter import BatchCutter
from kingbus.binlog.boundary import CLASS_OF_TYPE, EventClass, Indexes
from kingbus.binlog.checksum import are_intact, is_intact
from kingbus.binlog.errors import ChecksumMismatchError, MalformedStreamError, SourceError
from kingbus.binlog.event_types import EventType, name_of
from kingbus.binlog.file_tracker import FileTracker
from kingbus.binlog.packet_layout import EVENT_AT, LOG_POS_AT, SIZE_AT, TYPE_AT, U32
from kingbus.binlog.stream_state import StreamState
from kingbus.crc import crc32

_BETWEEN_GROUPS: Final = frozenset(
    (
        EventType.GTID_MARIADB,
        EventType.BINLOG_CHECKPOINT,
        EventType.INCIDENT,
        EventType.ROTATE,
        EventType.STOP,
    )
)
"""The event types that can directly follow transactions (event groups) that MariaDB has skipped."""


class RunParser:
    """Parses many consecutive events at once, and adds them to the batch that becomes the next Raft
    log entry.
    """

    def __init__(self, state: StreamState, batches: BatchCutter, files: FileTracker) -> None:
        self._state = state
        self._batches = batches
        self._files = files

    def parse(self, offsets: Indexes, stops: Indexes) -> None:
        """Parse ordinary events, which take one packet each and are stored as they are."""
        if not self._state.file or self._state.expects_description:
            raise MalformedStreamError(
                "the source sent an event before the FORMAT_DESCRIPTION of its file"
            )
        while len(offsets):
            count = self._parse_contiguous(offsets, stops)
            offsets, stops = offsets[count:], stops[count:]

    def _parse_contiguous(self, offsets: Indexes, stops: Indexes) -> int:
        """Process the leading events that are contiguous in the file, and return how many there
        were.
        """
        state = self._state
        sizes = stops - offsets - EVENT_AT
        ends = state.cursor + np.cumsum(sizes)
        wrong = self._wrong_position(offsets, sizes, ends)
        if wrong is not None and wrong[0] == 0 and self._skips_to(int(offsets[0]), int(sizes[0])):
            ends = state.cursor + np.cumsum(sizes)
            wrong = self._wrong_position(offsets, sizes, ends)
        if wrong is None and state.verify_checksums and state.reader.crc_bytes:
            wrong = self._wrong_checksum(offsets, stops, ends)
        if wrong is not None:
            at, error = wrong
            if at:  # Process the valid events before the wrong event first.
                return self._parse_contiguous(offsets[:at], stops[:at])
            raise error
        taken = len(offsets)
        if state.cursor < state.held_end:
            count = self._skip_stored_events(offsets, stops, sizes, ends)
            offsets, stops, ends = offsets[count:], stops[count:], ends[count:]
        if len(offsets):
            if state.cursor == state.held_end:
                state.held.check_next(state.buffer.data[int(offsets[0]) + TYPE_AT])
            self._store(offsets, stops, ends)
        return taken

    def _skips_to(self, at: int, size: int) -> bool:
        """Detect that a MariaDB source skipped transactions before this event, and continue there.

        Return whether it did. In a dump by GTID, MariaDB skips the transactions that the relay has
        of each domain. It sends a GTID_LIST only when a domain reaches its start position;
        otherwise only the next event's position shows the skip.
        """
        state = self._state
        data = state.buffer.data
        if (
            not state.is_mariadb
            or state.resume.by_position
            or state.transactions.open is not None
            or data[at + TYPE_AT] not in _BETWEEN_GROUPS
            or int.from_bytes(data[at + SIZE_AT : at + SIZE_AT + 4], "little") != size
        ):
            return False
        end = int.from_bytes(data[at + LOG_POS_AT : at + LOG_POS_AT + 4], "little")
        skipped = (end - size - state.cursor) & U32
        if not end or not skipped:
            return False
        self._files.continue_at(state.cursor + skipped, name_of(data[at + TYPE_AT]))
        return True

    def _wrong_position(
        self, offsets: Indexes, sizes: Indexes, ends: Indexes
    ) -> tuple[int, SourceError] | None:
        """Return the index and error of the first event whose header has a wrong size or
        position.
        """
        state = self._state
        u32 = state.buffer.unaligned("<u4")
        said_sizes, said_ends = u32[offsets + SIZE_AT], u32[offsets + LOG_POS_AT]
        misplaced = said_ends != (ends & U32)
        if state.is_mariadb:
            misplaced &= said_ends != 0
        wrong = (said_sizes != sizes) | misplaced
        if not wrong.any():
            return None
        at = int(wrong.argmax())
        return at, MalformedStreamError(
            f"the header of an event of {sizes[at]} bytes in {state.file} that ends at "
            f"{ends[at]} says {said_sizes[at]} bytes and end {said_ends[at]}"
        )

    def _wrong_checksum(
        self, offsets: Indexes, stops: Indexes, ends: Indexes
    ) -> tuple[int, SourceError] | None:
        """Return the index and error of the first event with a wrong checksum, or None."""
        state = self._state
        buffer = state.buffer
        view, words = buffer.view, buffer.unaligned("<u4")
        if are_intact(view, words, offsets, int(stops[-1])):
            return None
        events = zip((offsets + EVENT_AT).tolist(), stops.tolist(), strict=True)
        at = next(at for at, (begin, end) in enumerate(events) if not is_intact(view[begin:end]))
        type_ = int(state.buffer.data[int(offsets[at]) + TYPE_AT])
        return at, ChecksumMismatchError(
            f"the checksum of the {name_of(type_)} event that ends at position {ends[at]} of "
            f"{state.file} is wrong"
        )

    def _skip_stored_events(
        self, offsets: Indexes, stops: Indexes, sizes: Indexes, ends: Indexes
    ) -> int:
        """Check and discard the events that the relay has already stored, and return how many there
        were.
        """
        state = self._state
        starts = ends - sizes
        count = int(np.searchsorted(starts, state.held_end))
        types = state.buffer.bytes8[offsets[:count] + TYPE_AT]
        gtids: list[Run] = []
        if not state.resume.by_position:
            at = np.flatnonzero(CLASS_OF_TYPE[types] == EventClass.GTID)
            _, gtids = state.reader.gtids(
                offsets[at] + EVENT_AT, stops[at], types[at], allow_anonymous=False
            )
        state.held.check_events(types, starts[:count], ends[:count], gtids)
        state.held.compare(
            starts[:count],
            ends[:count],
            lambda event: self._event_crc(int(offsets[event]), int(stops[event])),
        )
        state.cursor = int(ends[count - 1])
        self._batches.drop(int(stops[count - 1]))
        return count

    def _event_crc(self, at: int, stop: int) -> int:
        """Return an event's CRC32: its own checksum if it has one, and otherwise a computed
        value.
        """
        state = self._state
        if state.reader.crc_bytes:
            return state.crc_before(stop)
        return crc32(state.buffer.view[at + EVENT_AT : stop])

    def _store(self, offsets: Indexes, stops: Indexes, ends: Indexes) -> None:
        """Add a run of events to the batch."""
        state = self._state
        buffer = state.buffer
        types = buffer.bytes8[offsets + TYPE_AT]
        codes = CLASS_OF_TYPE[types]
        gtids = np.flatnonzero(codes == EventClass.GTID)
        lengths, runs = state.reader.gtids(
            offsets[gtids] + EVENT_AT,
            stops[gtids],
            types[gtids],
            allow_anonymous=not state.resume.gtid_mode,
        )
        codes[gtids] = state.reader.gtid_classes(offsets[gtids] + EVENT_AT, types[gtids])
        state.transactions.note_lengths(lengths, place=state.place())
        if not state.transactions.has_lengths:
            queries = np.flatnonzero(types == EventType.QUERY)
            codes[queries] = state.reader.query_classes(offsets[queries] + EVENT_AT, stops[queries])
        split = state.transactions.split(
            codes, ends, lengths, position=state.cursor, file=state.file
        )
        if len(split.starts) != len(gtids):
            runs = [Run(uuid=b"", tag="", first=1, last=len(split.starts))]
        # All checks are done. The code below changes the stream's state, and raises no errors.
        if (at := types.tobytes().rfind(EventType.INCIDENT)) >= 0:
            state.incident = f"{state.file}:{ends[at]}"
        self._batches.begin()
        builder, first_packet, first_event = (
            self._batches.builder,
            self._batches.builder.packets,
            self._batches.builder.events,
        )
        state.expects_previous_gtids = False
        builder.add_packets(offsets - buffer.base, int(stops[-1] - offsets[0]))
        builder.events += len(offsets)
        state.transactions.add(
            builder,
            split,
            runs,
            ends,
            first_packet=first_packet,
            position=state.cursor,
            crc_of=lambda event: self._event_crc(int(offsets[event]), int(stops[event])),
        )
        state.cursor = int(ends[-1])
        self._add_times(offsets, split.visible)
        if split.visible is None:
            self._batches.mark_visible()
        elif split.visible:
            builder.mark_visible(
                packets=first_packet + split.visible,
                byte_count=int(offsets[split.visible]) - buffer.base,
                events=first_event + split.visible,
                position=int(ends[split.visible - 1]),
            )

    def _add_times(self, offsets: Indexes, visible: int | None) -> None:
        times = self._state.buffer.unaligned("<u4")[offsets + EVENT_AT]
        timed = np.flatnonzero(times)
        if not len(timed):
            return
        builder = self._batches.builder
        builder.add_times(int(times[timed[0]]), int(times[timed[-1]]))
        if visible and timed[0] < visible:
            seen = timed[np.searchsorted(timed, visible) - 1]
            builder.visible.last_time = int(times[seen])
