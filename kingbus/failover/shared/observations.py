"""Defines the observed state of the relay and the database servers, from which each step of promoting a replica to
source is decided. This module does no I/O.

That state also decides whether kingbus may automatically make a read-only source writable again, after the source has
restarted or a promotion was called off.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.failover.shared import relay_users
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.protocol.providers import Hosting
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.relay.state.instances import DatabaseInstance

PROBE_CHANNEL: Final = "kingbus_probe"
"""The name of the temporary replication channel that `kingbus instance add` creates on a server, to test whether that
server can log in at the relay.
"""


class PromotionError(KingbusError):
    """Raised when promoting a replica to source cannot continue, and waiting would not help."""


class ConcurrentPromotionError(PromotionError):
    """Raised when another kingbus command or guard is already promoting or reconfiguring the database server."""


def is_temporary_kingbus_channel(link: ReplicaStatus) -> bool:
    """Tell whether kingbus made this channel only to let a candidate catch up, or to test a login."""
    return link.user.startswith(relay_users.PROMOTION_USER_PREFIX) or link.name == PROBE_CHANNEL


@dataclass(frozen=True, slots=True, kw_only=True)
class SettingsBeforeFence:
    """A source server's read-only and event scheduler settings from before a promotion made it read-only. They are
    stored in the cluster's Raft log, so that calling off the promotion can restore them.
    """

    address: str
    were_on: frozenset[str]
    persisted: str

    @classmethod
    def from_server_facts(cls, server: DatabaseServerFacts) -> SettingsBeforeFence:
        scheduler = {"event_scheduler"} if server.runs_events else set()
        were_on = server.guards | scheduler
        return cls(address=server.address, were_on=were_on, persisted=server.persisted_guard)


@dataclass(frozen=True, slots=True, kw_only=True)
class EventSchedulerState:
    """Whether a source server's event scheduler is running, and which scheduled events (CREATE EVENT) are enabled. A
    failover recreates this state on the new source.
    """

    is_scheduler_on: bool
    events: tuple[QualifiedTableName, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class PromotionRecord:
    """The progress of promoting a replica to source, as stored in the cluster's Raft log so that another process can
    finish or call off the promotion. If `id` is 0, the record is not stored and exists only in this process.
    """

    id: int = 0
    state: str
    replaces: str
    candidate: str
    is_cut_off: bool = False
    had_semi_sync: bool = False
    fenced: tuple[SettingsBeforeFence, ...] = ()
    event_scheduler_state: EventSchedulerState | None = None


class OldSourceReachability(Enum):
    ANSWERS = auto()
    LOST = auto()
    HIDDEN = auto()
    """The old source is alive, since it answers the relay or rejects this command's login. But this command has no
    session there, and so cannot make the server read-only.
    """
    FULL = auto()
    """The server has reached its connection limit."""
    GONE = auto()
    """The relay has no previous source, or that source's address now leads to a different server."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OldSourceState:
    """The observed state of the source that is being replaced. On MariaDB, `holds_global_read_lock` means that this
    command holds a lock that blocks writers.
    """

    reach: OldSourceReachability
    address: str = ""
    unreachable_reason: str = ""
    state: DatabaseServerFacts | None = None
    holds_global_read_lock: bool = False
    has_writers: bool = False
    is_login_denied: bool = False
    """Whether the old source rejected the operator's login with "access denied", as a wiped or replaced
    server would.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class RelayState:
    """A snapshot of the relay's replication from its source, used while promoting a replica.

    `old_source_address` is the source that the promoted replica replaces, and `former_source_semi_sync_settings` holds
    that source's last known semi-sync settings. `own` holds the addresses and UUIDs of the relay, and `upstream` those
    of its current and former sources.
    """

    is_changed: bool
    status: str = "running"
    error: str = ""
    executed: GtidSet = field(default_factory=GtidSet)
    purged: GtidSet = field(default_factory=GtidSet)
    accepted_lost_gtids: GtidSet = field(default_factory=GtidSet)
    harmless_gtids: GtidSet = field(default_factory=GtidSet)
    """The part of `accepted_lost_gtids` that any server may have."""
    asks_for_semi_sync: bool = False
    is_semi_sync_active: bool = False
    old_source_address: str = ""
    former_source_uuid: str = ""
    former_source_semi_sync_settings: Mapping[str, str] | None = None
    own: frozenset[str] = frozenset()
    down: frozenset[str] = frozenset()
    """The addresses of the listeners whose nodes are down."""
    upstream: frozenset[str] = frozenset()
    retired: frozenset[str] = frozenset()
    """The UUIDs of the relay's former sources."""
    source: str = ""
    source_uuid: str = ""
    user: str = ""
    """The user with which the relay logs in at its source."""
    has_option_files: bool = False
    """Whether `kingbus setup` has given each server its options for every role."""
    hosting: str = Hosting.OWN
    prefers_tls: bool = False
    """Whether the site uses TLS, even if no replica does."""
    hung_source: str = ""
    """The address of a source whose commits hang at its own disk, or ""."""
    known_loss: str = ""
    """Why the source may have confirmed commits to clients that the relay never received, for example because semi-sync
    was off. Empty if no such reason is known.
    """
    safety_doubt: str = ""
    """Why it is unknown whether the source has confirmed such commits, or ""."""
    has_source_lost_transactions: bool = False
    """Whether the former source has lost transactions that the relay has, or has different transactions under the same
    GTIDs.
    """
    keeps_instances: bool = False
    keeps_promotions: bool = False
    promotion: PromotionRecord | None = None
    """The cluster's record of the most recent promotion of a replica to source, or None if there has been none."""

    @property
    def required_gtids(self) -> GtidSet:
        """The transactions that a replica has once it has caught up."""
        return self.executed.subtract(self.accepted_lost_gtids)


def is_read_only_by_operator(entry: DatabaseInstance, facts: DatabaseServerFacts) -> bool:
    """Return whether an operator deliberately made the running source read-only, in which case kingbus must not make it
    writable.

    The answer is False if the server started read-only because of its configuration, or if a promotion made it
    read-only. MySQL 5.7 does not show where a variable's value comes from, so there a changed start time is the only
    evidence.
    """
    if facts.is_writable or entry.awaits_opening:
        return False
    shows_origins = facts.dialect.is_mariadb or facts.dialect.supports_set_persist
    has_restarted = facts.started != entry.started and bool(entry.started or shows_origins)
    return not has_restarted or bool(facts.guards & facts.set_by_hand)


def has_started_read_only(facts: DatabaseServerFacts) -> bool:
    """Tell whether a server is read-only by its configuration, and not by a later statement."""
    return bool(facts.guards) and not facts.guards & facts.set_by_hand


def would_write_without_semi_sync(relay: RelayState, before: SettingsBeforeFence, facts: DatabaseServerFacts) -> bool:
    """Return whether making the source writable again, after a called-off promotion, would let it confirm commits
    without waiting for the relay.

    That happens if the source restarted during the promotion and came back with semi-sync off, while the cluster still
    assumes that semi-sync is on and that no commit can be lost.
    """
    was_on = (relay.former_source_semi_sync_settings or {}).get("enabled") == "ON" or not relay.known_loss
    is_relied_on = relay.asks_for_semi_sync and relay.keeps_promotions and was_on
    is_on = facts.semi_sync is not None and facts.semi_sync.is_enabled
    would_open = not facts.is_writable and "read_only" not in before.were_on
    return before.address == relay.source and is_relied_on and would_open and not is_on
