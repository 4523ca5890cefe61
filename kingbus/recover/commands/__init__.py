"""Implements `kingbus recover`: point-in-time recovery of a restored backup, and undoing transactions on the source.

`commands` has `recover plan` and `recover run`, with their options in `options` and the progress display in `progress`.
`recoveries` has `recover begin`, `list` and `remove`, for attaching a restored server by hand. `undo` has
`recover undo`, and `undo_target` finds its server.
"""

from kingbus.cli.command_line import CommandLine


def register(line: CommandLine) -> None:
    del line
