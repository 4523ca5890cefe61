"""Cuts a source's stream into batches for the log.

Decides what of the stream is stored. Checks sequence numbers, checksums and positions, follows file
changes, skips what the relay already has after a resume, and finds gaps and transaction boundaries.
Bytes are read into `free` (or passed to `receive`), and complete batches are returned by `take`.

Speed: runs of packets are handled with numpy and a single call of zlib. Artificial events,
heartbeats, a file's first two events, and events of 16 MiB or more are rare, and handled one by
one.

Memory: at most one batch and one packet of 16 MiB are held (`ReceiveBuffer`).

`take` raises an error of `binlog.errors` after it has returned everything before the error.
"""

from dataclasses import dataclass
from typing import Final

import numpy as np

from kingbus.binlog.batch import BatchBuilder, Run
from kingbus.binlog.boundary import CLASS_OF_TYPE, EventClass, Indexes, classify_query
from kingbus.binlog.checksum import CRC_BYTES, are_intact, is_intact
from kingbus.binlog.errors import (
    BeginsInsideError,
    ChecksumMismatchError,
    DifferentFileError,
    EventTooLargeError,
    GapError,
    HalfTransactionError,
    HeadReceivedError,
    MalformedEventError,
    MalformedStreamError,
    SourceError,
    SourceLostTailError,
    StreamEndedError,
    error_fields,
    error_packet,
)
from kingbus.binlog.event_reader import EventReader
from kingbus.binlog.event_types import HEARTBEAT_TYPES, MARIADB_EVENT_TYPES_MIN, EventType, name_of
from kingbus.binlog.events import (
    FormatDescription,
    Heartbeat,
    Rotate,
    decode_previous_gtids,
    previous_gtids_body,
    query_text,
)
from kingbus.binlog.few_events import FEW_BYTES_MAX, read_few
from kingbus.binlog.header import FIRST_POSITION, FLAG_ARTIFICIAL, HEADER_BYTES, EventHeader
from kingbus.binlog.large_event import LargeEvent
from kingbus.binlog.mariadb import decode_gtid_list, position_in_gtid_list
from kingbus.binlog.mariadb_domains import Domains
from kingbus.binlog.receive_buffer import PACKET_HEADER, PACKET_LENGTH_MAX, ReceiveBuffer
from kingbus.binlog.resume import HeldPart, ResumePoint
from kingbus.binlog.transactions import Transactions
from kingbus.crc import crc32
from kingbus.pb.command_pb2 import EventBatch, FileStart, LastTransaction

__all__ = ["BATCH_BYTES", "ENTRY_BYTES_MAX", "IngestStream", "IngestedBatch", "ResumePoint"]

BATCH_BYTES: Final = 1 << 20
"""The approximate size of a batch under load. Large enough to make the fixed costs negligible (a
proposal, an fdatasync, some forty numpy calls), and small enough to take only about 10 ms."""

ENTRY_BYTES_MAX: Final = PACKET_LENGTH_MAX + PACKET_HEADER
"""The longest packet must fit into an entry."""

_U32: Final = 0xFFFF_FFFF
_EVENT: Final = PACKET_HEADER + 1  # the event's offset in a packet, after the OK byte
_TYPE: Final = _EVENT + 4
_SIZE: Final = _EVENT + 9
_LOG_POS: Final = _EVENT + 13
_FLAGS: Final = _EVENT + 17

_ONE_BY_ONE: Final = np.zeros(256, dtype=np.bool_)
_ONE_BY_ONE[
    [
        EventType.FORMAT_DESCRIPTION,
        EventType.PREVIOUS_GTIDS,
        EventType.GTID_LIST,
        EventType.START_ENCRYPTION,
        *sorted(HEARTBEAT_TYPES),
    ]
] = True


_BETWEEN_GROUPS: Final = frozenset(
    (
        EventType.GTID_MARIADB,
        EventType.BINLOG_CHECKPOINT,
        EventType.INCIDENT,
        EventType.ROTATE,
        EventType.STOP,
    )
)
"""Events that can follow groups that MariaDB has left out."""


@dataclass(frozen=True, slots=True, kw_only=True)
class IngestedBatch:
    """The content of an entry: complete metadata, and packets."""

    meta: EventBatch
    packets: bytes
    events: int


class IngestStream:
    """A source's stream after a dump command. Do not use it again after an error."""

    def __init__(
        self,
        resume: ResumePoint,
        *,
        verify_checksums: bool = True,
        batch_bytes: int = BATCH_BYTES,
        entry_bytes_max: int = ENTRY_BYTES_MAX,
        first_rotate_has_crc: bool = True,
        packet_length_max: int = PACKET_LENGTH_MAX,
        is_numbered: bool = True,
        head_only: bool = False,
    ) -> None:
        """`first_rotate_has_crc`: the connection announced a checksum other than NONE.

        `is_numbered`: packets have consecutive numbers. On compressed connections a source skips
        some of them.

        `head_only`: end with HeadReceivedError after the first events of a file.

        `packet_length_max` is set lower by tests, so that events of several packets need not have
        16 MiB.
        """
        assert entry_bytes_max >= ENTRY_BYTES_MAX
        assert 0 < batch_bytes <= entry_bytes_max
        self._resume = resume
        self._verify = verify_checksums
        self._batch_bytes = batch_bytes
        self._entry_bytes_max = entry_bytes_max
        self._packet_length_max = packet_length_max
        self._is_numbered = is_numbered
        self._head_only = head_only
        self._buffer = ReceiveBuffer(
            bytes_usual=batch_bytes * 2, bytes_max=batch_bytes + ENTRY_BYTES_MAX
        )
        self._reader = EventReader(self._buffer, crc_bytes=CRC_BYTES if first_rotate_has_crc else 0)
        self._executed = resume.executed
        self._ready: list[IngestedBatch] = []
        self._failure: SourceError | None = None
        self._sequence = 1  # the next packet's; the dump command had 0
        self._batch_sequence = 0

        self._file = ""
        self._wants_description = False
        self._wants_previous_gtids = False
        self._is_mariadb = False
        self._rotated_to = 0
        self._is_held_file = False
        self._created_expected: int | None = None
        self._known = FIRST_POSITION  # the stored end of the current file
        self._cursor = 0  # the next event's position in the current file
        self._stored = 0  # the end of the batches so far, or of what was stored before
        self._held = HeldPart(resume)
        self._domains = Domains(resume)
        self._transactions = Transactions(
            resume.executed, self._domains, gtid_mode=resume.gtid_mode
        )
        self._large: LargeEvent | None = None
        self._builder = BatchBuilder(0)

        self.open_transaction_bytes = 0
        """Bytes of the open transaction at the end of the scanned part."""
        self.events = 0
        """Events in all batches so far."""
        self.bytes = 0
        """Bytes of packets in all batches so far."""
        self.last_event_time = 0
        """The timestamp of the last batched event that has one, in seconds."""
        self.quiet_heartbeats = 0
        """Heartbeats with which the source said that it had nothing more."""

    # -- bytes in, batches out --------------------------------------------------------------

    def free(self) -> memoryview:
        """Free memory for reading the socket (256 KiB or more). Then call `wrote`."""
        try:
            return self._buffer.free()
        except BufferError:
            self._advance(idle=False)
            return self._buffer.free()

    def wrote(self, count: int) -> None:
        """`count` bytes were read into the memory from `free`."""
        self._buffer.wrote(count)
        if self._failure is not None:
            self._buffer.base = self._buffer.end

    @property
    def has_failed(self) -> bool:
        """Whether `take` will raise an error after returning everything before it."""
        return self._failure is not None

    @property
    def is_going_on(self) -> bool:
        """Whether the stream was found to continue where the relay ends."""
        return bool(self._file) and not self._wants_description and self._cursor >= self._known

    @property
    def skipped(self) -> tuple[str, int, int] | None:
        """File, start and end of what the source has left out after the last batch, if that is the
        last thing it said. It leaves out only what the relay had when it asked for the dump.
        """
        is_between = not self._builder.packets and self._transactions.open is None
        if is_between and self._large is None and self.is_going_on and self._cursor > self._stored:
            return self._file, self._stored, self._cursor
        return None

    def receive(self, data: memoryview | bytearray | bytes) -> None:
        """Adds a copy of received bytes."""
        view = memoryview(data)
        while view and self._failure is None:
            room = self.free()
            count = min(len(room), len(view))
            room[:count] = view[:count]
            self._buffer.wrote(count)
            view = view[count:]

    def fail(self, error: SourceError) -> None:
        """End the stream with an error that was found outside of it."""
        if self._failure is None:
            self._advance(idle=True)
        if self._failure is None:
            self._fail(error)

    def take(self, *, idle: bool) -> list[IngestedBatch]:
        """The complete batches.

        With `idle` there is nothing more to read now, so everything up to the end of the last
        transaction is returned. An open transaction is only returned in full batches. Raises
        SourceError after everything before the error was returned.
        """
        self._advance(idle=idle)
        ready, self._ready = self._ready, []
        if not ready and self._failure is not None:
            raise self._failure
        return ready

    def _advance(self, *, idle: bool) -> None:
        if self._failure is not None:
            return
        try:
            if idle:
                self._take_few()
            while self._step(idle=idle):
                pass
            if idle:
                self._emit_visible()
        except SourceError as error:
            self._fail(self._explained(error))
        except MalformedEventError as error:
            self._fail(self._explained(MalformedStreamError(f"{error}, {self._place()}")))

    def _explained(self, error: SourceError) -> SourceError:
        """Asked for a position at which no event begins, a source may send any bytes as one."""
        resume = self._resume
        is_first = self._is_held_file and self._cursor == resume.dump_position > FIRST_POSITION
        if (
            isinstance(error, MalformedStreamError)
            and resume.by_position
            and resume.gtid_mode
            and is_first
            and self._cursor < self._known
            and not self._wants_description
        ):
            return self._held.differs(f"the relay's last transaction is not there: {error}")
        return error

    def _fail(self, error: SourceError) -> None:
        """Returns what was complete before the error; the next session asks for the rest again."""
        self._failure = error
        try:
            self._emit_visible()
        except SourceError as second:
            self._failure = second
        self._buffer.base = self._buffer.end  # not needed any more; frees memory for what follows

    def _place(self) -> str:
        return f"in {self._file or 'the first event'} at position {self._cursor}"

    def _take_few(self) -> None:
        """Makes a batch of a few small transactions, if nothing else was received."""
        buffer, transactions = self._buffer, self._transactions
        if (
            not 0 < len(buffer) <= min(FEW_BYTES_MAX, self._batch_bytes)
            or not transactions.has_lengths
            or transactions.open is not None
            or self._large is not None
            or self._builder.packets
            or self._wants_previous_gtids
            or self._wants_description
            or self._cursor < self._known
            or not (self._is_numbered and self._resume.gtid_mode and self._reader.crc_bytes)
        ):
            return
        few = read_few(
            buffer.data,
            buffer.view,
            buffer.base,
            buffer.end,
            number=self._sequence,
            position=self._cursor,
            length_max=self._packet_length_max,
        )
        if few is None:
            return
        self._begin_batch()
        builder, crc_at = self._builder, self._crc_before
        builder.add_packets(np.array(few.offsets), len(buffer))
        builder.events = len(few.offsets)
        builder.add_times(few.first_time, few.last_time)
        builder.add_transactions(np.array(few.starts), few.runs)
        builder.closed = len(few.starts)
        builder.last_transaction = LastTransaction(
            start_position=few.last_start,
            end_position=few.end,
            first_event_crc=crc_at(few.last_first),
            last_event_crc=crc_at(few.last_last),
        )
        self._sequence = (self._sequence + builder.packets) & 0xFF
        self._cursor = few.end
        self.open_transaction_bytes = 0
        self._mark_visible()
        self._emit_all()

    def _crc_before(self, stop: int) -> int:
        """The checksum at the end of an event."""
        return int.from_bytes(self._buffer.view[stop - CRC_BYTES : stop], "little")

    def _step(self, *, idle: bool) -> bool:
        """Scans the packets of about one batch; returns whether there may be more."""
        buffer, builder = self._buffer, self._builder
        if not idle and len(buffer) < self._batch_bytes:
            return False
        at = buffer.base + builder.bytes
        offsets, stop = buffer.walk(at, max(at + 1, buffer.base + self._batch_bytes))
        is_full = False
        if len(offsets) and stop - buffer.base > self._entry_bytes_max:
            stop, offsets = int(offsets[-1]), offsets[:-1]  # it needs an entry of its own
            is_full = True
        if len(offsets):
            self._look_at(offsets, stop)
        is_full |= self._builder.bytes >= self._batch_bytes and not self._wants_previous_gtids
        if is_full:
            self._emit_all()
        return is_full or bool(len(offsets))

    # -- packets ----------------------------------------------------------------------------

    def _look_at(self, offsets: Indexes, stop: int) -> None:
        """Processes the packets at `offsets` in the buffer, the last of which ends at `stop`."""
        buffer = self._buffer
        bytes8, u32 = buffer.bytes8, buffer.unaligned("<u4")
        numbers = bytes8[offsets + 3]
        wrong = numbers != (np.arange(len(numbers)) + self._sequence).astype(np.uint8)
        if self._is_numbered and wrong.any():
            at = int(wrong.argmax())
            if at:  # keep the packets before it
                self._look_at(offsets[:at], int(offsets[at]))
            raise MalformedStreamError(
                f"packet sequence number {numbers[at]} instead of {self._sequence}, {self._place()}"
            )
        self._sequence = (self._sequence + len(numbers)) & 0xFF
        stops = np.append(offsets[1:], stop)
        lengths = stops - offsets - PACKET_HEADER
        full = lengths == self._packet_length_max
        continues = np.empty_like(full)
        continues[0] = self._large is not None
        continues[1:] = full[:-1]
        special = full | continues
        special |= lengths <= HEADER_BYTES
        special |= bytes8[offsets + PACKET_HEADER] != 0
        special |= _ONE_BY_ONE[bytes8[offsets + _TYPE]]
        unplaced = u32[offsets + _LOG_POS] == 0
        if self._is_mariadb:
            unplaced &= (buffer.unaligned("<u2")[offsets + _FLAGS] & FLAG_ARTIFICIAL) != 0
        special |= unplaced
        # Removing a packet moves `base`, never the data in the buffer.
        first = 0
        for at in np.flatnonzero(special).tolist():
            if first < at:
                self._ordinary(offsets[first:at], stops[first:at])
            self._one(int(offsets[at]), int(stops[at]))
            first = at + 1
        if first < len(offsets):
            self._ordinary(offsets[first:], stops[first:])
        self._note_open_bytes()

    def _note_open_bytes(self) -> None:
        large = 0 if self._large is None else self._large.received
        if self._transactions.open is None:
            self.open_transaction_bytes = 0
        else:
            self.open_transaction_bytes = self._cursor - self._transactions.open_position + large

    def _one(self, at: int, stop: int) -> None:
        """A packet that needs special treatment, or whose event spans several packets."""
        data, length = self._buffer.data, stop - at - PACKET_HEADER
        if self._large is not None:
            self._continue_large(self._large, at, stop)
            return
        if length == 0:
            raise MalformedStreamError(f"an empty packet, {self._place()}")
        mark = data[at + PACKET_HEADER]
        payload = self._buffer.view[at + PACKET_HEADER : stop]
        if mark == 0xFE and length < 9:
            raise StreamEndedError("the source ended the stream")
        if mark == 0xFF:
            raise error_packet(*error_fields(bytes(payload)))
        if mark != 0 or length <= HEADER_BYTES:
            raise MalformedStreamError(
                f"a packet of {length} bytes starts with {mark:#04x}, {self._place()}"
            )
        event = payload[1:]
        header = EventHeader.decode(event)
        if length == self._packet_length_max:
            self._begin_large(at, stop, header)
            return
        if header.size != len(event):
            raise MalformedStreamError(
                f"an event of {len(event)} bytes has the size {header.size} in its header, "
                f"{self._place()}"
            )
        self._one_event(at, stop, header, event)

    def _one_event(self, at: int, stop: int, header: EventHeader, event: memoryview) -> None:
        is_rotate = header.type == EventType.ROTATE
        if is_rotate and header.log_pos == 0 and header.is_artificial:
            self._check_crc(event, header.type)
            self._rotate(Rotate.decode(event, crc_bytes=self._reader.crc_bytes))
            self._drop(stop)
        elif not self._file:
            raise MalformedStreamError(
                f"the stream starts with {name_of(header.type)} instead of a ROTATE event"
            )
        elif header.type == EventType.FORMAT_DESCRIPTION:
            self._format_description(at, stop, header, event)
        elif header.type in HEARTBEAT_TYPES:
            self._check_crc(event, header.type)
            self._heartbeat(Heartbeat.decode(event, crc_bytes=self._reader.crc_bytes))
            self._drop(stop)
        elif header.type == EventType.START_ENCRYPTION:
            self._start_encryption(at, stop, header, event)
        elif header.type == EventType.GTID_LIST and header.is_artificial:
            self._check_crc(event, header.type)
            # Like MySQL's heartbeat: the end of skipped events.
            self._goes_on_at(self._cursor + ((header.log_pos - self._cursor) & _U32), "GTID_LIST")
            self._drop(stop)
        elif (
            header.log_pos == 0
            and (self._cursor + header.size) & _U32
            and (header.is_artificial or not self._is_mariadb)
        ):
            raise MalformedStreamError(
                f"an artificial {name_of(header.type)} event, {self._place()}"
            )
        else:
            if header.type == EventType.PREVIOUS_GTIDS:
                self._previous_gtids(event)
            elif header.type == EventType.GTID_LIST:
                self._gtid_list(event)
            self._ordinary(np.array([at]), np.array([stop]))
            if self._head_only and header.type in {EventType.PREVIOUS_GTIDS, EventType.GTID_LIST}:
                raise HeadReceivedError(f"the head of {self._file} was received")

    def _drop(self, stop: int) -> None:
        """Removes a packet that ends at `stop`; everything before it becomes a batch."""
        if self._builder.packets:
            self._emit_all()
        self._buffer.base = stop

    def _check_crc(self, event: memoryview, type_: int) -> None:
        if self._verify and self._reader.crc_bytes and not is_intact(event):
            raise ChecksumMismatchError(
                f"the checksum of a {name_of(type_)} event is wrong, {self._place()}"
            )

    # -- files ------------------------------------------------------------------------------

    def _rotate(self, rotate: Rotate) -> None:
        """The source announces the next file and position."""
        if rotate.file_name == self._file and rotate.position == self._cursor:
            return
        resume, is_first = self._resume, not self._file
        if is_first and resume.by_position:
            asked = (resume.file_name, resume.dump_position)
            if (rotate.file_name, rotate.position) != asked:
                raise MalformedStreamError(
                    f"the source starts with {rotate.file_name} at {rotate.position} instead of "
                    f"{resume.file_name} at {resume.dump_position}"
                )
        if not is_first:
            self._leave_file(rotate)
        self._is_held_file = (
            is_first and bool(resume.file_name) and (rotate.file_name == resume.file_name)
        )
        if self._is_held_file:
            self._known = resume.position
            self._created_expected = resume.file_created
        else:
            self._known = FIRST_POSITION
            self._created_expected = resume.held_files.get(rotate.file_name)
            if rotate.position != FIRST_POSITION and is_first:
                raise BeginsInsideError(rotate.file_name, rotate.position)
            if rotate.position != FIRST_POSITION:
                raise MalformedStreamError(
                    f"the source continues with {rotate.file_name} at position {rotate.position}"
                )
        self._file = rotate.file_name
        self._cursor = self._rotated_to = rotate.position
        self._stored = self._known
        self._wants_description = True
        self._wants_previous_gtids = False

    def _leave_file(self, rotate: Rotate) -> None:
        if rotate.file_name == self._file:
            raise MalformedStreamError(
                f"the source rotates to {rotate.file_name} at {rotate.position}, {self._place()}"
            )
        if self._wants_description:
            raise MalformedStreamError(f"{self._file} has no FORMAT_DESCRIPTION event")
        if self._cursor < self._known:
            raise self._held.differs(
                f"{self._file} ends at position {self._cursor} at the source, "
                f"but the relay has it up to {self._known}"
            )
        if self._transactions.open is not None:
            raise HalfTransactionError(
                f"{self._file} ends at position {self._cursor} inside a transaction"
            )
        if self._builder.packets:
            self._wants_previous_gtids = False
            self._emit_all()

    def _format_description(
        self, at: int, stop: int, header: EventHeader, event: memoryview
    ) -> None:
        if not self._wants_description:
            raise MalformedStreamError(f"a second FORMAT_DESCRIPTION, {self._place()}")
        described = FormatDescription.decode(event)
        self._reader.crc_bytes = described.crc_bytes
        # From 11.7 on, events that are cached before they are written only have the end position.
        self._is_mariadb = described.event_types >= MARIADB_EVENT_TYPES_MIN
        self._check_crc(event, header.type)
        self._wants_description = False
        self._transactions.begin_file()
        if self._created_expected not in {None, header.timestamp}:
            held = f"the relay's at {self._created_expected}"
            raise DifferentFileError(
                f"the source's {self._file} was started at {header.timestamp}, "
                f"{held if self._created_expected else 'and the relay has purged one of that name'}"
            )
        if self._rotated_to != FIRST_POSITION:
            self._held.check_skip(self._rotated_to)
            self._drop(stop)  # a copy, sent before the requested position
            return
        if header.log_pos != FIRST_POSITION + header.size:
            raise MalformedStreamError(
                f"the FORMAT_DESCRIPTION of {self._file} gives its end as {header.log_pos}"
            )
        if self._is_held_file:
            self._cursor += header.size
            self._drop(stop)
            return
        if self._created_expected is not None:
            raise MalformedStreamError(f"the source sends {self._file} again")
        assert not self._builder.packets
        self._begin_batch()
        self._builder.file_start = FileStart(
            created=header.timestamp,
            server_version=described.server_version,
            checksum_algorithm=described.checksum,
            event_types=described.event_types,
        )
        self._wants_previous_gtids = True
        self._cursor += header.size
        self._builder.add_packets(np.array([at - self._buffer.base]), stop - at)
        self._builder.add_times(header.timestamp, header.timestamp)
        self._builder.events += 1
        self._mark_visible()

    def _previous_gtids(self, event: memoryview) -> None:
        self._check_crc(event, EventType.PREVIOUS_GTIDS)
        body = previous_gtids_body(event, crc_bytes=self._reader.crc_bytes)
        if self._cursor < self._known:
            self._held.check_head(body)
            return
        if not self._wants_previous_gtids:
            raise MalformedStreamError(f"a PREVIOUS_GTIDS event, {self._place()}")
        previous = decode_previous_gtids(event, crc_bytes=self._reader.crc_bytes)
        # Checked first, because a batch must not be returned without it while it is expected.
        if self._resume.gtid_mode and not self._executed.contains(previous):
            raise GapError(previous.subtract(self._executed))
        start = self._builder.file_start
        assert start is not None
        start.previous_gtids = body
        self._wants_previous_gtids = False

    def _gtid_list(self, event: memoryview) -> None:
        """MariaDB's equivalent of PREVIOUS_GTIDS, which is stored in the same form."""
        self._check_crc(event, EventType.GTID_LIST)
        previous = decode_gtid_list(event, crc_bytes=self._reader.crc_bytes)
        if self._cursor < self._known:
            self._held.check_head(previous.encode())
            return
        if not self._wants_previous_gtids:
            raise MalformedStreamError(f"a GTID_LIST event, {self._place()}")
        last = position_in_gtid_list(event, crc_bytes=self._reader.crc_bytes)
        if self._domains.lacks(previous, last):
            raise GapError(previous.subtract(self._executed))
        start = self._builder.file_start
        assert start is not None
        start.previous_gtids = previous.encode()
        self._wants_previous_gtids = False

    def _start_encryption(self, at: int, stop: int, header: EventHeader, event: memoryview) -> None:
        """MariaDB's file is encrypted, but its events are sent in plain text.

        This event is in the file, between the first event and the GTID_LIST.
        """
        if header.log_pos == 0:
            self._check_crc(event, header.type)
            self._drop(stop)  # a copy, sent before the requested position
            return
        wants_gtid_list = self._wants_previous_gtids
        self._ordinary(np.array([at]), np.array([stop]))
        self._wants_previous_gtids = wants_gtid_list

    def _heartbeat(self, heartbeat: Heartbeat) -> None:
        """The source's position, which may be after skipped events: a gap for the relay."""
        if heartbeat.file_name != self._file or self._wants_description:
            raise MalformedStreamError(f"a heartbeat for {heartbeat.file_name}, {self._place()}")
        position = heartbeat.position
        if not heartbeat.is_whole:
            position = self._cursor + ((position - self._cursor) & _U32)
        self.quiet_heartbeats += position == self._cursor
        self._goes_on_at(position, "heartbeat")

    def _goes_on_at(self, position: int, what: str) -> None:
        """Continue at this position. If it is not the current one, there is a gap."""
        if self._resume.by_position and self._is_held_file and self._cursor < self._known:
            raise SourceLostTailError(
                f"{self._file} ends at position {self._cursor} at the source, "
                f"but the relay has it up to {self._known}"
            )
        if position == self._cursor:
            return
        if position < self._cursor or self._transactions.open is not None:
            raise MalformedStreamError(f"a {what} at {position}, {self._place()}")
        if self._resume.by_position and self._is_held_file:
            raise MalformedStreamError(
                f"the source skips to {position} in a dump by position, {self._place()}"
            )
        if self._is_held_file and self._cursor <= self._known:
            self._held.check_skip(position)
        if self._builder.packets:
            self._wants_previous_gtids = False
            self._emit_all()
        self._cursor = position

    # -- events of 16 MiB and more ----------------------------------------------------------

    def _begin_large(self, at: int, stop: int, header: EventHeader) -> None:
        event = self._buffer.view[at + _EVENT : stop]
        if not self._file or self._wants_description:
            raise MalformedStreamError("an event before the FORMAT_DESCRIPTION of its file")
        code = int(CLASS_OF_TYPE[header.type])
        if header.type == EventType.QUERY:
            text = query_text(event, crc_bytes=self._reader.crc_bytes, size=header.size)
            code = classify_query(text)
        if _ONE_BY_ONE[header.type] or code in {EventClass.GTID, EventClass.FILE}:
            # Only PREVIOUS_GTIDS can be this large, with a million intervals.
            raise EventTooLargeError(
                f"a {name_of(header.type)} event of {header.size} bytes, {self._place()}"
            )
        if header.size < len(event):
            raise MalformedStreamError(
                f"an event of {len(event)} bytes or more has the size {header.size} in its header, "
                f"{self._place()}"
            )
        large = LargeEvent(header=header, start=self._cursor)
        if self._cursor == self._known:
            self._held.check_next(header.type)
        if self._cursor >= self._known:
            self._begin_batch()
            large.split = self._transactions.begin_large(
                self._builder,
                code,
                position=self._cursor,
                end=self._cursor + header.size,
                file=self._file,
            )
        else:
            types, starts = np.array([header.type], dtype=np.uint8), np.array([self._cursor])
            self._held.check_events(types, starts, starts + header.size)
        large.take(event, crc_bytes=self._reader.crc_bytes)
        self._keep_large(large, at, stop)
        self._large = large

    def _continue_large(self, large: LargeEvent, at: int, stop: int) -> None:
        if large.split is not None and not self._builder.packets:
            self._begin_batch()
        large.take(self._buffer.view[at + PACKET_HEADER : stop], crc_bytes=self._reader.crc_bytes)
        is_last = stop - at - PACKET_HEADER < self._packet_length_max
        if large.received > large.header.size or (is_last and large.received != large.header.size):
            raise MalformedStreamError(
                f"an event of {large.received} bytes has the size {large.header.size} in its "
                "header, "
                f"{self._place()}"
            )
        if is_last:
            self._end_large(large, at, stop)
        else:
            self._keep_large(large, at, stop)

    def _keep_large(self, large: LargeEvent, at: int, stop: int) -> None:
        if large.split is None:
            self._drop(stop)
        else:
            offset = np.array([at - self._buffer.base], dtype=np.int64)
            self._builder.add_packets(offset, stop - at)

    def _end_large(self, large: LargeEvent, at: int, stop: int) -> None:
        header, end = large.header, large.start + large.header.size
        is_left_out = header.log_pos == 0 and self._is_mariadb
        if end & _U32 != header.log_pos and not is_left_out:
            raise MalformedStreamError(
                f"an event that ends at {end} has the end position {header.log_pos} in its header, "
                f"{self._place()}"
            )
        if self._verify and self._reader.crc_bytes and not large.is_intact:
            raise ChecksumMismatchError(
                f"the checksum of a {name_of(header.type)} event of {header.size} bytes "
                f"is wrong, {self._place()}"
            )
        crc = large.checksum if self._reader.crc_bytes else large.crc
        self._large = None
        self._cursor = end
        if large.split is None:
            self._held.compare(np.array([large.start]), np.array([end]), lambda _event: crc)
            self._drop(stop)
            return
        self._keep_large(large, at, stop)
        builder = self._builder
        builder.events += 1
        builder.add_times(header.timestamp, header.timestamp)
        self._transactions.end_large(builder, large.split, end=end, crc=crc)
        if self._transactions.open is None:
            self._mark_visible()

    # -- runs of ordinary events ------------------------------------------------------------

    def _ordinary(self, offsets: Indexes, stops: Indexes) -> None:
        """Events that are stored as they are: one packet each, none of them artificial."""
        if not self._file or self._wants_description:
            raise MalformedStreamError("an event before the FORMAT_DESCRIPTION of its file")
        while len(offsets):
            count = self._joined(offsets, stops)
            offsets, stops = offsets[count:], stops[count:]

    def _joined(self, offsets: Indexes, stops: Indexes) -> int:
        """Processes the events that are contiguous in the file; returns how many."""
        sizes = stops - offsets - _EVENT
        ends = self._cursor + np.cumsum(sizes)
        wrong = self._wrong_position(offsets, sizes, ends)
        if wrong is not None and wrong[0] == 0 and self._skips_to(int(offsets[0]), int(sizes[0])):
            ends = self._cursor + np.cumsum(sizes)
            wrong = self._wrong_position(offsets, sizes, ends)
        if wrong is None and self._verify and self._reader.crc_bytes:
            wrong = self._wrong_checksum(offsets, stops, ends)
        if wrong is not None:
            at, error = wrong
            if at:  # keep the events before it
                return self._joined(offsets[:at], stops[:at])
            raise error
        taken = len(offsets)
        if self._cursor < self._known:
            count = self._leave_out_known(offsets, stops, sizes, ends)
            offsets, stops, ends = offsets[count:], stops[count:], ends[count:]
        if len(offsets):
            if self._cursor == self._known:
                self._held.check_next(self._buffer.data[int(offsets[0]) + _TYPE])
            self._store(offsets, stops, ends)
        return taken

    def _skips_to(self, at: int, size: int) -> bool:
        """Whether a MariaDB source has left out groups before this event; if so, continue there.

        In a dump by GTID it leaves out what the relay has of each domain. It sends a GTID_LIST only
        when a domain reaches its start position; otherwise only the next event's position shows it.
        """
        data = self._buffer.data
        if (
            not self._is_mariadb
            or self._resume.by_position
            or self._transactions.open is not None
            or data[at + _TYPE] not in _BETWEEN_GROUPS
            or int.from_bytes(data[at + _SIZE : at + _SIZE + 4], "little") != size
        ):
            return False
        end = int.from_bytes(data[at + _LOG_POS : at + _LOG_POS + 4], "little")
        skipped = (end - size - self._cursor) & _U32
        if not end or not skipped:
            return False
        self._goes_on_at(self._cursor + skipped, name_of(data[at + _TYPE]))
        return True

    def _wrong_position(
        self, offsets: Indexes, sizes: Indexes, ends: Indexes
    ) -> tuple[int, SourceError] | None:
        """The first event whose position or size differs from its header."""
        u32 = self._buffer.unaligned("<u4")
        said_sizes, said_ends = u32[offsets + _SIZE], u32[offsets + _LOG_POS]
        misplaced = said_ends != (ends & _U32)
        if self._is_mariadb:
            misplaced &= said_ends != 0
        wrong = (said_sizes != sizes) | misplaced
        if not wrong.any():
            return None
        at = int(wrong.argmax())
        return at, MalformedStreamError(
            f"the header of an event of {sizes[at]} bytes in {self._file} that ends at "
            f"{ends[at]} says {said_sizes[at]} bytes and end {said_ends[at]}"
        )

    def _wrong_checksum(
        self, offsets: Indexes, stops: Indexes, ends: Indexes
    ) -> tuple[int, SourceError] | None:
        """The first event with a wrong checksum."""
        buffer = self._buffer
        view, words = buffer.view, buffer.unaligned("<u4")
        if are_intact(view, words, offsets, int(stops[-1])):
            return None
        events = zip((offsets + _EVENT).tolist(), stops.tolist(), strict=True)
        at = next(at for at, (begin, end) in enumerate(events) if not is_intact(view[begin:end]))
        type_ = int(self._buffer.data[int(offsets[at]) + _TYPE])
        return at, ChecksumMismatchError(
            f"the checksum of the {name_of(type_)} event that ends at position {ends[at]} of "
            f"{self._file} is wrong"
        )

    def _leave_out_known(
        self, offsets: Indexes, stops: Indexes, sizes: Indexes, ends: Indexes
    ) -> int:
        """Skips events up to the stored end, if they are held; returns how many."""
        starts = ends - sizes
        count = int(np.searchsorted(starts, self._known))
        types = self._buffer.bytes8[offsets[:count] + _TYPE]
        gtids: list[Run] = []
        if not self._resume.by_position:
            at = np.flatnonzero(CLASS_OF_TYPE[types] == EventClass.GTID)
            _, gtids = self._reader.gtids(
                offsets[at] + _EVENT, stops[at], types[at], allow_anonymous=False
            )
        self._held.check_events(types, starts[:count], ends[:count], gtids)
        self._held.compare(
            starts[:count],
            ends[:count],
            lambda event: self._event_crc(int(offsets[event]), int(stops[event])),
        )
        self._cursor = int(ends[count - 1])
        self._drop(int(stops[count - 1]))
        return count

    def _event_crc(self, at: int, stop: int) -> int:
        """The CRC32 of an event without its checksum; if it has one, they are equal."""
        if self._reader.crc_bytes:
            return self._crc_before(stop)
        return crc32(self._buffer.view[at + _EVENT : stop])

    def _store(self, offsets: Indexes, stops: Indexes, ends: Indexes) -> None:
        """Add a run of events to the batch."""
        buffer = self._buffer
        types = buffer.bytes8[offsets + _TYPE]
        codes = CLASS_OF_TYPE[types]
        gtids = np.flatnonzero(codes == EventClass.GTID)
        lengths, runs = self._reader.gtids(
            offsets[gtids] + _EVENT,
            stops[gtids],
            types[gtids],
            allow_anonymous=not self._resume.gtid_mode,
        )
        codes[gtids] = self._reader.gtid_classes(offsets[gtids] + _EVENT, types[gtids])
        self._transactions.note_lengths(lengths, place=self._place())
        if not self._transactions.has_lengths:
            queries = np.flatnonzero(types == EventType.QUERY)
            codes[queries] = self._reader.query_classes(offsets[queries] + _EVENT, stops[queries])
        split = self._transactions.split(
            codes, ends, lengths, position=self._cursor, file=self._file
        )
        if len(split.starts) != len(gtids):
            runs = [Run(uuid=b"", tag="", first=1, last=len(split.starts))]
        # No errors are raised from here on.
        self._begin_batch()
        builder, first_packet, first_event = (
            self._builder,
            self._builder.packets,
            self._builder.events,
        )
        self._wants_previous_gtids = False
        builder.add_packets(offsets - buffer.base, int(stops[-1] - offsets[0]))
        builder.events += len(offsets)
        self._transactions.add(
            builder,
            split,
            runs,
            ends,
            first_packet=first_packet,
            position=self._cursor,
            crc_of=lambda event: self._event_crc(int(offsets[event]), int(stops[event])),
        )
        self._cursor = int(ends[-1])
        self._add_times(offsets, split.visible)
        if split.visible is None:
            self._mark_visible()
        elif split.visible:
            builder.mark_visible(
                packets=first_packet + split.visible,
                byte_count=int(offsets[split.visible]) - buffer.base,
                events=first_event + split.visible,
                position=int(ends[split.visible - 1]),
            )

    def _add_times(self, offsets: Indexes, visible: int | None) -> None:
        times = self._buffer.unaligned("<u4")[offsets + _EVENT]
        timed = np.flatnonzero(times)
        if not len(timed):
            return
        builder = self._builder
        builder.add_times(int(times[timed[0]]), int(times[timed[-1]]))
        if visible and timed[0] < visible:
            seen = timed[np.searchsorted(timed, visible) - 1]
            builder.visible.last_time = int(times[seen])

    # -- batches ----------------------------------------------------------------------------

    def _begin_batch(self) -> None:
        """Starts a batch at the cursor, unless there is one."""
        if self._builder.packets:
            return
        assert self._cursor >= self._stored
        self._builder = BatchBuilder(
            self._cursor,
            gap_before=self._cursor - self._stored,
            begins_in_transaction=self._transactions.open is not None,
            begins_in_event=self._large is not None,
        )

    def _mark_visible(self) -> None:
        builder = self._builder
        builder.mark_visible(
            packets=builder.packets,
            byte_count=builder.bytes,
            events=builder.events,
            position=self._cursor,
        )
        builder.visible.last_time = builder.last_time

    def _emit_visible(self) -> None:
        """Cuts a batch after the end of the last transaction; the rest is scanned again."""
        builder, visible = self._builder, self._builder.visible
        if not visible.packets or self._wants_previous_gtids:
            return
        if visible.packets == builder.packets:
            self._emit_all()
            return
        meta = builder.describe(visible_only=True)
        meta.end_position = visible.position
        self._sequence = (self._sequence - builder.packets + visible.packets) & 0xFF
        self._cursor = visible.position
        self._transactions.open = None
        self._large = None
        self._emit(meta, byte_count=visible.bytes, events=visible.events)

    def _emit_all(self) -> None:
        """Makes a batch of everything that was scanned."""
        builder = self._builder
        if self._wants_previous_gtids:
            raise MalformedStreamError(f"{self._file} has an invalid PREVIOUS_GTIDS event")
        meta = builder.describe(visible_only=False)
        meta.end_position = self._cursor
        meta.ends_in_transaction = self._transactions.open is not None
        meta.ends_in_event = self._large is not None
        self._emit(meta, byte_count=builder.bytes, events=builder.events)

    def _emit(self, meta: EventBatch, *, byte_count: int, events: int) -> None:
        builder, buffer = self._builder, self._buffer
        if self._transactions.count(builder, goes_on=meta.ends_in_transaction, place=self._place()):
            meta.falls = True
        meta.channel = self._resume.channel
        meta.session = self._resume.session
        meta.sequence = self._batch_sequence
        meta.epoch = self._resume.epoch
        meta.file_name = self._file
        self._note_sequence(meta)
        packets = bytes(buffer.view[buffer.base : buffer.base + byte_count])
        self._batch_sequence += 1
        self._stored = meta.end_position
        self._builder = BatchBuilder(0)
        buffer.base += byte_count
        self.events += events
        self.bytes += byte_count
        self.last_event_time = meta.last_time or self.last_event_time
        self._ready.append(IngestedBatch(meta=meta, packets=packets, events=events))

    def _note_sequence(self, meta: EventBatch) -> None:
        """Stores the first packet's number if the numbers of all packets are consecutive.

        Each number was checked when its packet arrived, and a removed packet ends the batch. So the
        last number shows whether one is missing.
        """
        if not self._is_numbered:
            return
        data, base, offsets = self._buffer.data, self._buffer.base, meta.packet_offsets
        first = data[base + 3]
        last = data[base + int.from_bytes(offsets[-4:], "little") + 3]
        if (last - first) & 0xFF == (len(offsets) // 4 - 1) & 0xFF:
            meta.first_sequence = first
