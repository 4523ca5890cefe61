"""What a promotion observes. Nothing is stored between runs, so this alone decides each step."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from kingbus.binlog.gtid import GtidSet
from kingbus.errors import KingbusError
from kingbus.servers.dialect import Dialect

USER_PREFIX: Final = "promotion_"
"""With the candidate's server id, the name of the relay's user with which it catches up."""


class PromotionError(KingbusError):
    """The promotion cannot go on, and waiting would not help."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SemiSync:
    """The source's side of semi-sync on a server.

    `word` is `source` or `master`, as its variables are named. `settings` has the names of the
    admin API. `is_active` is false after a timeout. `waiting` counts commits.
    """

    word: str
    settings: Mapping[str, str]
    is_active: bool = False
    clients: int = 0
    waiting: int = 0

    @property
    def is_enabled(self) -> bool:
        return self.settings.get("enabled") == "ON"


@dataclass(frozen=True, slots=True, kw_only=True)
class Link:
    """One replication channel of a server.

    `receives` is Yes, No or Connecting. `received` is None if the server does not list the GTIDs in
    its relay log; then `has_backlog` says whether some of it is not applied.
    """

    name: str = ""
    address: str
    user: str = ""
    source_uuid: str = ""
    source_id: int = 0
    receives: str = "Yes"
    applies: bool = True
    received: GtidSet | None = None
    has_backlog: bool = False
    read_until: tuple[str, int] = ("", 0)
    applied_until: tuple[str, int] = ("", 0)
    """In the relay log."""
    receive_error: str = ""
    apply_error: str = ""
    delay: int = 0
    seconds_behind: int = 0
    has_filters: bool = False

    @property
    def is_temporary(self) -> bool:
        """Whether a promotion has set it up."""
        return self.user.startswith(USER_PREFIX)

    @property
    def is_stopped(self) -> bool:
        return self.receives == "No" and not self.applies


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerState:
    """The old source or the candidate.

    `uuid` is as the relay names the server. `guards` are the variables that are on and keep
    somebody from writing, `persisted` those that will be on after a restart by SET PERSIST.
    """

    address: str
    dialect: Dialect
    uuid: str
    server_id: int
    executed: GtidSet
    guards: frozenset[str] = frozenset()
    persisted: frozenset[str] = frozenset()
    semi_sync: SemiSync | None = None
    links: tuple[Link, ...] = ()
    has_one_channel: bool = False
    """MySQL 5.7 that keeps its replication state in files."""
    is_in_group: bool = False
    unlogged: str = ""
    """The setting that is off, if the server does not log what it applies."""
    privileges: frozenset[str] = frozenset()


class Reach(Enum):
    ANSWERS = auto()
    LOST = auto()
    HIDDEN = auto()
    """It answers the relay or refuses the login: it is alive, and cannot be made read-only."""
    GONE = auto()
    """There is none, or its address leads to another server now."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Old:
    """A source that is replaced. On MariaDB this run holds a lock, for which writers wait."""

    reach: Reach
    address: str = ""
    why: str = ""
    state: ServerState | None = None
    is_locked: bool = False
    has_writers: bool = False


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
    asks_for_semi_sync: bool = False
    is_semi_sync_active: bool = False
    former: str = ""
    former_uuid: str = ""
    former_semi_sync: Mapping[str, str] | None = None
    own: frozenset[str] = frozenset()
    upstream: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """What the relay says of the candidate; see `GET /binlog/syncer/candidates`."""

    verdict: str
    reason: str = ""
    hint: str = ""
    missing: int = 0
    seconds_behind: int | None = None


def mariadb_name(server_id: int) -> str:
    """What the relay uses instead of a uuid, which MariaDB does not have."""
    return f"mariadb-server-{server_id}"
