"""The connection with which the relay replicates from a source: it connects, logs in, starts the binlog dump, and reads
it.

Up to the dump command, PyMySQL's blocking code runs in a thread. After that command the socket is non-blocking and is
read on the event loop. This module must not depend on what the dump's bytes mean.

Cancelling a call shuts the socket down, which wakes the thread that waits on the socket.
"""

import contextlib
import select
import socket
import ssl
from collections.abc import Callable, Coroutine
from functools import partial
from ssl import SSLSocket
from typing import Any, Concatenate, Final, cast

import pymysql
import trio
from pymysql.connections import Connection

from kingbus.base.delay import own_delay
from kingbus.base.inputs.addresses import INVALID_HOST_MESSAGE, Address
from kingbus.base.net import idle_reads, resolver
from kingbus.base.pb.command_pb2 import TlsOptions
from kingbus.base.security.secrets import Secret
from kingbus.base.texts import quote_sql_string
from kingbus.mysql.protocol.compression import CompressionAlgorithm
from kingbus.mysql.protocol.constants import Command
from kingbus.mysql.protocol.errors import ProtocolError
from kingbus.mysql.protocol.versions import parse_server_version
from kingbus.mysql.servers.errors import (
    ReplicationImpossibleError,
    ServerError,
    SourceDownError,
    SourceLoginError,
    SourcePrivilegeError,
    SourceUnreachableError,
    naming_the_attempt,
)
from kingbus.mysql.servers.hourly_limits import QUERIES_LIMIT, PollBudget, read_hourly_limits
from kingbus.mysql.servers.login_tokens import RdsTokens, explain_refused_token, require_tls_for_token
from kingbus.mysql.servers.questions import STANDBY_WAIT_TIMEOUT_SECONDS, SourceQueries
from kingbus.mysql.servers.reader import ServerQueries
from kingbus.mysql.servers.server_info import DEFAULT_SOURCE_TIMEOUT_SECONDS, StandbyConnectionAccount
from kingbus.mysql.servers.session_settings import LoginOrigin, apply_standard_session_settings
from kingbus.mysql.servers.survey import read_binlog_filters, read_source_configuration_report
from kingbus.mysql.servers.wire.commands import build_register_replica_body
from kingbus.mysql.servers.wire.compressed_socket import CompressedSocket
from kingbus.mysql.servers.wire.driver import (
    ClientProxyConnection,
    ClientSessionOptions,
    CompressedConnection,
    DriverConnection,
    Parts,
    PasswordWithholdingConnection,
    enable_connection_tls,
    waiting_for_token,
)
from kingbus.mysql.servers.wire.driver_errors import (
    call_translating_pymysql_errors,
    os_error_message,
    underlying_os_error,
)
from kingbus.mysql.servers.wire.tls import SourceTlsContextCache

TCP_CONNECT_SECONDS_MAX: Final = 9.0
"""The timeout for opening the TCP connection to a source server. It is shorter than the 10 s limit for checking a
source, so that the check can tell an unreachable host from a server that is slow to send its greeting.
"""

SOURCE_HEARTBEAT_PERIOD_SECONDS: Final = 1.0
"""The heartbeat period that is requested from the source. It is short, so that a frozen source is noticed within
seconds.
"""
DUMP_SILENCE_SECONDS_MAX: Final = 30.0
"""How long the source may send nothing on a replication connection before the connection counts as lost. A longer
`connect-timeout` overrides this, because a source is silent while it searches its binlog for the start position.
"""

_SOURCE_THREADS_MAX: Final = 1000
"""The maximum number of threads for blocking calls to source servers. These threads have their own limiter, so that
they cannot use up trio's 40 default threads, which DNS look-ups need.
"""
_source_thread_limiter = trio.CapacityLimiter(_SOURCE_THREADS_MAX)

_ER_UNKNOWN_ERROR: Final = 1105
_MISSING_PRIVILEGE_ERROR_CODES: Final = frozenset((1044, 1045, 1227))
"""The MySQL error codes with which different server versions refuse a user that lacks the privilege
REPLICATION SLAVE.
"""


def _in_thread[**P, T](
    query: Callable[Concatenate[SourceQueries, P], T],
) -> Callable[Concatenate[SourceConnection, P], Coroutine[Any, Any, T]]:
    """Turn a blocking query into a method of `SourceConnection`, which runs it in a worker thread."""

    async def run(self: SourceConnection, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await self._run(lambda: query(self._questions, *args, **kwargs))

    return run


class SourceConnection:
    """A connection to the source database server, for querying its state and then receiving its binlog. Create
    instances with `open`.
    """

    def __init__(self, connection: Connection[Any], address: str, user: str, seconds: float) -> None:
        self._connection = connection
        self._user = user
        self._silence_max = max(seconds, DUMP_SILENCE_SECONDS_MAX)
        self._parts = cast("Parts", connection)
        self._questions = SourceQueries(connection, address)
        self._socket: socket.socket | CompressedSocket | None = None
        self._is_sending = False
        self._deferred_registration = b""
        self._poll: select.poll | None = None
        self.address = address
        self.is_spare = False
        self.budget: PollBudget | None = None
        """Where this connection's queries are counted."""
        self._counted = 0
        self._has_query_limit = False
        self.registered: tuple[str, int] | None = None
        """The host and port that were reported to the source with COM_REGISTER_SLAVE, or None before the
        registration.
        """

    @classmethod
    async def open(
        cls,
        address: str,
        *,
        user: str,
        password: Secret | RdsTokens,
        tls: TlsOptions,
        is_trusted: bool = False,
        compression: str = "",
        seconds: float = DEFAULT_SOURCE_TIMEOUT_SECONDS,
        contexts: SourceTlsContextCache | None = None,
        traits: ClientSessionOptions | None = None,
        port: int = 0,
        is_bare: bool = False,
    ) -> SourceConnection:
        """Connect to a source database server and log in.

        `compression` is empty, zlib or zstd, and the source must support it. `contexts` caches TLS contexts between
        connections. `is_trusted` affects whether the server may be sent the actual password (see `clear_login`).
        `traits` holds the capabilities and character set of a client whose statements will be forwarded; such a
        connection is not compressed. `seconds` is the timeout for each login step and each later answer. `port`
        overrides the port in `address`. With `RdsTokens` for a password, the login uses a fresh token, and needs TLS.
        A connection that `is_bare` sends no statement to set up its session, and is only good for `is_server`.

        Raises SourceUnreachableError, SourceRefusedError with the source's own message, and ReplicationImpossibleError
        for unusable TLS files.
        """
        try:
            target = Address.parse(address)
        except ValueError as error:
            raise ReplicationImpossibleError(f"source address {address!r} {error}") from None
        target = Address(host=target.host, port=port) if port else target
        has_token = isinstance(password, RdsTokens)
        if isinstance(password, RdsTokens):
            tls = require_tls_for_token(tls)
            with waiting_for_token():
                password = await password.sign(target, user)
        is_encrypted = tls.mode != "disabled"
        options: dict[str, Any] = {
            "host": target.host,
            "port": target.port,
            "user": user,
            # Pass bytes, because PyMySQL would encode text as latin-1, while MySQL's passwords are UTF-8.
            "password": password.reveal().encode(),
            "charset": "utf8mb4",
            "autocommit": None,
            "read_timeout": seconds,
            "write_timeout": seconds,
            "program_name": "kingbus",
            # Disable PyMySQL's own TLS setup, because `enable_connection_tls` configures TLS afterwards.
            "ssl_disabled": True,
            "is_trusted": is_trusted,
            "tls_mode": tls.mode,
            "defer_connect": True,
        }
        origin = LoginOrigin(target, user)
        while True:
            connection: PasswordWithholdingConnection
            if traits is not None:
                connection = ClientProxyConnection(traits, **options)
            elif compression:
                connection = CompressedConnection(CompressionAlgorithm(compression), **options)
            else:
                connection = PasswordWithholdingConnection(**options)
            connection.sets_names = not is_bare
            self = cls(connection, address, user, seconds)
            if is_encrypted:
                # Use a thread, because loading the system's CA certificates takes a tenth of a second.
                context = await trio.to_thread.run_sync((contexts or SourceTlsContextCache()).get_tls_context, tls)
                enable_connection_tls(self._parts, tls, context)
            try:
                with naming_the_attempt(str(target)):
                    await self._log_in(target, origin.address, seconds, sets_up_session=traits is None and not is_bare)
            except ServerError as error:
                if origin.switch_after(error.code):
                    continue
                if has_token and isinstance(error, SourceLoginError):
                    raise explain_refused_token(error) from error
                raise
            else:
                origin.note_success()
                return self

    async def _log_in(self, target: Address, origin: str | None, seconds: float, *, sets_up_session: bool) -> None:
        opened = await _open_tcp_socket(target, origin, min(seconds, TCP_CONNECT_SECONDS_MAX))
        opened.settimeout(seconds)

        def log_in() -> None:
            self._parts.connect(opened)
            if sets_up_session:
                self._set_up_session()

        try:
            # Duplicate the socket so that a cancellation can shut it down, because the TLS handshake takes the
            # descriptor away from `opened`.
            with opened.dup() as twin:
                await _run_cancellable_in_thread(twin, lambda: call_translating_pymysql_errors(self.address, log_in))
        except BaseException:
            self._parts._force_close()  # noqa: SLF001
            opened.close()
            raise

    def _set_up_session(self) -> None:
        """Set kingbus's standard session variables, such as `sql_mode` and `time_zone`, and ignore an SQL error.

        The source may be another relay or a proxy that serves binlogs but does not know these variables.
        """
        try:
            apply_standard_session_settings(self._parts)
        except pymysql.err.MySQLError:
            if not self._connection.open:
                raise

    # The queries of a source, under the names of their asynchronous forms.
    ask = _in_thread(SourceQueries.info)
    gtid_sets = _in_thread(SourceQueries.gtid_sets)
    gtid_sets_at_once = _in_thread(SourceQueries.gtid_sets_at_once)
    is_server = _in_thread(SourceQueries.is_server)
    hourly_limits = _in_thread(read_hourly_limits)
    has_purged = _in_thread(SourceQueries.has_purged)
    introduce = _in_thread(SourceQueries.announce_replica_uuid)
    settings = _in_thread(SourceQueries.query_source_settings)
    is_read_only = _in_thread(SourceQueries.is_read_only)
    query_start_time = _in_thread(SourceQueries.query_start_time)
    exceeds_max_connections = _in_thread(SourceQueries.exceeds_max_connections)
    extra_port = _in_thread(SourceQueries.extra_port)
    find_login_lockout_problem = _in_thread(SourceQueries.find_login_lockout_problem)
    pulse = _in_thread(SourceQueries.poll_commit_state)
    light_pulse = _in_thread(SourceQueries.poll_lightly)
    wait_for_running_commit = _in_thread(SourceQueries.wait_for_running_commit)
    is_commit_waited_for = _in_thread(SourceQueries.is_commit_waited_for)
    replication = _in_thread(SourceQueries.read_replication_state)
    survey_source_settings = _in_thread(read_source_configuration_report)
    newest_binlog_end = _in_thread(SourceQueries.newest_binlog_end)
    binlog_filters = _in_thread(read_binlog_filters)
    reaches_position = _in_thread(SourceQueries.reaches_position)
    ends_at = _in_thread(SourceQueries.ends_at)
    is_oldest_binlog_empty = _in_thread(SourceQueries.is_oldest_binlog_empty)
    request_semi_sync = _in_thread(SourceQueries.request_semi_sync)
    kill_previous_dump = _in_thread(SourceQueries.kill_previous_dump)
    set_gtid_start_position = _in_thread(SourceQueries.set_gtid_start_position)
    server_uuid = _in_thread(SourceQueries.server_uuid)

    @property
    def driver(self) -> DriverConnection:
        """The blocking connection, for a thread that takes it over."""
        return self._connection

    @property
    def is_encrypted(self) -> bool:
        """Whether the connection uses TLS. With the mode `preferred`, that depends on the source."""
        used = self._parts._sock  # noqa: SLF001
        return isinstance(used.underlying_socket if isinstance(used, CompressedSocket) else used, SSLSocket)

    async def run_queries_in_thread[T](self, ask: Callable[[ServerQueries], T]) -> T:
        """Call `ask` in a worker thread, passing it an object that runs blocking queries on this connection, and return
        its result.
        """
        return await self._run(lambda: ask(self._questions))

    async def prepare_as_spare(self) -> StandbyConnectionAccount:
        """Prepare this connection to stay open as a spare, which the relay uses if the source stops accepting logins.
        `ask` must have been called once before.

        Afterwards `ask` avoids statements such as SHOW VARIABLES, which can hang behind a commit that waits for a
        semi-sync acknowledgement.
        """
        self.is_spare = True
        limits = await self.hourly_limits()
        self._has_query_limit = limits is not None and QUERIES_LIMIT in limits.values
        return await self._run(self._questions.prepare_as_spare)

    async def ping_and_check_read_only(self, *, is_wanted: bool = True) -> bool | None:
        """Check that this idle connection to the source still works, by reading `read_only`, and return that value.

        The read timeout is raised to the session's `wait_timeout` for this query. Unless the value `is_wanted`, an
        account with an hourly limit sends COM_PING, which the server does not count, and None is returned.
        """
        parts = self._parts
        usual, parts._read_timeout = parts._read_timeout, STANDBY_WAIT_TIMEOUT_SECONDS  # noqa: SLF001
        try:
            if self._has_query_limit and not is_wanted:
                await self._run(lambda: self._connection.ping(reconnect=False))
                return None
            return await self.is_read_only()
        finally:
            parts._read_timeout = usual  # noqa: SLF001

    async def allow_long_pauses(self, seconds: int) -> None:
        """Keep the source from ending a dump that is not read, for so long.

        A server purges no file that a dump has yet to send. So a node that hangs keeps it from purging for as long.
        """
        statement = f"SET SESSION net_write_timeout = {seconds}"
        await self._run(lambda: self._questions.run_first_accepted_statement(statement))

    async def register(self, *, server_id: int, host: str, port: int, is_for_dump: bool = False) -> None:
        """Send COM_REGISTER_SLAVE. Raises SourcePrivilegeError if the user may not replicate.

        An old MySQL can crash after a registration that no binlog dump follows (see `keeps_dead_replica_entries`). At
        such a server this method only checks the privilege. With `is_for_dump`, `start_dump` then registers immediately
        before it requests the dump.
        """
        build = partial(build_register_replica_body, server_id=server_id, host=host, port=port)
        is_probe = parse_server_version(self._parts.server_version).keeps_dead_replica_entries
        await self._run(partial(self._send_registration, build(is_probe=is_probe), is_probe))
        if is_probe and is_for_dump:
            self._deferred_registration = build()
        self.registered = host, port

    def _send_registration(self, body: bytes, is_probe: bool) -> None:
        self._parts._execute_command(Command.REGISTER_SLAVE, body)  # noqa: SLF001
        try:
            self._parts._read_ok_packet()  # noqa: SLF001
        except pymysql.err.MySQLError as error:
            code = error.args[0] if error.args else None
            if code in _MISSING_PRIVILEGE_ERROR_CODES:
                grant = f"GRANT REPLICATION SLAVE ON *.* TO {quote_sql_string(self._user)}"
                raise SourcePrivilegeError(
                    f"{self.address}: user {self._user!r} lacks the privilege REPLICATION SLAVE"
                    f" (error {code}: {error.args[-1]})",
                    hint=f"At the source, if every replica has this account: {grant}"
                    if self._questions.is_managed
                    else f"At the source and each candidate: SET sql_log_bin = 0; {grant}; SET sql_log_bin = 1",
                ) from error
            if not (is_probe and code == _ER_UNKNOWN_ERROR):
                raise

    # The following methods support connections that forward a client's statements to the source.

    @property
    def thread_id_and_version(self) -> tuple[int, str]:
        """The connection id and the server version that the source sent in its handshake."""
        return self._parts.server_thread_id[0], self._parts.server_version

    def detach_nonblocking_socket(self) -> socket.socket:
        """Switch the connection's socket to non-blocking mode and return it, so that the caller can exchange packets
        directly. Afterwards only `close` may be called on this object.
        """
        opened = self._parts._sock  # noqa: SLF001
        assert isinstance(opened, socket.socket), "it is open, and not compressed"
        opened.setblocking(False)
        self._socket = opened
        return opened

    async def start_dump(self, command: int, body: bytes) -> None:
        """Send a COM_BINLOG_DUMP or COM_BINLOG_DUMP_GTID command to the source, and make the socket non-blocking.
        Afterwards the connection can only read binlog events, send semi-sync acknowledgements, and close.
        """

        def send() -> None:
            if self._deferred_registration:
                self._send_registration(self._deferred_registration, is_probe=False)
            self._parts._execute_command(command, body)  # noqa: SLF001

        await self._run(send)
        opened = self._parts._sock  # noqa: SLF001
        assert opened is not None, "the command was sent"
        opened.setblocking(False)
        self._socket = opened
        # Poll only a plain socket. `CompressedSocket` buffers decompressed data, which `select.poll` would not see.
        if isinstance(opened, socket.socket):
            self._poll = select.poll()
            self._poll.register(opened, select.POLLIN)

    def read_without_waiting(self, room: memoryview) -> int | None:
        """Read available data into `room` without waiting, and return the number of bytes.

        Returns None if nothing has arrived, and 0 if the source has closed the connection. A TLS connection yields at
        most one record, which is 16 KiB. Raises SourceUnreachableError.
        """
        assert self._socket is not None, "the dump was started"
        try:
            return self._socket.recv_into(room)
        except BlockingIOError, ssl.SSLWantReadError:
            return None
        except ssl.SSLZeroReturnError, ssl.SSLEOFError:
            return 0
        except OSError as error:
            raise SourceUnreachableError(f"{self.address}: connection lost ({error})") from error
        except ProtocolError as error:
            raise SourceUnreachableError(f"{self.address}: {error.message}") from error

    async def wait_readable(self) -> None:
        """Wait until the source has sent more binlog data. Raises SourceUnreachableError if not even a heartbeat
        arrives within the timeout.
        """
        assert self._socket is not None, "the dump was started"
        with own_delay.move_on_after(self._silence_max):
            await trio.lowlevel.wait_readable(self._socket)
            return
        raise SourceUnreachableError(
            f"{self.address}: nothing was received for {self._silence_max:.0f} s, not even a heartbeat"
        )

    async def readable(self, read: Callable[[], bool]) -> bool:
        """Wait, without a timeout, until the source has sent more binlog data. The caller must limit the wait.

        The callback `read` and the result are those of `idle_reads.wait_readable`, which does the waiting.
        """
        assert self._socket is not None, "the dump was started"
        return await idle_reads.wait_readable(self._socket.fileno(), read)

    def has_buffered_data(self) -> bool:
        """Return whether more data from the source may be readable without blocking. Polling is much cheaper than the
        exception raised by a read that finds nothing.
        """
        return self._poll is None or bool(self._poll.poll(0))

    def send_without_waiting(self, data: bytes) -> int:
        """Send as much of `data` to the source as the socket accepts without blocking, and return the number of bytes
        sent. Never raises.

        The caller must pass any remaining bytes to `send` next, which also reports a lost connection.
        """
        if self._is_sending or not isinstance(self._socket, socket.socket):
            return 0
        try:
            return self._socket.send(data)
        except OSError:
            return 0

    async def send(self, data: bytes) -> None:
        """Send `data`, such as a semi-sync acknowledgement, to the source while the binlog is streaming. Only one task
        may send at a time.

        Raises SourceUnreachableError if the connection is lost, or if an earlier call was cancelled and may have sent
        only part of a packet.
        """
        assert self._socket is not None, "the dump was started"
        assert not isinstance(self._socket, CompressedSocket), "see `source_config_problem`"
        if self._is_sending:
            raise SourceUnreachableError(
                f"{self.address}: cannot send to the source, because an earlier packet is "
                "incomplete after an interrupted send"
            )
        self._is_sending = True
        rest, began_at = memoryview(data), trio.current_time()
        while rest:
            try:
                rest = rest[self._socket.send(rest) :]
            except BlockingIOError, ssl.SSLWantWriteError:
                with own_delay.move_on_after(DUMP_SILENCE_SECONDS_MAX - own_delay.seconds_since(began_at)):
                    await trio.lowlevel.wait_writable(self._socket)
                    continue
                raise SourceUnreachableError(
                    f"{self.address}: accepted no data for {DUMP_SILENCE_SECONDS_MAX:.0f} s"
                ) from None
            except OSError as error:
                raise SourceUnreachableError(f"{self.address}: connection lost ({error})") from error
        self._is_sending = False

    def close(self) -> None:
        """Close the connection. Like a real replica, first send COM_QUIT unless a dump was started."""
        if self._socket is not None:
            self._parts._force_close()  # noqa: SLF001
        else:
            with contextlib.suppress(pymysql.err.MySQLError):
                self._connection.close()

    async def _run[T](self, call: Callable[[], T]) -> T:
        opened = self._parts._sock  # noqa: SLF001
        if opened is None:
            raise SourceUnreachableError(f"{self.address}: connection lost")
        try:
            return await _run_cancellable_in_thread(opened, lambda: call_translating_pymysql_errors(self.address, call))
        finally:
            if self.budget is not None:
                self.budget.spend(QUERIES_LIMIT, self._questions.sent - self._counted)
                self._counted = self._questions.sent


async def _open_tcp_socket(target: Address, origin: str | None, seconds: float) -> socket.socket:
    """Open a TCP connection and return its socket. Raises SourceUnreachableError."""
    await resolver.wait_for_address(str(target))
    try:
        with own_delay.fail_after(seconds):
            stream = await trio.open_tcp_stream(target.host, target.port, local_address=origin)
    except trio.TooSlowError:
        raise SourceUnreachableError(f"{target}: no connection within {seconds:.0f} s") from None
    except UnicodeError:
        raise SourceUnreachableError(f"{target}: {INVALID_HOST_MESSAGE}") from None
    except OSError as error:
        is_down = isinstance(underlying_os_error(error), ConnectionRefusedError)
        kind = SourceDownError if is_down else SourceUnreachableError
        raise kind(f"{target}: {os_error_message(error)}") from error
    opened = socket.socket(fileno=stream.socket.detach())
    opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    return opened


async def _run_cancellable_in_thread[T](opened: socket.socket | CompressedSocket, call: Callable[[], T]) -> T:
    """Run a blocking socket call in a thread. A cancellation shuts the socket down and waits for the thread."""

    def shut_down(_raise_cancel: object = None) -> trio.lowlevel.Abort:
        with contextlib.suppress(OSError):
            opened.shutdown(socket.SHUT_RDWR)
        return trio.lowlevel.Abort.FAILED

    def deliver(result: Any) -> None:
        with contextlib.suppress(trio.RunFinishedError):
            token.run_sync_soon(trio.lowlevel.reschedule, task, result)

    # `trio.to_thread` would need a second task to notice the cancellation, which costs more than a ping itself.
    task, token = trio.lowlevel.current_task(), trio.lowlevel.current_trio_token()
    try:
        async with _source_thread_limiter:
            await trio.lowlevel.checkpoint_if_cancelled()
            trio.lowlevel.start_thread_soon(partial(task.context.copy().run, call), deliver)
            try:
                return cast("T", await trio.lowlevel.wait_task_rescheduled(shut_down))
            finally:
                await trio.lowlevel.checkpoint_if_cancelled()
    except trio.Cancelled:
        shut_down()
        raise
