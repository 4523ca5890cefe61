"""Accepts connections, limits their number, and chooses which one to close when there are too many.

An error of one connection ends only that connection. When a port is full, a new connection replaces
one that waits for its client, from the address with the most of those. So no client can lock others
out by staying silent. Must not know the protocol of a port.
"""

import errno
import socket
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Self

import trio

from kingbus import log, metrics

_log = log.get_logger("ports")

REFUSALS_MAX = 64
"""At most this many clients are told that there is no room; others are just closed."""
REFUSAL_SECONDS_MAX = 2.0
PAUSE_SECONDS = 0.1
"""Pause after a failed accept, so that the loop does not spin while no file can be opened."""
REFUSED_SECONDS = 300.0
"""How long an operator is told that clients were refused."""
TOLD_SECONDS = 60.0
"""Minimum time between two log lines about the same problem."""

NO_FILES = frozenset({errno.EMFILE, errno.ENFILE})


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """Maximum connections of a port at a time: in all, from one address, and not logged in."""

    total: int
    each_address: int
    strangers: int

    @classmethod
    def of(cls, total: int) -> Self:
        """Limits for `total` connections; one address may be a proxy, so it gets three quarters."""
        return cls(total=total, each_address=max(1, total * 3 // 4), strangers=max(1, total // 2))


@dataclass(slots=True, eq=False)
class Visitor:
    """One connection. Its server reports waits for the client, and the client's login."""

    door: "Door"
    place: str
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    is_known: bool = False

    def owes(self) -> None:
        """The server waits for the client to send something or to receive an answer."""
        if not self.is_known:
            self.door.note_owing(self)

    def paid(self) -> None:
        """The client has done so."""
        self.door.note_paid(self)

    def welcome(self) -> None:
        """The client has logged in; its connection is not closed for being silent."""
        self.door.note_known(self)


Handler = Callable[[trio.SocketStream, Visitor], Awaitable[None]]
Refuse = Callable[[trio.SocketStream], Awaitable[None]]


@dataclass(slots=True, eq=False)
class SharedLimits:
    """Limits for the connections of several doors together."""

    limits: Limits
    doors: list["Door"] = field(default_factory=list)


class Door:
    """The connections of one port, or of several that share their limits; `what` is its name.

    The limits of `shared` apply in addition to its own.
    """

    def __init__(self, what: str, limits: Limits, shared: SharedLimits | None = None) -> None:
        self.what = what
        self.limits = limits
        self._shared = shared
        if shared is not None:
            shared.doors.append(self)
        self.strangers = 0
        self._visitors: set[Visitor] = set()
        self._counts: dict[str, int] = {}
        self._owing: dict[str, dict[Visitor, None]] = {}  # by address, oldest first
        self._refusing = 0
        self._refused_at = float("-inf")
        self._told: dict[str, float] = {}

    def __len__(self) -> int:
        return len(self._visitors)

    def count_from(self, place: str) -> int:
        """The number of connections from this address; see `place_of`."""
        return self._counts.get(place, 0)

    @property
    def owing(self) -> Mapping[str, Mapping[Visitor, None]]:
        """The connections that wait for their client, by address, oldest first."""
        return self._owing

    def warnings(self) -> Iterator[str]:
        """What an operator should know."""
        if trio.current_time() < self._refused_at + REFUSED_SECONDS:
            yield f"{self.what} were refused: {len(self)} connections are open"

    # Who may stay --------------------------------------------------------------------------------

    def enter(self, host: str) -> Visitor | None:
        """Admit a connection, closing another one if necessary; None if there is no room."""
        place, shared = place_of(host), self._shared
        if not self._make_room(place, self.limits, [self]):
            return None
        if shared is not None and not self._make_room(place, shared.limits, shared.doors):
            return None
        visitor = Visitor(self, place)
        self._visitors.add(visitor)
        self._counts[place] = self._counts.get(place, 0) + 1
        self.strangers += 1
        visitor.owes()
        return visitor

    def leave(self, visitor: Visitor) -> None:
        """The connection has ended; may be called twice."""
        if visitor not in self._visitors:
            return
        self.note_paid(visitor)
        self._visitors.remove(visitor)
        if not visitor.is_known:
            self.strangers -= 1
        self._counts[visitor.place] -= 1
        if not self._counts[visitor.place]:
            del self._counts[visitor.place]

    def note_owing(self, visitor: Visitor) -> None:
        """Mark the connection as the latest that waits for its client; see `Visitor.owes`."""
        self.note_paid(visitor)
        if visitor in self._visitors:
            self._owing.setdefault(visitor.place, {})[visitor] = None

    def note_paid(self, visitor: Visitor) -> None:
        """The connection no longer waits for its client."""
        owing = self._owing.get(visitor.place)
        if owing is not None and owing.pop(visitor, self) is None and not owing:
            del self._owing[visitor.place]

    def note_known(self, visitor: Visitor) -> None:
        """The client has logged in."""
        self.note_paid(visitor)
        if visitor in self._visitors and not visitor.is_known:
            self.strangers -= 1
        visitor.is_known = True

    def _make_room(self, place: str, limits: Limits, doors: Sequence["Door"]) -> bool:
        """Whether one more fits within the limits of these doors, after closing one if needed."""
        if sum(door.count_from(place) for door in doors) >= limits.each_address:
            waiting = [door.owing.get(place, {}) for door in doors]
        elif (
            sum(map(len, doors)) >= limits.total
            or sum(door.strangers for door in doors) >= limits.strangers
        ):
            waiting = [owing for door in doors for owing in door.owing.values()]
        else:
            return True
        return self._push_out(max(waiting, key=len, default=None))

    def _push_out(self, owing: Mapping[Visitor, None] | None) -> bool:
        """Close the connection that has waited longest for its client; False if there is none."""
        if not owing:
            return False
        oldest = next(iter(owing))
        oldest.door.leave(oldest)
        oldest.scope.cancel()
        return True

    # Accepting -----------------------------------------------------------------------------------

    async def serve(
        self,
        listeners: Iterable[trio.abc.Listener[trio.SocketStream]],
        handler: Handler,
        *,
        refuse: Refuse,
        nursery: trio.Nursery,
    ) -> None:
        """Accept until cancelled, then close the listeners. Connections run in `nursery`."""
        async with trio.open_nursery() as accepting:
            for listener in listeners:
                accepting.start_soon(self._accept, listener, handler, refuse, nursery)

    async def _accept(
        self,
        listener: trio.abc.Listener[trio.SocketStream],
        handler: Handler,
        refuse: Refuse,
        nursery: trio.Nursery,
    ) -> None:
        async with listener:
            while True:
                try:
                    stream = await listener.accept()
                except OSError as error:
                    await self._cannot_accept(error)
                    continue
                nursery.start_soon(self._host, stream, handler, refuse)

    async def _cannot_accept(self, error: OSError) -> None:
        if error.errno in NO_FILES:
            self._push_out(max(self._owing.values(), key=len, default=None))
        if self._may_tell("accept"):
            _log.error("no connection can be accepted", port=self.what, reason=error.strerror)
        await trio.sleep(PAUSE_SECONDS)

    async def _host(self, stream: trio.SocketStream, handler: Handler, refuse: Refuse) -> None:
        """Serve one connection until it ends; raises nothing but cancellation."""
        try:
            try:
                host = str(stream.socket.getpeername()[0])
            except OSError:  # disconnected already
                return
            visitor = self.enter(host)
            if visitor is None:
                await self._refuse(stream, host, refuse)
                return
            try:
                with visitor.scope:
                    await handler(stream, visitor)
            finally:
                self.leave(visitor)
        except* (OSError, trio.BrokenResourceError, trio.ClosedResourceError):
            pass  # the client is gone
        except* Exception:  # noqa: BLE001 - one connection's failure is not another's
            _log.exception("a connection failed", port=self.what)
        finally:
            await trio.aclose_forcefully(stream)

    async def _refuse(self, stream: trio.SocketStream, host: str, refuse: Refuse) -> None:
        metrics.CONNECTIONS_REFUSED.labels(self.what).inc()
        self._refused_at = trio.current_time()
        if self._may_tell("refuse"):
            _log.warning(
                "connections are refused: too many are open",
                port=self.what,
                host=host,
                connections=len(self),
            )
        if self._refusing >= REFUSALS_MAX:
            return
        self._refusing += 1
        try:
            with trio.move_on_after(REFUSAL_SECONDS_MAX):
                await refuse(stream)
        finally:
            self._refusing -= 1

    def _may_tell(self, what: str) -> bool:
        now = trio.current_time()
        if now < self._told.get(what, now):
            return False
        self._told[what] = now + TOLD_SECONDS
        return True


def place_of(host: str) -> str:
    """What connections are counted by: for IPv6 the /64, which one machine usually has."""
    host = host.partition("%")[0].removeprefix("::ffff:")
    if ":" not in host:
        return host
    try:
        return socket.inet_pton(socket.AF_INET6, host)[:8].hex()
    except OSError:
        return host


async def part(stream: trio.SocketStream, *, seconds: float = 1.0) -> None:
    """Send the end of the stream, and read until the client has closed.

    Closing at once would discard what the client has not received yet, if it is still sending.
    """
    with trio.move_on_after(seconds):
        await stream.send_eof()
        while await stream.receive_some(64 << 10):
            pass
