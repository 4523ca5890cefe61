"""The blocking client with which commands log in to a MySQL server.

The client's results do not depend on the server's session defaults, and text that is not valid UTF-8 raises no error.
"""

import codecs
import contextlib
import socket
import ssl
from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, cast

import pymysql
import pymysql.cursors

from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import Address
from kingbus.base.inputs.reasons import pymysql_error_text
from kingbus.base.security.secrets import Secret
from kingbus.base.texts import decode_if_bytes
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.mysql.protocol.constants import Command, DumpFlag
from kingbus.mysql.protocol.errors import ProtocolError
from kingbus.mysql.protocol.providers import PROVIDER_VARIABLES, identify_provider
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.errors import (
    ER_ACCESS_DENIED,
    ServerConnectionLostError,
    ServerRefusedError,
    naming_the_attempt,
)
from kingbus.mysql.servers.hung_polls import waiting_for_hung_poll
from kingbus.mysql.servers.login_policy import PERMISSIVE_LOGIN_POLICY, LoginPolicy
from kingbus.mysql.servers.privileges import ALL_PRIVILEGES_GRANTS, Grants, PrivilegeRequirements
from kingbus.mysql.servers.reader import ServerQueries
from kingbus.mysql.servers.replica_status import ReplicaStatus, ReplicationThreadError
from kingbus.mysql.servers.session_settings import LoginOrigin, apply_standard_session_settings
from kingbus.mysql.servers.wire.commands import build_dump_by_gtid_set_command, by_position
from kingbus.mysql.servers.wire.driver import (
    DriverConnection,
    Parts,
    PasswordWithholdingConnection,
    create_bare_tls_context,
    enable_connection_tls,
)
from kingbus.mysql.servers.wire.driver_errors import is_tls_too_old
from kingbus.mysql.statements.statement import QualifiedTableName

RowByColumnName = dict[str, Any]

_MULTI_STATEMENTS_ON: Final = b"\0\0"
_MULTI_STATEMENTS_OFF: Final = b"\1\0"
_CONNECTION_LOST_ERROR_CODES: Final = frozenset((0, 1053, 1927, 2002, 2003, 2006, 2013, 2055, 3169, 4031))
"""The PyMySQL error codes that mean that the server is shutting down or the connection was lost, as opposed to a
rejected statement.
"""
_SKIP_GRANT_TABLES_ERROR_CODE: Final = 1290
"""The MySQL error code that SHOW GRANTS returns on a server started with `--skip-grant-tables`, where every user has
all privileges.
"""
_LAST_WORKER_ERROR_QUERY: Final = (
    "SELECT last_error_number, last_error_message"
    " FROM performance_schema.replication_applier_status_by_worker"
    " WHERE channel_name = %s AND last_error_number <> 0"
    " ORDER BY last_error_timestamp DESC LIMIT 1"
)
_LENIENT_UTF8_CODEC_NAME: Final = "kingbus_utf8"
"""The name of a UTF-8 codec that escapes invalid bytes. A server may cut statements in the process list in the middle
of a character.
"""
_LENIENT_UTF8_CODEC: Final = codecs.CodecInfo(
    codecs.utf_8_encode, lambda data, _errors="": codecs.utf_8_decode(data, "backslashreplace", True)
)
codecs.register({_LENIENT_UTF8_CODEC_NAME: _LENIENT_UTF8_CODEC}.get)


def open_mysql_connection(
    address: Address | Path,
    *,
    user: str,
    password: Secret,
    is_trusted: bool,
    connect_seconds: float,
    read_seconds: float,
    write_seconds: float,
    policy: LoginPolicy = PERMISSIVE_LOGIN_POLICY,
) -> DriverConnection:
    """Open a blocking PyMySQL connection and log in, with the TLS settings that `policy` requires.
    A `Path` as `address` means a Unix socket.

    Raises PyMySQL and socket errors, CertificateRefusedError if the server's certificate fails the policy, and
    SourceRefusedError if the server asks for the clear-text password but may not have it. The module `clear_login`
    explains that rule and `is_trusted`.
    """
    tls = policy.tls_options
    place: dict[str, Any] = (
        {"unix_socket": str(address)} if isinstance(address, Path) else {"host": address.host, "port": address.port}
    )
    origin = LoginOrigin(address, user) if isinstance(address, Address) else None

    def log_in(context: ssl.SSLContext) -> DriverConnection:
        connection = PasswordWithholdingConnection(
            is_trusted=is_trusted,
            tls_mode=tls.mode,
            **place,
            bind_address=origin and origin.address,
            user=user,
            password=password.reveal().encode(),
            charset="utf8mb4",
            # Tell PyMySQL not to set autocommit, because `apply_standard_session_settings` sets it after the login.
            autocommit=None,
            connect_timeout=connect_seconds,
            read_timeout=read_seconds,
            write_timeout=write_seconds,
            program_name="kingbus",
            # Disable PyMySQL's own TLS setup, because `enable_connection_tls` configures TLS afterwards.
            ssl_disabled=True,
            defer_connect=True,
        )
        enable_connection_tls(cast("Parts", connection), tls, context)
        if isinstance(address, Address) and not policy.requires_tls:
            connection.check_clear_text = lambda: policy.check_clear_text(str(address))
        try:
            connection.connect()
        except pymysql.err.MySQLError as error:
            # Servers count failed logins, and an empty password is mostly a try before the question for it.
            is_try = not connection.password and error.args[:1] == (ER_ACCESS_DENIED,)
            if origin and error.args and not is_try and origin.switch_after(error.args[0]):
                return log_in(context)
            raise
        if origin:
            origin.note_success()
        connection.encoding = _LENIENT_UTF8_CODEC_NAME
        return connection

    try:
        return log_in(policy.context())
    except pymysql.err.MySQLError as error:
        policy.raise_if_tls_refused(str(address), error)
        if not is_tls_too_old(error):
            raise
    # The TLS handshake failed because the server is too old (MySQL before 5.7.28), so retry with old protocols and
    # ciphers allowed. This loses no security, because a server without TLS is accepted too.
    context = create_bare_tls_context(tls)
    context.minimum_version = ssl.TLSVersion.MINIMUM_SUPPORTED
    context.options |= ssl.OP_LEGACY_SERVER_CONNECT  # Such servers lack secure renegotiation.
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    return log_in(context)


class BlockingDatabaseClient(ServerQueries):
    """A blocking connection to a database server, which logs in on first use. It is not thread-safe.

    All methods block, and raise ServerConnectionLostError and ServerRefusedError.
    """

    no_password_hint = ""
    """What to advise if the server denies a login without a password."""
    polls = False
    """Whether the owner repeats its queries for ever, so that none may be sent while an earlier copy hangs."""

    def __init__(
        self,
        address: str,
        *,
        user: str,
        password: Secret,
        login_seconds: float,
        seconds: float,
        after_login: Callable[[], None] = lambda: None,
        is_trusted: bool = True,
        reconnects: bool = True,
        policy: LoginPolicy = PERMISSIVE_LOGIN_POLICY,
    ) -> None:
        """Store the connection settings without connecting.

        `login_seconds` is the timeout for each packet of the login, and `seconds` for the answer to a query.
        `is_trusted` affects whether the server may be sent the password in clear text (see `clear_login`). With
        `reconnects`, the next use after a lost connection logs in again.
        """
        self._is_trusted = is_trusted
        self._policy = policy
        self._reconnects = reconnects
        self._dialect: ReplicationSqlDialect | None = None
        self._may_connect = True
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

    def ask(self, statement: str, *, seconds: float = 0.0) -> list[RowByColumnName]:
        """Run a statement, and return its rows by column name."""
        connection = self._ensure_connected(seconds)
        turn = self._take_turn(connection, statement)
        with self._close_connection_if_lost(), turn, connection.cursor(pymysql.cursors.DictCursor) as cursor:
            cursor.execute(statement)
            return [dict(row) for row in cursor.fetchall()]

    def rows(self, query: str, arguments: Sequence[Any] = (), *, seconds: float = 0.0) -> list[tuple[Any, ...]]:
        """Run a query with an argument for each `%s`, and return its rows as tuples."""
        connection = self._ensure_connected(seconds)
        with self._close_connection_if_lost(), connection.cursor() as cursor:
            statement = cursor.mogrify(query, tuple(arguments) or None)
            with self._take_turn(connection, statement):
                cursor.execute(statement)
            return list(cursor.fetchall())

    def _take_turn(self, connection: DriverConnection, statement: str) -> contextlib.AbstractContextManager[None]:
        return waiting_for_hung_poll(connection, self.address, statement) if self.polls else contextlib.nullcontext()

    def execute_change(self, statement: str) -> tuple[int, int]:
        """Run a statement, and return the numbers of its changed rows and of its warnings."""
        connection = self._ensure_connected(0.0)
        with self._close_connection_if_lost(), connection.cursor() as cursor:
            return cursor.execute(statement), cursor.warning_count

    def interrupt_running_statement(self) -> None:
        """Shut down the socket, so that a statement for which another thread waits fails with
        ServerConnectionLostError.
        """
        with contextlib.suppress(OSError, AttributeError):
            cast("Any", self._connection)._sock.shutdown(socket.SHUT_RDWR)  # noqa: SLF001

    def execute_statements(self, statements: Iterable[str], *, seconds: float = 0.0) -> None:
        for statement in statements:
            self.ask(statement, seconds=seconds)

    def execute_in_one_request(self, statements: Iterable[str], *, seconds: float = 0.0) -> None:
        """Send statements together, so that the server runs them all even if this client dies.

        The server stops at the first one that fails.
        """
        self._set_option(_MULTI_STATEMENTS_ON)
        try:
            with self._close_connection_if_lost(), self._ensure_connected(seconds).cursor() as cursor:
                cursor.execute("; ".join(statements))
                while cursor.nextset():
                    pass
        finally:
            if self.is_connected:
                self._set_option(_MULTI_STATEMENTS_OFF)

    def _set_option(self, option: bytes) -> None:
        parts = cast("Parts", self._ensure_connected(0.0))
        with self._close_connection_if_lost():
            parts._execute_command(Command.SET_OPTION, option)  # noqa: SLF001
            parts._read_packet()  # noqa: SLF001

    def get_sql_dialect(self) -> ReplicationSqlDialect:
        """Return the SQL dialect for the server's flavor and version. The server is asked once for each login."""
        if self._dialect is None or self._connection is None:
            version = self.rows("SELECT VERSION()", seconds=self._login_seconds)[0][0]
            self._dialect = ReplicationSqlDialect.from_version_string(str(version))
        return self._dialect

    def list_certificates(self) -> list[bytes]:
        """Return the certificates that the server has shown, in PEM and its own first. Without TLS there are none."""
        sock = cast("Parts", self._ensure_connected(0.0))._sock  # noqa: SLF001
        chain = sock.get_unverified_chain() if isinstance(sock, ssl.SSLSocket) else []
        return [ssl.DER_cert_to_PEM_cert(each).encode() for each in chain]

    def replica_status(self, *, seconds: float = 0.0) -> list[ReplicaStatus]:
        """Run SHOW REPLICA STATUS (or its equivalent), and return one status for each replication channel. The list is
        empty only if the server is not a replica.
        """
        rows = self.ask(self.get_sql_dialect().replica_status_statement, seconds=seconds)
        return [self._add_parallel_worker_error(ReplicaStatus.from_status_row(row), seconds) for row in rows]

    def list_table_names(self, rows: str, *arguments: object) -> set[QualifiedTableName]:
        """List the tables that these `rows` of `information_schema` are about, such as `tables WHERE ...`."""
        # Any further column would make MariaDB and MySQL 5.7 open each table.
        query = f"SELECT table_schema, table_name FROM information_schema.{rows}"  # noqa: S608
        return {QualifiedTableName(*map(decode_if_bytes, row)) for row in self.rows(query, arguments)}

    def read_executed_gtids(self) -> GtidSet:
        """Read all that the server has executed; on MariaDB, up to the last GTID of each writer."""
        if not self.get_sql_dialect().is_mariadb:
            return GtidSet.parse(self.rows("SELECT @@GLOBAL.gtid_executed")[0][0])
        logged, applied = self.rows("SELECT @@GLOBAL.gtid_binlog_state, @@GLOBAL.gtid_slave_pos")[0]
        return GtidSet.parse(logged).union(GtidSet.parse(applied))

    def read_current_user_grants(self) -> Grants:
        """Read the logged-in user's privileges with SHOW GRANTS."""
        try:
            lines = [row[0] for row in self.rows("SHOW GRANTS")]
        except ServerRefusedError as error:
            if error.code != _SKIP_GRANT_TABLES_ERROR_CODE:
                raise
            return ALL_PRIVILEGES_GRANTS
        return Grants.from_shown_lines(lines, account=str(self.rows("SELECT CURRENT_USER()")[0][0]))

    def require_privileges(
        self,
        needs: PrivilegeRequirements,
        *,
        error: type[KingbusError] = KingbusError,
        tables: Collection[QualifiedTableName] = (),
    ) -> None:
        """Raise `error` if the logged-in user lacks one of the needed privileges. The error's hint has the GRANT
        statements that fix it.
        """
        shown = self.variables(("super_read_only", "version", *PROVIDER_VARIABLES))
        provider = identify_provider(address=self.address, version=shown.get("version", ""), variables=shown)
        self.read_current_user_grants().require_privileges(
            needs,
            self.get_sql_dialect(),
            address=self.address,
            error=error,
            tables=tables,
            is_super_read_only=shown.get("super_read_only") == "ON",
            is_managed=provider is not None,
        )

    def stream_binlog_events(self, skipped: GtidSet) -> Generator[bytes]:
        """Open a separate connection, and yield the events of the server's binary log, except for the transactions in
        the GTID set `skipped`.

        MariaDB cannot skip an arbitrary set, so it starts after the GTID position that corresponds to `skipped`.
        """
        if not self.get_sql_dialect().is_mariadb:
            return self._stream(build_dump_by_gtid_set_command(skipped, server_id=0, flags=DumpFlag.NON_BLOCK))
        command = by_position("", FIRST_EVENT_POSITION, server_id=0, flags=DumpFlag.NON_BLOCK)
        return self._stream(command, f", @slave_connect_state = '{MariadbGtidPosition.from_gtid_set(skipped)}'")

    def stream_binlog_file(self, name: str) -> Generator[bytes]:
        """Open a separate connection, and yield the events from the beginning of the file `name` on."""
        return self._stream(by_position(name, FIRST_EVENT_POSITION, server_id=0, flags=DumpFlag.NON_BLOCK))

    def _stream(self, command: tuple[int, bytes], more_settings: str = "") -> Generator[bytes]:
        connection = self._log_in()
        parts = cast("Parts", connection)
        with contextlib.closing(connection), _translate_pymysql_errors(self.address):
            # Declare that this client understands binlog checksums, because a server with checksums otherwise refuses
            # the dump.
            connection.query("SET @master_binlog_checksum='NONE', @source_binlog_checksum='NONE'")
            connection.query(f"SET @mariadb_slave_capability = 4{more_settings}")
            parts._execute_command(*command)  # noqa: SLF001
            while not (packet := parts._read_packet()).is_eof_packet():  # noqa: SLF001
                yield packet.get_all_data()[1:]

    def _log_in(self) -> DriverConnection:
        """Log in, with the password file's other passwords if the server refuses the likeliest."""
        self._policy.check_address_approved(self.address)
        first = self._password.choose_for(self.address)
        try:
            return self._log_in_with(first)
        except ServerRefusedError as error:
            for other in self._password.list_alternatives(first) if error.code == ER_ACCESS_DENIED else ():
                with contextlib.suppress(ServerRefusedError):
                    connection = self._log_in_with(other)
                    self._password.note_accepted(self.address, other)
                    return connection
            raise

    def _log_in_with(self, password: Secret) -> DriverConnection:
        hint = "" if password else self.no_password_hint
        with naming_the_attempt(self.address), _translate_pymysql_errors(self.address, denied_hint=hint):
            connection = open_mysql_connection(
                Path(self.address) if self.address.startswith("/") else Address.parse(self.address),
                user=self._user,
                password=password,
                is_trusted=self._is_trusted,
                connect_seconds=self._login_seconds,
                read_seconds=self._login_seconds,
                write_seconds=self._seconds,
                policy=self._policy,
            )
            apply_standard_session_settings(cast("Parts", connection))
        cast("Parts", connection)._read_timeout = self._seconds  # noqa: SLF001
        return connection

    def _ensure_connected(self, seconds: float) -> DriverConnection:
        if self._connection is None:
            if not self._may_connect:
                raise ServerConnectionLostError(f"{self.address}: connection lost")
            self._connection, self._dialect = self._log_in(), None
            self._may_connect = self._reconnects
            self._after_login()
        cast("Parts", self._connection)._read_timeout = seconds or self._seconds  # noqa: SLF001
        return self._connection

    def _add_parallel_worker_error(self, channel: ReplicaStatus, seconds: float) -> ReplicaStatus:
        """Return the replica status `channel` with the error of the failed applier worker, read from
        performance_schema. With parallel replication, MySQL's replica status shows only the coordinator's generic
        error.
        """
        if not channel.apply_error or self.get_sql_dialect().is_mariadb:
            return channel
        try:
            failed = self.rows(_LAST_WORKER_ERROR_QUERY, (channel.name,), seconds=seconds)
        except ServerRefusedError:
            # If performance_schema cannot be queried for the failed replication worker's error, keep the generic error
            # from SHOW REPLICA STATUS.
            return channel
        return replace(channel, apply_error=ReplicationThreadError(*failed[0])) if failed else channel

    @contextlib.contextmanager
    def _close_connection_if_lost(self) -> Iterator[None]:
        """Translate PyMySQL's errors into kingbus's exceptions, and close the connection if it was lost.

        The connection is also closed after Ctrl-C, which may leave half a result unread, so that any cleanup statements
        run on a new connection.
        """
        try:
            with _translate_pymysql_errors(self.address):
                yield
        except ServerConnectionLostError, KeyboardInterrupt:
            self.close()
            raise


@contextlib.contextmanager
def _translate_pymysql_errors(address: str, *, denied_hint: str = "") -> Iterator[None]:
    try:
        yield
    except pymysql.err.MySQLError as error:
        code = error.args[0] if error.args and isinstance(error.args[0], int) else 0
        text = pymysql_error_text(error)
        if code not in _CONNECTION_LOST_ERROR_CODES:
            hint = denied_hint if code == ER_ACCESS_DENIED else ""
            raise ServerRefusedError(f"{address}: {text} (error {code})", code, hint=hint) from error
        raise ServerConnectionLostError(f"{address}: {text or 'connection lost'}") from error
    except OSError as error:
        raise ServerConnectionLostError(f"{address}: {error.strerror or error}") from error
    except ProtocolError as error:
        raise ServerConnectionLostError(f"{address}: {error.message}") from error
    except KingbusError:
        raise
    # Catch every other exception, because PyMySQL can raise almost anything for data that is not the MySQL protocol.
    except Exception as error:
        raise ServerConnectionLostError(
            f"the service at {address} does not answer as a MySQL server does ({error})"
        ) from error
