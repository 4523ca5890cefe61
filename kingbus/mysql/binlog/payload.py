"""Decompresses the events of MySQL's compressed transactions (`binlog_transaction_compression`).

Layout: MySQL's `Transaction_payload_event` and its codecs. The events inside have no checksums.
"""

from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import zstandard

from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.excerpts import Excerpt
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, EVENT_SIZE_OFFSET, BytesLike
from kingbus.mysql.binlog.table_map import read_lenenc_int

EVENT_BYTES_MAX: Final = 16 << 20
"""The most bytes that are returned of one event in a compressed transaction. A larger event is truncated."""
_END, _COMPRESSION, _UNPACKED_SIZE = 0, 2, 3
_ZSTD, _NONE = 0, 255
_PAYLOAD_HEADER_BYTES_MAX: Final = 4 << 10
_DECOMPRESS_STEP_BYTES: Final = 256
"""How many bytes of a zstd-compressed transaction are decompressed per call. The zstandard library cannot limit a
call's output, so limiting the input bounds memory: four bytes can expand to 128 KiB, so one call yields about 8 MiB at
most.
"""
_ZSTD_WINDOW_BYTES_MAX: Final = 128 << 20
"""The largest zstd window that is accepted. The highest compression level needs this much; the default level needs 2
MiB.
"""
_ZSTD_FRAME_HEADER_BYTES_MAX: Final = 18
_INPUT_MARGIN_BYTES: Final = 384 << 10
"""Unpacking some bytes takes at most this many more of input: a zstd block of 128 KiB at each end, and headers."""
_TOO_LARGE_MESSAGE: Final = "a compressed transaction is larger than it states"


def is_event_untruncated(event: bytes) -> bool:
    """Return whether an event from a compressed transaction has the full size that its header declares.
    `TransactionPayloadDecompressor` truncates events larger than `EVENT_BYTES_MAX`.
    """
    return len(event) == _declared_event_size(event)


def _declared_event_size(event: bytes | bytearray) -> int:
    return int.from_bytes(event[EVENT_SIZE_OFFSET : EVENT_SIZE_OFFSET + 4], "little")


@dataclass(frozen=True, slots=True, kw_only=True)
class PayloadHeader:
    """The fields at the start of a TRANSACTION_PAYLOAD event, which take `size` bytes with the event's header."""

    size: int
    is_compressed: bool
    unpacked_size: int | None
    first_bytes: bytes

    @classmethod
    def decode(cls, start: BytesLike) -> PayloadHeader | None:
        """Decode the start of an event. Return None if the fields go on after it. Raises MalformedEventError."""
        at, fields = EVENT_HEADER_BYTES, {_COMPRESSION: _ZSTD}
        while at < len(start):
            kind, at = read_lenenc_int(start, at)
            if kind == _END:
                if (compression := fields[_COMPRESSION]) not in {_ZSTD, _NONE}:
                    raise MalformedEventError(f"a transaction with the unsupported compression type {compression}")
                return cls(
                    size=at,
                    is_compressed=compression == _ZSTD,
                    unpacked_size=fields.get(_UNPACKED_SIZE) if compression == _ZSTD else None,
                    first_bytes=bytes(start[at : at + _ZSTD_FRAME_HEADER_BYTES_MAX]),
                )
            size, at = read_lenenc_int(start, at)
            if kind in {_COMPRESSION, _UNPACKED_SIZE}:
                fields[kind], _ = read_lenenc_int(start, at)
            at += size
            if at > _PAYLOAD_HEADER_BYTES_MAX:
                raise MalformedEventError("the header of a compressed transaction has no end")
        return None

    @property
    def window_bytes(self) -> int:
        """The memory that zstd needs to unpack the transaction."""
        with suppress(zstandard.ZstdError):  # Unpacking reports an invalid frame.
            window = zstandard.get_frame_parameters(self.first_bytes).window_size
            return min(window, self.unpacked_size or window, _ZSTD_WINDOW_BYTES_MAX)
        return 0


@dataclass(frozen=True, slots=True)
class CompressedTransaction:
    """A TRANSACTION_PAYLOAD event. `parts` are its bytes between header and checksum, one part for each packet."""

    header: PayloadHeader
    parts: Sequence[Excerpt]

    def part_after(self, size: int) -> Excerpt | None:
        """Return what follows the first `size` bytes within one part, or None at the end."""
        for part in self.parts:
            if size < len(part):
                return part.after(size)
            size -= len(part)
        return None


class _InputQueue:
    """The file from which zstd reads. It must be empty only at the end of the transaction."""

    def __init__(self) -> None:
        self.pieces: deque[bytes] = deque()

    def read(self, size: int) -> bytes:
        piece = self.pieces.popleft() if self.pieces else b""
        if len(piece) > size:
            self.pieces.appendleft(piece[size:])
        return piece[:size]


class PayloadUnpacker:
    """Unpacks a compressed transaction into blocks of a chosen size, however well it was compressed.

    Before each `unpack`, `feed` it as long as it `needs_input` and the transaction has more.
    """

    def __init__(self, header: PayloadHeader) -> None:
        self.fed_bytes = 0
        self.has_ended = False
        self._input = _InputQueue()
        self._left = header.unpacked_size
        self._error = ""
        self._read = self._read_uncompressed
        if header.is_compressed:
            unpacker = zstandard.ZstdDecompressor(max_window_size=_ZSTD_WINDOW_BYTES_MAX)
            self._read = unpacker.stream_reader(self._input, read_across_frames=True).read  # type: ignore[arg-type]

    def needs_input(self, size: int) -> bool:
        return sum(map(len, self._input.pieces)) < size + _INPUT_MARGIN_BYTES

    def feed(self, piece: BytesLike) -> None:
        self._input.pieces.append(bytes(piece))
        self.fed_bytes += len(piece)

    def unpack(self, size: int) -> bytes:
        """Return the next `size` bytes, or fewer at the end. Once it has raised MalformedEventError, it always does."""
        block = b""
        try:
            block = b"" if self.has_ended else self._read(size)
        except zstandard.ZstdError as error:
            self._error = f"a compressed transaction cannot be decompressed: {error}"
        if self._left is not None:
            self._left -= len(block)
            if self._left < 0:
                self._error = _TOO_LARGE_MESSAGE
        self.has_ended = len(block) < size or bool(self._error)
        if self._error:
            raise MalformedEventError(self._error)
        return block

    def _read_uncompressed(self, size: int) -> bytes:
        block = b""
        while len(block) < size and (piece := self._input.read(size - len(block))):
            block += piece
        return block


class TransactionPayloadDecompressor:
    """Decompresses one TRANSACTION_PAYLOAD event part by part, holding one inner event at a time."""

    def __init__(self) -> None:
        # This holds input bytes that cannot be parsed until more arrive: an incomplete TRANSACTION_PAYLOAD header, or
        # the first bytes of a zstd frame.
        self._kept = b""
        self._unpack: zstandard.ZstdDecompressionObj | None = None
        self._header: PayloadHeader | None = None
        # This is the number of decompressed bytes still expected, according to the uncompressed size in the
        # TRANSACTION_PAYLOAD header; None if that size is unknown.
        self._left: int | None = None
        self._events = bytearray()
        # An event larger than `EVENT_BYTES_MAX` is truncated. This counts its remaining bytes, which have yet to be
        # discarded.
        self._skipped = 0

    @property
    def is_complete(self) -> bool:
        """Whether the bytes fed in so far form a complete compressed transaction, with no unfinished zstd frame or
        inner event.
        """
        is_in_event = bool(self._events or self._skipped)
        return self._header is not None and not (self._unpack or self._left or is_in_event)

    def take(self, part: bytes) -> Iterator[bytes]:
        """Decompress the next bytes of a TRANSACTION_PAYLOAD event, and yield each inner event that is now complete.
        Events larger than `EVENT_BYTES_MAX` are truncated.

        Raises MalformedEventError.
        """
        for data in self.decompress_raw_bytes(part):
            yield from self._split_into_events(data)

    def decompress_raw_bytes(self, part: bytes) -> Iterator[bytes]:
        """Decompress the next bytes of a TRANSACTION_PAYLOAD event, and yield the output as raw chunks, without
        splitting it into events.
        """
        if self._header is None:
            self._kept += part
            self._header = PayloadHeader.decode(self._kept)
            if self._header is None:
                return
            part, self._kept, self._left = self._kept[self._header.size :], b"", self._header.unpacked_size
        for at in range(0, len(part), _DECOMPRESS_STEP_BYTES):
            step = part[at : at + _DECOMPRESS_STEP_BYTES]
            if data := self._decompress_next_bytes(step) if self._header.is_compressed else step:
                yield data

    def _decompress_next_bytes(self, step: bytes) -> bytes:
        """Decompress the next few bytes of a TRANSACTION_PAYLOAD event, and return the output.

        Four or fewer bytes after a zstd frame are held back, because they may be the event's checksum instead of
        another frame.
        """
        unpacked = b""
        while step:
            if self._unpack is None:
                step, self._kept = self._kept + step, b""
                if len(step) <= CRC_BYTES:
                    self._kept = step
                    break
                unpacker = zstandard.ZstdDecompressor(max_window_size=_ZSTD_WINDOW_BYTES_MAX)
                self._unpack = unpacker.decompressobj()
            try:
                unpacked += self._unpack.decompress(step)
            except zstandard.ZstdError as error:
                raise MalformedEventError(f"a compressed transaction cannot be decompressed: {error}") from error
            if not self._unpack.eof:
                break
            step, self._unpack = self._unpack.unused_data, None
        if self._left is not None:
            self._left -= len(unpacked)
            if self._left < 0:
                raise MalformedEventError(_TOO_LARGE_MESSAGE)
        return unpacked

    def _split_into_events(self, data: bytes) -> Iterator[bytes]:
        skipped = min(self._skipped, len(data))
        self._skipped -= skipped
        events = self._events
        events += memoryview(data)[skipped:]
        while len(events) >= EVENT_HEADER_BYTES:
            size = _declared_event_size(events)
            if size < EVENT_HEADER_BYTES:
                raise MalformedEventError(f"an event of {size} bytes in a compressed transaction is too short")
            if len(events) < min(size, EVENT_BYTES_MAX):
                break
            event = bytes(memoryview(events)[: min(size, EVENT_BYTES_MAX)])
            self._skipped = max(size - len(events), 0)
            del events[:size]
            yield event
