"""How faults of a source reach `kingbus status` and `kingbus doctor`.

This stands apart because the receiver's modules take long to import.
"""

from dataclasses import dataclass
from typing import Final, Literal, TypeAlias

RESERVE_FULL: Final = "reserve full"
"""The receiver's whole error while it waits for space."""
NO_GROUP_MEMBER: Final = "of the replication group can be pulled from"
"""Part of its error if no member with the wanted role is fit."""
SEMI_SYNC: Final = "semi-sync-"
"""The codes of problems with its promise begin so."""
CLOCK_SECONDS_MAX: Final = 5.0
"""Tolerated difference of clocks. The source reports its own in whole seconds."""

Severity: TypeAlias = Literal["warning", "degraded", "down"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """Something that is wrong at a server although events may arrive. `subject` is its address."""

    code: str
    severity: Severity
    subject: str
    text: str
    action: str
