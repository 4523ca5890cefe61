"""Defines the exception for invalid command-line usage."""

from collections.abc import Iterator
from contextlib import contextmanager

from kingbus.base.errors import KingbusError


class UsageError(KingbusError):
    """The command was given invalid arguments or options. The program exits with code 2."""


@contextmanager
def as_usage_error(prefix: str, kind: type[Exception] = ValueError) -> Iterator[None]:
    """Turn an error of this `kind` into a UsageError, with its message after `prefix`, which names the option."""
    try:
        yield
    except kind as error:
        raise UsageError(f"{prefix} {error}") from None
