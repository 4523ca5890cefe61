"""Defines the objects from which the relay answers a client's SQL statements.

`Session` is the state of one client connection. `ServerProperties` (binlog files, GTID sets, server ids) and
`ClientConnections` (the open connections) are protocols, so that this package does not depend on their implementations.
"""

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from kingbus.base.security.requirement import REQUIRE_NONE, AccountTlsRequirement
from kingbus.mysql.protocol.constants import ServerStatus
from kingbus.mysql.protocol.errors import (
    database_access_denied_error,
    privilege_required_error,
    relay_has_no_tables_error,
)
from kingbus.mysql.protocol.result_charsets import UTF8, Charset
from kingbus.mysql.protocol.versions import ServerVersion, parse_server_version
from kingbus.relay.accounts.users import REPLICATION, has_any_right
from kingbus.relay.log.log_end import BinlogStopPosition
from kingbus.relay.sql.administration import ClusterAdministration, SqlWarningNote
from kingbus.relay.sql.replica_status import ReplicaStatusValues
from kingbus.relay.sql.source_list import ReplicaFailoverNode
from kingbus.relay.sql.system_variables import SystemVariables, SystemVariableValueProvider
from kingbus.relay.sql.user_variables import UserVariables
from kingbus.relay.state.accounts import ANY_HOST

SELECTABLE_DATABASES = ("information_schema", "mysql", "performance_schema", "sys")
"""The databases that a client of the relay may select with USE. SHOW DATABASES lists only information_schema, and none
of these databases holds user data.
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


class BinlogEventPages(Protocol):
    """The rows of one SHOW BINLOG EVENTS, which may be too many to hold."""

    @property
    def warning(self) -> str:
        """What is missing at the file's beginning, or "" if nothing is."""
        ...

    async def next_page(self) -> Sequence[BinlogEventRow]:
        """Return the next rows, or none at the end. Raises MySQLError if the rest cannot be read."""
        ...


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


class ServerProperties(SystemVariableValueProvider, Protocol):
    """The facts about the relay that a client's SQL statements can query, such as binlog files, GTID sets and server
    ids.

    The values are read locally without waiting. Only purges, the replication status and administrative statements
    involve other cluster nodes.

    `version` is the version in the MySQL handshake, `gtid_mode` is ON or OFF, `binlog_checksum` is CRC32 or NONE, and
    `hostname` and `port` are this node's address for replicas. GTID sets are text on one line. `semi_sync` says whether
    replicas may request semi-sync. `variable` returns the source's value of a variable such as binlog_format, or None
    if the value is unknown.
    """

    @property
    def semi_sync(self) -> bool: ...
    @property
    def channel_name(self) -> str:
        """The name of the replication channel whose binlog is served here; empty for the default channel."""
        ...

    def source_nodes(self) -> Sequence[ReplicaFailoverNode]:
        """Return the cluster nodes among which a replica with SOURCE_CONNECTION_AUTO_FAILOVER may switch. The list is
        empty if replicas of this channel should not move between nodes.
        """
        ...

    def preferred_node_for_replica(self, replica: str) -> str:
        """Return the name of the kingbus node to which this auto-failover replica should reconnect, or "" if the
        replica may stay on its current node.
        """
        ...

    @property
    def is_served_from_archive(self) -> bool:
        """Whether replicas get purged files from an archive."""
        ...

    def binlog_files(self) -> Sequence[tuple[str, int]]:
        """Return the name that clients see and the size in bytes of each binlog file, oldest first."""
        ...

    async def binlog_gtid_pos(self, file: str, position: int) -> str | None:
        """Return the MariaDB GTID position at a file offset; None if no event begins there."""
        ...

    def visible_position(self) -> tuple[str, int] | None:
        """Return the file and position of the visible
        end; None before the first file.
        """
        ...

    def bytes_until_purge(self, file: str) -> int | None:
        """Return how many more bytes can be written to the log before this file is purged; None if that is unknown."""
        ...

    async def receiver(self) -> ReplicaStatusValues | None:
        """Return the values for SHOW REPLICA STATUS, which describe how the cluster's leader replicates from the
        source. Returns None if no source is configured.

        While the cluster has no leader, the values come from this node's own state.
        """
        ...

    @property
    def channels(self) -> Mapping[str, ServerProperties]:
        """The replication channels that SHOW REPLICA STATUS lists for a client, by name, starting with the channel to
        which the client connected. A client of the default channel, whose name is empty, sees all channels.
        """
        ...

    @property
    def administration(self) -> ClusterAdministration:
        """The object that executes administrative SQL, such as CHANGE REPLICATION SOURCE or CREATE USER, for this
        replication channel.
        """
        ...

    def as_of_recovery_end(self, end: BinlogStopPosition) -> ServerProperties:
        """Return a view of the relay whose binlog stops after the transaction at `end`, for a server that is doing a
        point-in-time recovery.
        """
        ...

    def with_renumbered_file_names(self) -> ServerProperties:
        """Return a view of the relay in which the numbers in binlog file names always increase, even after a change of
        source. Change data capture (CDC) connectors are shown these names.
        """
        ...

    def with_names_rising_after_place(self) -> ServerProperties:
        """Return the view for other clients, which see those names too after a change of source without GTIDs."""
        ...

    async def binlog_events(
        self, file: str, position: int, offset: int, limit: int | None, *, unpacks: bool = False
    ) -> BinlogEventPages | None:
        """Begin to list the events of `file` ("" means the oldest file) at `position`; None if the file is unknown.

        With `unpacks`, the events inside compressed transactions are listed too.
        """
        ...


class ClientConnections(Protocol):
    """The open MySQL client connections of this kingbus node, as needed for SHOW PROCESSLIST, SHOW STATUS and KILL."""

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
        """The name of the replication channel that these connections use; empty for the default channel."""
        ...

    def semi_sync_clients(self) -> int:
        """Return the number of replicas that use semi-sync."""
        ...

    def acknowledged(self) -> Mapping[str, tuple[str, int]]:
        """Return the file and position that each semi-sync replica acknowledged last, by the replica's UUID."""
        ...

    def disconnect_movable_replicas(self) -> None:
        """Close the connections of the replicas that can move to another node by themselves."""
        ...

    def kill(self, thread_id: int, *, by: Session, query_only: bool) -> None:
        """Execute KILL: close the connection `thread_id`, or with `query_only` stop only its binlog stream. Raises
        MySQL error 1094 for an unknown id, and 1095 for another user's connection.
        """
        ...


@dataclass(slots=True, kw_only=True)
class Session:
    """The state of one MySQL client's connection to the relay: the logged-in user, the current database, and the
    session's variables.
    """

    thread_id: int
    user: str
    host: str
    rights: frozenset[str]
    properties: ServerProperties
    account_host: str = ANY_HOST
    tls_requirement: AccountTlsRequirement = REQUIRE_NONE
    restricted_to_channel_id: int = 0
    """The id of the only replication channel that the logged-in user may access and change; 0 if the user is not
    limited to one channel.
    """
    has_table_filter: bool = False
    """Whether the logged-in user's account is limited to the binlog events of certain tables."""
    database: str = ""
    in_transaction: bool = False
    """Whether the client has begun a transaction. This is tracked because some clients refuse to commit unless the
    server reports an open transaction.
    """
    offers_semi_sync: bool = False
    offers_tls: bool = False
    tls: tuple[str, str] = ("", "")
    """The TLS protocol version and cipher; both are empty on an unencrypted connection."""
    is_server: bool = False
    """Whether the client may be a replicating MySQL or MariaDB server, as opposed to a tool or a driver."""
    may_be_cdc_connector: bool = False
    """Whether the client may be a change data capture (CDC) connector such as Debezium. This is assumed of every client
    except an interactive SQL prompt.
    """
    replica: str = ""
    """An identifier of the connected replica that is the same for all connections which the replica opens for one
    replication channel; see `programs.replica_channel_fingerprint`.
    """
    has_queried_node_list: bool = False
    """Whether the client has queried the list of cluster nodes, as a replica with
    SOURCE_CONNECTION_AUTO_FAILOVER does.
    """
    clock: Callable[[], float] = time.time
    statement_time: float = 0.0
    """The time at which the current statement began. As in MySQL, NOW() has this value throughout the statement."""
    revalidate_login: Callable[[], None] = lambda: None
    """A callback that reloads the logged-in user's privileges. It raises MySQL error 1045 if the login is no longer
    valid, for example because the account was dropped.
    """
    user_variables: UserVariables = field(default_factory=UserVariables)
    warning_notes: Sequence[SqlWarningNote] = ()
    error: SqlWarningNote | None = None
    has_changed_own_password: bool = False
    """Whether the user has just changed their own password in this session. The session then counts as logged in with
    the new password.
    """
    login_charset: Charset = UTF8
    version: ServerVersion = field(init=False)
    """The version that the client was told at its login. Results have that version's columns."""
    system_variables: SystemVariables = field(init=False)

    def __post_init__(self) -> None:
        self.version = parse_server_version(self.properties.version)
        self.system_variables = SystemVariables(
            self.properties,
            offers_semi_sync=self.offers_semi_sync,
            offers_tls=self.offers_tls,
            has_source_list=bool(self.source_nodes()),
        )
        self._use_login_charset()

    def _use_login_charset(self) -> None:
        if self.login_charset is not UTF8:
            self.system_variables.use_charsets(self.login_charset, self.login_charset)
            self.system_variables.set("character_set_connection", self.login_charset.name, scope="session")

    @property
    def status(self) -> ServerStatus:
        """The status flags for OK and EOF packets."""
        on = self.system_variables.get("autocommit") == "ON"
        status = ServerStatus.AUTOCOMMIT if on else ServerStatus(0)
        return status | ServerStatus.IN_TRANS if self.in_transaction else status

    def source_nodes(self) -> Sequence[ReplicaFailoverNode]:
        """Return the cluster nodes to which a replica with SOURCE_CONNECTION_AUTO_FAILOVER may switch; an empty list if
        the client is not a database server.
        """
        return self.properties.source_nodes() if self.is_server else ()

    def reset(self) -> None:
        """Reset the session's transaction state and variables, for COM_RESET_CONNECTION."""
        self.in_transaction = False
        self.user_variables.clear()
        self.system_variables.clear()
        self._use_login_charset()

    def use_database(self, database: str) -> None:
        """Select a database. An unknown database raises error 1044, as if access to it were denied."""
        if database and database.lower() not in SELECTABLE_DATABASES:
            raise database_access_denied_error(self.user, self.host, database)
        self.database = database

    def refuse_schema_listing_for_cdc(self, what: str) -> None:
        """Raise MySQL error 1235 instead of listing databases or tables, if the client may be a change data capture
        (CDC) connector.

        A relay has no tables. A connector would take the empty list for a complete initial snapshot, and go on to read
        the binary log.
        """
        if self.may_be_cdc_connector and REPLICATION in self.rights:
            raise relay_has_no_tables_error(what)

    def is_own_account(self, user: str | None, host: str) -> bool:
        """Return whether `user`@`host` is the account with which this session is logged in. A `user` of None stands for
        CURRENT_USER.
        """
        return user is None or (user, host) == (self.user, self.account_host)

    def require_any_right(self, *rights: str, privilege: str) -> None:
        """Require the logged-in user to have at least one of the kingbus permissions in `rights`.
        Otherwise raise MySQL error 1227 (access denied), whose text names `privilege` as missing.
        """
        if not has_any_right(self.rights, *rights):
            raise privilege_required_error(privilege)
