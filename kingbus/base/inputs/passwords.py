"""The size limit for the passwords with which kingbus logs in at database servers."""

from typing import Final

SOURCE_PASSWORD_BYTES_MAX: Final = 16 << 10
"""Far more than MySQL's own passwords may have, because a provider's login token takes the place of one."""
PASSWORD_TOO_LONG_MESSAGE: Final = f"is longer than {SOURCE_PASSWORD_BYTES_MAX} bytes, the most for a password"


def is_password_too_long(password: str) -> bool:
    return len(password.encode(errors="replace")) > SOURCE_PASSWORD_BYTES_MAX
