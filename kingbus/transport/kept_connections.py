"""Pools the connections for RPC requests to other cluster nodes, so that later requests can reuse them.

Nodes send each other requests every second, and a TLS handshake costs more than such a request. A closed connection may
be noticed only after a request was sent, so a request that must not arrive twice first tests its connection. This
module must not depend on how a connection is opened.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import chain
from typing import Final

import trio

from kingbus.transport.call import DIAL_SECONDS_MAX, CallReply, ask
from kingbus.transport.connection import LINK_ERRORS, Connection
from kingbus.transport.errors import PeerUnreachableError

IDLE_SECONDS_MAX: Final = 15.0
"""A pooled connection to another node is closed after this many seconds without use. That is rare, because even idle
nodes send each other a request every few seconds.
"""
ANSWERING_SECONDS_MAX: Final = 60.0
"""How long a node keeps a peer's connection open while waiting for the next request. This is longer than the caller's
`IDLE_SECONDS_MAX`, so that the connection is rarely closed just as a request is being sent.
"""
CONNECTIONS_MAX: Final = 16
"""The maximum number of idle pooled connections to one other node. Copying that node's data files uses this many
connections in parallel.
"""
_NO_METHOD: Final = ""
"""Members of every version answer this at once, with 404."""


@dataclass(slots=True, eq=False)
class _PooledConnection:
    connection: Connection
    is_taken: bool = False
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)


class KeptConnections:
    """A pool of open connections to other cluster members, for reuse by later requests.

    A connection is closed when it has been unused for too long, or when the member closes it. A request takes the most
    recently used connection, so that surplus connections expire. Tasks in `nursery` watch the connections; without a
    nursery, no connection is pooled.
    """

    def __init__(self) -> None:
        self.nursery: trio.Nursery | None = None
        self._kept: dict[int, list[_PooledConnection]] = {}
        self._renewals = 0

    def __len__(self) -> int:
        return sum(map(len, self._kept.values()))

    def keep_for(self, member_id: int) -> Callable[[Connection], bool]:
        """Return a callback that adds an open connection to the node `member_id` to the pool, for reuse by later RPC
        requests.

        The callback returns False if the pool does not take the connection, and the caller must then close it.
        """
        return partial(self._add_to_pool, member_id, self._renewals)

    def _add_to_pool(self, member_id: int, renewals: int, connection: Connection) -> bool:
        if self.nursery is None or renewals != self._renewals:
            return False
        if len(self._kept.get(member_id, ())) >= CONNECTIONS_MAX:
            return False
        kept = _PooledConnection(connection)
        self._kept.setdefault(member_id, []).append(kept)
        self.nursery.start_soon(self._close_connection_when_idle, member_id, kept)
        return True

    async def call(
        self, member_id: int, method: str, body: bytes, timeout_seconds: float, *, repeatable: bool = True
    ) -> CallReply | None:
        """Send a request over a pooled connection. Return None if the caller should send it over a new one.

        Unless the request is `repeatable`, an empty call precedes it, in place of a new connection's handshake. None
        then means that the request was not sent. Raises PeerUnreachableError if no reply arrives.
        """
        if member_id not in self._kept:
            return None
        kept = self._kept[member_id][-1]
        self._remove_connection_from_pool(member_id, kept)
        kept.is_taken, is_kept = True, False
        kept.scope.cancel()
        keep = self.keep_for(member_id)
        was_sent, seconds = False, min(timeout_seconds, DIAL_SECONDS_MAX)
        try:
            if not repeatable:
                with trio.fail_after(seconds):
                    await ask(kept.connection, _NO_METHOD, b"", seconds)
            was_sent, seconds = True, timeout_seconds
            with trio.fail_after(seconds):
                reply = await ask(kept.connection, method, body, seconds)
            is_kept = keep(kept.connection)
        except trio.TooSlowError:
            # The member's other connections are probably as dead, and each would cost a request the same wait.
            self.close(member_id)
            problem = f"member {member_id:x}: no answer within {seconds:g} s"
            raise PeerUnreachableError(problem, was_sent=was_sent) from None
        except LINK_ERRORS as error:
            if repeatable or not was_sent:
                return None
            problem = f"member {member_id:x}: {str(error) or type(error).__name__}"
            raise PeerUnreachableError(problem, was_sent=True) from None
        finally:
            if not is_kept:
                await kept.connection.aclose()
        return reply

    def close(self, member_id: int) -> None:
        """Close the pooled connections to one member."""
        for kept in self._kept.pop(member_id, ()):
            kept.scope.cancel()

    def renew(self) -> None:
        """Close all pooled connections to other members, so that new connections must authenticate again. A connection
        that is in use is closed after its current request.
        """
        self._renewals += 1
        for kept in chain.from_iterable(self._kept.values()):
            kept.scope.cancel()
        self._kept.clear()

    def _remove_connection_from_pool(self, member_id: int, kept: _PooledConnection) -> None:
        if kept in self._kept.get(member_id, ()):
            self._kept[member_id].remove(kept)
            if not self._kept[member_id]:
                del self._kept[member_id]

    async def _close_connection_when_idle(self, member_id: int, kept: _PooledConnection) -> None:
        """Watch a pooled connection to another member, and close the connection after `IDLE_SECONDS_MAX` without use,
        or as soon as the member closes it or sends unexpected data.
        """
        if kept.is_taken:
            return
        try:
            with kept.scope, trio.move_on_after(IDLE_SECONDS_MAX):
                await kept.connection.wait_readable()
        finally:
            if not kept.is_taken:
                self._remove_connection_from_pool(member_id, kept)
                await kept.connection.aclose()
