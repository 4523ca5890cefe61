"""`kingbus setup`: `commands` has the group, and each subcommand has a module of its name.

They share `connection` and `hosts`. `archive_options` serves `prepare`.
"""

from kingbus.cli.command_line import CommandLine


def register(line: CommandLine) -> None:
    del line
