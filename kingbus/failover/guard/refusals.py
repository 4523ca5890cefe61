"""Decides when a guard repeats a login that a database server has refused. No I/O.

A server refuses a missing account just like a wrong password. A missing account should be noticed soon after it is
created, but many wrong passwords fill the error log and may lock an account.
"""

from typing import Final

PAUSE_SECONDS_MAX: Final = 60.0
WAITING_PAUSE_SECONDS: Final = 6.0
"""Allows at most two refusals between two logins of a working guard, which reset the count."""
WAITING_ATTEMPTS_MAX: Final = 100
# Access denied, host without any account, and two answers of the plugin that a server picks for an unknown name.
_NO_ACCOUNT_CODES: Final = frozenset({1045, 1130, 1524, 1698})


class LoginRefusals:
    """Counts one server's refusals since the guard's last login there."""

    def __init__(self) -> None:
        self.count = 0
        self._has_logged_in = False

    def note_login(self) -> None:
        self.count, self._has_logged_in = 0, True

    def may_lack_account(self, code: int) -> bool:
        """Tell whether this error can mean that the account has not been created yet."""
        return not self._has_logged_in and code in _NO_ACCOUNT_CODES

    def note_refusal(self, code: int) -> float:
        """Count a refusal, and return the seconds until the next attempt."""
        self.count += 1
        is_waiting = self.may_lack_account(code) and self.count <= WAITING_ATTEMPTS_MAX
        longest = WAITING_PAUSE_SECONDS if is_waiting else PAUSE_SECONDS_MAX
        return min(4.0 ** min(self.count, 3), longest)
