"""The one connection of an undo. It is never reopened, because its transaction would be gone."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from socket import SHUT_RDWR
from threading import Lock
from typing import Any, Final, cast

import pymysql

from kingbus.binlog.gtid import GtidSet
from kingbus.errors import KingbusError
from kingbus.inputs.addresses import Address
from kingbus.inputs.reasons import driver_message
from kingbus.rows.sessions import LAX_MODE, SESSION, STRICT_MODE, needs_lax_mode
from kingbus.security.secrets import Secret
from kingbus.servers.client import connected, renamed

DUPLICATE: Final = frozenset((1022, 1062, 1586))
NO_PARENT: Final = frozenset((1216, 1452))
DEADLOCK: Final = 1213
_SYNTAX: Final = 1064
_DENIED: Final = frozenset((1044, 1142, 1143, 1227))
_HINTS: Final = {
    **dict.fromkeys(
        _DENIED,
        "an undo needs SELECT, INSERT, UPDATE, DELETE, TRIGGER and CREATE TEMPORARY TABLES",
    ),
    **dict.fromkeys(
        (1205, DEADLOCK), "another transaction holds some of the rows; repeat the command"
    ),
    1045: "give the password by KINGBUS_TARGET_PASSWORD or --target-password-file",
}
_LOGIN_SECONDS_MAX: Final = 30.0
_ANSWER_SECONDS_MAX: Final = 6 * 3600
_STATEMENT_BYTES: Final = 1 << 20
_LONG_VALUE: Final = re.compile(r"(?:_(\w+) ?)?([Xx]?)'([^']*)'")


class ServerError(KingbusError):
    """The server has refused a statement, or is lost."""

    def __init__(self, message: str, code: int = 0) -> None:
        super().__init__(message, hint=_HINTS.get(code, ""))
        self.code = code


class Session:
    """All methods block and raise ServerError."""

    def __init__(self, address: Address, *, user: str, password: Secret) -> None:
        self.address = address
        self._lock = Lock()  # the rows of `load` may ask the server while its thread inserts
        self._variables = 0
        self.has_lax_values = False
        self.warnings = 0
        """How many `load` has caused."""
        with self._explained():
            self._connection = connected(
                address,
                user=user,
                password=password,
                is_trusted=True,
                connect_seconds=_LOGIN_SECONDS_MAX,
                read_seconds=_LOGIN_SECONDS_MAX,
                write_seconds=_ANSWER_SECONDS_MAX,
            )
        version, packet = self.ask("SELECT VERSION(), @@max_allowed_packet")[0]
        cast("Any", self._connection)._read_timeout = _ANSWER_SECONDS_MAX  # noqa: SLF001
        self.is_mariadb = "mariadb" in version.lower()
        self._is_mysql_5 = version.startswith("5.")
        self._packet_bytes = int(packet)
        self._statement_bytes = min(_STATEMENT_BYTES, self._packet_bytes // 4)
        self.run(
            *SESSION,
            "SET sql_safe_updates = 0, sql_big_selects = 1,"
            " unique_checks = 1, foreign_key_checks = 1, completion_type = 0,"
            f" lock_wait_timeout = 60, wait_timeout = {_ANSWER_SECONDS_MAX},"
            " sql_quote_show_create = 1"
            + (
                ", max_statement_time = 0"
                if self.is_mariadb
                else " /*!50708 , max_execution_time = 0 */"
            ),
        )

    def close(self) -> None:
        """The server rolls back what was not committed."""
        if self._is_mysql_5:  # it may log the end of temporary tables, even in row format
            with suppress(ServerError):
                self.run("ROLLBACK", "SET sql_log_bin = 0")
        with suppress(pymysql.err.Error, OSError):
            self._connection.close()

    def ask(self, query: str, arguments: Sequence[Any] = ()) -> list[tuple[Any, ...]]:
        with self._explained(), self._connection.cursor() as cursor:
            cursor.execute(query, tuple(arguments) or None)
            return list(cursor.fetchall())

    def run(self, *statements: str) -> int:
        """Returns the number of changed rows."""
        with self._explained(), self._connection.cursor() as cursor:
            return sum(map(cursor.execute, statements))

    def executed(self) -> GtidSet:
        names = ("binlog_state", "slave_pos") if self.is_mariadb else ("executed",)
        found = GtidSet()
        for name in names:
            for part in self.ask(f"SELECT @@GLOBAL.gtid_{name}")[0][0].split(","):
                found.update(GtidSet.parse(part.strip()))
        return found

    def sources(self) -> list[str]:
        """The servers that it replicates from."""
        for what in ("ALL SLAVES",) if self.is_mariadb else ("REPLICA", "SLAVE"):
            try:
                with self._explained(), self._connection.cursor(pymysql.cursors.DictCursor) as rows:
                    rows.execute(f"SHOW {what} STATUS")
                    named = map(renamed, rows.fetchall())
                    return [f"{each['Source_Host']}:{each['Source_Port']}" for each in named]
            except ServerError as error:
                if error.code in _DENIED:
                    right = "SLAVE MONITOR" if self.is_mariadb else "REPLICATION CLIENT"
                    error.hint = (
                        "the transaction comes from another server, so this one may be a replica; "
                        f"finding out takes GRANT {right} ON *.*"
                    )
                if error.code != _SYNTAX:
                    raise
        return []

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
                with suppress(OSError, AttributeError):  # the thread may be waiting for a lock
                    cast("Any", self._connection)._sock.shutdown(SHUT_RDWR)  # noqa: SLF001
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
            with self._explained(), self._connection.cursor() as cursor:
                count: int = cursor.execute(head + values)
                self.warnings += cursor.warning_count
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
    def _explained(self) -> Iterator[None]:
        """Around each use of the connection."""
        try:
            with self._lock:
                yield
        except pymysql.err.MySQLError as error:
            code = error.args[0] if error.args and isinstance(error.args[0], int) else 0
            text = driver_message(error) or "connection lost"
            raise ServerError(f"{self.address}: {text} (error {code})", code) from error
        except OSError as error:
            raise ServerError(f"{self.address}: {error.strerror or error}") from error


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
