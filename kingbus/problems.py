"""A problem as a value: whoever notices one raises it with a code of `health.table`.

This stands apart because every layer raises problems.
"""

from dataclasses import dataclass
from typing import Final, Literal, TypeAlias

RESERVE_FULL: Final = "reserve full"
"""The receiver's whole error while it waits for space."""
NEXT_LOGIN_FAILS: Final = "the next connection to the source will fail"
"""How the problem of a refused login begins while the receiver is still pulling."""
LOGIN_REFUSALS: Final = frozenset({"source-password", "source-privilege", "source-error"})
"""The codes of that problem. No other of a receiver's `problems` has one of them."""
NO_TAKEOVER: Final = "takeover-unready"
"""The code of a voter that lacks spare connections at a semi-sync source."""
LOCKOUT: Final = "lockout-risk"
"""The code of a semi-sync source at which the relay may not use the reserved connection."""
CHANGE_STARTED: Final = "started; this node cannot record the result after it has left"
"""Stored in an audit line in place of a refusal, when a node is asked to remove itself."""
CLOCK_SECONDS_MAX: Final = 5.0
"""Tolerated difference of clocks. The source reports its own in whole seconds."""
OTHER: Final = "member-warns"
"""The code of a member's warning that needs no alert of its own."""

Severity: TypeAlias = Literal["warning", "degraded", "down"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """Something that an operator should look at. The table says how bad it is and what to do."""

    code: str
    text: str
    subject: str = ""
    """A server's address; empty for the member that raises it."""
    action: str = ""
    """A complete command or one short sentence, if the table cannot know it."""
    advice: str = ""
    """The same at length, with the alternatives."""
    cause: str = ""
    """The part of `text` that says why, where another module needs it."""
    is_mild: bool = False
    """It does no harm yet, so it is only a warning."""

    def __str__(self) -> str:
        return self.text
