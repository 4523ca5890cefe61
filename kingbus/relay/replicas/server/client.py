"""Serves one MySQL client of the relay, from the login through its commands to its binlog stream.

`client_login` handles the login, `relay.sql.queries` or `pass_through` the SQL statements, and `client_dump` the binlog
stream. An error ends only this connection.
"""

import math
from dataclasses import replace

import trio

from kingbus.base.log import get_logger
from kingbus.base.net.connection_limits import ConnectionSlot
from kingbus.mysql.binlog.mariadb_gtid import MARIADB
from kingbus.mysql.protocol.commands import (
    BinlogDumpCommand,
    BinlogDumpGtidCommand,
    CloseStatementCommand,
    ExecuteStatement,
    InitDbCommand,
    PingCommand,
    PrepareStatement,
    QueryCommand,
    QuitCommand,
    RegisterReplicaCommand,
    ResetConnectionCommand,
    ResetStatementCommand,
    SetOptionCommand,
    StatisticsCommand,
    UnknownCommand,
)
from kingbus.mysql.protocol.constants import (
    PROBE_USER_PREFIX,
    REPLICA_LOGIN_TEST_BINLOG_NAME,
    SQL_BEHAVIOR_CAPABILITIES,
)
from kingbus.mysql.protocol.errors import (
    MySQLError,
    ProtocolError,
    access_denied_error,
    fatal_dump_error,
    greeted_as_mysql_error,
    server_shutdown_error,
    source_version_unknown_error,
    unknown_command_error,
)
from kingbus.mysql.protocol.resultset import ResultSet
from kingbus.mysql.protocol.server import ConnectionPhase, ProtocolEvent, SendToClient
from kingbus.mysql.protocol.versions import parse_server_version
from kingbus.mysql.servers.statement_link import SessionEndedError
from kingbus.mysql.servers.wire.driver import ClientSessionOptions
from kingbus.relay.accounts.users import REPLICATION, QueryForwardingAccount
from kingbus.relay.replicas.connections import PROCESSLIST_INFO_CHARACTERS_MAX, QUERY, SLEEP, Connection
from kingbus.relay.replicas.proxy.pass_through import ClientCommandRouter
from kingbus.relay.replicas.proxy.source_session import SourceSession
from kingbus.relay.replicas.server.client_dump import (
    ReplicaBinlogStreamer,
    build_dump_request,
    build_identity_only_request,
)
from kingbus.relay.replicas.server.client_login import ClientAuthenticator
from kingbus.relay.replicas.server.client_wire import ClientGoneError, ClientProtocolStream
from kingbus.relay.replicas.server.context import ServerContext
from kingbus.relay.replicas.server.served_properties import FALLBACK_SERVER_VERSION
from kingbus.relay.retention.replica_needs import classify_replica_refusal
from kingbus.relay.sql.audit_text import describe_kill_for_audit
from kingbus.relay.sql.prepared import PreparedStatements
from kingbus.relay.sql.queries import execute_sql_statement
from kingbus.relay.sql.session import Session

CLIENT_IDLE_SECONDS_MAX = 28800.0
"""MySQL's wait_timeout: an idle connection is closed after this time."""
ERROR_DELIVERY_SECONDS_MAX = 30.0
"""After a client's login has become invalid, its connection stays open for up to this many seconds. A MySQL
client shows an error only as the reply to a command, so the relay waits for the next command.
"""
REFUSAL_REPORT_SECONDS_MAX = 2.0
"""The time limit in seconds for telling the other relay nodes that a replica's request for the binlog was refused."""
_FIRST_VERSION_WITH_MARIADB_GTIDS = (10,)
"""A MariaDB replica looks only at the number in the greeting to see whether its source has GTIDs."""

_log = get_logger("binlog_server")


class MySQLClientHandler:
    """Serves one MySQL client connection to the relay: sends the greeting, checks the login, answers commands, and
    streams the binlog if the client requests it.
    """

    def __init__(
        self, server: ServerContext, connection: Connection, stream: trio.SocketStream, slot: ConnectionSlot
    ) -> None:
        self._connection = connection
        self._wire = ClientProtocolStream(server, connection, stream)
        self._protocol = self._wire.protocol
        self._greeting_channel, self._greeting_version = server.channel, server.properties.version
        self._login = ClientAuthenticator(server, connection, self._wire, slot)
        self._passing: ClientCommandRouter | None = None
        self._prepared = PreparedStatements()

    @property
    def server(self) -> ServerContext:
        """The binlog server that currently owns the connection. A login may move the connection to the server of
        another replication channel.
        """
        return self._login.server

    async def run(self) -> None:
        """Serve the MySQL client until it disconnects or its connection is cancelled. The caller closes the socket."""
        try:
            with self._connection.scope:
                await self._serve_client()
            if self._connection.is_server_stopping and self._connection.command == SLEEP:
                # The server is stopping. Send the shutdown error only to an idle client, because a busy client may have
                # received half a packet. A binlog dump is simply disconnected.
                await self._send_final_error(server_shutdown_error())
        except ClientGoneError, trio.BrokenResourceError, trio.ClosedResourceError:
            return

    async def _serve_client(self) -> None:
        try:
            await self._wire.send(self._protocol.greeting())
            if await self._login.run() and (command := await self._serve_until_dump_command()):
                await self._serve_dump_command(command)
        except ProtocolError as error:
            _log.info("a client violated the protocol", host=self._connection.host, error=error.message)
            if self._wire.compressed is not None:
                self._wire.compressed.continue_frame_numbering()
            await self._send_final_error(error)

    async def _send_final_error(self, error: MySQLError) -> None:
        """Send the client an ERR packet before its connection is closed, unless a query result from the source is only
        partly copied, which the error would corrupt.
        """
        if self._passing is None or self._passing.source.can_send_error:
            await self._wire.send_final_error(error)

    @property
    def _logged_in_session(self) -> Session:
        assert self._connection.session is not None
        return self._connection.session

    async def _serve_until_dump_command(self) -> BinlogDumpCommand | BinlogDumpGtidCommand | None:
        """Answer the client's commands until it sends COM_BINLOG_DUMP or COM_BINLOG_DUMP_GTID, and return that command.
        Return None if the connection must be closed instead.
        """
        source = self._create_source_session()
        try:
            if source is None:
                return await self._run_command_loop()
            self._passing = ClientCommandRouter(
                source,
                self._protocol,
                self._logged_in_session,
                ask_relay=self._execute_sql_on_relay,
                send_result=self._wire.send_result,
                is_greeted=self.server.connections.forwards_queries_to_source,
            )
            return await source.run(self._run_command_loop)
        except SessionEndedError as error:
            # Add no error of the relay's own: drivers repeat a query after a lost connection, but not after an error.
            _log.info("a session was ended", user=self._login.user, reason=str(error))
            return None
        except ProtocolError:
            raise
        except MySQLError as error:
            _log.info("a session was ended", user=self._login.user, reason=error.message)
            if (
                source is not None and source.is_source_still_answering
            ) or await self._wait_until_client_awaits_reply():
                await self._send_final_error(error)
            return None

    async def _wait_until_client_awaits_reply(self) -> bool:
        """After the client's session has failed, wait up to ERROR_DELIVERY_SECONDS_MAX for its next command, and return
        whether it now awaits a reply.

        A MySQL client shows an error only if it arrives as the reply to a command.
        """
        with trio.move_on_after(ERROR_DELIVERY_SECONDS_MAX):
            if self._protocol.phase is ConnectionPhase.COMMAND and not self._wire.is_sending:
                await self._read_command()
        return self._protocol.phase is ConnectionPhase.ANSWER

    async def _read_command(self) -> ProtocolEvent:
        variables = self._logged_in_session.system_variables
        self._protocol.use_charsets(variables.client_charset, variables.result_charset)
        while isinstance(event := await self._wire.event(), SendToClient):
            await self._wire.send(event.data)
        if self._wire.compressed is not None:
            self._wire.compressed.continue_frame_numbering()
        return event

    def _create_source_session(self) -> SourceSession | None:
        login, access = self._connection.account_at_login, self.server.source_access
        if login is None or login.query_forwarding_account is None or access is None:
            return None
        at_login = login.query_forwarding_account

        def account() -> QueryForwardingAccount:
            """Return the source account under which this user's queries are forwarded. The account is looked up anew on
            each call, because its password is encrypted again when the cluster key changes.
            """
            now = self.server.users.find_current_user_record(login)
            return (
                now.query_forwarding_account
                if now and now.query_forwarding_account and now.query_forwarding_account == at_login
                else at_login
            )

        traits = ClientSessionOptions(
            capability_flags=self._protocol.capabilities & SQL_BEHAVIOR_CAPABILITIES,
            charset=self._protocol.client_collation_id,
        )
        return SourceSession(
            access,
            account,
            self._connection,
            traits=traits,
            login_database=self._protocol.encoded_database,
            client=self._wire.stream,
            socket=self._wire.socket,
        )

    async def _run_command_loop(self) -> BinlogDumpCommand | BinlogDumpGtidCommand | None:
        passing = self._passing
        while True:
            if passing is None or not passing.source.is_source_still_answering:
                self._connection.set_current_command(SLEEP, now=self.server.clock())
            event: ProtocolEvent | None = None
            # Apply no idle timeout while the source's responses to forwarded queries are being copied to the client. A
            # query may run longer than the timeout, and the source's own wait_timeout ends an idle session.
            is_copying = passing is not None and passing.source.is_copying_responses
            with trio.move_on_after(math.inf if is_copying else CLIENT_IDLE_SECONDS_MAX):
                event = await (
                    self._read_command() if passing is None else passing.source.watch_while_idle(self._read_command)
                )
            if event is None or isinstance(event, QuitCommand):
                return None
            self._login.check_still_valid()
            if isinstance(event, BinlogDumpCommand | BinlogDumpGtidCommand):
                if passing is not None:
                    await passing.source.stop_copying_before_dump()
                return event
            await self._respond_to_command(event)

    async def _respond_to_command(self, event: ProtocolEvent) -> None:
        data = None
        if self._passing is not None:
            info = _sql_text_for_processlist(event.sql) if isinstance(event, QueryCommand) else ""
            self._connection.set_current_command(QUERY, now=self.server.clock(), info=info)
            data = await self._passing.handle_command(event)
        if data is None:
            data = await self._build_local_command_reply(event)
        if data:
            await self._wire.send(data)

    async def _build_local_command_reply(self, event: ProtocolEvent) -> bytes:
        protocol = self._protocol
        try:
            match event:
                case QueryCommand(sql=sql):
                    return await self._execute_and_encode_result(sql)
                case PrepareStatement(sql=sql):
                    return protocol.build_prepare_ok_response(self._prepared.prepare_statement(sql))
                case ExecuteStatement(statement_id=statement_id):
                    return await self._execute_and_encode_result(self._prepared.text(statement_id), binary=True)
                case CloseStatementCommand(statement_id=statement_id):
                    self._prepared.close(statement_id)
                    return protocol.finish_command_without_response()
                case ResetStatementCommand(statement_id=statement_id):
                    self._prepared.text(statement_id)
                    return protocol.build_ok_response()
                case PingCommand():
                    return protocol.build_ok_response()
                case InitDbCommand(name=name):
                    self._logged_in_session.use_database(name)
                    return protocol.build_ok_response()
                case ResetConnectionCommand():
                    self._logged_in_session.reset()
                    self._prepared.clear()
                    protocol.status = self._logged_in_session.status
                    return protocol.build_ok_response()
                case SetOptionCommand():
                    return protocol.send_eof()
                case StatisticsCommand():
                    return protocol.build_plain_text_response(self._format_com_statistics_reply())
                case RegisterReplicaCommand():
                    return self._register_replica(event)
                case UnknownCommand():
                    raise unknown_command_error()
                case _:
                    raise AssertionError(event)
        except MySQLError as error:
            return protocol.build_error_response(error)

    async def _execute_sql_on_relay(self, sql: str) -> ResultSet | None:
        self._connection.set_current_command(QUERY, now=self.server.clock(), info=_sql_text_for_processlist(sql))
        result = await execute_sql_statement(sql, session=self._logged_in_session, connections=self.server.connections)
        self._refuse_mariadb_replica_greeted_as_mysql()
        await self._write_kill_to_audit_log()
        other, self._connection.kill_query_target = self._connection.kill_query_target, None
        if other is not None and other.kill_source_query is not None:
            await other.kill_source_query()
        return result

    def _refuse_mariadb_replica_greeted_as_mysql(self) -> None:
        """Make a MariaDB replica connect again if it was greeted with a MySQL version, and its source may be MariaDB.

        Right after it has set @mariadb_slave_capability, a replica that was greeted with a MySQL version switches to
        Using_Gtid=No for good. It would then apply the log from the first file, whatever its GTID position. The test
        login of `setup apply` comes this early on purpose, and reads nothing.
        """
        if (
            not (self._login.is_server and self._logged_in_session.user_variables.uses_mariadb_dump_flags)
            or self._connection.user.startswith(PROBE_USER_PREFIX)
            or parse_server_version(self._greeting_version).numbers >= _FIRST_VERSION_WITH_MARIADB_GTIDS
        ):
            return
        properties, is_moved = self.server.properties, self.server.channel != self._greeting_channel
        if is_moved and properties.flavor == MARIADB:
            raise greeted_as_mysql_error(
                "Connect it to a port of its own channel, which this command opens: "
                f"kingbus server start --addr HOST:PORT --channel {properties.channel_name}"
            )
        if (properties.version if is_moved else self._greeting_version) == FALLBACK_SERVER_VERSION:
            raise source_version_unknown_error()
        if properties.flavor == MARIADB:
            raise greeted_as_mysql_error("Remove server.version from the configuration of this relay node")

    async def _execute_and_encode_result(self, sql: str, *, binary: bool = False) -> bytes:
        result = await self._execute_sql_on_relay(sql)
        self._protocol.status = self._logged_in_session.status
        if result is not None:
            charset = self._logged_in_session.system_variables.result_charset
            await self._wire.send_result(result, binary=binary, charset=charset)
            return b""
        return self._protocol.build_ok_response(warnings=len(self._logged_in_session.warning_notes))

    async def _write_kill_to_audit_log(self) -> None:
        killed, self._connection.killed = self._connection.killed, None
        if killed is not None:
            change = describe_kill_for_audit(killed.thread_id, killed.user, killed.host)
            await self._logged_in_session.properties.administration.write_audit_log_entry(
                change, by=self._logged_in_session, refusal=""
            )

    def _format_com_statistics_reply(self) -> str:
        connections = self.server.connections
        return f"Uptime: {connections.uptime_seconds()}  Threads: {len(connections)}"

    def _register_replica(self, event: RegisterReplicaCommand) -> bytes:
        session = self._logged_in_session
        if REPLICATION not in session.rights:
            # Refuse with error 1045 (access denied), as a MySQL source does for COM_REGISTER_SLAVE from a user without
            # the REPLICATION SLAVE privilege. Only COM_BINLOG_DUMP gets error 1227.
            self._login.record_replica_connect_attempt(is_refused=True)
            raise access_denied_error(session.user, session.host, using_password=True)
        self._connection.replica_registration = event
        return self._protocol.build_ok_response()

    async def _serve_dump_command(self, command: BinlogDumpCommand | BinlogDumpGtidCommand) -> None:
        """Handle COM_BINLOG_DUMP or COM_BINLOG_DUMP_GTID: check the client's privilege, and stream the binlog until the
        stream ends or fails. The connection is always closed afterwards.
        """
        # Treat the client as a database server only if it also sent COM_REGISTER_SLAVE, because other programs may send
        # the same connection attributes as a server.
        is_server = self._login.is_server and self._connection.replica_registration is not None
        try:
            self._logged_in_session.require_any_right(REPLICATION, privilege="REPLICATION SLAVE")
            request = build_dump_request(command, self._logged_in_session, is_server=is_server)
            request = replace(request, end=self._connection.end, program=self._connection.program)
        except MySQLError as error:
            sender = build_identity_only_request(command, self._logged_in_session, is_server=is_server)
            self.server.connections.record_refused_dump(self._connection, sender, error)
            await self._report_and_send_dump_error(error)
            return
        self._login.record_replica_connect_attempt(is_refused=False)
        if request.file_name == REPLICA_LOGIN_TEST_BINLOG_NAME:
            # This special file name means that kingbus is only testing whether a replica can log in. Answer before the
            # dump is registered, because registering would end that replica's real dump and record a disconnect.
            await self._send_final_error(fatal_dump_error("The trial login of kingbus has succeeded"))
            return
        self._protocol.begin_dump(command)
        dump = ReplicaBinlogStreamer(self.server, self._connection, self._wire.stream, request)
        try:
            with dump.register_while_running():
                if await dump.run():
                    self._protocol.continue_at_sequence_id(dump.next_sequence)
                    await self._wire.send(self._protocol.build_end_of_dump_packet())
        except MySQLError as error:
            self._protocol.continue_at_sequence_id(dump.next_sequence)
            await self._report_and_send_dump_error(error)

    async def _report_and_send_dump_error(self, error: MySQLError) -> None:
        """Send the replica the error that ends its binlog stream. If the error stops replication for good (1236), first
        tell the other relay nodes, so that the stopped replica is still known if this node dies.
        """
        try:
            if classify_replica_refusal(error):
                with trio.move_on_after(REFUSAL_REPORT_SECONDS_MAX):
                    await self.server.tell_members()
        finally:
            await self._send_final_error(error)


def _sql_text_for_processlist(sql: str) -> str:
    """Return the text to show for a statement in SHOW PROCESSLIST. Only SHOW and SELECT statements are shown, because
    others may contain a password.
    """
    first = sql.lstrip()[:6].upper()
    return sql[: PROCESSLIST_INFO_CHARACTERS_MAX + 1] if first.startswith(("SHOW", "SELECT")) else ""
