"""Accepts TCP connections on a node's ports, and enforces limits on their number.

When a port is full, a new client replaces an idle, unauthenticated connection from the address with the most such
connections. So no client can lock others out by opening connections and staying silent. An error on one connection ends
only that connection. This module must not depend on the protocol of a port.
"""

import errno
import socket
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Self

import trio

from kingbus.base import log, metrics
from kingbus.base.problems import Problem, ProblemCode

_log = log.get_logger("ports")

CONCURRENT_REFUSAL_REPLIES_MAX = 64
"""When a port is full, at most this many refused clients at a time are sent a "too many connections" error. Further
clients are disconnected without a message.
"""
REFUSAL_REPLY_TIMEOUT_SECONDS = 2.0
ACCEPT_RETRY_SECONDS = 0.1
"""The pause after accept() fails, which prevents a busy loop while the process is out of file descriptors."""
REFUSAL_WARNING_SECONDS = 300.0
"""For this many seconds after a port refused a client because of its connection limit, `kingbus status` reports a
problem.
"""
REPEATED_WARNING_INTERVAL_SECONDS = 60.0
"""Minimum time between two log lines about the same problem."""

OUT_OF_FILES_ERRNOS = frozenset({errno.EMFILE, errno.ENFILE})


@dataclass(frozen=True, slots=True, kw_only=True)
class ConnectionLimits:
    """The limits on a port's simultaneous connections: in total, from one client address, and from clients that have
    not logged in yet.
    """

    total: int
    per_client_address: int
    unauthenticated_connections_max: int

    @classmethod
    def from_total(cls, total: int) -> Self:
        """Derive a port's connection limits from its `total`.

        A single address may use three quarters of the connections, because it may be a proxy for many clients.
        """
        return cls(
            total=total, per_client_address=max(1, total * 3 // 4), unauthenticated_connections_max=max(1, total // 2)
        )


@dataclass(slots=True, eq=False)
class ConnectionSlot:
    """One accepted connection that counts towards a port's connection limits.

    The code that serves the connection reports when it is idle and when the client has logged in, so that idle
    anonymous connections can be closed when the port is full.
    """

    limiter: ConnectionLimiter
    address: str
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    is_authenticated: bool = False

    def mark_idle(self) -> None:
        """Mark this connection as waiting for data from the client. Unless the client has logged in, the connection may
        then be closed to make room when the port is full.
        """
        if not self.is_authenticated:
            self.limiter.mark_connection_idle(self)

    def mark_active(self) -> None:
        """Mark this connection as busy, so that it is not closed to make room for a new client when the
        port is full.
        """
        self.limiter.mark_connection_active(self)

    def mark_authenticated(self) -> None:
        """Mark that the client has logged in, so its connection is never closed for being idle."""
        self.limiter.mark_connection_authenticated(self)


ConnectionHandler = Callable[[trio.SocketStream, ConnectionSlot], Awaitable[None]]
RefusalHandler = Callable[[trio.SocketStream], Awaitable[None]]


@dataclass(slots=True, eq=False)
class CrossPortConnectionLimits:
    """Connection limits that apply to the sum of the connections of several ports, in addition to each port's own
    limits.
    """

    limits: ConnectionLimits
    limiters: list[ConnectionLimiter] = field(default_factory=list)


class ConnectionLimiter:
    """Accepts TCP connections on a port, and enforces `limits` on their number.

    `what` names the port's clients in messages and metrics, such as "peers". `shared` holds additional limits that
    apply to several ports together.
    """

    def __init__(self, what: str, limits: ConnectionLimits, shared: CrossPortConnectionLimits | None = None) -> None:
        self.what = what
        self.limits = limits
        self._shared = shared
        if shared is not None:
            shared.limiters.append(self)
        self.unauthenticated = 0
        self._slots: set[ConnectionSlot] = set()
        self._counts: dict[str, int] = {}
        # This maps each client address to its idle, unauthenticated connections, oldest first. The inner dict serves as
        # an ordered set.
        self._idle: dict[str, dict[ConnectionSlot, None]] = {}
        self._refusing = 0
        self._refused_at = float("-inf")
        self._logged: dict[str, float] = {}

    def __len__(self) -> int:
        return len(self._slots)

    def count_connections_from(self, address: str) -> int:
        """Return the number of open connections from a client address. `address` is a key from `per_address_limit_key`,
        so IPv6 clients are counted per /64 network.
        """
        return self._counts.get(address, 0)

    @property
    def idle_connections_by_address(self) -> Mapping[str, Mapping[ConnectionSlot, None]]:
        """The unauthenticated connections that are waiting for data from their client, grouped by client address and
        oldest first. These may be closed when the port is full.
        """
        return self._idle

    def problems(self) -> Iterator[Problem]:
        """Yield a problem if this port has refused a client within the last `REFUSAL_WARNING_SECONDS` because too many
        connections were open.
        """
        if trio.current_time() < self._refused_at + REFUSAL_WARNING_SECONDS:
            text = f"{self.what} were refused: {len(self)} connections are open"
            yield Problem(code=ProblemCode.REPLICAS_REFUSED, text=text)

    def admit_connection(self, host: str) -> ConnectionSlot | None:
        """Register a new connection from `host` and return its slot. If a connection limit is reached, close an idle
        connection to make room, or return None if there is no idle connection.
        """
        address, shared = per_address_limit_key(host), self._shared
        if not self._try_make_room_for_connection(address, self.limits, [self]):
            return None
        if shared is not None and not self._try_make_room_for_connection(address, shared.limits, shared.limiters):
            return None
        slot = ConnectionSlot(self, address)
        self._slots.add(slot)
        self._counts[address] = self._counts.get(address, 0) + 1
        self.unauthenticated += 1
        slot.mark_idle()
        return slot

    def leave(self, slot: ConnectionSlot) -> None:
        """Stop counting a closed connection towards the port's connection limits. Calling this twice is harmless."""
        if slot not in self._slots:
            return
        self.mark_connection_active(slot)
        self._slots.remove(slot)
        if not slot.is_authenticated:
            self.unauthenticated -= 1
        self._counts[slot.address] -= 1
        if not self._counts[slot.address]:
            del self._counts[slot.address]

    def mark_connection_idle(self, slot: ConnectionSlot) -> None:
        """Record that a connection has begun to wait for its client, so that it may be closed when the port is full."""
        self.mark_connection_active(slot)
        if slot in self._slots:
            self._idle.setdefault(slot.address, {})[slot] = None

    def mark_connection_active(self, slot: ConnectionSlot) -> None:
        """Record that a connection is busy again, so that it is not closed to make room when the port is full."""
        idle = self._idle.get(slot.address)
        if idle is not None and idle.pop(slot, self) is None and not idle:
            del self._idle[slot.address]

    def mark_connection_authenticated(self, slot: ConnectionSlot) -> None:
        """Record that the connection's client has logged in."""
        self.mark_connection_active(slot)
        if slot in self._slots and not slot.is_authenticated:
            self.unauthenticated -= 1
        slot.is_authenticated = True

    def _try_make_room_for_connection(
        self, address: str, limits: ConnectionLimits, limiters: Sequence[ConnectionLimiter]
    ) -> bool:
        """Return whether a new connection from `address` can be admitted under `limits`, counting the connections of
        all `limiters`. If a limit is reached, try to close an idle connection to make room.
        """
        if sum(limiter.count_connections_from(address) for limiter in limiters) >= limits.per_client_address:
            waiting = [limiter.idle_connections_by_address.get(address, {}) for limiter in limiters]
        elif (
            sum(map(len, limiters)) >= limits.total
            or sum(limiter.unauthenticated for limiter in limiters) >= limits.unauthenticated_connections_max
        ):
            waiting = [idle for limiter in limiters for idle in limiter.idle_connections_by_address.values()]
        else:
            return True
        return self._close_oldest_idle_connection(max(waiting, key=len, default=None))

    def _close_oldest_idle_connection(self, idle: Mapping[ConnectionSlot, None] | None) -> bool:
        """Close the oldest of the `idle` connections to make room for a new client. Return False if there is no
        connection to close.
        """
        if not idle:
            return False
        oldest = next(iter(idle))
        oldest.limiter.leave(oldest)
        oldest.scope.cancel()
        return True

    async def serve(
        self,
        listeners: Iterable[trio.abc.Listener[trio.SocketStream]],
        handler: ConnectionHandler,
        *,
        refuse: RefusalHandler,
        nursery: trio.Nursery,
    ) -> None:
        """Accept connections on `listeners` until cancelled, and then close the listeners.

        Each admitted connection runs `handler` as a task of `nursery`. A connection over the limit is passed to
        `refuse` instead.
        """
        async with trio.open_nursery() as accepting:
            for listener in listeners:
                accepting.start_soon(self._accept_connections, listener, handler, refuse, nursery)

    async def _accept_connections(
        self,
        listener: trio.abc.Listener[trio.SocketStream],
        handler: ConnectionHandler,
        refuse: RefusalHandler,
        nursery: trio.Nursery,
    ) -> None:
        async with listener:
            while True:
                try:
                    stream = await listener.accept()
                except OSError as error:
                    await self._handle_accept_error(error)
                    continue
                nursery.start_soon(self._serve_connection, stream, handler, refuse)

    async def _handle_accept_error(self, error: OSError) -> None:
        if error.errno in OUT_OF_FILES_ERRNOS:
            self._close_oldest_idle_connection(max(self._idle.values(), key=len, default=None))
        if self._is_log_line_due("accept"):
            _log.error("no connection can be accepted", port=self.what, reason=error.strerror)
        await trio.sleep(ACCEPT_RETRY_SECONDS)

    async def _serve_connection(
        self, stream: trio.SocketStream, handler: ConnectionHandler, refuse: RefusalHandler
    ) -> None:
        """Run `handler` for a newly accepted connection, or `refuse` if the port is full, and then close the socket.
        Errors are logged or ignored, so that they cannot affect other connections.
        """
        try:
            try:
                host = str(stream.socket.getpeername()[0])
            except OSError:  # This error means that the client has already disconnected.
                return
            slot = self.admit_connection(host)
            if slot is None:
                await self._refuse_connection(stream, host, refuse)
                return
            try:
                with slot.scope:
                    await handler(stream, slot)
            finally:
                self.leave(slot)
        except* OSError, trio.BrokenResourceError, trio.ClosedResourceError:
            pass  # Ignore the error, which only means that the client has disconnected.
        except* Exception:  # noqa: BLE001 - one connection's failure is not another's
            _log.exception("a connection failed", port=self.what)
        finally:
            await trio.aclose_forcefully(stream)

    async def _refuse_connection(self, stream: trio.SocketStream, host: str, refuse: RefusalHandler) -> None:
        metrics.CONNECTIONS_REFUSED.labels(self.what).inc()
        self._refused_at = trio.current_time()
        if self._is_log_line_due("refuse"):
            _log.warning(
                "new connections are refused: too many are open on this port",
                port=self.what,
                host=host,
                connections=len(self),
            )
        if self._refusing >= CONCURRENT_REFUSAL_REPLIES_MAX:
            return
        self._refusing += 1
        try:
            with trio.move_on_after(REFUSAL_REPLY_TIMEOUT_SECONDS):
                await refuse(stream)
        finally:
            self._refusing -= 1

    def _is_log_line_due(self, what: str) -> bool:
        now = trio.current_time()
        if now < self._logged.get(what, now):
            return False
        self._logged[what] = now + REPEATED_WARNING_INTERVAL_SECONDS
        return True


def per_address_limit_key(host: str) -> str:
    """Return the key under which a client's connections count towards the per-address limit: the IPv4 address, or the
    /64 network of an IPv6 address.
    """
    host = host.partition("%")[0].removeprefix("::ffff:")
    if ":" not in host:
        return host
    try:
        return socket.inet_pton(socket.AF_INET6, host)[:8].hex()
    except OSError:
        return host


async def close_write_side_and_drain(stream: trio.SocketStream, *, seconds: float = 1.0) -> None:
    """Shut down the sending side of the socket, and discard incoming data until the client closes or `seconds` have
    passed.

    Closing a socket with unread data resets the connection, and the client could lose the last response.
    """
    with trio.move_on_after(seconds):
        await stream.send_eof()
        while await stream.receive_some(64 << 10):
            pass
