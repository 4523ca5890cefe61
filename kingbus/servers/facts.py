"""The observed state of a database server, such as its GTID sets, read-only settings and
replication channels, as plain values. The module `look` reads them.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.errors import KingbusError
from kingbus.servers import json_form
from kingbus.servers.dialect import Dialect
from kingbus.servers.privileges import Grants, PrivilegeNeeds
from kingbus.servers.replica_status import ReplicaStatus
from kingbus.servers.semi_sync import SemiSync

READ_ONLY_VARIABLES: Final = (
    "tx_read_only",
    "transaction_read_only",
    "super_read_only",
    "read_only",
)
"""The read-only variables in the order in which they are switched off. The last one lets
applications write.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class DatabaseServerFacts:
    """The observed state of a database server at one moment.

    `uuid` is the server's identity, as `identity_of` gives it. `guards` holds the read-only
    variables that are on, and `persisted` holds those that SET PERSIST will switch on after a
    restart.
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
    """The semi-sync variables that are persisted on the server, among those that kingbus sets."""
    configures_semi_sync: bool = False
    """Whether the server's configuration file or command line is known to enable semi-sync.
    Switching semi-sync off then survives a restart only with SET PERSIST.
    """
    links: tuple[ReplicaStatus, ...] = ()
    """The status of the server's replication channels. The tuple is empty if the user lacks the
    privilege to read the replica status, which every procedure requires.
    """
    has_one_channel: bool = False
    """Whether the server is a MySQL 5.7 that keeps its replication state in files, and so has only
    one channel.
    """
    is_in_group: bool = False
    unlogged: str = ""
    """The name of the setting, `log_replica_updates` or `log_slave_updates`, if it is OFF so that
    the server does not log the transactions that it applies. Otherwise empty.
    """
    grants: Grants = field(default_factory=Grants)
    persisted_guard: str = ""
    """The server's persisted `super_read_only`: ON, OFF, or "" if it is not persisted."""
    runs_events: bool = False
    filters: tuple[str, ...] = ()
    """MariaDB's replication filters, which exist even without a channel."""
    binlog_filters: Mapping[str, str] | None = None
    """The filters of the server's binary log, or None if they were not read."""
    version: str = ""
    started: int = 0
    """The Unix time at which the server started, by its own clock. The value changes only with a
    restart.
    """
    purged: GtidSet = field(default_factory=GtidSet)
    """The executed transactions that the binary log lacks, as after loading a dump. On MariaDB,
    only the transactions that the server has never logged.
    """
    skips: tuple[str, ...] = ()
    """The settings with which the server's applier skips errors or transactions."""
    lax_flushing: tuple[str, ...] = ()
    """The flush settings with which a crash can leave the tables inconsistent with the binary
    log.
    """
    backup_lock: str = ""
    """The backup lock or global read lock that a session holds, as far as the user can see."""
    loading: str = ""
    """The session that is loading a dump, as far as the user can see."""
    is_applier_blocked: bool = False
    set_by_hand: frozenset[str] = frozenset()
    """The variables among `READ_ONLY_VARIABLES` and semi-sync's `enabled` that are known to have
    been set since the server started.
    """
    is_full: bool = False
    """Whether the server had reached `max_connections`, so that the session that read this state
    may have used the extra connection for administrators.
    """

    @property
    def is_writable(self) -> bool:
        return not self.guards

    @property
    def may_have_toggled_semi_sync(self) -> bool:
        """Whether semi-sync may have been switched since the server started. MySQL 5.7 does not
        show that.
        """
        tells = self.dialect.is_mariadb or self.dialect.can_persist
        return self.semi_sync is not None and (
            not tells or self.semi_sync.variable_name_for("enabled") in self.set_by_hand
        )

    def require_privileges(
        self, needs: PrivilegeNeeds, *, error: type[KingbusError] = KingbusError
    ) -> None:
        """Raise `error` if the user lacks one of these privileges."""
        is_sealed = "super_read_only" in self.guards
        self.grants.require_privileges(
            needs, self.dialect, address=self.address, error=error, is_super_read_only=is_sealed
        )

    def missing_gtids(self, gtids: GtidSet) -> GtidSet:
        """Return the part of `gtids` that the server has not executed.

        On MariaDB only the last GTID of each domain is compared.
        """
        if not self.dialect.is_mariadb:
            return gtids.subtract(self.executed)
        return GtidSet.parse(
            str(
                MariadbGtidPosition.from_gtid_set(gtids).domains_ahead_of(
                    MariadbGtidPosition.from_gtid_set(self.executed)
                )
            )
        )

    def to_json(self) -> dict[str, Any]:
        return dict(json_form.to_json_value(self))

    @classmethod
    def from_json(cls, data: Mapping[str, Any]) -> "DatabaseServerFacts":
        """Read the result of `to_json`, ignoring unknown fields. Raises ValueError."""
        facts: DatabaseServerFacts = json_form.dataclass_from_json(cls, data)
        return facts
