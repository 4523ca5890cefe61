"""Names the features of the command line, and lets them register."""

import functools
import importlib

from kingbus.cli.command_line import CommandLine

FEATURES: tuple[str, ...] = (
    "kingbus.archive.commands",
    "kingbus.recover.commands",
    "kingbus.failover.commands",
    "kingbus.setup.commands",
)
"""Each has a function `register(line: CommandLine)`. Every command runs these, so they import nothing slow."""


def registered() -> CommandLine:
    """Return the command line of the relay, with all that the features add to it."""
    return _register(FEATURES)


@functools.cache
def _register(features: tuple[str, ...]) -> CommandLine:
    line = CommandLine()
    for name in features:
        importlib.import_module(name).register(line)
    return line
