"""Parses many consecutive binlog events at once with numpy. Under load, nearly all events from the source are parsed
here.

The parser checks positions and checksums, discards events that the relay has already stored, and finds the transaction
boundaries. The number of Python calls does not depend on the number of events.
"""

from typing import Final

import numpy as np

from kingbus.base.crc import crc32
from kingbus.mysql.binlog.batch import GtidRange
from kingbus.mysql.binlog.batch_cutter import EventBatchAssembler
from kingbus.mysql.binlog.boundary import EVENT_CLASS_BY_TYPE_CODE, EventBoundaryRole, IndexArray
from kingbus.mysql.binlog.checksum import all_events_have_valid_crc, has_valid_crc
from kingbus.mysql.binlog.errors import (
    ChecksumMismatchError,
    FragmentedRowsError,
    MalformedStreamError,
    SourceStreamError,
)
from kingbus.mysql.binlog.event_types import PARTIAL_ROW_DATA, EventType, event_type_name
from kingbus.mysql.binlog.file_tracker import SourceFileTracker
from kingbus.mysql.binlog.packet_layout import (
    PACKET_EVENT_OFFSET,
    PACKET_EVENT_SIZE_OFFSET,
    PACKET_EVENT_TYPE_OFFSET,
    PACKET_LOG_POS_OFFSET,
    POSITION_MASK_32,
)
from kingbus.mysql.binlog.stream_state import SharedStreamParserState

_EVENT_TYPES_AFTER_MARIADB_SKIP: Final = frozenset(
    (EventType.GTID_MARIADB, EventType.BINLOG_CHECKPOINT, EventType.INCIDENT, EventType.ROTATE, EventType.STOP)
)
"""The event types that may come next after a MariaDB source has skipped transactions that the relay already has. A jump
in the binlog position is accepted only before one of these events.
"""


class BulkEventParser:
    """Parses many consecutive events at once, and adds them to the batch that becomes the next Raft log entry."""

    def __init__(self, state: SharedStreamParserState, batches: EventBatchAssembler, files: SourceFileTracker) -> None:
        self._state = state
        self._batches = batches
        self._files = files

    def parse(self, offsets: IndexArray, stops: IndexArray) -> None:
        """Parse consecutive binlog events that each fill one packet and are stored unchanged.
        `offsets` and `stops` are the packets' start and end offsets in the receive buffer.
        """
        if not self._state.file or self._state.expects_description:
            raise MalformedStreamError("the source sent an event before the FORMAT_DESCRIPTION of its file")
        while len(offsets):
            count = len(offsets)
            if until := self._state.resume.until:
                count = 1 + int(
                    np.searchsorted(self._state.cursor + np.cumsum(stops - offsets - PACKET_EVENT_OFFSET), until)
                )
            count = self._parse_until_invalid_event(offsets[:count], stops[:count])
            self._state.end_if_range_is_received()
            offsets, stops = offsets[count:], stops[count:]

    def _parse_until_invalid_event(self, offsets: IndexArray, stops: IndexArray) -> int:
        """Parse binlog events up to the first event with an unexpected position or a wrong checksum, and return the
        number of events parsed. If the very first event is wrong, raise its error.
        """
        state = self._state
        sizes = stops - offsets - PACKET_EVENT_OFFSET
        ends = state.cursor + np.cumsum(sizes)
        wrong = self._find_wrong_position(offsets, sizes, ends)
        if wrong is not None and wrong[0] == 0 and self._advance_over_mariadb_skip(int(offsets[0]), int(sizes[0])):
            ends = state.cursor + np.cumsum(sizes)
            wrong = self._find_wrong_position(offsets, sizes, ends)
        if wrong is None and state.reader.crc_bytes:
            wrong = self._find_wrong_checksum(offsets, stops, ends)
        if wrong is None and state.is_mariadb:
            wrong = self._find_fragment(offsets, ends)
        if wrong is not None:
            at, error = wrong
            # Store the events that precede the wrong one. The next call raises the error.
            if at:
                return self._parse_until_invalid_event(offsets[:at], stops[:at])
            raise error
        taken = len(offsets)
        if state.cursor < state.held_end:
            count = self._skip_stored_events(offsets, stops, sizes, ends)
            offsets, stops, ends = offsets[count:], stops[count:], ends[count:]
        if len(offsets):
            if state.cursor == state.held_end:
                state.held.verify_first_unstored_event(state.buffer.data[int(offsets[0]) + PACKET_EVENT_TYPE_OFFSET])
            self._add_events_to_batch(offsets, stops, ends)
        return taken

    def _advance_over_mariadb_skip(self, at: int, size: int) -> bool:
        """If this event's position shows that a MariaDB source has skipped transactions, advance the stream to the
        event and return True.

        When replicating by GTID, MariaDB skips the transactions that the relay already has. It announces a skip with a
        GTID_LIST event only when a domain reaches the requested GTID; otherwise only the jump in position reveals the
        skip.
        """
        state = self._state
        data = state.buffer.data
        if (
            not state.is_mariadb
            or state.resume.by_position
            or state.transactions.open is not None
            or data[at + PACKET_EVENT_TYPE_OFFSET] not in _EVENT_TYPES_AFTER_MARIADB_SKIP
            or int.from_bytes(data[at + PACKET_EVENT_SIZE_OFFSET : at + PACKET_EVENT_SIZE_OFFSET + 4], "little") != size
        ):
            return False
        end = int.from_bytes(data[at + PACKET_LOG_POS_OFFSET : at + PACKET_LOG_POS_OFFSET + 4], "little")
        skipped = (end - size - state.cursor) & POSITION_MASK_32
        if not end or not skipped:
            return False
        self._files.skip_to_position(state.cursor + skipped, event_type_name(data[at + PACKET_EVENT_TYPE_OFFSET]))
        return True

    def _find_wrong_position(
        self, offsets: IndexArray, sizes: IndexArray, ends: IndexArray
    ) -> tuple[int, SourceStreamError] | None:
        """Return the index and error of the first event whose header has a wrong size or position."""
        state = self._state
        u32 = state.buffer.unaligned_int_view("<u4")
        said_sizes, said_ends = (u32[offsets + PACKET_EVENT_SIZE_OFFSET], u32[offsets + PACKET_LOG_POS_OFFSET])
        misplaced = said_ends != (ends & POSITION_MASK_32)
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

    def _find_wrong_checksum(
        self, offsets: IndexArray, stops: IndexArray, ends: IndexArray
    ) -> tuple[int, SourceStreamError] | None:
        """Return the index and error of the first event with a wrong checksum, or None."""
        state = self._state
        buffer = state.buffer
        view, words = buffer.view, buffer.unaligned_int_view("<u4")
        if all_events_have_valid_crc(view, words, offsets, int(stops[-1])):
            return None
        events = zip((offsets + PACKET_EVENT_OFFSET).tolist(), stops.tolist(), strict=True)
        at = next(at for at, (begin, end) in enumerate(events) if not has_valid_crc(view[begin:end]))
        type_ = int(state.buffer.data[int(offsets[at]) + PACKET_EVENT_TYPE_OFFSET])
        return at, ChecksumMismatchError(
            f"the checksum of the {event_type_name(type_)} event that ends at position {ends[at]} of {state.file} is "
            "wrong"
        )

    def _find_fragment(self, offsets: IndexArray, ends: IndexArray) -> tuple[int, SourceStreamError] | None:
        """Return the index and error of the first fragment of a row event that the relay has not stored, or None."""
        state = self._state
        types = state.buffer.bytes8[offsets + PACKET_EVENT_TYPE_OFFSET]
        found = np.flatnonzero((types == PARTIAL_ROW_DATA) & (ends > state.held_end))
        return (int(found[0]), FragmentedRowsError(state.describe_position())) if len(found) else None

    def _skip_stored_events(self, offsets: IndexArray, stops: IndexArray, sizes: IndexArray, ends: IndexArray) -> int:
        """Check and discard the events that the relay has already stored, and return how many there were."""
        state = self._state
        starts = ends - sizes
        count = int(np.searchsorted(starts, state.held_end))
        types = state.buffer.bytes8[offsets[:count] + PACKET_EVENT_TYPE_OFFSET]
        gtids: list[GtidRange] = []
        if not state.resume.by_position:
            at = np.flatnonzero(EVENT_CLASS_BY_TYPE_CODE[types] == EventBoundaryRole.GTID)
            _, gtids = state.reader.gtids(
                offsets[at] + PACKET_EVENT_OFFSET, stops[at], types[at], allow_anonymous=False
            )
        state.held.check_events_are_stored(types, starts[:count], ends[:count], gtids)
        state.held.verify_last_transaction(
            starts[:count], ends[:count], lambda event: self._event_crc(int(offsets[event]), int(stops[event]))
        )
        state.cursor = int(ends[count - 1])
        self._batches.discard_packet(int(stops[count - 1]))
        return count

    def _event_crc(self, at: int, stop: int) -> int:
        """Return the CRC32 of the binlog event in the packet between the buffer offsets `at` and `stop`. Use the
        event's stored checksum if there is one, and otherwise compute the CRC32.
        """
        state = self._state
        if state.reader.crc_bytes:
            return state.stored_crc_of_event(stop)
        return crc32(state.buffer.view[at + PACKET_EVENT_OFFSET : stop])

    def _add_events_to_batch(self, offsets: IndexArray, stops: IndexArray, ends: IndexArray) -> None:
        """Add checked binlog events to the batch that becomes the next Raft log entry, and record their GTIDs and
        transaction boundaries. `ends` has each event's end position in the file.
        """
        state = self._state
        buffer = state.buffer
        types = buffer.bytes8[offsets + PACKET_EVENT_TYPE_OFFSET]
        codes = EVENT_CLASS_BY_TYPE_CODE[types]
        gtids = np.flatnonzero(codes == EventBoundaryRole.GTID)
        lengths, runs = state.reader.gtids(
            offsets[gtids] + PACKET_EVENT_OFFSET, stops[gtids], types[gtids], allow_anonymous=not state.resume.gtid_mode
        )
        codes[gtids] = state.reader.classify_gtid_events(offsets[gtids] + PACKET_EVENT_OFFSET, types[gtids])
        state.transactions.verify_transaction_lengths_uniform(lengths, place=state.describe_position())
        if not state.transactions.has_lengths:
            queries = np.flatnonzero(types == EventType.QUERY)
            codes[queries] = state.reader.classify_query_events(offsets[queries] + PACKET_EVENT_OFFSET, stops[queries])
        split = state.transactions.split(codes, ends, lengths, position=state.cursor, file=state.file)
        if len(split.starts) != len(gtids):
            runs = [GtidRange(uuid=b"", tag="", first=1, last=len(split.starts))]
        # All binlog events have now been validated. The code below updates the parser's state and must not raise, so
        # that an error never leaves the state half updated.
        if (at := types.tobytes().rfind(EventType.INCIDENT)) >= 0:
            state.incident = f"{state.file}:{ends[at]}"
        self._batches.begin_batch_if_empty()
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
        self._record_event_times(offsets, split.visible)
        if split.visible is None:
            self._batches.mark_transaction_boundary()
        elif split.visible:
            builder.mark_transaction_boundary(
                packets=first_packet + split.visible,
                byte_count=int(offsets[split.visible]) - buffer.base,
                events=first_event + split.visible,
                position=int(ends[split.visible - 1]),
            )

    def _record_event_times(self, offsets: IndexArray, visible: int | None) -> None:
        times = self._state.buffer.unaligned_int_view("<u4")[offsets + PACKET_EVENT_OFFSET]
        timed = np.flatnonzero(times)
        if not len(timed):
            return
        builder = self._batches.builder
        builder.add_event_times(int(times[timed[0]]), int(times[timed[-1]]))
        if visible and timed[0] < visible:
            seen = timed[np.searchsorted(timed, visible) - 1]
            builder.visible.last_time = int(times[seen])
