"""Defines the snapshot of a restored server's settings and GTID sets that `kingbus recover run` checks before it
starts, and the error that it raises about that server.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from kingbus.base.errors import KingbusError
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.relay.state.choice import select_gtids_written_by


class RestoredServerError(KingbusError):
    """Raised when the server that was restored from a backup fails a safety check of the point-in-time recovery."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoredServerStatus:
    """The state of a server before its recovery.

    `executed` is the server's GTID set, and `purged` is the part that its binary logs lack (for MariaDB, the domains
    that they lack). `user_table_count` counts its non-system tables. `readers` lists the clients that read its binary
    log, `group` names the cluster of which it is a member, and `events` counts the enabled events that its scheduler
    runs. `settings` has the values of the variables that a recovery changes. `filters` lists its replication filters,
    and `passes_over` the settings that make replication ignore errors.
    """

    flavor: str
    version: str
    server_id: int
    server_uuid: str = ""
    has_gtids: bool = True
    has_binlog: bool = True
    super_read_only: bool = False
    executed: GtidSet
    purged: GtidSet = field(default_factory=GtidSet)
    slave_position: GtidSet = field(default_factory=GtidSet)
    """MariaDB's gtid_slave_pos, which the server's own transactions may hide in `executed`."""
    binlog_position: GtidSet = field(default_factory=GtidSet)
    """MariaDB's gtid_binlog_pos, which an earlier recovery's position may hide in `executed`."""
    has_whole_binlog: bool = False
    """Whether the server logs what it replicates, and has purged no file since its last reset."""
    user_table_count: int = 0
    readers: Sequence[str] = ()
    group: str = ""
    events: int = 0
    settings: Mapping[str, int] = field(default_factory=dict)
    filters: Sequence[str] = ()
    passes_over: Sequence[str] = ()
    replication: ReplicaStatus | None = None
    memory_tables: Sequence[QualifiedTableName] = ()
    """The server's MEMORY tables, which are empty after every restart."""
    tables_clone_leaves_empty: Sequence[QualifiedTableName] = ()
    """The server's MyISAM, CSV and ARCHIVE tables, whose rows CLONE does not copy."""
    was_copied_by_clone_plugin: bool = False
    """Whether the server reports that its data was copied with MySQL's CLONE. A copy made with CLONE ... DATA DIRECTORY
    does not report that.
    """

    @property
    def dialect(self) -> ReplicationSqlDialect:
        return ReplicationSqlDialect.from_flavor_and_version(self.flavor, self.version)

    @property
    def identity(self) -> str:
        """The identifier, derived from server_uuid or server_id, under which the relay keeps its records about this
        database server.
        """
        return derive_server_identity(self.server_uuid, self.server_id)

    @property
    def locally_written_gtids(self) -> GtidSet:
        """The transactions that the server wrote itself, for example while it loaded a dump."""
        return select_gtids_written_by(self.identity, self.executed)

    @property
    def replicated_gtids(self) -> GtidSet:
        """The executed transactions that the server did not write itself."""
        return self.executed.subtract(self.locally_written_gtids)
