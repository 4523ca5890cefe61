"""What `look` has read at a server, as plain values. Pure."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.mariadb_gtid import Position
from kingbus.errors import KingbusError
from kingbus.servers import json_form
from kingbus.servers.dialect import Dialect
from kingbus.servers.privileges import Grants, Needs
from kingbus.servers.replica_status import ReplicaStatus
from kingbus.servers.semi_sync import SemiSync

GUARDS: Final = ("tx_read_only", "transaction_read_only", "super_read_only", "read_only")
"""The read-only variables, in the order of switching off: the last lets applications write."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """A database server at one moment.

    `uuid` is its `identity_of`. `guards` are the variables that are on and keep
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
    persisted_semi_sync: frozenset[str] = frozenset()
    """The persisted variables of semi-sync, of those that kingbus sets."""
    configures_semi_sync: bool = False
    """Whether its configuration is known to enable semi-sync, so only a persisted OFF lasts."""
    links: tuple[ReplicaStatus, ...] = ()
    """Its replication channels; empty if the user lacks `SEE_REPLICATION`, which all steps need."""
    has_one_channel: bool = False
    """MySQL 5.7 that keeps its replication state in files."""
    is_in_group: bool = False
    unlogged: str = ""
    """The setting that is off, if the server does not log what it applies."""
    grants: Grants = field(default_factory=Grants)
    persisted_guard: str = ""
    """Its persisted `super_read_only`: ON, OFF, or "" for none."""
    runs_events: bool = False
    filters: tuple[str, ...] = ()
    """MariaDB's replication filters, which it has without a channel too."""
    binlog_filters: Mapping[str, str] | None = None
    """The filters of its binary log; None if they were not asked for."""
    version: str = ""
    started: int = 0
    """The Unix time of its start, by its own clock. It changes only with a restart."""
    purged: GtidSet = field(default_factory=GtidSet)
    """Executed transactions that its binary log lacks, as after loading a dump. On MariaDB, only
    those that it has never logged."""
    skips: tuple[str, ...] = ()
    """The settings with which its applier passes over errors or transactions."""
    lax_flushing: tuple[str, ...] = ()
    """The settings with which a crash can separate its tables from its binary log."""
    backup_lock: str = ""
    """The backup lock or global read lock that a session holds, as far as the user can see."""
    loading: str = ""
    """The session that is loading a dump, as far as the user can see."""
    is_applier_blocked: bool = False
    set_by_hand: frozenset[str] = frozenset()
    """Those of `GUARDS` and the switch of semi-sync that are known to be set since its start."""
    is_full: bool = False
    """Whether the look may have used the connection that is reserved for administrators."""

    @property
    def is_writable(self) -> bool:
        return not self.guards

    @property
    def may_have_switched(self) -> bool:
        """Whether semi-sync may have been switched since its start. MySQL 5.7 does not tell."""
        tells = self.dialect.is_mariadb or self.dialect.can_persist
        return self.semi_sync is not None and (
            not tells or self.semi_sync.variable("enabled") in self.set_by_hand
        )

    def require(self, needs: Needs, *, error: type[KingbusError] = KingbusError) -> None:
        """Raise `error` if the user lacks one of these privileges."""
        is_sealed = "super_read_only" in self.guards
        self.grants.check(
            needs, self.dialect, address=self.address, error=error, is_super_read_only=is_sealed
        )

    def lacks(self, gtids: GtidSet) -> GtidSet:
        """The part of a set that it has not executed. Of a MariaDB domain only the end counts."""
        if not self.dialect.is_mariadb:
            return gtids.subtract(self.executed)
        return GtidSet.parse(str(Position.of(gtids).beyond(Position.of(self.executed))))

    def to_json(self) -> dict[str, Any]:
        return dict(json_form.encoded(self))

    @classmethod
    def from_json(cls, data: Mapping[str, Any]) -> "Facts":
        """Read the result of `to_json`, ignoring unknown fields. Raises ValueError."""
        facts: Facts = json_form.decoded(cls, data)
        return facts
