"""Writes binlog events to a replica's connection as MySQL packets, adding packet headers, sequence ids and semi-sync
headers. A large event is cut into packets while its bytes are read piece by piece.

This module owns the connection's only output buffer for binlog events. It must not depend on which events are sent, or
why.
"""

from collections.abc import Sequence
from typing import Final, Protocol, runtime_checkable

import numpy as np
import trio

from kingbus.base import metrics
from kingbus.base.crc import crc32
from kingbus.base.errors import KingbusError
from kingbus.cluster.storage.errors import CorruptRecordError
from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.excerpts import HEAD_BYTES, LARGE_PACKET_BYTES, Excerpt
from kingbus.mysql.binlog.header import BytesLike, EventHeader
from kingbus.mysql.binlog.semi_sync import SEMI_SYNC_HEADER_BYTES, SEMI_SYNC_MAGIC
from kingbus.relay.log.served_batch import (
    PACKET_HEADER_BYTES,
    PACKET_PAYLOAD_MAX,
    DecodedEventBatch,
    add_semi_sync_headers,
    renumber_packets,
)
from kingbus.relay.log.served_rows import OnDiskPacketRange
from kingbus.relay.replicas.dump.made_events import GeneratedEvent
from kingbus.relay.replicas.dump.next_packets import SharedPackets
from kingbus.relay.replicas.dump.reader_memory import EventConversion
from kingbus.relay.replicas.dump.request import DumpProgress
from kingbus.relay.replicas.wire.streams import ReplicaStreamWriter, SendfileUnsupportedError, ThreadRunner

SEND_SLICE_BYTES: Final = LARGE_PACKET_BYTES
"""Binlog events are copied and sent to a replica in slices of at most this many bytes. A typical 1 MiB batch then takes
two sends, and a thousand stalled replicas hold only about half a gigabyte.
"""
NO_ACK_HEADER: Final = bytes((SEMI_SYNC_MAGIC, 0))
"""The semi-sync header of an event that needs no acknowledgement."""
ACK_REQUEST_INTERVAL_SECONDS: Final = 0.25
"""A caught-up semi-sync replica is asked for at most one acknowledgement in this many seconds. No commit waits for
these acknowledgements, and reading one costs the relay more than sending the events.
"""


class DumpSink(Protocol):
    """The destination of a binlog dump's packets, which are numbered from 1.

    Each call to `send` has complete packets. Only the packet of a large event takes several calls, and no cancellation
    comes between them.
    """

    async def send(self, buffers: bytes | bytearray | memoryview) -> None: ...


@runtime_checkable
class SinkAtOnce(DumpSink, Protocol):
    """A replica connection that also supports non-blocking writes of MySQL packets.
    `streams.ReplicaStreamWriter` implements it.
    """

    @property
    def can_send_nowait(self) -> bool:
        """Whether this replica connection supports non-blocking writes with `send_nowait`."""
        ...

    def send_nowait(self, buffer: bytes | bytearray | memoryview) -> bool: ...
    async def send_remaining_bytes(self) -> None: ...


class DumpOutput:
    """Wraps binlog events in MySQL packets with consecutive sequence ids, and sends them to one replica. Small packets
    are buffered, so call `flush` before waiting for more events.
    """

    def __init__(self, sink: DumpSink, progress: DumpProgress, *, gather_bytes: int, marks: bool) -> None:
        """Set up the sending of binlog events to the replica connection `sink`. Small packets are buffered up to
        `gather_bytes`.

        Set `marks` for a semi-sync replica, to add the semi-sync header to each event.
        """
        self._gather_bytes = gather_bytes
        self.sent_at = trio.current_time()
        self.unasked_bytes = 0
        """The bytes of binlog events sent to a semi-sync replica since it was last asked for an acknowledgement."""
        self.owes_request = False
        """Whether transactions were sent to a semi-sync replica without asking for an acknowledgement, so that the next
        heartbeat must ask for one.
        """
        # This is the time of the last request for a semi-sync acknowledgement, in whole multiples of
        # ACK_REQUEST_INTERVAL_SECONDS. It limits the requests to one per such period.
        self._asked_in = -1.0
        self._sink = sink
        self._file_sink: ReplicaStreamWriter | None = None
        if isinstance(sink, ReplicaStreamWriter) and sink.can_send_from_file and not marks:
            self._file_sink = sink
        self._direct_sink: SinkAtOnce | None = None
        if isinstance(sink, SinkAtOnce) and sink.can_send_nowait:
            self._direct_sink = sink
        # The size of the last non-blocking write if the socket took only part of it, or 0.
        self._unfinished = 0
        self.marks = marks
        self.conversion: EventConversion | None = None
        """How to change events for this reader. While it is set, send nothing from a file or without waiting."""
        self._large: LargeEventPackets | None = None
        self._progress = progress
        self._sequence = progress.next_sequence
        self._gathered = bytearray()

    @property
    def can_send_from_file(self) -> bool:
        """Whether `send_from_file` may be tried, which sends binlog events from disk straight to the
        replica's socket.
        """
        return self._file_sink is not None

    @property
    def next_sequence(self) -> int:
        """The MySQL protocol sequence id (0 to 255) that the next packet to the replica will get."""
        return self._sequence & 0xFF

    def add(self, events: Sequence[GeneratedEvent]) -> None:
        """Add events that the relay has generated, such as heartbeats, to the replica's output buffer. Each event must
        fit into one MySQL packet.
        """
        for made in events:
            event = made.event if self.conversion is None else self.conversion.convert_generated(made.event)
            size = 1 + len(event) + (SEMI_SYNC_HEADER_BYTES if self.marks else 0)
            assert size < PACKET_PAYLOAD_MAX
            self._gathered += size.to_bytes(3, "little")
            self._gathered.append(self._sequence & 0xFF)
            self._gathered.append(0)
            if self.marks:
                self._gathered += NO_ACK_HEADER
            self._gathered += event
            self._sequence += 1

    def queue_heartbeat(self, heartbeat: GeneratedEvent) -> None:
        """Add a heartbeat event to the replica's output buffer. If a semi-sync replica has not yet been asked to
        acknowledge the last transactions, the heartbeat carries that request.
        """
        self.add([heartbeat])
        if self.owes_request:
            self._gathered[-len(heartbeat.event) - 1] = 1
            self._record_ack_request()

    def _record_ack_request(self) -> None:
        """Record that the semi-sync replica was asked for an acknowledgement. The semi-sync protocol then restarts the
        packet sequence ids at 1.
        """
        self._sequence, self.unasked_bytes, self.owes_request = 1, 0, False

    async def send(self, events: Sequence[GeneratedEvent]) -> None:
        """Send the replica any buffered packets, followed by the relay-generated `events`, such as heartbeats."""
        self.add(events)
        await self.flush()

    async def flush(self) -> None:
        """Send all buffered MySQL packets to the replica."""
        if self._gathered:
            gathered, self._gathered = self._gathered, bytearray()
            await self._send_to_sink(gathered)

    async def send_stored_packets(self, batch: DecodedEventBatch, first: int, last: int, *, ask: bool = False) -> None:
        """Send the replica the MySQL packets `first` to `last` - 1 of a batch of binlog events.
        Small amounts stay buffered until the next `flush`.

        With `ask`, the last packet requests an acknowledgement from a semi-sync replica.
        """
        offsets = batch.packet_offsets
        if self.marks or self.conversion is not None:
            self.unasked_bytes += int(offsets[last] - offsets[first])
            await self._send_changed_packets(batch, first, last, ask=ask)
            return
        if len(self._gathered) + int(offsets[last] - offsets[first]) <= self._gather_bytes:
            # These packets fit into the output buffer, so renumber and append them. This is the usual case for a
            # caught-up replica, which gets one transaction at a time.
            self._gathered += renumber_packets(batch, first, last, self._sequence).data
            self._sequence += last - first
            return
        while first < last:
            start = int(offsets[first])
            stop = int(np.searchsorted(offsets, start + SEND_SLICE_BYTES, side="right")) - 1
            stop = min(stop, last)
            if stop == first:
                await self._send_large_packet(batch, first)
                first += 1
                continue
            size = int(offsets[stop]) - start
            if len(self._gathered) + size > self._gather_bytes:
                await self.flush()
            if size > self._gather_bytes and batch.get_packet_sequence_id(first) == self.next_sequence:
                self._sequence += stop - first
                await self._send_to_sink(batch.packets[start : start + size])
                first = stop
                continue
            packets = renumber_packets(batch, first, stop, self._sequence)
            self._sequence += stop - first
            if size > self._gather_bytes:
                await self._send_to_sink(packets.data)
            else:
                self._gathered += packets.data
            first = stop

    async def _send_changed_packets(self, batch: DecodedEventBatch, first: int, last: int, *, ask: bool) -> None:
        """Send the MySQL packets `first` to `last` - 1 of a batch, either converted or with a semi-sync header for each
        binlog event. With `ask`, the last event requests an acknowledgement.
        """
        offsets = batch.packet_offsets
        while first < last:
            start = int(offsets[first])
            if offsets[first + 1] - start > LARGE_PACKET_BYTES or not batch.event_start_mask[first]:
                await self._send_changed_large_event_part(batch, first, ask=ask and first + 1 == last)
                first += 1
                continue
            stop = int(np.searchsorted(offsets, start + SEND_SLICE_BYTES, side="right")) - 1
            stop = min(stop, last)
            asks = ask and stop == last
            bounds = offsets[first : stop + 1]
            if self.conversion is None:
                packets = add_semi_sync_headers(batch.packets, bounds, self._sequence, ask=asks).data
            else:
                numbered = renumber_packets(batch, first, stop, self._sequence)
                packets = self.conversion.convert_packets(numbered, bounds.astype(np.int64) - start)
            self._sequence += stop - first
            if asks:
                self._record_ack_request()
            if len(self._gathered) + len(packets) > self._gather_bytes:
                await self.flush()
            self._gathered += packets
            first = stop
        if len(self._gathered) > self._gather_bytes:
            await self.flush()

    async def _send_changed_large_event_part(self, batch: DecodedEventBatch, packet: int, *, ask: bool) -> None:
        """Send one stored packet's share of a large event, whose packet boundaries added bytes may shift."""
        start, stop = int(batch.packet_offsets[packet]) + PACKET_HEADER_BYTES, int(batch.packet_offsets[packet + 1])
        if batch.event_start_mask[packet]:
            head = bytes(batch.packets[start + 1 : start + 1 + HEAD_BYTES])
            rest = Excerpt(batch, start + 1 + HEAD_BYTES, stop)
            await self._begin_large_event(head, EventHeader.decode(head).size, rest, ask=ask)
        elif self._large is not None:  # Otherwise this is the empty packet after an event that was sent whole.
            await self._continue_large_event(Excerpt(batch, start, stop))

    async def _begin_large_event(
        self, head: bytes, size: int, rest: Excerpt, *, ask: bool, adds_checksum: bool = False
    ) -> None:
        """Send the first bytes of an event of `size` bytes. `ask` counts only if the event fits into one packet."""
        if self.conversion is not None:
            head, adds_checksum = self.conversion.convert_head(head), adds_checksum or self.conversion.adds_checksums
        asks = self.marks and ask and 1 + SEMI_SYNC_HEADER_BYTES + size + CRC_BYTES * adds_checksum < PACKET_PAYLOAD_MAX
        prefix = bytes((0, SEMI_SYNC_MAGIC, asks)) if self.marks else b"\0"
        self._large = LargeEventPackets(prefix, head, size, adds_checksum=adds_checksum)
        await self._continue_large_event(rest)
        if asks:
            self._record_ack_request()
            self._progress.next_sequence = self.next_sequence

    async def _continue_large_event(self, part: Excerpt) -> None:
        large = self._large
        assert large is not None
        large.add(part)
        while (length := large.begin_packet()) is not None:
            await self._send_packet_in_pieces(large, length)
        await large.keep_rest()
        if large.is_done:
            self._large = None

    async def _send_large_packet(self, batch: DecodedEventBatch, packet: int) -> None:
        """Send one large packet of the batch as it is stored, except for its sequence id."""
        start, stop = int(batch.packet_offsets[packet]) + PACKET_HEADER_BYTES, int(batch.packet_offsets[packet + 1])
        first = bytes(batch.packets[start : start + 1])  # The OK byte is in no archived file.
        payload = LargeEventPackets(b"", first, stop - start)
        payload.add(Excerpt(batch, start + 1, stop))
        await self._send_packet_in_pieces(payload, stop - start)

    async def _send_packet_in_pieces(self, payload: LargeEventPackets, length: int) -> None:
        """Send a packet with the next `length` bytes of `payload`, holding only one piece of it at a time."""
        await self.flush()
        header = length.to_bytes(3, "little") + bytes((self.next_sequence,))
        self._sequence += 1
        with trio.CancelScope(shield=True):
            try:
                await self._send_to_sink(header)
                while length:
                    piece = await payload.read(length)
                    length -= len(piece)
                    await self._send_to_sink(piece)
            except BaseException:
                if isinstance(self._sink, ReplicaStreamWriter):
                    self._sink.is_broken = True  # An ERR packet would be taken for the event's next bytes.
                raise
        await trio.lowlevel.checkpoint_if_cancelled()

    async def send_from_file(self, packets: OnDiskPacketRange, count: int, in_thread: ThreadRunner) -> bool:
        """Send `count` packets to the replica straight from a Raft log segment file. The packets' stored sequence
        numbers must be the ones that the replica expects.

        Return False, with nothing sent, if the connection cannot send from this file or the Raft log entry is damaged.
        """
        assert self._file_sink is not None
        await self.flush()
        before = self._sequence
        self._sequence += count
        self._progress.next_sequence = self.next_sequence
        try:
            await self._file_sink.send_packets_from_file(packets, in_thread)
        except KingbusError as error:
            # Sending from the file failed before any packet went out, so reset the MySQL packet sequence id to its
            # earlier value.
            self._sequence = before
            self._progress.next_sequence = self.next_sequence
            if isinstance(error, SendfileUnsupportedError):
                self._file_sink = None
                return False
            if isinstance(error, CorruptRecordError):
                # The Raft log entry is damaged. Let the caller read the entry the normal way, which reports the damage
                # and waits until the entry is repaired.
                return False
            raise
        self._record_bytes_sent(packets.length)
        self._progress.bytes_sent_from_disk += packets.length
        metrics.DUMP_FILE_BYTES.inc(packets.length)
        return True

    @property
    def can_send_nowait(self) -> bool:
        """Whether the replica's connection supports non-blocking writes, which `send_nowait` and
        `send_heartbeat_nowait` require.
        """
        return self._direct_sink is not None

    def send_nowait(self, packets: SharedPackets, *, may_ask_later: bool) -> bool:
        """Send packets to the replica without blocking. Return False if the socket could not take all bytes; the caller
        must then call `send_remaining_bytes` next.

        With `may_ask_later`, the request for a semi-sync acknowledgement may be postponed, which sets `owes_request`.
        The caller must then send a heartbeat if no more packets follow.
        """
        if not packets.count:
            return True
        first = self._sequence & 0xFF
        self._sequence += packets.count
        if self.marks:
            period = trio.current_time() // ACK_REQUEST_INTERVAL_SECONDS
            self.owes_request = may_ask_later and period == self._asked_in
            packets = packets.with_semi_sync_headers(ask=not self.owes_request)
            if not self.owes_request:
                self._asked_in = period
                self._record_ack_request()
        return self._write_without_waiting(packets.with_sequence_numbers(first), packets.size)

    def send_heartbeat_nowait(self, heartbeat: GeneratedEvent) -> bool:
        """Send the replica a heartbeat event without blocking. Return False if the socket took only part of it; the
        caller must then call `send_remaining_bytes` next.
        """
        self.queue_heartbeat(heartbeat)
        gathered, self._gathered = self._gathered, bytearray()
        return self._write_without_waiting(gathered, len(gathered))

    def _write_without_waiting(self, data: bytearray | memoryview, size: int) -> bool:
        assert self._direct_sink is not None
        assert not self._gathered
        self._progress.next_sequence = self._sequence & 0xFF
        if self._direct_sink.send_nowait(data):
            self._record_bytes_sent(size)
            return True
        self._unfinished = size
        return False

    async def send_remaining_bytes(self) -> None:
        """Finish a non-blocking write to the replica (`send_nowait` or `send_heartbeat_nowait`) that the full socket
        took only in part, waiting as long as necessary.
        """
        if self._unfinished:
            assert self._direct_sink is not None
            size, self._unfinished = self._unfinished, 0
            await self._direct_sink.send_remaining_bytes()
            self._record_bytes_sent(size)

    async def _send_to_sink(self, data: BytesLike) -> None:
        # Record the next MySQL packet sequence id before sending, so that a final error packet is numbered correctly
        # after a cancellation. A cancelled send either completes or leaves the connection unusable.
        self._progress.next_sequence = self.next_sequence
        await self._sink.send(data)
        self._record_bytes_sent(len(data))

    def _record_bytes_sent(self, size: int) -> None:
        self.sent_at = trio.current_time()
        self._progress.bytes_sent += size
        metrics.BINLOG_DUMP_SENT_BYTES_TOTAL.total += size


class LargeEventPackets:
    """The packets of `prefix` and an event of `size` bytes, which begins with `head` and goes on in excerpts.

    After each `add`, call `begin_packet` and `read` that many bytes, until it returns None; then call `keep_rest`. A
    packet is begun only when all its bytes can be read, so no replica is left with half a packet between two batches.
    With `adds_checksum`, the event is followed by its CRC32, which `size` does not count.
    """

    def __init__(self, prefix: bytes, head: bytes, size: int, *, adds_checksum: bool = False) -> None:
        assert len(head) < size
        self.is_done = False
        self._ready = prefix + head
        self._rest: Excerpt | None = None
        self._unread = size - len(head)
        self._unsent = len(prefix) + size + CRC_BYTES * adds_checksum
        self._crc = crc32(head) if adds_checksum else None

    def add(self, excerpt: Excerpt) -> None:
        assert not self._rest and len(excerpt) <= self._unread
        self._rest = excerpt

    def begin_packet(self) -> int | None:
        """Return the length of the next packet, or None if the event is complete or needs another excerpt."""
        length, known = min(self._unsent, PACKET_PAYLOAD_MAX), len(self._rest or ())
        if self.is_done or (known < self._unread and len(self._ready) + known < length):
            return None
        self._unsent -= length
        # An event ends with the first packet that is shorter than the maximum, even if that packet is empty.
        self.is_done = length < PACKET_PAYLOAD_MAX
        return length

    async def read(self, size_max: int) -> BytesLike:
        """Return the next bytes of the packet, at least one."""
        if self._ready:
            ready, self._ready = self._ready[:size_max], self._ready[size_max:]
            return ready
        assert self._rest is not None
        piece = await self._rest.first(size_max).read_piece()
        self._rest, self._unread = self._rest.after(len(piece)), self._unread - len(piece)
        if self._crc is not None:
            self._crc = crc32(piece, self._crc)
            if not self._unread:
                self._ready = self._crc.to_bytes(CRC_BYTES, "little")
        return piece

    async def keep_rest(self) -> None:
        """Keep the last bytes of the excerpt for the next packet. The semi-sync header pushes two of them there."""
        kept = b""
        while self._rest:
            kept += await self.read(PACKET_PAYLOAD_MAX)
        self._ready = kept + self._ready
