"""Prints the "Left to do" list of manual follow-up steps after commands such as `kingbus member add`, and defines the
step texts that several commands share.
"""

import sys
from collections.abc import Iterable
from typing import Final

from kingbus.cli.common.output import print_stderr

START_LISTENER_COMMAND: Final = "`kingbus server start --admin ITS_ADMIN_URL --addr HOST:PORT --user USER`"
JOIN_OTHER_MEMBERS_STEP: Final = (
    "add the other members, with empty directories and never with their old ones: `kingbus token create` here, then "
    "`kingbus join --config FILE --via ADMIN_URL --token TOKEN` on each. If you will then restart the node as a "
    "service, add --learner, and run `kingbus member promote NAME` after that restart: the relay stops while one of "
    "two voters is down"
)
START_OTHER_LISTENERS_STEP: Final = (
    f"start a listener on each new member, unless its configuration does: {START_LISTENER_COMMAND}"
)
RUN_DOCTOR_STEP: Final = "check the result: `kingbus doctor`"


def print_remaining_steps(steps: Iterable[str]) -> None:
    """Print the manual steps that the operator must still perform after a command, as a numbered list. The list goes to
    stderr, because stdout may carry a table or JSON.
    """
    sys.stdout.flush()
    for number, step in enumerate(steps, start=1):
        if number == 1:
            print_stderr("Left to do:")
        print_stderr(f"  {number}. {step}")
