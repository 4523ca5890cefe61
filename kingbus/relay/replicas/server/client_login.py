"""Handles a MySQL client's login to the relay: the TLS handshake, the password check, delays after failed logins, and
the creation of the session.
"""

import ssl

import trio

from kingbus.base import metrics
from kingbus.base.log import get_logger
from kingbus.base.net.connection_limits import ConnectionSlot
from kingbus.base.security.requirement import ConnectionTlsProperties, secured
from kingbus.mysql.protocol import programs
from kingbus.mysql.protocol.constants import PACKET_FORMAT_CAPABILITIES
from kingbus.mysql.protocol.errors import MySQLError, access_denied_error, internal_error, node_catching_up_error
from kingbus.mysql.protocol.result_charsets import charset_of_collation
from kingbus.mysql.protocol.server import (
    ConnectionPhase,
    LoginAccepted,
    LoginRefused,
    LoginRequest,
    PasswordCheckRequest,
    ProtocolEvent,
    SendToClient,
    TlsRequested,
)
from kingbus.relay.accounts.users import RelayUserAccount
from kingbus.relay.replicas.connections import Connection
from kingbus.relay.replicas.server.client_wire import ClientProtocolStream
from kingbus.relay.replicas.server.context import ServerContext
from kingbus.relay.replicas.server.session_rights import revalidate_session_account
from kingbus.relay.replicas.wire.compressed_stream import CompressedStream
from kingbus.relay.replicas.wire.secure_stream import accept_tls
from kingbus.relay.sql.session import Session

LOGIN_SECONDS_MAX = 10.0
"""The time limit for a login, like MySQL's connect_timeout."""


_log = get_logger("binlog_server")


class ClientAuthenticator:
    """Authenticates one MySQL client connection and creates its session.

    The attribute `server` changes if the user account belongs to another replication channel's listener.
    """

    def __init__(
        self, server: ServerContext, connection: Connection, wire: ClientProtocolStream, slot: ConnectionSlot
    ) -> None:
        self.server = server
        self._connection = connection
        self._wire = wire
        self._protocol = wire.protocol
        self._slot = slot
        # Whether the client's connection attributes identify it as a MySQL or MariaDB server, and not a tool or CDC
        # connector.
        self.is_server = False
        self._is_prompt = False
        self._replica = ""
        # This is the client's process id if the client is a Percona Toolkit program, and otherwise empty. Those
        # programs repeat a refused login, and the repeats are recognized by this id.
        self._tool_process = ""
        self.user = ""
        # Whether the client was asked for its password in caching_sha2_password's full authentication and has not
        # answered. Disconnecting at this point counts as a failed login.
        self._owes_password = False
        self._delayed_seconds = 0.0

    async def run(self) -> bool:
        """Authenticate the MySQL client within LOGIN_SECONDS_MAX, and return whether the login succeeded.

        Raises ClientGoneError if the client disconnects, and ProtocolError for invalid packets.
        """
        try:
            with trio.move_on_after(LOGIN_SECONDS_MAX):
                return await self._authenticate()
        finally:
            if self._owes_password and not self._connection.is_server_stopping:
                self._record_failure_and_get_delay(self.user, reason="the client did not complete the login")
        _log.info("a client took too long to log in", host=self._connection.host)
        return False

    async def _authenticate(self) -> bool:
        users, connection = self.server.users, self._connection
        found: RelayUserAccount | None = None
        account = users.build_auth_account("", None)
        while True:
            match await self._read_login_event():
                case TlsRequested(tls_handshake_prefix=unread):
                    context, fingerprint = self.server.login_tls_context, self.server.fingerprint
                    assert context is not None
                    connection.secured = await self._start_tls(context, unread)
                    self._protocol.continue_login_after_tls(fingerprint)
                case LoginRequest(user=user, attributes=attributes, user_as_utf8=user_as_utf8):
                    self.user = user
                    self.is_server = programs.is_server(attributes)
                    connection.program = programs.classify_program(attributes)
                    self._is_prompt = programs.is_command_line_client(attributes)
                    self._replica = programs.replica_channel_fingerprint(attributes, self._connection.host)
                    self._tool_process = programs.percona_toolkit_process_id(attributes)
                    if self._is_repeated_percona_tool_login():
                        return await self._refuse_repeated_login()
                    if self.server.knows_accounts and not await self.server.knows_accounts():
                        await self._wire.send_final_error(node_catching_up_error())
                        return False
                    found = users.find_account_for_login(user, self._connection.host)
                    if found is None and user_as_utf8 != user:
                        found = users.find_account_for_login(user_as_utf8, self._connection.host)
                    account = users.build_auth_account(user, found)
                    passes_through = found is not None and found.query_forwarding_account is not None
                    self._protocol.authenticate_against_account(account, passes_through=passes_through)
                case PasswordCheckRequest(password=password):
                    self._slot.mark_active()
                    matches = await trio.to_thread.run_sync(
                        users.is_password_correct, account, password, limiter=self.server.password_limiter
                    )
                    if matches and found is not None:
                        users.cache_fast_auth_digest(found, password)
                    self._slot.mark_idle()
                    self._protocol.report_password_check_result(matches=matches)
                case LoginAccepted(database=database):
                    assert found is not None, "it has a password"
                    self._owes_password = False
                    return await self._complete_login(found, database)
                case LoginRefused() as refused:
                    self._owes_password = False
                    return await self._refuse_login(refused)
                case event:
                    raise AssertionError(event)

    async def _start_tls(self, context: ssl.SSLContext, unread: bytes) -> ConnectionTlsProperties:
        """Perform the TLS handshake with the client, switch the connection to TLS, and return the negotiated details.
        Raises trio.BrokenResourceError if the handshake fails.
        """
        try:
            self._wire.stream, negotiated = await accept_tls(self._wire.stream, context, unread=unread)
        except trio.BrokenResourceError as error:
            if isinstance(error.__cause__, ssl.SSLCertVerificationError):
                _log.warning(
                    "a client's certificate was refused",
                    host=self._connection.host,
                    reason=error.__cause__.verify_message,
                    hint="issue a new client certificate with `kingbus ca issue`, or from "
                    "your own CA if tls.server.ca is set",
                )
            elif isinstance(error.__cause__, ssl.SSLError):
                _log.info(
                    "a client's TLS handshake failed",
                    host=self._connection.host,
                    reason=error.__cause__.reason or str(error.__cause__),
                )
            raise
        return secured(*negotiated)

    async def _complete_login(self, login: RelayUserAccount, database: str) -> bool:
        connection = self._connection
        reason = ""
        if self.server.revoked.is_certificate_revoked(connection.secured):
            reason = f"the certificate {connection.secured.subject} was revoked"
        elif not login.require.is_met_by_connection(connection.secured):
            reason = f"it requires {login.require}, the client has {connection.secured}"
        if reason:
            refused = LoginRefused(user=login.name, using_password=True, error=None)
            return await self._refuse_login(refused, reason=reason)
        connection.account_at_login, connection.end = login, login.end
        await self._delay_login(self.server.failed_logins.record_success_get_delay(connection.host))
        if not self._move_connection_to_user_channel(login):
            await self._wire.send_final_error(access_denied_error(login.name, connection.host, using_password=True))
            return False
        server = self.server
        if server.has_identity and not await server.has_identity() and self.is_server:
            # Refuse a replica until a new cluster has chosen the server UUID that it presents, because the replica
            # would store a UUID that is about to change.
            await self._wire.send_final_error(internal_error("this node is still starting; try again later"))
            return False
        codec = self._protocol.compression()
        if connection.end is not None:
            properties = server.properties.as_of_recovery_end(connection.end)
        elif login.query_forwarding_account is not None or login.tables:
            properties = server.properties.with_renumbered_file_names()
        else:
            properties = server.properties.with_names_rising_after_place()
        session = Session(
            thread_id=connection.thread_id,
            user=login.name,
            host=connection.host,
            rights=login.rights,
            account_host=login.host.text,
            tls_requirement=login.require,
            restricted_to_channel_id=login.channel,
            has_table_filter=bool(login.tables),
            properties=properties,
            # Do not offer semi-sync on a compressed connection, because both features restart the packet sequence
            # numbers.
            offers_semi_sync=properties.semi_sync and codec is None,
            offers_tls=server.ssl_context is not None,
            tls=(connection.secured.tls_version, connection.secured.cipher),
            is_server=self.is_server,
            may_be_cdc_connector=not self._is_prompt,
            replica=self._replica,
            login_charset=charset_of_collation(self._protocol.client_collation_id),
            clock=server.clock,
            revalidate_login=self.check_still_valid,
        )
        try:
            self._set_initial_database(session, login, database)
        except MySQLError as error:
            await self._wire.send_final_error(error)
            return False
        connection.session = session
        self._slot.mark_authenticated()
        await self._wire.send(self._protocol.accept_login())
        if codec is not None:
            self._wire.stream = self._wire.compressed = CompressedStream(self._wire.stream, codec)
        return True

    def _set_initial_database(self, session: Session, login: RelayUserAccount, database: str) -> None:
        if login.query_forwarding_account is None:
            session.use_database(database)
        elif self._protocol.capabilities & PACKET_FORMAT_CAPABILITIES:
            raise internal_error(f"user {login.name} has changed during the login; connect again")
        else:
            # This user's queries are forwarded to the source, so store the database name unchecked. The source
            # validates it when the first query is forwarded.
            session.database = database

    async def _delay_login(self, seconds: float) -> None:
        """Delay the login to slow down password guessing, so that all delays of this login add up to `seconds`."""
        before = self._delayed_seconds
        if seconds > before:
            if not before:
                metrics.SERVER_LOGINS_DELAYED.inc()
            self._delayed_seconds = seconds
            await trio.sleep(seconds - before)

    def record_replica_connect_attempt(self, *, is_refused: bool) -> None:
        # Record the connection attempt for the cluster's status only if the client is a database server, because a
        # person's mistyped password does not indicate a broken replica.
        if self.is_server:
            host = self._connection.host
            self.server.replica_attach_attempts.record_attempt(host, is_refused=is_refused, now=trio.current_time())

    def _record_failure_and_get_delay(self, user: str, **more: str) -> float:
        """Count and log a failed login, and return the seconds to wait before replying to the client, which slows down
        password guessing.
        """
        host = self._connection.host
        metrics.SERVER_LOGIN_FAILURES.inc()
        self.record_replica_connect_attempt(is_refused=True)
        _log.warning("a login was refused", user=user[:64], host=host, **more)
        failed_logins = self.server.failed_logins
        if self._tool_process:
            failed_logins.remember_refused_process(host, user, self._tool_process, now=trio.current_time())
        return failed_logins.record_failure_get_delay(host)

    def _is_repeated_percona_tool_login(self) -> bool:
        return bool(self._tool_process) and self.server.failed_logins.repeats_refused_login(
            self._connection.host, self.user, self._tool_process, now=trio.current_time()
        )

    async def _refuse_repeated_login(self) -> bool:
        """Refuse a Percona Toolkit process that repeats a login which was just refused. The usual delay against
        password guessing is skipped, which is safe because the password is not checked at all.
        """
        metrics.SERVER_LOGIN_FAILURES.inc()
        error = access_denied_error(self.user, self._connection.host, using_password=True)
        await self._wire.send_final_error(error)
        return False

    async def _refuse_login(self, refused: LoginRefused, **more: str) -> bool:
        host = self._connection.host
        await self._delay_login(self._record_failure_and_get_delay(refused.user, **more))
        error = refused.error or access_denied_error(refused.user, host, using_password=refused.using_password)
        await self._wire.send_final_error(error)
        return False

    async def _read_login_event(self) -> ProtocolEvent:
        while isinstance(event := await self._wire.event(), SendToClient):
            if self._protocol.phase is ConnectionPhase.FULL_AUTH:
                # With caching_sha2_password, the request for full authentication already tells an attacker that a
                # guessed password was wrong. So apply the delay for failed logins before sending that request.
                self._owes_password = True
                await self._delay_login(self.server.failed_logins.login_delay_seconds(self._connection.host))
            await self._wire.send(event.data)
        return event

    def _move_connection_to_user_channel(self, login: RelayUserAccount) -> bool:
        """If the user account `login` belongs to another replication channel, hand the connection over to that
        channel's listener. Return False if that listener is missing or already uses the thread id.
        """
        server, connection = self.server, self._connection
        bound = login.channel
        if bound == server.channel or (not bound and connection.end is None):
            return True
        other = server.server_for_channel(bound)
        if other is None or not other.connections.adopt_connection(connection):
            return False
        server.connections.remove(connection)
        server.track_moved_connection(connection)
        self.server = other
        return True

    def check_still_valid(self) -> None:
        """Raise MySQLError if the client may no longer use its session, for example because its account was dropped or
        its password was changed since the login.
        """
        revalidate_session_account(self._connection, self.server)
