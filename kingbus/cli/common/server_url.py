"""Parses a database server given as `mysql://USER@HOST:PORT` in an option or an argument."""

import re
from urllib.parse import unquote, urlsplit

from kingbus.base.inputs.addresses import SOURCE_PORT, validate_host_name
from kingbus.cli.common.errors import UsageError, as_usage_error

SERVER_URL_FORMAT_TEXT = "mysql://USER@HOST:PORT or mariadb://USER@HOST:PORT"


def parse_server_url(text: str, name: str, *, password: str) -> tuple[str, str, str]:
    """Split a server URL into its scheme, user and `HOST:PORT`. Raises UsageError.

    `name` is the option's name for messages. `password` says where to supply the password instead, in case the URL
    contains one.
    """
    # Detect a password without urlsplit, which mistakes a password containing `/`, `#` or `?` for the port.
    if ":" in re.sub(r"^\w+://", "", text.strip()).rpartition("@")[0]:
        raise UsageError(
            f"{name} takes no password: it would be visible in the list of processes", hint=f"use {password}"
        )
    try:
        parts = urlsplit(text.strip())
        host, port = parts.hostname, parts.port
    except ValueError:
        raise UsageError(f"{name} must be {SERVER_URL_FORMAT_TEXT}, with a port up to 65535") from None
    with as_usage_error(f"{name}:"):
        validate_host_name(host or "")
    more = parts.path not in {"", "/"} or parts.query or parts.fragment
    if parts.scheme not in {"mysql", "mariadb"} or not host or not parts.username or more:
        raise UsageError(f"{name} must be {SERVER_URL_FORMAT_TEXT}")
    shown = f"[{host}]" if ":" in host else host
    return parts.scheme, unquote(parts.username), f"{shown}:{port or SOURCE_PORT}"
