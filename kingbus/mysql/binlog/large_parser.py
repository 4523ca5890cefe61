"""Parses binlog events of 16 MiB or more. MySQL splits such an event over several packets, and the relay may store
those packets in several Raft log entries.
"""

import numpy as np

from kingbus.mysql.binlog.batch_cutter import EventBatchAssembler
from kingbus.mysql.binlog.boundary import EVENT_CLASS_BY_TYPE_CODE, EventBoundaryRole, classify_query_boundary_role
from kingbus.mysql.binlog.errors import (
    ChecksumMismatchError,
    EventTooLargeError,
    FragmentedRowsError,
    MalformedStreamError,
)
from kingbus.mysql.binlog.event_types import PARTIAL_ROW_DATA, EventType, event_type_name
from kingbus.mysql.binlog.events import read_query_text
from kingbus.mysql.binlog.header import EventHeader
from kingbus.mysql.binlog.large_event import MultiPacketEventProgress
from kingbus.mysql.binlog.packet_layout import PACKET_EVENT_OFFSET, PARSED_INDIVIDUALLY_BY_EVENT_TYPE, POSITION_MASK_32
from kingbus.mysql.binlog.receive_buffer import PACKET_HEADER_BYTES
from kingbus.mysql.binlog.stream_state import SharedStreamParserState


class MultiPacketEventParser:
    """Parses binlog events of 16 MiB or more, which MySQL splits over several packets, one packet at a time."""

    def __init__(self, state: SharedStreamParserState, batches: EventBatchAssembler) -> None:
        self._state = state
        self._batches = batches

    def handle_first_packet(self, at: int, stop: int, header: EventHeader) -> None:
        """Start parsing a binlog event of 16 MiB or more from its first MySQL packet, which lies between the buffer
        offsets `at` and `stop`.
        """
        state = self._state
        event = state.buffer.view[at + PACKET_EVENT_OFFSET : stop]
        if not state.file or state.expects_description:
            raise MalformedStreamError("the source sent an event before the FORMAT_DESCRIPTION of its file")
        code = int(EVENT_CLASS_BY_TYPE_CODE[header.type])
        if header.type == EventType.QUERY:
            text = read_query_text(event, crc_bytes=state.reader.crc_bytes, size=header.size)
            code = classify_query_boundary_role(text)
        if PARSED_INDIVIDUALLY_BY_EVENT_TYPE[header.type] or code in {EventBoundaryRole.GTID, EventBoundaryRole.FILE}:
            # The relay must decode GTID events and a file's header events in one piece, which it cannot do across
            # packets. In practice only a PREVIOUS_GTIDS event with a million intervals can be this large.
            raise EventTooLargeError(
                f"a {event_type_name(header.type)} event of {header.size} bytes is too large for the relay to read, "
                f"{state.describe_position()}"
            )
        if header.type == PARTIAL_ROW_DATA and state.is_mariadb and state.cursor >= state.held_end:
            raise FragmentedRowsError(state.describe_position())
        if header.size < len(event):
            raise MalformedStreamError(
                f"an event of {len(event)} bytes or more has the size {header.size} in its header, "
                f"{state.describe_position()}"
            )
        large = MultiPacketEventProgress(header=header, start=state.cursor)
        if state.cursor == state.held_end:
            state.held.verify_first_unstored_event(header.type)
        if state.cursor >= state.held_end:
            self._batches.begin_batch_if_empty()
            large.split = state.transactions.begin_large_event(
                self._batches.builder, code, position=state.cursor, end=state.cursor + header.size, file=state.file
            )
        else:
            types, starts = np.array([header.type], dtype=np.uint8), np.array([state.cursor])
            state.held.check_events_are_stored(types, starts, starts + header.size)
        large.take(event, crc_bytes=state.reader.crc_bytes)
        self._store_or_discard_packet(large, at, stop)
        state.large = large

    def add(self, large: MultiPacketEventProgress, at: int, stop: int) -> None:
        """Continue parsing a binlog event of 16 MiB or more with its second or a later MySQL packet, which lies between
        the buffer offsets `at` and `stop`.
        """
        state = self._state
        if large.split is not None and not self._batches.builder.packets:
            self._batches.begin_batch_if_empty()
        large.take(state.buffer.view[at + PACKET_HEADER_BYTES : stop], crc_bytes=state.reader.crc_bytes)
        is_last = stop - at - PACKET_HEADER_BYTES < state.packet_length_max
        if large.received > large.header.size or (is_last and large.received != large.header.size):
            raise MalformedStreamError(
                f"an event of {large.received} bytes has the size {large.header.size} in its header, "
                f"{state.describe_position()}"
            )
        if is_last:
            self._handle_last_packet(large, at, stop)
        else:
            self._store_or_discard_packet(large, at, stop)

    def _store_or_discard_packet(self, large: MultiPacketEventProgress, at: int, stop: int) -> None:
        if large.split is None:
            self._batches.discard_packet(stop)
        else:
            offset = np.array([at - self._state.buffer.base], dtype=np.int64)
            self._batches.builder.add_packets(offset, stop - at)

    def _handle_last_packet(self, large: MultiPacketEventProgress, at: int, stop: int) -> None:
        state = self._state
        header, end = large.header, large.start + large.header.size
        is_left_out = header.log_pos == 0 and state.is_mariadb
        if end & POSITION_MASK_32 != header.log_pos and not is_left_out:
            raise MalformedStreamError(
                f"an event that ends at {end} has the end position {header.log_pos} in its header, "
                f"{state.describe_position()}"
            )
        if state.reader.crc_bytes and not large.has_valid_checksum:
            raise ChecksumMismatchError(
                f"the checksum of a {event_type_name(header.type)} event of {header.size} bytes "
                f"is wrong, {state.describe_position()}"
            )
        crc = large.checksum if state.reader.crc_bytes else large.crc
        state.large = None
        state.cursor = end
        if large.split is None:
            state.held.verify_last_transaction(np.array([large.start]), np.array([end]), lambda _event: crc)
            self._batches.discard_packet(stop)
            return
        self._store_or_discard_packet(large, at, stop)
        builder = self._batches.builder
        builder.events += 1
        builder.add_event_times(header.timestamp, header.timestamp)
        state.transactions.end_large_event(builder, large.split, end=end, crc=crc)
        if state.transactions.open is None:
            self._batches.mark_transaction_boundary()
