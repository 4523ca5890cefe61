"""Cuts a stream of bytes into events, checks them, and unpacks compressed transactions."""

from collections.abc import Callable

from kingbus.binlog.checksum import CRC_BYTES, RESIDUE
from kingbus.binlog.errors import MalformedEventError
from kingbus.binlog.event_types import EventType
from kingbus.binlog.header import EVENT_SIZE_AT, EVENT_TYPE_AT, HEADER_BYTES
from kingbus.binlog.payload import PayloadReader
from kingbus.crc import crc32


class EventCutter:
    """`read` gets each event without its checksum. `name` is for a MalformedEventError."""

    def __init__(self, read: Callable[[bytes], None], name: str = "") -> None:
        self.name = name
        self.has_checksums = False
        self._read = read
        self._outer, self._inner = bytearray(), bytearray()
        self._payload = PayloadReader()
        self._payload_left = self._crc = 0

    def take(self, data: bytes) -> None:
        """The next bytes; they may end anywhere."""
        outer = self._outer
        outer += data
        while len(outer) >= (1 if self._payload_left else HEADER_BYTES):
            if self._payload_left:
                self._unpack(_cut(outer, self._payload_left))
            elif outer[EVENT_TYPE_AT] == EventType.TRANSACTION_PAYLOAD:
                self._payload, self._payload_left, self._crc = PayloadReader(), _size(outer), 0
            elif len(outer) >= (size := _size(outer)):
                event = _cut(outer, size)
                self._check(crc32(event))
                self._read(event[: size - CRC_BYTES * self.has_checksums])
            else:
                break

    def end(self) -> None:
        if self._outer or self._inner or self._payload_left:
            raise MalformedEventError(f"{self.name} ends within an event")

    def _check(self, crc: int) -> None:
        if self.has_checksums and crc != RESIDUE:
            raise MalformedEventError(f"an event of {self.name} has a wrong checksum")

    def _unpack(self, part: bytes) -> None:
        inner = self._inner
        self._payload_left -= len(part)
        self._crc = crc32(part, self._crc)
        for data in self._payload.unpack(part):
            inner += data
            while len(inner) >= HEADER_BYTES and len(inner) >= (size := _size(inner)):
                self._read(_cut(inner, size))
        if not self._payload_left:
            self._check(self._crc)
            if not self._payload.is_complete:
                raise MalformedEventError(f"the compressed events of {self.name} are truncated")


def _size(events: bytearray) -> int:
    size = int.from_bytes(events[EVENT_SIZE_AT : EVENT_SIZE_AT + 4], "little")
    if size < HEADER_BYTES:
        raise MalformedEventError(f"an event of {size} bytes")
    return size


def _cut(data: bytearray, size: int) -> bytes:
    part = bytes(memoryview(data)[:size])
    del data[:size]
    return part
