"""Keeps idle, logged-in connections to a semi-sync source on every voting node, so that a new Raft leader can resume
replication without logging in.

A CREATE USER or GRANT that waits for the relay's acknowledgement holds a lock that blocks all logins, whatever their
privileges. The spare connections also help when the source has reached `max_connections`; they never occupy its extra
slot for administrators.

Replication still tries a new login first, because only that shows which server the address leads to now. Routine logins
are kept out of the last steps of a promotion, for which applications wait.
"""

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

import trio

from kingbus.base import log, metrics
from kingbus.base.delay import own_delay
from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import SourceConfig
from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.tasks import BroadcastNotification, next_aligned_wakeup_time
from kingbus.mysql.servers.connection import SourceConnection
from kingbus.mysql.servers.errors import (
    ReplicationImpossibleError,
    SourcePrivilegeError,
    SourceRefusedError,
    SourceUnreachableError,
)
from kingbus.mysql.servers.server_info import StandbyConnectionAccount
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.source.choice.inquiry import SourceExaminer
from kingbus.relay.source.choice.logins import SourceLoginParameters
from kingbus.relay.source.monitor.address import LoginRetryState
from kingbus.relay.source.monitor.restarts import ServerProcessIdentity, SourceRestartDetector
from kingbus.relay.state.promotion import PROMOTION_SOURCE_SWITCHED

_log = log.get_logger("receiver")

SPARE_CONNECTIONS_PER_VOTER: Final = 2
"""The number of idle, logged-in connections that each voting node keeps at a semi-sync source: one for the binlog dump,
and one to compare the last transaction first.
"""
CONNECTIONS_NEEDED_BY_LEADER: Final = 3
"""The number of connections that the Raft leader needs at the source: one for the binlog stream, one for polling the
source's settings, and one for periodic test logins.
"""
SPARE_PING_INTERVAL_SECONDS: Final = 1.0
PING_TIMEOUT_SECONDS: Final = 3.0
"""An idle spare connection to the source that has not answered its health check for this long counts as unusable, and
is replaced if possible.
"""
RECONNECT_PAUSE_SECONDS: Final = 1.0
REFUSED_LOGIN_PAUSE_SECONDS: Final = 60.0
RECENT_DISCONNECT_WINDOW_SECONDS: Final = 10.0
SPARE_SHORTAGE_WARNING_DELAY_SECONDS: Final = 10.0
"""How long a node may lack its spare connections to the source before that is reported.

A shorter lack is normal after a start, or a change of leader or source.
"""

YIELD_SECONDS_MAX: Final = 2.0
_POLL_SECONDS: Final = 0.05


def count_allowed_spare_connections(connections_max: int, voters: int) -> int:
    """Return how many idle spare connections each of the `voters` nodes may keep open at the source, while leaving
    enough for the leader's replication.

    `connections_max` is the MySQL account's connection limit, where 0 means no limit.
    """
    if not connections_max:
        return SPARE_CONNECTIONS_PER_VOTER
    return max(0, min(SPARE_CONNECTIONS_PER_VOTER, (connections_max - CONNECTIONS_NEEDED_BY_LEADER) // voters))


@dataclass(slots=True, eq=False)
class _SpareConnection:
    connection: SourceConnection
    ping_cancel_scope: trio.CancelScope
    account_details: StandbyConnectionAccount
    process: ServerProcessIdentity
    ping_sent_at: float | None = None
    """The time at which the pending health-check query was sent on this idle connection, or None if no query is
    pending.
    """

    @property
    def has_ping_timed_out(self) -> bool:
        return self.ping_sent_at is not None and own_delay.seconds_since(self.ping_sent_at) > PING_TIMEOUT_SECONDS


class SpareSourceConnectionPool:
    """Keeps this node's idle, logged-in connections to a semi-sync source, so that the node can take over replication
    even if the source accepts no new logins. Every node must call `run`.
    """

    def __init__(self, inquiry: SourceExaminer, counts: metrics.ReceiverMetrics) -> None:
        self._inquiry, self._relay, self._records = inquiry, inquiry.relay, inquiry.records
        self._restarts = SourceRestartDetector(inquiry)
        self._gauge = counts.spare_connections
        self._held: list[_SpareConnection] = []
        self._kept_for: tuple[object, ...] | None = None
        self._changed = BroadcastNotification()
        self._ping_wanted = BroadcastNotification()
        self.answered_at = self._lost_at = -math.inf
        self._is_read_only = False
        self._read_only_at = self._asked_at = -math.inf
        self.process: ServerProcessIdentity | None = None
        """The identity and start time of the source server that last answered a health check on a spare connection."""
        self._complete_at = math.inf
        self._failure: KingbusError | None = None

    @property
    def is_ready(self) -> bool:
        """Whether this node has a working spare connection, and so could start replicating from the source without a
        new login.
        """
        return self.responsive_connection_count > 0

    @property
    def responsive_connection_count(self) -> int:
        """The number of spare connections that have answered recently."""
        return sum(not each.has_ping_timed_out for each in self._held)

    @property
    def can_be_blocked_by_pending_grant(self) -> bool:
        """Whether a GRANT or DROP USER that waits for semi-sync could block queries on the spare connections. That is
        so if the MySQL account gets its replication privilege through a role.
        """
        return bool(self._find_role_dependent_account())

    @property
    def were_recently_closed_by_source(self) -> bool:
        """Whether all of this node's idle connections to the source were lost within the last
        `RECENT_DISCONNECT_WINDOW_SECONDS`. Commits that merely wait for semi-sync never cause that.
        """
        return not self._held and trio.current_time() < self._lost_at + RECENT_DISCONNECT_WINDOW_SECONDS

    @property
    def is_cut_off(self) -> bool:
        """Whether the source answers neither on a spare connection nor on a new one."""
        is_unreachable = isinstance(self._failure, SourceUnreachableError) and not self._failure.code
        return not self.is_ready and (bool(self._held) or is_unreachable)

    def first_unanswered_ping(self, *, after: float) -> float | None:
        """Return when the oldest pending health check was sent, among those sent after the time `after`."""
        sent = [each.ping_sent_at for each in self._held if each.ping_sent_at and each.ping_sent_at > after]
        return min(sent) if sent and self._has_connections_to_source() else None

    def _has_connections_to_source(self) -> bool:
        return bool(self._held) and self._kept_for == self._connection_settings_key()

    async def is_read_only(self) -> bool | None:
        """Query `read_only` at the source over an idle spare connection, and return it, or None if there is no spare
        connection. The caller must limit the wait.
        """
        asked_at = self._asked_at = trio.current_time()
        self._ping_wanted.notify_all_waiters()
        while self._has_connections_to_source():
            if self._read_only_at > asked_at:
                return self._is_read_only
            await self._changed.wait_for_notification()
        return None

    async def take_spare_connection(self) -> SourceConnection | None:
        """Remove an idle, logged-in connection to the source from the pool and return it, or return None if the pool is
        empty. The caller must close the connection.

        This method waits while every connection is busy with a health check.
        """
        while self._has_connections_to_source():
            if idle := next((each for each in self._held if each.ping_sent_at is None), None):
                self._remove_spare_connection(idle)
                return idle.connection
            await self._changed.wait_for_notification()
        return None

    def _remove_spare_connection(self, held: _SpareConnection) -> None:
        self._held.remove(held)
        self._gauge.set(len(self._held))
        held.ping_cancel_scope.cancel()
        self._changed.notify_all_waiters()

    def problems(self, channel: str) -> Iterator[Problem]:
        """Yield a problem if this node, on becoming the Raft leader, might be unable to connect to the source while
        commits there wait for semi-sync, for example because it lacks spare connections.
        """
        failure = self._failure
        if self._kept_for is None:
            return
        source = f"the source of channel {channel}" if channel else "the source"
        if (
            self.responsive_connection_count < SPARE_CONNECTIONS_PER_VOTER
            and trio.current_time() - self._complete_at > SPARE_SHORTAGE_WARNING_DELAY_SECONDS
        ):
            reason = f"it lacks spare connections ({failure or 'no answer'})"
            action = failure.hint if isinstance(failure, ReplicationImpossibleError | SourcePrivilegeError) else ""
        elif name := self._find_role_dependent_account():
            reason = "its privilege comes from a role, which a waiting DROP USER locks"
            grant = f"GRANT REPLICATION SLAVE ON *.* TO {name}"
            action = f"at the source and each candidate: SET sql_log_bin = 0; {grant}; SET sql_log_bin = 1"
        else:
            return
        text = f"it could not take over while commits wait at {source}: {reason}"
        yield Problem(code=ProblemCode.TAKEOVER_UNREADY, text=text, action=action)

    def _find_role_dependent_account(self) -> str:
        return next(
            (each.account_details.name for each in self._held if each.account_details.needs_role_to_replicate), ""
        )

    def _connection_settings_key(self) -> tuple[object, ...] | None:
        """Return the source's address and UUID, the user and the TLS options, so that the spare connections can be
        reopened when any of these changes. Return None if no spare connections are needed, as without semi-sync.
        """
        config = self._relay.state.source_config
        # Keep spare connections open even while replication is stopped. Commits waiting for semi-sync then pile up at
        # the source and may block new logins, so restarting replication may need a spare connection.
        if config is None or not config.semi_sync or not config.addresses:
            return None
        choice = self._records.choice(config)
        if not choice.server_uuid:
            return None
        return choice.address, choice.server_uuid, config.user, config.tls

    async def run(
        self, voters: Callable[[], int], has_caught_up: Callable[[], bool], changed: Callable[[], trio.Event]
    ) -> None:
        """Keep this node's spare connections to the source open until cancelled.

        `voters` returns the number of Raft voters, or 0 if this node is not a voter. No login is made until
        `has_caught_up` is true, because a node that is replaying its Raft log sees outdated sources and passwords.
        `changed` returns an event that is set at the next configuration change.
        """

        def target() -> tuple[object, ...] | None:
            return self._connection_settings_key() if voters() else None

        while True:
            self._kept_for, self._failure = target(), None
            self._complete_at = trio.current_time()
            async with trio.open_nursery() as nursery:
                if self._kept_for is not None:
                    nursery.start_soon(self._replenish_connections, nursery, voters, has_caught_up)
                while target() == self._kept_for:
                    if self.responsive_connection_count >= SPARE_CONNECTIONS_PER_VOTER or not has_caught_up():
                        self._complete_at, self._failure = trio.current_time(), None
                    with trio.move_on_at(next_aligned_wakeup_time(SPARE_PING_INTERVAL_SECONDS)):
                        await changed().wait()
                nursery.cancel_scope.cancel()

    async def _replenish_connections(
        self, nursery: trio.Nursery, voters: Callable[[], int], has_caught_up: Callable[[], bool]
    ) -> None:
        """Open a new spare connection to the source whenever one is missing or does not answer, or its privileges need
        to be checked again.
        """
        await yield_to_promotion(self._relay)
        while (config := self._relay.state.source_config) is not None:
            check = LoginRetryState(retry_pause_seconds=REFUSED_LOGIN_PAUSE_SECONDS, next_privilege_check_time=math.inf)
            renew_at = trio.current_time()
            while config is self._relay.state.source_config:
                now = trio.current_time()
                is_renewed = now >= renew_at and bool(self._find_role_dependent_account())
                is_due = is_renewed or self.responsive_connection_count < SPARE_CONNECTIONS_PER_VOTER
                if not is_due or now < check.next_retry_time or not has_caught_up():
                    await trio.sleep_until(next_aligned_wakeup_time(RECONNECT_PAUSE_SECONDS / 2))
                elif held := await self._try_opening_spare_connection(config, check, voters() or 1):
                    if held.account_details.needs_role_to_replicate:
                        renew_at = now + SPARE_SHORTAGE_WARNING_DELAY_SECONDS
                    self._held.append(held)
                    self._gauge.set(len(self._held))
                    nursery.start_soon(self._keep_connection_alive, held)
                    if len(self._held) > SPARE_CONNECTIONS_PER_VOTER:
                        max(self._held, key=lambda each: each.has_ping_timed_out).ping_cancel_scope.cancel()
                        await self._changed.wait_for_notification()

    async def _try_opening_spare_connection(
        self, config: SourceConfig, check: LoginRetryState, voters: int
    ) -> _SpareConnection | None:
        """Try once to open a spare connection. On failure, return None and set the time of the next attempt
        in `check`.
        """
        try:
            held = await self._open_spare_connection(config, voters)
        except KingbusError as error:
            if str(error) != str(self._failure):
                _log.info("no spare connection to the source", reason=str(error))
            self._failure, now = error, trio.current_time()
            if isinstance(error, SourceRefusedError):
                check.record_refused_login(error, now)
            else:
                is_passing = isinstance(error, SourceUnreachableError)
                check.next_retry_time = now + (
                    RECONNECT_PAUSE_SECONDS if is_passing else SPARE_SHORTAGE_WARNING_DELAY_SECONDS
                )
            return None
        check.record_successful_login(trio.current_time(), with_privilege=False)
        return held

    async def _open_spare_connection(self, config: SourceConfig, voters: int) -> _SpareConnection:
        choice = self._records.choice(config)
        login = SourceLoginParameters(config=config, address=choice.address)
        await self._inquiry.check_replication_privilege(login)
        connection, info = await self._inquiry.connect_and_query_info(login)
        try:
            if info.server_uuid.lower() != choice.server_uuid:
                raise SourceUnreachableError(f"{choice.address} leads to another server than the recorded source")
            process = await self._restarts.identify_server_process(login, connection)
            account = await connection.prepare_as_spare()
            allowed = count_allowed_spare_connections(account.max_user_connections, voters)
            if allowed < SPARE_CONNECTIONS_PER_VOTER and self.responsive_connection_count >= allowed:
                raise ReplicationImpossibleError(
                    f"user {config.user!r} may have only {account.max_user_connections} connections",
                    hint="at the source and each candidate: SET sql_log_bin = 0; "
                    f"ALTER USER {account.name} WITH MAX_USER_CONNECTIONS "
                    f"{CONNECTIONS_NEEDED_BY_LEADER + (SPARE_CONNECTIONS_PER_VOTER + 1) * voters}",
                )
        except BaseException:
            connection.close()
            raise
        return _SpareConnection(connection, trio.CancelScope(), account, process)

    async def _keep_connection_alive(self, held: _SpareConnection) -> None:
        """Query the source every second over an idle spare connection, until the connection is taken for replication,
        replaced or lost.

        A connection that does not answer is kept, because once the network is back, it may be the only way to reach a
        source that blocks logins.
        """
        try:
            with held.ping_cancel_scope:
                while held in self._held:
                    held.ping_sent_at = trio.current_time()
                    is_wanted = self._asked_at >= self._read_only_at
                    is_read_only = await held.connection.ping_and_check_read_only(is_wanted=is_wanted)
                    if is_read_only is not None:
                        self._is_read_only, self._read_only_at = is_read_only, trio.current_time()
                    self.process = held.process
                    held.ping_sent_at, self.answered_at = None, trio.current_time()
                    self._changed.notify_all_waiters()
                    with trio.move_on_at(next_aligned_wakeup_time(SPARE_PING_INTERVAL_SECONDS)):
                        await self._ping_wanted.wait_for_notification()
        except KingbusError:
            self._lost_at = trio.current_time()
        finally:
            if held in self._held:
                self._remove_spare_connection(held)
                held.connection.close()


def is_source_being_opened(relay: ChannelBinlogReader) -> bool:
    """Return whether a promotion has switched the source, and has yet to make it writable."""
    choice = relay.state.choice
    return choice is not None and choice.promotion.state == PROMOTION_SOURCE_SWITCHED


async def yield_to_promotion(relay: ChannelBinlogReader) -> None:
    """Wait briefly until the new source is writable. No commit can wait there before that."""
    with trio.move_on_after(YIELD_SECONDS_MAX):
        while is_source_being_opened(relay):  # noqa: ASYNC110 - a follower has no event for it
            await trio.sleep(_POLL_SECONDS)
