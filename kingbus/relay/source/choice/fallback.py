"""Gets a connection to the source for replication by logging in, or, if the login fails or hangs, by using a spare
connection that was opened in advance.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, TypeAlias

import trio

from kingbus.base import log
from kingbus.base.errors import KingbusError
from kingbus.mysql.servers.connection import SourceConnection
from kingbus.mysql.servers.errors import ServerError
from kingbus.mysql.servers.server_info import SourceInfo

_log = log.get_logger("receiver")

NEW_LOGIN_HEAD_START_SECONDS: Final = 0.2
"""How long a new login at the source is tried alone, before one of the connections opened in advance is tried in
parallel.
"""
SPARE_PING_WAIT_SECONDS_MAX: Final = 1.0
"""After a login at the source has failed, how long to wait for a spare connection (opened in advance) that is still
busy with its health check.
"""
MAX_CONNECTIONS_RETRY_SECONDS: Final = 3.0
"""For how many seconds the relay retries its login while the source answers "Too many connections"."""
LOGIN_RETRY_PAUSE_SECONDS: Final = 0.02
"""The pause between logins while the source answers "Too many connections". It is short, because rejected clients keep
occupying the one extra slot for administrators, so the relay may need many attempts.
"""

ConnectionWithInfo: TypeAlias = tuple[SourceConnection, SourceInfo]
SpareConnectionGetter: TypeAlias = Callable[[], Awaitable[SourceConnection | None]]


@dataclass(eq=False, repr=False, kw_only=True)
class SpareConnectionFallback:
    """Gets a connection to the source by trying a new login and, if that fails or hangs, a spare connection that was
    opened in advance.

    The callback `ask` queries the server's identity and settings on a connection, and closes the connection if that
    fails.
    """

    log_in: Callable[[], Awaitable[SourceConnection]]
    take_spare: SpareConnectionGetter
    ask: Callable[[SourceConnection], Awaitable[ConnectionWithInfo]]
    is_short: bool = field(default=False, init=False)
    """Whether the source seems short of free connections, because it reported "Too many connections" or a spare
    connection had to be used.
    """

    async def _log_in_retrying_max_connections(self, head_start: trio.CancelScope) -> SourceConnection:
        """Log in at the source, retrying for up to `MAX_CONNECTIONS_RETRY_SECONDS` on "Too many connections". That
        error also cancels `head_start`, so that a spare connection is tried at once.
        """
        give_up_at = trio.current_time() + MAX_CONNECTIONS_RETRY_SECONDS
        while True:
            try:
                return await self.log_in()
            except ServerError as error:
                if not error.is_full or trio.current_time() >= give_up_at:
                    raise
            self.is_short = True
            head_start.cancel()
            await trio.sleep(LOGIN_RETRY_PAUSE_SECONDS)

    async def open_new_or_spare_connection(self) -> ConnectionWithInfo:
        """Race a new login at the source against a spare connection that was opened in advance, and return the first
        connection that answers, with the server's details. Raises the login's error if both fail.
        """
        opened: list[ConnectionWithInfo] = []
        failures: list[KingbusError] = []
        head_start, taking = trio.move_on_after(NEW_LOGIN_HEAD_START_SECONDS), trio.CancelScope()

        async def try_spare_connection() -> None:
            spare = None
            with head_start:
                await trio.sleep_forever()
            with taking:
                spare = await self.take_spare()
            if spare is not None:
                self.is_short = True
                reason = str(failures[0]) if failures else "no new login has succeeded yet"
                _log.info("using a spare connection", reason=reason)
                with suppress(KingbusError):
                    opened.append(await self.ask(spare))
                    nursery.cancel_scope.cancel()

        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(try_spare_connection)
                try:
                    opened.append(await self.ask(await self._log_in_retrying_max_connections(head_start)))
                    nursery.cancel_scope.cancel()
                except KingbusError as error:
                    failures.append(error)
                    head_start.cancel()
                    taking.deadline = trio.current_time() + SPARE_PING_WAIT_SECONDS_MAX
            if not opened:
                raise failures[0]
            return opened.pop(0)
        finally:
            for connection, _ in opened:
                connection.close()
