"""The SQL with which the relay queries and configures a source before the binlog dump, on a blocking connection.

The session variables are those that a MySQL 9.7 replica sets, or for MariaDB a MariaDB replica.

A commit that waits for semi-sync blocks some statements (MySQL 5.7 to 9.7, MariaDB 10.11):

| what waits | what it blocks |
|---|---|
| CREATE USER, GRANT and the like | reading a table; from MySQL 8 on also logins, SHOW VARIABLES, |
| | SHOW STATUS, KILL, COM_REGISTER_SLAVE, and with an active role any statement |
| a rotation; on MariaDB a second commit | SHOW MASTER STATUS, SHOW BINLOG EVENTS |

`SELECT @@GLOBAL.x`, SET and the dump commands are never blocked otherwise.
"""

import re
import time
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from typing import Any, Final
from uuid import UUID

import pymysql
import pymysql.cursors
from pymysql.connections import Connection

from kingbus.base.inputs.addresses import Address
from kingbus.base.problems import Problem
from kingbus.base.texts import quote_sql_string
from kingbus.mysql.binlog.errors import FILE_NOT_FOUND_CODE
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MARIADB, MariadbGtidPosition, make_domain_server_key
from kingbus.mysql.binlog.mariadb_order import format_out_of_order_domains, parse_gtid_binlog_state
from kingbus.mysql.protocol.providers import identify_provider
from kingbus.mysql.protocol.versions import parse_server_version, server_flavor_of
from kingbus.mysql.servers import server_info
from kingbus.mysql.servers.copies import parse_copies
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.disk_counters import read_disk_counters
from kingbus.mysql.servers.errors import ServerError, ServerRefusedError, SourceBusyError, SourceRefusedError
from kingbus.mysql.servers.group import ReplicationGroup, parse_replication_group
from kingbus.mysql.servers.hung_polls import is_running_for_long, waiting_for_hung_poll
from kingbus.mysql.servers.identity import derive_galera_node_identity, derive_server_identity
from kingbus.mysql.servers.privileges import Grants
from kingbus.mysql.servers.reader import LOG_REPLICA_UPDATES_NAMES, VARIABLE_VALUE_CHARS_MAX, ServerQueries
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.servers.reserved_connection import build_thread_pool_lockout_warning, max_connections_lockout_problem
from kingbus.mysql.servers.semi_sync import SEMI_SYNC_VARIABLE_PREFIX, parse_semi_sync_state
from kingbus.mysql.servers.server_info import (
    BINLOG_FILTER_NAMES,
    VARIABLES_READ_FROM_SOURCE,
    ReplicationState,
    SourceInfo,
    SourcePollResult,
    SourceSettings,
    StandbyConnectionAccount,
    parse_gtid_owned,
)
from kingbus.mysql.servers.wire.driver_errors import translate_pymysql_error

STANDBY_WAIT_TIMEOUT_SECONDS: Final = 900
"""The `wait_timeout` for the idle connection that each node keeps open to the source in case new logins fail. If the
node vanishes, the source closes the connection after this long.
"""
_SHORT_TIMEOUT_OPTIMIZER_HINT: Final = "/*+ MAX_EXECUTION_TIME(100) */ "
_QUERY_TIMEOUT_ERROR_CODES: Final = frozenset((3024, 3547))
"""The error numbers of a statement that has timed out. The number is 3547 if the statement waited for the lock on the
grant tables.
"""

_SNAPSHOT_STATEMENT: Final = "START TRANSACTION READ ONLY, WITH CONSISTENT SNAPSHOT"
_DUMP_LOCK_WAIT_SECONDS: Final = 2
_IGNORABLE_KILL_OR_LOCK_ERRORS: Final = frozenset({1064, 1094, 1095, 1235, 1305})
_MARIADB_SLAVE_CAPABILITY_GTID: Final = 4
"""The value of `@mariadb_slave_capability` with which MariaDB sends its own event types unchanged, as they are in its
binlog files.
"""
_MARIADB_VERSION_PREFIX: Final = "5.5.5-"
"""The prefix of the version in greetings of MariaDB 10, for replicas that expect one digit."""

_TABLE_UNREADABLE_ERROR_CODES: Final = frozenset((1044, 1049, 1054, 1109, 1142, 1143, 1146, 1235))
"""The error numbers that mean that a table does not exist, or that the user may not read it."""

EMPTY_BINLOGS_SCANNED_MAX: Final = 20
_MYSQL_BINLOG_HEADER_EVENT_COUNT: Final = 4
_MARIADB_BINLOG_HEADER_EVENT_COUNT: Final = 8
_NON_TRANSACTION_EVENT_TYPES: Final = frozenset(
    ("Format_desc", "Previous_gtids", "Rotate", "Stop", "Start_encryption", "Gtid_list", "Binlog_checkpoint")
)
_ER_PARSE_ERROR: Final = 1064
_ER_UNKNOWN_SYSTEM_VARIABLE: Final = 1193
_NO_SUCH_BINLOG_ERROR_CODE: Final = 1220
_UNREADABLE_BINLOG_CODES: Final = frozenset((FILE_NOT_FOUND_CODE, _NO_SUCH_BINLOG_ERROR_CODE))
_QUOTED_BINLOG_PATH: Final = re.compile(r"([^/\\']+)\.(\d{6,})'")
_FILES_AHEAD_MAX: Final = 1 << 20
_ER_SPECIFIC_ACCESS_DENIED: Final = 1227
_MULTIPLE_CHANNELS_ERROR_CODE: Final = 3079

_READ_ONLY_OFF_VALUES: Final = frozenset(("0", "OFF"))
"""The values of `read_only` with which a server takes writes. Besides ON, MariaDB 12 has NO_LOCK and
NO_LOCK_NO_ADMIN.
"""

_SEMI_SYNC_ENABLED_VARIABLES: Final = ("rpl_semi_sync_source_enabled", "rpl_semi_sync_master_enabled")
_SETTING_VARIABLES: Final = (
    *VARIABLES_READ_FROM_SOURCE,
    *BINLOG_FILTER_NAMES,
    "log_bin_compress",
    "gtid_mode",
    "require_secure_transport",
    "innodb_native_foreign_keys",
    *LOG_REPLICA_UPDATES_NAMES,
    *server_info.BINLOG_RETENTION_VARIABLES,
    *_SEMI_SYNC_ENABLED_VARIABLES,
)
_GROUP_NAME_VARIABLE: Final = "group_replication_group_name"
_ENGINE_VARIABLE: Final = "binlog_storage_engine"
_PLACE_VARIABLES: Final = ("datadir", "hostname", "port")

_COMMON_FACTS: Final = (
    *("UNIX_TIMESTAMP()", "VERSION()", "CURRENT_USER()", "@source_binlog_checksum"),
    *(f"@@GLOBAL.{name}" for name in ("SERVER_ID", "LOG_BIN", "MAX_BINLOG_SIZE", "READ_ONLY")),
)
_MYSQL_FACTS: Final = tuple(
    f"@@GLOBAL.{name}" for name in ("GTID_MODE", "SERVER_UUID", "SUPER_READ_ONLY", "GTID_OWNED", "GTID_PURGED")
)
"""`gtid_executed` is not among these, because it must be read after the other two sets."""
_MYSQL_GTID_SETS: Final = ("@@GLOBAL.GTID_OWNED", "@@GLOBAL.GTID_PURGED", "@@GLOBAL.GTID_EXECUTED")
_MARIADB_GTID_SETS: Final = ("BINLOG_GTID_POS('', 4)", "@@GLOBAL.GTID_BINLOG_STATE")
_CLOCK: Final = "UNIX_TIMESTAMP()"
_FRESH_POLL_SECONDS: Final = 0.5
_WAIVED_VARIABLE: Final = "kingbus_waived_gtids"
_COPIES_VARIABLE: Final = "kingbus_copies"
_BY_POSITION_VARIABLE: Final = "kingbus_gtids_by_position"
_MARIADB_FACTS: Final = ("@@GLOBAL.GTID_SLAVE_POS",)


class SourceQueries(ServerQueries):
    """The queries with which the relay examines a source before and during replication, as blocking calls on a
    connection that is logged in.
    """

    def __init__(self, connection: Connection[Any], address: str) -> None:
        self._connection = connection
        self._address = address
        self._version = ""
        self._is_spare = False
        self.sent = 0
        """How many statements this object has sent."""
        self._polls = 0
        self._last_poll: tuple[float, dict[str, object]] = 0.0, {}
        """Until when the answers of the last light poll also serve for the settings, and those answers."""
        self._has_semi_sync_plugin = True
        self._group: ReplicationGroup | None = None
        self._is_group_unused = False
        """Whether the last look found no sign of Group Replication."""
        self._hopeless: dict[str, ServerError] = {}
        """The SHOW statements that the server lacks, or that need a global privilege, which no open session gains."""
        self._semi_sync_variables: dict[str, str] = {}
        """As SHOW VARIABLES last listed them for a poll. Empty without the source's plugin, which may come any time."""
        self._shown: dict[str, str] = {}
        """The server's global variables as SHOW VARIABLES last returned them, by name. A spare connection, which must
        avoid SHOW VARIABLES, selects only these names.
        """
        self._hours: str | None = None
        self.is_managed = False
        """Whether the settings that were last read show a provider."""
        self._selected: dict[str, object] = {}
        """While `info` or a poll runs, the answers that one SELECT has given, by their own statements."""

    @property
    def version(self) -> str:
        """The server's version from SELECT VERSION(). The version in the handshake is not used, because a proxy may put
        its own version there.
        """
        self._version = self._version or self._query_single_value("SELECT VERSION()")
        return self._version.removeprefix(_MARIADB_VERSION_PREFIX)

    @property
    def _flavor(self) -> str:
        return server_flavor_of(self.version)

    def info(self, *, replica_uuid: str, heartbeat_seconds: float) -> SourceInfo:
        """Query the source's identity, settings and GTID sets, and set the session variables for a binlog dump, as a
        real replica does before it registers.

        Raises SourceUnreachableError and SourceRefusedError.
        """
        period = int(heartbeat_seconds * 1_000_000_000)
        # Set each user variable under its `master` and its `source` name, because older servers know only the first.
        # Setting an unknown user variable is harmless.
        self.rows(f"SET @master_heartbeat_period = {period}, @source_heartbeat_period = {period}")
        self.rows(
            "SET @master_binlog_checksum = @@global.binlog_checksum, @source_binlog_checksum = @@global.binlog_checksum"
        )
        asked_at = time.time()
        self._selected = self._select_facts()
        try:
            return self._read_info(replica_uuid, asked_at)
        finally:
            self._selected = {}

    def _select_facts(self) -> dict[str, object]:
        """Ask for most facts at once. A server or proxy that refuses is asked for each alone."""
        is_mariadb = server_flavor_of(self._connection.get_server_info()) == MARIADB
        return self._select_at_once((*_COMMON_FACTS, *(_MARIADB_FACTS if is_mariadb else _MYSQL_FACTS)))

    def _select_at_once(self, facts: Sequence[str]) -> dict[str, object]:
        rows = self.run_first_accepted_statement(f"SELECT {', '.join(facts)}")
        if not rows or len(rows[0]) != len(facts):
            return {}
        answers = zip(facts, rows[0].values(), strict=True)
        return {f"SELECT {fact}": value for fact, value in answers if value is not None}

    def _read_info(self, replica_uuid: str, asked_at: float) -> SourceInfo:
        clock = int(self._query_single_value("SELECT UNIX_TIMESTAMP()"))
        answered_at = time.time()
        server_id = int(self._query_single_value("SELECT @@GLOBAL.SERVER_ID"))
        checksum = self._query_single_value("SELECT @source_binlog_checksum")
        is_mariadb = self._flavor == MARIADB
        if is_mariadb:
            self.rows(f"SET @mariadb_slave_capability = {_MARIADB_SLAVE_CAPABILITY_GTID}")
            # Report GTID mode as ON, because MariaDB has no such setting and always writes GTIDs.
            gtid_mode, server_uuid = "ON", derive_server_identity("", server_id)
        else:
            gtid_mode = self._query_single_value("SELECT @@GLOBAL.GTID_MODE", unknown="OFF")
            server_uuid = self._query_single_value("SELECT @@GLOBAL.SERVER_UUID", unknown="")
            if server_uuid:
                # Raise ValueError for a malformed uuid here, before it is compared with the uuids in GTIDs.
                UUID(server_uuid)
            self.announce_replica_uuid(replica_uuid)
        has_binlog = self._query_single_value("SELECT @@GLOBAL.LOG_BIN") in {"1", "ON"}
        binlog_size = self._query_single_value("SELECT @@GLOBAL.MAX_BINLOG_SIZE", unknown="0")
        read_only = self._query_single_value("SELECT @@GLOBAL.READ_ONLY", unknown="0")
        if not has_binlog and read_only in _READ_ONLY_OFF_VALUES:
            # An Aurora reader has no binary log, and shows its role only in this variable.
            read_only = self._query_single_value("SELECT @@GLOBAL.INNODB_READ_ONLY", unknown="0")
        executed, purged, owned = GtidSet(), GtidSet(), GtidSet()
        if gtid_mode.upper() == "ON" and not is_mariadb:
            executed, purged, owned = self.gtid_sets()
        of_relay = _WAIVED_VARIABLE, _BY_POSITION_VARIABLE, _COPIES_VARIABLE
        shown = self._read_global_variables(
            (*_SETTING_VARIABLES, *_PLACE_VARIABLES, _GROUP_NAME_VARIABLE, _ENGINE_VARIABLE, *of_relay)
        )
        # SHOW VARIABLES cuts long values.
        waived, by_position, copies = (
            self._query_single_value(f"SELECT @@GLOBAL.{name}") if shown.get(name) else "" for name in of_relay
        )
        info = SourceInfo(
            address=self._address,
            version=self.version,
            server_id=server_id,
            server_uuid=server_uuid,
            gtid_mode=gtid_mode,
            has_binlog=has_binlog,
            binlog_engine=shown.get(_ENGINE_VARIABLE, ""),
            gtid_executed=executed,
            gtid_purged=purged,
            gtid_owned=owned,
            waived_gtids=GtidSet.parse(waived) if _WAIVED_VARIABLE in shown else None,
            gtids_by_position=GtidSet.parse(by_position),
            copies=parse_copies(copies),
            account=self._read_account(),
            host_port_and_datadir=_format_place(shown),
            group_name="" if is_mariadb else self._read_group_replication_name().lower(),
            checksum=checksum.upper(),
            clock=clock,
            clock_read_between=(asked_at, answered_at),
            max_binlog_size=int(binlog_size) if binlog_size.isdigit() else 0,
            read_only=read_only not in _READ_ONLY_OFF_VALUES,
        )
        info = self._add_settings(info, shown)
        return self._add_mariadb_details(info) if is_mariadb else info

    def prepare_as_spare(self) -> StandbyConnectionAccount:
        """Prepare this connection to stay open as a spare, which the relay uses when the source accepts no new logins.
        `info` must have been called once before.

        After this call, `info` avoids statements such as SHOW VARIABLES, which hang while a CREATE USER or GRANT waits
        for a semi-sync acknowledgement.
        """
        self._is_spare = True
        self.rows(f"SET SESSION wait_timeout = {STANDBY_WAIT_TIMEOUT_SECONDS}")
        user, _, host = self._query_single_value("SELECT CURRENT_USER()").rpartition("@")
        limit = self._query_single_value("SELECT @@SESSION.MAX_USER_CONNECTIONS", unknown="0")
        return StandbyConnectionAccount(
            name=f"{quote_sql_string(user)}@{quote_sql_string(host)}",
            max_user_connections=max(0, int(limit)),
            needs_role_to_replicate=not self._try_deactivate_roles(),
        )

    def _try_deactivate_roles(self) -> bool:
        """Run SET ROLE NONE, because an active role lets a pending GRANT block this session's statements. If the
        account needs its roles in order to replicate, activate them again and return False.
        """
        version, roles = parse_server_version(self.version), "NONE"
        if version.is_mysql_at_least(8):
            with _ignore_kill_lock_and_role_errors():
                roles = self._query_single_value("SELECT CURRENT_ROLE()")
        if roles == "NONE":
            return True
        self.rows("SET ROLE NONE")
        # Test whether the account can still replicate without its roles, with a statement that needs the same privilege
        # as a binlog dump.
        listing = "SHOW REPLICAS" if version.is_mysql_at_least(8, 0, 22) else "SHOW SLAVE HOSTS"
        try:
            self.rows("SHOW BINLOG EVENTS LIMIT 1" if version.keeps_dead_replica_entries else listing)
        except ServerError as error:
            if error.code in _UNREADABLE_BINLOG_CODES:
                return True
            if error.code != _ER_SPECIFIC_ACCESS_DENIED:
                raise
            self.rows(f"SET ROLE {roles}")
            return False
        return True

    def exceeds_max_connections(self) -> bool:
        """Return whether the server has more connections than `max_connections`, counting this connection. It may
        then be the extra connection that is reserved for administrators.

        Return False if the server does not report these values, or reports a limit of 0 as another kingbus relay does.
        """
        try:
            count = self.show_global_values("STATUS LIKE 'Threads_connected'").get("threads_connected", "")
            limit = self._query_single_value("SELECT @@GLOBAL.MAX_CONNECTIONS")
        except SourceRefusedError:
            return False
        return count.isdecimal() and 0 < int(limit) < int(count)

    def extra_port(self) -> int:
        """Return MariaDB's `extra_port`, through which the relay can bypass a full thread pool.

        Return 0 if the server has no thread pool, or if the relay connects to a port other than the server's own, which
        suggests a proxy or port forwarding.
        """
        port = self._read_thread_pool_ports()
        return port[1] if port and port[0] == Address.parse(self._address).port else 0

    def _read_thread_pool_ports(self) -> tuple[int, int] | None:
        """Read `port` and `extra_port` if the server is a MariaDB with a thread pool."""
        if not ReplicationSqlDialect.from_version_string(self.version).is_mariadb:
            return None
        # Tolerate a refusal of this query, because the source may be another relay or a proxy.
        query = "SELECT @@thread_handling AS kind, @@port AS port, @@extra_port AS extra"
        for row in self.run_first_accepted_statement(query) or ():
            if row["kind"] == "pool-of-threads":
                return int(row["port"]), int(row["extra"])
        return None

    def find_login_lockout_problem(self) -> Problem | None:
        """Return a problem if the relay's account could not log in once the source has reached `max_connections` or has
        filled its thread pool. Return None if it could, or if that is unknown.
        """
        rows = self.run_first_accepted_statement("SHOW GRANTS")
        if not rows:
            return None
        lines = (line for row in rows for line in row.values())
        grants = Grants.from_shown_lines(lines, account=self._query_single_value("SELECT CURRENT_USER()"))
        found = max_connections_lockout_problem(
            self._address, grants, ReplicationSqlDialect.from_version_string(self.version)
        )
        if found is None and self._read_thread_pool_ports() and not self.extra_port():
            return build_thread_pool_lockout_warning(self._address)
        return found

    def kill_previous_dump(self, server_id: int) -> None:
        """On MariaDB, kill the binlog dump thread of the relay's previous connection, which is found by the GET_LOCK
        lock that it holds. Then take that lock for this session. Call this before starting semi-sync replication.

        MariaDB would end the old thread by itself. But if the old connection's host has vanished, the server waits for
        that socket with its session list locked, and accepts no login until TCP times out.
        """
        lock = f"'kingbus_dump_{server_id}'"
        with _ignore_kill_lock_and_role_errors():
            if former := self.rows(f"SELECT IS_USED_LOCK({lock})")[0][0]:
                self.rows(f"KILL CONNECTION {int(former)}")
        with _ignore_kill_lock_and_role_errors():
            self.rows(f"DO GET_LOCK({lock}, {_DUMP_LOCK_WAIT_SECONDS})")

    def server_uuid(self) -> str:
        """Return the server's `server_uuid` in lower case, or on MariaDB a substitute derived from the server id. This
        needs no privilege, and does not change the session.
        """
        if self._flavor != MARIADB:
            return self._query_single_value("SELECT @@GLOBAL.SERVER_UUID", unknown="").lower()
        server_id = int(self._query_single_value("SELECT @@GLOBAL.SERVER_ID"))
        galera = self._query_single_value("SELECT @@GLOBAL.WSREP_ON", unknown="0") in {"1", "ON"}
        return (
            derive_galera_node_identity(server_id, self._read_host_port_and_datadir())
            if galera
            else derive_server_identity("", server_id)
        )

    def is_server(self, info: SourceInfo) -> bool:
        """Return, with one query, whether this is the server that `info` describes."""
        names = ("SERVER_ID", *_PLACE_VARIABLES, *(() if info.flavor == MARIADB else ("SERVER_UUID",)))
        rows = self.rows(f"SELECT VERSION(), {', '.join(f'@@GLOBAL.{name}' for name in names)}")
        if not rows:
            return False
        self._version, *found = map(str, rows[0])
        known = f"{info.server_id} {info.host_port_and_datadir}"
        return " ".join(found) == (known if info.flavor == MARIADB else f"{known} {info.server_uuid}")

    def _read_account(self) -> str:
        try:
            return self._query_single_value("SELECT CURRENT_USER()")
        except ServerRefusedError, SourceBusyError:
            return ""

    def _read_host_port_and_datadir(self) -> str:
        return _format_place(self._read_global_variables(_PLACE_VARIABLES))

    def _describe_galera_sync_problem(self) -> str:
        status = self.show_global_values("STATUS LIKE 'wsrep%'")
        if status.get("wsrep_cluster_status") != "Primary":
            return "the server is not in the primary component of its Galera cluster"
        if status.get("wsrep_ready") != "ON":
            return (
                f"the server is {status.get('wsrep_local_state_comment')} in its Galera cluster, "
                "and is not ready for queries"
            )
        return ""

    def _read_global_variables(self, names: Sequence[str]) -> dict[str, str]:
        """Return the values of the global variables `names`, formatted as SHOW VARIABLES would show them. Variables
        that the server lacks are left out.
        """
        if not self._is_spare:
            found = self.variables(names)
            self._shown |= found
            return found
        # On a connection that must avoid SHOW VARIABLES, select only variables that an earlier SHOW VARIABLES listed,
        # because SELECT fails for an unknown name. The semi-sync variables are read separately, because their plugin
        # may be installed or removed at any time.
        known = [name for name in names if name in self._shown and name not in _SEMI_SYNC_ENABLED_VARIABLES]
        row = self.rows("SELECT " + ", ".join(f"@@GLOBAL.{name}" for name in known))[0]
        found = {
            name: _to_show_variables_format(value, like=self._shown[name])
            for name, value in zip(known, row, strict=True)
        }
        for name in _SEMI_SYNC_ENABLED_VARIABLES:
            if name in names and (value := self._query_single_value(f"SELECT @@GLOBAL.{name}", unknown="")):
                found[name] = _to_show_variables_format(value, like="ON")
        return dict(sorted(found.items()))

    def is_read_only(self) -> bool:
        return self._query_single_value("SELECT @@GLOBAL.READ_ONLY", unknown="0") not in _READ_ONLY_OFF_VALUES

    def poll_commit_state(self) -> SourcePollResult:
        """Poll whether the server accepts writes, and whether its commits wait for replicas."""
        self._polls += 1
        try:
            variables = self._select_for_poll(may_lack_plugin=False)
            return self._read_commit_state(variables, with_disk=not self._polls % 2, with_status=True)
        finally:
            self._selected = {}

    def poll_lightly(self, *, with_disk: bool) -> SourcePollResult:
        """Poll the same, but leave it to `query_source_settings` to find a new plugin, and skip unused semi-sync.

        This takes one query, and one more for the disk, unless the server has semi-sync on.
        """
        more = (_CLOCK, *(_MARIADB_FACTS if self._flavor == MARIADB else ()))
        try:
            variables = self._select_for_poll(*more, may_lack_plugin=not self._has_semi_sync_plugin)
            self._last_poll = time.monotonic() + _FRESH_POLL_SECONDS, self._selected
            state = parse_semi_sync_state(variables, {})
            return self._read_commit_state(variables, with_disk=with_disk, with_status=bool(state and state.is_enabled))
        finally:
            self._selected = {}

    def _select_for_poll(self, *more: str, may_lack_plugin: bool) -> dict[str, str]:
        """Ask for all variables of a poll and for `more` at once, and return those of semi-sync.

        SHOW VARIABLES is costly, so it is used only to learn their names, and where the SELECT is refused.
        """
        if (shown := self._semi_sync_variables) or may_lack_plugin:
            logging = "@@GLOBAL.GTID_BINLOG_POS" if self._flavor == MARIADB else "@@GLOBAL.GTID_OWNED"
            own = "@@GLOBAL.READ_ONLY", logging, *more
            columns = *own, *(f"@@GLOBAL.{name}" for name in shown)
            rows = self.run_first_accepted_statement(f"SELECT {', '.join(columns)}")
            if rows and len(values := list(rows[0].values())) == len(columns):
                self._selected = {f"SELECT {name}": value for name, value in zip(own, values, strict=False)}
                selected = zip(shown, values[len(own) :], strict=True)
                return {name: _to_show_variables_format(value, like=shown[name]) for name, value in selected}
        shown = self.show_global_values(f"VARIABLES LIKE '{SEMI_SYNC_VARIABLE_PREFIX}%'")
        state = parse_semi_sync_state(shown, {})
        names = map(state.variable_name_for, state.settings) if state else ()
        self._semi_sync_variables = {name: shown[name] for name in names if name in shown}
        return shown

    def _read_commit_state(self, variables: dict[str, str], *, with_disk: bool, with_status: bool) -> SourcePollResult:
        read_only = self.is_read_only()
        if self._flavor != MARIADB:
            logging = parse_gtid_owned(self._query_single_value("SELECT @@GLOBAL.GTID_OWNED", unknown=""))
        else:
            logging = GtidSet()
            position = MariadbGtidPosition.parse(
                self._query_single_value("SELECT @@GLOBAL.GTID_BINLOG_POS", unknown="")
            )
            for domain, (server, last) in position.last.items():
                logging.add(make_domain_server_key(domain, server), "", last, last)
        disk = read_disk_counters(self) if with_disk else None
        semi_sync = self.add_semi_sync_status(variables) if with_status else parse_semi_sync_state(variables, {})
        return SourcePollResult(read_only=read_only, semi_sync=semi_sync, logging=logging, disk=disk)

    def read_replication_state(self, files: Sequence[str]) -> ReplicationState:
        """Return whether this server is itself replicating from another server.

        `files` are binlog file names of the servers that it might replicate from. They are used to probe with
        SOURCE_POS_WAIT if the user may not run SHOW REPLICA STATUS.
        """
        channels = self._replica_status()
        if channels is None:
            return self._infer_replication_state(files)
        if not all(ReplicaStatus.from_status_row(row).is_stopped for row in channels):
            return "running"
        return "stopped" if channels else "none"

    def _replica_status(self) -> list[dict[str, Any]] | None:
        """Read the replica status, one row per channel, or return None if the user may not see it."""
        words = ("ALL SLAVES",) if self._flavor == MARIADB else ("REPLICA", "SLAVE")
        return self.run_first_accepted_statement(*(f"SHOW {each} STATUS" for each in words))

    def _infer_replication_state(self, files: Sequence[str]) -> ReplicationState:
        """Guess whether the server is itself a replica, when the user may not run SHOW REPLICA STATUS.

        On MariaDB, the status variable `Slaves_running` is read. On MySQL, SOURCE_POS_WAIT is called with the base
        names of the binlog `files`: it needs no privilege, and returns NULL unless the applier is running with such a
        source.
        """
        if self._flavor == MARIADB:
            count = self.show_global_values("STATUS LIKE 'Slaves_running'").get("slaves_running", "0")
            return "unseen" if count == "0" else "running"
        own = self._query_single_value("SELECT IFNULL(@@GLOBAL.LOG_BIN_BASENAME, '')", unknown="")
        for base in {*(each.rpartition(".")[0] for each in files), own.rpartition("/")[2]} - {""}:
            first = self._connection.escape(f"{base}.000001")
            # Give MASTER_POS_WAIT a whole second, because older servers may round a fractional timeout down to 0, which
            # means forever.
            for call in (f"SOURCE_POS_WAIT({first}, 4, 0.05)", f"MASTER_POS_WAIT({first}, 4, 1)"):
                try:
                    if self.rows(f"SELECT {call}")[0][0] is not None:
                        return "running"
                    break
                except (SourceRefusedError, SourceBusyError) as error:
                    if error.code == _MULTIPLE_CHANNELS_ERROR_CODE:
                        return "configured"
        return "unseen"

    def announce_replica_uuid(self, replica_uuid: str) -> None:
        """Set the user variables `@slave_uuid` and `@replica_uuid`, by which a MySQL source identifies the replica on
        this connection. A connection that registers as a replica without `info` needs this.
        """
        self.rows(f"SET @slave_uuid = '{replica_uuid}', @replica_uuid = '{replica_uuid}'")

    def query_source_settings(self) -> SourceSettings:
        """Read the source's settings that can change without a restart, such as `gtid_mode`, binlog retention, group
        membership and whether semi-sync is enabled.
        """
        until, answers = self._last_poll
        self._selected = answers if time.monotonic() < until else {}
        try:
            shown = self._read_global_variables((*_SETTING_VARIABLES, _GROUP_NAME_VARIABLE))
            gtid_mode = "ON" if self._flavor == MARIADB else shown.get("gtid_mode", "OFF").upper()
            settings = self._add_settings(SourceSettings(gtid_mode=gtid_mode), shown)
            return replace(settings, clock=int(self._query_single_value(f"SELECT {_CLOCK}")))
        finally:
            self._selected = {}

    def _add_settings[T: SourceSettings](self, known: T, shown: dict[str, str]) -> T:
        values = {name: value for name, value in shown.items() if name in _SETTING_VARIABLES}
        logs = {name: values.pop(name) for name in LOG_REPLICA_UPDATES_NAMES if name in values}
        is_off = "OFF" in logs.values()
        values.pop("gtid_mode", None)
        of_expiry = {name: values.pop(name) for name in server_info.BINLOG_RETENTION_VARIABLES if name in values}
        provider = identify_provider(address=self._address, version=self.version, variables=of_expiry)
        self.is_managed = provider is not None
        if server_info.is_rds(of_expiry) and not self._is_spare:
            self._hours = self.query_rds_retention_hours()
        semi_sync = [values.pop(name) for name in _SEMI_SYNC_ENABLED_VARIABLES if name in values]
        self._has_semi_sync_plugin = bool(semi_sync)
        if self._flavor != MARIADB and (self._is_spare or shown.get(_GROUP_NAME_VARIABLE) or not self._is_group_unused):
            group = self._group = self._query_replication_group()
            self._is_group_unused = group is None or not (group.members or group.is_writable_outside_group)
        return replace(
            known,
            variables=values,
            unlogged=next(iter(logs)) if is_off and self._is_also_replica() else "",
            provider=provider,
            logs_replica_updates=not is_off,
            group=self._group,
            binlog_retention_seconds=server_info.binlog_retention_seconds(
                self.version, of_expiry, self._hours, address=self._address
            ),
            has_semi_sync=bool(semi_sync),
            semi_sync="OFF" not in semi_sync,
        )

    def query_rds_retention_hours(self) -> str | None:
        """Read the binlog retention of Amazon RDS in hours, or return None if the user may not see it."""
        try:
            return server_info.parse_rds_retention_hours(self.rows(server_info.RDS_RETENTION_QUERY))
        except SourceRefusedError, SourceBusyError:
            return None

    def _query_replication_group(self) -> ReplicationGroup | None:
        """Read the state of the replication group, or return None if it is hidden from the user or times out."""
        try:
            rows = self._query_group_members("MEMBER_ID, MEMBER_HOST, MEMBER_PORT, MEMBER_STATE")
            name = self._read_group_replication_name()
            primaries = self._read_group_primary_ids() if rows and name else set()
        except ServerError as error:
            if error.code in _TABLE_UNREADABLE_ERROR_CODES | _QUERY_TIMEOUT_ERROR_CODES:
                return None
            raise
        members = [(str(uuid), str(host), int(port or 0), str(state)) for uuid, host, port, state in rows]
        server_uuid = self._query_single_value("SELECT @@GLOBAL.SERVER_UUID")
        read_only = self._query_single_value("SELECT @@GLOBAL.SUPER_READ_ONLY", unknown="0") in {"1", "ON"}
        return parse_replication_group(members, server_uuid, read_only=read_only, name=name, primaries=primaries)

    def _query_group_members(self, columns: str, where: str = "") -> list[tuple[Any, ...]]:
        hint = _SHORT_TIMEOUT_OPTIMIZER_HINT if self._is_spare else ""
        table = "performance_schema.replication_group_members"
        return self.rows(f"SELECT {hint}{columns} FROM {table}{where}")  # noqa: S608

    def _read_group_replication_name(self) -> str:
        return self._query_single_value("SELECT IFNULL(@@GLOBAL.GROUP_REPLICATION_GROUP_NAME, '')", unknown="")

    def _read_group_primary_ids(self) -> set[str]:
        """Read the ids of the group's primaries, in lower case."""
        try:
            rows = self._query_group_members("MEMBER_ID", " WHERE MEMBER_ROLE = 'PRIMARY'")
        except ServerError as error:
            if error.code not in _TABLE_UNREADABLE_ERROR_CODES:
                raise
            # Read the primary from a status variable instead, because MySQL 5.7 has no MEMBER_ROLE column.
            rows = self.rows("SHOW GLOBAL STATUS LIKE 'group_replication_primary_member'")
        return {str(row[-1]).lower() for row in rows} - {"", "undefined"}

    def _is_also_replica(self) -> bool:
        """Return whether the server is also a replica.

        The replica status is used if the user may see it. Otherwise the server counts as a replica if it has applied
        transactions that it did not write to its binary log.
        """
        channels = self._replica_status()
        if channels is not None:
            return bool(channels)
        if self._flavor == MARIADB:
            applied = GtidSet.parse(self._query_single_value("SELECT @@GLOBAL.GTID_SLAVE_POS"))
            return bool(applied and applied.subtract(self.gtid_sets()[0]))
        own = GtidSet.parse(f"{self._query_single_value('SELECT @@GLOBAL.SERVER_UUID')}:1")
        executed = GtidSet.parse(self._query_single_value("SELECT @@GLOBAL.GTID_EXECUTED", unknown=""))
        return bool(set(executed.uuids()) - set(own.uuids()))

    def _add_mariadb_details(self, info: SourceInfo) -> SourceInfo:
        """Return a copy of `info` with the details that only MariaDB has: its GTID sets and positions, and its Galera
        cluster state.
        """
        if self._query_single_value("SELECT @@GLOBAL.WSREP_ON", unknown="0") in {"1", "ON"}:
            uuid, problem = (
                derive_galera_node_identity(info.server_id, info.host_port_and_datadir),
                self._describe_galera_sync_problem(),
            )
            info = replace(info, server_uuid=uuid, is_galera=True, galera_membership_problem=problem)
        applied = self._query_single_value("SELECT @@GLOBAL.GTID_SLAVE_POS", unknown="")
        if info.has_binlog and not info.binlog_engine:
            executed, purged, position = self._read_mariadb_gtid_sets()
            info = replace(info, gtid_executed=executed, gtid_purged=purged, position=position)
        return replace(info, applied=MariadbGtidPosition.parse(applied))

    def _read_mariadb_gtid_sets(self) -> tuple[GtidSet, GtidSet, MariadbGtidPosition]:
        """Read MariaDB's logged GTID set, its purged GTID set, and the position at which its binary log ends."""
        # MariaDB has no gtid_purged, so use the GTID position at the start of the oldest binlog file. Query it before
        # `gtid_binlog_state`, so that a purge in between cannot make the purged set exceed the executed set.
        text = self._read_oldest_position()
        state = self._query_single_value("SELECT @@GLOBAL.GTID_BINLOG_STATE")
        executed, position = GtidSet.parse(state), parse_gtid_binlog_state(state)
        if format_out_of_order_domains(executed, position):
            # The last GTID listed for each domain in `gtid_binlog_state` is normally the newest. If the order looks
            # wrong, read `gtid_binlog_pos` instead: the source may be an older kingbus relay, which lists the GTIDs in
            # another order.
            position = MariadbGtidPosition.parse(self._query_single_value("SELECT @@GLOBAL.GTID_BINLOG_POS"))
            executed.update(GtidSet.parse(str(position)))
        return executed, GtidSet.parse(str(MariadbGtidPosition.parse(text))), position

    def _read_oldest_position(self) -> str:
        """Read the GTID position at the start of MariaDB's oldest binlog file that still exists.

        The index goes on listing files that were deleted by hand. They are passed by number, because SHOW BINARY LOGS
        needs a privilege and can block. If no file is found, the result is "", and the dump itself shows whether the
        relay lacks anything.
        """
        try:
            return self._read_start_position("")
        except ServerError as error:
            if error.code != FILE_NOT_FOUND_CODE:
                raise
            oldest = _QUOTED_BINLOG_PATH.search(str(error))
        if oldest is None:
            return ""

        def position_after(count: int) -> str | None:
            try:
                return self._read_start_position(f"{oldest[1]}.{int(oldest[2]) + count:06}")
            except ServerError as error:
                if error.code != FILE_NOT_FOUND_CODE:
                    raise
                return None

        last_deleted = find_last_number(0, lambda count: position_after(count) is None)
        return position_after(last_deleted + 1) or ""

    def _read_start_position(self, file: str) -> str:
        found = self.rows(f"SELECT BINLOG_GTID_POS({self._connection.escape(file)}, 4)")[0][0] or ""
        return found.decode() if isinstance(found, bytes) else str(found)

    def gtid_sets(self) -> tuple[GtidSet, GtidSet, GtidSet]:
        """Read gtid_executed, gtid_purged and gtid_owned."""
        if self._flavor == MARIADB:
            return *self._read_mariadb_gtid_sets()[:2], GtidSet()
        # Query gtid_owned before gtid_executed, so that a transaction which commits in between is in at least one of
        # the sets.
        owned = parse_gtid_owned(self._query_single_value("SELECT @@GLOBAL.GTID_OWNED", unknown=""))
        purged = GtidSet.parse(self._query_single_value("SELECT @@GLOBAL.GTID_PURGED"))
        return (GtidSet.parse(self._query_single_value("SELECT @@GLOBAL.GTID_EXECUTED")), purged, owned)

    def gtid_sets_at_once(self) -> tuple[GtidSet, GtidSet, GtidSet]:
        """Read the same in one statement. A transaction that commits meanwhile may be in none of the sets."""
        self._selected = self._select_at_once(_MARIADB_GTID_SETS if self._flavor == MARIADB else _MYSQL_GTID_SETS)
        try:
            return self.gtid_sets()
        finally:
            self._selected = {}

    def rows(self, query: str) -> list[tuple[Any, ...]]:
        if query in self._selected:
            return [(self._selected[query],)]
        return self._execute_and_fetch_rows(query, pymysql.cursors.Cursor)

    def ask(self, statement: str) -> list[dict[str, Any]]:
        return self._execute_and_fetch_rows(statement, pymysql.cursors.DictCursor)

    def wait_for_running_commit(self) -> None:
        """Block while a commit is stuck inside MariaDB's storage engine. A cancellation leaves the session waiting.

        Such a commit holds the lock that keeps commits in order, and every SHOW STATUS then waits for it. A consistent
        snapshot needs that lock too, and waits for no other: not for semi-sync, a table's lock, or a backup's. Neither
        this statement nor that of `is_commit_waited_for` needs a privilege.
        """
        if self.run_first_accepted_statement(_SNAPSHOT_STATEMENT) is not None:
            self.run_first_accepted_statement("ROLLBACK")

    def is_commit_waited_for(self) -> bool:
        """Tell whether a session of any node still hangs in `wait_for_running_commit`."""
        return is_running_for_long(self._connection, _SNAPSHOT_STATEMENT)

    def _execute_and_fetch_rows(self, statement: str, kind: type[pymysql.cursors.Cursor]) -> list[Any]:
        # A spare connection has no active role, so it may get the answer for which other sessions wait.
        turn = nullcontext() if self._is_spare else waiting_for_hung_poll(self._connection, self._address, statement)
        if known := self._hopeless.get(statement):
            raise known.with_traceback(None)
        self.sent += 1
        try:
            with turn, self._connection.cursor(kind) as cursor:
                cursor.execute(statement)
                return list(cursor.fetchall())
        except pymysql.err.MySQLError as error:
            found = translate_pymysql_error(self._address, error)
            is_lasting = found.code in {_ER_SPECIFIC_ACCESS_DENIED, _ER_PARSE_ERROR} and not self._is_spare
            if is_lasting and statement.startswith("SHOW "):
                self._hopeless[statement] = found
            raise found from error

    def _query_single_value(self, statement: str, *, unknown: str | None = None) -> str:
        """Run a statement and return its only value as text. Return `unknown` if the variable does not exist."""
        try:
            rows = self.rows(statement)
        except ServerError as error:
            if unknown is not None and error.code == _ER_UNKNOWN_SYSTEM_VARIABLE:
                return unknown
            raise
        value = rows[0][0] if rows and rows[0] else None
        if value is None:
            raise SourceRefusedError(f"{self._address}: no answer to {statement}")
        return value.decode() if isinstance(value, bytes) else str(value)

    def newest_binlog_end(self) -> tuple[str, int]:
        """Return the name and the size of the binlog file that the source is writing.

        This needs the privilege REPLICATION CLIENT.
        """
        try:
            rows = self.rows("SHOW BINARY LOG STATUS")
        except ServerError as error:
            # Fall back to SHOW MASTER STATUS, which is this statement's name before MySQL 8.2.
            if not error.is_unsupported_feature:
                raise
            rows = self.rows("SHOW MASTER STATUS")
        if not rows:
            raise SourceRefusedError(f"{self._address}: the source has no binary log")
        return str(rows[0][0]), int(rows[0][1])

    def reaches_position(self, file: str, position: int) -> bool:
        """Return whether the server has written its binary log at least up to `file` and `position`, or True if that
        cannot be determined.

        Without the privilege REPLICATION CLIENT, only the file's existence is checked, not the position.
        """
        try:
            return _binlog_includes_position(*self.newest_binlog_end(), file, position)
        except ServerError as error:
            if error.code != _ER_SPECIFIC_ACCESS_DENIED:
                raise
        if self._find_binlog_file(file) or not (oldest := self._find_binlog_file()):
            return True
        # The requested file is missing. If it is older than the source's oldest file, it was purged, so the binary log
        # has already passed the position.
        return not _binlog_includes_position(file, 0, oldest, 0)

    def ends_at(self, file: str, position: int) -> bool:
        """Return whether the server's binary log ends exactly at `file` and `position`."""
        try:
            return self.newest_binlog_end() == (file, position)
        except ServerError as error:
            if error.code != _ER_SPECIFIC_ACCESS_DENIED:
                raise
        base, _, number = file.rpartition(".")
        try:
            if self.rows(f"SHOW BINLOG EVENTS IN {self._connection.escape(file)} FROM {position} LIMIT 1"):
                return False
        except ServerError as error:
            if error.code not in {*_UNREADABLE_BINLOG_CODES, _ER_SPECIFIC_ACCESS_DENIED}:
                raise
            return False
        # Files are purged in their order, so the next one cannot be gone while this one is there.
        return not self.has_binlog_file(f"{base}.{int(number) + 1:0{len(number)}}") and self.has_binlog_file(file)

    def has_purged(self, file: str) -> bool | None:
        """Return whether the server has dropped a binlog file that it once had, or None if it does not tell."""
        try:
            if self._flavor == MARIADB:
                return self.rows(f"SELECT BINLOG_GTID_POS({self._connection.escape(file)}, 4)")[0][0] is None
            self.rows(f"SHOW BINLOG EVENTS IN {self._connection.escape(file)} LIMIT 1")
        except ServerRefusedError as error:
            return True if error.code in _UNREADABLE_BINLOG_CODES else None
        return False

    def has_binlog_file(self, file: str) -> bool:
        return bool(self._find_binlog_file(file))

    def _find_binlog_file(self, file: str = "") -> str:
        """Return the name of the binlog file `file` if the source has it, or by default the name of its oldest file.
        Return an empty string if the file is absent or the user may not see it.
        """
        where = f"IN {self._connection.escape(file)} " if file else ""
        try:
            rows = self.rows(f"SHOW BINLOG EVENTS {where}LIMIT 1")
        except ServerError as error:
            if error.code not in {*_UNREADABLE_BINLOG_CODES, _ER_SPECIFIC_ACCESS_DENIED}:
                raise
            return ""
        return str(rows[0][0]) if rows else ""

    def is_oldest_binlog_empty(self) -> bool:
        """Return whether the source's oldest binlog file has no transactions, and the first transaction in a later file
        has a GTID.

        A binlog dump by GTID set would skip such empty files, so the relay must request them by name. Return False if
        the user may not run SHOW BINLOG EVENTS, for which MariaDB requires BINLOG MONITOR.
        """
        name = ""
        limit = _MARIADB_BINLOG_HEADER_EVENT_COUNT if self._flavor == MARIADB else _MYSQL_BINLOG_HEADER_EVENT_COUNT
        for number in range(EMPTY_BINLOGS_SCANNED_MAX):
            where = f"IN '{name}' " if number else ""
            try:
                events = self.rows(f"SHOW BINLOG EVENTS {where}LIMIT {limit}")
            except (SourceRefusedError, SourceBusyError) as error:
                return number > 0 and error.code == _NO_SUCH_BINLOG_ERROR_CODE
            kinds = [str(row[2]) for row in events if str(row[2]) not in _NON_TRANSACTION_EVENT_TYPES]
            if not events:
                return False
            if kinds:
                return number > 0 and kinds[0].startswith("Gtid")
            prefix, _, count = str(events[0][0]).rpartition(".")
            name = f"{prefix}.{int(count) + 1:0{len(count)}}"
        return False

    def request_semi_sync(self) -> str:
        """Ask the source to use semi-sync replication on this connection. Return "source" or "master", whichever word
        is in the installed plugin's name, or "" if there is no plugin.

        From then on, a source with the plugin prefixes events with the two-byte semi-sync header, even while semi-sync
        is disabled.
        """
        # Try the variable names of both the new and the old semi-sync plugin, because each plugin knows only its own.
        for name in ("source", "master"):
            if self._query_single_value(f"SELECT @@GLOBAL.RPL_SEMI_SYNC_{name.upper()}_ENABLED", unknown=""):
                self.rows("SET @rpl_semi_sync_replica = 1, @rpl_semi_sync_slave = 1")
                return name
        return ""

    def set_gtid_start_position(self, position: str) -> None:
        """Send the relay's GTID position to MariaDB, so that the dump starts after that position."""
        self.rows(f"SET @slave_connect_state = '{position}'")
        self.rows("SET @slave_gtid_strict_mode = 1")
        self.rows("SET @slave_gtid_ignore_duplicates = 0")


def _format_place(shown: dict[str, str]) -> str:
    return " ".join(shown[name] for name in _PLACE_VARIABLES if name in shown)


def _to_show_variables_format(selected: object, *, like: str) -> str:
    """Format a variable's value from `SELECT @@name` as SHOW VARIABLES would. If `like`, an earlier shown value, is ON
    or OFF, then 1 and 0 become ON and OFF.
    """
    text = "" if selected is None else str(selected)[:VARIABLE_VALUE_CHARS_MAX]
    return {"0": "OFF", "1": "ON"}.get(text, text) if like in {"ON", "OFF"} else text


def _binlog_includes_position(end_file: str, end: int, file: str, position: int) -> bool:
    """Return whether a log that ends at `end_file` and `end` includes `file` and `position`.

    Files are compared by their numbers. The result is True if their base names differ.
    """
    (base, _, last), (other, _, number) = end_file.rpartition("."), file.rpartition(".")
    return base != other or (int(last), end) >= (int(number), position)


@contextmanager
def _ignore_kill_lock_and_role_errors() -> Iterator[None]:
    """Ignore the SQL errors that KILL, GET_LOCK and CURRENT_ROLE() may cause: the session to kill may be gone or belong
    to another user, and some servers support neither named locks nor roles.
    """
    try:
        yield
    except ServerError as error:
        if error.code not in _IGNORABLE_KILL_OR_LOCK_ERRORS:
            raise


def find_last_number(first: int, belongs: Callable[[int], bool]) -> int:
    """Return the last number of the unbroken series that begins at `first`, with few questions."""
    ahead = 1
    while ahead < _FILES_AHEAD_MAX and belongs(first + ahead):
        ahead *= 2
    known = first + ahead // 2
    return known + bisect_left(range(known + 1, first + ahead), 1, key=lambda n: not belongs(n))
