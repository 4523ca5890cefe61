"""Sends packets to replicas, so that even a cancelled send completes its last packet.

A dump writes to a `SendingSink`; `secure_stream` adds TLS. This module must not depend on the MySQL
protocol. It assumes only that each buffer contains whole packets.
"""

import errno
import os
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from functools import partial
from typing import Protocol, runtime_checkable

import trio

from kingbus.errors import KingbusError
from kingbus.relay.served_rows import PacketFile
from kingbus.storage.errors import StorageError
from kingbus.syscalls import read_from_page_cache

SEND_SECONDS_MAX = 600.0
"""The time limit for sending a buffer of up to 16 MiB. A replica that needs longer either hangs or
has a link slower than 28 kB/s, so its connection is closed.
"""

FINISH_SECONDS_MAX = 1.0
"""The time limit for sending the rest of a buffer when a dump is ended. The error packet with the
reason can only follow a whole packet.
"""

YIELD_AFTER_BYTES = 1 << 20
"""How many bytes are sent before other tasks get to run. That takes about 0.3 ms, from a file or
from memory.
"""

NONBLOCKING_SEND_BYTES_MAX = 64 << 10
"""The largest buffer that `SendingSink.send` sends without letting other tasks run."""

FILE_READ_CHUNK_BYTES = 384 << 10
"""How many bytes are read from a file and encrypted at once. This much stays in the processor's
cache.
"""

PAGE_CACHE_PROBE_SPACING = 64 << 10
"""One byte in each piece of this size is read to see whether a part of a file is in the page cache.
The kernel caches larger pieces; if it did not, the event loop would wait for the disk once."""


class Stream(Protocol):
    """A connection, with or without TLS."""

    async def send_all(self, data: bytes | bytearray | memoryview) -> None: ...
    async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray: ...
    async def aclose(self) -> None: ...


@runtime_checkable
class SendsAtOnce(Protocol):
    """A stream that can send without waiting."""

    @property
    def can_send_nowait(self) -> bool:
        """Whether `send_nowait` can send anything on this connection."""
        ...

    @property
    def can_send_from_file(self) -> bool:
        """Whether packets may be sent straight from a file, in pieces that ignore packet
        boundaries.
        """
        ...

    def send_nowait(self, data: bytes | bytearray | memoryview) -> bool:
        """Send as much as the socket accepts. Return False if bytes remain for
        `send_remaining_bytes`.
        """
        ...

    async def send_remaining_bytes(self) -> None: ...


def socket_of(stream: Stream) -> trio.socket.SocketType | None:
    """Return the stream's socket, or None if the stream changes the data, as TLS does."""
    return stream.socket if isinstance(stream, trio.SocketStream) else None


def send_without_waiting(
    connection: trio.socket.SocketType, data: bytes | bytearray | memoryview
) -> int:
    """Send without waiting, and return how many bytes were sent. Errors are left to the next
    send.
    """
    try:
        return os.write(connection.fileno(), data)
    except OSError:
        return 0


class _PlainStream:
    """Implements `SendsAtOnce` for a stream without TLS, which may have no socket."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._socket = socket_of(stream)
        self._rest: bytes | bytearray | memoryview = b""

    @property
    def can_send_nowait(self) -> bool:
        return self._socket is not None

    can_send_from_file = can_send_nowait

    def send_nowait(self, data: bytes | bytearray | memoryview) -> bool:
        sent = send_without_waiting(self._socket, data) if self._socket is not None else 0
        if sent == len(data):
            return True
        self._rest = memoryview(data)[sent:]
        return False

    async def send_remaining_bytes(self) -> None:
        rest, self._rest = self._rest, b""
        await self._stream.send_all(rest)


def as_nonblocking_sender(stream: Stream) -> SendsAtOnce:
    """Return the stream as a `SendsAtOnce`, wrapping it if it is not one."""
    return stream if isinstance(stream, SendsAtOnce) else _PlainStream(stream)


class FileNotSendableError(KingbusError):
    """The system cannot send this file to a socket, as on some network file systems."""


_SENDFILE_UNSUPPORTED_ERRNOS = frozenset(
    {errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP, errno.ESPIPE}
)
"""The errors of `sendfile` for files or sockets that it does not support."""


class ThreadRunner(Protocol):
    """Runs a blocking call in a thread, and waits for its end in any case."""

    async def __call__(self, function: Callable[[], bool]) -> bool: ...


class SendingSink:
    """The output of a dump. Each buffer contains whole packets with their sequence numbers.

    A cancelled send first completes its buffer. Call `shorten_send_timeout` before you cancel, to
    limit that to a second. `is_broken` is set after a failed send: the replica may have half a
    packet.
    """

    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._direct = as_nonblocking_sender(stream)
        self._sending: trio.CancelScope | None = None
        self._seconds_max = SEND_SECONDS_MAX
        # This counts the bytes sent since other tasks last had a chance to run.
        self._sent_at_once = 0
        self.is_broken = False

    @property
    def connection(self) -> trio.socket.SocketType | None:
        """The socket, if data goes to it unchanged; None with TLS."""
        return socket_of(self._stream)

    async def send(self, buffers: bytes | bytearray | memoryview) -> None:
        """Send a buffer. Raises trio.BrokenResourceError when the client is gone or too slow."""
        if len(buffers) > NONBLOCKING_SEND_BYTES_MAX:
            await self._send_shielded(partial(self._stream.send_all, buffers))
        elif not self.send_nowait(buffers):
            await self.send_remaining_bytes()
        elif self._sent_at_once < YIELD_AFTER_BYTES:
            await trio.lowlevel.checkpoint_if_cancelled()
        else:
            self._sent_at_once = 0
            await trio.lowlevel.checkpoint()

    @property
    def can_send_nowait(self) -> bool:
        """Whether a small buffer can be sent without waiting."""
        return self._direct.can_send_nowait

    def send_nowait(self, buffer: bytes | bytearray | memoryview) -> bool:
        """Send a small buffer without waiting. Return False if bytes remain; then call
        `send_remaining_bytes`.

        Bytes remain only if the socket is full. When a thousand replicas get each transaction, a
        trip through the event loop costs more than the sending.
        """
        self.is_broken = True
        self._sent_at_once += len(buffer)
        if self._direct.send_nowait(buffer):
            self.is_broken = False
        return not self.is_broken

    async def send_remaining_bytes(self) -> None:
        """Send the bytes that `send_nowait` left over, waiting as `send` does."""
        await self._send_shielded(self._direct.send_remaining_bytes)

    @property
    def can_send_from_file(self) -> bool:
        """Whether `send_file` is possible: over a socket, with or without TLS."""
        return self._direct.can_send_from_file

    async def send_file(self, packets: PacketFile, in_thread: ThreadRunner) -> None:
        """Send packets from a file. Call this only if `can_send_from_file` is true.

        Besides the errors of `send`, this raises a KingbusError if the file cannot be opened.
        Nothing was sent then.
        """
        assert self.can_send_from_file
        connection = self.connection
        sending = (
            _BufferedFileSender(packets, self._stream)
            if connection is None
            else _SendfileSender(packets, connection)
        )
        try:
            await self._send_shielded(partial(sending.run, in_thread))
        except KingbusError:
            self.is_broken = sending.has_begun
            raise
        finally:
            sending.close()

    async def _send_shielded(self, send: Callable[[], Awaitable[None]]) -> None:
        self.is_broken = True
        deadline = trio.current_time() + self._seconds_max
        with trio.CancelScope(shield=True, deadline=deadline) as self._sending:
            await send()
            self.is_broken = False
        self._sending = None
        if self.is_broken:
            raise trio.BrokenResourceError(
                "timed out sending binlog events, because the client does not read them"
            )
        await trio.lowlevel.checkpoint_if_cancelled()

    def shorten_send_timeout(self) -> None:
        """Shorten the time limit for sending, because the dump is being ended.

        The shorter limit applies to the current buffer, and to the second part of a packet that is
        sent in two parts.
        """
        self._seconds_max = FINISH_SECONDS_MAX
        if self._sending is not None:
            deadline = trio.current_time() + FINISH_SECONDS_MAX
            self._sending.deadline = min(self._sending.deadline, deadline)


class _FileSender:
    """The base class for sending a range of packets from a file. Call `close` afterwards."""

    def __init__(self, packets: PacketFile) -> None:
        self.has_begun = False
        self._packets = packets
        self._stack = ExitStack()
        self._file = -1
        self._offset = 0
        self._left = packets.length

    def close(self) -> None:
        self._stack.close()

    def _open(self, *, may_block: bool) -> None:
        if self._file < 0:
            opened = self._packets.opened(may_block=may_block)
            self._file, self._offset = self._stack.enter_context(opened)

    def _record_bytes_sent(self, count: int) -> None:
        if not count:
            raise StorageError(
                "a Raft log segment file is truncated: it ends where packets should be"
            )
        self.has_begun = True
        self._offset += count
        self._left -= count


class _BufferedFileSender(_FileSender):
    """Sends packets from a file to a stream that has to encrypt them, without parsing them.

    Data in the page cache is read on the event loop, and all other data in a thread.
    """

    def __init__(self, packets: PacketFile, stream: Stream) -> None:
        super().__init__(packets)
        self._stream = stream
        self._piece = memoryview(bytearray(min(packets.length, FILE_READ_CHUNK_BYTES)))
        self._count = 0

    async def run(self, in_thread: ThreadRunner) -> None:
        """Read and send all the packets, piece by piece."""
        while self._left:
            if not self._read(may_block=False):
                await in_thread(partial(self._read, may_block=True))
            self._record_bytes_sent(self._count)
            await self._stream.send_all(self._piece[: self._count])

    def _read(self, *, may_block: bool) -> bool:
        """Read the next chunk of packets from the file into the buffer, possibly only in part.
        Return False if the data is not in the page cache and `may_block` is false.
        """
        try:
            self._open(may_block=may_block)
            room = self._piece[: self._left]
            if may_block:
                self._count = os.preadv(self._file, [room], self._offset)
            else:
                self._count = read_from_page_cache(self._file, room, self._offset)
        except OSError as error:
            if may_block:
                raise StorageError(
                    f"cannot read binlog packets from a Raft log segment file: {error}"
                ) from error
            # The non-blocking read failed, perhaps because the file system does not support such
            # reads. The caller then repeats the read in a thread, where a real error is raised.
            return False
        return may_block or self._count > 0


class _SendfileSender(_FileSender):
    """Sends packets from a file to a socket with `sendfile`, so that they are never copied here.

    What is in the page cache is sent from the event loop, because switching to a thread takes about
    as long as sending a batch. Everything else is sent in a thread, which may wait for the disk. A
    thread that reaches the end also closes the file, because the last close of a removed file takes
    time.
    """

    def __init__(self, packets: PacketFile, connection: trio.socket.SocketType) -> None:
        super().__init__(packets)
        self._connection = connection

    async def run(self, in_thread: ThreadRunner) -> None:
        """Send all the packets, waiting whenever the socket is full."""
        while True:
            if self._is_in_page_cache():
                is_full = self._send(min(self._left, YIELD_AFTER_BYTES))
                await trio.lowlevel.checkpoint()
            else:
                is_full = await in_thread(self._send_rest)
            if not self._left:
                return
            if is_full:
                await trio.lowlevel.wait_writable(self._connection)

    def _is_in_page_cache(self) -> bool:
        """Return whether the next part of the file is in the page cache, judging by samples."""
        try:
            self._open(may_block=False)
            end = self._offset + min(self._left, YIELD_AFTER_BYTES)
            for at in (*range(self._offset, end, PAGE_CACHE_PROBE_SPACING), end - 1):
                read_from_page_cache(self._file, _PAGE_CACHE_PROBE_BUFFER, at)
        except OSError:
            # The data is not cached, or the file system cannot tell. Either way the caller sends it
            # from a thread, where a real read error is raised.
            return False
        return True

    def _send_rest(self) -> bool:
        """Send as much as the socket accepts, and return whether it is full. Runs in a thread."""
        self._open(may_block=True)
        is_full = self._send(self._left)
        if not self._left:
            self._stack.close()
        return is_full

    def _send(self, size: int) -> bool:
        """Send up to `size` bytes, and return whether the socket is full."""
        try:
            while size:
                sent = os.sendfile(self._connection.fileno(), self._file, self._offset, size)
                self._record_bytes_sent(sent)
                size -= sent
        except BlockingIOError:
            return True
        except OSError as error:
            if error.errno in _SENDFILE_UNSUPPORTED_ERRNOS and not self.has_begun:
                raise FileNotSendableError(
                    f"the system does not send this file to a socket: {error}"
                ) from error
            if error.errno == errno.EIO:
                raise StorageError(
                    f"cannot read binlog packets from a Raft log segment file: {error}"
                ) from error
            raise trio.BrokenResourceError(f"socket connection broken: {error}") from error
        return False


_PAGE_CACHE_PROBE_BUFFER = bytearray(1)
"""The buffer for the one-byte reads that test the page cache. Its content is never used."""
