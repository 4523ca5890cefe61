"""A server as `mysql://USER@HOST:PORT`, in an option or an argument."""

from urllib.parse import unquote, urlsplit

from kingbus.addresses import check_host
from kingbus.cli.common import UsageError

SERVER_URL = "mysql://USER@HOST:PORT or mariadb://USER@HOST:PORT"
PORT = 3306


def server_url(text: str, name: str, *, password: str) -> tuple[str, str, str]:
    """Scheme, user and `HOST:PORT`. Raises UsageError.

    `name` is the option's name for messages, `password` the place where the password belongs.
    """
    try:
        parts = urlsplit(text)
        host, port = parts.hostname, parts.port
        check_host(host or "")
    except ValueError as error:
        raise UsageError(f"{name}: {error}") from None
    if parts.password is not None:
        raise UsageError(
            f"{name} takes no password: it would be visible in the list of processes",
            hint=f"use {password}",
        )
    more = parts.path not in {"", "/"} or parts.query or parts.fragment
    if parts.scheme not in {"mysql", "mariadb"} or not host or not parts.username or more:
        raise UsageError(f"{name} must be {SERVER_URL}")
    shown = f"[{host}]" if ":" in host else host
    return parts.scheme, unquote(parts.username), f"{shown}:{port or PORT}"
