"""The receiver: pulls from the source while this node leads.

It connects to the chosen source, retries, and has the status that operators see. The steps of a
session are in `sessions`; beside it `monitor` watches the other servers. A session also ends when
this node stops leading, when the configuration or the choice changes, and when an operator stops
the receiver.

After a session:

* Temporary trouble (network, shutdown, checksum), or the decision to wait: retry after 1 s, later
  up to 10 s.
* The decision to stop, and errors of the stream that an operator must deal with (1236, a lost tail,
  an anonymous transaction): status `error`, with a retry every 30 s, since the cause may disappear
  at the source. For `fatal` errors of the stream the delay doubles up to 10 min, because each retry
  adds an entry to the log. A start by the operator retries at once.
* The source's history differs from what was stored of it: that is proposed, so that every leader
  knows it, and nothing is pulled from that server until an operator decides.
* Another member of the source's group has the role that is followed: the next session is with it,
  at once.
* Semi-sync was installed at the source: the next session, at once, asks for it.
* The reserve is full: a purge usually frees space at once, so for some seconds only reading stops.
  Then the status is `error`, with a check every second.

While the receiver is `held`, nothing is pulled. This is not in the log: after a change of leaders
the next leader pulls as configured.
"""

import contextlib
import math
import time
from collections.abc import Awaitable, Callable, Collection, Iterator
from dataclasses import dataclass, field, replace
from random import Random
from typing import Final

import trio

from kingbus import log, metrics
from kingbus.backoff import Backoff
from kingbus.beat import next_beat
from kingbus.binlog.errors import ChecksumMismatchError, ReplacedAtSourceError, SourceError
from kingbus.binlog.ingest import BATCH_BYTES
from kingbus.errors import KingbusError
from kingbus.pb.command_pb2 import SourceChoice, SourceConfig
from kingbus.problems import RESERVE_FULL, Problem
from kingbus.relay.channel_log import ChannelLog
from kingbus.relay.proposals import Node
from kingbus.security.secrets import ClusterSecret
from kingbus.servers.connection import HEARTBEAT_SECONDS, SourceConnection
from kingbus.servers.semi_sync import SemiSync, breach, weakness
from kingbus.servers.server_info import (
    SourceInfo,
    SourceRefusedError,
    SourceUnfitError,
    SourceUnreachableError,
)
from kingbus.source.choice.candidates import Candidates
from kingbus.source.choice.codes import Code
from kingbus.source.choice.history import HistoryDiffersError, problem_of
from kingbus.source.choice.inquiry import Connect, Identity, Inquiry
from kingbus.source.choice.records import SourceRecords
from kingbus.source.monitor.group_role import OtherMemberError
from kingbus.source.monitor.lapses import Lapse, Lapses
from kingbus.source.monitor.monitor import Monitor, Pace, SessionState, divergence
from kingbus.source.monitor.watch import SemiSyncInstalledError
from kingbus.source.sessions import NotPulledError, Retry, Sessions
from kingbus.source.stream.pump import ReserveFullError
from kingbus.state.command import COMMAND_VERSION
from kingbus.texts import for_channel

_log = log.get_logger("receiver")

POLL_SECONDS: Final = 0.5  # for changes without an event


@dataclass(frozen=True, slots=True, kw_only=True)
class Timings:
    """Seconds; tests set shorter ones."""

    retry_min: float = 1.0
    retry_max: float = 10.0
    operator_retry: float = 30.0
    fatal_retry_max: float = 600.0
    full_retry: float = 1.0
    full_wait: float = 5.0
    """How long a session waits while the reserve is full."""
    stable: float = 10.0
    """The delay is reset to its minimum after a session of this length, or if it stored
    something."""
    silent: float = 3.0
    """A source that has not answered the login, or sent a heartbeat, for so long is silent."""
    pace: Pace = field(default_factory=Pace)


@dataclass(frozen=True, slots=True, kw_only=True)
class ReceiverStatus:
    """As in `/binlog/syncer/status`; `address` is that of the chosen source, and `code` and `hint`
    are those of the last decision on it. `commits_are_safe` is None without semi-sync, and while it
    is unknown.

    `semi_sync_active`: the source waits for acknowledgements. `acknowledged` is the last
    acknowledged file and position of this session, empty if there is none. While it is `running`,
    `error` names settings that keep transactions away from the relay. Everything that the source
    committed up to `received_until`, by its own clock, is in the relay; None if unknown. That clock
    was `clock_difference` seconds ahead when the session began. The source keeps closed files for
    `source_keeps_seconds`; 0 if that has no end, or is unknown.
    """

    status: str
    error: str = ""
    error_code: str = ""
    """The code of `error` in `health.table`."""
    address: str = ""
    seconds_behind_source: int | None = None
    semi_sync_active: bool = False
    acknowledged: tuple[str, int] = ("", 0)
    received_until: float | None = None
    clock_difference: float | None = None
    source_keeps_seconds: int = 0
    is_encrypted: bool | None = None
    code: str = ""
    hint: str = ""
    choice: SourceChoice | None = None
    problems: tuple[Problem, ...] = ()
    commits_are_safe: bool | None = None
    lapse: Lapse | None = None
    """The last commits that this leader has seen the source confirm without an acknowledgement."""


class Receiver:
    """One channel's receiver. `run` it in the member's nursery; it ends only with that."""

    def __init__(
        self,
        *,
        node: Node,
        relay: ChannelLog,
        identity: Identity,
        secret: Callable[[], ClusterSecret | None],
        is_full: Callable[[], bool] = lambda: False,
        changed: Callable[[], trio.Event] = trio.Event,
        attached: Callable[[], Collection[str]] = tuple,
        attached_now: Callable[[], Awaitable[Collection[str]]] | None = None,
        lowest_version: Callable[[], int] = lambda: COMMAND_VERSION,
        random: Random,
        clock: Callable[[], float] = time.time,
        timings: Timings = Timings(),
        connect: Connect = SourceConnection.open,
        batch_bytes: int = BATCH_BYTES,
        channel_name: str = "",
    ) -> None:
        """`secret` returns the cluster key once this node has it, `is_full` whether the reserve
        is full. `changed` returns an event that is set when the configuration or the leader
        changes; without it, changes are noticed within half a second. `attached` returns the uuids
        of the cluster's replicas, `lowest_version` the version of commands that all members
        understand. `clock` is the wall clock, `connect` opens a connection to a source, and
        `batch_bytes` is about the size of a batch under load. `channel_name` is only shown; the
        relay knows its channel. `attached_now` is `attached` after asking all members.
        """
        self._node = node
        self._relay = relay
        self.records = SourceRecords(node=node, relay=relay, lowest_version=lowest_version)
        self.inquiry = Inquiry(
            relay=relay,
            records=self.records,
            identity=identity,
            secret=secret,
            attached=attached,
            attached_now=attached_now,
            connect=connect,
        )
        self.candidates = Candidates(relay=relay, inquiry=self.inquiry, records=self.records)
        self._monitor = Monitor(
            relay=relay,
            inquiry=self.inquiry,
            records=self.records,
            link=self.link,
            is_full=is_full,
            changed=lambda: self._pulling.cancel(),  # noqa: PLW0108 - the scope is replaced
            pace=timings.pace,
        )
        self._is_full = is_full
        self._changed = changed
        self._random = random
        self._clock = clock
        self._timings = timings
        self._metrics = metrics.ReceiverMetrics(channel_name)
        self._channel_name = channel_name
        self._named = {"channel": channel_name} if channel_name else {}
        self._sessions = Sessions(
            node=node,
            relay=relay,
            identity=identity,
            inquiry=self.inquiry,
            records=self.records,
            noticed=self._monitor.wake,
            is_full=is_full,
            lowest_version=lowest_version,
            going_on=self._goes_on,
            clock=clock,
            full_wait_seconds=timings.full_wait,
            batch_bytes=batch_bytes,
            counts=self._metrics,
            named=self._named,
        )
        self._status = "stopped"
        self._error = ""
        self._code = self._hint = self._fault = ""
        self._stop: Problem | None = None
        """How the source has diverged from the relay, if that is the error."""
        self._failures = self._unanswered = 0
        """See `SessionState`."""
        self._has_run = False
        """Whether events have arrived in this attempt."""
        self._pulling = trio.CancelScope()
        self._holds = 0
        self._expected: SourceConfig | None = None
        self._halted = trio.Event()
        """Set while the receiver pulls nothing."""
        self._halted.set()
        self._looking = trio.CancelScope()
        self._show("stopped")

    # -- status -----------------------------------------------------------------------------

    def status(self) -> ReceiverStatus:
        """The current status; `stopped` on a node that does not lead."""
        pump = self._sessions.pump
        acknowledger = pump.acknowledger if pump is not None else None
        quiet_at, config = self.quiet_at, self._relay.state.source_config
        choice = self.records.choice(config) if config is not None and config.addresses else None
        if (
            self._status == "running"
            and choice is not None
            and choice.address != self._sessions.address
        ):
            return ReceiverStatus(status="connecting", address=choice.address, choice=choice)
        is_safe, broken = self._semi_sync_guarantee(config)
        own = filter(None, [self._stop, broken, self._weakness(config)])
        error = self._trouble() or self._warnings()
        return ReceiverStatus(
            status=self._status,
            error=error,
            error_code=self._error_code() if error else "",
            address="" if choice is None else choice.address,
            code=self._code,
            hint=for_channel(self._hint, self._channel_name) if self._status == "error" else "",
            choice=choice,
            problems=tuple(
                replace(
                    each,
                    action=for_channel(each.action, self._channel_name),
                    advice=for_channel(each.advice, self._channel_name),
                )
                for each in (*self._monitor.problems(), *own)
            ),
            commits_are_safe=is_safe,
            lapse=self._sessions.lapses.last,
            seconds_behind_source=self.seconds_behind(),
            semi_sync_active=acknowledger is not None and acknowledger.is_used,
            acknowledged=("", 0)
            if acknowledger is None
            else (acknowledger.file_name, acknowledger.position),
            received_until=None if quiet_at is None else quiet_at + self._sessions.clock_difference,
            clock_difference=self._sessions.clock_difference if self._status == "running" else None,
            is_encrypted=self._sessions.is_encrypted if self._status == "running" else None,
            source_keeps_seconds=self._sessions.source_keeps_seconds,
        )

    def _error_code(self) -> str:
        if self._status == "running":
            return "source-role" if self._sessions.following.problem else "source-setting"
        if self._status == "connecting":
            return "source-unreachable"
        if self._stop is not None:
            return self._stop.code
        return self._fault or (
            "source-unreachable" if self._code == Code.UNREACHABLE else "source-error"
        )

    def _warnings(self) -> str:
        """What an operator should know although events arrive."""
        found = (*self._sessions.warnings, self._sessions.following.problem)
        return "; ".join(filter(None, found)) if self._status == "running" else ""

    def _trouble(self) -> str:
        """Why nothing arrives. A silent source has a minute until its connection is given up."""
        if self._status != "connecting" and self._code not in {Code.UNREACHABLE, Code.CUT_OFF}:
            return self._error
        silent = self._silent_seconds()
        text = self._error
        if not text and silent >= self._timings.silent:
            text = f"{self._sessions.address}: no answer for {silent:.0f} s"
        return "; ".join([text, *self._monitor.reasons()]) if text else ""

    def _silent_seconds(self) -> float:
        """For how long the source has not answered a login, or sent anything in a dump."""
        pump, since = self._sessions.pump, self._sessions.asked_at
        if pump is not None:
            since = pump.waiting_since
        return 0.0 if since is None else trio.current_time() - since

    def link(self) -> SessionState:
        """How the receiver is getting on with the chosen source."""
        pump, is_running = self._sessions.pump, self._status == "running"
        quiet_at = pump.quiet_at if pump is not None and is_running else None
        # A source that has answered and now searches its files is slow, not gone.
        is_searching = not self._has_run and (pump is not None or self.inquiry.comparing > 0)
        return SessionState(
            is_running=is_running,
            is_quiet=quiet_at is not None
            and trio.current_time() - quiet_at < 2 * HEARTBEAT_SECONDS,
            silent_seconds=0.0 if is_searching else self._silent_seconds(),
            failures=self._failures,
            unanswered=self._unanswered,
            read_only=self._sessions.read_only,
        )

    def _semi_sync_guarantee(
        self, config: SourceConfig | None
    ) -> tuple[bool | None, Problem | None]:
        """Whether a commit that the source confirms now is in the relay, and if not, why."""
        if config is None or not config.semi_sync:
            return None, None
        pump, pulses, address = self._sessions.pump, self._sessions.pulses, self._sessions.address
        if self._status != "running" or pump is None or pump.acknowledger is None:
            return False, None
        if self._sessions.read_only:
            return None, None  # whichever server confirms commits now, it is not this one
        source = self._relay.state.source
        version = source.source_version if source is not None else ""
        if not pulses:
            if pump.acknowledger.is_used:
                return None, None
            word = self._sessions.semi_sync_word
            switched_off = SemiSync(word=word, settings={}) if word else None
            return False, breach(address, switched_off, others=0, version=version)
        # The dump of the last leader counts as a replica for a moment.
        clients = min(each.semi_sync.clients if each.semi_sync else 0 for each in pulses)
        others = clients - 1 if len(pulses) > 1 else 0
        broken = breach(address, pulses[-1].semi_sync, others=others, version=version)
        if broken is None and len(pulses) == 1 and clients > 1:
            return None, None
        return broken is None and pump.acknowledger.is_used, broken

    def _weakness(self, config: SourceConfig | None) -> Problem | None:
        """The source's settings under which the semi-sync guarantee would end."""
        sessions = self._sessions
        if config is None or not config.semi_sync or not sessions.pulses or sessions.read_only:
            return None
        semi_sync = sessions.pulses[-1].semi_sync
        return weakness(sessions.address, semi_sync, is_in_group=sessions.is_in_group)

    @property
    def source_binlog_size(self) -> int:
        """The last known max_binlog_size of the source in bytes; 0 if unknown."""
        return self.inquiry.binlog_size

    @property
    def quiet_at(self) -> float | None:
        """When the source last said that it had nothing more than the relay; None if unknown."""
        pump = self._sessions.pump
        if self._status != "running" or pump is None or pump.quiet_at is None:
            return None
        return self._clock() - (trio.current_time() - pump.quiet_at)

    @property
    def skipped(self) -> tuple[str, int, int] | None:
        """File, start and end of what the source has skipped after all that it has sent."""
        pump = self._sessions.pump
        return None if pump is None else pump.stream.skipped

    def seconds_behind(self) -> int | None:
        """The age of the oldest transaction that the relay lacks; None unless it is pulling."""
        pump = self._sessions.pump
        if self._status != "running" or pump is None:
            return None
        last = pump.stream.last_event_time
        if not pump.is_behind or not last:
            return 0
        age = self._clock() + self._sessions.clock_difference - last
        if pump.quiet_at is not None:  # what it lacks was committed after the source's quiet time
            age = min(age, trio.current_time() - pump.quiet_at)
        return max(0, math.floor(age))

    def _is_chosen(self, server_uuid: str) -> bool:
        config = self._relay.state.source_config
        return config is None or self.records.choice(config).server_uuid in {"", server_uuid}

    def _show(self, status: str, error: str = "", stop: Problem | None = None) -> None:
        source = self._relay.state.source
        if status in {"connecting", "stopped"} and source is not None:
            # An operator has to know what the source lost, even while it does not answer.
            differs = self.records.differing().get(source.source_uuid)
            if differs is not None and self._is_chosen(source.source_uuid):
                status = "error" if status == "connecting" else status
                error, stop = HistoryDiffersError(differs).explain(), problem_of(differs)
        error = for_channel(error, self._channel_name)
        if (status, error) != (self._status, self._error):
            if error:
                _log.warning(status, reason=error, source=self._sessions.address, **self._named)
            elif self._sessions.address:  # before, the first session says what it connects to
                _log.info(status, source=self._sessions.address, **self._named)
        self._status, self._error, self._stop = status, error, stop
        for each in metrics.RECEIVER_STATES:
            self._metrics.status(each).set(each == status)

    # -- failover to another source ---------------------------------------------------------

    @contextlib.contextmanager
    def held(self) -> Iterator[None]:
        """Pulls nothing inside this context; see `halted`."""
        self._holds += 1
        self._looking.cancel()
        try:
            yield
        finally:
            self._holds -= 1
            self._looking.cancel()

    async def halted(self) -> None:
        """While held: wait until nothing more is proposed. Proposals may still be applied later."""
        await self._halted.wait()

    def expect(self, config: SourceConfig) -> None:
        """Take a configuration with another password.

        It ends no session; the next one uses it.
        """
        if self._status == "running":
            self._expected = config

    # -- running ----------------------------------------------------------------------------

    async def run(self) -> None:
        """Pulls whenever this node leads and the receiver is started."""
        async with trio.open_nursery() as self._sessions.handoff.nursery:
            while True:
                term = await self._node.leadership.wait_ready()
                self.records.forget_choice()
                self._sessions.lapses = Lapses()
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._lead)
                    await self._node.leadership.wait_lost(term)
                    nursery.cancel_scope.cancel()
                self._show("stopped")

    async def parted(self) -> None:
        """After this node has led: wait until the source no longer needs its connection."""
        await self._sessions.handoff.ended()

    async def _lead(self) -> None:
        while True:
            config = self._relay.state.source_config
            if config is None or not config.started or self._holds:
                self._show("stopped")
                await self._wait_for_change(config)
                continue
            self._halted = trio.Event()
            try:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._pull_from_each_choice, config)
                    nursery.start_soon(self._monitor.run, config)
                    nursery.start_soon(self._notice_silence)
                    await self._wait_for_change(config)
                    nursery.cancel_scope.cancel()
            finally:
                self._code = ""
                self._halted.set()

    async def _wait_for_change(self, config: SourceConfig | None) -> None:
        """Wait until a configuration is applied, even an equal one, or `held` starts or ends."""
        is_held = self._holds > 0
        while (self._holds > 0) == is_held:
            present = self._relay.state.source_config
            if present is not config:
                if present is None or present != self._expected:
                    return
                config, self._expected = present, None
            changed = self._changed()
            with trio.move_on_at(next_beat(POLL_SECONDS)) as self._looking:
                await changed.wait()

    async def _notice_silence(self) -> None:
        """A source that has stopped sending heartbeats is not `running`, and not 0 s behind."""
        while True:
            left = self._timings.silent - self._silent_seconds()
            await trio.sleep(max(left, POLL_SECONDS / 5))
            if self._status == "running" and self._silent_seconds() >= self._timings.silent:
                self._code = "unreachable"
                self._show("connecting")
                self._monitor.wake()

    async def _pull_from_each_choice(self, config: SourceConfig) -> None:
        """Starts again whenever the monitor has chosen another source."""
        self._sessions.following.forget()
        self.records.forget_differences()
        while True:
            with trio.CancelScope() as self._pulling:
                await self._pull(config)
            self._monitor.forget()

    async def _pull(self, config: SourceConfig) -> None:
        """Runs sessions with the chosen source."""
        timings = self._timings
        backoff = Backoff(timings.retry_min, timings.retry_max)
        fatal_backoff = Backoff(timings.operator_retry, timings.fatal_retry_max)
        self._sessions.retry = Retry()
        self._failures = self._unanswered = 0
        self._code = ""
        self._show("connecting")
        while True:
            started, proposed = trio.current_time(), self._sessions.proposed
            error = await self._attempt(config)
            if self._sessions.proposed > proposed or (
                self._has_run and trio.current_time() - started > timings.stable
            ):
                backoff.reset()
                fatal_backoff.reset()
            if isinstance(error, OtherMemberError | SemiSyncInstalledError):
                _log.info("connecting again", reason=str(error), **self._named)
                self._monitor.forget()
                continue
            if isinstance(error, ReserveFullError):
                self._fault = "reserve-full"
                self._show("error", RESERVE_FULL)
                await trio.sleep(timings.full_retry)
                continue
            if (
                isinstance(error, SourceError)
                and not error.fatal
                and await self._is_dealt_with(error)
            ):
                continue
            decision = error.decision if isinstance(error, NotPulledError) else None
            self._count(error)
            if isinstance(error, SourceError) and error.fatal:
                self._show("error", error.explain(), self._divergence(config, error))
                await trio.sleep(fatal_backoff.next())
                continue
            # A server that lacks transactions needs an operator only if it does not get them.
            is_behind = decision is not None and decision.code in {Code.LAGGING, Code.STRAY}
            stops = isinstance(error, SourceRefusedError | SourceUnfitError) or (
                decision is not None and decision.action == "stop"
            )
            needs_operator = stops or is_behind or any(self._monitor.problems())
            status = "error" if needs_operator else "connecting"
            self._show(status, error.explain(), self._divergence(config, error))
            if stops and not is_behind:
                await trio.sleep(timings.operator_retry)
                continue
            # Jitter: clusters that lost the same source should not all reconnect at once.
            await trio.sleep(backoff.next() * self._random.uniform(0.75, 1.25))

    async def _attempt(self, config: SourceConfig) -> KingbusError:
        """Runs a session, and returns what ended or prevented it."""
        self._has_run = False
        if self._is_full():
            return ReserveFullError(RESERVE_FULL)
        if self._status == "running":  # the last session was
            self._show("connecting")
        try:
            await self._sessions.run(config, lambda: self._monitor.health(config))
        except KingbusError as error:
            differs = error.differs if isinstance(error, HistoryDiffersError) else None
            if isinstance(error, NotPulledError):
                differs = error.decision.differs
            if differs is not None:
                with contextlib.suppress(KingbusError):  # the next leader finds it again
                    await self.records.remember(differs)
            return error
        raise AssertionError("a session ends with an error")

    def _divergence(self, config: SourceConfig, error: KingbusError) -> Problem | None:
        """A gap at the source itself is `source-purged`."""
        if isinstance(error, HistoryDiffersError):
            return problem_of(error.differs)
        if (
            isinstance(error, NotPulledError)
            and error.decision.is_divergence
            and self._code != Code.GAP
        ):
            return divergence(self.records.choice(config).address, error.decision)
        return None

    def _count(self, error: KingbusError) -> None:
        """Note a failure for the status and the monitor. A dump that ends is none yet."""
        self._code = error.decision.code if isinstance(error, NotPulledError) else ""
        self._hint = error.hint if isinstance(error, NotPulledError) else ""
        if isinstance(error, NotPulledError):
            self._fault = "source-purged" if self._code == Code.GAP else error.decision.problem
        else:
            self._fault = error.problem if isinstance(error, SourceRefusedError) else ""
        is_unanswered = self._code == Code.UNREACHABLE or isinstance(error, SourceUnreachableError)
        is_of_source = isinstance(
            error, NotPulledError | SourceError | SourceRefusedError | SourceUnfitError
        )
        if not self._has_run and (is_unanswered or is_of_source):
            self._failures += 1
            self._unanswered = self._unanswered + 1 if is_unanswered else 0
        self._monitor.wake()

    async def _is_dealt_with(self, error: SourceError) -> bool:
        """Whether the next session can start immediately, because it does something different."""
        if self._sessions.retry.learn(error):
            return True
        if isinstance(error, ChecksumMismatchError):
            self._metrics.checksum_mismatches.inc()
        if isinstance(error, ReplacedAtSourceError):
            # Another node may lead now. Asking a majority shows that, which cancels this task.
            with contextlib.suppress(KingbusError):
                await self._node.read_index()
        return False

    def _goes_on(self) -> None:
        """Events are arriving."""
        if self._status != "running":
            self._has_run, self._code = True, "source"
            self._failures = self._unanswered = 0
            self._sessions.retry.events_came()
            self._monitor.logged_in()
            self._show("running")
            self._monitor.wake()

    async def ask_info(self, config: SourceConfig, password: str) -> SourceInfo:
        """Ask the chosen source about itself. Raises SourceCheckError."""
        return await self.candidates.ask_info(config, password)
