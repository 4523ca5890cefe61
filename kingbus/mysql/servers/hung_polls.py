"""Keeps polls that hang from using up a server's connections.

A session that waits for a disk outlives its client, so a poller that gives up and logs in again would leave one behind
each time. A query that has got no answer is therefore sent again only once the server no longer runs it. Until then the
poller waits as it would for the query itself, but on an idle session, which ends with its connection.

SHOW PROCESSLIST lists an account's own sessions without a privilege, and needs no file. The table of that name does.
"""

import select
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final, cast

from kingbus.mysql.servers.wire.driver import DriverConnection, Parts, close_as_lost, list_sessions

_OVERDUE_SECONDS: Final = 2.0
_PAUSE_SECONDS: Final = 0.5
_SHOWN_CHARS: Final = 100
"""How much of a statement SHOW PROCESSLIST shows."""
_REMEMBERED_MAX: Final = 1000

_unanswered_since: Final[dict[tuple[str, str], float]] = {}
"""For all threads of this process, when each query without an answer was first sent, by address and text."""


@contextmanager
def waiting_for_hung_poll(connection: DriverConnection, address: str, statement: str) -> Iterator[None]:
    """Run the body, which sends `statement`, once no earlier copy of that query hangs. Raises PyMySQL's errors."""
    if not statement.startswith(("SELECT ", "SHOW ")):
        yield
        return
    key = address, statement[:_SHOWN_CHARS]
    if (since := _unanswered_since.get(key)) is not None and time.monotonic() > since + _OVERDUE_SECONDS:
        _wait_while_running(connection, key)
    if len(_unanswered_since) > _REMEMBERED_MAX:
        _unanswered_since.clear()
    _unanswered_since.setdefault(key, time.monotonic())
    try:
        yield
    finally:
        if connection.open:
            _unanswered_since.pop(key, None)


def is_running_for_long(connection: DriverConnection, statement: str) -> bool:
    """Tell whether the server shows a session that has been at `statement` for a second or more."""
    sessions = list_sessions(connection)
    return any(each.get("Info") == statement[:_SHOWN_CHARS] and each.get("Time") for each in sessions)


def _wait_while_running(connection: DriverConnection, key: tuple[str, str]) -> None:
    parts, began = cast("Parts", connection), time.monotonic()
    # Forget the query meanwhile, so that a process list that hangs does not keep it from being tried.
    since = _unanswered_since.pop(key, began)
    while is_running_for_long(connection, key[1]):
        _unanswered_since[key] = since
        if time.monotonic() >= began + (parts._read_timeout or 0):  # noqa: SLF001
            close_as_lost(connection, "an earlier status query still hangs")
        # A cancellation shuts the socket down, which ends this pause.
        readable = select.poll()
        readable.register(cast("Any", parts._sock), select.POLLIN)  # noqa: SLF001
        readable.poll(_PAUSE_SECONDS * 1000)
    _unanswered_since.pop(key, None)
