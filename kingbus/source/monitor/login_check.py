"""Whether the source would accept the receiver's next login. Pure.

A dump outlives a change of its user's password, a lock and a revoked privilege. The monitor logs
in anew for each poll, so it finds out first. This module remembers a refusal, and decides when to
try again.
"""

from dataclasses import dataclass
from typing import Final

from kingbus.problems import NEXT_LOGIN_FAILS, Problem
from kingbus.servers.errors import SourceLoginError, SourcePrivilegeError, SourceRefusedError

PRIVILEGE_SECONDS: Final = 45.0
"""The pause between checks of the privilege; each lists the relay as a replica for a moment."""
DENIED_SECONDS: Final = (3600.0, 6 * 3600.0, 86400.0)
"""After the second, third and every later refusal of a password. FAILED_LOGIN_ATTEMPTS counts them
however far apart they are, and a locked account would not take the right password either."""


@dataclass(slots=True, kw_only=True)
class LoginCheck:
    """Decides when to retry one stored password at one server.

    Refusals that are not about the password are retried after `retry_seconds`.
    """

    retry_seconds: float
    privilege_at: float
    """When the privilege is checked next."""
    refusal: SourceRefusedError | None = None
    retry_at: float = float("-inf")
    denials: int = 0
    """Refusals of the password since the last login."""

    @property
    def is_denied(self) -> bool:
        """Whether the password is wrong."""
        return isinstance(self.refusal, SourceLoginError)

    @property
    def is_shut_out(self) -> bool:
        """Whether the last login was refused. A user without the privilege can still log in."""
        return self.refusal is not None and not isinstance(self.refusal, SourcePrivilegeError)

    def accepted(self, now: float, *, with_privilege: bool) -> None:
        """A login has worked."""
        self.refusal, self.denials, self.retry_at = None, 0, float("-inf")
        if with_privilege:
            self.privilege_at = now + PRIVILEGE_SECONDS

    def refused(self, error: SourceRefusedError, now: float) -> None:
        """A login was refused."""
        self.refusal, pause = error, self.retry_seconds
        if self.is_denied:
            pauses = (pause, *DENIED_SECONDS)
            pause = pauses[min(self.denials, len(pauses) - 1)]
            self.denials += 1
        self.retry_at = now + pause

    def problem(self, address: str) -> Problem | None:
        """The refusal, for a receiver that is still pulling."""
        error = self.refusal
        if error is None:
            return None
        if self.is_denied:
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
            text=f"{NEXT_LOGIN_FAILS}: {error}",
            action=action,
            advice=advice,
        )
