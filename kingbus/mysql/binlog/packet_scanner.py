"""Splits the bytes from the source into MySQL packets, checks their sequence numbers, and passes each packet to the
right parser.

Consecutive ordinary binlog events go to `run_parser` in bulk. Artificial events, heartbeats, a binlog file's header
events and multi-packet events are rare, and are handled one by one.

MySQL splits an event of 16 MiB or more over several packets, and the relay may store those packets in several Raft log
entries.
"""

import numpy as np

from kingbus.mysql.binlog.batch_cutter import EventBatchAssembler
from kingbus.mysql.binlog.boundary import (
    EVENT_CLASS_BY_TYPE_CODE,
    EventBoundaryRole,
    IndexArray,
    classify_query_boundary_role,
)
from kingbus.mysql.binlog.errors import (
    ChecksumMismatchError,
    EventTooLargeError,
    FirstEventsReceivedError,
    FragmentedRowsError,
    MalformedStreamError,
    ReplicationStreamEndedError,
    exception_for_err_packet,
    parse_err_packet,
)
from kingbus.mysql.binlog.event_types import HEARTBEAT_TYPES, PARTIAL_ROW_DATA, EventType, event_type_name
from kingbus.mysql.binlog.events import HeartbeatEvent, RotateEvent, read_query_text
from kingbus.mysql.binlog.file_tracker import SourceFileTracker
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, FLAG_ARTIFICIAL_EVENT, EventHeader
from kingbus.mysql.binlog.packet_layout import (
    PACKET_EVENT_OFFSET,
    PACKET_EVENT_TYPE_OFFSET,
    PACKET_FLAGS_OFFSET,
    PACKET_LOG_POS_OFFSET,
    PARSED_INDIVIDUALLY_BY_EVENT_TYPE,
    POSITION_MASK_32,
)
from kingbus.mysql.binlog.receive_buffer import PACKET_HEADER_BYTES
from kingbus.mysql.binlog.run_parser import BulkEventParser
from kingbus.mysql.binlog.stream_state import MultiPacketEventProgress, SharedStreamParserState


class PacketScanner:
    """Splits the bytes received from the source into MySQL packets, checks their sequence numbers, and passes each
    packet to the parser for its kind of binlog event.
    """

    def __init__(
        self,
        state: SharedStreamParserState,
        batches: EventBatchAssembler,
        files: SourceFileTracker,
        *,
        batch_bytes: int,
        entry_bytes_max: int,
        head_only: bool,
    ) -> None:
        self._state = state
        self._batches = batches
        self._files = files
        self._runs = BulkEventParser(state, batches, files)
        self._large = MultiPacketEventParser(state, batches)
        self._batch_bytes = batch_bytes
        self._entry_bytes_max = entry_bytes_max
        self._head_only = head_only

    def scan_next_packets(self, *, idle: bool) -> bool:
        """Parse buffered MySQL packets, up to about the size of one Raft log entry, and return whether another call may
        make progress. Unless the connection is `idle`, wait until that many bytes are buffered.
        """
        buffer, builder = self._state.buffer, self._batches.builder
        if not idle and len(buffer) < self._batch_bytes:
            return False
        at = buffer.base + builder.bytes
        offsets, stop = buffer.find_complete_packets(at, max(at + 1, buffer.base + self._batch_bytes))
        is_full = False
        if len(offsets) and stop - buffer.base > self._entry_bytes_max:
            # Leave the last packet for the next Raft log entry, because it would make the current entry exceed the
            # maximum entry size.
            stop, offsets = int(offsets[-1]), offsets[:-1]
            is_full = True
        if len(offsets):
            self._validate_and_parse_packets(offsets, stop)
        is_full |= self._batches.builder.bytes >= self._batch_bytes and not self._state.expects_previous_gtids
        if is_full:
            self._batches.emit_all_packets()
        return is_full or bool(len(offsets))

    def _validate_and_parse_packets(self, offsets: IndexArray, stop: int) -> None:
        """Check the sequence numbers of the MySQL packets that start at `offsets` in the receive buffer, and parse
        their binlog events. The last packet ends at offset `stop`.
        """
        state = self._state
        buffer = state.buffer
        bytes8, u32 = buffer.bytes8, buffer.unaligned_int_view("<u4")
        numbers = bytes8[offsets + 3]
        wrong = numbers != (np.arange(len(numbers)) + state.sequence).astype(np.uint8)
        if state.is_numbered and wrong.any():
            at = int(wrong.argmax())
            # Before raising the error, process the packets that precede the packet with the wrong sequence number.
            if at:
                self._validate_and_parse_packets(offsets[:at], int(offsets[at]))
            raise MalformedStreamError(
                f"the source sent packet sequence number {numbers[at]} instead of "
                f"{state.sequence}, {state.describe_position()}"
            )
        state.sequence = (state.sequence + len(numbers)) & 0xFF
        stops = np.append(offsets[1:], stop)
        lengths = stops - offsets - PACKET_HEADER_BYTES
        full = lengths == state.packet_length_max
        continues = np.empty_like(full)
        continues[0] = state.large is not None
        continues[1:] = full[:-1]
        special = full | continues
        special |= lengths <= EVENT_HEADER_BYTES
        special |= bytes8[offsets + PACKET_HEADER_BYTES] != 0
        special |= PARSED_INDIVIDUALLY_BY_EVENT_TYPE[bytes8[offsets + PACKET_EVENT_TYPE_OFFSET]]
        unplaced = u32[offsets + PACKET_LOG_POS_OFFSET] == 0
        if state.is_mariadb:
            unplaced &= (buffer.unaligned_int_view("<u2")[offsets + PACKET_FLAGS_OFFSET] & FLAG_ARTIFICIAL_EVENT) != 0
        special |= unplaced
        # The packet offsets stay valid during this loop: discarding a packet, such as a heartbeat, only advances the
        # receive buffer's start offset and never moves data.
        first = 0
        for at in np.flatnonzero(special).tolist():
            if first < at:
                self._runs.parse(offsets[first:at], stops[first:at])
            self._handle_special_packet(int(offsets[at]), int(stops[at]))
            state.end_if_range_is_received()
            first = at + 1
        if first < len(offsets):
            self._runs.parse(offsets[first:], stops[first:])
        self._update_open_transaction_size()

    def _update_open_transaction_size(self) -> None:
        state = self._state
        large = 0 if state.large is None else state.large.received
        if state.transactions.open is None:
            state.open_transaction_bytes = 0
        else:
            state.open_transaction_bytes = state.cursor - state.transactions.open_transaction_start + large

    def _handle_special_packet(self, at: int, stop: int) -> None:
        """Handle one MySQL packet that the bulk parser cannot take: an EOF or ERR packet, a heartbeat, an artificial
        event, a binlog file's header event, or part of a multi-packet event.
        """
        state = self._state
        data, length = state.buffer.data, stop - at - PACKET_HEADER_BYTES
        if state.large is not None:
            self._large.add(state.large, at, stop)
            return
        if length == 0:
            raise MalformedStreamError(f"the source sent an empty packet, {state.describe_position()}")
        mark = data[at + PACKET_HEADER_BYTES]
        payload = state.buffer.view[at + PACKET_HEADER_BYTES : stop]
        if mark == 0xFE and length < 9:
            raise ReplicationStreamEndedError("the source ended the stream")
        if mark == 0xFF:
            raise exception_for_err_packet(*parse_err_packet(bytes(payload)))
        if mark != 0 or length <= EVENT_HEADER_BYTES:
            raise MalformedStreamError(
                f"a packet of {length} bytes starts with {mark:#04x}, {state.describe_position()}"
            )
        event = payload[1:]
        header = EventHeader.decode(event)
        if length == state.packet_length_max:
            self._large.handle_first_packet(at, stop, header)
            return
        if header.size != len(event):
            raise MalformedStreamError(
                f"an event of {len(event)} bytes has the size {header.size} in its header, {state.describe_position()}"
            )
        self._handle_special_event(at, stop, header, event)

    def _handle_special_event(self, at: int, stop: int, header: EventHeader, event: memoryview) -> None:
        state = self._state
        is_rotate = header.type == EventType.ROTATE
        if is_rotate and header.log_pos == 0 and header.is_artificial:
            state.verify_event_crc(event, header.type)
            self._files.rotate(RotateEvent.decode(event, crc_bytes=state.reader.crc_bytes), header.server_id)
            self._batches.discard_packet(stop)
        elif not state.file:
            raise MalformedStreamError(
                f"the stream starts with {event_type_name(header.type)} instead of a ROTATE event"
            )
        elif header.type == EventType.FORMAT_DESCRIPTION:
            self._files.handle_format_description(at, stop, header, event)
        elif header.type in HEARTBEAT_TYPES:
            state.verify_event_crc(event, header.type)
            self._files.heartbeat(HeartbeatEvent.decode(event, crc_bytes=state.reader.crc_bytes))
            self._batches.discard_packet(stop)
        elif header.type == EventType.START_ENCRYPTION:
            self._handle_start_encryption(at, stop, header, event)
        elif header.type == EventType.GTID_LIST and header.is_artificial:
            state.verify_event_crc(event, header.type)
            # MariaDB sends an artificial GTID_LIST event after it has skipped transactions that the relay already has.
            # Advance to the binlog position in that event, as for a MySQL heartbeat.
            position = state.cursor + ((header.log_pos - state.cursor) & POSITION_MASK_32)
            self._files.skip_to_position(position, "GTID_LIST")
            self._batches.discard_packet(stop)
        elif (
            header.log_pos == 0
            and (state.cursor + header.size) & POSITION_MASK_32
            and (header.is_artificial or not state.is_mariadb)
        ):
            raise MalformedStreamError(
                f"the source unexpectedly sent an artificial {event_type_name(header.type)} event, "
                f"{state.describe_position()}"
            )
        else:
            if header.type == EventType.PREVIOUS_GTIDS:
                self._files.previous_gtids(event)
            elif header.type == EventType.GTID_LIST:
                self._files.gtid_list(event)
            self._runs.parse(np.array([at]), np.array([stop]))
            if self._head_only and header.type in {EventType.PREVIOUS_GTIDS, EventType.GTID_LIST}:
                raise FirstEventsReceivedError(f"the requested first events of binlog file {state.file} were received")

    def _handle_start_encryption(self, at: int, stop: int, header: EventHeader, event: memoryview) -> None:
        """Handle the START_ENCRYPTION event of a MariaDB binlog file that is encrypted on the source's disk; the source
        decrypts the events before sending them.

        The event is a regular part of the file, between FORMAT_DESCRIPTION and GTID_LIST.
        """
        state = self._state
        if header.log_pos == 0:
            state.verify_event_crc(event, header.type)
            # Discard this START_ENCRYPTION event. Replication resumes in the middle of the binlog file, and the source
            # has only repeated the event from the file's start.
            self._batches.discard_packet(stop)
            return
        expects_gtid_list = state.expects_previous_gtids
        self._runs.parse(np.array([at]), np.array([stop]))
        state.expects_previous_gtids = expects_gtid_list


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
