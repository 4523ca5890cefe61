"""Tracks the current binlog file and position in the replication stream from the source, including jumps over
transactions that the source does not send.

Checks that each binlog file is the expected file, and that the relay lacks no transaction from before that file.
"""

import numpy as np

from kingbus.base.pb.command_pb2 import FileStart
from kingbus.mysql.binlog.batch_cutter import EventBatchAssembler
from kingbus.mysql.binlog.errors import (
    BinlogFileNameReusedError,
    DumpStartsMidFileError,
    MalformedStreamError,
    PurgedTransactionsError,
    SourceLostStoredEventsError,
    TruncatedTransactionError,
)
from kingbus.mysql.binlog.event_types import MARIADB_EVENT_TYPE_COUNT_MIN, EventType
from kingbus.mysql.binlog.events import (
    FormatDescription,
    HeartbeatEvent,
    RotateEvent,
    decode_previous_gtids,
    previous_gtids_body,
)
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION, EventHeader
from kingbus.mysql.binlog.mariadb import decode_gtid_list, position_in_gtid_list
from kingbus.mysql.binlog.packet_layout import POSITION_MASK_32
from kingbus.mysql.binlog.stream_state import SharedStreamParserState


class SourceFileTracker:
    """Tracks which binlog file and position the source is sending, by handling ROTATE, FORMAT_DESCRIPTION,
    PREVIOUS_GTIDS, GTID_LIST and heartbeat events.
    """

    def __init__(self, state: SharedStreamParserState, batches: EventBatchAssembler) -> None:
        self._state = state
        self._batches = batches
        self._rotated_to = 0
        self._created_expected: int | None = None
        self._sender_id = 0
        # Whether the source passes on a file that another server wrote, as a relay does.
        self._is_relayed = False
        self.quiet_heartbeats = 0

    def rotate(self, rotate: RotateEvent, sender_id: int) -> None:
        """Handle a ROTATE event, with which the source, whose server id is `sender_id`, announces file and position."""
        state, self._sender_id = self._state, sender_id
        if rotate.file_name == state.file and rotate.position == state.cursor:
            return
        resume, is_first = state.resume, not state.file
        if is_first and resume.by_position:
            asked = (resume.file_name, resume.dump_position)
            if (rotate.file_name, rotate.position) != asked:
                raise MalformedStreamError(
                    f"the source starts with {rotate.file_name} at {rotate.position} instead of "
                    f"{resume.file_name} at {resume.dump_position}"
                )
        if not is_first:
            self._leave_current_binlog_file(rotate)
        state.is_held_file = is_first and bool(resume.file_name) and (rotate.file_name == resume.file_name)
        if state.is_held_file:
            state.held_end = resume.position
            self._created_expected = resume.file_created
        else:
            state.held_end = FIRST_EVENT_POSITION
            self._created_expected = resume.creation_time_by_stored_file.get(rotate.file_name)
            if rotate.position != FIRST_EVENT_POSITION and is_first:
                raise DumpStartsMidFileError(rotate.file_name, rotate.position)
            if rotate.position != FIRST_EVENT_POSITION:
                raise MalformedStreamError(
                    f"the source switched to binlog file {rotate.file_name} at position "
                    f"{rotate.position} instead of at the file's start"
                )
        state.file = rotate.file_name
        state.cursor = self._rotated_to = rotate.position
        state.batched_end = (resume.stored_end if state.is_held_file else None) or state.held_end
        state.expects_description = True
        state.expects_previous_gtids = False

    def _leave_current_binlog_file(self, rotate: RotateEvent) -> None:
        state = self._state
        if rotate.file_name == state.file:
            raise MalformedStreamError(
                f"the source sent a ROTATE within the current file {rotate.file_name}, to "
                f"position {rotate.position}, {state.describe_position()}"
            )
        if state.expects_description:
            raise MalformedStreamError(f"{state.file} has no FORMAT_DESCRIPTION event")
        if state.cursor < state.held_end:
            raise state.held.build_file_mismatch_error(
                f"{state.file} ends at position {state.cursor} at the source, "
                f"but the relay has it up to {state.held_end}"
            )
        if state.transactions.open is not None:
            raise TruncatedTransactionError(f"{state.file} ends at position {state.cursor} inside a transaction")
        if self._batches.builder.packets:
            state.expects_previous_gtids = False
            self._batches.emit_all_packets()

    def handle_format_description(self, at: int, stop: int, header: EventHeader, event: memoryview) -> None:
        """Handle the FORMAT_DESCRIPTION event at the start of a source's binlog file.

        For a new file, the event begins a new batch (Raft log entry). If the relay already stores the file, the event
        is only checked and discarded. Raises BinlogFileNameReusedError if its timestamp differs from the stored file's.
        """
        state = self._state
        if not state.expects_description:
            raise MalformedStreamError(f"the source sent a second FORMAT_DESCRIPTION, {state.describe_position()}")
        described = FormatDescription.decode(event)
        state.reader.crc_bytes = described.crc_bytes
        # Detect MariaDB, because from 11.7 on its events inside a transaction may have no end position in their header.
        state.is_mariadb = described.event_types >= MARIADB_EVENT_TYPE_COUNT_MIN
        state.verify_event_crc(event, header.type)
        state.expects_description = False
        self._is_relayed = header.server_id != self._sender_id
        state.transactions.begin_file()
        if self._created_expected not in {None, header.timestamp}:
            held = f"the relay's at {self._created_expected}"
            raise BinlogFileNameReusedError(
                f"the source's {state.file} was started at {header.timestamp}, "
                f"{held if self._created_expected else 'and the relay has purged one of that name'}"
            )
        if self._rotated_to != FIRST_EVENT_POSITION:
            state.held.verify_skip_within_stored_file(self._rotated_to)
            # Discard this FORMAT_DESCRIPTION event. Replication resumes in the middle of the binlog file, and the
            # source has only repeated the event from the file's start.
            self._batches.discard_packet(stop)
            return
        if header.log_pos != FIRST_EVENT_POSITION + header.size:
            raise MalformedStreamError(f"the FORMAT_DESCRIPTION of {state.file} gives its end as {header.log_pos}")
        if state.is_held_file:
            state.cursor += header.size
            self._batches.discard_packet(stop)
            return
        if self._created_expected is not None:
            raise MalformedStreamError(
                f"the source is sending binlog file {state.file} again, although the relay has already stored that file"
            )
        assert not self._batches.builder.packets
        self._batches.begin_batch_if_empty()
        self._batches.builder.file_start = FileStart(
            created=header.timestamp,
            server_version=described.server_version,
            checksum_algorithm=described.checksum,
            event_types=described.event_types,
        )
        state.expects_previous_gtids = True
        state.cursor += header.size
        self._batches.builder.add_packets(np.array([at - state.buffer.base]), stop - at)
        self._batches.builder.add_event_times(header.timestamp, header.timestamp)
        self._batches.builder.events += 1
        self._batches.mark_transaction_boundary()

    def previous_gtids(self, event: memoryview) -> None:
        """Handle a file's PREVIOUS_GTIDS event.

        Raises PurgedTransactionsError if the source's earlier files have transactions that the relay lacks.
        """
        state = self._state
        state.verify_event_crc(event, EventType.PREVIOUS_GTIDS)
        body = previous_gtids_body(event, crc_bytes=state.reader.crc_bytes)
        if state.cursor < state.held_end:
            state.held.verify_previous_gtids_match(body)
            return
        if not state.expects_previous_gtids:
            raise MalformedStreamError(
                f"the source sent an unexpected PREVIOUS_GTIDS event, {state.describe_position()}"
            )
        previous = decode_previous_gtids(event, crc_bytes=state.reader.crc_bytes)
        # Check for missing transactions before clearing `expects_previous_gtids`. While that flag is set, the new
        # file's first events are not written to the Raft log, so a PurgedTransactionsError leaves no trace of the file.
        if state.resume.gtid_mode and not state.resume.executed.contains(previous):
            raise PurgedTransactionsError(previous.subtract(state.resume.executed))
        start = self._batches.builder.file_start
        assert start is not None
        start.previous_gtids = body
        state.expects_previous_gtids = False

    def gtid_list(self, event: memoryview) -> None:
        """Handle the GTID_LIST event at the start of a MariaDB binlog file, and record its GTIDs as the file's
        PREVIOUS_GTIDS set. Raises PurgedTransactionsError if the source's earlier files have transactions that the
        relay lacks.
        """
        state = self._state
        state.verify_event_crc(event, EventType.GTID_LIST)
        previous = decode_gtid_list(event, crc_bytes=state.reader.crc_bytes)
        if state.cursor < state.held_end:
            state.held.verify_previous_gtids_match(previous.encode())
            return
        if not state.expects_previous_gtids:
            raise MalformedStreamError(f"the source sent an unexpected GTID_LIST event, {state.describe_position()}")
        last = position_in_gtid_list(event, crc_bytes=state.reader.crc_bytes)
        if not state.resume.follows_place and state.domains.has_gap_before_file(previous, last):
            raise PurgedTransactionsError(previous.subtract(state.resume.executed))
        start = self._batches.builder.file_start
        assert start is not None
        start.previous_gtids = previous.encode()
        state.expects_previous_gtids = False

    def heartbeat(self, heartbeat: HeartbeatEvent) -> None:
        """Handle a heartbeat event from the source by advancing to its binlog position. That position is ahead of the
        last received event if the source has skipped transactions that the relay already has.
        """
        state = self._state
        if heartbeat.file_name != state.file or state.expects_description:
            raise MalformedStreamError(
                f"the source unexpectedly sent a heartbeat for {heartbeat.file_name}, {state.describe_position()}"
            )
        position = heartbeat.position
        if not heartbeat.has_64_bit_position:
            position = state.cursor + ((position - state.cursor) & POSITION_MASK_32)
        self.quiet_heartbeats += position == state.cursor
        if not state.resume.gtid_mode:
            # Stop expecting PREVIOUS_GTIDS, because MySQL 5.6 writes that event only if it uses GTIDs.
            state.expects_previous_gtids = False
        self.skip_to_position(position, "heartbeat")

    def skip_to_position(self, position: int, what: str) -> None:
        """Advance the stream to binlog `position`, after the source has skipped transactions that the relay already
        has.

        `what` names the event that revealed the skip, for error messages. Raises a SourceStreamError if the source may
        not skip here, as inside a transaction.
        """
        state = self._state
        if state.resume.by_position and state.is_held_file and state.cursor < state.held_end:
            raise SourceLostStoredEventsError(
                f"{state.file} ends at position {state.cursor} at the source, "
                f"but the relay has it up to {state.held_end}"
            )
        if position == state.cursor:
            return
        if position < state.cursor or state.transactions.open is not None:
            raise MalformedStreamError(
                f"the source unexpectedly sent a {what} at {position}, {state.describe_position()}"
            )
        # A source that is a relay jumps over the range that it skipped at its own change of source, in any dump.
        # Without GTIDs there is no other way to ask for what follows.
        is_relay_skip = self._is_relayed and not state.resume.gtid_mode
        if state.resume.by_position and state.is_held_file and not is_relay_skip:
            raise MalformedStreamError(
                f"the source skips to {position} in a dump by position, {state.describe_position()}"
            )
        if state.is_held_file and state.cursor <= state.held_end and not is_relay_skip:
            state.held.verify_skip_within_stored_file(position)
        if self._batches.builder.packets:
            state.expects_previous_gtids = False
            self._batches.emit_all_packets()
        state.cursor = position
