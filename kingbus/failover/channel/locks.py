"""The named locks (GET_LOCK) with which commands and guards take turns at a server, and their holders.

Whoever changes a channel holds the rejoin lock. A brief change also holds the promotion lock. `instance add`, a rejoin
and a seed do not, because they may take hours and a failover needs that lock. For the same reason, nobody waits for the
rejoin lock while holding the promotion lock.

A lock outlasts a process whose machine hangs, and a hanging statement keeps it even after its client has left.

With a third lock, `kingbus source semi-sync off` warns running guards that it is about to switch semi-sync off at the
source.
"""

from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.server import AdminServerConnection

PROMOTION_LOCK_NAME: Final = "kingbus_promotion"
REJOIN_LOCK_NAME: Final = "kingbus_rejoin"
LOCK_WAIT_SECONDS_MAX: Final = 8
LOCK_SESSION_IDLE_SECONDS: Final = 6 * 3600
"""The `wait_timeout` of a rejoin's session, which is idle while another session undoes transactions."""

SEMI_SYNC_OFF_LOCK_NAME: Final = "kingbus_semi_sync_off"
"""The name of the GET_LOCK lock that `kingbus source semi-sync off` holds at the source to warn the guards."""
GUARD_WARNING_SECONDS: Final = 3.0
"""If `kingbus source semi-sync off` cannot notify the relay, it holds a MySQL user lock on the source for this long
before switching semi-sync off. The guards poll that lock more often, so they notice the change.
"""
RELAY_SILENCE_SECONDS: Final = 12.0
"""How long the relay must fail to answer before the command acts without it. The nodes take a shorter time without a
leader for an election, after which even a guard that has missed the lock would fail over.
"""
IS_SEMI_SYNC_OFF_LOCK_HELD_QUERY: Final = f"SELECT IS_USED_LOCK('{SEMI_SYNC_OFF_LOCK_NAME}') IS NOT NULL"


class ServerBusyError(KingbusError):
    """Raised when another command or a guard is changing the server."""


@contextmanager
def exclusive(server: AdminServerConnection, *, seconds: int = LOCK_WAIT_SECONDS_MAX) -> Iterator[None]:
    """Hold both locks for a brief change, and then end the session. Wait up to `seconds` for each lock."""
    with closing(server):
        for lock in (REJOIN_LOCK_NAME, PROMOTION_LOCK_NAME):
            if not server.acquire_named_lock(lock, seconds=seconds):
                why = f"another command or a guard is at work at {server.address}"
                raise ServerBusyError(why, hint="repeat the command")
        yield


def acquire_rejoin_lock(server: AdminServerConnection, *, waits: bool = False) -> None:
    """Hold the rejoin lock for long work, until the session ends. Two rejoins would kill each other's sessions."""
    if not server.acquire_named_lock(REJOIN_LOCK_NAME, seconds=LOCK_WAIT_SECONDS_MAX if waits else 0):
        raise ServerBusyError(
            f"another command or a guard is at work at {server.address}, and holds the rejoin lock there"
        )
    server.ask(f"SET SESSION wait_timeout = {LOCK_SESSION_IDLE_SECONDS}")


@contextmanager
def holding_promotion_lock(server: AdminServerConnection, seconds: int) -> Iterator[None]:
    """Keep guards and promotions from changing the server while the block runs. The session stays open."""
    had_lock = server.rows(f"SELECT IS_USED_LOCK('{PROMOTION_LOCK_NAME}') = CONNECTION_ID()")[0][0]
    if not server.acquire_named_lock(PROMOTION_LOCK_NAME, seconds=seconds):
        raise KingbusError("another command or a guard is at work there")
    try:
        yield
    finally:
        if not had_lock:
            with suppress(KingbusError):
                server.ask(f"DO RELEASE_LOCK('{PROMOTION_LOCK_NAME}')")


@dataclass(frozen=True, slots=True, kw_only=True)
class LockHolder:
    session: int
    is_idle: bool
    seconds: int
    """How long the session has been idle, or in its statement."""


def find_lock_holder(server: AdminServerConnection, lock: str) -> LockHolder | None:
    """Return the lock's holder, or None if there is none or this user may not see it."""
    session = server.rows("SELECT IS_USED_LOCK(%s)", [lock])[0][0]
    for row in server.ask("SHOW PROCESSLIST") if session else ():
        if row["Id"] == session:
            return LockHolder(session=int(session), is_idle=row["Command"] == "Sleep", seconds=int(row["Time"] or 0))
    return None


def disconnect(server: AdminServerConnection, holder: LockHolder) -> bool:
    """End the holder's session, so that its next statement fails. Return False if the server refuses."""
    with suppress(ServerRefusedError):
        server.ask(f"KILL CONNECTION {holder.session}")
        return True
    return False
