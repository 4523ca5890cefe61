"""Asks on a terminal for the password of --as, once a server has refused the empty one.

A script under `ssh -t` has a terminal too, and must not wait if its account has no password. So the empty password is
tried first. That happens before the command begins, so that no timeout runs and no lock is held while a person types.
"""

import getpass
import queue
import threading
from collections.abc import Iterable
from concurrent.futures import wait
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from typing import Final

import typer

from kingbus.base.background import run_in_daemon_thread
from kingbus.base.errors import KingbusError
from kingbus.base.security.secrets import Secret
from kingbus.base.texts import escape_to_one_line
from kingbus.cli.common.outcomes import UsageError
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.server import OperatorAccount

_LOGIN_DENIED_CODES: Final = frozenset((1045, 1698))
_TERMINAL_LINE_BYTES_MAX: Final = 4095
"""Linux silently drops the rest of a longer line."""
_HEAD_START_SECONDS: Final = 0.5
"""How long a server may be silent before the next one is tried too. Servers count failed logins, so few are tried."""


class _PasswordOnDemand(Secret):
    """An empty password that is asked for at the first refusal, because no server answered beforehand."""

    __slots__ = ("_user", "_was_asked")

    def __init__(self, user: str) -> None:
        super().__init__("")
        self._user = user
        self._was_asked = False

    def list_alternatives(self, _refused: Secret, /) -> list[Secret]:
        # Another thread would get no Ctrl-C, and might be abandoned with the terminal's echo off.
        if self._was_asked or threading.current_thread() is not threading.main_thread():
            return []
        self._was_asked = True
        self._text = _ask(self._user)
        return [self]


def ask_if_needed(account: OperatorAccount, servers: Iterable[str], *, seconds: float) -> OperatorAccount:
    """Return the account with a typed password, unless the first of `servers` to answer takes the empty one."""
    needs_password = _needs_password(account, servers, seconds)
    if needs_password is None:
        return replace(account, password=_PasswordOnDemand(account.user))
    return replace(account, password=Secret(_ask(account.user))) if needs_password else account


def _needs_password(account: OperatorAccount, servers: Iterable[str], seconds: float) -> bool | None:
    """Try the empty password. Return None if no server tells in time; the command itself then reports why."""
    answers: queue.SimpleQueue[bool | None] = queue.SimpleQueue()
    is_over = threading.Event()

    def try_at(address: str) -> None:
        try:
            with closing(account.create_server_connection(address, seconds=seconds)) as server:
                is_anonymous = str(server.rows("SELECT CURRENT_USER()")[0][0]).startswith("@")
            answers.put(is_anonymous)
        except KingbusError as error:
            if not (isinstance(error, ServerRefusedError) and error.code in _LOGIN_DENIED_CODES):
                return
            answers.put(True)
        is_over.set()

    def try_in_turn() -> None:
        attempts = []
        with suppress(KingbusError):  # `servers` may have to ask the cluster.
            for address in servers:
                if is_over.is_set():
                    return
                attempts.append(run_in_daemon_thread(partial(try_at, address)))
                wait(attempts[-1:], _HEAD_START_SECONDS)
        wait(attempts, seconds)
        answers.put(None)

    run_in_daemon_thread(try_in_turn)
    try:
        return answers.get(timeout=seconds)
    except queue.Empty:
        return None
    finally:
        is_over.set()


def _ask(user: str) -> str:
    try:
        typed = getpass.getpass(f"Password of {escape_to_one_line(user)}: ").encode()
    except EOFError:
        raise typer.Abort from None
    except UnicodeError:
        raise UsageError("the password is not valid UTF-8") from None
    if len(typed) >= _TERMINAL_LINE_BYTES_MAX:
        raise UsageError(
            "the password is too long for a terminal, which may have cut it",
            hint="Give it in --target-password-file or KINGBUS_TARGET_PASSWORD.",
        )
    return typed.decode()
