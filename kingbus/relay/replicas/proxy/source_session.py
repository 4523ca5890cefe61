"""Manages the session on the source server for a client whose queries the relay forwards there (`--queries-as`).

The session is opened for the first statement that needs the source. When it ends, the client's connection is closed at
once, as at the server. A silent new session would lack the client's locks and its consistent snapshot.

The source's responses are copied to the client as raw bytes, without parsing the MySQL packets. The relay therefore
does not know exactly where a response ends. Before it answers a command itself, it must call `wait_for_all_responses`,
because a client may send a command before reading the previous response.
"""

import secrets
import select
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, replace
from typing import Final

import trio

from kingbus.base.errors import KingbusError
from kingbus.mysql.protocol.answers import EndOfResponseMarkerQuery, looks_like_end_of_response
from kingbus.mysql.protocol.constants import Command
from kingbus.mysql.protocol.errors import MySQLError, source_session_ended_error
from kingbus.mysql.protocol.result_charsets import UTF8, Charset, charset_of_collation
from kingbus.mysql.servers.errors import SourceUnreachableError
from kingbus.mysql.servers.statement_link import (
    SOURCE_READ_BYTES_MAX,
    PassThroughConnection,
    SessionEndedError,
    set_short_keepalive,
)
from kingbus.mysql.servers.wire.driver import ClientSessionOptions
from kingbus.relay.accounts.users import QueryForwardingAccount
from kingbus.relay.replicas.connections import SLEEP, Connection
from kingbus.relay.replicas.proxy.source_access import HANG_CHECK_CACHE_SECONDS, SourceProxyConnector, SourceServer
from kingbus.relay.replicas.wire.streams import Stream

_DISCONNECT_CHECK_SECONDS: Final = 1.0
_KILL_SECONDS_MAX: Final = 2.0
_PING_AFTER_SECONDS: Final = 1.0
_OPTIONAL_LOGIN_TIMEOUT_SECONDS: Final = 2.0
"""The time limit in seconds for logging in to the source to forward a statement that the relay could also answer
itself. It is short because the CDC tool Maxwell gives up unless its binlog stream starts within 3 s.
"""
_DEFERRED_SET_COMMANDS_BYTES_MAX: Final = 16 << 10
COMMANDS_WITHOUT_ANSWER: Final = frozenset({Command.STMT_CLOSE, Command.STMT_SEND_LONG_DATA})

_UNREAD_RESULT_SECONDS_MAX: Final = 28800.0
"""The relay drops a client that leaves a forwarded query's result unread for this many seconds. The source's
net_write_timeout normally ends the query much earlier; this limit only frees the connection.
"""
_RESULT_BUFFERING_SECONDS: Final = 0.004
"""While copying a large query result from the source to a client, the relay pauses this many seconds after a small read
to let more data accumulate. Waking for each of the source's writes would cost more than the copying.
"""


class SourceResponseCopier:
    """Copies the source's responses to a client whose queries are forwarded to the source (`--queries-as`). Copying
    runs from the first forwarded command until `wait_for_all_responses` is called.

    The callback `rests` is called whenever the source seems to have answered every command.
    """

    def __init__(self, link: PassThroughConnection, client: Stream, rests: Callable[[], None]) -> None:
        self._link = link
        self._client = client
        self._rests = rests
        self._marker: EndOfResponseMarkerQuery | None = None
        self._ended = trio.Event()
        self._is_whole = True
        self._is_awaited = False
        # The bytes of the source's response that were copied to the client since the client's last command.
        self._copied = 0

    @property
    def is_idle(self) -> bool:
        """Whether the source seems to have answered all commands that were forwarded to it. This is a guess, because
        the copied responses are not parsed.
        """
        return self._is_whole and not self._is_awaited

    @property
    def can_send_error(self) -> bool:
        """Whether the relay may send the client an ERR packet now, which is so if the client awaits a response of which
        nothing has been sent yet.

        In the middle of a result from the source, the client could mistake the error for row data.
        """
        return self._is_whole and self._is_awaited

    def record_response_expected(self) -> None:
        """Record that the client has sent a command that the source will answer."""
        self._is_awaited, self._copied = True, 0

    async def run(self) -> None:
        """Copy the source's responses to the client until `wait_for_all_responses` ends the copying.

        Raises SourceUnreachableError if the connection to the source fails, and trio.BrokenResourceError if the
        client's connection fails.
        """
        while self._marker is None or not self._marker.answer:
            block = await self._link.receive_response_bytes()
            if self._marker is not None:
                block = self._marker.extract_earlier_responses(block)
            if block:
                await self._send_block_to_client(block)
        self._ended.set()

    async def _send_block_to_client(self, block: bytes) -> None:
        self._is_whole = self._is_awaited = False
        self._copied += len(block)
        with trio.move_on_after(_UNREAD_RESULT_SECONDS_MAX) as limit:
            await self._client.send_all(block)
        if limit.cancelled_caught:
            raise trio.BrokenResourceError("timed out because the client does not read the result of its query")
        self._is_whole = looks_like_end_of_response(block)
        if self.is_idle:
            self._rests()
        elif self._copied > SOURCE_READ_BYTES_MAX and len(block) < SOURCE_READ_BYTES_MAX:
            await trio.sleep(_RESULT_BUFFERING_SECONDS)

    async def wait_for_all_responses(self) -> tuple[Charset, Charset]:
        """Wait until the source has answered all forwarded commands and the responses have been copied to the client,
        after which `run` returns.

        Return the session's character sets for statements and results. Any forwarded statement may change them.
        """
        link, was_idle = self._link, self.is_idle
        if self._marker is None:
            self.record_response_expected()
            self._marker = EndOfResponseMarkerQuery(secrets.token_hex(16))
            await link.send(self._marker.command)
        with trio.move_on_after(link.seconds if was_idle else _UNREAD_RESULT_SECONDS_MAX):
            await self._ended.wait()
        if not self._ended.is_set():
            raise link.build_response_timeout_error()
        try:
            payloads = await link.read_response_payloads(self._marker.answer)
        except MySQLError as error:
            raise SessionEndedError(f"{link.address}: {error}") from error
        return self._marker.decode_charsets(payloads)


@dataclass(eq=False, repr=False)
class SourceSession:
    """The session on the source server in which one client's forwarded queries run. Call the other methods only while
    `run` is running.

    The methods raise MySQLError for failures after which the client may continue.
    """

    access: SourceProxyConnector
    account: Callable[[], QueryForwardingAccount]
    connection: Connection
    _: KW_ONLY
    traits: ClientSessionOptions
    login_database: bytes
    client: Stream
    socket: trio.socket.SocketType

    def __post_init__(self) -> None:
        assert self.connection.session is not None
        self._session = self.connection.session
        self._settings: list[bytes] = []
        self._server: SourceServer | None = None
        self._copy: SourceResponseCopier | None = None
        self._nursery: trio.Nursery | None = None
        self._failure: Exception | None = None
        self._next_try_at = float("-inf")
        self.link: PassThroughConnection | None = None

    @property
    def is_copying_responses(self) -> bool:
        """Whether a background task is currently copying the source's responses to the client whose queries are
        forwarded.
        """
        return self._copy is not None

    @property
    def is_source_still_answering(self) -> bool:
        """Whether the source seems to be still answering a forwarded command."""
        return self._copy is not None and not self._copy.is_idle

    @property
    def can_send_error(self) -> bool:
        """Whether the relay can send the client an ERR packet now without it landing in the middle of a result that is
        being copied from the source.
        """
        return self._copy is None or self._copy.can_send_error

    async def run[T](self, commands: Callable[[], Awaitable[T]]) -> T | None:
        """Run `commands`, the client's command loop, together with the tasks that serve its session on the source, and
        close that session afterwards.

        Return the loop's result. Raises the loop's exception, SessionEndedError if the session has ended, or MySQLError
        if the relay has given it up.
        """
        self.connection.kill_source_query = self._kill_running_query
        try:
            async with trio.open_nursery() as self._nursery:
                result = await self._run_and_record_failure(commands)
                self._nursery.cancel_scope.cancel()
        finally:
            self.connection.kill_source_query = None
            await self._close_source_connection()
        if isinstance(self._failure, SourceUnreachableError) and not isinstance(self._failure, SessionEndedError):
            raise source_session_ended_error(str(self._failure))
        if self._failure is not None:
            raise self._failure
        return result

    async def _run_and_record_failure[T](self, task: Callable[[], Awaitable[T]]) -> T | None:
        try:
            return await task()
        except Exception as error:  # noqa: BLE001 - `run` raises it, outside of the nursery
            assert self._nursery is not None
            self._failure = self._failure or error
            self._nursery.cancel_scope.cancel()
            return None

    async def watch_while_idle[T](self, read_command: Callable[[], Awaitable[T]]) -> T | None:
        """Return the client's next command, and notice meanwhile if the source ends the session."""
        if self.link is None or self._copy is not None:
            return await read_command()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._run_and_record_failure, self._pass_on_last_packet)
            command = await self._run_and_record_failure(read_command)
            nursery.cancel_scope.cancel()
        return command

    async def _pass_on_last_packet(self) -> None:
        """Wait for the end of the idle session. A server sends unasked only the error with which it closes one."""
        assert self.link is not None
        packet = await self.link.receive_response_bytes()
        with trio.move_on_after(_DISCONNECT_CHECK_SECONDS, shield=True):
            await self.client.send_all(packet)
        raise SessionEndedError(f"{self.link.address} has ended the idle session")

    async def keep_session_alive(self) -> None:
        """Restart the source's `wait_timeout`, because the client has sent a command that the relay answers.

        Call this only after the source has answered all earlier commands.
        """
        if self.link is not None and self.link.seconds_since_last_command >= _PING_AFTER_SECONDS:
            await self.link.ask(bytes((Command.PING,)))

    async def _close_source_connection(self) -> None:
        if self.link is None:
            return
        is_idle = not (self.is_source_still_answering or self.link.is_asking)
        self.link.close(is_idle=is_idle)
        if not self.is_source_still_answering:
            self._copy = None
        if not is_idle:
            # Also KILL the session on the source. A running statement that sends nothing would not notice the closed
            # connection, and would keep its locks.
            with trio.move_on_after(_KILL_SECONDS_MAX, shield=True), suppress(KingbusError):
                await self._send_kill_to_source("CONNECTION")

    async def _kill_running_query(self) -> None:
        is_asked = self._copy is not None or (self.link is not None and self.link.is_asking)
        if is_asked and self.connection.command != SLEEP:
            await self._send_kill_to_source("QUERY")

    async def _send_kill_to_source(self, what: str) -> None:
        assert self._server is not None
        assert self.link is not None
        await self.access.kill_forwarded_session(self._server, self.account(), self.link, what)

    def can_defer_set_statement(self, setting: bytes) -> bool:
        """Return whether this SET command can be kept for later instead of being forwarded now.
        That requires that the client has no session on the source yet, and that the kept commands stay within their
        size limit.
        """
        size = sum(map(len, self._settings)) + len(setting)
        return self.link is None and size <= _DEFERRED_SET_COMMANDS_BYTES_MAX

    def defer_set_command(self, setting: bytes) -> None:
        """Keep a client's SET command, to be executed on the source as soon as a session is opened there for the
        client's forwarded queries.
        """
        self._settings.append(setting)

    def drop_deferred_set_statements(self) -> None:
        """Discard the SET commands that were kept for the client's future session on the source, because the client has
        sent COM_RESET_CONNECTION.
        """
        self._settings.clear()

    @property
    def source_user_name(self) -> str:
        """The user name under which the client's forwarded queries run on the source server."""
        return self.account().user

    async def can_reach_source(self) -> bool:
        """Return whether the client's queries can be forwarded to the source. If the client has no session there yet,
        try to log in with a short timeout, unless a recent attempt failed.
        """
        if self.link is None and trio.current_time() >= self._next_try_at:
            try:
                opened = await self._open(_OPTIONAL_LOGIN_TIMEOUT_SECONDS)
            except MySQLError:
                self._next_try_at = trio.current_time() + HANG_CHECK_CACHE_SECONDS
            else:
                await self._start_session(*opened)
        return self.link is not None

    async def ensure_connected(self) -> PassThroughConnection:
        """Return the connection to the source, opening it if necessary."""
        if self.link is None:
            await self._start_session(*await self._open())
        self._check_source_unchanged()
        assert self.link is not None
        return self.link

    async def _open(self, seconds: float = 0) -> tuple[SourceServer, PassThroughConnection]:
        server = self.access.require_current_source()
        traits = replace(self.traits, charset=ClientSessionOptions().charset) if self._logs_in_as_utf8 else self.traits
        return server, await self.access.open_proxy_connection(server, self.account(), traits, seconds)

    @property
    def _logs_in_as_utf8(self) -> bool:
        """Whether the source would misread the account's name in the client's character set."""
        return not self.account().user.isascii() and charset_of_collation(self.traits.charset) is not UTF8

    async def _start_session(self, server: SourceServer, link: PassThroughConnection) -> None:
        try:
            await self._replay_session_settings(link)
        except BaseException:
            link.close()
            raise
        self._server, self.link = server, link
        set_short_keepalive(self.socket)
        assert self._nursery is not None
        self._nursery.start_soon(self._run_and_record_failure, self._watch_for_disconnect)
        self._nursery.start_soon(self._run_and_record_failure, self._watch_for_unresponsive_source)

    async def _replay_session_settings(self, link: PassThroughConnection) -> None:
        # Turn autocommit on in the new session on the source, whatever the source's default, because the relay told the
        # client at login that autocommit is on.
        await link.ask("SET autocommit = 1")
        if self._logs_in_as_utf8:
            names = ("character_set_client", "character_set_results", "collation_connection")
            await link.ask("SET " + ", ".join(f"{name} = {self.traits.charset}" for name in names))
        if self._session.database:
            await link.ask(bytes((Command.INIT_DB,)) + self.login_database)
        try:
            for setting in self._settings:
                await link.ask(setting)
        except MySQLError as error:
            raise SourceUnreachableError(
                f"the source {link.address} refuses a SET statement that this client sent earlier: {error}"
            ) from error
        self._settings.clear()

    def _check_source_unchanged(self) -> None:
        assert self._server is not None
        if not self.access.is_current_source(self._server):
            raise SessionEndedError(f"{self._server.address} is no longer the source, or a gap was accepted")

    async def _watch_for_disconnect(self) -> None:
        """Watch a client whose queries are forwarded, and raise an error to end its session on the source if the relay
        changes its source, the client's account becomes invalid, or the client disconnects.

        The client's socket is polled, because nothing reads it while the relay waits for the source.
        """
        poll = select.poll()
        poll.register(self.socket.fileno(), select.POLLRDHUP)
        while True:
            with trio.move_on_after(_DISCONNECT_CHECK_SECONDS):
                await self.access.changed().wait()
            self._check_source_unchanged()
            if self._copy is not None or self.connection.command == SLEEP:
                # Check that the client's account is still valid only while the client is idle or its results are being
                # copied. At other times the relay may be executing the user's own password change, which must not end
                # the session.
                self._session.revalidate_login()
            if poll.poll(0):
                raise trio.BrokenResourceError("the client has closed its connection to the relay")

    async def _watch_for_unresponsive_source(self) -> None:
        """Raise SourceUnreachableError if the source hangs while it runs a client's forwarded statement.

        A statement may legitimately take hours, so a silent source counts as hanging only if a test login gets no reply
        either.
        """
        link, server = self.link, self._server
        assert link is not None
        assert server is not None

        def is_overdue() -> bool:
            return self.is_source_still_answering and link.seconds_waiting_for_source >= HANG_CHECK_CACHE_SECONDS

        while True:
            await trio.sleep(_DISCONNECT_CHECK_SECONDS)
            is_frozen = is_overdue() and await self.access.is_frozen(server, self.account())
            # Check again that the source is still silent, because its response to the forwarded statement may have
            # arrived during the test login.
            if is_frozen and is_overdue():
                raise SourceUnreachableError(
                    f"{server.address} has sent nothing for {link.seconds_waiting_for_source:.0f} s, and does not "
                    "answer a new login"
                )

    async def forward_command(self, command: bytes) -> None:
        """Send a client's command to the source, connecting first if necessary. A background task copies the source's
        response to the client.
        """
        if self._copy is not None and command[0] not in COMMANDS_WITHOUT_ANSWER:
            self._copy.record_response_expected()
        link = await self.ensure_connected()
        if self._copy is None and command[0] not in COMMANDS_WITHOUT_ANSWER:
            self._copy = SourceResponseCopier(link, self.client, self._set_processlist_command_sleep)
            self._copy.record_response_expected()
            assert self._nursery is not None
            self._nursery.start_soon(self._run_and_record_failure, self._copy.run)
        await link.send(command)

    def _set_processlist_command_sleep(self) -> None:
        self.connection.set_current_command(SLEEP, now=self._session.clock())

    async def stop_copying_before_dump(self) -> None:
        """Stop copying the source's responses to the client, because the client has requested a binlog dump. If the
        source seems idle, wait only briefly for it to confirm that nothing is pending.
        """
        if self._copy is not None and self._copy.is_idle:
            with trio.move_on_after(_DISCONNECT_CHECK_SECONDS):
                await self.wait_for_all_responses()
            if self.can_send_error:
                self._copy = None
        if self._copy is not None:
            await self.wait_for_all_responses()

    async def wait_for_all_responses(self) -> None:
        """Wait until the source has answered all forwarded commands, so that the relay may itself write to the client
        or query the source.
        """
        if self._copy is not None:
            client, results = await self._copy.wait_for_all_responses()
            self._session.system_variables.use_charsets(client, results)
            self._copy = None

    async def get_file_name_mapper(self, *, is_optional: bool = False) -> Callable[[str], str]:
        """Return a function that converts the source's binlog file names to the names under which the relay serves
        those files. Call this only after the source has answered all earlier commands.
        """
        assert self._server is not None
        assert self.link is not None
        mapper = await self.access.get_file_name_mapper(self._server, self.link, is_optional=is_optional)
        self._check_source_unchanged()
        return mapper
