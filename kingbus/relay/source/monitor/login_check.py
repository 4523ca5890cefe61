"""Tracks whether the source would accept the relay's next login. This module does no I/O.

Running replication survives a changed password, a locked account and a revoked privilege, so the problem would only
show at the next reconnect. Periodic test logins find it earlier. This module remembers a refusal, and decides when to
try again.
"""

from dataclasses import dataclass
from typing import Final

from kingbus.base.problems import NEXT_LOGIN_FAILS_WARNING_PREFIX, Problem
from kingbus.mysql.servers.errors import SourceLoginError, SourcePrivilegeError, SourceRefusedError

PRIVILEGE_CHECK_PAUSE_SECONDS: Final = 45.0
"""The pause between checks of the replication privilege. Each check briefly lists the relay as a replica at
the source.
"""
WRONG_PASSWORD_BACKOFF_SECONDS: Final = (3600.0, 6 * 3600.0, 86400.0)
"""The pauses after the second, third and every later refusal of a password. They are long because FAILED_LOGIN_ATTEMPTS
counts refusals however far apart they are, and a locked account would refuse the right password too.
"""


@dataclass(slots=True, kw_only=True)
class LoginRetryState:
    """Remembers whether a database server has refused the relay's login with the stored password, and when to try
    again.

    A wrong password leads to increasing pauses. Other refusals are retried after `retry_pause_seconds`.
    """

    retry_pause_seconds: float
    next_privilege_check_time: float
    """The time at which the replication privilege is checked next."""
    refusal: SourceRefusedError | None = None
    next_retry_time: float = float("-inf")
    wrong_password_count: int = 0
    """The number of times that the server has rejected the password since the last successful login."""

    @property
    def is_password_rejected(self) -> bool:
        """Whether the server refused the relay's last login with "Access denied" for the stored password."""
        return isinstance(self.refusal, SourceLoginError)

    @property
    def was_last_login_refused(self) -> bool:
        """Whether the server refused the relay's last login. A missing REPLICATION SLAVE privilege does not count,
        because the login itself succeeded.
        """
        return self.refusal is not None and not isinstance(self.refusal, SourcePrivilegeError)

    def record_successful_login(self, now: float, *, with_privilege: bool) -> None:
        """Record a successful login, which clears any earlier refusal."""
        self.refusal, self.wrong_password_count, self.next_retry_time = None, 0, float("-inf")
        if with_privilege:
            self.next_privilege_check_time = now + PRIVILEGE_CHECK_PAUSE_SECONDS

    def record_refused_login(self, error: SourceRefusedError, now: float) -> None:
        """Record a refused login, and set the time of the next attempt."""
        self.refusal, pause = error, self.retry_pause_seconds
        if self.is_password_rejected:
            pauses = (pause, *WRONG_PASSWORD_BACKOFF_SECONDS)
            pause = pauses[min(self.wrong_password_count, len(pauses) - 1)]
            self.wrong_password_count += 1
        self.next_retry_time = now + pause

    def build_refused_login_problem(self, address: str) -> Problem | None:
        """Return a problem if the source has refused a new login while the existing replication connection still works,
        because the next reconnect would fail. Otherwise return None.
        """
        error = self.refusal
        if error is None:
            return None
        if self.is_password_rejected:
            advice = (
                "Store the user's password: kingbus source password --password-file FILE. If the "
                "stored one is valid again, have it tried at once: kingbus source start"
            )
        else:
            what = "correct the account at the source, for example unlock it or renew its password"
            advice = f"{error.hint or what}. The leader tries again within a minute"
        action = ""
        if not isinstance(error, SourceLoginError | SourcePrivilegeError):
            action = "make the source accept the relay's login again"
        return Problem(
            code=error.problem,
            subject=address,
            text=f"{NEXT_LOGIN_FAILS_WARNING_PREFIX}: {error}",
            action=action,
            advice=advice,
        )
