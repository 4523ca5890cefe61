"""The words and the limit by which `kingbus doctor` recognises faults of a source.

They stand apart because the receiver's modules take long to import.
"""

from typing import Final

RESERVE_FULL: Final = "reserve full"
"""The receiver's whole error while it waits for space."""
NO_GROUP_MEMBER: Final = "of the replication group can be pulled from"
"""Part of its error if no member with the wanted role is fit."""
CLOCK_SECONDS_MAX: Final = 5.0
"""Tolerated difference of clocks. The source reports its own in whole seconds."""
