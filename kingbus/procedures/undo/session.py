"""The one connection of an undo. It is never reopened, because its transaction would be gone."""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from decimal import Decimal
from threading import Lock
from typing import Any, Final

from kingbus.binlog.gtid import GtidSet
from kingbus.inputs.addresses import Address
from kingbus.procedures.undo import rights
from kingbus.rows.sessions import LAX_MODE, SESSION, STRICT_MODE, needs_lax_mode
from kingbus.security.secrets import Secret
from kingbus.servers.client import Client
from kingbus.servers.errors import ServerError
from kingbus.servers.login_policy import ANY_SERVER, LoginPolicy
from kingbus.servers.privileges import Grants, Needs
from kingbus.statements.statement import Table

DUPLICATE: Final = frozenset((1022, 1062, 1586))
NO_PARENT: Final = frozenset((1216, 1452))
DEADLOCK: Final = 1213
_HINTS: Final = {
    **dict.fromkeys(
        (1205, DEADLOCK), "another transaction holds some of the rows; repeat the command"
    ),
    1045: "give the password by KINGBUS_TARGET_PASSWORD or --target-password-file",
}
_DENIED_HINT: Final = "grant that; an undo also reads the tables that foreign keys lead to"
_LOGIN_SECONDS_MAX: Final = 30.0
_ANSWER_SECONDS_MAX: Final = 6 * 3600
_BRIEF_SECONDS_MAX: Final = 1
_TIMED_OUT: Final = frozenset((1028, 1969, 3024))
"""The errors of a query that ran out of time. MySQL 5.7 reports an aborted sort, 1028."""
_STATEMENT_BYTES: Final = 1 << 20
_PAGE_ROWS: Final = 5000
_LONG_VALUE: Final = re.compile(r"(?:_(\w+) ?)?([Xx]?)'([^']*)'")


class Session:
    """All methods block and raise ServerError."""

    def __init__(
        self, address: Address, *, user: str, password: Secret, policy: LoginPolicy = ANY_SERVER
    ) -> None:
        self.address = address
        self._lock = Lock()  # the rows of `load` may ask the server while its thread inserts
        self._variables = 0
        self.has_lax_values = False
        self.warnings = 0
        """How many `load` has caused."""
        self._client = Client(
            str(address),
            user=user,
            password=password,
            policy=policy,
            login_seconds=_LOGIN_SECONDS_MAX,
            seconds=_ANSWER_SECONDS_MAX,
            reconnects=False,
        )
        with self._used() as client:
            self._dialect = client.dialect()
        self.is_mariadb = self._dialect.is_mariadb
        self._packet_bytes = int(self.ask("SELECT @@max_allowed_packet")[0][0])
        self._statement_bytes = min(_STATEMENT_BYTES, self._packet_bytes // 4)
        self.is_mysql_8 = not self.is_mariadb and self._dialect.version >= (8,)
        """Whether the server is MySQL 8 or later."""
        read_only = "transaction_read_only" if self.is_mysql_8 else "tx_read_only"
        self.run(
            *SESSION,
            f"SET lock_wait_timeout = 60, wait_timeout = {_ANSWER_SECONDS_MAX}",
            # An undo writes like an application, so a fence must stop it too.
            f"SET SESSION {read_only} = @@GLOBAL.{read_only}",
        )

    def close(self) -> None:
        """End the session. The server rolls back what was not committed."""
        if self._dialect.version < (8,):  # it may log the end of temporary tables, even as rows
            with suppress(ServerError):
                self.run("ROLLBACK", "SET sql_log_bin = 0")
        self._client.close()

    def ask(self, query: str, arguments: Sequence[Any] = ()) -> list[tuple[Any, ...]]:
        with self._used() as client:
            return client.rows(query, arguments)

    def ask_briefly(self, query: str) -> list[tuple[Any, ...]] | None:
        """Run a SELECT with a time limit; None if it takes too long.

        An ALTER TABLE would wait for a long one, and all writers would wait behind it.
        """
        if self.is_mariadb:
            query = f"SET STATEMENT max_statement_time = {_BRIEF_SECONDS_MAX} FOR {query}"
        else:
            limit = f"/*+ MAX_EXECUTION_TIME({_BRIEF_SECONDS_MAX * 1000}) */"
            query = f"SELECT {limit}{query.removeprefix('SELECT')}"
        try:
            return self.ask(query)
        except ServerError as error:
            if error.code not in _TIMED_OUT:
                raise
            return None

    def run(self, *statements: str) -> int:
        """Run the statements, and return the number of changed rows."""
        with self._used() as client:
            return sum(client.change(statement)[0] for statement in statements)

    def pages(self, query: str, number: str = "p.n") -> Iterator[list[tuple[Any, ...]]]:
        """The rows of a query that ends with a condition, and whose first column is `number`."""
        last = -1
        while page := self.ask(f"{query} AND {number} > {last} ORDER BY 1 LIMIT {_PAGE_ROWS}"):
            yield page
            last = page[-1][0]

    def run_at(self, moment: Decimal, *statements: str) -> None:
        """Run statements for which NOW() is this Unix time; at 0 it is the present."""
        # The variable is a double, which MySQL rounds to microseconds and MariaDB cuts off.
        self.run(f"SET timestamp = {moment:.6f}3" if moment else "SET timestamp = DEFAULT")
        try:
            self.run(*statements)
        finally:
            self.run("SET timestamp = DEFAULT")

    def grants(self) -> Grants:
        with self._used() as client:
            return client.grants()

    def require(self, needs: Needs, tables: Collection[Table] = ()) -> None:
        """Raise KingbusError if the user lacks a privilege."""
        with self._used() as client:
            client.require(needs, tables=tables, is_logged=True)

    def executed(self) -> GtidSet:
        names = ("binlog_state", "slave_pos") if self.is_mariadb else ("executed",)
        found = GtidSet()
        for name in names:
            for part in self.ask(f"SELECT @@GLOBAL.gtid_{name}")[0][0].split(","):
                found.update(GtidSet.parse(part.strip()))
        return found

    def sources(self) -> list[str]:
        """List the servers that it replicates from."""
        self.require(rights.SEE_SOURCES)
        with self._used() as client:
            return [channel.address for channel in client.replica_status()]

    def load(self, inserts: Mapping[str, str], rows: Iterable[tuple[str, str]]) -> int:
        """Insert rows, each given as a key of `inserts` and its values; returns how many.

        The next statement is put together while the server works on one.
        """
        count = 0
        running: Future[int] | None = None
        with ThreadPoolExecutor(1) as thread:
            try:
                for name, values in batches(rows, self._statement_bytes):
                    statement = f"{inserts[name]} VALUES", f"({'),('.join(values)})"
                    count += running.result() if running else 0
                    running = thread.submit(self._insert, *statement)
                return count + (running.result() if running else 0)
            except KeyboardInterrupt:
                self._client.interrupt()  # the thread may be waiting for a lock
                raise

    def _insert(self, head: str, values: str) -> int:
        is_lax = needs_lax_mode(values)
        if len(head.encode()) + len(values) + 16 > self._packet_bytes:
            self._variables = 0
            values = _LONG_VALUE.sub(self._sent_ahead, values)
        if is_lax:
            self.has_lax_values = True
            self.run(LAX_MODE)
        try:
            with self._used() as client:
                count, warnings = client.change(head + values)
            self.warnings += warnings
            return count
        finally:
            if is_lax:
                self.run(STRICT_MODE)

    def _sent_ahead(self, literal: re.Match[str]) -> str:
        """Put a value into a variable piece by piece: as hex it has twice its size."""
        charset, is_hex, digits = literal.groups()
        if len(digits) < 1024 or charset == "binary":  # within JSON, a variable has another type
            return literal[0]
        if not is_hex:
            charset, digits = charset or "utf8mb4", digits.encode().hex()
        self._variables += 1
        name, step = f"@kingbus{self._variables}", self._packet_bytes // 4 * 2
        for at in range(0, len(digits), step):
            begun = name if at else "X''"
            self.run(f"SET {name} = CONCAT({begun}, X'{digits[at : at + step]}')")
        if self.ask(f"SELECT LENGTH({name})")[0][0] != len(digits) // 2:
            raise ServerError(
                f"{self.address}: max_allowed_packet is below a value of {len(digits) // 2:,} bytes"
            )
        return f"CONVERT({name} USING {charset})" if charset else name

    @contextmanager
    def _used(self) -> Iterator[Client]:
        """Lend the connection to one thread, and add advice to its errors."""
        try:
            with self._lock:
                yield self._client
        except ServerError as error:
            error.hint = _DENIED_HINT if error.is_denied else _HINTS.get(error.code, "")
            raise


def batches(rows: Iterable[tuple[str, str]], size_max: int) -> Iterator[tuple[str, list[str]]]:
    """Collects values by name. A batch is only larger than `size_max` if it has a single row."""
    waiting: dict[str, list[str]] = {}
    size = 0
    for name, values in rows:
        size += len(values) + 3
        if size > size_max:
            yield from waiting.items()
            waiting, size = {}, len(values)
        waiting.setdefault(name, []).append(values)
    yield from waiting.items()
