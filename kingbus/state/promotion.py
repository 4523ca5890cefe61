"""The record of a promotion, which is part of the choice of the source.

    begun --> switched --> done
      '--> calling-off --> called-off

Only one is open at a time, because choices follow each other by compare-and-set. The change of the
source and `switched` are one entry, so a promotion is either called off or switched, never both.
`calling-off` keeps the next promotion out while the old source is made writable again.

A candidate that dies after the switch, or cannot be opened, is replaced by another promotion.
"""

import re
from typing import Final

from kingbus.pb.command_pb2 import Promotion, SourceChoice

PROMOTION_BEGUN: Final = "begun"
PROMOTION_SWITCHED: Final = "switched"
"""The candidate has become the relay's source, so the promotion can no longer be called off."""
PROMOTION_DONE: Final = "done"
PROMOTION_CALLING_OFF: Final = "calling-off"
PROMOTION_CALLED_OFF: Final = "called-off"

OPEN: Final = frozenset({PROMOTION_BEGUN, PROMOTION_SWITCHED, PROMOTION_CALLING_OFF})
_ALLOWED_TRANSITIONS: Final = {
    PROMOTION_BEGUN: (PROMOTION_SWITCHED, PROMOTION_CALLING_OFF),
    PROMOTION_SWITCHED: (PROMOTION_DONE,),
    PROMOTION_CALLING_OFF: (PROMOTION_CALLED_OFF,),
}


def get_unfinished_promotion(choice: SourceChoice | None) -> Promotion | None:
    """Return the promotion in progress, or None if the last promotion is done or called off."""
    return choice.promotion if choice is not None and choice.promotion.state in OPEN else None


def get_last_failover_time(choice: SourceChoice) -> int:
    """Return the Unix time at which the last automatic failover completed, or 0 if there has been
    none.
    """
    last = choice.promotion
    return last.time if last.by_guard and last.state == PROMOTION_DONE else last.failed_over_at


def format_cool_down_message(seconds: float) -> str:
    """Format the message with which the failover guard (`kingbus guard`) reports that it is pausing
    after a failover.

    Do not change the wording: `parse_cool_down` matches it, and guards of version 0.3.0 send the
    same text.
    """
    return f"the guard pauses for {seconds:.0f} s after a failover (--cool-down)"


def parse_cool_down(obstacle: str) -> int | None:
    """Extract the seconds from the message with which automatic failover reports its cool-down (see
    `format_cool_down_message`).

    Returns None for any other text.
    """
    found = re.search(r"[0-9]{1,10}", obstacle)
    return int(found[0]) if found and obstacle == format_cool_down_message(int(found[0])) else None


def is_transition_allowed(state: str, wanted: str) -> bool:
    """Return whether the promotion of a new source may go from the phase `state` to the phase
    `wanted`. Staying in the same phase is allowed, so that a request can be repeated.
    """
    return wanted == state or wanted in _ALLOWED_TRANSITIONS.get(state, ())


def update_for_new_source(promotion: Promotion, address: str) -> Promotion:
    """Return the updated record of a promotion, after the server at `address` has become the
    replication source for whatever reason.

    An unfinished promotion advances to `switched` if that server is the server being promoted and
    the promotion was not being cancelled. Any other unfinished promotion ends as `called-off`.
    """
    found = Promotion()
    found.CopyFrom(promotion)
    if promotion.state in OPEN:
        is_meant = promotion.state != PROMOTION_CALLING_OFF and promotion.candidate == address
        found.state = PROMOTION_SWITCHED if is_meant else PROMOTION_CALLED_OFF
    return found
