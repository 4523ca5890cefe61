"""Tracks the phases of a promotion, which makes a replica the new source in a switchover or failover.

A successful promotion goes from `begun` to `switched` (the relay replicates from the new source) to `done`. A
called-off promotion goes from `begun` to `calling-off` (the old source is being made writable again) to `called-off`.

The phase is stored in `SourceChoice`, which is updated by compare-and-set, so only one promotion runs at a time. The
change of source and the phase `switched` are one Raft log entry, so a promotion cannot be both called off and switched.
A new source that dies after the switch, or cannot be made writable, is replaced by another promotion.
"""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:  # `kingbus status` uses this module, and protobuf is slow to import.
    from kingbus.base.pb.command_pb2 import Promotion, SourceChoice

PROMOTION_BEGUN: Final = "begun"
PROMOTION_SOURCE_SWITCHED: Final = "switched"
"""The phase of a switchover or failover in which the relay already replicates from the promoted server, so that the
promotion can no longer be called off.
"""
PROMOTION_DONE: Final = "done"
PROMOTION_CALLING_OFF: Final = "calling-off"
PROMOTION_CALLED_OFF: Final = "called-off"

OPEN: Final = frozenset({PROMOTION_BEGUN, PROMOTION_SOURCE_SWITCHED, PROMOTION_CALLING_OFF})
_ALLOWED_PHASE_TRANSITIONS: Final = {
    PROMOTION_BEGUN: (PROMOTION_SOURCE_SWITCHED, PROMOTION_CALLING_OFF),
    PROMOTION_SOURCE_SWITCHED: (PROMOTION_DONE,),
    PROMOTION_CALLING_OFF: (PROMOTION_CALLED_OFF,),
}


def get_unfinished_promotion(choice: SourceChoice | None) -> Promotion | None:
    """Return the record of the switchover or failover that is in progress, or None if the last one has finished or been
    called off.
    """
    return choice.promotion if choice is not None and choice.promotion.state in OPEN else None


def get_last_failover_time(choice: SourceChoice) -> int:
    """Return the Unix time at which the last automatic failover completed, or 0 if there has been none."""
    last = choice.promotion
    return last.time if last.by_guard and last.state == PROMOTION_DONE else last.failed_over_at


def is_phase_transition_allowed(state: str, wanted: str) -> bool:
    """Return whether the promotion of a new source may go from the phase `state` to the phase `wanted`. Staying in the
    same phase is allowed, so that a request can be repeated.
    """
    return wanted == state or wanted in _ALLOWED_PHASE_TRANSITIONS.get(state, ())


def update_promotion_for_new_source(promotion: Promotion, address: str) -> Promotion:
    """Return the updated record of a promotion, after the server at `address` has become the replication source for
    whatever reason.

    An unfinished promotion advances to `switched` if that server is the server being promoted and the promotion was not
    being called off. Any other unfinished promotion ends as `called-off`.
    """
    found = type(promotion)()
    found.CopyFrom(promotion)
    if promotion.state in OPEN:
        is_meant = promotion.state != PROMOTION_CALLING_OFF and promotion.candidate == address
        found.state = PROMOTION_SOURCE_SWITCHED if is_meant else PROMOTION_CALLED_OFF
    return found
