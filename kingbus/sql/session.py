"""What statements are answered from: this server's properties, its connections, and the session.

The first two are protocols, so that this package need not know who has them. `Session` is the
state of one connection.
"""

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from kingbus.accounts.users import REPLICATION, allows
from kingbus.mysql.constants import ServerStatus
from kingbus.mysql.errors import access_denied_to_database, holds_no_tables, privilege_required
from kingbus.relay.log_end import LogEnd
from kingbus.security.requirement import NONE, Requirement
from kingbus.sql.administration import Administration, Note
from kingbus.sql.replica_status import ReceiverRow
from kingbus.sql.source_list import SourceNode
from kingbus.sql.system_variables import SystemVariables, VariableProperties
from kingbus.sql.user_variables import UserVariables
from kingbus.state.accounts import ANY_HOST

DATABASES = ("information_schema", "mysql", "performance_schema", "sys")
"""Databases that a client may use. Only the first is listed, and none has tables with data."""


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
    """This server's properties. They are local and need no waiting, except for purges, the
    receiver and administration, which concern the whole cluster.

    `version` is the version in the greeting, `gtid_mode` is ON or OFF, `binlog_checksum` is CRC32
    or NONE, and `hostname` and `port` are this node's address for replicas. GTID sets are text on
    one line. With `semi_sync` replicas may ask for it. `variable` gives the source's value of a
    variable (binlog_format, binlog_row_image, ...), None if unknown.
    """

    @property
    def semi_sync(self) -> bool: ...
    @property
    def channel_name(self) -> str:
        """Empty for the default channel."""
        ...

    def source_nodes(self) -> Sequence[SourceNode]:
        """The nodes that serve this channel's replicas; none if replicas are not to move."""
        ...

    def node_for(self, replica: str) -> str:
        """The name of the node that a replica should move to; empty if it may stay."""
        ...

    def binlog_files(self) -> Sequence[tuple[str, int]]:
        """File names as clients see them, with sizes in bytes, oldest first."""
        ...

    async def binlog_gtid_pos(self, file: str, position: int) -> str | None:
        """The GTIDs before a position, for MariaDB; None if no event begins there."""
        ...

    def visible_position(self) -> tuple[str, int] | None:
        """File and position of the visible end; None before the first file."""
        ...

    def bytes_until_purge(self, file: str) -> int | None:
        """Bytes that can still be written before this file is purged; None if unknown."""
        ...

    async def receiver(self) -> ReceiverRow | None:
        """The leader's receiver; None without a source.

        Without a leader it is what this node knows.
        """
        ...

    @property
    def channels(self) -> Mapping[str, "ServerProperties"]:
        """The channels that can be seen here, by name: this one, and if it is the default channel,
        whose name is empty, all others after it.
        """
        ...

    @property
    def administration(self) -> Administration:
        """Executes administrative statements."""
        ...

    def as_of(self, end: LogEnd) -> "ServerProperties":
        """This server's properties as if its newest transaction were the one at `end`."""
        ...

    def with_rising_names(self) -> "ServerProperties":
        """This server's properties with the file names that connectors are shown."""
        ...

    async def purge_binlogs(self, *, to: str = "", before: float | None = None) -> Sequence[Note]:
        """Purge, on all nodes, the files before this one or those last written before a Unix time.

        Notes name the replicas that it cuts off.

        Raises error 1373 for an unknown file, and others.
        """
        ...

    async def binlog_events(
        self, file: str, position: int, offset: int, limit: int
    ) -> Sequence[BinlogEventRow] | None:
        """Events of a file ("" for the oldest) from a position on; None for an unknown file."""
        ...


class Connections(Protocol):
    """The open connections of this node."""

    def processes(self) -> Sequence[ProcessRow]:
        """All connections, oldest first."""
        ...

    def registered_replicas(self) -> Sequence[RegisteredReplica]:
        """Replicas that sent COM_REGISTER_SLAVE."""
        ...

    def uptime_seconds(self) -> int:
        """Seconds since the server started."""
        ...

    @property
    def channel_name(self) -> str:
        """The channel's name; empty for the default channel."""
        ...

    def semi_sync_clients(self) -> int:
        """The number of replicas with semi-sync."""
        ...

    def acknowledged(self) -> Mapping[str, tuple[str, int]]:
        """The file and position that each of them acknowledged last, by uuid."""
        ...

    def kill(self, thread_id: int, *, by: "Session", query_only: bool) -> None:
        """End a connection, or its dump. Raises 1094, and 1095 for another user's connection."""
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
    requirement: Requirement = NONE
    bound_to: int = 0
    """The only channel that the user may reach and change; 0 if there are others."""
    is_filtered: bool = False
    """Whether the user may see only some tables."""
    database: str = ""
    in_transaction: bool = False
    """Some clients refuse to commit if the server does not say that a transaction is open."""
    offers_semi_sync: bool = False
    offers_tls: bool = False
    tls: tuple[str, str] = ("", "")
    """Protocol and cipher; empty on a plain connection."""
    is_server: bool = False
    """Whether the client may be a MySQL or MariaDB server."""
    may_be_connector: bool = False
    """Whether the client is anything but a prompt."""
    replica: str = ""
    """What all connections of one replica's channel have in common; see `programs.replica_of`."""
    keeps_list: bool = False
    """Whether it has requested the cluster's nodes, as for a managed source list."""
    clock: Callable[[], float] = time.time
    statement_time: float = 0.0
    """When the present statement began: NOW() is the same in all of it, as in MySQL."""
    check_login: Callable[[], None] = lambda: None
    """Updates the user's rights. Raises 1045 if the login is no longer valid."""
    user_variables: UserVariables = field(default_factory=UserVariables)
    notes: Sequence[Note] = ()
    error: Note | None = None
    changed_password: bool = False
    """The user changed their own password, so this login counts as one with the new password."""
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

    def source_nodes(self) -> Sequence[SourceNode]:
        """The cluster's nodes, for a replica that keeps a list of them."""
        return self.properties.source_nodes() if self.is_server else ()

    def reset(self) -> None:
        """COM_RESET_CONNECTION."""
        self.in_transaction = False
        self.user_variables.clear()
        self.system_variables.clear()

    def use(self, database: str) -> None:
        """Select a database. Raises error 1044 if it does not exist, as if it were not allowed."""
        if database and database.lower() not in DATABASES:
            raise access_denied_to_database(self.user, self.host, database)
        self.database = database

    def check_listing(self, what: str) -> None:
        """Raises error 1235 if the client could take an empty list of tables for its snapshot,
        and go on to read the log.
        """
        if self.may_be_connector and REPLICATION in self.rights:
            raise holds_no_tables(what)

    def is_own(self, user: str | None, host: str) -> bool:
        """Whether this is the user's own account; None is CURRENT_USER."""
        return user is None or (user, host) == (self.user, self.account_host)

    def require(self, *rights: str, privilege: str) -> None:
        """Raises error 1227, naming MySQL's privilege, without one of these rights."""
        if not allows(self.rights, *rights):
            raise privilege_required(privilege)
