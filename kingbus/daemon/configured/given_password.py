"""Stores a password from a file or the environment in the replicated log.

The password in the log has precedence. The configured ("given") password is stored only if it has
changed since this node last read it, and so never overrides a later change in the log. While the
two passwords differ, `ConfiguredPassword.warning` reports the difference.
"""

import math
from typing import Final, Protocol

import trio

from kingbus import log
from kingbus.admin.api.errors import UnavailableError, status_of
from kingbus.backoff import Backoff
from kingbus.daemon.configured.password_memory import PasswordMemory
from kingbus.errors import KingbusError
from kingbus.node.machine import Runner
from kingbus.security.secrets import Secret

_log = log.get_logger("daemon")

RETRY_SECONDS_MIN: Final = 10.0
RETRY_SECONDS_MAX: Final = 600.0
"""The longest pause between attempts: servers may lock a user after some wrong passwords."""


class StoredPassword(Protocol):
    """The operations that `ConfiguredPassword` needs on a password that is stored in the log."""

    def password(self) -> object | None:
        """Return a value that changes with the stored password, or None if none is stored."""

    async def matches(self, password: Secret) -> bool:
        """Return whether `password` is the stored password."""

    async def replace(self, password: Secret) -> None:
        """Store `password` in the log. Raises a KingbusError and changes nothing if that fails."""

    async def may_retry(self) -> bool:
        """Return whether a password that was refused may be tried again."""


class ConfiguredPassword:
    """Tracks one configured password, and stores it in the log when it has changed.

    `name` is the password's key in the `PasswordMemory`.
    """

    def __init__(
        self,
        name: str,
        *,
        stored: StoredPassword,
        memory: PasswordMemory,
        runner: Runner,
        counts_first: bool = False,
    ) -> None:
        """Create the tracker for one password.

        With `counts_first`, the password overrides the log even if the node remembers no earlier
        value of the password.
        """
        self._name = name
        self._stored = stored
        self._memory = memory
        self._runner = runner
        self._counts_first = counts_first
        self._lock = trio.Lock()
        self._given: Secret | None = None
        self._origin = ""
        self._compared: object | None = None
        self._differs = False
        self._is_due = False
        self._refusal = ""
        self._is_refused = False
        self._next_try = -math.inf
        self._backoff = Backoff(RETRY_SECONDS_MIN, RETRY_SECONDS_MAX)

    def give(self, password: Secret | None, origin: str) -> None:
        """Set the configured password. `origin` names the file or variable that it came from."""
        if password != self._given:
            self._given, self._compared = password, None
            self._differs = self._is_due = False
        self._origin = origin
        self._refusal, self._is_refused = "", False
        self._next_try = -math.inf
        self._backoff.reset()

    def warning(self) -> str:
        """Return a warning if the log has a different password, or else an empty string."""
        if not self._differs:
            return ""
        if self._refusal:
            return f"the password in {self._origin} was not accepted: {self._refusal}"
        if self._is_due:
            return ""
        return (
            f"the password in {self._origin} differs from the one in the log, which has precedence"
        )

    async def step(self) -> None:
        """Compare the configured password with the log, and store it there if it has changed."""
        async with self._lock:
            await self._compare_and_store()

    async def _compare_and_store(self) -> None:
        given, stored = self._given, self._stored.password()
        if given is None or stored is None:
            self._differs = False
            return
        if stored != self._compared:
            await self._compare_with_stored(given, stored)
        if self._is_due and trio.current_time() >= self._next_try:
            await self._store_configured_password(given)

    async def _store_configured_password(self, given: Secret) -> None:
        if self._is_refused:
            self._next_try = trio.current_time() + self._backoff.next()
            if not await self._stored.may_retry():
                return
        try:
            await self._stored.replace(given)
        except KingbusError as error:
            self._refusal, known = error.explain(), self._refusal
            self._is_refused = status_of(error) != UnavailableError.status
            if not self._is_refused:
                # The failure is temporary, such as a missing leader, so leave the retry to the next
                # call.
                return
            if self._refusal != known:
                _log.warning(self.warning())
            self._next_try = max(self._next_try, trio.current_time() + RETRY_SECONDS_MIN)
        else:
            self._refusal = ""
            _log.info("a changed password was stored in the log", origin=self._origin)

    async def _compare_with_stored(self, given: Secret, stored: object) -> None:
        """Decide whether the configured password has to replace the stored password.

        If not, the configured password is recorded in the `PasswordMemory` as already seen.
        """
        is_first = self._compared is None
        differs = not await self._stored.matches(given)
        held = await self._runner(self._memory.held, self._name, given) if is_first else None
        # Only the first comparison can lead to a replacement. If the log's password changes while
        # the node runs, the log has the newer password.
        is_due = differs and is_first and (self._counts_first if held is None else not held)
        if not is_due and not held:
            await self._runner(self._memory.keep, self._name, given)
        if given is not self._given:
            # Discard the result, because the configured password changed during the comparison.
            return
        self._compared, self._differs, self._is_due, self._refusal = stored, differs, is_due, ""
        if warning := self.warning():
            _log.warning(warning)
