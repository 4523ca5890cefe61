"""Examines the session that holds one of kingbus's named locks.

The lock outlasts a process whose machine hangs, and a hanging statement keeps it even after its client has left.
"""

from contextlib import suppress
from dataclasses import dataclass

from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.server import AdminServerConnection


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
