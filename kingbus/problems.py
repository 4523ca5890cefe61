"""The `Problem` value, by which any component reports a fault with a code from `health.table`.

This module is at the top level because every layer reports problems.
"""

from dataclasses import dataclass
from typing import Final, Literal, TypeAlias

DISK_RESERVE_FULL_TEXT: Final = "reserve full"
"""The error text of a binlog receiver that is paused because `reserve-data-size` is used up."""
NEXT_LOGIN_FAILS_TEXT: Final = "the next connection to the source will fail"
"""The start of the problem text for a source that refuses new logins while the receiver still
runs.
"""
LOGIN_REFUSAL_CODES: Final = frozenset({"source-password", "source-privilege", "source-error"})
"""The problem codes which mean that the MySQL source refused kingbus's login. No other failure of
the connection to the source uses these codes.
"""
TAKEOVER_UNREADY_CODE: Final = "takeover-unready"
"""The problem code for a Raft voter that has no standby connections open to the semi-sync source.
The voter needs those connections to take over quickly when the leader fails.
"""
LOCKOUT_RISK_CODE: Final = "lockout-risk"
"""The problem code for a semi-sync source at which kingbus's MySQL user may not use the extra
connection reserved for administrators. kingbus would be locked out once waiting commits fill
max_connections.
"""
SELF_REMOVAL_AUDIT_TEXT: Final = "started; this node cannot record the result after it has left"
"""The outcome that an audit line records when a node is asked to remove itself."""
CLOCK_SKEW_SECONDS_MAX: Final = 5.0
"""The tolerated difference between clocks. The source reports its time only in whole seconds."""
GENERIC_WARNING_CODE: Final = "member-warns"
"""The catch-all problem code for a cluster member's warning that has no specific code, and so no
monitoring alert of its own.
"""

Severity: TypeAlias = Literal["warning", "degraded", "down"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """A fault or warning for the operator. `health.table` has each code's severity and action."""

    code: str
    text: str
    subject: str = ""
    """The address of the server concerned; empty if the problem is the reporting member's own."""
    action: str = ""
    """The fix for this problem, as a complete command or a short sentence. It is set only if the
    generic fix for the problem's code in `health.table` is not specific enough.

    In messages between members and in the API's `ProblemData`, this field is called `step`, for
    compatibility.
    """
    advice: str = ""
    """A longer explanation of how to fix the problem, including alternatives. The admin API
    (`ProblemData`) returns this text in its field `action`.
    """
    cause: str = ""
    """The part of `text` that gives the reason, for modules that need it separately."""
    is_only_warning: bool = False
    """Whether the problem does no harm yet, and so counts only as a warning."""

    def __str__(self) -> str:
        return self.text
