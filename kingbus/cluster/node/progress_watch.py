"""Notices, at the leader, the members that run but take nothing from it. This module does no I/O."""

from collections.abc import Hashable, Mapping
from typing import Final

STUCK_SECONDS: Final = 15.0
"""Longer than any timeout after which a connection is opened again, or a message is sent again."""
ABSENT_SECONDS: Final = 8.0
"""A member from which nothing at all has come for this long is absent, which is another problem."""


class ProgressWatch:
    """How long each member that owes the leader something has stood at one position."""

    def __init__(self) -> None:
        self._since: dict[int, tuple[Hashable, float]] = {}
        self._sampled_at = 0.0

    def sample(self, positions: Mapping[int, Hashable], now: float) -> None:
        """Take the positions of the members that are present and owe something. Forget all others."""
        before, self._since, self._sampled_at = self._since, {}, now
        for member_id, position in positions.items():
            known = before.get(member_id)
            self._since[member_id] = known if known is not None and known[0] == position else (position, now)

    def stuck_seconds(self, member_id: int) -> float:
        """Return for how long a member had been stuck at the last sample, or 0 if it was not."""
        seconds = self._sampled_at - self._since[member_id][1] if member_id in self._since else 0.0
        return seconds if seconds >= STUCK_SECONDS else 0.0
