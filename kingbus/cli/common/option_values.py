"""Parses the values of options and arguments, such as a server's URL, and opens the files that they name."""

import os
import re
from collections.abc import Callable
from datetime import datetime, tzinfo
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import unquote, urlsplit

import typer

from kingbus.base.inputs.addresses import SOURCE_PORT, validate_host_name
from kingbus.base.inputs.logins import (
    LOGINS,
    PASSWORD_IN_NAME_MESSAGE,
    PASSWORD_TOO_LONG_MESSAGE,
    is_password_too_long,
    name_contains_password,
)
from kingbus.base.inputs.places import Place
from kingbus.base.inputs.units import parse_duration, parse_whole_seconds
from kingbus.base.inputs.values import parse_choice, parse_integer
from kingbus.base.texts import is_valid_utf8
from kingbus.cli.common.outcomes import UsageError, as_usage_error

if TYPE_CHECKING:
    from kingbus.base.security.secrets import Secret


SERVER_URL_FORMAT_TEXT = "mysql://USER@HOST:PORT or mariadb://USER@HOST:PORT"


def _adapt_parser_for_typer(parse: Callable[[object], int]) -> Callable[[object], int]:
    """Wrap an integer parser for use as a typer option's `parser`, converting its ValueError into
    `typer.BadParameter`.
    """

    # typer shows this function's name as the option's value type in --help.
    def number(value: object) -> int:
        try:
            return parse(value)
        except ValueError as error:
            raise typer.BadParameter(str(error)) from None

    return number


parse_positive_count = _adapt_parser_for_typer(partial(parse_integer, least=1))
parse_integer_option = _adapt_parser_for_typer(parse_integer)
parse_uint32_option = _adapt_parser_for_typer(partial(parse_integer, least=0, most=0xFFFFFFFF))
parse_connection_id = _adapt_parser_for_typer(partial(parse_integer, least=1, most=0xFFFFFFFF))
parse_seconds_option = _adapt_parser_for_typer(parse_whole_seconds)


def password(file: Path | None, variable: str, option: str = "--password-file") -> str | None:
    """Read a password from `file`, or from the environment variable if no file is given. Return None if
    neither is set.
    """
    from kingbus.base.security.secrets import SecretError, read_secret_file

    if file is None:
        text = os.environ.get(variable)
        if text is not None and not is_valid_utf8(text):
            raise UsageError(f"{variable} is not valid UTF-8")
        if text is not None and is_password_too_long(text):
            raise UsageError(f"{variable} {PASSWORD_TOO_LONG_MESSAGE}")
        return text
    with as_usage_error(f"{option}:", SecretError):
        return read_secret_file(file).reveal()


def require_password(file: Path | None, variable: str) -> str:
    """Read a password as `password` does, and raise UsageError if none is given."""
    if (found := password(file, variable)) is None:
        raise UsageError(f"a password is needed: --password-file or {variable}")
    return found


def parse_login_option(option: str, login: str) -> str:
    """Return the way to log in that `option` names. Raises UsageError."""
    with as_usage_error(option):
        return parse_choice(login, LOGINS)


def reject_password_in_user_name(option: str, name: str, given: str | None) -> None:
    """Raise UsageError if the user name given for `option` has the form NAME:PASSWORD, so that a password does not end
    up in messages. `given` is the password that was supplied separately, if any.
    """
    if name_contains_password(name, given):
        raise UsageError(f"{option} {PASSWORD_IN_NAME_MESSAGE}")


def read_token_option(token_file: Path | None) -> Secret | None:
    """Read the token from a token file; return None if no file is given. Raises UsageError."""
    from kingbus.base.security.login_files import FileSecret
    from kingbus.base.security.secrets import SecretError, read_token_file

    with as_usage_error("--token-file:", SecretError):
        return FileSecret(read_token_file(token_file), token_file) if token_file is not None else None


def parse_time_option(option: str, text: str, zone: tzinfo | None = None) -> datetime:
    """Parse the time given for an option. A time without a zone is taken to be in `zone`, by default this machine's."""
    from kingbus.base.inputs.times import LocalTimeZone, TimeParseError, parse_time

    try:
        return parse_time(text, zone=zone or LocalTimeZone())
    except TimeParseError as error:
        raise UsageError(f"{option}: {error}", hint=error.hint) from error


def parse_place_option(option: str, text: str) -> str:
    """Check a FILE:POSITION. Raises UsageError."""
    with as_usage_error(f"{option}:"):
        return str(Place.parse(text))


def parse_table_patterns(option: str, given: list[str] | None) -> list[str]:
    """Parse the table patterns of a repeatable option; return an empty list if it is not given. Raises UsageError."""
    from kingbus.base.inputs.table_patterns import TablePatterns

    with as_usage_error(option):
        return list(TablePatterns.parse(",".join(given)).texts) if given else []


def parse_duration_option(option: str, text: str) -> float:
    """Parse the duration given for an option, such as `--ttl 30d`, into seconds. Raises UsageError."""
    with as_usage_error(f"{option} {text}:"):
        return parse_duration(text)


def require_data_dir_with_key_file(key_file: Path | None, data_dir: Path | None) -> None:
    """Raise UsageError if --cluster-key-file is given without --data-dir. The key is needed only to read a stopped
    node's encrypted data.
    """
    if key_file is not None and data_dir is None:
        raise UsageError("--cluster-key-file is for --data-dir: a running node has its key")


def create_private_file(path: Path) -> int:
    """Create the new file for --to, readable only by its owner, and return its descriptor. Raises UsageError."""
    try:
        return os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except OSError as error:
        raise UsageError(f"--to {path}: {error.strerror}") from error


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
