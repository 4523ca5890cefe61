"""Opens the connections for one dump: by a new login, or from the spare ones if that fails."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, TypeAlias

import trio

from kingbus import log
from kingbus.errors import KingbusError
from kingbus.servers.connection import SourceConnection
from kingbus.servers.server_info import SourceInfo

_log = log.get_logger("receiver")

HEAD_START_SECONDS: Final = 0.2
"""How long the login runs alone, before a spare connection is tried beside it."""
PING_SECONDS_MAX: Final = 1.0
"""How long to wait for a spare connection's pending ping after the login has failed."""

Opened: TypeAlias = tuple[SourceConnection, SourceInfo]
TakeSpare: TypeAlias = Callable[[], Awaitable[SourceConnection | None]]


class Fallback:
    """`ask` queries a connection's server, and closes the connection if that fails."""

    def __init__(
        self,
        *,
        log_in: Callable[[], Awaitable[SourceConnection]],
        take_spare: TakeSpare,
        ask: Callable[[SourceConnection], Awaitable[Opened]],
    ) -> None:
        self._log_in = log_in
        self._take_spare = take_spare
        self._ask = ask
        self.was_needed = False
        """Whether a spare connection was taken, so that few are left."""

    async def open(self) -> Opened:
        """Return the connection that answers first. Raises the login's error if neither does."""
        opened: list[Opened] = []
        failures: list[KingbusError] = []
        head_start, taking = trio.move_on_after(HEAD_START_SECONDS), trio.CancelScope()

        async def by_spare() -> None:
            spare = None
            with head_start:
                await trio.sleep_forever()
            with taking:
                spare = await self._take_spare()
            if spare is not None:
                self.was_needed = True
                reason = str(failures[0]) if failures else "the login takes long"
                _log.info("using a spare connection", reason=reason)
                with suppress(KingbusError):
                    opened.append(await self._ask(spare))
                    nursery.cancel_scope.cancel()

        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(by_spare)
                try:
                    opened.append(await self._ask(await self._log_in()))
                    nursery.cancel_scope.cancel()
                except KingbusError as error:
                    failures.append(error)
                    head_start.cancel()
                    taking.deadline = trio.current_time() + PING_SECONDS_MAX
            if not opened:
                raise failures[0]
            return opened.pop(0)
        finally:
            for connection, _ in opened:
                connection.close()
