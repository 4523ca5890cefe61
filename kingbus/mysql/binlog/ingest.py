"""Parses the binlog stream from the source, and groups the events into batches, each of which becomes one Raft log
entry.

The caller reads bytes into the memory from `free`, or passes them to `receive`. `take` returns the finished batches,
and raises a parse error only after it has returned all events before the error. At most one batch and one packet of 16
MiB are held in memory.

These modules do the work, and share a `SharedStreamParserState`:
* `fast_path_parser` is the fast path, which parses a few small transactions in one pass.
* `packet_scanner` handles all other input. It checks packet numbers, and parses events of 16 MiB or more. It passes
  ordinary events to `run_parser`, and file changes and heartbeats to `file_tracker`.
* `batch_cutter` groups the parsed events into batches.
"""

from typing import Final

from kingbus.base.pb.command_pb2 import SourceSkip
from kingbus.mysql.binlog.batch_cutter import EventBatchAssembler, IngestedBatch
from kingbus.mysql.binlog.errors import MalformedEventError, MalformedStreamError, SourceStreamError
from kingbus.mysql.binlog.fast_path_parser import FastPathBatch, FastPathParser
from kingbus.mysql.binlog.file_tracker import SourceFileTracker
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.mysql.binlog.packet_scanner import PacketScanner
from kingbus.mysql.binlog.receive_buffer import PACKET_HEADER_BYTES, PACKET_LENGTH_MAX, ReceiveBuffer
from kingbus.mysql.binlog.resume import ResumePoint
from kingbus.mysql.binlog.semi_sync import SemiSyncHeaderStripper
from kingbus.mysql.binlog.stream_state import SharedStreamParserState

__all__ = ["EVENT_BATCH_TARGET_BYTES", "RAFT_ENTRY_BYTES_MAX", "BinlogStreamParser", "IngestedBatch", "ResumePoint"]

EVENT_BATCH_TARGET_BYTES: Final = 1 << 20
"""The target size of one batch of binlog events (one Raft log entry) under load. A batch of this size takes only about
10 ms to process, yet makes the fixed costs per batch negligible: a Raft proposal, an fdatasync and some forty numpy
calls.
"""

RAFT_ENTRY_BYTES_MAX: Final = PACKET_LENGTH_MAX + PACKET_HEADER_BYTES
"""The size of the largest Raft log entry that is made from the source's stream. The longest MySQL packet must fit into
one entry.
"""


class BinlogStreamParser:
    """Parses the raw bytes of a replication connection to the source into batches of binlog events, each of which
    becomes one Raft log entry. An instance must not be used again after it has raised an error.
    """

    def __init__(
        self,
        resume: ResumePoint,
        *,
        batch_bytes: int = EVENT_BATCH_TARGET_BYTES,
        entry_bytes_max: int = RAFT_ENTRY_BYTES_MAX,
        first_rotate_has_crc: bool = True,
        packet_length_max: int = PACKET_LENGTH_MAX,
        is_numbered: bool = True,
        head_only: bool = False,
    ) -> None:
        """Create the parser for a binlog stream that the source starts at `resume`.

        `first_rotate_has_crc` says that the connection announced a checksum other than NONE. `is_numbered` says that
        packets have consecutive sequence numbers; on compressed connections a source skips some. With `head_only` the
        stream ends with `FirstEventsReceivedError` after the first events of a file. Tests lower `packet_length_max`,
        so that events of several packets need not have 16 MiB.
        """
        assert entry_bytes_max >= RAFT_ENTRY_BYTES_MAX
        assert 0 < batch_bytes <= entry_bytes_max
        self._buffer = ReceiveBuffer(bytes_usual=batch_bytes * 2, bytes_max=batch_bytes + RAFT_ENTRY_BYTES_MAX)
        self._state = state = SharedStreamParserState(
            resume,
            self._buffer,
            first_rotate_has_crc=first_rotate_has_crc,
            packet_length_max=packet_length_max,
            is_numbered=is_numbered,
        )
        self._batches = batches = EventBatchAssembler(state)
        self._files = SourceFileTracker(state, batches)
        self._fast_path = FastPathParser(state, batches, batch_bytes=batch_bytes)
        self._scanner = PacketScanner(
            state, batches, self._files, batch_bytes=batch_bytes, entry_bytes_max=entry_bytes_max, head_only=head_only
        )
        self._failure: SourceStreamError | None = None

    def get_write_buffer(self) -> memoryview:
        """Return at least 256 KiB of free buffer memory into which the caller reads bytes from the source's socket.
        Afterwards, the caller must report the number of bytes read to `commit_written_bytes`.
        """
        try:
            return self._buffer.get_write_buffer()
        except BufferError:
            self._parse_buffered_packets(idle=False)
            return self._buffer.get_write_buffer()

    def commit_written_bytes(self, count: int) -> None:
        """Record that `count` bytes were read into the memory from `get_write_buffer`."""
        self._buffer.commit_written_bytes(count)
        if self._failure is not None:
            self._buffer.base = self._buffer.end

    @property
    def has_failed(self) -> bool:
        """Whether the binlog stream has hit an error. `take` first returns the events that preceded the error, and then
        raises the error.
        """
        return self._failure is not None

    @property
    def incident(self) -> str:
        """The binlog location, as `FILE:POSITION`, at which the last INCIDENT event from the source ends; "" if this
        connection has received no INCIDENT event.
        """
        return self._state.incident

    @property
    def continues_stored_log(self) -> bool:
        """Whether the source, after a reconnect, has been verified to continue exactly where the relay's stored binlog
        ends.
        """
        state = self._state
        return bool(state.file) and not state.expects_description and state.cursor >= state.held_end

    @property
    def next_event_place(self) -> tuple[str, int]:
        """The source's file and position of the first event that has not been accepted."""
        return self._state.file, self._state.cursor

    @property
    def trailing_skipped_range(self) -> tuple[str, int, int] | None:
        """The binlog range that the source has skipped since the last stored event, as (file name, start, end).

        This is None unless the skip is the last thing that the source sent. The source skips only transactions that the
        relay already had when it connected.
        """
        state = self._state
        is_between = not self._batches.builder.packets and state.transactions.open is None
        if is_between and state.large is None and self.continues_stored_log and state.cursor > state.batched_end:
            return state.file, state.batched_end, state.cursor
        return None

    def build_skipped_range_entry(self) -> SourceSkip:
        """Return a Raft log entry that records the binlog range that the source has just skipped because the relay
        already has its transactions.

        Call this only after `take` has collected all batches, and only if `trailing_skipped_range` is not None.
        """
        assert self.trailing_skipped_range is not None
        return self._batches.build_skipped_range_entry()

    def receive(self, data: memoryview | bytearray | bytes) -> None:
        """Copy bytes received from the source into the parser's buffer. The bytes are ignored if the stream has already
        failed.
        """
        view = memoryview(data)
        while view and self._failure is None:
            room = self.get_write_buffer()
            count = min(len(room), len(view))
            room[:count] = view[:count]
            self._buffer.commit_written_bytes(count)
            view = view[count:]

    def abort_with_error(self, error: SourceStreamError) -> None:
        """End the binlog stream with an error that the caller has found, such as a missing semi-sync header. Complete
        transactions that were received before are still returned.
        """
        if self._failure is None:
            self._parse_buffered_packets(idle=True)
        if self._failure is None:
            self._record_failure(error)

    def take(self, *, idle: bool) -> list[IngestedBatch]:
        """Parse the bytes received from the source, and return the finished batches of events, each of which becomes
        one Raft log entry.

        Pass `idle` if the socket has nothing more to read; all complete transactions are then returned without waiting
        for a full batch. Events of an unfinished transaction are returned only in full batches. Raises
        SourceStreamError once all events before the error have been returned.
        """
        self._parse_buffered_packets(idle=idle)
        ready, self._batches.ready = self._batches.ready, []
        if not ready and self._failure is not None:
            raise self._failure
        return ready

    def can_use_fast_path(self, semi_sync: SemiSyncHeaderStripper | None) -> bool:
        """Return whether the next bytes from the source may be given to `parse_on_fast_path`, the low-latency parser
        for small transactions. That requires a stream that has not failed, has no buffered bytes, and is between two
        transactions.
        """
        return self._failure is None and self._fast_path.is_ready(semi_sync)

    def parse_on_fast_path(
        self, data: bytes, semi_sync: SemiSyncHeaderStripper | None, unasked_bytes_max: int
    ) -> FastPathBatch | None:
        """Parse a few small transactions from the source with the low-latency parser, and return them as one batch, the
        same batch that `take` would return.

        If anything in `data` needs the general parser, return None and change nothing. The caller must pass unused
        bytes to the next call or to the general parser. `semi_sync` is the semi-sync stream that feeds this stream, if
        any. Data longer than `unasked_bytes_max` is accepted only if the source requests a semi-sync acknowledgement.
        """
        if self._failure is not None:
            return None
        return self._fast_path.parse_small_transactions(data, semi_sync, unasked_bytes_max)

    def _parse_buffered_packets(self, *, idle: bool) -> None:
        if self._failure is not None:
            return
        try:
            while self._scanner.scan_next_packets(idle=idle):
                pass
            if idle:
                self._batches.emit_complete_transactions()
        except SourceStreamError as error:
            self._record_failure(self._explain_first_event_error(error))
        except MalformedEventError as error:
            self._record_failure(
                self._explain_first_event_error(MalformedStreamError(f"{error}, {self._state.describe_position()}"))
            )

    def _explain_first_event_error(self, error: SourceStreamError) -> SourceStreamError:
        """If the first event after a reconnect is malformed, return an error saying that the source's binlog file
        differs from the relay's copy; otherwise return `error` unchanged.

        In a different file, the requested position may lie in the middle of an event, so the source sends garbage.
        """
        state = self._state
        resume = state.resume
        is_first = state.is_held_file and state.cursor == resume.dump_position > FIRST_EVENT_POSITION
        if (
            isinstance(error, MalformedStreamError)
            and resume.by_position
            and resume.gtid_mode
            and is_first
            and state.cursor < state.held_end
            and not state.expects_description
        ):
            return state.held.build_file_mismatch_error(
                f"the source's binlog file does not have the relay's last transaction at the expected position: {error}"
            )
        return error

    def _record_failure(self, error: SourceStreamError) -> None:
        """Record an error in the source's binlog stream, but keep the transactions that were complete before the error,
        so that they can still be stored.

        The next connection requests the remaining events from the source again.
        """
        self._failure = error
        try:
            self._batches.emit_complete_transactions()
        except SourceStreamError as second:
            self._failure = second
        # The stream has failed, so its unparsed bytes will never be used. Discard them, so that the caller can keep
        # reading from the socket without filling the buffer.
        self._buffer.base = self._buffer.end

    @property
    def open_transaction_bytes(self) -> int:
        """How many bytes have been parsed so far of the transaction that the source is still sending; 0 between
        transactions.
        """
        return self._state.open_transaction_bytes

    @property
    def has_partial_input(self) -> bool:
        """Whether a transaction or a packet has only partly arrived."""
        return self.open_transaction_bytes > 0 or self._buffer.end > self._buffer.base

    @property
    def last_event_time(self) -> int:
        """The last non-zero timestamp, in Unix seconds, among the binlog events that this stream has prepared for the
        Raft log.
        """
        return self._batches.last_event_time

    @property
    def idle_heartbeat_count(self) -> int:
        """The number of heartbeats with which the source said that it had nothing more to send."""
        return self._files.quiet_heartbeats
