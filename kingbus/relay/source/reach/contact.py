"""What is known about the nodes' contact with the source, and whether that would keep a guard from acting."""

from collections.abc import Sequence
from dataclasses import dataclass

from kingbus.relay.state.failover_obstacles import FailoverObstacle, FailoverObstacleKind, not_reopened_obstacle


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceContact:
    """The nodes' contact with the source.

    A majority must confirm the source's death before a guard replaces it. The leader must pull from a restarted source
    before a guard reopens it.
    """

    is_pulling: bool
    is_lost: bool = False
    voters: int = 1
    unresolved: Sequence[str] = ()
    """The voters that know no address for the source's host name."""
    refusal: str = ""
    """Why the relay's next login would fail, although its present connection works."""
    promoting: str = ""
    """The candidate of an open promotion, which must end before another one can begin."""
    isolation: str = ""
    """Says who cannot reach the source, if that is most voters although the leader pulls from it."""

    def obstacle(self, source: str) -> FailoverObstacle | None:
        if self.promoting:
            text = f"the promotion of {self.promoting} must end first"
            return FailoverObstacle(FailoverObstacleKind.PROMOTION_OPEN, text)
        if self.is_lost:
            return None
        if self.unresolved and 2 * len(self.unresolved) >= self.voters:
            return FailoverObstacle(
                FailoverObstacleKind.NO_CONTACT,
                f"{', '.join(self.unresolved)} cannot resolve the host name of {source}, so no "
                "majority could confirm that the source is dead",
            )
        if self.isolation:
            return FailoverObstacle(FailoverObstacleKind.NO_CONTACT, self.isolation)
        if not self.is_pulling:
            text = f"the relay neither pulls from {source}, nor has found it dead"
            return FailoverObstacle(FailoverObstacleKind.NO_CONTACT, text)
        return not_reopened_obstacle(self.refusal) if self.refusal else None
