"""Checks from one node whether the MySQL source is alive, using an idle connection that is kept open or else a new
login.

A bare TCP connection would be cheaper, but it counts towards `max_connect_errors`, and even a frozen server accepts it.
A new login alone is not enough either: a healthy server sends no greeting while a commit that waits for semi-sync holds
the lock on its accounts. Only an existing session distinguishes that case from a frozen server.
"""

from typing import Final, Literal, TypeAlias

import trio

from kingbus.base.delay import own_delay
from kingbus.base.errors import KingbusError
from kingbus.base.net import resolver
from kingbus.mysql.servers.errors import (
    NoLoginTokenError,
    SourceBusyError,
    SourceDownError,
    SourceRefusedError,
    SourceUnreachableError,
)
from kingbus.mysql.servers.wire.driver import LoginProgress
from kingbus.relay.source.choice.logins import SourceLoginParameters
from kingbus.relay.source.monitor.restarts import ServerProcessIdentity, SourceRestartDetector, UnverifiedHistoryReason
from kingbus.relay.source.receiver import BinlogReceiver
from kingbus.relay.state.promotion import PROMOTION_SOURCE_SWITCHED

PROBE_LOGIN_TIMEOUT_SECONDS: Final = 3.0
"""The timeout for a test login to the source, unless `connect-timeout` allows more."""
SPARE_CONNECTION_WAIT_SECONDS: Final = 0.25
"""How long a liveness check waits for the source to answer on an already open idle connection, before it also tries a
new login.
"""
FROZEN_SOURCE_MEMORY_SECONDS: Final = 60.0
"""After a liveness check has found the source server frozen, a check that starts within this time also treats a login
timeout as a freeze.
"""
_UNKNOWN_ACCOUNT_ERROR_CODES: Final = frozenset((1045, 1130, 1698))

SourceProbeResult: TypeAlias = Literal[
    "writable",
    "read-only",
    "busy",
    "refuses",
    "silent",
    "frozen",
    "stalled",
    "none",
    "unknown",
    "unresolved",
    "locked-out",
    UnverifiedHistoryReason,
]
"""The result of one node's check of whether the MySQL source is alive.

`silent` means that the source accepts a TCP connection but sends no greeting, perhaps because a commit is waiting for
semi-sync. `frozen` is the same, except that an existing session has also stopped answering. `unknown` means that the
node could not run the check or did not report back. `locked-out` means that a semi-sync source was down, and the server
now at its address refuses the login, as a wiped server would. `unresolved` means that the node knows no address for the
source's host name, which says nothing about the source. `stalled` means that the source does not answer, but not yet
for long; see `silence`.
"""


class SourceLivenessProbe:
    """One attempt by this node to find out whether the MySQL source is alive and writable.

    Concurrent callers share one attempt, so that hanging logins do not pile up on the source.
    """

    def __init__(
        self,
        receiver: BinlogReceiver,
        restarts: SourceRestartDetector,
        login: SourceLoginParameters,
        previous: SourceLivenessProbe | None,
    ) -> None:
        self.login = login
        self.progress = LoginProgress()
        self.answer: SourceProbeResult | None = None
        self.has_session = False
        """Whether the source answered over the spare connection, which each node keeps open so that it needs no new
        login.
        """
        self.is_spare_silent = False
        self.ended = trio.Event()
        self.began_at = self.ended_at = trio.current_time()
        self._receiver = receiver
        self._restarts = restarts
        self._refusal = 0
        self._is_turned_away = False
        self._process: ServerProcessIdentity | None = None
        self._was_frozen = (
            previous is not None
            and previous.answer == "frozen"
            and self.began_at < previous.ended_at + FROZEN_SOURCE_MEMORY_SECONDS
        )

    @property
    def is_unanswered(self) -> bool:
        """Whether the probe has failed without a reaction from the source's machine, as it would during a stall."""
        return self.answer in {"none", "frozen"} and not self._is_turned_away

    async def run(self) -> None:
        had_dump = self._receiver.get_session_state().is_running
        seconds = max(PROBE_LOGIN_TIMEOUT_SECONDS, self.login.config.connect_timeout)
        try:
            if not await resolver.has_address(self.login.address, seconds=seconds):
                self.answer = "unresolved"
                return
            self.began_at = trio.current_time()
            with own_delay.move_on_after(seconds) as scope:
                async with trio.open_nursery() as nursery:
                    head_start = trio.move_on_after(SPARE_CONNECTION_WAIT_SECONDS)
                    nursery.start_soon(self._query_spare_connection, scope, head_start)
                    with head_start:
                        await trio.sleep_forever()
                    answer = await self._probe_source_by_login()
                    self.answer = self.answer or answer
                    scope.cancel()
            has_silent_dump = (
                had_dump and self._receiver.get_session_state().source_silence_seconds >= self._elapsed_seconds()
            )
            self.answer = self.answer or self._classify_probe_timeout(has_silent_dump=has_silent_dump)
        finally:
            self.ended_at = trio.current_time()
            self.ended.set()

    def result_after_restart_check(self) -> SourceProbeResult:
        """Return the result of this liveness check of the source. If the server has restarted or been replaced, return
        a result that says so instead, because the server may have lost transactions.
        """
        if self._process is not None:
            doubt = self._restarts.find_unverified_reason(self._process)
            if doubt and (doubt, self.answer) != ("restarted", "read-only"):
                return doubt
        elif self.login.config.semi_sync and self._receiver.inquiry.down_since is not None:
            if self._refusal in _UNKNOWN_ACCOUNT_ERROR_CODES:
                return "locked-out"
            if self.answer == "busy":
                return "restarted"
        return self.answer or "unknown"

    def _elapsed_seconds(self) -> float:
        return own_delay.seconds_since(self.began_at)

    async def _query_spare_connection(self, probing: trio.CancelScope, head_start: trio.CancelScope) -> None:
        self.is_spare_silent = True
        is_read_only = await self._receiver.spare.is_read_only()
        self.is_spare_silent = is_read_only is None and self._elapsed_seconds() >= SPARE_CONNECTION_WAIT_SECONDS
        if is_read_only is None:
            head_start.cancel()
        else:
            self.answer, self.has_session = "read-only" if is_read_only else "writable", True
            self._process = self._receiver.spare.process
            probing.cancel()

    async def _probe_source_by_login(self) -> SourceProbeResult | None:
        """Log in to the MySQL source and return its state, such as `writable`, `read-only`, `busy` or `refuses`. Return
        None if the connection attempt timed out.
        """
        try:
            with self.progress.track_current_login():
                connection = await self._receiver.inquiry.connect(self.login)
            try:
                self._process = await self._restarts.identify_server_process(self.login, connection)
                return "read-only" if await connection.is_read_only() else "writable"
            finally:
                connection.close()
        except SourceBusyError:
            return "busy"
        except SourceUnreachableError as error:
            # Re-raise a pending cancellation first. Cancelling the login closes its socket, which would otherwise be
            # mistaken for an unreachable source.
            await trio.lowlevel.checkpoint_if_cancelled()
            if 0 < self.login.config.connect_timeout <= trio.current_time() - self.began_at:
                return None
            # A port forwarder refuses by closing the connection. "No route to host" is no refusal.
            self._is_turned_away = isinstance(error, SourceDownError) or self.progress.is_connected
            return "none"
        except NoLoginTokenError:
            return "unknown"
        except SourceRefusedError as error:
            self._refusal = error.code
            return "refuses"
        except KingbusError:
            return "unknown"

    def _classify_probe_timeout(self, *, has_silent_dump: bool) -> SourceProbeResult:
        if self.progress.is_waiting_for_token:
            return "unknown"
        # A hanging login can mean that commits are waiting for semi-sync, but not while the source is still being
        # promoted, because it accepts no writes until then.
        promotion = self._receiver.records.choice(self.login.config).promotion
        spare = self._receiver.spare
        has_failed = spare.were_recently_closed_by_source or (
            self.is_spare_silent and not spare.can_be_blocked_by_pending_grant
        )
        return classify_login_timeout(
            self.progress,
            may_wait=self.login.config.semi_sync and promotion.state != PROMOTION_SOURCE_SWITCHED,
            has_failed_spare=has_failed or self._was_frozen,
            has_silent_dump=has_silent_dump,
        )


def classify_login_timeout(
    progress: LoginProgress, *, may_wait: bool, has_failed_spare: bool, has_silent_dump: bool
) -> SourceProbeResult:
    """Decide whether the MySQL source is busy, frozen, silent or unreachable after a test login to it has timed out.

    `may_wait` means that semi-sync is on, so commits that wait for the relay's acknowledgement could be blocking the
    login.
    """
    # A MySQL greeting shows that the source is alive only if our existing connection to it has not failed, because a
    # proxy sends a greeting even when the server behind it is dead.
    if progress.has_received_server_greeting and not has_failed_spare:
        return "busy"
    if not (progress.is_connected and may_wait):
        return "none"
    return "frozen" if has_failed_spare or has_silent_dump else "silent"
