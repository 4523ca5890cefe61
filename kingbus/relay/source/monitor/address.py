"""Stores the latest poll results for one database server address, and decides when to log in there again.

There are two kinds of poll. `SourceMonitor` logs in anew each time, which shows whether the relay could reconnect.
During replication, the module `polling` also queries the source on a connection that stays open. Only the first kind
retries a refused login, because each refusal may count towards locking the account.

The source is polled closely or lightly. Close polls come every second, and each new login examines the server anew.
They are for a relay that may have to change its source by itself, or on which commits depend. Any other relay only
reports what it finds, and polls lightly.

`LoginRetryState` tracks whether the source would accept the relay's next login, without I/O. Running replication
survives a changed password, a locked account and a revoked privilege, so the problem would only show at the next
reconnect. Periodic test logins find it earlier. The state remembers a refusal, and decides when to try again.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Final

import trio

from kingbus.base import log
from kingbus.base.backoff import ExponentialBackoff
from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import SourceConfig
from kingbus.base.problems import NEXT_LOGIN_FAILS_WARNING_PREFIX, Problem
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.connection import SourceConnection
from kingbus.mysql.servers.errors import (
    SourceLoginError,
    SourcePrivilegeError,
    SourceRefusedError,
    SourceUnreachableError,
)
from kingbus.mysql.servers.group import candidate_source_addresses
from kingbus.mysql.servers.server_info import SourceInfo, SourcePollResult
from kingbus.relay.source.choice.flavors.server_sets import filter_gtids_originating_on_server
from kingbus.relay.source.choice.inquiry import ServerExamination
from kingbus.relay.source.monitor.commits import SEMI_SYNC_POLL_HISTORY_LENGTH
from kingbus.relay.state.promotion import get_unfinished_promotion
from kingbus.relay.state.relay_state import RelayState

_log = log.get_logger("receiver")

LOGIN_RETRY_POLL_SECONDS: Final = 1.0
"""After a server has refused the relay's login, how often a waiting task checks whether it may try again. Polling is
needed because storing a new password triggers no event.
"""

PRIVILEGE_CHECK_PAUSE_SECONDS: Final = 45.0
"""The pause between checks of the replication privilege. Each check briefly lists the relay as a replica at
the source.
"""
WRONG_PASSWORD_BACKOFF_SECONDS: Final = (3600.0, 6 * 3600.0, 86400.0)
"""The pauses after the second, third and every later refusal of a password. They are long because FAILED_LOGIN_ATTEMPTS
counts refusals however far apart they are, and a locked account would refuse the right password too.
"""


@dataclass(slots=True, kw_only=True)
class LoginRetryState:
    """Remembers whether a database server has refused the relay's login with the stored password, and when to try
    again.

    A wrong password leads to increasing pauses. Other refusals are retried after `retry_pause_seconds`.
    """

    retry_pause_seconds: float
    next_privilege_check_time: float
    """The time at which the replication privilege is checked next."""
    refusal: SourceRefusedError | None = None
    next_retry_time: float = float("-inf")
    wrong_password_count: int = 0
    """The number of times that the server has rejected the password since the last successful login."""

    @property
    def is_password_rejected(self) -> bool:
        """Whether the server refused the relay's last login with "Access denied" for the stored password."""
        return isinstance(self.refusal, SourceLoginError)

    @property
    def was_last_login_refused(self) -> bool:
        """Whether the server refused the relay's last login. A missing REPLICATION SLAVE privilege does not count,
        because the login itself succeeded.
        """
        return self.refusal is not None and not isinstance(self.refusal, SourcePrivilegeError)

    def record_successful_login(self, now: float, *, with_privilege: bool) -> None:
        """Record a successful login, which clears any earlier refusal."""
        self.refusal, self.wrong_password_count, self.next_retry_time = None, 0, float("-inf")
        if with_privilege:
            self.next_privilege_check_time = now + PRIVILEGE_CHECK_PAUSE_SECONDS

    def record_refused_login(self, error: SourceRefusedError, now: float) -> None:
        """Record a refused login, and set the time of the next attempt."""
        self.refusal, pause = error, self.retry_pause_seconds
        if self.is_password_rejected:
            pauses = (pause, *WRONG_PASSWORD_BACKOFF_SECONDS)
            pause = pauses[min(self.wrong_password_count, len(pauses) - 1)]
            self.wrong_password_count += 1
        self.next_retry_time = now + pause

    def build_refused_login_problem(self, address: str) -> Problem | None:
        """Return a problem if the source has refused a new login while the existing replication connection still works,
        because the next reconnect would fail. Otherwise return None.
        """
        error = self.refusal
        if error is None:
            return None
        if self.is_password_rejected:
            advice = (
                "Store the user's password: kingbus source password --password-file FILE. If the "
                "stored one is valid again, have it tried at once: kingbus source start"
            )
        else:
            what = "correct the account at the source, for example unlock it or renew its password"
            advice = f"{error.hint or what}. The leader tries again within a minute"
        action = ""
        if not isinstance(error, SourceLoginError | SourcePrivilegeError):
            action = "make the source accept the relay's login again"
        return Problem(
            code=error.problem,
            subject=address,
            text=f"{NEXT_LOGIN_FAILS_WARNING_PREFIX}: {error}",
            action=action,
            advice=advice,
        )


def needs_close_polls(state: RelayState) -> bool:
    """Return whether semi-sync, a guard, a promotion or a second source address depends on the polls."""
    config, choice = state.source_config, state.choice
    if config is None:
        return False
    may_be_replaced = choice is not None and (choice.is_guarded or get_unfinished_promotion(choice) is not None)
    return config.semi_sync or may_be_replaced or len(candidate_source_addresses(config, state.source)) > 1


@dataclass(slots=True, kw_only=True)
class ServerLocalWriteTracker:
    """Tracks the transactions that a database server commits itself between polls, to detect a server other than the
    source that is accepting writes.
    """

    gtids_at_first_poll: GtidSet
    gtids_at_latest_sample: GtidSet
    latest_sample_time: float
    gtids_due_at_relay: GtidSet = field(default_factory=GtidSet)
    """The transactions that the server has committed since it was first polled, and long enough ago that replication
    should have delivered them to the relay.
    """

    def record_own_gtids(self, own: GtidSet, *, now: float, delay: float) -> None:
        if now - self.latest_sample_time >= delay:
            self.gtids_due_at_relay, self.gtids_at_latest_sample, self.latest_sample_time = (
                self.gtids_at_latest_sample.subtract(self.gtids_at_first_poll),
                own,
                now,
            )


class ServerAddressPollState:
    """The results of the leader's latest logins and polls at one database server's address."""

    def __init__(
        self,
        address: str,
        *,
        stored: Callable[[], SourceConfig | None],
        changed: Callable[[], None],
        refused_seconds: float,
    ) -> None:
        """Create the login and poll state for the database server at `address`.

        `stored` returns the current source configuration. `changed` is called when the server becomes read-only or
        writable. `refused_seconds` is the pause after the first refused login.
        """
        self.address = address
        self._stored = stored
        self._changed = changed
        self._refused_seconds = refused_seconds
        self._login: tuple[SourceConfig | None, LoginRetryState] | None = None
        """The retry state of logins at this address, paired with the source configuration that they used. A new
        configuration, which may have a new password, resets the state.
        """
        self._commits: tuple[str, ServerLocalWriteTracker] | None = None
        """The UUID of the server at this address, and the tracker of the transactions that it has written."""
        self.source: ServerExamination | None = None
        """The result of the latest poll of this address in which the relay's current source answered, or failed to
        answer.
        """
        self.other: ServerExamination | None = None
        """The result of the latest poll of this address, if the server there is not the relay's current source.
        Otherwise None.
        """
        self.has_replicated = False
        """Whether any poll has found this server, the relay's source, replicating from another server."""
        self.ahead_since: tuple[float, int] | None = None
        """The time since which this server has had transactions that the relay lacks, paired with the relay's
        transaction count at that time, to detect stalled replication. None if the server is not ahead.
        """
        self.polls: tuple[SourcePollResult, ...] = ()
        """The latest polls of the source's semi-sync and read-only state during the current replication connection,
        oldest first, up to `SEMI_SYNC_POLL_HISTORY_LENGTH`.
        """
        self.is_polled_lightly = False
        """Whether the last of these polls was a light one; see `needs_close_polls`."""
        self.is_disk_awaited = False
        """Whether the last polls show a request to the source's disk that may not end."""
        self.read_only = False
        """Whether the source of the current replication session is read-only. The value is False without a session."""
        self.has_older_log: bool | None = None
        """Whether the server has transactions from before the relay's oldest file, or None if that is unknown."""
        self.lockout: Problem | None = None
        """The warning to report if the relay's MySQL account could not log in once the source has reached
        `max_connections`, or None.
        """

    # The following methods track refused logins at this address, and open connections.

    @property
    def login_retry_state(self) -> LoginRetryState:
        """Whether this server has refused the stored password, and when the next login may be tried. The state is reset
        when the source configuration changes, for example by a new password.
        """
        stored = self._stored()
        if self._login is None or self._login[0] is not stored:
            was_refused = self._login is not None and self._login[1].refusal is not None
            privilege_at = trio.current_time() + (0 if was_refused else PRIVILEGE_CHECK_PAUSE_SECONDS)
            check = LoginRetryState(retry_pause_seconds=self._refused_seconds, next_privilege_check_time=privilege_at)
            self._login = stored, check
        return self._login[1]

    def clear_login_refusal(self) -> None:
        """Forget an earlier refused login, so that the next login is tried at once."""
        self._login = None

    def record_login_result(self, check: LoginRetryState, seen: ServerExamination, *, with_privilege: bool) -> None:
        """Record whether the server accepted the login of the poll `seen`.

        `check` is the login retry state from when the poll began, so that a refusal of an old password is not counted
        against a new one.
        """
        failure = seen.report.failure
        if isinstance(failure, SourceRefusedError):
            self.record_login_refusal(check, failure)
        elif failure is None:
            check.record_successful_login(trio.current_time(), with_privilege=with_privilege)

    def record_login_refusal(self, check: LoginRetryState, error: SourceRefusedError) -> None:
        if check.refusal is None:
            _log.warning("a database server refuses the relay's new logins", address=self.address, reason=str(error))
        check.record_refused_login(error, trio.current_time())

    async def connect_with_retries(
        self, connect: Callable[[], Awaitable[SourceConnection]], *, retry_seconds: float
    ) -> SourceConnection:
        """Call `connect` until it succeeds, and return the connection to the database server. An unreachable server is
        retried at least every `retry_seconds`.

        The first retries come sooner, because after a Raft leader change, commits that wait for semi-sync briefly
        occupy all of the source's connections.
        """
        backoff = ExponentialBackoff(min(LOGIN_RETRY_POLL_SECONDS, retry_seconds), retry_seconds)
        while True:
            while self.login_retry_state.was_last_login_refused:  # noqa: ASYNC110 - it has no event
                await trio.sleep(LOGIN_RETRY_POLL_SECONDS)
            check = self.login_retry_state
            try:
                return await connect()
            except KingbusError as error:
                _log.info("the source's settings cannot be queried", reason=str(error))
                if isinstance(error, SourceRefusedError) and not check.was_last_login_refused:
                    self.record_login_refusal(check, error)
                is_passing = isinstance(error, SourceUnreachableError)
            if not check.was_last_login_refused:
                await trio.sleep(backoff.next_delay() if is_passing else self._refused_seconds)

    # The following methods record the results of the periodic polls, each of which uses a new login.

    def record_source_examination(self, seen: ServerExamination) -> None:
        """Store the result of a poll in which the relay's current source answered at this address, or in which no
        server answered at the source's address.
        """
        info = seen.report.info
        self.source, self.other = seen, None
        self.has_replicated |= info is not None and info.replication == "running"

    def record_locally_written_gtids(self, info: SourceInfo, *, delay: float) -> None:
        """Record which transactions the polled server has written itself. Those older than `delay` seconds are expected
        to have reached the relay by replication.
        """
        own, now = filter_gtids_originating_on_server(info, info.gtid_executed), trio.current_time()
        if self._commits is None or self._commits[0] != info.server_uuid:
            self._commits = (
                info.server_uuid,
                ServerLocalWriteTracker(gtids_at_first_poll=own, gtids_at_latest_sample=own, latest_sample_time=now),
            )
        else:
            self._commits[1].record_own_gtids(own, now=now, delay=delay)

    @property
    def gtids_written_while_watched(self) -> GtidSet:
        """The transactions that the server itself has committed since it was first polled. Those of the last few
        seconds are excluded, because they may still be on their way to the relay.
        """
        return GtidSet() if self._commits is None else self._commits[1].gtids_due_at_relay

    def discard_poll_results(self) -> None:
        """Discard the results of earlier polls of this address. They become invalid when the relay switches to another
        source.
        """
        self.source = self.other = self.ahead_since = self._commits = self._login = None
        self.has_replicated = False

    # The following methods track the source's read-only and semi-sync state while the relay replicates from this
    # address.

    def reset_for_new_session(self, info: SourceInfo) -> None:
        """When the relay starts to replicate from this address, clear the previous polls and take the read-only state
        from `info`, until the first new poll arrives.
        """
        self.polls, self.read_only = (), info.read_only

    def record_semi_sync_poll(self, poll: SourcePollResult | None) -> None:
        """Record a poll of the source's semi-sync and read-only state. None means that the polling
        connection was lost.
        """
        self.polls = (*self.polls, poll)[-SEMI_SYNC_POLL_HISTORY_LENGTH:] if poll is not None else ()
        if poll is not None and poll.read_only != self.read_only:
            self.read_only = poll.read_only
            self._changed()

    def note_made_writable(self) -> None:
        """Record that a promotion has made the server writable, without waiting for the next poll."""
        self.read_only = False
        self._changed()

    def clear_replication_session_state(self) -> None:
        """When replication from this address ends, clear the semi-sync polls, the read-only flag and the login lockout
        warning.
        """
        self.has_older_log = None
        self.polls, self.read_only, self.lockout, self.is_polled_lightly = (), False, None, False
