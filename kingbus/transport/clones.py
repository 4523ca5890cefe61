"""Decides which of two processes with one member id is the member: the one that answers at the member's address.

Each process draws an id, which it names in every handshake. A receiver takes Raft messages only from the process that
it has reached at the sender's address (see address_check.py), and sends its own only there. It tells any other process
that it is *displaced*. This module does no I/O.
"""

from collections.abc import Collection
from dataclasses import dataclass
from math import inf
from typing import Final, Self

REFUSAL_VALID_SECONDS: Final = 10.0
"""A member that has not repeated its refusal for this long may be down, and must not silence this process for good."""
UNREACHED_SECONDS: Final = 3.0
"""A displaced process is the clone once no member has dialled it for this long. Members redial every 0.5 s."""
SIGHTING_SECONDS: Final = 900.0
"""How long a clone that has stopped is still reported."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CloneSighting:
    """The last process that has run beside the one at a member's address. `host` is where it connected from."""

    process_id: int
    host: str
    first_at: float
    last_at: float

    @classmethod
    def after(cls, before: Self | None, *, process_id: int, host: str, now: float) -> Self:
        first_at = before.first_at if before is not None and before.process_id == process_id else now
        return cls(process_id=process_id, host=host, first_at=first_at, last_at=now)

    def is_recent(self, now: float) -> bool:
        return now - self.last_at < SIGHTING_SECONDS

    def keeps_running(self, now: float) -> bool:
        """Return whether the process has not stopped by itself, as when some members reach it and others do not."""
        return now - self.last_at < REFUSAL_VALID_SECONDS < self.last_at - self.first_at


class OwnClaim:
    """What the other members say to this process's claim to be a member.

    While a witness reaches another process at this member's address, this one sends no Raft message. If the members
    disagree about the address, both processes therefore fall silent, and neither can vote in the other's place.
    """

    def __init__(self) -> None:
        self.refusals: dict[int, float] = {}
        """When each member last said that another process answers at this member's address."""
        self.witnesses: Collection[int] = ()
        """The members whose word counts."""
        self._displaced_since = -inf
        self._reached_at = -inf

    def note_refusal(self, member_id: int, now: float) -> None:
        if not self.is_displaced(now):
            self._displaced_since = now
        self.refusals[member_id] = now

    def note_acceptance(self, member_id: int) -> None:
        self.refusals.pop(member_id, None)

    def note_reached(self, now: float) -> None:
        """Record that a member has dialled this process, or still has a connection to it."""
        self._reached_at = now

    def is_displaced_by(self, member_id: int, now: float) -> bool:
        return member_id in self.witnesses and now - self.refusals.get(member_id, -inf) < REFUSAL_VALID_SECONDS

    def is_displaced(self, now: float) -> bool:
        return any(self.is_displaced_by(each, now) for each in self.refusals)

    def is_clone(self, now: float) -> bool:
        """Return whether this process must stop. Ask right after a refusal."""
        return self.is_displaced(now) and now - max(self._displaced_since, self._reached_at) >= UNREACHED_SECONDS


def list_witnesses(member_id: int, *, voters: Collection[int], peers: Collection[int]) -> Collection[int]:
    """Return the other voters, so that a learner's wrong address silences no voter. Without any, return all peers."""
    return frozenset(voters) - {member_id} or peers
