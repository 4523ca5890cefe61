"""Writes binlog packets to replicas' sockets, from memory or from a file, so that even a cancelled send does not leave
half a packet.

This module must not depend on the MySQL protocol. Its callers know where packets end.
"""

import errno
import math
import os
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from functools import partial
from typing import Protocol, runtime_checkable

import trio

from kingbus.base.errors import KingbusError
from kingbus.base.syscalls import read_from_page_cache
from kingbus.cluster.storage.errors import StorageError
from kingbus.relay.log.served_rows import OnDiskPacketRange

BUFFER_SEND_SECONDS_MAX = 600.0
"""The time limit for sending a buffer of up to 16 MiB. A replica that needs longer either hangs or has a link slower
than 28 kB/s, so its connection is closed.
"""

FINISH_SECONDS_MAX = 1.0
"""When a replica's binlog stream is ended, a send in progress gets this many seconds to finish, because the ERR packet
with the reason can only follow a complete packet.
"""

EVENT_LOOP_YIELD_INTERVAL_BYTES = 1 << 20
"""A task that sends binlog events to a replica yields to the event loop after this many bytes, which take about 0.3 ms
to send.
"""

NONBLOCKING_SEND_BYTES_MAX = 64 << 10
"""Buffers up to this many bytes are written to a replica's socket directly, without first yielding to the
event loop.
"""

FILE_READ_CHUNK_BYTES = 384 << 10
"""When binlog events are sent from a file over TLS, this many bytes are read and encrypted at a time, which fit into
the processor's cache.
"""

PAGE_CACHE_PROBE_INTERVAL_BYTES = 64 << 10
"""Before `sendfile` is called on the event loop, one byte in every this many is read without blocking, to check that
the file range is in the page cache. Sampling suffices because the kernel caches larger chunks.
"""


class Stream(Protocol):
    """The byte stream of a MySQL client connection, which may be plain, encrypted or compressed."""

    async def send_all(self, data: bytes | bytearray | memoryview) -> None: ...
    async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray: ...
    async def aclose(self) -> None: ...


@runtime_checkable
class SendsAtOnce(Protocol):
    """A client connection that supports non-blocking writes."""

    @property
    def can_send_nowait(self) -> bool:
        """Whether this connection supports non-blocking writes with `send_nowait`."""
        ...

    @property
    def can_send_from_file(self) -> bool:
        """Whether this connection can be fed raw chunks of a file that do not end at MySQL packet boundaries. A
        compressed connection cannot.
        """
        ...

    def send_nowait(self, data: bytes | bytearray | memoryview) -> bool:
        """Write as much of `data` as the socket accepts without blocking. Return False if bytes remain; the caller must
        then call `send_remaining_bytes`.
        """
        ...

    async def send_remaining_bytes(self) -> None: ...


def get_unwrapped_socket(stream: Stream) -> trio.socket.SocketType | None:
    """Return the stream's socket, or None if the stream changes the data, as TLS does."""
    return stream.socket if isinstance(stream, trio.SocketStream) else None


def send_without_waiting(connection: trio.socket.SocketType, data: bytes | bytearray | memoryview) -> int:
    """Write `data` to the socket without blocking, and return the number of bytes written. A socket error gives 0, and
    is raised by the caller's next blocking send.
    """
    try:
        return os.write(connection.fileno(), data)
    except OSError:
        return 0


class _PlainStreamNonblockingSender:
    """Adds non-blocking writes to an unencrypted stream. If the stream has no socket, all data is left for
    `send_remaining_bytes`.
    """

    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._socket = get_unwrapped_socket(stream)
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
    """Return an object for non-blocking writes to `stream`: the stream itself if it supports them, or else
    a wrapper.
    """
    return stream if isinstance(stream, SendsAtOnce) else _PlainStreamNonblockingSender(stream)


class SendfileUnsupportedError(KingbusError):
    """The `sendfile` system call does not support this file, as on some network file systems, so its data must be read
    and sent normally.
    """


_SENDFILE_UNSUPPORTED_ERRNOS = frozenset({errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP, errno.ESPIPE})
"""The errors of `sendfile` for files or sockets that it does not support."""


class ThreadRunner(Protocol):
    """A callable that runs a blocking function in a worker thread and returns its result. It waits for the function to
    finish even if the task is cancelled.
    """

    async def __call__(self, function: Callable[[], bool]) -> bool: ...


class ReplicaStreamWriter:
    """Writes a binlog stream to a replica's connection. Whoever stops within a packet must set `is_broken`.

    A cancelled send first completes its buffer; call `shorten_send_timeout` before cancelling to limit that to a
    second. `is_broken` is true after a failed send, when the replica may have half a packet.
    """

    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._direct = as_nonblocking_sender(stream)
        self._sending: trio.CancelScope | None = None
        self._last_deadline = math.inf
        # The bytes sent to the replica since this task last yielded to the event loop.
        self._sent_at_once = 0
        self.is_broken = False

    @property
    def connection(self) -> trio.socket.SocketType | None:
        """The replica's socket, or None if the connection uses TLS or compression, so that data cannot be written to
        the socket directly.
        """
        return get_unwrapped_socket(self._stream)

    async def send(self, buffers: bytes | bytearray | memoryview) -> None:
        """Send a buffer. Raises trio.BrokenResourceError when the client is gone or too slow."""
        if len(buffers) > NONBLOCKING_SEND_BYTES_MAX:
            await self._send_shielded_from_cancellation(partial(self._stream.send_all, buffers))
        elif not self.send_nowait(buffers):
            await self.send_remaining_bytes()
        elif self._sent_at_once < EVENT_LOOP_YIELD_INTERVAL_BYTES:
            await trio.lowlevel.checkpoint_if_cancelled()
        else:
            self._sent_at_once = 0
            await trio.lowlevel.checkpoint()

    @property
    def can_send_nowait(self) -> bool:
        """Whether the replica's connection supports non-blocking writes with `send_nowait`."""
        return self._direct.can_send_nowait

    def send_nowait(self, buffer: bytes | bytearray | memoryview) -> bool:
        """Send a small buffer to the replica without blocking. Return False if the socket did not take everything; the
        caller must then call `send_remaining_bytes`.

        This avoids a trip through the event loop, which matters when a thousand replicas get each transaction.
        """
        self.is_broken = True
        self._sent_at_once += len(buffer)
        if self._direct.send_nowait(buffer):
            self.is_broken = False
        return not self.is_broken

    async def send_remaining_bytes(self) -> None:
        """Finish a `send_nowait` call that returned False, waiting until the replica's socket has taken the remaining
        bytes.
        """
        await self._send_shielded_from_cancellation(self._direct.send_remaining_bytes)

    @property
    def can_send_from_file(self) -> bool:
        """Whether `send_packets_from_file` can send packets from disk to this replica. That works with and without TLS,
        but not with compression.
        """
        return self._direct.can_send_from_file

    async def send_packets_from_file(self, packets: OnDiskPacketRange, in_thread: ThreadRunner) -> None:
        """Send the replica MySQL packets straight from a file on disk. Call this only if `can_send_from_file` is true.

        Raises trio.BrokenResourceError if the replica is gone or too slow, and KingbusError if the file cannot be
        opened or read.
        """
        assert self.can_send_from_file
        connection = self.connection
        sending = (
            _BufferedFileSender(packets, self._stream) if connection is None else _SendfileSender(packets, connection)
        )
        try:
            await self._send_shielded_from_cancellation(partial(sending.run, in_thread))
        except KingbusError:
            self.is_broken = sending.has_begun
            raise
        finally:
            sending.close()

    async def _send_shielded_from_cancellation(self, send: Callable[[], Awaitable[None]]) -> None:
        self.is_broken = True
        deadline = min(trio.current_time() + BUFFER_SEND_SECONDS_MAX, self._last_deadline)
        with trio.CancelScope(shield=True, deadline=deadline) as self._sending:
            await send()
            self.is_broken = False
        self._sending = None
        if self.is_broken:
            raise trio.BrokenResourceError("timed out sending binlog events, because the client does not read them")
        await trio.lowlevel.checkpoint_if_cancelled()

    def shorten_send_timeout(self) -> None:
        """Limit the current and all later sends to FINISH_SECONDS_MAX in all, because the replica's binlog stream is
        being ended and must not wait long for a stalled client.
        """
        self._last_deadline = min(self._last_deadline, trio.current_time() + FINISH_SECONDS_MAX)
        if self._sending is not None:
            self._sending.deadline = min(self._sending.deadline, self._last_deadline)


class _FileSender:
    """The base class for sending a byte range of MySQL packets from a file to a replica. Call `close` afterwards to
    close the file.
    """

    def __init__(self, packets: OnDiskPacketRange) -> None:
        self.has_begun = False
        self._packets = packets
        self._stack = ExitStack()
        self._file = -1
        self._offset = 0
        self._left = packets.length

    def close(self) -> None:
        self._stack.close()

    def _open_packet_file(self, *, may_block: bool) -> None:
        if self._file < 0:
            opened = self._packets.opened(may_block=may_block)
            self._file, self._offset = self._stack.enter_context(opened)

    def _record_bytes_sent(self, count: int) -> None:
        if not count:
            raise StorageError("a Raft log segment file is truncated: it ends where packets should be")
        self.has_begun = True
        self._offset += count
        self._left -= count


class _BufferedFileSender(_FileSender):
    """Sends MySQL packets from a file to a replica's TLS connection through a buffer, without parsing them.

    Data in the page cache is read on the event loop, and other data in a thread.
    """

    def __init__(self, packets: OnDiskPacketRange, stream: Stream) -> None:
        super().__init__(packets)
        self._stream = stream
        self._piece = memoryview(bytearray(min(packets.length, FILE_READ_CHUNK_BYTES)))
        self._count = 0

    async def run(self, in_thread: ThreadRunner) -> None:
        """Read the MySQL packets from the file in chunks, and send each chunk to the replica."""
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
            self._open_packet_file(may_block=may_block)
            room = self._piece[: self._left]
            if may_block:
                self._count = os.preadv(self._file, [room], self._offset)
            else:
                self._count = read_from_page_cache(self._file, room, self._offset)
        except OSError as error:
            if may_block:
                raise StorageError(f"cannot read binlog packets from a Raft log segment file: {error}") from error
            # The non-blocking read failed, perhaps because the file system does not support such reads. The caller then
            # repeats the read in a thread, where a real error is raised.
            return False
        return may_block or self._count > 0


class _SendfileSender(_FileSender):
    """Sends MySQL packets from a file to a replica's socket with the `sendfile` system call, without copying them into
    this process.

    Data in the page cache is sent from the event loop, because a thread switch takes as long as the send. Other data is
    sent in a thread, which then also closes the file, because closing a deleted file can be slow.
    """

    def __init__(self, packets: OnDiskPacketRange, connection: trio.socket.SocketType) -> None:
        super().__init__(packets)
        self._connection = connection

    async def run(self, in_thread: ThreadRunner) -> None:
        """Send the whole range of MySQL packets from the file to the replica with `sendfile`, waiting whenever the
        socket is full.
        """
        while True:
            if self._is_in_page_cache():
                is_full = self._send(min(self._left, EVENT_LOOP_YIELD_INTERVAL_BYTES))
                await trio.lowlevel.checkpoint()
            else:
                is_full = await in_thread(self._send_rest_until_socket_full)
            if not self._left:
                return
            if is_full:
                await trio.lowlevel.wait_writable(self._connection)

    def _is_in_page_cache(self) -> bool:
        """Return whether the next bytes to send are in the page cache, so that `sendfile` will not block on the disk.
        Only sample bytes are tested.
        """
        try:
            self._open_packet_file(may_block=False)
            end = self._offset + min(self._left, EVENT_LOOP_YIELD_INTERVAL_BYTES)
            for at in (*range(self._offset, end, PAGE_CACHE_PROBE_INTERVAL_BYTES), end - 1):
                read_from_page_cache(self._file, _PAGE_CACHE_PROBE_BUFFER, at)
        except OSError:
            # The data is not cached, or the file system cannot tell. Either way the caller sends it from a thread,
            # where a real read error is raised.
            return False
        return True

    def _send_rest_until_socket_full(self) -> bool:
        """In a worker thread, send the remaining bytes of the file range until the socket is full, and return whether
        it is full.
        """
        self._open_packet_file(may_block=True)
        is_full = self._send(self._left)
        if not self._left:
            self._stack.close()
        return is_full

    def _send(self, size: int) -> bool:
        """Send up to `size` bytes from the file to the replica with `sendfile`, and return True if the socket became
        full first.
        """
        try:
            while size:
                sent = os.sendfile(self._connection.fileno(), self._file, self._offset, size)
                self._record_bytes_sent(sent)
                size -= sent
        except BlockingIOError:
            return True
        except OSError as error:
            if error.errno in _SENDFILE_UNSUPPORTED_ERRNOS and not self.has_begun:
                raise SendfileUnsupportedError(f"the system does not send this file to a socket: {error}") from error
            if error.errno == errno.EIO:
                raise StorageError(f"cannot read binlog packets from a Raft log segment file: {error}") from error
            raise trio.BrokenResourceError(f"socket connection broken: {error}") from error
        return False


_PAGE_CACHE_PROBE_BUFFER = bytearray(1)
"""The buffer for the one-byte reads that test the page cache. Its content is never used."""
