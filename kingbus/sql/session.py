"""Defines the data from which statements are answered: the server's properties, its connections,
and the session.

`ServerProperties` and `Connections` are protocols, so that this package does not depend on their
implementations. `Session` is the state of one connection.
"""

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from kingbus.accounts.users import REPLICATION, has_any_right
from kingbus.mysql.constants import ServerStatus
from kingbus.mysql.errors import (
    access_denied_to_database,
    privilege_required,
    relay_has_no_tables_error,
)
from kingbus.relay.log_end import LogEnd
from kingbus.security.requirement import REQUIRE_NONE, AccountTlsRequirement
from kingbus.sql.administration import ClusterAdministration, SqlWarningNote
from kingbus.sql.replica_status import ReplicaStatusValues
from kingbus.sql.source_list import ReplicaFailoverNode
from kingbus.sql.system_variables import SystemVariables, VariableProperties
from kingbus.sql.user_variables import UserVariables
from kingbus.state.accounts import ANY_HOST

DATABASES = ("information_schema", "mysql", "performance_schema", "sys")
"""The databases that a client may select with USE. SHOW DATABASES lists only the first, and none
has tables with user data.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class BinlogEventRow:
    """One row of SHOW BINLOG EVENTS."""

    file: str
    position: int
    event_type: str
    server_id: int
    end_position: int
    info: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessRow:
    """One row of SHOW PROCESSLIST. `info` is the running statement, without secrets."""

    thread_id: int
    user: str
    host: str
    database: str
    command: str
    seconds: int
    state: str
    info: str


@dataclass(frozen=True, slots=True, kw_only=True)
class RegisteredReplica:
    """One row of SHOW REPLICAS."""

    server_id: int
    host: str
    port: int
    uuid: str


class ServerProperties(VariableProperties, Protocol):
    """The properties of this binlog server that statements can query.

    They are read locally without waiting, except for purges, the receiver and administration, which
    involve the whole cluster.

    `version` is the version in the greeting, `gtid_mode` is ON or OFF, `binlog_checksum` is CRC32
    or NONE, and `hostname` and `port` are this node's address for replicas. GTID sets are text on
    one line. `semi_sync` says whether replicas may request semi-sync. `variable` returns the
    source's value of a variable such as binlog_format, or None if the value is unknown.
    """

    @property
    def semi_sync(self) -> bool: ...
    @property
    def channel_name(self) -> str:
        """The name of this server's channel; empty for the default channel."""
        ...

    def source_nodes(self) -> Sequence[ReplicaFailoverNode]:
        """Return the cluster nodes among which a replica with SOURCE_CONNECTION_AUTO_FAILOVER may
        switch. The list is empty if replicas of this channel should not move between nodes.
        """
        ...

    def preferred_node_for_replica(self, replica: str) -> str:
        """Return the name of the node that a replica should move to; empty if the replica may
        stay.
        """
        ...

    def binlog_files(self) -> Sequence[tuple[str, int]]:
        """Return the name that clients see and the size in bytes of each binlog file, oldest
        first.
        """
        ...

    async def binlog_gtid_pos(self, file: str, position: int) -> str | None:
        """Return the MariaDB GTID position at a file offset; None if no event begins there."""
        ...

    def visible_position(self) -> tuple[str, int] | None:
        """Return the file and position of the visible end (the end of the last complete
        transaction); None before the first file.
        """
        ...

    def bytes_until_purge(self, file: str) -> int | None:
        """Return how many more bytes can be written to the log before this file is purged; None if
        that is unknown.
        """
        ...

    async def receiver(self) -> ReplicaStatusValues | None:
        """Return the state of the cluster leader's replication from the source; None if no source
        is configured.

        Without a leader, the status is built from this node's own knowledge.
        """
        ...

    @property
    def channels(self) -> Mapping[str, "ServerProperties"]:
        """The replication channels whose status a client of this server can see, by name. The first
        is this server's own channel. The default channel, whose name is empty, also sees all other
        channels.
        """
        ...

    @property
    def administration(self) -> ClusterAdministration:
        """The object that executes administrative statements for this channel."""
        ...

    def as_of_recovery_end(self, end: LogEnd) -> "ServerProperties":
        """Return this server's properties as if its log ended with the transaction at `end`."""
        ...

    def with_renumbered_file_names(self) -> "ServerProperties":
        """Return a view of this server whose binlog file names always increase, even after a change
        of source. CDC connectors are shown these names.
        """
        ...

    async def purge_binlogs(
        self, *, to: str = "", before: float | None = None
    ) -> Sequence[SqlWarningNote]:
        """Execute PURGE BINARY LOGS on all nodes: remove the binlog files before the file `to`, or
        those last written before the Unix time `before`.

        Return notes that name the replicas which still need the purged files. Raises MySQLError,
        such as error 1373 for an unknown file.
        """
        ...

    async def binlog_events(
        self, file: str, position: int, offset: int, limit: int
    ) -> Sequence[BinlogEventRow] | None:
        """Return the events of a file ("" for the oldest file) from a position on; None for an
        unknown file.
        """
        ...


class Connections(Protocol):
    """The open connections of this node."""

    def processes(self) -> Sequence[ProcessRow]:
        """Return all connections, oldest first."""
        ...

    def registered_replicas(self) -> Sequence[RegisteredReplica]:
        """Return the replicas that have sent COM_REGISTER_SLAVE."""
        ...

    def uptime_seconds(self) -> int:
        """Return the number of seconds since the server started."""
        ...

    @property
    def channel_name(self) -> str:
        """The channel's name; empty for the default channel."""
        ...

    def semi_sync_clients(self) -> int:
        """Return the number of replicas that use semi-sync."""
        ...

    def acknowledged(self) -> Mapping[str, tuple[str, int]]:
        """Return the file and position that each semi-sync replica acknowledged last, by the
        replica's UUID.
        """
        ...

    def kill(self, thread_id: int, *, by: "Session", query_only: bool) -> None:
        """End a connection, or only its dump if `query_only`. Raises error 1094 for an unknown id,
        and 1095 for another user's connection.
        """
        ...


@dataclass(slots=True, kw_only=True)
class Session:
    """The state of one connection."""

    thread_id: int
    user: str
    host: str
    rights: frozenset[str]
    properties: ServerProperties
    account_host: str = ANY_HOST
    tls_requirement: AccountTlsRequirement = REQUIRE_NONE
    restricted_to_channel_id: int = 0
    """The id of the only channel that the user may access and change; 0 if the user is not limited
    to one channel.
    """
    has_table_filter: bool = False
    """Whether the user may see only some tables."""
    database: str = ""
    in_transaction: bool = False
    """Whether the client has begun a transaction. This is tracked because some clients refuse to
    commit unless the server reports an open transaction.
    """
    offers_semi_sync: bool = False
    offers_tls: bool = False
    tls: tuple[str, str] = ("", "")
    """The TLS protocol version and cipher; both are empty on an unencrypted connection."""
    is_server: bool = False
    """Whether the client may be a MySQL or MariaDB server."""
    may_be_connector: bool = False
    """Whether the client may be a CDC connector, which is assumed of every client except an
    interactive prompt.
    """
    replica: str = ""
    """An identifier shared by all connections of one replica's channel; see
    `programs.replica_identifier`.
    """
    has_queried_node_list: bool = False
    """Whether the client has queried the list of cluster nodes, as a replica with
    SOURCE_CONNECTION_AUTO_FAILOVER does.
    """
    clock: Callable[[], float] = time.time
    statement_time: float = 0.0
    """The time at which the current statement began. As in MySQL, NOW() has this value throughout
    the statement.
    """
    revalidate_login: Callable[[], None] = lambda: None
    """A callback that reloads the logged-in user's privileges. It raises MySQL error 1045 if the
    login is no longer valid, for example because the account was dropped.
    """
    user_variables: UserVariables = field(default_factory=UserVariables)
    warning_notes: Sequence[SqlWarningNote] = ()
    error: SqlWarningNote | None = None
    changed_password: bool = False
    """Whether the user has just changed their own password, so that this login counts as made with
    the new password.
    """
    system_variables: SystemVariables = field(init=False)

    def __post_init__(self) -> None:
        self.system_variables = SystemVariables(
            self.properties,
            offers_semi_sync=self.offers_semi_sync,
            offers_tls=self.offers_tls,
            has_source_list=bool(self.source_nodes()),
        )

    @property
    def status(self) -> ServerStatus:
        """The status flags for OK and EOF packets."""
        on = self.system_variables.get("autocommit") == "ON"
        status = ServerStatus.AUTOCOMMIT if on else ServerStatus(0)
        return status | ServerStatus.IN_TRANS if self.in_transaction else status

    def source_nodes(self) -> Sequence[ReplicaFailoverNode]:
        """Return the cluster nodes to which a replica with SOURCE_CONNECTION_AUTO_FAILOVER may
        switch; an empty list if the client is not a database server.
        """
        return self.properties.source_nodes() if self.is_server else ()

    def reset(self) -> None:
        """Reset the session's transaction state and variables, for COM_RESET_CONNECTION."""
        self.in_transaction = False
        self.user_variables.clear()
        self.system_variables.clear()

    def use_database(self, database: str) -> None:
        """Select a database. An unknown database raises error 1044, as if access to it were
        denied.
        """
        if database and database.lower() not in DATABASES:
            raise access_denied_to_database(self.user, self.host, database)
        self.database = database

    def refuse_listing_for_connector(self, what: str) -> None:
        """Refuse to list tables, with error 1235, if the client may be a CDC connector.

        A connector would take the empty list for a complete snapshot, and go on to read the binary
        log.
        """
        if self.may_be_connector and REPLICATION in self.rights:
            raise relay_has_no_tables_error(what)

    def is_own_account(self, user: str | None, host: str) -> bool:
        """Return whether `user`@`host` is the account with which this session is logged in. A
        `user` of None stands for CURRENT_USER.
        """
        return user is None or (user, host) == (self.user, self.account_host)

    def require_any_right(self, *rights: str, privilege: str) -> None:
        """Raise error 1227, which names MySQL's `privilege`, unless the user has one of these
        rights.
        """
        if not has_any_right(self.rights, *rights):
            raise privilege_required(privilege)
