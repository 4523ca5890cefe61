"""The kinds of change that a plan can have."""

from dataclasses import dataclass
from enum import Enum, auto


class Action(Enum):
    """The kinds of step, in their order. What is added comes first, so that the site is never weaker on the way."""

    JOIN = auto()
    PROMOTE = auto()
    DEMOTE = auto()
    RETIRE_NODE = auto()
    OWN_LOGIN = auto()
    DROP_USER = auto()
    """It comes before a seed, which replaces the record of the lost server and may reuse its user's name."""
    SEED = auto()
    RELAY_ACCOUNT = auto()
    SNAPSHOT_ACCOUNT = auto()
    PULL = auto()
    AWAIT_PULL = auto()
    ACKNOWLEDGE = auto()
    MOVE = auto()
    SEMI_SYNC = auto()
    GUARD_ACCOUNT = auto()
    ARM = auto()
    AWAIT_CANDIDATES = auto()
    RETIRE_SERVER = auto()
    SPREAD = auto()
    RENEW = auto()

    @property
    def turn(self) -> Action:
        """Nodes lose their votes in one turn, because those that are down must go first to keep the majority."""
        return Action.DEMOTE if self is Action.RETIRE_NODE else self


@dataclass(frozen=True, slots=True)
class Step:
    action: Action
    address: str
    """A server's address, or the name of a member or of a user."""
    text: str
