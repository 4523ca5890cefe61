"""The connection to a source: connect, log in, start the dump, read.

Up to the dump command PyMySQL's blocking code runs in a thread; after it the socket is
non-blocking and read on the event loop. Must not know what the dump's bytes mean.

Cancelling a call shuts the socket down, which wakes the thread that waits on it.
"""

import contextlib
import select
import socket
import ssl
from collections.abc import Callable, Sequence
from ssl import SSLSocket
from typing import Any, Final, TypeVar, cast

import pymysql
import trio
from pymysql.connections import Connection

from kingbus.binlog.gtid import GtidSet
from kingbus.inputs.addresses import IMPOSSIBLE_HOST, Address
from kingbus.mysql.compression import Algorithm
from kingbus.mysql.constants import Command
from kingbus.mysql.errors import ProtocolError
from kingbus.net import idle_reads
from kingbus.pb.command_pb2 import TlsOptions
from kingbus.problems import Problem
from kingbus.security.secrets import Secret
from kingbus.servers.errors import (
    SourceDownError,
    SourcePrivilegeError,
    SourceUnfitError,
    SourceUnreachableError,
)
from kingbus.servers.questions import SPARE_IDLE_SECONDS, Questions
from kingbus.servers.reader import Reader
from kingbus.servers.server_info import (
    ANSWER_SECONDS,
    Pulse,
    Replication,
    SourceInfo,
    SourceSettings,
    SpareAccount,
)
from kingbus.servers.session_settings import set_up_session
from kingbus.servers.survey import Survey, ask_survey
from kingbus.servers.wire.commands import register_command
from kingbus.servers.wire.compressed_socket import CompressedSocket
from kingbus.servers.wire.driver import (
    ClientsConnection,
    ClientTraits,
    CompressedConnection,
    GuardedConnection,
    Parts,
    set_tls,
)
from kingbus.servers.wire.driver_errors import first_cause, reason_of, with_mapped_errors
from kingbus.servers.wire.tls import SourceContexts
from kingbus.texts import sql_string

CONNECT_SECONDS_MAX: Final = 9.0
"""For the TCP connection. Less than the time of a check, so that a check can tell a missing host
from a source that is slow to greet, for example because its DNS does not answer."""

HEARTBEAT_SECONDS: Final = 1.0
"""Short, so that a frozen source shows within seconds."""
SILENCE_SECONDS_MAX: Final = 30.0
"""The least time for which a dump may be silent. It is `connect-timeout` if that is longer, because
a source sends nothing while it searches for the beginning of a dump."""

_THREADS_MAX: Final = 1000
"""Threads that wait for sources: a few for each channel. They are not taken from trio's own 40,
which other tasks need to look up host names."""
_threads = trio.CapacityLimiter(_THREADS_MAX)

_PRIVILEGE_CODES: Final = frozenset((1044, 1045, 1227))
"""Errors by which servers of different versions refuse a user who may not replicate."""

_T = TypeVar("_T")


class SourceConnection:
    """One connection to a source; made by `open`."""

    def __init__(
        self, connection: "Connection[Any]", address: str, user: str, seconds: float
    ) -> None:
        self._connection = connection
        self._user = user
        self._silence_max = max(seconds, SILENCE_SECONDS_MAX)
        self._parts = cast("Parts", connection)
        self._questions = Questions(connection, address)
        self._socket: socket.socket | CompressedSocket | None = None
        self._is_sending = False
        self._poll: select.poll | None = None
        self.address = address
        self.is_spare = False
        self.registered: tuple[str, int] | None = None
        """Host and port that `register` reported to the source."""

    @classmethod
    async def open(
        cls,
        address: str,
        *,
        user: str,
        password: Secret,
        tls: TlsOptions,
        is_trusted: bool = False,
        compression: str = "",
        seconds: float = ANSWER_SECONDS,
        contexts: SourceContexts | None = None,
        traits: ClientTraits | None = None,
        port: int = 0,
    ) -> "SourceConnection":
        """Connects and logs in. `compression` is empty, zlib or zstd; the source must support it.
        `contexts` keeps those of TLS from one connection to the next. For `is_trusted` see
        `clear_login`. A connection with `traits` is for a client's statements, and not compressed.

        The source has `seconds` for each step and, later, for each answer. A `port` is dialled in
        place of the address's own; see `extra_port`.

        Raises SourceUnreachableError, SourceRefusedError (with the source's own text) and
        SourceUnfitError (TLS files).
        """
        try:
            target = Address.parse(address)
        except ValueError as error:
            raise SourceUnfitError(f"source address {address!r} {error}") from None
        target = Address(host=target.host, port=port) if port else target
        is_encrypted = tls.mode != "disabled"
        options: dict[str, Any] = {
            "host": target.host,
            "port": target.port,
            "user": user,
            # Bytes: PyMySQL would encode text in latin-1, and MySQL's are UTF-8.
            "password": password.reveal().encode(),
            "charset": "utf8mb4",
            "autocommit": None,
            "read_timeout": seconds,
            "write_timeout": seconds,
            "program_name": "kingbus",
            "ssl_disabled": True,  # `set_tls` enables it
            "is_trusted": is_trusted,
            "tls_mode": tls.mode,
            "defer_connect": True,
        }
        connection: Connection[Any]
        if traits is not None:
            connection = ClientsConnection(traits, **options)
        elif compression:
            connection = CompressedConnection(Algorithm(compression), **options)
        else:
            connection = GuardedConnection(**options)
        self = cls(connection, address, user, seconds)
        if is_encrypted:
            # In a thread: loading the system's CA certificates takes a tenth of a second.
            context = await trio.to_thread.run_sync((contexts or SourceContexts()).context, tls)
            set_tls(self._parts, tls, context)
        opened = await _connect(target, min(seconds, CONNECT_SECONDS_MAX))
        opened.settimeout(seconds)

        def log_in() -> None:
            self._parts.connect(opened)
            if traits is None:
                self._set_up_session()

        try:
            with opened.dup() as twin:  # TLS takes the descriptor away from `opened`
                await _in_thread(twin, lambda: with_mapped_errors(address, log_in))
        except BaseException:
            self._parts._force_close()  # noqa: SLF001
            opened.close()
            raise
        return self

    def _set_up_session(self) -> None:
        """Apply our session settings, unless the source refuses them.

        A source may be another relay or a proxy that serves replicas, but knows few variables.
        """
        try:
            set_up_session(self._parts)
        except pymysql.err.MySQLError:
            if not self._connection.open:
                raise

    # -- asking -----------------------------------------------------------------------------

    async def ask(self, *, replica_uuid: str, heartbeat_seconds: float) -> SourceInfo:
        """Send what a replica sends before it registers: queries and settings.

        Raises SourceUnreachableError, SourceRefusedError.
        """
        return await self._run(
            lambda: self._questions.info(
                replica_uuid=replica_uuid, heartbeat_seconds=heartbeat_seconds
            )
        )

    @property
    def is_encrypted(self) -> bool:
        """Whether it uses TLS; with the mode `preferred`, the source decides."""
        used = self._parts._sock  # noqa: SLF001
        return isinstance(used.plain if isinstance(used, CompressedSocket) else used, SSLSocket)

    async def gtid_sets(self) -> tuple[GtidSet, GtidSet, GtidSet]:
        """The source's gtid_executed, gtid_purged and gtid_owned, now."""
        return await self._run(self._questions.gtid_sets)

    async def introduce(self, *, replica_uuid: str) -> None:
        """Tells the source which replica this is, on a connection that only registers."""
        await self._run(lambda: self._questions.introduce(replica_uuid))

    async def settings(self) -> SourceSettings:
        """The settings that can change while the source is connected."""
        return await self._run(self._questions.settings)

    async def is_read_only(self) -> bool:
        return await self._run(self._questions.is_read_only)

    async def started(self) -> int:
        return await self._run(self._questions.started)

    async def read(self, ask: Callable[[Reader], _T]) -> _T:
        """Run a function with blocking queries on this connection, in a thread."""
        return await self._run(lambda: ask(self._questions))

    async def is_over_limit(self) -> bool:
        """Tell whether this connection may be the one that is reserved for administrators."""
        return await self._run(self._questions.is_over_limit)

    async def extra_port(self) -> int:
        """Ask for the port that bypasses the server's thread pool; 0 if there is none to use."""
        return await self._run(self._questions.extra_port)

    async def lockout(self) -> Problem | None:
        """Report if this account may not use the connection that is reserved for administrators."""
        return await self._run(self._questions.lockout)

    async def make_spare(self) -> SpareAccount:
        """After `ask`: from now on, `ask` sends nothing that a waiting commit can block."""
        self.is_spare = True
        return await self._run(self._questions.make_spare)

    async def ping(self) -> bool:
        """Like `is_read_only`, but waits for as long as the source keeps a spare connection."""
        parts = self._parts
        usual, parts._read_timeout = parts._read_timeout, SPARE_IDLE_SECONDS  # noqa: SLF001
        try:
            return await self.is_read_only()
        finally:
            parts._read_timeout = usual  # noqa: SLF001

    async def pulse(self) -> Pulse:
        """Whether the server takes writes, and whether its commits wait for replicas."""
        return await self._run(self._questions.pulse)

    async def replication(self, files: Sequence[str]) -> Replication:
        """Whether the server replicates. `files` are of the servers that it may replicate from."""
        return await self._run(lambda: self._questions.replication(files))

    async def survey(self) -> Survey:
        """What an operator should know before this source is stored."""
        return await self._run(lambda: ask_survey(self._questions))

    async def newest_end(self) -> tuple[str, int]:
        """Name and size of the file that the source is writing.

        Needs the privilege REPLICATION CLIENT.
        """
        return await self._run(self._questions.newest_end)

    async def has_place(self, file: str, position: int) -> bool:
        """Whether the source's binary log goes up to this place, or further."""
        return await self._run(lambda: self._questions.has_place(file, position))

    async def begins_empty(self) -> bool:
        """Whether a dump by GTID set would leave out the source's first files, which are empty."""
        return await self._run(self._questions.begins_empty)

    async def request_semi_sync(self) -> str:
        """Asks for semi-sync: "source" or "master" as the source's plugin is named, "" without one.

        A source with the plugin sends its two bytes from then on, whether it is enabled or not.
        """
        return await self._run(self._questions.request_semi_sync)

    async def end_former_dump(self, server_id: int) -> None:
        """End this replica's previous dump at MariaDB; call it before a semi-sync dump."""
        await self._run(lambda: self._questions.end_former_dump(server_id))

    async def register(self, *, server_id: int, host: str, port: int) -> None:
        """COM_REGISTER_SLAVE, which also fails if the user may not replicate."""
        body = register_command(server_id=server_id, host=host, port=port)

        def register() -> None:
            self._parts._execute_command(Command.REGISTER_SLAVE, body)  # noqa: SLF001
            try:
                self._parts._read_ok_packet()  # noqa: SLF001
            except pymysql.err.MySQLError as error:
                if error.args[:1] and error.args[0] in _PRIVILEGE_CODES:
                    raise SourcePrivilegeError(
                        f"{self.address}: user {self._user!r} lacks the privilege REPLICATION SLAVE"
                        f" (error {error.args[0]}: {error.args[-1]})",
                        hint="At the source: "
                        f"GRANT REPLICATION SLAVE ON *.* TO {sql_string(self._user)}",
                    ) from error
                raise

        await self._run(register)
        self.registered = host, port

    async def go_on_from(self, position: str) -> None:
        """Tells MariaDB what the relay has, so that the dump starts after it."""
        await self._run(lambda: self._questions.go_on_from(position))

    # -- a client's statements --------------------------------------------------------------

    async def server_uuid(self) -> str:
        """Which server this is."""
        return await self._run(self._questions.server_uuid)

    @property
    def greeting(self) -> tuple[int, str]:
        """The connection's id at the source, and the source's version."""
        return self._parts.server_thread_id[0], self._parts.server_version

    def take_socket(self) -> socket.socket:
        """The socket, which no longer blocks; only `close` may follow."""
        opened = self._parts._sock  # noqa: SLF001
        assert isinstance(opened, socket.socket), "it is open, and not compressed"
        opened.setblocking(False)
        self._socket = opened
        return opened

    # -- the dump ---------------------------------------------------------------------------

    async def start_dump(self, command: int, body: bytes) -> None:
        """Sends a dump command; then use only the methods below."""

        def send() -> None:
            self._parts._execute_command(command, body)  # noqa: SLF001

        await self._run(send)
        opened = self._parts._sock  # noqa: SLF001
        assert opened is not None, "the command was sent"
        opened.setblocking(False)
        self._socket = opened
        if isinstance(opened, socket.socket):  # a compressed one has a buffer of its own
            self._poll = select.poll()
            self._poll.register(opened, select.POLLIN)

    def read_now(self, room: memoryview) -> int | None:
        """Bytes read into `room`: None if there is nothing yet, 0 if the source has closed.

        A TLS connection gives at most one record, 16 KiB. Raises SourceUnreachableError.
        """
        assert self._socket is not None, "the dump was started"
        try:
            return self._socket.recv_into(room)
        except (BlockingIOError, ssl.SSLWantReadError):
            return None
        except (ssl.SSLZeroReturnError, ssl.SSLEOFError):
            return 0
        except OSError as error:
            raise SourceUnreachableError(f"{self.address}: connection lost ({error})") from error
        except ProtocolError as error:
            raise SourceUnreachableError(f"{self.address}: {error.message}") from error

    async def wait_readable(self) -> None:
        """Wait until there is something to read.

        Raises SourceUnreachableError if the source is silent for too long.
        """
        assert self._socket is not None, "the dump was started"
        with trio.move_on_after(self._silence_max):
            await trio.lowlevel.wait_readable(self._socket)
            return
        raise SourceUnreachableError(
            f"{self.address}: nothing was received for {self._silence_max:.0f} s, not even a "
            "heartbeat"
        )

    async def readable(self, read: Callable[[], bool]) -> bool:
        """Like `idle_reads.wait_readable`, for a caller that limits the wait itself."""
        assert self._socket is not None, "the dump was started"
        return await idle_reads.wait_readable(self._socket.fileno(), read)

    def has_more(self) -> bool:
        """Whether `read_now` may give more, after a read that left room.

        Much cheaper than the exception of a read that finds nothing.
        """
        return self._poll is None or bool(self._poll.poll(0))

    def send_steady(self, data: bytes) -> int:
        """Sends what the socket takes at once, and returns how many bytes; never raises.

        The rest must be the next thing given to `send`, which also reports a lost connection.
        """
        if self._is_sending or not isinstance(self._socket, socket.socket):
            return 0
        try:
            return self._socket.send(data)
        except OSError:
            return 0

    async def send(self, data: bytes) -> None:
        """Sends to the source during a dump; one caller at a time. Waits only if it has to.

        Raises SourceUnreachableError, also after a cancelled call that may have sent only a part.
        """
        assert self._socket is not None, "the dump was started"
        assert not isinstance(self._socket, CompressedSocket), "see unfit_config"
        if self._is_sending:
            raise SourceUnreachableError(f"{self.address}: an earlier packet is incomplete")
        self._is_sending = True
        rest, deadline = memoryview(data), trio.current_time() + SILENCE_SECONDS_MAX
        while rest:
            try:
                rest = rest[self._socket.send(rest) :]
            except (BlockingIOError, ssl.SSLWantWriteError):
                with trio.move_on_at(deadline):
                    await trio.lowlevel.wait_writable(self._socket)
                    continue
                raise SourceUnreachableError(
                    f"{self.address}: accepted no data for {SILENCE_SECONDS_MAX:.0f} s"
                ) from None
            except OSError as error:
                raise SourceUnreachableError(
                    f"{self.address}: connection lost ({error})"
                ) from error
        self._is_sending = False

    def close(self) -> None:
        """Sends COM_QUIT unless a dump was started, as a real replica does, and closes."""
        if self._socket is not None:
            self._parts._force_close()  # noqa: SLF001
        else:
            with contextlib.suppress(pymysql.err.MySQLError):
                self._connection.close()

    async def _run(self, call: Callable[[], _T]) -> _T:
        opened = self._parts._sock  # noqa: SLF001
        if opened is None:
            raise SourceUnreachableError(f"{self.address}: connection lost")
        return await _in_thread(opened, lambda: with_mapped_errors(self.address, call))


async def _connect(target: Address, seconds: float) -> socket.socket:
    """A connected, blocking socket; raises SourceUnreachableError."""
    try:
        with trio.fail_after(seconds):
            stream = await trio.open_tcp_stream(target.host, target.port)
    except trio.TooSlowError:
        raise SourceUnreachableError(f"{target}: no connection within {seconds:.0f} s") from None
    except UnicodeError:
        raise SourceUnreachableError(f"{target}: {IMPOSSIBLE_HOST}") from None
    except OSError as error:
        is_down = isinstance(first_cause(error), ConnectionRefusedError)
        kind = SourceDownError if is_down else SourceUnreachableError
        raise kind(f"{target}: {reason_of(error)}") from error
    opened = socket.socket(fileno=stream.socket.detach())
    opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    return opened


async def _in_thread(opened: socket.socket | CompressedSocket, call: Callable[[], _T]) -> _T:
    """Runs a blocking call on a socket; a cancellation shuts the socket down and waits for it."""

    async def wake_when_cancelled() -> None:
        try:
            await trio.sleep_forever()
        finally:
            if not is_done:
                with contextlib.suppress(OSError):
                    opened.shutdown(socket.SHUT_RDWR)

    is_done = False
    outcome: list[_T] = []
    failure: list[Exception] = []

    def run() -> None:
        try:
            outcome.append(call())
        except Exception as error:  # noqa: BLE001 - raised again below, outside of the nursery
            failure.append(error)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(wake_when_cancelled)
        await trio.to_thread.run_sync(run, limiter=_threads)
        is_done = True
        nursery.cancel_scope.cancel()
    if failure:
        raise failure[0]
    return outcome[0]
