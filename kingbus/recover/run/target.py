"""Queries and controls the database server that was restored from a backup and is being recovered, reconnecting if the
connection is lost.

This module makes no decisions, and hides the differences between MySQL and MariaDB. A MySQL server's own binlog shows
whether the GTIDs that it counts as executed really changed data: a transaction that a recovery skipped appears there as
an empty transaction.
"""

import time
from collections.abc import Callable, Collection, Iterable
from typing import Any, Final

from kingbus.base.crc import crc32
from kingbus.base.inputs.addresses import Address
from kingbus.base.security.secrets import Secret
from kingbus.base.texts import decode_if_bytes
from kingbus.mysql.binlog.checksum import CRC32_RESIDUE, CRC_BYTES
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import FILE_EVENT_TYPES, GTID_EVENT_TYPES, HEARTBEAT_TYPES, EventType
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET, is_marked_ignorable
from kingbus.mysql.binlog.mariadb_gtid import MYSQL, MariadbGtidPosition
from kingbus.mysql.rows.errors import NotReproducibleInSqlError
from kingbus.mysql.servers import sighting
from kingbus.mysql.servers.client import BlockingDatabaseClient, RowByColumnName
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.errors import ServerConnectionLostError, ServerError, ServerRefusedError
from kingbus.mysql.servers.foreign_keys import ForeignKey, read_foreign_keys
from kingbus.mysql.servers.login_policy import PERMISSIVE_LOGIN_POLICY, LoginPolicy
from kingbus.mysql.servers.privileges import PrivilegeRequirements
from kingbus.mysql.servers.read_facts import format_gtid_columns, parse_gtid_columns
from kingbus.mysql.servers.reader import LOG_REPLICA_UPDATES_NAMES
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.statements.statement import (
    CHANGE_KIND_DELETE,
    CHANGE_KIND_UPDATE,
    QUERY_EVENT_TYPES,
    SYSTEM_SCHEMAS,
    SYSTEM_SCHEMAS_SQL,
    ParsedBinlogStatement,
    QualifiedTableName,
    parse_query_event,
)
from kingbus.recover.mistakes.errors import UndoRefusedError
from kingbus.recover.mistakes.table_structures import SchemaReader, TableStructure
from kingbus.recover.mistakes.values.sessions import SESSION_SETUP_STATEMENTS, SET_NON_STRICT_MODE_SQL
from kingbus.recover.run import rights
from kingbus.recover.run.target_status import RestoredServerError, RestoredServerStatus
from kingbus.recover.search.row_counts import TableRowCounter

LOGIN_SECONDS_MAX: Final = 30.0
STATEMENT_SECONDS_MAX: Final = 600.0
"""The timeout of a statement. It is long because STOP REPLICA waits for the current transaction."""
TABLE_SCAN_SECONDS_MAX: Final = 6 * 3600.0
PROGRESS_QUERY_TIMEOUT_SECONDS: Final = 30.0
"""The timeout in seconds of the queries that poll the restored server's replication progress. After this time the
server counts as hung or unreachable.
"""
RECOVERY_LOCK_NAME: Final = "kingbus recover run"
"""The name of the MySQL user lock (GET_LOCK) that `kingbus recover run` holds on the restored server, so that only one
recovery runs there at a time.
"""
RECOVERY_LOCK_TIMEOUT_SECONDS: Final = 5
"""The GET_LOCK timeout in seconds for the lock that allows only one recovery per server. The wait gives the server time
to release the lock of an earlier `kingbus recover run` that was killed.
"""
RECONNECT_SECONDS_MAX: Final = 600.0
"""How long a recovery keeps trying to reconnect to the restored server. The limit is long because InnoDB crash recovery
after a restart may take minutes.
"""

_CHILD_MODIFYING_FOREIGN_KEY_ACTIONS: Final = frozenset(("CASCADE", "SET NULL"))
_STATUS_VARIABLES: Final = (
    *("server_id", "server_uuid", "gtid_mode", "super_read_only", "event_scheduler", "wsrep_on"),
    *LOG_REPLICA_UPDATES_NAMES,
    *sighting.ROW_LOSS_RISK_VARIABLES,
)
_USER_TABLES_SQL: Final = f"tables WHERE table_schema NOT IN {SYSTEM_SCHEMAS_SQL}"

_NON_TRANSACTION_EVENT_TYPES: Final = HEARTBEAT_TYPES | FILE_EVENT_TYPES


class RestoredServer:
    """A connection to the database server that was restored from a backup and is being rolled forward by a
    point-in-time recovery. All methods block, and only one thread may call them.
    """

    def __init__(
        self, address: Address, *, user: str, password: Secret, policy: LoginPolicy = PERMISSIVE_LOGIN_POLICY
    ) -> None:
        self.address = address
        self._client = BlockingDatabaseClient(
            str(address),
            user=user,
            password=password,
            policy=policy,
            login_seconds=LOGIN_SECONDS_MAX,
            seconds=STATEMENT_SECONDS_MAX,
            after_login=self._prepare_session,
        )
        self._read_seconds = STATEMENT_SECONDS_MAX
        self._is_claimed = False
        self._catalogue: SchemaReader | None = None
        self.without_transactions: set[QualifiedTableName] = set()
        """The restored server's MyISAM and Aria tables, which have no transactions. The set is filled when the first
        table definition is read (`read_table_structure`).
        """
        self.user = user
        self.dialect = ReplicationSqlDialect(flavor=MYSQL, version=(0,))
        """The syntax of replication statements for this server's flavor and version. It is a placeholder until `status`
        has read the version.
        """

    def close(self) -> None:
        self._client.close()

    def acquire_recovery_lock(self) -> None:
        """Take a named lock on the restored server, which keeps other recoveries away until this connection ends. Raise
        RestoredServerError if another recovery holds the lock.
        """
        owner = self._take_recovery_lock_or_get_holder()
        if owner:
            raise RestoredServerError(
                f"another `kingbus recover run` works on {self.address}",
                hint="wait for the other recovery to finish; if that command is no longer "
                f"running, end its session on the server: KILL {owner}",
            )
        self._is_claimed = True

    def poll_replication_progress(self) -> tuple[ReplicaStatus | None, GtidSet]:
        """Read the server's replica status, and then its executed GTID set.

        Raises ServerConnectionLostError if the server does not answer within PROGRESS_QUERY_TIMEOUT_SECONDS.
        """
        self._read_seconds = PROGRESS_QUERY_TIMEOUT_SECONDS
        try:
            return self.read_replica_status(), self.read_executed_gtids()
        finally:
            self._read_seconds = STATEMENT_SECONDS_MAX

    def was_gtid_applied_not_skipped(self, gtid: GtidSet, executed: GtidSet) -> bool | None:
        """Tell from the server's binlog whether it really applied the changes of `gtid`, rather than skipping it with
        an empty transaction.

        Return None if unknown: always on MariaDB, and if the binary log is disabled or purged. `gtid` must be part of
        `executed`. If it has several GTIDs, one applied transaction is enough.
        """
        if self.dialect.is_mariadb:
            return None
        found = None
        try:
            for event in self._client.stream_binlog_events(executed.subtract(gtid)):
                if event[EVENT_TYPE_OFFSET] in GTID_EVENT_TYPES:
                    found = False
                elif not _changes_nothing(event):
                    return True
        except ServerError:
            return None
        return found

    def gtids_changed_no_user_data(self, gtids: GtidSet, executed: GtidSet) -> bool:
        """Tell whether the server's binary log proves that these GTIDs changed no application data.

        Changes to system tables, such as a new password, are allowed, and so is emptying MEMORY tables.
        """
        if not gtids or self.dialect.is_mariadb:
            return not gtids
        in_memory = self._list_tables_by_engine("'MEMORY'")
        left = gtids.count()
        try:
            for event in self._client.stream_binlog_events(executed.subtract(gtids)):
                kind = event[EVENT_TYPE_OFFSET]
                left -= kind in GTID_EVENT_TYPES
                schemas = [TableRowCounter(event).schema] if kind == EventType.TABLE_MAP else []
                if kind in QUERY_EVENT_TYPES:
                    statement = _parse_query_event(event)
                    if statement.may_change_unlisted_tables:
                        return False
                    if not _statement_empties_table(statement, in_memory):
                        schemas = [table.schema for table in statement.tables]
                if kind == EventType.TRANSACTION_PAYLOAD or not set(schemas) <= set(SYSTEM_SCHEMAS):
                    return False
        except ServerError, MalformedEventError:
            return False
        return not left

    def gtids_only_emptied_memory_tables(self, gtids: GtidSet, status: RestoredServerStatus) -> bool:
        """Tell whether the server's binary log proves that these GTIDs only emptied its MEMORY tables. MySQL logs
        such a transaction when it first opens a MEMORY table after a restart.
        """
        if not (gtids and status.memory_tables) or self.dialect.is_mariadb:
            return False
        executed, in_memory = status.executed, status.memory_tables
        left = gtids.count()
        try:
            for event in self._client.stream_binlog_events(executed.subtract(gtids)):
                kind = event[EVENT_TYPE_OFFSET]
                if kind in GTID_EVENT_TYPES or _changes_nothing(event):
                    continue
                if kind not in QUERY_EVENT_TYPES or not _statement_empties_table(_parse_query_event(event), in_memory):
                    return False
                left -= 1
        except ServerError, MalformedEventError:
            return False
        return not left

    def require_privileges(self, needs: PrivilegeRequirements) -> None:
        """Raise RestoredServerError if the MySQL user lacks any of the privileges `needs` on the restored server."""
        self._client.require_privileges(needs, error=RestoredServerError)

    def wait_until_reconnected(self, report: Callable[[str], None], lost: ServerConnectionLostError) -> None:
        """Keep trying to reconnect to the restored server after the connection error `lost`, and tell the operator once
        if the first attempt fails.

        Raises ServerConnectionLostError after `RECONNECT_SECONDS_MAX` seconds.
        """
        give_up_at = time.monotonic() + RECONNECT_SECONDS_MAX
        is_reported = False
        while True:
            try:
                self.run_statement("SELECT 1")
            except ServerConnectionLostError:
                if time.monotonic() > give_up_at:
                    raise
                if not is_reported:
                    report(f"{lost}; waiting for it")
                    is_reported = True
                time.sleep(1)
            else:
                return

    def run_statement(self, statement: str) -> list[RowByColumnName]:
        """Run a statement, and return its rows as dictionaries. Raises ServerError."""
        return self._client.ask(statement, seconds=self._read_seconds)

    def query_with_long_timeout(self, query: str) -> list[tuple[Any, ...]]:
        """Run a query with a timeout long enough for a table scan, and return its rows as tuples."""
        return self._client.rows(query, seconds=TABLE_SCAN_SECONDS_MAX)

    def run_statements(self, statements: Iterable[str]) -> None:
        """Execute the statements in order, on one connection."""
        for statement in statements:
            self.run_statement(statement)

    def _take_recovery_lock_or_get_holder(self) -> int:
        """Try to take the MySQL user lock (GET_LOCK) that allows only one recovery per server.
        Return 0 on success, or else the ID of the connection that holds the lock.
        """
        while True:
            got = f"GET_LOCK('{RECOVERY_LOCK_NAME}', {RECOVERY_LOCK_TIMEOUT_SECONDS})"
            held, owner = self.run_statement(f"SELECT {got}, IS_USED_LOCK('{RECOVERY_LOCK_NAME}')")[0].values()
            if held == 1 or owner:
                return 0 if held == 1 else int(owner)

    def _prepare_session(self) -> None:
        # Reading definitions opens MEMORY tables, for which MariaDB would log a transaction of its own. The run after a
        # refusal could not explain that GTID. An account without the privilege is then told of --discard-gtids.
        if self._client.get_sql_dialect().is_mariadb:
            self._client.run_first_accepted_statement("SET sql_log_bin = 0")
        if self._is_claimed and self._take_recovery_lock_or_get_holder():
            self.close()
            raise ServerConnectionLostError(f"{self.address} has not closed the previous connection yet")

    def _query_if_supported(self, statement: str) -> list[dict[str, Any]]:
        """Run a statement and return its rows, or no rows if the server does not support the statement."""
        try:
            return self.run_statement(statement)
        except ServerRefusedError as error:
            if error.is_unsupported_feature:
                return []
            raise

    def status(self) -> RestoredServerStatus:
        """Read the restored server's version, GTID sets, replication setup and other settings that the safety checks
        before a recovery need.
        """
        self.require_privileges(rights.INSPECTION_PRIVILEGES)
        version = str(self._query_row("VERSION()")[0])
        dialect = self.dialect = ReplicationSqlDialect.from_version_string(version)
        changed = dialect.parallel_workers_variable, dialect.net_timeout_variable
        values = self._client.variables((*_STATUS_VARIABLES, *changed))
        on = {name for name, value in values.items() if value == "ON"}
        applied, logged = self._read_mariadb_gtid_positions() if dialect.is_mariadb else ("", "")
        return RestoredServerStatus(
            flavor=dialect.flavor,
            version=version,
            server_id=int(values["server_id"]),
            server_uuid=values.get("server_uuid", "").lower(),
            has_gtids=dialect.is_mariadb or "gtid_mode" in on,
            has_binlog="log_bin" in on,
            super_read_only="super_read_only" in on,
            executed=self.read_executed_gtids(),
            purged=self._purged_gtids(),
            slave_position=GtidSet.parse(applied),
            binlog_position=GtidSet.parse(logged),
            has_whole_binlog=not on.isdisjoint(LOG_REPLICA_UPDATES_NAMES) and self._has_first_binlog(),
            user_table_count=self._count_rows_from(f"information_schema.{_USER_TABLES_SQL}"),
            readers=[
                f"{row['User']}@{row['Host']}"
                for row in self.run_statement("SHOW PROCESSLIST")
                if str(row["Command"]).startswith("Binlog Dump")
            ],
            group=self._detect_cluster_type(has_wsrep="wsrep_on" in on),
            events="event_scheduler" in on
            and self._count_rows_from("information_schema.events WHERE status = 'ENABLED'"),
            settings={name: int(values.get(name, 0)) for name in changed},
            filters=sighting.list_replication_filters(values) if dialect.is_mariadb else self._list_mysql_filters(),
            passes_over=sighting.list_applier_skip_settings(values),
            replication=self.read_replica_status(),
            memory_tables=self._list_tables_by_engine("'MEMORY'"),
            tables_clone_leaves_empty=self._list_tables_by_engine("'MyISAM', 'CSV', 'ARCHIVE'"),
            was_copied_by_clone_plugin=self._was_copied_by_clone_plugin(),
        )

    def _has_first_binlog(self) -> bool:
        # The binary log may be off, and on MariaDB a recovery needs no privilege to list it.
        return next(iter(self._client.list_binlog_files()), "").endswith(".000001")

    def has_case_insensitive_table_names(self) -> bool:
        return bool(self._query_row("@@lower_case_table_names")[0])

    def list_user_tables(self) -> set[QualifiedTableName]:
        """List the restored server's user tables. Views, sequences and the tables of system schemas are excluded."""
        return self._list_tables_except_types("'VIEW', 'SEQUENCE'")

    def list_user_tables_and_sequences(self) -> set[QualifiedTableName]:
        """List the restored server's user tables and MariaDB sequences, but not its views. These are the objects that
        `--only` can select.
        """
        return self._list_tables_except_types("'VIEW'")

    def _list_tables_except_types(self, without: str) -> set[QualifiedTableName]:
        return self._client.list_table_names(f"{_USER_TABLES_SQL} AND table_type NOT IN ({without})")

    def _list_tables_by_engine(self, engines: str, types: str = "<> 'VIEW'") -> list[QualifiedTableName]:
        found = self._client.list_table_names(f"{_USER_TABLES_SQL} AND engine IN ({engines}) AND table_type {types}")
        return sorted(found, key=str)

    def list_system_versioned_tables(self) -> set[QualifiedTableName]:
        """List the system-versioned tables of a MariaDB server."""
        return self._client.list_table_names("tables WHERE table_type = 'SYSTEM VERSIONED'")

    def list_tables_with_float_columns(self) -> set[QualifiedTableName]:
        return self._client.list_table_names("columns WHERE data_type = 'float'")

    def read_schema_collations(self) -> dict[str, str]:
        """Map each of the server's schemas to its default collation."""
        rows = self.run_statement(
            "SELECT schema_name AS s, default_collation_name AS c FROM information_schema.schemata"
        )
        return {str(row["s"]): str(row["c"]) for row in rows}

    def _was_copied_by_clone_plugin(self) -> bool:
        """Tell whether the server's data was copied with MySQL's CLONE statement.

        The clone plugin records that only if CLONE replaced the data of a running server, so False is not conclusive.
        """
        has_plugin = self._count_rows_from("information_schema.plugins WHERE plugin_name = 'clone'")
        return bool(has_plugin and self._query_if_supported("SELECT 1 FROM performance_schema.clone_status"))

    def list_empty_tables(self, tables: Iterable[QualifiedTableName]) -> list[QualifiedTableName]:
        """List the `tables` that have no rows.

        This opens the tables. When a server first opens a MEMORY table, it logs a transaction that empties the table.
        """
        query = "SELECT 1 FROM {} LIMIT 1"
        return [table for table in tables if not self.run_statement(query.format(table.sql))]

    def read_table_structure(self, table: QualifiedTableName) -> TableStructure | None:
        """Read a table's columns, keys and triggers from the restored server, for comparing its rows with the binlog.

        Return None for system tables, views and tables whose changes are not fully logged, such as MEMORY tables.
        Foreign keys are cached until `clear_definition_cache` is called.
        """
        if table.schema in SYSTEM_SCHEMAS:
            return None
        client = self._client
        try:
            if self._catalogue is None:
                client.execute_statements((*SESSION_SETUP_STATEMENTS, SET_NON_STRICT_MODE_SQL))
                is_mariadb = self.dialect.is_mariadb
                self._catalogue = SchemaReader(client.rows, client.read_current_user_grants(), is_mariadb=is_mariadb)
                engines = "'Aria'" if self._list_tables_by_engine("'MRG_MyISAM'") else "'Aria', 'MyISAM'"
                self.without_transactions = set(self._list_tables_by_engine(engines, "= 'BASE TABLE'"))
            if table in self.without_transactions:
                return self._catalogue.read_table_structure(table)
            return self._catalogue.read_undoable_table(table)
        except UndoRefusedError, NotReproducibleInSqlError:
            return None

    def clear_definition_cache(self) -> None:
        self._catalogue = None

    def show_create_table(self, table: QualifiedTableName) -> str:
        """Return a table's CREATE TABLE statement from SHOW CREATE TABLE. Call `read_table_structure` first, because
        that method sets the session's SQL mode and other settings that affect the output.
        """
        return str(decode_if_bytes(self.run_statement(f"SHOW CREATE TABLE {table.sql}")[0]["Create Table"]))

    def has_at_most_rows(self, table: QualifiedTableName, rows: int) -> bool:
        """Tell whether a table has at most `rows` rows, reading no more than `rows` + 1."""
        first_rows = f"SELECT 1 FROM {table.sql} LIMIT {rows + 1}"  # noqa: S608
        return self._count_rows_from(f"({first_rows}) AS t") <= rows

    def count_rows(self, table: QualifiedTableName) -> int:
        """Count a table's rows, which takes as long as a scan of one of its indexes."""
        query = f"SELECT COUNT(*) FROM {table.sql}"  # noqa: S608
        return int(self.query_with_long_timeout(query)[0][0])

    def count_stored_programs(self, kind: str) -> int:
        """Count the server's `triggers`, `routines` or `views` outside the system schemas."""
        column = {"triggers": "trigger", "routines": "routine", "views": "table"}[kind]
        return self._count_rows_from(f"information_schema.{kind} WHERE {column}_schema NOT IN {SYSTEM_SCHEMAS_SQL}")

    def list_foreign_keys(self) -> list[ForeignKey]:
        """List the foreign keys of all tables."""
        return read_foreign_keys(self._client.rows)

    def list_child_modifying_foreign_keys(self) -> list[tuple[str, QualifiedTableName, QualifiedTableName]]:
        """List the foreign key actions that overwrite values in child rows (ON UPDATE CASCADE, or SET NULL). Each item
        holds the triggering kind of change (update or delete), the parent table and the child table.
        """
        return [
            (kind, key.parent_table, key.child_table)
            for key in self.list_foreign_keys()
            for kind, sets in (
                (CHANGE_KIND_UPDATE, key.on_update_rule in _CHILD_MODIFYING_FOREIGN_KEY_ACTIONS),
                (CHANGE_KIND_DELETE, key.on_delete_rule == "SET NULL"),
            )
            if sets
        ]

    def list_views_and_trigger_tables(self) -> set[QualifiedTableName]:
        """List the views and the tables with triggers, through which a statement can change other tables."""
        return self._client.list_table_names(
            "views UNION SELECT event_object_schema, event_object_table FROM information_schema.triggers"
        )

    def list_prepared_xa_ids(self) -> list[str]:
        """List the IDs of the prepared XA transactions, in the form that XA COMMIT takes."""
        if self.dialect.is_mariadb:
            return [decode_if_bytes(row["data"]) for row in self._query_if_supported("XA RECOVER FORMAT='SQL'")]
        found = []
        for row in self._query_if_supported("XA RECOVER CONVERT XID"):
            digits, first = (decode_if_bytes(row["data"]).removeprefix("0x"), 2 * int(row["gtrid_length"]))
            found.append(f"X'{digits[:first]}',X'{digits[first:]}',{row['formatID']}")
        return found

    def _list_mysql_filters(self) -> list[str]:
        """List the global replication filters. A channel's own filters appear in its replica status."""
        return [
            f"{row['name']}={row['rule']}"
            for row in self._query_if_supported(
                "SELECT filter_name AS name, filter_rule AS rule"
                " FROM performance_schema.replication_applier_global_filters"
            )
            if row["rule"]
        ]

    def _count_rows_from(self, rows: str) -> int:
        found = self._query_if_supported(f"SELECT COUNT(*) AS n FROM {rows}")  # noqa: S608
        return int(found[0]["n"]) if found else 0

    def _detect_cluster_type(self, *, has_wsrep: bool) -> str:
        members = self._query_if_supported(
            "SELECT member_state AS state FROM performance_schema.replication_group_members"
            " WHERE member_state IN ('ONLINE', 'RECOVERING')"
        )
        if members:
            return "Group Replication"
        size = self._client.show_global_values("STATUS LIKE 'wsrep_cluster_size'").get("wsrep_cluster_size", "0")
        is_member = has_wsrep and size.isdigit() and int(size) > 0
        return "a Galera cluster" if is_member else ""

    def read_executed_gtids(self) -> GtidSet:
        """Read the server's executed GTID set: `gtid_executed` on MySQL, and on MariaDB the later of gtid_slave_pos and
        gtid_binlog_pos in each domain.

        Both are needed because a copy of a MariaDB source has only gtid_binlog_pos.
        """
        row = self._query_row(format_gtid_columns(self.dialect))
        return parse_gtid_columns(row, self.dialect)[0]

    def _query_row(self, columns: str) -> tuple[Any, ...]:
        return self._client.rows(f"SELECT {columns}", seconds=self._read_seconds)[0]

    def _read_mariadb_gtid_positions(self) -> tuple[str, str]:
        """Read MariaDB's gtid_slave_pos (applied as a replica) and gtid_binlog_pos (written to the binlog)."""
        return self._query_row("@@GLOBAL.gtid_slave_pos, @@GLOBAL.gtid_binlog_pos")

    def _purged_gtids(self) -> GtidSet:
        """Read the executed GTIDs that are not in the server's binlog files: gtid_purged on MySQL, and on MariaDB the
        domains of gtid_slave_pos that gtid_binlog_pos lacks.
        """
        if not self.dialect.is_mariadb:
            return GtidSet.parse(self._query_row("@@GLOBAL.gtid_purged")[0])
        applied, logged = (MariadbGtidPosition.parse(text).last for text in self._read_mariadb_gtid_positions())
        rest = {domain: end for domain, end in applied.items() if domain not in logged}
        return GtidSet.parse(str(MariadbGtidPosition(rest)))

    def read_replica_status(self) -> ReplicaStatus | None:
        """Read the server's replica status, or return None if it is not set up as a replica."""
        channels = self._client.replica_status(seconds=self._read_seconds)
        # If the server has several replication channels, return a named channel. A recovery uses only the default
        # channel, so a named channel belongs to someone else and must make the recovery refuse this server.
        return min(channels, key=lambda channel: not channel.name, default=None)


def _parse_query_event(event: bytes) -> ParsedBinlogStatement:
    return parse_query_event(event[:-CRC_BYTES] if crc32(event) == CRC32_RESIDUE else event)


def _statement_empties_table(statement: ParsedBinlogStatement, tables: Collection[QualifiedTableName]) -> bool:
    is_emptying = statement.verb in {"TRUNCATE", "DELETE"} and len(statement.tables) == 1
    return is_emptying and statement.tables[0] in tables


def _changes_nothing(event: bytes) -> bool:
    is_of_file = event[EVENT_TYPE_OFFSET] in _NON_TRANSACTION_EVENT_TYPES
    return is_of_file or is_marked_ignorable(event) or _is_begin_or_commit(event)


def _is_begin_or_commit(event: bytes) -> bool:
    """Tell whether the event is a Query event with only BEGIN or COMMIT. The event may end in a checksum."""
    texts = b"\0BEGIN", b"\0COMMIT"
    return event.endswith(texts) or event[:-CRC_BYTES].endswith(texts)
