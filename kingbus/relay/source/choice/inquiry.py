"""Logs in at a database server and collects what the module `decision` needs to decide whether the relay may replicate
from it.

Nothing is changed, so operator commands may use this module too. Behind a load balancer, each connection to one address
may reach a different server. So a `SourceInfo` is valid only for the connection on which it was read, and a comparison
of transactions only for the server that answered.
"""

import math
import secrets
import socket
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, Protocol
from uuid import uuid4

import trio

from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import SourceConfig, TlsOptions
from kingbus.base.security.secrets import SOURCE_PASSWORD_CIPHER_CONTEXT, ClusterKeyring, Secret, SecretError
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MARIADB, MariadbGtidPosition
from kingbus.mysql.binlog.mariadb_order import rewind_before_lost_gtids
from kingbus.mysql.protocol.providers import Provider, identify_provider
from kingbus.mysql.servers.connection import SOURCE_HEARTBEAT_PERIOD_SECONDS, SourceConnection
from kingbus.mysql.servers.errors import (
    ER_TOO_MANY_CONNECTIONS,
    HourlyLimitError,
    ReplicationImpossibleError,
    ServerError,
    SourceBusyError,
    SourceDownError,
    SourceUnreachableError,
)
from kingbus.mysql.servers.group import candidate_source_addresses
from kingbus.mysql.servers.hourly_limits import LOGINS_LIMIT, QUERIES_LIMIT, HourlyLimits, PollBudget
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.mysql.servers.login_tokens import RdsTokens
from kingbus.mysql.servers.server_info import (
    DEFAULT_SOURCE_TIMEOUT_SECONDS,
    FILE_POSITION_MODE,
    SourceInfo,
    is_current_source,
)
from kingbus.mysql.servers.wire.tls import forbid_clear_text
from kingbus.mysql.statements.redefinitions import collect_redefined_columns
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.source.choice.anonymous_part import AnonymousPart
from kingbus.relay.source.choice.anonymous_reader import AnonymousPartReader, may_have_anonymous_part
from kingbus.relay.source.choice.bookmarks import BinlogPlace, Bookmarks, query_binlog_end, takes_bookmarks
from kingbus.relay.source.choice.codes import SourceDecisionCode
from kingbus.relay.source.choice.decision import (
    SourceDecision,
    decide_source_action,
    is_still_at_place,
    revise_for_wrong_server,
)
from kingbus.relay.source.choice.differences import (
    find_accepted_gtids_to_relay,
    find_possibly_errant_gtids,
    find_recorded_harmless_gtids,
)
from kingbus.relay.source.choice.dumps import ServerAccess
from kingbus.relay.source.choice.fallback import ConnectionWithInfo, SpareConnectionFallback, SpareConnectionGetter
from kingbus.relay.source.choice.flavors import create_server_gtid_comparer
from kingbus.relay.source.choice.flavors.mariadb import include_unlogged_applied_gtids
from kingbus.relay.source.choice.handover import HandedComparison
from kingbus.relay.source.choice.inputs import (
    CandidateServerReport,
    HistoryComparison,
    RelaySourceState,
    SourceDecisionContext,
)
from kingbus.relay.source.choice.own_reader import FORMER_READ_SECONDS, LaterDdlReader, OwnTransactionReader
from kingbus.relay.source.choice.own_transactions import OwnTransactions
from kingbus.relay.source.choice.place.finder import PlaceFinder
from kingbus.relay.source.choice.place.verdict import Outcome, PlaceRequest, PlaceVerdict, ServerFacts
from kingbus.relay.source.choice.proof import TransactionHistoryComparer
from kingbus.relay.source.choice.recent_tables import allot_seconds
from kingbus.relay.source.choice.records import SourceChoiceStore
from kingbus.relay.source.choice.samples import are_stored_transactions_harmless
from kingbus.relay.source.choice.unshared import find_gtids_never_to_arrive
from kingbus.relay.source.session_plan import (
    describe_invalid_source_config,
    describe_source_flavor_mismatch,
    explain_impossible_mode_change,
)
from kingbus.relay.state.choice import decode_optional_gtid_set, select_gtids_written_by
from kingbus.relay.state.hosting import judge_source_hosting
from kingbus.relay.state.places import get_server_with_known_place

LAGGING_SERVER_QUERY_ATTEMPTS: Final = 3
LAG_PAUSE_SECONDS: Final = 0.3
"""The pause before re-reading the GTID set of a server that seems to lack some of the relay's transactions. A source
sends a transaction a moment before its `gtid_executed` shows it.
"""
EXTRA_PORT_TIMEOUT_SECONDS: Final = 1.0
"""The timeout for a login at MariaDB's `extra_port`, which a firewall may block. The ordinary port is tried
afterwards.
"""
REACH_TRIES: Final = 24
"""The maximum number of connections that are opened to one address in order to reach a particular server, when a load
balancer spreads connections over several servers.
"""
REPLICA_LIST_WAIT_SECONDS_MAX: Final = 1.0
"""How long to wait for the cluster's nodes to list their connected replicas. If they do not answer in time, the cached
list is used.
"""
PLACE_PROGRESS_SECONDS: Final = 2.0
"""How long a starting session waits for the search for its place, before it reports the progress and asks again."""
BOOKMARKED_SERVERS_MAX: Final = 256
_UNFINISHED_DECISION_CODES: Final = frozenset({SourceDecisionCode.UNCOMPARED, SourceDecisionCode.OTHER_SERVER})
LATE_COMPARE_SECONDS: Final = 1.0
"""How long a comparison may take although reading the server's own transactions has used up the time."""
_LOGIN_QUERIES: Final = 3
"""The statements that set up a session."""
_LIMITS_SECONDS_MAX: Final = 5.0
_OWN_READS_MAX: Final = 2
_GAP_CODES: Final = frozenset({SourceDecisionCode.ERRANT, SourceDecisionCode.GAP, SourceDecisionCode.STRAY})
_OTHER_WRITER_CODES: Final = frozenset({SourceDecisionCode.SECOND_WRITER, SourceDecisionCode.STRANDED})
_LAGGING_DECISION_CODES: Final = frozenset(
    {SourceDecisionCode.LAGGING, SourceDecisionCode.STRAY, SourceDecisionCode.LOST}
)


class RelayIdentityProvider(Protocol):
    """Provides the server id and UUID with which the whole cluster presents itself to a source."""

    def reported(self, source: str) -> tuple[str, int]: ...
    def server_id_of(self, config: SourceConfig | None) -> int: ...
    def server_uuid_of(self, config: SourceConfig | None) -> str: ...


class SourceConnector(Protocol):
    """A callable that opens a connection to a database server and logs in, with the same errors as
    `SourceConnection.open`.
    """

    async def __call__(
        self,
        address: str,
        *,
        user: str,
        password: Secret | RdsTokens,
        tls: TlsOptions,
        is_trusted: bool,
        compression: str,
        seconds: float,
        port: int = 0,
        is_bare: bool = False,
    ) -> SourceConnection: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceLoginParameters:
    """The address and credentials for logging in at a possible source server. `config` may be a proposed configuration
    that is not stored yet. If `password` is None, the stored password is used.
    """

    config: SourceConfig
    address: str
    password: Secret | None = None
    accepted_errant_gtids: GtidSet | None = None
    """Errant transactions that an operator accepts with this request."""
    left_out_gtids: GtidSet | None = None
    """The part of them that readers are to go on without."""
    is_trusted: bool = False
    """Whether the server may be sent the actual password, if it asks for it, even though its address is not a
    configured source address.
    """
    spare_connection_fallback: SpareConnectionFallback | None = None
    """If set, this object opens the connections to the server, and falls back to an already logged-in spare connection
    if a new login fails or hangs.
    """
    is_for_dump: bool = False
    """Whether the connection will carry the binlog stream. Only such a connection may keep the one extra slot that the
    source allows beyond `max_connections`.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerExamination:
    """The decision whether the relay may replicate from a database server, with the two inputs on which it was based:
    the relay's state and the server's state.
    """

    relay_source_state: RelaySourceState
    report: CandidateServerReport
    source_decision: SourceDecision


def generate_temporary_server_id() -> int:
    """Return a random replica `server_id` for a short-lived connection to the source. Using the relay's real id would
    make the source end the relay's running replication.
    """
    return secrets.randbits(31) | 1 << 31


async def _register_with_temporary_server_id(connection: SourceConnection) -> None:
    await connection.register(server_id=generate_temporary_server_id(), host=socket.gethostname(), port=0)


async def _close_if_over_max_connections(connection: SourceConnection) -> int:
    """If the source is over `max_connections`, close this connection and raise SourceBusyError.
    Otherwise return the source's `extra_port` (MariaDB's way around its thread pool), or 0.

    A full server has only one extra slot, for administrators. That slot must stay free for an operator, or for the
    relay's replication connection, whose semi-sync acknowledgements release the waiting commits.
    """
    try:
        if await connection.exceeds_max_connections():
            raise SourceBusyError(f"{connection.address}: Too many connections", ER_TOO_MANY_CONNECTIONS)
        return await connection.extra_port()
    except BaseException:
        connection.close()
        raise


async def examine_until_server_ready(examine: Callable[[], Awaitable[ServerExamination]]) -> ServerExamination:
    """Call `examine`, which logs in and decides whether the relay may replicate from the server, and repeat while the
    decision is "wait".

    Behind a load balancer, the next login may reach another server that is ready. The repetition ends when a server
    answers for the second time.
    """
    seen: set[tuple[str, str]] = set()
    while True:
        examined = await examine()
        info, decision = examined.report.info, examined.source_decision
        is_open = decision.action == "wait" and decision.code not in _UNFINISHED_DECISION_CODES
        if not is_open or info is None or info.server_instance_key in seen or len(seen) == REACH_TRIES:
            return examined
        seen.add(info.server_instance_key)


class SourceExaminer:
    """Connects to database servers, and decides whether the relay may replicate from them.

    `binlog_size` is the source's last known `max_binlog_size` in bytes, or 0 if unknown.
    """

    def __init__(
        self,
        *,
        relay: ChannelBinlogReader,
        records: SourceChoiceStore,
        identity: RelayIdentityProvider,
        secret: Callable[[], ClusterKeyring | None],
        attached: Callable[[], Collection[str]],
        connect: SourceConnector,
        attached_now: Callable[[], Awaitable[Collection[str]]] | None = None,
    ) -> None:
        """Create the object that connects to database servers and decides whether the relay may replicate from them.

        `secret` returns the cluster key, which decrypts the stored password, or None until this node has it. `attached`
        returns the cached UUIDs of the replicas connected to the cluster, and `attached_now` asks all nodes for a fresh
        list. `connect` opens a connection to a server.
        """
        self.binlog_size = 0
        self.comparing = 0
        """The number of running checks that compare a server's transactions with the relay's before replication from
        that server starts.
        """
        self.down_since: float | None = None
        """The time, by trio's clock, since which the source's address has refused connections, or None."""
        self.encrypted_term: int | None = None
        """The Raft term of this node's last session, if it used TLS. During an upgrade, the log cannot record that."""
        self.answered_at = -math.inf
        """When, by trio's clock, a semi-sync source last described itself to a starting session."""
        self.gap_login: SourceLoginParameters | None = None
        """The last server that a command has refused with the offer of a gap, which `source accept-gap` may mean."""
        self.places = PlaceFinder(relay)
        self._handed: HandedComparison | None = None
        self._relay = relay
        self._records = records
        self._identity = identity
        self._secret = secret
        self._attached = attached
        self._attached_now = attached_now
        self._connect = connect
        self._bookmarks: dict[tuple[str, str], Bookmarks] = {}
        self._own_readers: dict[str, OwnTransactionReader] = {}
        self._anonymous_readers: dict[tuple[str, str], AnonymousPartReader] = {}
        self._ddl_readers: dict[tuple[str, str], LaterDdlReader] = {}
        self._limits = HourlyLimits()
        self._budgets: dict[str, PollBudget] = {}
        self._extra_ports: dict[str, int] = {}
        """Maps the source's address to MariaDB's `extra_port`, which bypasses the thread pool, as read at this node's
        last login there.
        """

    def remember_max_binlog_size(self, variables: Mapping[str, str]) -> None:
        """Remember max_binlog_size, if it is among the source's variables."""
        size = variables.get("max_binlog_size", "")
        if size.isdecimal():
            self.binlog_size = int(size)

    def budget_at(self, address: str) -> PollBudget:
        """Return what polls may still ask at an address. The account is taken to have the source's limits there."""
        if address not in self._budgets:
            if len(self._budgets) > BOOKMARKED_SERVERS_MAX:
                self._budgets.clear()
            self._budgets[address] = PollBudget()
            self._budgets[address].set_limits(self._limits)
        return self._budgets[address]

    async def read_hourly_limits(self, connection: SourceConnection, info: SourceInfo) -> None:
        """Read the account's hourly limits at the source, and keep all polls within them."""
        limits = HourlyLimits() if info.waived_gtids is not None else await connection.hourly_limits()
        self._set_hourly_limits(limits)

    async def refresh_hourly_limits(self, config: SourceConfig) -> None:
        """Read known limits again for an operator, since they may leave no poll that would see them lifted."""
        if self._limits.values:
            login = SourceLoginParameters(config=config, address=self._records.choice(config).address)
            with (
                trio.move_on_after(_LIMITS_SECONDS_MAX),
                suppress(KingbusError),
                closing(await self.connect(login)) as connection,
            ):
                self._set_hourly_limits(await connection.hourly_limits())

    def _set_hourly_limits(self, limits: HourlyLimits | None) -> None:
        if limits is not None:
            self._limits = limits
            for budget in self._budgets.values():
                budget.set_limits(limits)

    # The following methods read the relay's own state, such as its GTID sets and the stored password, without
    # contacting a server.

    def required_gtids(self) -> GtidSet:
        """Return the GTIDs that a server must have to become the source: everything that the relay has received, except
        the transactions that an operator has abandoned with `kingbus source give-up`.
        """
        state = self._relay.state
        giving_up = GtidSet() if state.choice is None else decode_optional_gtid_set(state.choice.giving_up)
        return state.executed.subtract(state.accepted_lost_gtids).subtract(giving_up)

    def _required_gtids_and_position(self) -> tuple[GtidSet, MariadbGtidPosition | None]:
        """Return the GTIDs that a server must have to become the relay's source and, for MariaDB, the same requirement
        as a GTID position (None for MySQL).
        """
        needed = self.required_gtids()
        return needed, self._find_required_position(needed, self._relay.state.mariadb_position)

    def _find_required_position(self, needed: GtidSet, end: MariadbGtidPosition | None) -> MariadbGtidPosition | None:
        state = self._relay.state
        if state.flavor != MARIADB or end is None:
            return None
        given_up = state.executed.subtract(needed).subtract(state.gtids_skipped_by_recovery)
        return rewind_before_lost_gtids(end, state.executed, given_up)

    def collect_relay_source_state(
        self, login: SourceLoginParameters, needs: tuple[GtidSet, MariadbGtidPosition | None] | None = None
    ) -> RelaySourceState:
        """Collect the relay's GTID sets and source configuration, for deciding whether to replicate from a server.

        `needs` holds the GTIDs that the server must have, and should be captured before the server is queried.
        Otherwise the server may seem to lack transactions that the relay received in between.
        """
        needed, position = needs or self._required_gtids_and_position()
        state, config = self._relay.state, login.config
        choice = self._records.choice(config)
        drops_files = bool(state.accepted_gap) and not state.gap_keeps_files
        return RelaySourceState(
            config=config,
            choice=choice,
            source=state.source,
            executed=state.executed.copy(),
            required_gtids=needed,
            position=position,
            accepted_errant_gtids=decode_optional_gtid_set(choice.accepted).union(
                login.accepted_errant_gtids or GtidSet()
            ),
            newly_accepted_gtids=login.accepted_errant_gtids or GtidSet(),
            left_out_gtids=login.left_out_gtids or GtidSet(),
            gtids_before_newest_file=state.mariadb_gtids_before_last_file,
            purged=state.accepted_gap.union(state.executed if drops_files else state.purged),
            pending_gap=state.accepted_gap,
            waived_gtids=state.waived_gtids,
            undeleted_gtid_domain_ids=self._undeleted_gtid_domains(),
            is_empty=state.is_empty,
            newest_file_name=state.files[-1].name if state.files else "",
            flavor=state.flavor,
            differing=self._records.differing(),
            relay_server_id=self._identity.server_id_of(config),
            relay_server_uuid=self._identity.server_uuid_of(config),
            placed_server=get_server_with_known_place(state),
        )

    def _undeleted_gtid_domains(self) -> frozenset[int]:
        state = self._relay.state
        if state.flavor != MARIADB or not state.files:
            return frozenset()
        newest = state.executed.subtract(decode_optional_gtid_set(state.previous_gtids(state.files[-1])))
        return frozenset(MariadbGtidPosition.from_gtid_set(newest.union(state.mariadb_gtids_before_last_file)).last)

    @property
    def has_cluster_key(self) -> bool:
        """Whether this node has the cluster key, and so can decrypt the stored password."""
        return self._secret() is not None

    def matches_stored_credentials(self, config: SourceConfig, password: str) -> bool:
        """Return whether `config.user` and `password` equal the stored credentials for the source, and the relay has
        replicated from a source before.
        """
        state = self._relay.state
        is_user = state.source_config is not None and state.source_config.user == config.user
        return is_user and state.source is not None and self._decrypt_source_password(config).reveal() == password

    def _choose_password(self, login: SourceLoginParameters) -> Secret | RdsTokens:
        if login.config.login:
            return RdsTokens(login.config.aws_region)
        return self._decrypt_source_password(login.config) if login.password is None else login.password

    def _decrypt_source_password(self, config: SourceConfig) -> Secret:
        """Decrypt and return the currently stored password. Raises SourceUnreachableError or
        ReplicationImpossibleError.
        """
        stored = self._relay.state.source_config
        if stored is not None and stored.user == config.user:
            # Use the password from the currently stored source configuration, because an operator may have changed it
            # since `config` was read.
            config = stored
        if not config.HasField("password"):
            return Secret("")
        secret = self._secret()
        if secret is None:
            raise SourceUnreachableError("this node does not have the cluster key yet")
        try:
            return Secret(secret.open(config.password, SOURCE_PASSWORD_CIPHER_CONTEXT))
        except SecretError as error:
            raise ReplicationImpossibleError(
                f"the stored password cannot be read, so the relay cannot log in at the source: {error}"
            ) from error

    # The following methods open connections to database servers, and query their identity and settings.

    async def connect(self, login: SourceLoginParameters, *, is_bare: bool = False) -> SourceConnection:
        """Open a connection and log in. The caller must close the connection."""
        budget = self.budget_at(login.address)
        config, choice = login.config, self._relay.state.choice
        is_chosen = choice is not None and login.address == choice.address
        last = self._relay.state.source
        has_used_tls = last is not None and (last.is_encrypted or last.term == self.encrypted_term)
        log_in = partial(
            self._connect,
            login.address,
            user=config.user,
            password=self._choose_password(login),
            tls=forbid_clear_text(config.tls) if has_used_tls else config.tls,
            is_trusted=login.is_trusted or self._may_send_password_to_address(login),
            compression=config.compression,
            seconds=config.connect_timeout or DEFAULT_SOURCE_TIMEOUT_SECONDS,
        )
        if is_bare:
            log_in = partial(log_in, is_bare=True)
        connection = None
        if login.is_for_dump and (port := self._extra_ports.get(login.address)):
            # Try MariaDB's `extra_port` first, because commits that wait for the relay's semi-sync acknowledgement may
            # be blocking the whole thread pool on the normal port.
            with trio.move_on_after(EXTRA_PORT_TIMEOUT_SECONDS), suppress(ServerError):
                connection = await log_in(port=port)
        try:
            connection = connection or await log_in()
        except KingbusError as error:
            budget.used_up = error.limit if isinstance(error, HourlyLimitError) else ""
            if isinstance(error, SourceDownError) and is_chosen and self.down_since is None:
                self.down_since = trio.current_time()
            raise
        connection.budget, budget.used_up = budget, budget.used_up if is_bare else ""
        budget.spend(LOGINS_LIMIT, 1)
        budget.spend(QUERIES_LIMIT, 0 if is_bare else _LOGIN_QUERIES)
        is_source = login.address == self._records.choice(config).address
        if is_source and config.semi_sync and not login.is_for_dump:
            self._extra_ports = {login.address: await _close_if_over_max_connections(connection)}
        if is_chosen:
            self.down_since = None
        return connection

    def _may_send_password_to_address(self, login: SourceLoginParameters) -> bool:
        """Return whether the server at `login.address` may be sent the actual password, because it is a configured
        source or a database server recorded in the cluster.

        Members of the source's replication group are trusted too, because the trusted source has named them.
        """
        config = login.config
        return (
            login.address in candidate_source_addresses(config, self._relay.state.source)
            or login.address == self._records.choice(config).address
            or any(each.address == login.address for each in self._records.list_recorded_servers())
        )

    async def connect_and_query_info(self, login: SourceLoginParameters) -> tuple[SourceConnection, SourceInfo]:
        """Open a connection, and return it with the server's description of itself. The caller must close the
        connection.
        """
        if login.spare_connection_fallback is not None:
            return await login.spare_connection_fallback.open_new_or_spare_connection()
        return await self.ask(login, await self.connect(login))

    def add_spare_connection_fallback(
        self, login: SourceLoginParameters, take: SpareConnectionGetter
    ) -> SourceLoginParameters:
        """Return a copy of `login` for a semi-sync binlog dump. If a new login fails or hangs, the copy falls back to a
        connection that was opened in advance.
        """
        login = replace(login, is_for_dump=True)
        log_in, ask = partial(self.connect, login), partial(self.ask, login)
        return replace(
            login, spare_connection_fallback=SpareConnectionFallback(log_in=log_in, take_spare=take, ask=ask)
        )

    async def ask(self, login: SourceLoginParameters, connection: SourceConnection) -> ConnectionWithInfo:
        """Query the server's identity, settings and GTID sets on `connection`, and return the connection with the
        result. Close the connection if that fails.
        """
        try:
            # Announce a random replica UUID on this connection. MySQL allows one binlog dump per UUID, so a comparison
            # dump under the relay's real UUID would end the relay's running replication.
            info = await connection.ask(replica_uuid=str(uuid4()), heartbeat_seconds=SOURCE_HEARTBEAT_PERIOD_SECONDS)
        except BaseException:
            connection.close()
            raise
        if login.is_for_dump:
            self.answered_at = trio.current_time()
        if info.is_galera and login.config.mode == FILE_POSITION_MODE:
            # Identify a Galera node by its server id alone. Otherwise a new host name would make it look like another
            # source, to which a relay without GTIDs cannot switch.
            info = replace(info, server_uuid=derive_server_identity("", info.server_id))
        return connection, self._include_applied_gtids(info)

    def _include_applied_gtids(self, info: SourceInfo) -> SourceInfo:
        return include_unlogged_applied_gtids(info, self._relay.state.executed, self._relay.state.source)

    async def reach(self, login: SourceLoginParameters, info: SourceInfo) -> tuple[SourceConnection, SourceInfo]:
        """Open another connection to the server that `info` describes, and return it with the server's current info.

        A load balancer may route the address to other servers, so this tries up to `REACH_TRIES` times, and then raises
        SourceUnreachableError.
        """
        for _ in range(REACH_TRIES):
            connection, now = await self.connect_and_query_info(login)
            if now.server_instance_key == info.server_instance_key:
                return connection, replace(now, replication=info.replication)
            connection.close()
        raise SourceUnreachableError(f"{login.address} became another server")

    async def check_replication_privilege(self, login: SourceLoginParameters) -> None:
        """Raise SourcePrivilegeError unless the user may replicate from this node's host."""
        with closing(await self.connect(login)) as connection:
            await _register_with_temporary_server_id(connection)

    async def is_unchanged(self, login: SourceLoginParameters, info: SourceInfo, *, registers: bool) -> bool:
        """Log in, and return whether the address still leads to the server of `info`, in the same role.

        This takes one query at a primary. Only the login raises errors; after any later error the result is False.
        """
        if info.server_uuid.lower() in map(str.lower, self._attached()):
            return False
        with closing(await self.connect(login, is_bare=True)) as connection, suppress(ServerError):
            if not await connection.is_server(info):
                return False
            if registers:
                await _register_with_temporary_server_id(connection)
            if info.read_only or info.replication not in {"none", "unseen"}:
                return info.replication == await connection.replication(self._newest_binlog_file_names())
            return True
        return False

    async def info(self, login: SourceLoginParameters) -> SourceInfo:
        """Log in at a database server, return its identity, settings and GTID sets, and disconnect."""
        connection, info = await self.connect_and_query_info(login)
        connection.close()
        return info

    async def bookmark_binlog_end(self, login: SourceLoginParameters) -> BinlogPlace | None:
        """Remember and return where a server's binary log ends, if that helps a comparison."""
        connection, info = await self.connect_and_query_info(login)
        with closing(connection):
            if not takes_bookmarks(info.version):
                return None
            query = partial(query_binlog_end, flavor=info.flavor)
            if end := await connection.run_queries_in_thread(query):
                executed, _, owned = await connection.gtid_sets()
                self._bookmarks_of(info).add_end(end, executed.union(owned))
            return end

    def _bookmarks_of(self, info: SourceInfo) -> Bookmarks:
        if len(self._bookmarks) > BOOKMARKED_SERVERS_MAX:
            self._bookmarks.clear()
        return self._bookmarks.setdefault(info.server_instance_key, Bookmarks())

    # The following methods examine a database server, and decide whether the relay may replicate from it.

    async def examine(
        self,
        login: SourceLoginParameters,
        context: Callable[[], SourceDecisionContext],
        *,
        compare_seconds: float = math.inf,
        read_seconds: float = math.inf,
        waits: bool = True,
        registers: bool = True,
    ) -> ServerExamination:
        """Log in at a database server, and decide whether the relay may replicate from it.

        If comparing its transactions with the relay's takes more than `compare_seconds`, the decision's code is
        `uncompared`, unless a difference is certain by then. With `waits`, a lagging server gets a moment to catch up.
        With `registers`, the replication privilege is tested by briefly registering as a replica. Reading the server's
        errant transactions is part of `compare_seconds`, and takes at most `read_seconds`.
        """
        decide = partial(self._query_server_and_decide_usability, login, context, waits=waits, registers=registers)
        examined, connection = await self._decide_past_harmless(login, context, decide, compare_seconds, read_seconds)
        assert connection is None
        if examined.source_decision.code in _GAP_CODES and context().is_requested_by_operator:
            self.gap_login = login
        return self._revise_for_wrong_server(examined, context())

    def _revise_for_wrong_server(self, found: ServerExamination, context: SourceDecisionContext) -> ServerExamination:
        known, is_at_place = found.relay_source_state, is_still_at_place(self._relay.state)
        decision = revise_for_wrong_server(found.source_decision, known, found.report, context, is_at_place=is_at_place)
        return replace(found, source_decision=decision)

    def access_server(self, login: SourceLoginParameters, info: SourceInfo) -> ServerAccess:
        """Return a way to dump the log of the server that `info` describes, which takes no spare connection."""
        return self._access(replace(login, spare_connection_fallback=None), info)

    def _access(self, login: SourceLoginParameters, info: SourceInfo) -> ServerAccess:
        return ServerAccess(
            info=info,
            reach=partial(self.reach, login, info),
            dump_server_id=generate_temporary_server_id(),
            is_compressed=bool(login.config.compression),
        )

    async def find_place(
        self, login: SourceLoginParameters, info: SourceInfo, request: PlaceRequest, *, seconds: float
    ) -> PlaceVerdict:
        """Look for the place of a relay without GTIDs in a server's log. Raises KingbusError."""
        server = ServerFacts(
            address=login.address,
            is_at_source_address=login.address == self._records.choice(login.config).address,
            is_managed=judge_source_hosting(self._relay.state).is_managed,
            old_providers=self._list_old_providers(info),
            may_replicate=info.replication in {"running", "configured"} or info.read_only,
        )
        return await self.places.find(self.access_server(login, info), server, request, seconds=seconds)

    def hand_over(self, comparison: HandedComparison) -> None:
        """Offer a failover's comparison to the next session's first login, and to no other."""
        self._handed = comparison

    async def examine_and_connect_for_dump(
        self, login: SourceLoginParameters, context: Callable[[], SourceDecisionContext]
    ) -> tuple[ServerExamination, SourceConnection | None]:
        """Log in at a database server, and decide whether the relay may replicate from it. Return the decision and, if
        replication is allowed, an open connection to that same server.
        """
        kept: SourceConnection | None = None

        async def examine() -> ServerExamination:
            nonlocal kept
            handed, self._handed = self._handed, None
            decide = partial(self._query_server_and_decide_usability, login, context, keeps=True, handed=handed)
            examined, kept = await self._decide_past_harmless(login, context, decide)
            examined = self._revise_for_wrong_server(examined, context())
            if kept is not None and not examined.source_decision.allows_replication:
                kept.close()
                kept = None
            return examined

        examined = await examine_until_server_ready(examine)
        return examined, kept

    async def _decide_past_harmless(
        self,
        login: SourceLoginParameters,
        context: Callable[[], SourceDecisionContext],
        decide: Callable[..., Awaitable[tuple[ServerExamination, SourceConnection | None]]],
        compare_seconds: float = math.inf,
        read_seconds: float = math.inf,
    ) -> tuple[ServerExamination, SourceConnection | None]:
        """Decide, and if the server is refused for transactions of its own, read them and decide again.

        The refusal stands unless all of them prove to be harmless.
        """
        deadline = trio.current_time() + compare_seconds
        reader = self._own_readers.get(login.address) or OwnTransactionReader()
        # A comparison would only find the known harmless transactions again, one event after the other.
        skips_comparison = reader.has_harmless
        first, connection = await decide(compare_seconds=0 if skips_comparison else compare_seconds)
        examined, known, info = first, first.relay_source_state, first.report.info
        is_open = skips_comparison and first.source_decision.awaits_comparison
        for _ in range(_OWN_READS_MAX):
            errant = examined.source_decision.errant or GtidSet()
            now = examined.report.info
            if not (errant or is_open) or not (info and now) or now.server_instance_key != info.server_instance_key:
                break
            if len(self._own_readers) > BOOKMARKED_SERVERS_MAX:
                self._own_readers.clear()
            self._own_readers[login.address] = reader
            seconds = max(0, min(read_seconds, deadline - trio.current_time()))
            # The decision about another writer is for this report, because the next one may show a newer heartbeat.
            is_final = examined.source_decision.code in _OTHER_WRITER_CODES
            suspects = find_possibly_errant_gtids(known, now).union(errant if is_final else GtidSet())
            read_until = trio.current_time() + seconds
            if is_final or now.flavor == MARIADB:
                # Otherwise those of a server that was the primary in between are weighed too.
                suspects = select_gtids_written_by(now.server_uuid, suspects)
            own = await reader.read(
                known,
                self._access(login, now),
                errant,
                suspects=suspects.subtract(find_recorded_harmless_gtids(known, now)),
                seconds=min(seconds, FORMER_READ_SECONDS) if is_final else seconds,
                stops_at_change=is_final,
                differences=(examined.report.proof or HistoryComparison()).other_columns,
            )
            if is_final or not own.harmless.contains(errant):
                if not is_final:
                    own = await self._add_later_ddl(login, examined, own, seconds=read_until - trio.current_time())
                known = replace(examined.relay_source_state, own_transactions=own)
                decision = decide_source_action(known, examined.report, context())
                return replace(examined, relay_source_state=known, source_decision=decision), connection
            seconds, is_open = max(deadline - trio.current_time(), LATE_COMPARE_SECONDS), False
            examined, connection = await decide(compare_seconds=seconds, own={now.server_instance_key: own})
        return examined, connection

    async def read_redefined_columns(
        self, login: SourceLoginParameters, examined: ServerExamination, *, seconds: float
    ) -> dict[str, list[str]]:
        """Return the columns that the server's own transactions redefine, as far as readers can get those."""
        known, info = examined.relay_source_state, examined.report.info
        if info is None:
            return {}
        gtids = find_accepted_gtids_to_relay(known, info).union(find_possibly_errant_gtids(known, info))
        gtids = gtids.subtract(known.left_out_gtids)
        own = await OwnTransactionReader().read(known, self._access(login, info), gtids, seconds=seconds)
        return collect_redefined_columns(own.redefinitions)

    async def _add_later_ddl(
        self, login: SourceLoginParameters, examined: ServerExamination, own: OwnTransactions, *, seconds: float
    ) -> OwnTransactions:
        """If the errant transactions are additions, look for the old source's DDL since the first one."""
        known, info, decision = examined.relay_source_state, examined.report.info, examined.source_decision
        if info is None or own.first_change is None or decision.allows_replication:
            return own
        if not own.only_add(decision.errant or GtidSet()):
            return own
        reader = self._ddl_readers.get(info.server_instance_key)
        if reader is None or reader.first != own.first_change:
            if len(self._ddl_readers) > BOOKMARKED_SERVERS_MAX:
                self._ddl_readers.clear()
            reader = self._ddl_readers[info.server_instance_key] = LaterDdlReader(own.first_change, self._relay)
        served = known.executed.union(known.gtids_before_newest_file)
        found = await reader.read(self.access_server(login, info), served, seconds=max(0, seconds))
        return replace(own, later_ddl=found)

    def _list_old_providers(self, new: SourceInfo) -> list[Provider | None]:
        """List who may have run the old source. Some signs are not stored, so the new server's provider counts too."""
        state = self._relay.state
        if state.source is None or not state.files:
            return [new.provider]
        address, version, name = state.source.source_address, state.source.source_version, state.files[-1].name
        return [new.provider, identify_provider(address=address, version=version, file_name=name)]

    async def find_harmless_gtids(
        self, login: SourceLoginParameters, info: SourceInfo, gtids: GtidSet, *, seconds: float
    ) -> GtidSet:
        """Read a server's last transactions `gtids` up to the first change, and return the harmless ones."""
        known, own = self.collect_relay_source_state(login), select_gtids_written_by(info.server_uuid, gtids)
        access = self._access(login, info)
        found = await OwnTransactionReader().read(known, access, own, seconds=seconds, stops_at_change=True)
        return found.harmless

    async def _query_server_and_decide_usability(
        self,
        login: SourceLoginParameters,
        context: Callable[[], SourceDecisionContext],
        *,
        compare_seconds: float = math.inf,
        waits: bool = True,
        registers: bool = False,
        keeps: bool = False,
        handed: HandedComparison | None = None,
        own: Mapping[tuple[str, str], OwnTransactions] | None = None,
    ) -> tuple[ServerExamination, SourceConnection | None]:
        needs, harmless = self._required_gtids_and_position(), GtidSet()

        def decide_from_report(report: CandidateServerReport) -> ServerExamination:
            known = replace(self.collect_relay_source_state(login, needs), harmless_missing_gtids=harmless)
            if own and report.info is not None and report.info.server_instance_key in own:
                known = replace(known, own_transactions=own[report.info.server_instance_key])
            if report.info is not None and (part := self._get_anonymous_part(known, report.info)):
                known = replace(
                    known, anonymous_part=part, own_transactions=part.add_harmless_to(known.own_transactions)
                )
            return ServerExamination(
                relay_source_state=known, report=report, source_decision=decide_source_action(known, report, context())
            )

        connection: SourceConnection | None = None
        info: SourceInfo | None = None
        try:
            state, config = self._relay.state, login.config
            if reason := describe_invalid_source_config(config) or describe_source_flavor_mismatch(
                state.flavor, config
            ):
                raise ReplicationImpossibleError(reason)
            connection, info = await self.connect_and_query_info(login)
            info = replace(info, replication=await connection.replication(self._newest_binlog_file_names()))
            found = decide_from_report(await self._build_server_report(info))
            for _ in range(LAGGING_SERVER_QUERY_ATTEMPTS - 1 if waits else 0):
                if not self._should_requery_lagging_server(found, context()):
                    break
                await trio.sleep(LAG_PAUSE_SECONDS)
                executed, purged, owned = await connection.gtid_sets()
                info = replace(info, gtid_executed=executed, gtid_purged=purged, gtid_owned=owned)
                info = self._include_applied_gtids(info)
                found = decide_from_report(await self._build_server_report(info))
            lacked = find_gtids_never_to_arrive(
                found.relay_source_state, found.report, context(), found.source_decision
            )
            if lacked and await are_stored_transactions_harmless(self._relay, lacked, self._list_old_providers(info)):
                harmless, needed = lacked, needs[0].subtract(lacked)
                needs = needed, self._find_required_position(needed, needs[1])
                found = decide_from_report(found.report)
            if found.source_decision.allows_replication or found.source_decision.code == SourceDecisionCode.UNCOMPARED:
                await self._check_mode_switch_and_privilege(login, connection, registers=registers)
            if found.source_decision.code == SourceDecisionCode.OTHER_SERVER and (keeps or context().starts_pulling):
                # The user may be limited to one connection.
                connection.close()
                connection = None
                place = await self.find_place(login, info, PlaceRequest(), seconds=PLACE_PROGRESS_SECONDS)
                if keeps and place.outcome is Outcome.FOUND:
                    connection, info = await self.reach(login, info)
                found = decide_from_report(replace(found.report, info=info, place=place))
            until = trio.current_time() + compare_seconds

            def find_seconds_left() -> float:
                return max(0, until - trio.current_time())

            if self._should_list_anonymous_part(found, context(), keeps=keeps):
                assert connection is not None
                connection.close()
                connection = None
                await self._list_anonymous_part(login, found.relay_source_state, info, compare_seconds / 2)
                connection, info = await self.reach(login, info)
                found = decide_from_report(replace(found.report, info=info))
            if handed and found.source_decision.code == SourceDecisionCode.UNCOMPARED:
                proof = handed.proof_for(found.relay_source_state, info, trio.current_time())
                found = decide_from_report(replace(found.report, proof=proof))
            if found.source_decision.awaits_comparison:
                assert connection is not None
                supposed = found.relay_source_state.with_accepted(found.source_decision.compares_without or GtidSet())
                unused, connection = connection, None
                self.comparing += keeps
                try:
                    tables = allot_seconds(supposed, info, context())
                    proof = await self._compare_transactions(login, supposed, info, unused, find_seconds_left(), tables)
                    if proof and proof.has_met_anonymous and self._lacks_anonymous_part(supposed, info):
                        await self._list_anonymous_part(login, supposed, info, find_seconds_left() / 2)
                        supposed = replace(
                            supposed, anonymous_part=self._get_anonymous_part(supposed, info) or AnonymousPart()
                        )
                        unused, _ = await self.reach(login, info)
                        proof = await self._compare_transactions(
                            login, supposed, info, unused, find_seconds_left(), tables
                        )
                finally:
                    self.comparing -= keeps
                if keeps and proof is not None and not proof.has_mismatch_or_refusal:
                    connection, info = await self.reach(login, info)
                found = decide_from_report(replace(await self._build_server_report(info), proof=proof))
            if keeps and found.source_decision.allows_replication:
                kept, connection = connection, None
                return found, kept
            return found, None
        except KingbusError as error:
            return decide_from_report(CandidateServerReport(address=login.address, info=info, failure=error)), None
        finally:
            if connection is not None:
                connection.close()

    def _get_anonymous_part(self, known: RelaySourceState, info: SourceInfo) -> AnonymousPart | None:
        reader = self._anonymous_readers.get(info.server_instance_key)
        is_valid = reader is not None and not reader.is_outdated(info) and may_have_anonymous_part(known, info)
        return reader.part if reader is not None and is_valid else None

    def _lacks_anonymous_part(self, known: RelaySourceState, info: SourceInfo) -> bool:
        part = self._get_anonymous_part(known, info)
        return may_have_anonymous_part(known, info) if part is None else bool(part.unread_from)

    def _should_list_anonymous_part(
        self, found: ServerExamination, context: SourceDecisionContext, *, keeps: bool
    ) -> bool:
        """Return whether the server is about to take over at a switch, and its anonymous transactions are unknown."""
        known, info, decision = found.relay_source_state, found.report.info, found.source_decision
        if info is None or not (decision.awaits_comparison or decision.allows_replication):
            return False
        if keeps and known.is_at_unproven_switch:
            # No comparison will meet them, and the failover's listing may be with another leader.
            return self._lacks_anonymous_part(known, info)
        if is_current_source(info, known.source):
            return False
        is_moved = found.report.address == known.choice.address and not known.has_settled_on(info)
        return (is_moved or context.is_failover) and self._lacks_anonymous_part(known, info)

    async def _list_anonymous_part(
        self, login: SourceLoginParameters, known: RelaySourceState, info: SourceInfo, seconds: float
    ) -> None:
        if self._get_anonymous_part(known, info) is None:
            if len(self._anonymous_readers) > BOOKMARKED_SERVERS_MAX:
                self._anonymous_readers.clear()
            self._anonymous_readers[info.server_instance_key] = AnonymousPartReader(known, info)
        await self._anonymous_readers[info.server_instance_key].read(self._access(login, info), seconds)

    def _should_requery_lagging_server(self, found: ServerExamination, context: SourceDecisionContext) -> bool:
        """Return whether the server lacks some of the relay's transactions, so that it should be queried again after a
        short pause.

        If the decision is only that transactions must still be compared, check what the decision would be after a
        successful comparison.
        """
        if found.source_decision.code == SourceDecisionCode.UNCOMPARED:
            supposed = replace(found.report, proof=HistoryComparison())
            return decide_source_action(found.relay_source_state, supposed, context).code in _LAGGING_DECISION_CODES
        return found.source_decision.code in _LAGGING_DECISION_CODES

    def _newest_binlog_file_names(self) -> list[str]:
        """Return the name of the newest binlog file as the source calls it and as the relay serves it. A replica of
        either would be reading a file with one of these names.
        """
        return [name for row in self._relay.state.files[-1:] for name in (row.name, row.served_name)]

    async def _build_server_report(self, info: SourceInfo) -> CandidateServerReport:
        return CandidateServerReport(
            address=info.address, info=info, replicates_from_relay=await self._replicates_from_relay(info)
        )

    async def _replicates_from_relay(self, info: SourceInfo) -> bool:
        """Return whether the database server is a replica of this relay.

        The relay's cached list of connected replicas may be seconds old, so the server's own replica status takes
        precedence.
        """
        # Look a Galera node up by its server id, which is all that the list of replicas has for it.
        is_galera = info.is_galera
        uuid = derive_server_identity("", info.server_id) if is_galera else info.server_uuid.lower()
        if info.replication in {"stopped", "none"} or uuid not in map(str.lower, self._attached()):
            return False
        if info.replication == "running" or info.read_only:
            return True
        if info.replication == "unseen" and create_server_gtid_comparer(info).find_local_writes_missing_at_relay(
            self._relay.state.executed
        ):
            return False
        # The cached list says that this server is a replica of the relay, but the server is writable and may have just
        # been promoted. So ask all nodes for a fresh list of their replicas.
        if self._attached_now is not None:
            with trio.move_on_after(REPLICA_LIST_WAIT_SECONDS_MAX):
                return uuid in map(str.lower, await self._attached_now())
            # A member is silent, so the answer is unknown, and each server keeps its role.
            choice = self._relay.state.choice
            return choice is None or choice.server_uuid != info.server_uuid.lower()
        return True

    async def _check_mode_switch_and_privilege(
        self, login: SourceLoginParameters, connection: SourceConnection, *, registers: bool
    ) -> None:
        """Raise an error if the configured change of mode is impossible, or, with `registers`,
        if the MySQL user lacks the replication privilege.
        """
        state = self._relay.state
        if reason := explain_impossible_mode_change(state, login.config):
            raise ReplicationImpossibleError(reason)
        if registers:
            await _register_with_temporary_server_id(connection)

    async def _compare_transactions(
        self,
        login: SourceLoginParameters,
        known: RelaySourceState,
        info: SourceInfo,
        connection: SourceConnection,
        compare_seconds: float,
        table_seconds: float,
    ) -> HistoryComparison | None:
        """Compare the content of the server's recent transactions with the relay's copies, for at most
        `compare_seconds`. Return the result, or None if nothing is certain by then.

        The comparison uses and closes `connection` before it opens another, because the MySQL user may be limited to
        one connection.
        """
        unused = [(connection, info)]
        access = self._access(login, info)

        async def reach() -> tuple[SourceConnection, SourceInfo]:
            return unused.pop() if unused else await access.reach()

        prover = TransactionHistoryComparer(
            self._relay,
            known,
            replace(access, reach=reach),
            bookmarks=self._bookmarks_of(info),
            table_seconds=table_seconds,
        )
        try:
            with trio.move_on_after(compare_seconds):
                await prover.run(
                    lambda: login.spare_connection_fallback is not None and login.spare_connection_fallback.is_short
                )
        finally:
            if unused:
                connection.close()
        if prover.proof is not None and known.is_at_takeover_gap:
            # No reader that knows the old columns gets past that gap.
            return replace(prover.proof, other_columns={})
        return prover.proof
