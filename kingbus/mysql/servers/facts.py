"""The observed state of a database server, such as its GTID sets, read-only settings and replication channels, as plain
values. The module `read_facts` reads them.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final, Literal, TypeAlias

from kingbus.base.errors import KingbusError
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.mysql.servers import json_form
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.privileges import Grants, PrivilegeRequirements
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.servers.semi_sync import SemiSyncState

READ_ONLY_VARIABLES: Final = ("tx_read_only", "transaction_read_only", "super_read_only", "read_only")
"""The variables that make a server read-only, in the order in which kingbus switches them off.
`read_only` is last, so that applications can write only after the final step.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class DatabaseServerFacts:
    """A snapshot of a MySQL or MariaDB server's GTID sets, settings and replication channels.

    `uuid` is the `server_uuid`, or on MariaDB a substitute derived from the server id. `guards` names the read-only
    variables (such as `super_read_only`) that are on, and `persisted` names those that SET PERSIST will switch on after
    a restart.
    """

    address: str
    dialect: ReplicationSqlDialect
    uuid: str
    server_id: int
    executed: GtidSet
    guards: frozenset[str] = frozenset()
    persisted: frozenset[str] = frozenset()
    semi_sync: SemiSyncState | None = None
    persisted_semi_sync: frozenset[str] = frozenset()
    """The names of the semi-sync variables that have been saved with SET PERSIST on this server, limited to the
    variables that kingbus manages.
    """
    configures_semi_sync: bool = False
    """Whether the server's my.cnf or command line is known to enable semi-sync. If so, disabling semi-sync lasts beyond
    a restart only with SET PERSIST.
    """
    links: tuple[ReplicaStatus, ...] = ()
    """The server's replication channels, from SHOW REPLICA STATUS. The tuple is also empty if the user may not run that
    statement; commands such as a promotion check that privilege first.
    """
    net_timeout: int = 0
    """The seconds for which the channels wait for a silent source, or 0 if unknown."""
    has_one_channel: bool = False
    """Whether the server is a MySQL 5.7 that keeps its replication state in files, and so has only one channel."""
    is_in_group: bool = False
    unlogged: str = ""
    """The name of the setting, `log_replica_updates` or `log_slave_updates`, if it is OFF so that the server does not
    log the transactions that it applies. Otherwise empty.
    """
    grants: Grants = field(default_factory=Grants)
    persisted_guard: str = ""
    """The server's persisted `super_read_only`: ON, OFF, or "" if it is not persisted."""
    runs_events: bool = False
    filters: tuple[str, ...] = ()
    """MariaDB's global replication filters, such as `replicate_do_db`, as `name=value`. They can be set even if the
    server has no replication channel.
    """
    binlog_filters: Mapping[str, str] | None = None
    """The server's `binlog_do_db` and `binlog_ignore_db` settings by name, or None if they were not read."""
    version: str = ""
    started: int = 0
    """The Unix time at which the server started, by its own clock. The value changes only with a restart."""
    purged: GtidSet = field(default_factory=GtidSet)
    """The GTIDs that the server has executed but does not have in its binary log (`gtid_purged`).
    On MariaDB, only transactions that were applied without ever being logged.
    """
    skips: tuple[str, ...] = ()
    """The settings, as `name=value`, that make the server skip errors or transactions when it replicates, such as
    `replica_skip_errors`.
    """
    lax_flushing: tuple[str, ...] = ()
    """The settings, such as `sync_binlog=0`, with which a crash can leave the server's tables inconsistent with its
    binary log.
    """
    backup_lock: str = ""
    """The name of a backup lock that some session holds on the server, such as FLUSH TABLES WITH READ LOCK, or "" if
    none was detected.
    """
    loading: str = ""
    """A message if some session is importing a mysqldump file into the server, or "" if no import was detected."""
    is_applier_blocked: bool = False
    applier_wait_seconds: int = 0
    """The age of the transaction at which the applier waits for a lock."""
    applier_blockers: tuple[str, ...] = ()
    """The sessions that may block the applier, the likeliest first, each as `ID of USER@HOST`."""
    set_by_hand: frozenset[str] = frozenset()
    """The names of the read-only variables and the semi-sync `enabled` variable that are known to have been changed
    with SET since the server started.
    """
    is_full: bool = False
    """Whether the server had reached `max_connections`, so that the session that read this state may have used the
    extra connection for administrators.
    """
    is_managed: bool = False
    """Whether the server shows a sign of a provider, such as Amazon RDS."""

    @property
    def is_applier_waiting(self) -> bool:
        """Whether the applier is blocked, or waits for a row. Most waits for rows end soon, so they refuse nothing."""
        return self.is_applier_blocked or self.applier_wait_seconds > 0

    @property
    def is_writable(self) -> bool:
        return not self.guards

    @property
    def may_have_toggled_semi_sync(self) -> bool:
        """Whether somebody may have switched semi-sync on or off with SET since the server started.
        This is always true on MySQL 5.7 with the plugin, because 5.7 does not show where a value came from.
        """
        tells = self.dialect.is_mariadb or self.dialect.supports_set_persist
        return self.semi_sync is not None and (
            not tells or self.semi_sync.variable_name_for("enabled") in self.set_by_hand
        )

    def require_privileges(self, needs: PrivilegeRequirements, *, error: type[KingbusError] = KingbusError) -> None:
        """Raise `error` if the user lacks one of these privileges."""
        is_sealed = "super_read_only" in self.guards
        self.grants.require_privileges(
            needs,
            self.dialect,
            address=self.address,
            error=error,
            is_super_read_only=is_sealed,
            is_managed=self.is_managed,
        )

    def missing_gtids(self, gtids: GtidSet, *, had: GtidSet | None = None) -> GtidSet:
        """Return the part of `gtids` that the server has not executed, or that is not in `had` if that is given.

        On MariaDB only the last GTID of each domain is compared.
        """
        had = self.executed if had is None else had
        if not self.dialect.is_mariadb:
            return gtids.subtract(had)
        wanted, reached = map(MariadbGtidPosition.from_gtid_set, (gtids, had))
        return GtidSet.parse(str(wanted.domains_ahead_of(reached)))

    def to_json(self) -> dict[str, Any]:
        return dict(json_form.to_json_value(self))

    @classmethod
    def from_json(cls, data: Mapping[str, Any]) -> DatabaseServerFacts:
        """Rebuild a server's observed state from the JSON that `to_json` produced, ignoring unknown fields. Raises
        ValueError if a value has the wrong type.
        """
        facts: DatabaseServerFacts = json_form.dataclass_from_json(cls, data)
        return facts


ShutdownKind: TypeAlias = Literal["orderly", "last-orderly", "crash", "unproven"]
"""How a database server was shut down since kingbus last saw the server. `last-orderly` means that the latest shutdown
was clean but earlier shutdowns are unknown, and `unproven` that no sign of a clean shutdown was found.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerDurabilityReport:
    """A report of a database server's start time, flush settings and replication filters, from which kingbus decides
    whether the server may have lost rows.

    `started` is 0 if the server does not tell.
    `omissions` is None if no replication channel was seen on the server. `shutdown` says how the server was shut down
    since its recorded start, if that was checked. `ServerRecord` in `pb/command.proto` describes the other fields.
    """

    identity: str
    address: str
    started: int
    lax_flushing: str = ""
    omissions: str | None = None
    binlog: str = ""
    shutdown: ShutdownKind | None = None
    orderly_shutdowns: int = 0
    """With `last-orderly`: how many of the latest shutdowns were clean, if more than one."""
    apply_error: int = 0
    """The error at which the applier was seen stopped, if it proves that the data differs."""
