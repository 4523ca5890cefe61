"""Watches the source's disk from the leader.

The samples come from the session's polls. A hanging disk can keep a session from beginning, so this task logs in itself
while there are none. The dump stays connected, and its first new event lifts the verdict.
"""

import math
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import trio

from kingbus.base import log
from kingbus.base.delay import own_delay
from kingbus.base.errors import KingbusError
from kingbus.base.problems import Effect, Problem, ProblemCode
from kingbus.base.tasks import next_aligned_wakeup_time
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MARIADB
from kingbus.mysql.servers.connection import SourceConnection
from kingbus.mysql.servers.errors import SourceBusyError, SourceRefusedError, SourceUnreachableError
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE, SourcePollResult
from kingbus.relay.source.choice.dumps import has_binlog_position
from kingbus.relay.source.choice.logins import SourceLoginParameters
from kingbus.relay.source.disk.rule import (
    DISK_HANG_SECONDS,
    DOUBT_SECONDS,
    SUSPICION_SECONDS,
    DiskSample,
    DiskVerdict,
    DiskWaits,
    Growth,
    Unmeasured,
    judge_growth,
    measure_growth,
    seconds_allowed,
)
from kingbus.relay.source.monitor.monitor import SourceMonitor
from kingbus.relay.source.polling import LIGHT_POLL_SECONDS, POLL_SECONDS
from kingbus.relay.state.choice import copy_with_next_revision, select_gtids_written_by
from kingbus.relay.state.promotion import get_unfinished_promotion

_log = log.get_logger("receiver")

_POLL_OVERDUE_SECONDS: Final = 4.0
_CALM_POLLS_MAX: Final = 3
_SESSION_OVERDUE_SECONDS: Final = 1.5
_LOGIN_SECONDS: Final = 5.0
_ANSWER_SECONDS: Final = 5.0
_LOGIN_PAUSE_SECONDS: Final = 10.0
_REFUSED_PAUSE_SECONDS: Final = 600.0
_FIRST_DUMP_SECONDS: Final = 20.0
"""How long a dump must fail to begin before that counts against the disk."""
_RECHECK_SECONDS: Final = 2.0


@dataclass(slots=True, kw_only=True)
class _Watched:
    """What is known about one source. The verdict holds while the relay's log ends at `log_end`."""

    address: str = ""
    waits: DiskWaits = field(default_factory=DiskWaits)
    verdict: DiskVerdict = DiskVerdict.WORKS
    log_end: tuple[str, int] = ("", 0)
    polls: tuple[SourcePollResult, ...] = ()
    polled_at: float = math.inf
    blocked_at: float = math.inf
    """Since when the source has sent heartbeats, but neither events nor an answer to a poll."""
    is_file_still: bool = False
    """Whether the binlog file has not grown at all for the transaction that is being judged."""
    is_binlog_locked: bool | None = None
    """Whether a dump could not begin during the present `prepared_seconds`; None if none was tried."""

    @property
    def seconds(self) -> float:
        return max(self.waits.innodb_seconds, self.waits.binlog_seconds)

    @property
    def is_in_doubt(self) -> bool:
        is_binlog_late = self.is_file_still and self.waits.binlog_seconds >= DOUBT_SECONDS
        is_late = self.waits.is_innodb_in_doubt or is_binlog_late or bool(self.is_binlog_locked)
        return self.verdict is DiskVerdict.UNKNOWN or is_late


class SourceDiskWatch:
    """Keeps the verdict on the source's disk. The leader runs `run`."""

    def __init__(self, monitor: SourceMonitor) -> None:
        self.monitor, self.inquiry, self.relay = monitor, monitor.inquiry, monitor.relay
        self._now = _Watched()
        self._replaced = ""
        self._judging: trio.CancelScope | None = None
        self._refused_until = 0.0

    @property
    def hung_source(self) -> str:
        """The address of a source whose disk hangs, until the promotion that replaces it has ended; otherwise ""."""
        now, choice = self._now, self.relay.state.choice
        hung = now.address if now.verdict is DiskVerdict.HANGS else self._replaced
        if not hung or choice is None:
            return ""
        if hung == choice.address:
            return hung if now.verdict is DiskVerdict.HANGS and now.log_end == self._log_end() else ""
        promotion = get_unfinished_promotion(choice)
        return hung if promotion is not None and promotion.replaces == hung else ""

    def problems(self) -> Iterator[Problem]:
        now, address = self._now, self._address()
        if not address or address != now.address:
            return
        is_blocked = trio.current_time() >= now.blocked_at + DOUBT_SECONDS and self.monitor.link().is_running
        if self.hung_source == address:
            yield Problem(
                code=ProblemCode.COMMITS_WAIT,
                subject=address,
                text=f"the source {address} cannot commit: its disk hangs, or is full",
                action=f"mend or free space on the disk of {address}, or find a successor: kingbus source candidates",
                effect=Effect.NONE,
            )
        elif now.log_end == self._log_end() and (now.is_in_doubt or is_blocked):
            yield Problem(
                code=ProblemCode.SOURCE_UNKNOWN,
                subject=address,
                text=f"it is not known whether {address} can commit: it does not show whether its disk works",
                action=f"check the disks of {address}; if one hangs, power that machine off, and run kingbus status",
                effect=Effect.NONE,
            )

    async def run(self) -> None:
        """Watch until cancelled, and then forget everything."""
        is_waiting = False
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._poll_while_overdue)
                while True:
                    await trio.sleep_until(next_aligned_wakeup_time(POLL_SECONDS))
                    self._take_session_polls()
                    was_waiting, is_waiting = is_waiting, self._now.seconds > POLL_SECONDS
                    if is_waiting and not was_waiting:
                        nursery.start_soon(self._try_own_disk)
                    if self._judging is None and self._now.seconds >= SUSPICION_SECONDS:
                        self._judging = trio.CancelScope()
                        nursery.start_soon(self._judge, self._now, self._judging)
                    if self._now.is_binlog_locked is None and self._now.waits.prepared_seconds >= DOUBT_SECONDS:
                        self._now.is_binlog_locked = False
                        nursery.start_soon(self._try_dump, self._now)
        finally:
            self._now, self._replaced, self._judging = _Watched(), "", None

    def _address(self) -> str:
        """Return the address to watch, or "" if the receiver is stopped or the source is down."""
        state = self.relay.state
        is_started = state.source_config is not None and state.source_config.started
        return state.choice.address if state.choice and is_started and self.inquiry.down_since is None else ""

    def _log_end(self) -> tuple[str, int]:
        files = self.relay.state.files
        return (files[-1].name, files[-1].end_position) if files else ("", 0)

    def _take_session_polls(self) -> None:
        address, self._replaced = self._address(), self.hung_source
        if address != self._now.address:
            self._acquit()
            self._now = _Watched(address=address, polled_at=trio.current_time() if address else math.inf)
        now = self._now
        before, now.polls = now.polls, self.monitor.get_address_monitor(address).polls if address else ()
        for poll in now.polls:
            if not any(poll is each for each in before):
                now.polled_at = trio.current_time()
                self._record(poll)
                is_awaited = now.waits.is_awaited or bool(self._unwritten(poll))
                self.monitor.get_address_monitor(address).is_disk_awaited = is_awaited

    def _record(self, poll: SourcePollResult) -> None:
        now, semi_sync = self._now, poll.semi_sync
        now.blocked_at = math.inf
        if poll.disk is None:
            return
        now.log_end = self._log_end()
        progress = now.log_end, semi_sync and semi_sync.acknowledged, poll.disk.committed_until
        now.waits.record(
            DiskSample(
                at=trio.current_time(),
                counters=poll.disk,
                progress=progress,
                unwritten=self._unwritten(poll),
                waits_for_semi_sync=bool(semi_sync and semi_sync.waiting),
            )
        )
        if not now.waits.prepared_seconds:
            now.is_binlog_locked = None
        if now.seconds < SUSPICION_SECONDS:
            self._acquit()

    def _unwritten(self, poll: SourcePollResult) -> GtidSet:
        state = self.relay.state
        if state.source is None or state.source.mode == FILE_POSITION_MODE or poll.read_only:
            return GtidSet()
        # MariaDB also names a transaction that is committed, and that the relay has merely not fetched.
        committed, (file, size) = poll.disk and poll.disk.committed_until, self._log_end()
        is_behind = committed and (committed[0] != file or committed[1] > size)
        if (poll.semi_sync and poll.semi_sync.waiting) or (
            is_behind and not self.monitor.link().has_recent_idle_heartbeat
        ):
            return GtidSet()
        return select_gtids_written_by(state.source.source_uuid, poll.logging).subtract(state.executed)

    def _acquit(self) -> None:
        if self._judging is not None:
            self._judging.cancel()
        self._judging, self._now.verdict, self._now.is_file_still = None, DiskVerdict.WORKS, False

    async def _try_own_disk(self) -> None:
        """Store the source's record unchanged, so that a leader on the same disk gives way now.

        Otherwise its first write would be the promotion, and its successor would only then begin to count.
        """
        choice = self.relay.state.choice
        if choice is not None and get_unfinished_promotion(choice) is None:
            with trio.move_on_after(DISK_HANG_SECONDS), suppress(KingbusError):
                await self.inquiry.records.store_source_choice(copy_with_next_revision(choice))

    async def _judge(self, now: _Watched, scope: trio.CancelScope) -> None:
        """Follow one wait for the disk. Any progress cancels `scope`."""
        with scope:
            first = await self._measure(_FIRST_DUMP_SECONDS)
            now.is_file_still = first in {0, Unmeasured.BLOCKED}
            while True:
                while now.seconds < seconds_allowed(first):  # noqa: ASYNC110 - no event
                    await trio.sleep(POLL_SECONDS / 4)
                is_stuck = now.waits.innodb_seconds >= DISK_HANG_SECONDS
                is_excused = not is_stuck and await self._is_binlog_idle()
                last = await self._measure(_RECHECK_SECONDS if first is Unmeasured.BLOCKED else _FIRST_DUMP_SECONDS)
                has_sent_all = self.monitor.link().has_recent_idle_heartbeat
                verdict = judge_growth(first, last, is_innodb_stuck=is_stuck, has_sent_all=has_sent_all)
                if is_excused or verdict is DiskVerdict.WORKS:
                    now.waits.restart()
                    self._acquit()
                    return
                if verdict is DiskVerdict.HANGS and now.verdict is not verdict:
                    _log.warning("commits hang at the source's disk", source=now.address)
                now.verdict, first = verdict, first if last is Unmeasured.UNKNOWN else last
                # Each check may leave a blocked session behind.
                await trio.sleep(math.inf if verdict is DiskVerdict.HANGS else DISK_HANG_SECONDS)

    async def _try_dump(self, now: _Watched) -> None:
        """Find out whether a rotation holds the binary log. A slow purge looks the same, so this is no verdict."""
        try:
            await self._has_position(*self._log_end(), seconds=_ANSWER_SECONDS)
        except trio.TooSlowError:
            now.is_binlog_locked = True if now.waits.prepared_seconds >= DOUBT_SECONDS else None
        except KingbusError:
            pass

    async def _has_position(self, file: str, position: int, *, seconds: float) -> bool:
        with closing(await self._log_in()) as connection, own_delay.fail_after(seconds):
            return await has_binlog_position(connection, file, position)

    async def _measure(self, seconds: float) -> Growth:
        file, size = self._log_end()
        has_position = partial(self._has_position, file, seconds=seconds)
        try:
            return await measure_growth(has_position, size) if self._now.waits.binlog_seconds else 0
        except trio.TooSlowError:
            return Unmeasured.BLOCKED
        except KingbusError:
            return Unmeasured.UNKNOWN

    async def _is_binlog_idle(self) -> bool:
        """Tell whether the binary log is known to be free, as when a session merely holds a GTID by `gtid_next`."""
        with (
            suppress(KingbusError),
            closing(await self._log_in()) as connection,
            own_delay.move_on_after(_RECHECK_SECONDS),
        ):
            # The statement waits for a hanging write, and must not keep the administrators' last connection.
            if not await connection.exceeds_max_connections():
                return await connection.newest_binlog_end() == self._log_end()
        return False

    async def _poll_while_overdue(self) -> None:
        while True:
            await trio.sleep_until(next_aligned_wakeup_time(POLL_SECONDS))
            if self._is_overdue():
                try:
                    await self._poll_on_own_connection(self._now)
                    await trio.sleep(_LOGIN_PAUSE_SECONDS if self._is_overdue() else 0)
                except trio.TooSlowError:
                    self._note_blocked()
                    if self.relay.state.flavor == MARIADB:
                        with suppress(KingbusError, trio.TooSlowError):
                            await self._follow_stuck_commit(self._now)
                    await trio.sleep(_LOGIN_PAUSE_SECONDS)
                except SourceBusyError:
                    await trio.sleep(POLL_SECONDS)
                except KingbusError as error:
                    if isinstance(error, SourceUnreachableError):
                        self._note_blocked()
                    await trio.sleep(_LOGIN_PAUSE_SECONDS)

    def _note_blocked(self) -> None:
        now = self._now
        if not (self.monitor.link().is_running and self._is_overdue()):
            return
        if now.log_end != self._log_end():
            now.waits.restart()
            self._acquit()
            now.log_end, now.blocked_at = self._log_end(), math.inf
        now.blocked_at = min(now.blocked_at, trio.current_time())

    def _is_overdue(self) -> bool:
        now, config, link = self._now, self.relay.state.source_config, self.monitor.link()
        is_hopeless = link.has_fatal_error or link.is_login_or_privilege_refused
        patience = _POLL_OVERDUE_SECONDS if link.is_running else _SESSION_OVERDUE_SECONDS
        if self.monitor.get_address_monitor(now.address).is_polled_lightly:
            patience += LIGHT_POLL_SECONDS
        if config is None or is_hopeless or trio.current_time() < now.polled_at + patience:
            return False
        if not self.inquiry.budget_at(now.address).allows_poll:
            return False
        return config.semi_sync or now.seconds > 0 or bool(now.polls) or now.blocked_at < math.inf

    async def _poll_on_own_connection(self, now: _Watched) -> None:
        """Poll briefly, or while the disk is waited for. This may be the last connection, which the dump needs."""
        polls = 0
        with closing(await self._log_in()) as connection:
            while now is self._now and self._is_overdue() and (now.seconds or polls < _CALM_POLLS_MAX):
                polls += 1
                with own_delay.fail_after(_ANSWER_SECONDS):
                    poll = await connection.pulse()
                    # Only every other poll has the counters.
                    poll = poll if poll.disk else await connection.pulse()
                    if now is self._now:
                        self._record(poll)
                    if await connection.exceeds_max_connections():
                        raise SourceBusyError(f"{now.address}: Too many connections")
                await trio.sleep(POLL_SECONDS)

    async def _follow_stuck_commit(self, now: _Watched) -> None:
        """Count the time for which a commit is stuck inside MariaDB's engine, if one is."""
        with closing(await self._log_in()) as first:
            with own_delay.fail_after(_ANSWER_SECONDS):
                is_waited_for = await first.is_commit_waited_for()
            if is_waited_for:
                await self._count_stuck_commit(now, first)
                return
            # With room for a second login, the session that may stay behind is not on the administrators' connection.
            with closing(await self._log_in()) as second:
                with own_delay.move_on_after(_RECHECK_SECONDS):
                    await first.wait_for_running_commit()
                    return
                await self._count_stuck_commit(now, second)

    async def _count_stuck_commit(self, now: _Watched, connection: SourceConnection) -> None:
        while now.verdict is not DiskVerdict.HANGS:
            with own_delay.fail_after(_ANSWER_SECONDS):
                is_stuck = await connection.is_commit_waited_for()
                executed, _, _ = await connection.gtid_sets()
            if not (is_stuck and now is self._now and self._is_overdue()):
                return
            now.log_end = self._log_end()
            now.waits.record_stuck_commit(trio.current_time(), progress=(now.log_end, executed))
            if now.seconds < SUSPICION_SECONDS:
                self._acquit()
            await trio.sleep(POLL_SECONDS)

    async def _log_in(self) -> SourceConnection:
        """Log in at the source, if need be on the connection that a full server reserves."""
        config, choice, address = self.relay.state.source_config, self.relay.state.choice, self._now.address
        is_rejected = self.monitor.get_address_monitor(address).login_retry_state.is_password_rejected
        if config is None or choice is None or is_rejected or trio.current_time() < self._refused_until:
            raise SourceRefusedError(f"{address}: another refused login could lock the account")
        login = SourceLoginParameters(config=config, address=address, is_for_dump=True)
        with own_delay.move_on_after(max(_LOGIN_SECONDS, config.connect_timeout)):
            try:
                connection = await self.inquiry.connect(login)
            except SourceRefusedError:
                self._refused_until = trio.current_time() + _REFUSED_PAUSE_SECONDS
                raise
            _, info = await self.inquiry.ask(SourceLoginParameters(config=config, address=address), connection)
            if info.server_uuid.lower() == choice.server_uuid:
                return connection
            connection.close()
        raise SourceUnreachableError(f"{address}: the source does not answer")
