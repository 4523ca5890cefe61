"""Readers that follow steady load in one thread. Timing is left until the load has ended."""

import selectors
import socket
import ssl
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

LAST_ROW = b"the load has ended"
"""The value in the transaction that follows the load."""
_TAIL_BYTES = 512
"""Enough for that value, its commit and a heartbeat."""
_GTID, _HEARTBEATS = 33, (27, 41)
# Offsets in an event; the last two in a GTID event.
_TYPE, _POSITION, _NUMBER, _COMMITTED = 4, slice(13, 17), slice(36, 44), slice(61, 68)
_PREFIX, _SEMI_SYNC_PREFIX = 1, 3


class Arrival(NamedTuple):
    """A transaction at a reader. Times are seconds of the wall clock."""

    number: int
    committed: float
    arrived: float
    size: int


def _split(data: bytes) -> tuple[list[bytes], bytes]:
    """Return the payloads of the complete packets, and the remaining bytes."""
    payloads, start = [], 0
    while (end := start + 4 + int.from_bytes(data[start : start + 3], "little")) <= len(data):
        payloads.append(data[start + 4 : end])
        start = end
    return payloads, data[start:]


def arrivals(reads: Iterable[tuple[float, bytes]], *, semi_sync: bool) -> Iterator[Arrival]:
    """Yield each transaction but the last, with the time of the read that completed it."""
    prefix = _SEMI_SYNC_PREFIX if semi_sync else _PREFIX
    rest, number, committed, arrived, size = b"", 0, 0.0, 0.0, 0
    for now, data in reads:
        payloads, rest = _split(rest + data)
        for payload in payloads:
            event = payload[prefix:]
            if event[_TYPE] == _GTID:
                if number:
                    yield Arrival(number, committed, arrived, size)
                number, size = int.from_bytes(event[_NUMBER], "little"), 0
                committed = int.from_bytes(event[_COMMITTED], "little") / 1e6
            if event[_TYPE] not in _HEARTBEATS:
                arrived, size = now, size + len(event)


class LiveReader:
    """One dump. It keeps what it reads if it is timed, and acknowledges if it uses semi-sync."""

    def __init__(self, link: socket.socket, *, file: str, semi_sync: bool, is_timed: bool) -> None:
        link.setblocking(False)
        self.link = link
        self.reads: list[tuple[float, bytes]] = []
        self.has_begun = self.has_all = False
        self._file, self._semi_sync, self._is_timed = file.encode(), semi_sync, is_timed
        self._tail = self._rest = b""

    def read(self, buffer: memoryview) -> None:
        """Read once from a readable socket."""
        try:
            data = buffer[: self.link.recv_into(buffer)]
        except ssl.SSLWantReadError:
            return
        assert data, f"a dump ended after {self._tail!r}"
        if self._is_timed:
            self.reads.append((time.time(), bytes(data)))
        self._tail = self._tail[-len(LAST_ROW) :] + data[-_TAIL_BYTES:]
        self.has_begun, self.has_all = True, self.has_all or LAST_ROW in self._tail
        if self._semi_sync:
            payloads, self._rest = _split(self._rest + data)
            for payload in payloads:
                if payload[_SEMI_SYNC_PREFIX - 1]:
                    position = payload[_SEMI_SYNC_PREFIX:][_POSITION].ljust(8, b"\0")
                    reply = b"\xef" + position + self._file
                    self.link.sendall(len(reply).to_bytes(4, "little") + reply)


def follow(readers: Sequence[LiveReader], *, until: Callable[[], bool], seconds: float) -> None:
    """Read from all of them until the condition holds."""
    buffer, deadline = memoryview(bytearray(1 << 20)), time.monotonic() + seconds
    with selectors.DefaultSelector() as selector:
        for reader in readers:
            selector.register(reader.link, selectors.EVENT_READ, reader)
        while not until():
            assert time.monotonic() < deadline, f"readers are still behind after {seconds:g} s"
            for key, _ in selector.select(0.1):
                key.data.read(buffer)
