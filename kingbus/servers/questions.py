"""The SQL with which a receiver queries and configures a source before the dump, on a blocking
connection.

The statements and their order are those of a MySQL 9.7 replica, or for MariaDB those of a MariaDB
replica.

A commit that waits for semi-sync blocks some statements (MySQL 5.7 to 9.7, MariaDB 10.11):

| what waits | what it blocks |
|---|---|
| CREATE USER, GRANT and the like | reading a table; from MySQL 8 on also logins, SHOW VARIABLES, |
| | SHOW STATUS, KILL, COM_REGISTER_SLAVE, and with an active role any statement |
| a rotation; on MariaDB a second commit | SHOW MASTER STATUS, SHOW BINLOG EVENTS |

`SELECT @@GLOBAL.x`, SET and the dump commands are never blocked otherwise.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Any, Final
from uuid import UUID

import pymysql
import pymysql.cursors
from pymysql.connections import Connection

from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.mariadb_gtid import MARIADB, Position, key_of
from kingbus.binlog.mariadb_order import fallen_of, position_in_state
from kingbus.inputs.addresses import Address
from kingbus.mysql.versions import flavor_of, version_of
from kingbus.problems import Problem
from kingbus.servers import expiry
from kingbus.servers.dialect import Dialect
from kingbus.servers.errors import ServerError, SourceBusyError, SourceRefusedError
from kingbus.servers.group import Group, group_of
from kingbus.servers.privileges import Grants
from kingbus.servers.reader import LOGS_APPLIED, VARIABLE_CHARS_MAX, Reader
from kingbus.servers.replica_status import ReplicaStatus
from kingbus.servers.reserved_connection import lockout, pool_lockout
from kingbus.servers.server_info import (
    Pulse,
    Replication,
    SourceInfo,
    SourceSettings,
    SpareAccount,
    owned_set,
)
from kingbus.servers.wire.driver_errors import error_of
from kingbus.sql.system_variables import SOURCE_VARIABLES
from kingbus.state.identity import galera_uuid, identity_of
from kingbus.texts import sql_string

SPARE_IDLE_SECONDS: Final = 900
"""After so long without a ping, the source drops the spare connection of a node that vanished."""
_BRIEFLY: Final = "/*+ MAX_EXECUTION_TIME(100) */ "
_TIMED_OUT: Final = frozenset((3024, 3547))
"""The errors of a statement that timed out; 3547 if it waited for the lock on the accounts."""

_FORMER_DUMP_SECONDS: Final = 2
_NO_KILL_OR_LOCK: Final = frozenset({1064, 1094, 1095, 1235, 1305})
_MARIADB_CAPABILITY: Final = 4
"""The replica capability with which MariaDB sends its own events as they are in its files."""
_MARIADB_PREFIX: Final = "5.5.5-"
"""The prefix of the version in greetings of MariaDB 10, for replicas that expect one digit."""

_UNSEEN_CODES: Final = frozenset((1044, 1049, 1054, 1109, 1142, 1143, 1146, 1235))
"""The table does not exist, or the user may not read it."""

EMPTY_FILES_MAX: Final = 20
_HEAD_EVENTS: Final = 4
_MARIADB_HEAD_EVENTS: Final = 8
_WITHOUT_TRANSACTION: Final = frozenset(
    (
        "Format_desc",
        "Previous_gtids",
        "Rotate",
        "Stop",
        "Start_encryption",
        "Gtid_list",
        "Binlog_checkpoint",
    )
)
_UNKNOWN_VARIABLE: Final = 1193
_NO_SUCH_FILE: Final = 1220
_NO_PRIVILEGE: Final = 1227
_SEVERAL_CHANNELS: Final = 3079

_WRITABLE: Final = frozenset(("0", "OFF"))
"""The values of `read_only` with which a server takes writes. Besides ON, MariaDB 12 has NO_LOCK
and NO_LOCK_NO_ADMIN."""

_SEMI_SYNC: Final = ("rpl_semi_sync_source_enabled", "rpl_semi_sync_master_enabled")


class Questions(Reader):
    """Blocking calls on a connection that is logged in."""

    def __init__(self, connection: "Connection[Any]", address: str) -> None:
        self._connection = connection
        self._address = address
        self._version = ""
        self._is_spare = False
        self._shown: dict[str, str] = {}
        """The variables as SHOW last listed them."""
        self._hours: str | None = None

    @property
    def version(self) -> str:
        """The server's version. The greeting may be a proxy's, with a version of its own."""
        # Not `cached_property`: in Python 3.11 all instances share its lock, so a frozen server
        # would hold up the connections to every other.
        self._version = self._version or self._value("SELECT VERSION()")
        return self._version.removeprefix(_MARIADB_PREFIX)

    @property
    def _flavor(self) -> str:
        return flavor_of(self.version)

    def info(self, *, replica_uuid: str, heartbeat_seconds: float) -> SourceInfo:
        """Send what a replica sends before it registers: queries and settings."""
        period = int(heartbeat_seconds * 1_000_000_000)
        clock = int(self._value("SELECT UNIX_TIMESTAMP()"))
        server_id = int(self._value("SELECT @@GLOBAL.SERVER_ID"))
        # Older servers know the first name of each pair; user variables may have any.
        self.rows(f"SET @master_heartbeat_period = {period}, @source_heartbeat_period = {period}")
        self.rows(
            "SET @master_binlog_checksum = @@global.binlog_checksum, "
            "@source_binlog_checksum = @@global.binlog_checksum"
        )
        checksum = self._value("SELECT @source_binlog_checksum")
        is_mariadb = self._flavor == MARIADB
        if is_mariadb:
            self.rows(f"SET @mariadb_slave_capability = {_MARIADB_CAPABILITY}")
            gtid_mode, server_uuid = "ON", identity_of("", server_id)  # it always writes GTIDs
        else:
            gtid_mode = self._value("SELECT @@GLOBAL.GTID_MODE", unknown="OFF")
            server_uuid = self._value("SELECT @@GLOBAL.SERVER_UUID", unknown="")
            if server_uuid:
                UUID(server_uuid)  # a ValueError here, before it is compared with those in GTIDs
            self.introduce(replica_uuid)
        has_binlog = self._value("SELECT @@GLOBAL.LOG_BIN") in {"1", "ON"}
        binlog_size = self._value("SELECT @@GLOBAL.MAX_BINLOG_SIZE", unknown="0")
        read_only = self._value("SELECT @@GLOBAL.READ_ONLY", unknown="0")
        executed, purged, owned = GtidSet(), GtidSet(), GtidSet()
        if gtid_mode.upper() == "ON" and not is_mariadb:
            executed, purged, owned = self.gtid_sets()
        settings = self.settings()
        info = SourceInfo(
            address=self._address,
            version=self.version,
            server_id=server_id,
            server_uuid=server_uuid,
            gtid_mode=gtid_mode,
            has_binlog=has_binlog,
            gtid_executed=executed,
            gtid_purged=purged,
            gtid_owned=owned,
            place=self._place(),
            group_name="" if is_mariadb else self._group_name().lower(),
            checksum=checksum.upper(),
            clock=clock,
            max_binlog_size=int(binlog_size) if binlog_size.isdigit() else 0,
            read_only=read_only not in _WRITABLE,
            variables=settings.variables,
            unlogged=settings.unlogged,
            group=settings.group,
            keeps_seconds=settings.keeps_seconds,
            has_semi_sync=settings.has_semi_sync,
            semi_sync=settings.semi_sync,
        )
        return self._with_mariadb(info) if is_mariadb else info

    def make_spare(self) -> SpareAccount:
        """Prepare the connection as a spare, after a first call of `info`.

        From now on, `info` sends nothing that a waiting commit can block.
        """
        self._is_spare = True
        self.rows(f"SET SESSION wait_timeout = {SPARE_IDLE_SECONDS}")
        user, _, host = self._value("SELECT CURRENT_USER()").rpartition("@")
        limit = self._value("SELECT @@SESSION.MAX_USER_CONNECTIONS", unknown="0")
        return SpareAccount(
            name=f"{sql_string(user)}@{sql_string(host)}",
            connections_max=max(0, int(limit)),
            needs_role=not self._drop_roles(),
        )

    def _drop_roles(self) -> bool:
        """Deactivate the session's roles; False if it may only replicate with them."""
        version, roles = version_of(self.version), "NONE"
        if version.is_mysql_from(8):
            with _unless_refused():
                roles = self._value("SELECT CURRENT_ROLE()")
        if roles == "NONE":
            return True
        self.rows("SET ROLE NONE")
        try:  # this needs the same privilege as a dump
            self.rows("SHOW REPLICAS" if version.is_mysql_from(8, 0, 22) else "SHOW SLAVE HOSTS")
        except ServerError as error:
            if error.code != _NO_PRIVILEGE:
                raise
            self.rows(f"SET ROLE {roles}")
            return False
        return True

    def is_over_limit(self) -> bool:
        """Tell whether the server has more connections than `max_connections`, counting this one.

        A source that does not say is taken to have room, and so is a relay, whose limit is 0.
        """
        try:
            count = self.named("STATUS LIKE 'Threads_connected'").get("threads_connected", "")
            limit = self._value("SELECT @@GLOBAL.MAX_CONNECTIONS")
        except SourceRefusedError:
            return False
        return count.isdecimal() and 0 < int(limit) < int(count)

    def extra_port(self) -> int:
        """Ask a MariaDB with a thread pool for its `extra_port`; 0 for any other server.

        That port is of no use if the address leads through a proxy or a forwarded port.
        """
        port = self._pool_ports()
        return port[1] if port and port[0] == Address.parse(self._address).port else 0

    def _pool_ports(self) -> tuple[int, int] | None:
        """Read `port` and `extra_port` if the server is a MariaDB with a thread pool."""
        if not Dialect.of_server(self.version).is_mariadb:
            return None
        # A relay or a proxy may refuse this.
        query = "SELECT @@thread_handling AS kind, @@port AS port, @@extra_port AS extra"
        for row in self.first_allowed(query) or ():
            if row["kind"] == "pool-of-threads":
                return int(row["port"]), int(row["extra"])
        return None

    def lockout(self) -> Problem | None:
        """Report if this account may not use the reserved connection; None also if unknown."""
        rows = self.first_allowed("SHOW GRANTS")
        if not rows:
            return None
        # MariaDB appends the hash of the password.
        lines = [str(line).split(" IDENTIFIED ")[0] for row in rows for line in row.values()]
        grants = Grants(lines=lines, account=self._value("SELECT CURRENT_USER()"))
        found = lockout(self._address, grants, Dialect.of_server(self.version))
        if found is None and self._pool_ports() and not self.extra_port():
            return pool_lockout(self._address)
        return found

    def end_former_dump(self, server_id: int) -> None:
        """End this replica's last semi-sync dump at MariaDB, and mark the session as the next.

        MariaDB would end it too. But if its host has vanished, the server then waits for that
        socket with its list of sessions locked, and takes no login until TCP gives up.
        """
        lock = f"'kingbus_dump_{server_id}'"
        with _unless_refused():
            if former := self.rows(f"SELECT IS_USED_LOCK({lock})")[0][0]:
                self.rows(f"KILL CONNECTION {int(former)}")
        with _unless_refused():
            self.rows(f"DO GET_LOCK({lock}, {_FORMER_DUMP_SECONDS})")

    def server_uuid(self) -> str:
        """The server's identity in lower case.

        Needs no privilege, and leaves the session as it is.
        """
        if self._flavor != MARIADB:
            return self._value("SELECT @@GLOBAL.SERVER_UUID", unknown="").lower()
        server_id = int(self._value("SELECT @@GLOBAL.SERVER_ID"))
        galera = self._value("SELECT @@GLOBAL.WSREP_ON", unknown="0") in {"1", "ON"}
        return galera_uuid(server_id, self._place()) if galera else identity_of("", server_id)

    def _place(self) -> str:
        found = self._variables(("hostname", "port", "datadir"))
        return " ".join(found[name] for name in sorted(found))

    def _galera_problem(self) -> str:
        status = self.named("STATUS LIKE 'wsrep%'")
        if status.get("wsrep_cluster_status") != "Primary":
            return "it is not in the primary component of its Galera cluster"
        if status.get("wsrep_ready") != "ON":
            return f"it is {status.get('wsrep_local_state_comment')} in its Galera cluster"
        return ""

    def _variables(self, names: Sequence[str]) -> dict[str, str]:
        """Those of these global variables that the server has, as SHOW gives them."""
        if not self._is_spare:
            found = self.variables(names)
            self._shown |= found
            return found
        # SELECT fails for a name that does not exist, and a plugin's may come and go.
        known = [name for name in names if name in self._shown and name not in _SEMI_SYNC]
        row = self.rows("SELECT " + ", ".join(f"@@GLOBAL.{name}" for name in known))[0]
        found = {
            name: _as_shown(value, like=self._shown[name])
            for name, value in zip(known, row, strict=True)
        }
        for name in _SEMI_SYNC:
            if name in names and (value := self._value(f"SELECT @@GLOBAL.{name}", unknown="")):
                found[name] = _as_shown(value, like="ON")
        return dict(sorted(found.items()))

    def is_read_only(self) -> bool:
        return self._value("SELECT @@GLOBAL.READ_ONLY", unknown="0") not in _WRITABLE

    def pulse(self) -> Pulse:
        """Whether the server takes writes, and whether its commits wait for replicas."""
        read_only = self.is_read_only()
        if self._flavor != MARIADB:
            logging = owned_set(self._value("SELECT @@GLOBAL.GTID_OWNED", unknown=""))
        else:
            logging = GtidSet()
            position = Position.parse(self._value("SELECT @@GLOBAL.GTID_BINLOG_POS", unknown=""))
            for domain, (server, last) in position.last.items():
                logging.add(key_of(domain, server), "", last, last)
        return Pulse(read_only=read_only, semi_sync=self.semi_sync(), logging=logging)

    def replication(self, files: Sequence[str]) -> Replication:
        """Whether the server replicates. `files` are of the servers that it may replicate from."""
        channels = self._replica_status()
        if channels is None:
            return self._signs_of_replication(files)
        if not all(ReplicaStatus.of(row).is_stopped for row in channels):
            return "running"
        return "stopped" if channels else "none"

    def _replica_status(self) -> list[dict[str, Any]] | None:
        """One row for each channel; None if the user may not see them."""
        words = ("ALL SLAVES",) if self._flavor == MARIADB else ("REPLICA", "SLAVE")
        return self.first_allowed(*(f"SHOW {each} STATUS" for each in words))

    def _signs_of_replication(self, files: Sequence[str]) -> Replication:
        """What a user without REPLICATION CLIENT can tell.

        MariaDB counts its running channels. MySQL's SOURCE_POS_WAIT needs no privilege; it is NULL
        unless the applier runs and its source's files have the given base name.
        """
        if self._flavor == MARIADB:
            count = self.named("STATUS LIKE 'Slaves_running'").get("slaves_running", "0")
            return "unseen" if count == "0" else "running"
        own = self._value("SELECT IFNULL(@@GLOBAL.LOG_BIN_BASENAME, '')", unknown="")
        for base in {*(each.rpartition(".")[0] for each in files), own.rpartition("/")[2]} - {""}:
            first = self._connection.escape(f"{base}.000001")
            # Servers with the older function may round a fraction down to 0, which means for ever.
            for call in (f"SOURCE_POS_WAIT({first}, 4, 0.05)", f"MASTER_POS_WAIT({first}, 4, 1)"):
                try:
                    if self.rows(f"SELECT {call}")[0][0] is not None:
                        return "running"
                    break
                except (SourceRefusedError, SourceBusyError) as error:
                    if error.code == _SEVERAL_CHANNELS:
                        return "configured"
        return "unseen"

    def introduce(self, replica_uuid: str) -> None:
        """Tell the source which replica this connection belongs to."""
        self.rows(f"SET @slave_uuid = '{replica_uuid}', @replica_uuid = '{replica_uuid}'")

    def settings(self) -> SourceSettings:
        """The settings that can change while the source is connected."""
        variables = (*SOURCE_VARIABLES, "gtid_mode", *LOGS_APPLIED, *expiry.VARIABLES, *_SEMI_SYNC)
        values = self._variables(variables)
        logs = {name: values.pop(name) for name in LOGS_APPLIED if name in values}
        is_off = "OFF" in logs.values()
        gtid_mode = values.pop("gtid_mode", "OFF").upper()
        of_expiry = {name: values.pop(name) for name in expiry.VARIABLES if name in values}
        if expiry.is_rds(of_expiry) and not self._is_spare:
            self._hours = self.rds_hours()
        semi_sync = [values.pop(name) for name in _SEMI_SYNC if name in values]
        return SourceSettings(
            gtid_mode="ON" if self._flavor == MARIADB else gtid_mode,
            variables=values,
            unlogged=next(iter(logs)) if is_off and self._applies() else "",
            group=self._group() if self._flavor != MARIADB else None,
            keeps_seconds=expiry.keeps_seconds(self.version, of_expiry, self._hours),
            has_semi_sync=bool(semi_sync),
            semi_sync="OFF" not in semi_sync,
        )

    def rds_hours(self) -> str | None:
        """RDS's own retention; None if the user may not see it."""
        try:
            return expiry.rds_hours(self.rows(expiry.RDS_QUESTION))
        except (SourceRefusedError, SourceBusyError):
            return None

    def _group(self) -> Group | None:
        """The replication group. None also if the user may not see it, or cannot just now."""
        try:
            rows = self._group_members("MEMBER_ID, MEMBER_HOST, MEMBER_PORT, MEMBER_STATE")
            name = self._group_name()
            primaries = self._primaries() if rows and name else set()
        except ServerError as error:
            if error.code in _UNSEEN_CODES | _TIMED_OUT:
                return None
            raise
        members = [
            (str(uuid), str(host), int(port or 0), str(state)) for uuid, host, port, state in rows
        ]
        server_uuid = self._value("SELECT @@GLOBAL.SERVER_UUID")
        read_only = self._value("SELECT @@GLOBAL.SUPER_READ_ONLY", unknown="0") in {"1", "ON"}
        return group_of(members, server_uuid, read_only=read_only, name=name, primaries=primaries)

    def _group_members(self, columns: str, where: str = "") -> list[tuple[Any, ...]]:
        hint = _BRIEFLY if self._is_spare else ""
        table = "performance_schema.replication_group_members"
        return self.rows(f"SELECT {hint}{columns} FROM {table}{where}")  # noqa: S608

    def _group_name(self) -> str:
        return self._value("SELECT IFNULL(@@GLOBAL.GROUP_REPLICATION_GROUP_NAME, '')", unknown="")

    def _primaries(self) -> set[str]:
        """The ids of the group's primaries, in lower case."""
        try:
            rows = self._group_members("MEMBER_ID", " WHERE MEMBER_ROLE = 'PRIMARY'")
        except ServerError as error:
            if error.code not in _UNSEEN_CODES:
                raise
            # MySQL 5.7 has no such column.
            rows = self.rows("SHOW GLOBAL STATUS LIKE 'group_replication_primary_member'")
        return {str(row[-1]).lower() for row in rows} - {"", "undefined"}

    def _applies(self) -> bool:
        """Whether the server is a replica, too: by its status, if the user may see that.

        If not, by what it has applied and not written to its binary log.
        """
        channels = self._replica_status()
        if channels is not None:
            return bool(channels)
        if self._flavor == MARIADB:
            applied = GtidSet.parse(self._value("SELECT @@GLOBAL.GTID_SLAVE_POS"))
            return bool(applied.subtract(self.gtid_sets()[0]))
        own = GtidSet.parse(f"{self._value('SELECT @@GLOBAL.SERVER_UUID')}:1")
        executed = GtidSet.parse(self._value("SELECT @@GLOBAL.GTID_EXECUTED", unknown=""))
        return bool(set(executed.uuids()) - set(own.uuids()))

    def _with_mariadb(self, info: SourceInfo) -> SourceInfo:
        """Add MariaDB's positions, and its state in a Galera cluster."""
        if self._value("SELECT @@GLOBAL.WSREP_ON", unknown="0") in {"1", "ON"}:
            uuid, problem = galera_uuid(info.server_id, info.place), self._galera_problem()
            info = replace(info, server_uuid=uuid, is_galera=True, galera_problem=problem)
        applied = self._value("SELECT @@GLOBAL.GTID_SLAVE_POS", unknown="")
        if info.has_binlog:
            executed, purged, position = self._mariadb_sets()
            info = replace(info, gtid_executed=executed, gtid_purged=purged, position=position)
        return replace(info, applied=Position.parse(applied))

    def _mariadb_sets(self) -> tuple[GtidSet, GtidSet, Position]:
        """What MariaDB has logged, what it has purged, and where its binary log ends."""
        # The GTID position at the start of its oldest file is what was purged. Queried first,
        # because that only grows.
        oldest = self.rows("SELECT BINLOG_GTID_POS('', 4)")[0][0] or b""
        text = oldest.decode() if isinstance(oldest, bytes) else str(oldest)
        state = self._value("SELECT @@GLOBAL.GTID_BINLOG_STATE")
        executed, position = GtidSet.parse(state), position_in_state(state)
        if fallen_of(executed, position):
            # A relay of an earlier version lists the servers in another order.
            position = Position.parse(self._value("SELECT @@GLOBAL.GTID_BINLOG_POS"))
            executed.update(GtidSet.parse(str(position)))
        return executed, GtidSet.parse(str(Position.parse(text))), position

    def gtid_sets(self) -> tuple[GtidSet, GtidSet, GtidSet]:
        """gtid_executed, gtid_purged and gtid_owned."""
        if self._flavor == MARIADB:
            return *self._mariadb_sets()[:2], GtidSet()
        # Queried before gtid_executed, so that a transaction which leaves the one set is in the
        # other.
        owned = owned_set(self._value("SELECT @@GLOBAL.GTID_OWNED", unknown=""))
        purged = GtidSet.parse(self._value("SELECT @@GLOBAL.GTID_PURGED"))
        return GtidSet.parse(self._value("SELECT @@GLOBAL.GTID_EXECUTED")), purged, owned

    def rows(self, query: str) -> list[tuple[Any, ...]]:
        return self._fetch(query, pymysql.cursors.Cursor)

    def ask(self, statement: str) -> list[dict[str, Any]]:
        return self._fetch(statement, pymysql.cursors.DictCursor)

    def _fetch(self, statement: str, kind: type[pymysql.cursors.Cursor]) -> list[Any]:
        try:
            with self._connection.cursor(kind) as cursor:
                cursor.execute(statement)
                return list(cursor.fetchall())
        except pymysql.err.MySQLError as error:
            raise error_of(self._address, error) from error

    def _value(self, statement: str, *, unknown: str | None = None) -> str:
        """The only value of a statement's result as text; `unknown` without such a variable."""
        try:
            rows = self.rows(statement)
        except ServerError as error:
            if unknown is not None and error.code == _UNKNOWN_VARIABLE:
                return unknown
            raise
        value = rows[0][0] if rows and rows[0] else None
        if value is None:
            raise SourceRefusedError(f"{self._address}: no answer to {statement}")
        return value.decode() if isinstance(value, bytes) else str(value)

    def newest_end(self) -> tuple[str, int]:
        """Name and size of the file that the source is writing."""
        try:
            rows = self.rows("SHOW BINARY LOG STATUS")
        except ServerError as error:
            if not error.is_unsupported:  # before 8.2 it has another name
                raise
            rows = self.rows("SHOW MASTER STATUS")
        if not rows:
            raise SourceRefusedError(f"{self._address}: it has no binary log")
        return str(rows[0][0]), int(rows[0][1])

    def has_place(self, file: str, position: int) -> bool:
        """Whether the binary log goes up to this place, or further; True if that is unknown.

        A user without REPLICATION CLIENT only sees which files exist.
        """
        try:
            return _reaches(*self.newest_end(), file, position)
        except ServerError as error:
            if error.code != _NO_PRIVILEGE:
                raise
        oldest = self._first_file()
        if not oldest or self._first_file(file):
            return True
        return not _reaches(file, 0, oldest, 0)  # otherwise it was purged

    def _first_file(self, file: str = "") -> str:
        """The oldest file's name, or this file's; "" if there is none or it is unknown."""
        where = f"IN {self._connection.escape(file)} " if file else ""
        try:
            rows = self.rows(f"SHOW BINLOG EVENTS {where}LIMIT 1")
        except ServerError as error:
            if error.code not in {_NO_SUCH_FILE, _NO_PRIVILEGE}:
                raise
            return ""
        return str(rows[0][0]) if rows else ""

    def begins_empty(self) -> bool:
        """Whether the oldest file has no transaction, and the first one after it has a GTID.

        A dump by GTID set then begins with a later file: the newest that needs nothing before it.
        False if the user may not see events: MariaDB wants BINLOG MONITOR for that.
        """
        name = ""
        limit = _MARIADB_HEAD_EVENTS if self._flavor == MARIADB else _HEAD_EVENTS
        for number in range(EMPTY_FILES_MAX):
            where = f"IN '{name}' " if number else ""
            try:
                events = self.rows(f"SHOW BINLOG EVENTS {where}LIMIT {limit}")
            except (SourceRefusedError, SourceBusyError) as error:
                return number > 0 and error.code == _NO_SUCH_FILE
            kinds = [str(row[2]) for row in events if str(row[2]) not in _WITHOUT_TRANSACTION]
            if not events:
                return False
            if kinds:
                return number > 0 and kinds[0].startswith("Gtid")
            prefix, _, count = str(events[0][0]).rpartition(".")
            name = f"{prefix}.{int(count) + 1:0{len(count)}}"
        return False

    def request_semi_sync(self) -> str:
        """Asks for semi-sync; the word by which the source's plugin is named, "" without one."""
        # New and old plugins at a source differ in both names; it looks only at its own.
        for name in ("source", "master"):
            if self._value(f"SELECT @@GLOBAL.RPL_SEMI_SYNC_{name.upper()}_ENABLED", unknown=""):
                self.rows("SET @rpl_semi_sync_replica = 1, @rpl_semi_sync_slave = 1")
                return name
        return ""

    def go_on_from(self, position: str) -> None:
        """Tells MariaDB what the relay has, so that the dump starts after it."""
        self.rows(f"SET @slave_connect_state = '{position}'")
        self.rows("SET @slave_gtid_strict_mode = 1")
        self.rows("SET @slave_gtid_ignore_duplicates = 0")


def _as_shown(selected: object, *, like: str) -> str:
    """A variable's value in the form of SHOW, which has ON and OFF where SELECT has 1 and 0."""
    text = "" if selected is None else str(selected)[:VARIABLE_CHARS_MAX]
    return {"0": "OFF", "1": "ON"}.get(text, text) if like in {"ON", "OFF"} else text


def _reaches(end_file: str, end: int, file: str, position: int) -> bool:
    """Whether a log that ends here has the place; True for files with other names.

    Files are numbered in their order.
    """
    (base, _, last), (other, _, number) = end_file.rpartition("."), file.rpartition(".")
    return base != other or (int(last), end) >= (int(number), position)


@contextmanager
def _unless_refused() -> Iterator[None]:
    """Ignore the errors of an optional KILL, lock or role statement.

    The session may be gone or another user's, and not every server has locks or roles.
    """
    try:
        yield
    except ServerError as error:
        if error.code not in _NO_KILL_OR_LOCK:
            raise
