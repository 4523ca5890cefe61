"""Opens connections to a replication channel's current source server, for clients whose queries the relay forwards
there (`--queries-as`).

A relay without GTIDs must also decide whether it can name positions in the binary log of the server at its source's
address. A restored server has the source's uuid and uses its file names again. Under the relay's names, its positions
would stand for other events.
"""

import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple

import trio

from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import Sealed, SourceChoice, SourceConfig
from kingbus.base.security.secrets import Secret
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES
from kingbus.mysql.protocol.errors import (
    MySQLError,
    source_login_refused_error,
    source_token_refused_error,
    source_unavailable_error,
)
from kingbus.mysql.servers.connection import SourceConnection
from kingbus.mysql.servers.errors import (
    SourceAccountUnusableError,
    SourceLoginError,
    SourceUnreachableError,
    TokenRefusedError,
)
from kingbus.mysql.servers.login_tokens import RdsTokens
from kingbus.mysql.servers.server_info import DEFAULT_SOURCE_TIMEOUT_SECONDS, FILE_POSITION_MODE
from kingbus.mysql.servers.statement_link import PassThroughConnection
from kingbus.mysql.servers.wire.driver import ClientSessionOptions
from kingbus.mysql.servers.wire.tls import SourceTlsContextCache, forbid_clear_text
from kingbus.relay.accounts.users import QueryForwardingAccount
from kingbus.relay.state.contents import RelayStateData
from kingbus.relay.state.processes import has_file_written_since
from kingbus.relay.state.relay_state import RelayState

LOGIN_SECONDS_MAX: Final = 15.0
"""The time limit in seconds for logging in to the source to forward a client's queries, unless `connect-timeout` is
configured. It is below the 30 s after which CDC connectors give up without showing a reason.
"""
HANG_CHECK_CACHE_SECONDS: Final = 10.0
"""How long all sessions reuse the result of the check whether the source has stopped answering logins (`is_frozen`)."""
_CONCURRENT_LOGINS_MAX: Final = 16
"""The maximum number of simultaneous logins to the source for forwarding clients' queries.

Each login takes a thread, and an unresponsive source must not use up the threads that the relay needs for replication.
"""
_FILE_NAMES_WAIT_SECONDS_MAX: Final = 5.0
_RECONNECT_WAIT_SECONDS_MAX: Final = 15.0
"""How long a position waits for the relay to come back to a restarted source. The receiver pauses for up to 12.5 s."""
_FILE_NAMES_POLL_SECONDS: Final = 0.1

_RECEIVED_LATER_SECONDS: Final = 5
"""What the relay receives this long after a server's start cannot come from the server's former process."""


@dataclass(frozen=True, slots=True)
class SourceServer:
    """The address and server uuid of the database server from which the relay currently replicates."""

    address: str
    uuid: str
    place_epoch: int = 0
    """Without GTIDs, the epoch of the last place. A session from before it may hold a position that was skipped."""


class LoginOutcome(NamedTuple):
    """How the source has answered a login. `refusal` is empty if it has accepted the account."""

    refusal: str = ""
    is_password_wrong: bool = False


def login_key(server: SourceServer, account: QueryForwardingAccount) -> str:
    """Name an account at a server. The key changes when the account gets another password."""
    return f"{server.uuid} {account.id.hex()} {account.user}"


def current_source_server(state: RelayState) -> SourceServer | None:
    """Return the address and uuid of the server from which the relay replicates. Return None if no source is
    configured, or if its uuid is not known yet because the relay has never reached it.
    """
    config, choice, session = state.source_config, state.choice, state.source
    if config is None or not config.addresses:
        return None
    if choice is not None:
        return SourceServer(choice.address, choice.server_uuid, choice.place.epoch) if choice.server_uuid else None
    if session is None or session.source_address not in config.addresses:
        return None
    return SourceServer(session.source_address, session.source_uuid.lower())


@dataclass(eq=False, repr=False, kw_only=True)
class SourceProxyConnector:
    """Opens connections to one replication channel's source server for forwarding clients' queries.
    The methods raise MySQLError.

    `changed` returns an event that is set at the cluster's next configuration change. `shown_name` converts a binlog
    file name of the source to the name that CDC connectors see.
    """

    state: Callable[[], RelayState]
    changed: Callable[[], trio.Event]
    unseal: Callable[[Sealed], Awaitable[str]]
    shown_name: Callable[[str], str]
    contexts: SourceTlsContextCache

    def __post_init__(self) -> None:
        self._logins = trio.CapacityLimiter(_CONCURRENT_LOGINS_MAX)
        self._probing = trio.Lock()
        self._probed_until = float("-inf")
        self._frozen: SourceServer | None = None
        self._outcomes: dict[str, LoginOutcome] = {}

    def take_login_outcomes(self) -> dict[str, LoginOutcome]:
        """Return and forget how the latest login of each account has ended, by `login_key`."""
        outcomes, self._outcomes = self._outcomes, {}
        return outcomes

    def require_current_source(self) -> SourceServer:
        """Return the source server to which queries may be forwarded. Raises MySQLError if the relay has no known
        source, or if that server's transactions have diverged from the relay's binlog.
        """
        server = current_source_server(self.state())
        if server is None:
            raise source_unavailable_error("the relay has no source, or has not reached it yet")
        if not self.is_current_source(server):
            raise source_unavailable_error(
                f"the source {server.address} has a transaction history that differs from the relay's binlog"
            )
        return server

    def get_source_uuid_and_server_id(self) -> dict[str, str | int]:
        """Return the `server_uuid` and `server_id` of the source from which the relay last replicated, or an empty
        dictionary if they are unknown.
        """
        session = self.state().source
        if session is None or not session.source_id:
            return {}
        return {"server_uuid": session.source_uuid, "server_id": session.source_id}

    def is_current_source(self, server: SourceServer) -> bool:
        """Return whether `server` is still the relay's replication source, and its transactions are not known to have
        diverged from the relay's binlog.
        """
        state = self.state()
        return current_source_server(state) == server and state.differing.get_divergence(server.uuid) is None

    async def open_proxy_connection(
        self, server: SourceServer, account: QueryForwardingAccount, traits: ClientSessionOptions, seconds: float = 0
    ) -> PassThroughConnection:
        """Log in to the source `server` with `account`, and return a connection for forwarding a client's queries. A
        non-zero `seconds` replaces the usual login timeout. Raises MySQLError on failure.
        """
        config = self.state().source_config
        if config is None or current_source_server(self.state()) != server:
            raise source_unavailable_error(f"{server.address} is no longer the source from which the relay replicates")
        if account.user == config.user:
            raise source_login_refused_error(
                account.user, "the relay replicates with this account, so it must not be used for forwarded queries"
            )
        seconds, key = seconds or self._login_timeout_seconds(), login_key(server, account)
        try:
            with trio.move_on_after(seconds):
                async with self._logins:
                    try:
                        link = await self._log_in_to_source(server, config, account, traits)
                    except SourceUnreachableError:
                        # A login that was cancelled by the timeout fails with the same error as a closed connection, so
                        # raise the cancellation first if there is one.
                        await trio.lowlevel.checkpoint_if_cancelled()
                        raise
                    self._outcomes[key] = LoginOutcome()
                    return link
        except TokenRefusedError as error:
            self._outcomes[key] = LoginOutcome(str(error))
            raise source_token_refused_error(account.user, str(error)) from error
        except (SourceLoginError, SourceAccountUnusableError) as error:
            self._outcomes[key] = LoginOutcome(str(error), isinstance(error, SourceLoginError))
            raise source_login_refused_error(account.user, str(error)) from error
        except KingbusError as error:
            raise source_unavailable_error(str(error)) from error
        raise source_unavailable_error(f"{server.address}: no login within {seconds:.0f} s")

    def _login_timeout_seconds(self) -> float:
        config = self.state().source_config
        return (config.connect_timeout if config else 0) or LOGIN_SECONDS_MAX

    async def is_frozen(self, server: SourceServer, account: QueryForwardingAccount) -> bool:
        """Return whether the source `server` seems to hang, because a test login gets no reply within the timeout. A
        refused login counts as a reply. The result is cached briefly.
        """
        async with self._probing:
            if trio.current_time() >= self._probed_until:
                deadline = trio.current_time() + self._login_timeout_seconds()
                with suppress(MySQLError):
                    (await self.open_proxy_connection(server, account, ClientSessionOptions())).close()
                self._frozen = server if trio.current_time() >= deadline else None
                self._probed_until = trio.current_time() + HANG_CHECK_CACHE_SECONDS
            return self._frozen == server

    async def _log_in_to_source(
        self, server: SourceServer, config: SourceConfig, account: QueryForwardingAccount, traits: ClientSessionOptions
    ) -> PassThroughConnection:
        seconds = config.connect_timeout or DEFAULT_SOURCE_TIMEOUT_SECONDS
        password = (
            RdsTokens(config.aws_region) if account.login else Secret(await self.unseal(account.encrypted_password))
        )
        last = self.state().source
        connection = await SourceConnection.open(
            server.address,
            user=account.user,
            password=password,
            tls=forbid_clear_text(config.tls) if last is not None and last.is_encrypted else config.tls,
            # Mark the address as trusted for this login, because it comes from the relay's source configuration and not
            # from the client.
            is_trusted=True,
            seconds=seconds,
            contexts=self.contexts,
            traits=traits,
        )
        try:
            _check_server_uuid(server, await connection.server_uuid(), self.state().choice)
            started = await connection.query_start_time() if config.mode == FILE_POSITION_MODE else 0
            return PassThroughConnection(connection, seconds=seconds, server_started=started)
        except BaseException:
            connection.close()
            raise

    async def kill_forwarded_session(
        self, server: SourceServer, account: QueryForwardingAccount, victim: PassThroughConnection, what: str
    ) -> None:
        """Log in to the source, and stop the forwarded session `victim` with KILL QUERY or KILL CONNECTION, as `what`
        says.

        Nothing is killed if the source has restarted since that session began, because its thread id may have been
        reused.
        """
        link = await self.open_proxy_connection(server, account, ClientSessionOptions())
        try:
            age = trio.current_time() - victim.opened_at
            uptime = await link.ask("SHOW GLOBAL STATUS LIKE 'Uptime'")
            if uptime is not None and any(int(str(row[-1])) + 1 >= age for row in uptime.rows):
                await link.ask(f"KILL {what} {victim.thread_id}")
        except SourceUnreachableError as error:
            raise source_unavailable_error(str(error)) from error
        finally:
            link.close()

    async def get_file_name_mapper(
        self, server: SourceServer, link: PassThroughConnection, *, is_optional: bool
    ) -> Callable[[str], str]:
        """Return a function that converts the binlog file names of `server`, on the idle `link`, to the relay's names.

        The names are known only once the relay has begun to replicate from that server, and without GTIDs from that
        very process. So this waits, only briefly if the client can do without the names, and then raises MySQLError.
        """
        # Do not wait in vain, because the client may hold a global read lock at the source.
        if self._is_by_position and (name := await self._find_file_that_source_lacks(link)):
            raise _build_no_position_error(f"the relay has more of {name} than {server.address} has")
        config = self.state().source_config
        may_reconnect = self._is_by_position and config is not None and config.started and not is_optional
        with trio.move_on_after(_RECONNECT_WAIT_SECONDS_MAX if may_reconnect else _FILE_NAMES_WAIT_SECONDS_MAX):
            while self._explain_unknown_names(server, link):
                with trio.move_on_after(_FILE_NAMES_POLL_SECONDS):
                    await self.changed().wait()
        if reason := self._explain_unknown_names(server, link):
            raise _build_no_position_error(reason)
        return self.shown_name

    @property
    def _is_by_position(self) -> bool:
        config = self.state().source_config
        return config is not None and config.mode == FILE_POSITION_MODE

    def _explain_unknown_names(self, server: SourceServer, link: PassThroughConnection) -> str:
        state = self.state()
        session = state.source
        if session is None or not session.member_id or session.source_uuid.lower() != server.uuid:
            return f"the relay has not begun to replicate from {server.address}"
        if self._is_by_position and not has_verified_process(state, link.server_started, now=time.time()):
            return f"the relay has not replicated from {server.address} since its restart, or since an accepted gap"
        return ""

    async def _find_file_that_source_lacks(self, link: PassThroughConnection) -> str:
        ends = list_file_ends(self.state())
        try:
            listed = await link.ask("SHOW BINARY LOGS")
        except MySQLError:
            # An account may read the position of its snapshot without the privilege to list the files.
            return ""
        rows = listed.rows if listed else ()
        return find_file_that_source_lacks(ends, {str(name): int(str(size)) for name, size, *_ in rows})


def _build_no_position_error(reason: str) -> MySQLError:
    return source_unavailable_error(f"{reason}, so it cannot name a position in that server's binlog yet")


def _check_server_uuid(server: SourceServer, uuid: str, choice: SourceChoice | None) -> None:
    if uuid != server.uuid:
        if choice is not None and any(each.server_uuid == uuid for each in choice.retired):
            raise SourceUnreachableError(f"{server.address} leads to a former source ({uuid}) at the moment")
        raise SourceUnreachableError(
            f"the server at {server.address} has the uuid {uuid}, but the relay's source has the uuid {server.uuid}"
        )


def has_verified_process(state: RelayStateData, started: int, *, now: float) -> bool:
    """Return whether the relay has pulled in its present epoch from the server process that began at `started`."""
    if not state.files:
        return True
    # A relay that lags goes on in older files first.
    has_received = state.files[-1].last_received > started + _RECEIVED_LATER_SECONDS
    return state.is_newest_file_of_current_source and (
        has_received or has_file_written_since(state.files, started, now=now)
    )


def list_file_ends(state: RelayStateData) -> list[tuple[str, int]]:
    """Return the source's name and the end of each stored file of the present epoch, the oldest first."""
    return [(file.name, file.end_position) for file in state.files if file.epoch == state.epoch]


def find_file_that_source_lacks(ends: Sequence[tuple[str, int]], sizes: Mapping[str, int]) -> str:
    """Return a file of which the relay has more than the source, or "". Files that the source has purged do not count.

    `sizes` is the source's SHOW BINARY LOGS, which must have been read after `ends`.
    """
    for name, end in ends:
        # A server lists a file that it cannot open as empty. A source that is a relay sends longer names in ROTATE
        # events than it stores, but that makes less of a difference than any event.
        if 0 < sizes.get(name, 0) <= end - EVENT_HEADER_BYTES:
            return name
    if not (ends and sizes):
        return ""
    (stem, _, own), (other_stem, _, other) = (name.rpartition(".") for name in (ends[-1][0], list(sizes)[-1]))
    return ends[-1][0] if stem == other_stem and (len(other), other) < (len(own), own) else ""
