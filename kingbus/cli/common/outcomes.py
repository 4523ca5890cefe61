"""Defines the exit codes of all commands, the exception for invalid usage, and the one way in which a command asks
before it acts.

A question is for a step that may well be meant, such as following a plan. A loss or a wrong result that the command
knows of is never asked about: it raises `UnacceptedRiskError`, on a terminal too.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from enum import IntEnum

import typer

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


class ExitCode(IntEnum):
    """What a command's exit code means. Only the verdicts of `status --check` and `doctor` use Nagios's scale."""

    EXACT = 0
    FAILED = 1
    """The command was refused or has failed, or its outcome is unknown."""
    USAGE = 2
    NOT_IN_TIME = 3
    """What the command waited for did not happen in time. Repeating it is safe."""
    NOT_EXACT = 4
    """The command has done its work, but the result is not exact, or something is left undone."""


def is_on_terminal() -> bool:
    """Return whether a person can see a question and answer it."""
    return sys.stdin is not None and sys.stdin.isatty() and sys.stderr.isatty()


def ask(question: str, *, yes: bool = False) -> None:
    """Return if --yes was given or the user agrees, and raise otherwise. Without a terminal, the answer is no."""
    if yes:
        return
    if not is_on_terminal():
        raise KingbusError("nothing was changed", hint="to go ahead, add --yes")
    if not typer.confirm(question, err=True):
        raise KingbusError("nothing was changed")
