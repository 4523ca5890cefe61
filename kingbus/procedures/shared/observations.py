"""What a promotion observes at the servers and in the relay's log. This alone decides each step."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from kingbus.binlog.gtid import GtidSet
from kingbus.errors import KingbusError
from kingbus.procedures.shared import relay_users
from kingbus.servers.facts import Facts
from kingbus.servers.replica_status import ReplicaStatus
from kingbus.statements.statement import Table

PROBE_CHANNEL: Final = "kingbus_probe"
"""The replication channel with which `instance add` tries a server's login at the relay."""


class PromotionError(KingbusError):
    """The promotion cannot go on, and waiting would not help."""


class TakenError(PromotionError):
    """Another command or guard is at the same work."""


def is_temporary(link: ReplicaStatus) -> bool:
    """Tell whether a promotion or a trial login has set up this channel, and will remove it."""
    return link.user.startswith(relay_users.PROMOTION) or link.name == PROBE_CHANNEL


@dataclass(frozen=True, slots=True, kw_only=True)
class Before:
    """How a server was before it was made read-only; see `FencedServer` in the log."""

    address: str
    were_on: frozenset[str]
    persisted: str

    @classmethod
    def of(cls, server: Facts) -> "Before":
        scheduler = {"event_scheduler"} if server.runs_events else set()
        were_on = server.guards | scheduler
        return cls(address=server.address, were_on=were_on, persisted=server.persisted_guard)


@dataclass(frozen=True, slots=True, kw_only=True)
class Schedule:
    """Whether a source's event scheduler is on, and its enabled events."""

    is_on: bool
    events: tuple[Table, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """A promotion as the log has it; see `state.promotion`. With `id` 0 only this run knows it."""

    id: int = 0
    state: str
    replaces: str
    candidate: str
    is_cut_off: bool = False
    had_semi_sync: bool = False
    fenced: tuple[Before, ...] = ()
    schedule: Schedule | None = None


class Reach(Enum):
    ANSWERS = auto()
    LOST = auto()
    HIDDEN = auto()
    """It answers the relay or refuses the login: it is alive, and cannot be made read-only."""
    FULL = auto()
    """It has no connection left for now."""
    GONE = auto()
    """There is none, or its address leads to another server now."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Old:
    """A source that is replaced. On MariaDB this run holds a lock, for which writers wait."""

    reach: Reach
    address: str = ""
    why: str = ""
    state: Facts | None = None
    is_locked: bool = False
    has_writers: bool = False
    lacks_account: bool = False
    """It does not know the login, like a server that was wiped or replaced."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RelayState:
    """The receiver's status. `former` is the source that the candidate replaces or has replaced,
    `former_semi_sync` its last known settings. `own` and `upstream` are the addresses and uuids of
    the relay, and of its present and former sources.
    """

    is_changed: bool
    status: str = "running"
    error: str = ""
    executed: GtidSet = field(default_factory=GtidSet)
    purged: GtidSet = field(default_factory=GtidSet)
    given_up: GtidSet = field(default_factory=GtidSet)
    asks_for_semi_sync: bool = False
    is_semi_sync_active: bool = False
    former: str = ""
    former_uuid: str = ""
    former_semi_sync: Mapping[str, str] | None = None
    own: frozenset[str] = frozenset()
    upstream: frozenset[str] = frozenset()
    retired: frozenset[str] = frozenset()
    """The uuids of its former sources."""
    source: str = ""
    source_uuid: str = ""
    user: str = ""
    """The user with which the relay logs in at its source."""
    known_loss: str = ""
    """Why the source may have confirmed commits that the relay lacks."""
    is_rolled_back: bool = False
    """Whether `former` has lost transactions that the relay has, or has others in their place."""
    keeps_instances: bool = False
    keeps_promotions: bool = False
    promotion: Record | None = None
    """The latest promotion, if any."""
