"""Provides the MySQL connection over which `kingbus recover undo` restores rows.

A lost connection is never reopened, because the undo's open transaction would be lost with it.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from decimal import Decimal
from threading import Lock
from typing import Any, Final

from kingbus.base.inputs.addresses import Address
from kingbus.base.security.secrets import Secret
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.client import BlockingDatabaseClient
from kingbus.mysql.servers.errors import ServerError
from kingbus.mysql.servers.login_policy import PERMISSIVE_LOGIN_POLICY, LoginPolicy
from kingbus.mysql.servers.privileges import Grants, PrivilegeRequirements
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.mistakes.table_structures import SchemaReader
from kingbus.recover.mistakes.values.sessions import (
    SESSION_SETUP_STATEMENTS,
    SET_NON_STRICT_MODE_SQL,
    SET_STRICT_MODE_SQL,
    needs_non_strict_mode,
)
from kingbus.recover.undo import rights

DUPLICATE_KEY_ERROR_CODES: Final = frozenset((1022, 1062, 1586))
MISSING_PARENT_ERROR_CODES: Final = frozenset((1216, 1452))
DEADLOCK_ERROR_CODE: Final = 1213
_HINTS_BY_ERROR_CODE: Final = {
    **dict.fromkeys((1205, DEADLOCK_ERROR_CODE), "another transaction holds some of the rows; repeat the command"),
    1045: "give the password by KINGBUS_TARGET_PASSWORD or --target-password-file",
}
_ACCESS_DENIED_HINT: Final = "grant the privilege; an undo also reads the tables that foreign keys lead to"
_LOGIN_SECONDS_MAX: Final = 30.0
_QUERY_RESPONSE_SECONDS_MAX: Final = 6 * 3600
_DRY_RUN_QUERY_SECONDS_MAX: Final = 1
_QUERY_TIMEOUT_ERROR_CODES: Final = frozenset((1028, 1969, 3024))
"""The error codes of a query that timed out. MySQL 5.7 reports an aborted sort (1028)."""
_INSERT_STATEMENT_BYTES: Final = 1 << 20
_ROWS_PER_QUERY_PAGE: Final = 5000
_STRING_LITERAL_PATTERN: Final = re.compile(r"(?:_(\w+) ?)?([Xx]?)'([^']*)'")


class Session:
    """The MySQL connection over which `kingbus recover undo` compares and restores rows. All methods block and may
    raise ServerError.
    """

    def __init__(
        self, address: Address, *, user: str, password: Secret, policy: LoginPolicy = PERMISSIVE_LOGIN_POLICY
    ) -> None:
        self.address = address
        # This lock guards the connection, because `insert_rows_in_batches` inserts rows in one thread while its row
        # iterator may query the server in another.
        self._lock = Lock()
        self._variables = 0
        self.has_lax_values = False
        self.warnings = 0
        """The number of MySQL warnings, such as for a truncated value, that the server has returned for this
        connection's bulk INSERT statements (`insert_rows_in_batches`).
        """
        self._client = BlockingDatabaseClient(
            str(address),
            user=user,
            password=password,
            policy=policy,
            login_seconds=_LOGIN_SECONDS_MAX,
            seconds=_QUERY_RESPONSE_SECONDS_MAX,
            reconnects=False,
        )
        with self._exclusive_client() as client:
            self._dialect = client.get_sql_dialect()
        self.is_mariadb = self._dialect.is_mariadb
        self._packet_bytes = int(self.query_rows("SELECT @@max_allowed_packet")[0][0])
        self._statement_bytes = min(_INSERT_STATEMENT_BYTES, self._packet_bytes // 4)
        self.is_mysql_8 = not self.is_mariadb and self._dialect.version >= (8,)
        """Whether the server is MySQL 8 or later."""
        read_only = "transaction_read_only" if self.is_mysql_8 else "tx_read_only"
        self.run(
            *SESSION_SETUP_STATEMENTS,
            f"SET lock_wait_timeout = 60, wait_timeout = {_QUERY_RESPONSE_SECONDS_MAX}",
            # Make this session inherit the server's global read-only transaction mode, so that making the server
            # read-only stops an undo just as it stops applications.
            f"SET SESSION {read_only} = @@GLOBAL.{read_only}",
        )

    def close(self) -> None:
        """Close the connection. The server rolls back any uncommitted changes."""
        # Turn binary logging off before closing, because servers before MySQL 8 may log the removal of temporary
        # tables, even in row format.
        if self._dialect.version < (8,):
            with suppress(ServerError):
                self.run("ROLLBACK", "SET sql_log_bin = 0")
        self._client.close()

    def query_rows(self, query: str, arguments: Sequence[Any] = ()) -> list[tuple[Any, ...]]:
        with self._exclusive_client() as client:
            return client.rows(query, arguments)

    def query_with_time_limit(self, query: str) -> list[tuple[Any, ...]] | None:
        """Run a SELECT with a short time limit, and return its rows, or None if it times out.

        The limit protects production traffic: a concurrent ALTER TABLE would wait for a long query, and all writers
        would queue behind the ALTER TABLE.
        """
        if self.is_mariadb:
            query = f"SET STATEMENT max_statement_time = {_DRY_RUN_QUERY_SECONDS_MAX} FOR {query}"
        else:
            limit = f"/*+ MAX_EXECUTION_TIME({_DRY_RUN_QUERY_SECONDS_MAX * 1000}) */"
            query = f"SELECT {limit}{query.removeprefix('SELECT')}"
        try:
            return self.query_rows(query)
        except ServerError as error:
            if error.code not in _QUERY_TIMEOUT_ERROR_CODES:
                raise
            return None

    def run(self, *statements: str) -> int:
        """Run the statements, and return the number of changed rows."""
        with self._exclusive_client() as client:
            return sum(client.execute_change(statement)[0] for statement in statements)

    def query_in_pages(self, query: str, number: str = "p.n") -> Iterator[list[tuple[Any, ...]]]:
        """Yield the rows of a query page by page, ordered by the column `number`.

        The query must end with a WHERE condition, and `number` must be its first column.
        """
        last = -1
        while page := self.query_rows(f"{query} AND {number} > {last} ORDER BY 1 LIMIT {_ROWS_PER_QUERY_PAGE}"):
            yield page
            last = page[-1][0]

    def run_at_timestamp(self, moment: Decimal, *statements: str) -> None:
        """Run statements with NOW() set to the Unix time `moment`, or to the real time if `moment` is 0."""
        # The session variable `timestamp` is a double, which MySQL rounds to microseconds and MariaDB truncates.
        # Appending the digit 3 makes both arrive at the intended microsecond.
        self.run(f"SET timestamp = {moment:.6f}3" if moment else "SET timestamp = DEFAULT")
        try:
            self.run(*statements)
        finally:
            self.run("SET timestamp = DEFAULT")

    def read_grants(self) -> Grants:
        with self._exclusive_client() as client:
            return client.read_current_user_grants()

    def create_schema_reader(self) -> SchemaReader:
        return SchemaReader(self.query_rows, self.read_grants(), is_mariadb=self.is_mariadb)

    def require_privileges(self, needs: PrivilegeRequirements, tables: Collection[QualifiedTableName] = ()) -> None:
        """Raise KingbusError if the MySQL user lacks any of the privileges `needs`. Table privileges are checked on
        `tables`.
        """
        with self._exclusive_client() as client:
            client.require_privileges(needs, tables=tables)

    def read_executed_gtids(self) -> GtidSet:
        with self._exclusive_client() as client:
            return client.read_executed_gtids()

    def list_replication_sources(self) -> list[str]:
        """List the addresses of the servers from which the target server replicates."""
        self.require_privileges(rights.REPLICA_STATUS_PRIVILEGES)
        with self._exclusive_client() as client:
            return [channel.address for channel in client.replica_status()]

    def insert_rows_in_batches(self, inserts: Mapping[str, str], rows: Iterable[tuple[str, str]]) -> int:
        """Insert rows with multi-row INSERT statements, and return the number of inserted rows.

        `inserts` maps a table alias to the start of its INSERT statement, and each item of `rows` is an alias and one
        row's SQL values. The next statement is built while the server executes the previous one.
        """
        count = 0
        running: Future[int] | None = None
        with ThreadPoolExecutor(1) as thread:
            try:
                for name, values in group_rows_for_inserts(rows, self._statement_bytes):
                    statement = f"{inserts[name]} VALUES", f"({'),('.join(values)})"
                    count += running.result() if running else 0
                    running = thread.submit(self._run_insert_statement, *statement)
                return count + (running.result() if running else 0)
            except KeyboardInterrupt:
                # Interrupt the running statement, because the inserting thread may be waiting for a row lock.
                self._client.interrupt_running_statement()
                raise

    def _run_insert_statement(self, head: str, values: str) -> int:
        is_lax = needs_non_strict_mode(values)
        if len(head.encode()) + len(values) + 16 > self._packet_bytes:
            self._variables = 0
            values = _STRING_LITERAL_PATTERN.sub(self._store_literal_in_user_variable, values)
        if is_lax:
            self.has_lax_values = True
            self.run(SET_NON_STRICT_MODE_SQL)
        try:
            with self._exclusive_client() as client:
                count, warnings = client.execute_change(head + values)
            self.warnings += warnings
            return count
        finally:
            if is_lax:
                self.run(SET_STRICT_MODE_SQL)

    def _store_literal_in_user_variable(self, literal: re.Match[str]) -> str:
        """Store a long string literal in a MySQL user variable, sending it in several chunks, and return the SQL
        expression to use in its place.

        This is needed because a value doubles in size when written in hexadecimal, and may then exceed
        max_allowed_packet.
        """
        charset, is_hex, digits = literal.groups()
        # Leave short literals as they are, and also binary values inside a JSON document, because a user variable would
        # give those a different JSON type.
        if len(digits) < 1024 or charset == "binary":
            return literal[0]
        if not is_hex:
            charset, digits = charset or "utf8mb4", digits.encode().hex()
        self._variables += 1
        name, step = f"@kingbus{self._variables}", self._packet_bytes // 4 * 2
        for at in range(0, len(digits), step):
            begun = name if at else "X''"
            self.run(f"SET {name} = CONCAT({begun}, X'{digits[at : at + step]}')")
        if self.query_rows(f"SELECT LENGTH({name})")[0][0] != len(digits) // 2:
            raise ServerError(f"{self.address}: max_allowed_packet is below a value of {len(digits) // 2:,} bytes")
        return f"CONVERT({name} USING {charset})" if charset else name

    @contextmanager
    def _exclusive_client(self) -> Iterator[BlockingDatabaseClient]:
        """Give one thread exclusive use of the connection, and add a hint to any ServerError."""
        try:
            with self._lock:
                yield self._client
        except ServerError as error:
            error.hint = _ACCESS_DENIED_HINT if error.is_access_denied else _HINTS_BY_ERROR_CODE.get(error.code, "")
            raise


def group_rows_for_inserts(rows: Iterable[tuple[str, str]], size_max: int) -> Iterator[tuple[str, list[str]]]:
    """Group rows by their target table into lists of at most `size_max` characters, so that each list fits into one
    INSERT statement.

    Each row is a pair of the table's name and the row's SQL values. Only a list with a single row can be larger.
    """
    waiting: dict[str, list[str]] = {}
    size = 0
    for name, values in rows:
        size += len(values) + 3
        if size > size_max:
            yield from waiting.items()
            waiting, size = {}, len(values)
        waiting.setdefault(name, []).append(values)
    yield from waiting.items()
