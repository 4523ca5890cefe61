"""Defines the exception for invalid command-line usage."""

from kingbus.errors import KingbusError


class UsageError(KingbusError):
    """The command was given invalid arguments or options. The program exits with code 2."""
