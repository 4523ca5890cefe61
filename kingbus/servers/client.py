"""Connections to MySQL servers, for commands that log in to a restored server or a replica."""

import codecs
import contextlib
import ssl
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final, cast

import pymysql
import pymysql.cursors

from kingbus.inputs.addresses import Address
from kingbus.inputs.reasons import driver_message
from kingbus.pb.command_pb2 import TlsOptions
from kingbus.security.secrets import Secret
from kingbus.servers.errors import ServerLostError, ServerRefusedError
from kingbus.servers.privileges import ALL, privileges_in
from kingbus.servers.wire.driver import GuardedConnection, Parts, bare_context, set_tls
from kingbus.servers.wire.driver_errors import is_tls_too_old

BY_WORKER: Final = "replication_applier_status_by_worker"
"""If workers apply in parallel, the replica status only refers to this table for the reason."""

Row = dict[str, Any]

_LOST: Final = frozenset((0, 1053, 1927, 2002, 2003, 2006, 2013, 2055, 3169))
"""Errors for a shutdown of the server or a lost connection."""
_WITHOUT_GRANT_TABLES: Final = 1290
"""The answer to SHOW GRANTS with `--skip-grant-tables`, where everybody may do everything."""
_OWN_SESSION: Final = (
    "SET SESSION sql_mode = '', sql_select_limit = 18446744073709551615, sql_big_selects = 1"
    " /*!50708 , max_execution_time = 0 */ /*M!100101 , max_statement_time = 0 */"
)
"""A session inherits these from the server, where they would change or cut off answers.

MariaDB skips comments with the versions of MySQL 5.7 and 8.
"""
_OP_LEGACY_SERVER_CONNECT: Final = 0x4
"""For a server without secure renegotiation. `ssl` names it from Python 3.12 on."""
_ANY_BYTES: Final = "kingbus_utf8"
"""UTF-8 that escapes invalid bytes. A server cuts statements in the process list anywhere."""
_CODEC: Final = codecs.CodecInfo(
    codecs.utf_8_encode,
    lambda data, _errors="": codecs.utf_8_decode(data, "backslashreplace", True),
)
codecs.register({_ANY_BYTES: _CODEC}.get)


def connected(
    address: Address,
    *,
    user: str,
    password: Secret,
    is_trusted: bool,
    connect_seconds: float,
    read_seconds: float,
    write_seconds: float,
) -> "pymysql.Connection[Any]":
    """Log in, with TLS if the server has it. Blocks.

    Raises the errors of PyMySQL and sockets, and SourceRefusedError for a server that asks for
    more than it may have; see `clear_login`, also for `is_trusted`.
    """
    tls = TlsOptions(mode="preferred")

    def log_in(context: ssl.SSLContext) -> "pymysql.Connection[Any]":
        connection = GuardedConnection(
            is_trusted=is_trusted,
            tls_mode=tls.mode,
            host=address.host,
            port=address.port,
            user=user,
            password=password.reveal().encode(),
            charset="utf8mb4",
            autocommit=True,
            connect_timeout=connect_seconds,
            read_timeout=read_seconds,
            write_timeout=write_seconds,
            program_name="kingbus",
            ssl_disabled=True,  # `set_tls` enables it
            defer_connect=True,
        )
        set_tls(cast("Parts", connection), tls, context)
        connection.connect()
        connection.encoding = _ANY_BYTES
        return connection

    try:
        return log_in(bare_context(tls))
    except pymysql.err.MySQLError as error:
        if not is_tls_too_old(error):
            raise
    # A server without any TLS is accepted too, so the old kind of MySQL before 5.7.28 is no loss.
    context = bare_context(tls)
    context.minimum_version = ssl.TLSVersion.MINIMUM_SUPPORTED
    context.options |= _OP_LEGACY_SERVER_CONNECT
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    return log_in(context)


class Client:
    """A connection that is opened again when it is lost. For one thread.

    All methods block, and raise ServerLostError and ServerRefusedError.
    """

    def __init__(
        self,
        address: str,
        *,
        user: str,
        password: Secret,
        login_seconds: float,
        seconds: float,
        after_login: Callable[[], None] = lambda: None,
    ) -> None:
        """`login_seconds` limits each packet of the login, `seconds` the answer to a query."""
        self.address = address
        self._user = user
        self._password = password
        self._login_seconds = login_seconds
        self._seconds = seconds
        self._after_login = after_login
        self._connection: pymysql.Connection[Any] | None = None

    @property
    def is_connected(self) -> bool:
        return self._connection is not None

    def close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            with contextlib.suppress(pymysql.err.Error, OSError):
                connection.close()

    def ask(self, statement: str, *, seconds: float = 0.0) -> list[Row]:
        """Run a statement, and return its rows by column name."""
        if self._connection is None:
            self._connection = self.another_connection()
            self._after_login()
        cast("Parts", self._connection)._read_timeout = seconds or self._seconds  # noqa: SLF001
        with self._explained(), self._connection.cursor(pymysql.cursors.DictCursor) as cursor:
            cursor.execute(statement)
            return [dict(row) for row in cursor.fetchall()]

    def perform(self, statements: Iterable[str], *, seconds: float = 0.0) -> None:
        for statement in statements:
            self.ask(statement, seconds=seconds)

    def privileges(self) -> frozenset[str]:
        """Ask for the user's global privileges, including those of its active roles."""
        try:
            rows = self.ask("SHOW GRANTS")
        except ServerRefusedError as error:
            if error.code != _WITHOUT_GRANT_TABLES:
                raise
            return frozenset({ALL})
        return privileges_in(str(text) for row in rows for text in row.values())

    def another_connection(self) -> "pymysql.Connection[Any]":
        """Log in once more. The caller closes the connection."""
        with self._explained():
            connection = connected(
                Address.parse(self.address),
                user=self._user,
                password=self._password,
                is_trusted=True,
                connect_seconds=self._login_seconds,
                read_seconds=self._login_seconds,
                write_seconds=self._seconds,
            )
            connection.query(_OWN_SESSION)
        cast("Parts", connection)._read_timeout = self._seconds  # noqa: SLF001
        return connection

    @contextlib.contextmanager
    def _explained(self) -> Iterator[None]:
        try:
            yield
        except pymysql.err.MySQLError as error:
            code = error.args[0] if error.args and isinstance(error.args[0], int) else 0
            text = driver_message(error)
            if code not in _LOST:
                raise ServerRefusedError(f"{self.address}: {text} (error {code})", code) from error
            self.close()
            raise ServerLostError(f"{self.address}: {text or 'connection lost'}") from error
        except OSError as error:
            self.close()
            raise ServerLostError(f"{self.address}: {error.strerror or error}") from error


def renamed(row: Mapping[str, Any]) -> dict[str, Any]:
    """A row of the replica status with the column names of MySQL 8.0.22 and later."""
    return {
        name.replace("Master", "Source").replace("Slave", "Replica"): value
        for name, value in row.items()
    }
