"""The `Problem` value, by which any component reports a fault with a code from `health.table`.

This module is at the top level because every layer reports problems.
"""

from dataclasses import dataclass
from typing import Final, Literal, TypeAlias

RESERVE_FULL_TEXT: Final = "reserve full"
"""The error text of a binlog receiver that is paused because `reserve-data-size` is used up."""
NEXT_LOGIN_FAILS_TEXT: Final = "the next connection to the source will fail"
"""The start of the problem text for a source that refuses new logins while the receiver still
runs.
"""
LOGIN_REFUSAL_CODES: Final = frozenset({"source-password", "source-privilege", "source-error"})
"""The problem codes of a refused login at the source. A receiver uses them for nothing else."""
TAKEOVER_UNREADY_CODE: Final = "takeover-unready"
"""The problem code of a voter that has no spare connections open to a semi-sync source, which it
needs to take over as leader.
"""
LOCKOUT_RISK_CODE: Final = "lockout-risk"
"""The problem code of a semi-sync source at which the relay's user may not use the connection that
is reserved for administrators.
"""
SELF_REMOVAL_AUDIT_TEXT: Final = "started; this node cannot record the result after it has left"
"""The outcome that an audit line records when a node is asked to remove itself."""
CLOCK_SKEW_SECONDS_MAX: Final = 5.0
"""The tolerated difference between clocks. The source reports its time only in whole seconds."""
OTHER: Final = "member-warns"
"""The problem code of a member's warning that needs no alert of its own."""

Severity: TypeAlias = Literal["warning", "degraded", "down"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """A fault or warning for the operator. `health.table` has each code's severity and action."""

    code: str
    text: str
    subject: str = ""
    """The address of the server concerned; empty if the problem is the reporting member's own."""
    action: str = ""
    """What to do, as a complete command or a short sentence, if `health.table` cannot know that.

    Between members and in the API's `ProblemData`, this field has the released name `step`.
    """
    advice: str = ""
    """A longer form of `action`, with the alternatives. `ProblemData` calls this field `action`."""
    cause: str = ""
    """The part of `text` that gives the reason, for modules that need it separately."""
    is_mild: bool = False
    """Whether the problem does no harm yet, and so counts only as a warning."""

    def __str__(self) -> str:
        return self.text
