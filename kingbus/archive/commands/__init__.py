"""Implements `kingbus archive`, the commands for the copy of the binlog files that is kept outside the cluster, in S3
or a directory.
"""

from kingbus.cli.command_line import CommandLine


def register(line: CommandLine) -> None:
    del line
