"""Prints the "Left to do" list of manual follow-up steps after commands such as `kingbus member add`, and defines the
step texts that several commands share.
"""

from collections.abc import Iterable
from typing import Final

from kingbus.cli.common.output import print_stderr

START_LISTENER_COMMAND: Final = "`kingbus server start --admin ITS_ADMIN_URL --addr HOST:PORT --user USER`"


def print_remaining_steps(steps: Iterable[str]) -> None:
    """Print the manual steps that the operator must still perform after a command, as a numbered list. The list goes to
    stderr, because stdout may carry a table or JSON.
    """
    for number, step in enumerate(steps, start=1):
        if number == 1:
            print_stderr("Left to do:")
        print_stderr(f"  {number}. {step}")
