"""The receiver: pulls from the source while this node leads.

It decides when to connect, to which candidate, and when to retry, and has the status that operators
see. The steps of a session are in `sessions`. A session also ends when this node stops leading,
when the configuration changes, and when an operator stops the receiver.

After a session:

* Temporary trouble (network, shutdown, checksum): retry after 1 s, later up to 10 s. After three
  failures in a row the next candidate is tried.
* Errors that an operator must deal with (refused login, gtid_mode, GTID sets that do not fit, 1236,
  a lost tail, an anonymous transaction): status `error`, with a retry every 30 s, since the cause
  may disappear at the source. For `fatal` errors of the stream the delay doubles up to 10 min,
  because each retry adds an entry to the log. A start by the operator retries at once.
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
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from random import Random
from typing import Final

import trio

from kingbus import log, metrics
from kingbus.binlog.errors import ChecksumMismatchError, ReplacedAtSourceError, SourceError
from kingbus.binlog.ingest import BATCH_BYTES
from kingbus.errors import KingbusError
from kingbus.pb.command_pb2 import SourceConfig
from kingbus.relay.channel_log import ChannelLog
from kingbus.relay.proposing import Node
from kingbus.secrets import ClusterSecret
from kingbus.source.candidates import Candidates, Connect, Identity, SourceCheckError
from kingbus.source.comparing import Comparison
from kingbus.source.connection import SourceConnection
from kingbus.source.differing import DifferingSources
from kingbus.source.facts import (
    SourceBehindError,
    SourceFacts,
    SourceRefusedError,
    SourceUnfitError,
    SourceUnreachableError,
    order_of,
    unfit_config,
    unfit_flavor,
)
from kingbus.source.faults import RESERVE_FULL
from kingbus.source.following import OtherMemberError, is_named_anew
from kingbus.source.group import members_of, with_members
from kingbus.source.history import HistoryDiffersError
from kingbus.source.pump import ReserveFullError
from kingbus.source.sessions import Retry, Sessions
from kingbus.source.watch import LeftGroupError, SemiSyncInstalledError
from kingbus.state.command import COMMAND_VERSION
from kingbus.texts import for_channel

_log = log.get_logger("receiver")

FAILURES_MAX: Final = 3
"""Failures in a row before the next candidate is tried."""

POLL_SECONDS: Final = 0.5  # for changes without an event


@dataclass(frozen=True, slots=True, kw_only=True)
class Timings:
    """Seconds; tests set shorter ones."""

    retry_min: float = 1.0
    retry_max: float = 10.0
    operator_retry: float = 30.0
    fatal_retry_max: float = 600.0
    full_retry: float = 1.0
    full_patience: float = 5.0
    """How long a session waits while the reserve is full."""
    stable: float = 10.0
    """The delay is reset to its minimum after a session of this length, or if it stored
    something."""
    silent: float = 3.0
    """A source that has not answered the login for so long is said to be silent."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReceiverStatus:
    """As in `/binlog/syncer/status`; `address` is the candidate in use or tried last.

    `semi_sync_active`: the source waits for acknowledgements. `acknowledged` is the last
    acknowledged file and position of this session, empty if there is none. While it is `running`,
    `error` names settings that keep transactions away from the relay. Everything that the source
    committed up to `received_until`, by its own clock, is in the relay; None if unknown. That clock
    was `clock_difference` seconds ahead when the session began. The source keeps closed files for
    `source_keeps_seconds`; 0 if that has no end, or is unknown.
    """

    status: str
    error: str = ""
    address: str = ""
    seconds_behind_source: int | None = None
    semi_sync_active: bool = False
    acknowledged: tuple[str, int] = ("", 0)
    received_until: float | None = None
    clock_difference: float | None = None
    source_keeps_seconds: int = 0


@dataclass(slots=True)
class _Attempts:
    """The number of the candidate to try first, and failures in a row."""

    first: int = 0
    failures: int = 0

    def failed(self) -> None:
        self.failures += 1
        if self.failures % FAILURES_MAX == 0:
            self.first += 1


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
        relay knows its channel.
        """
        self._node = node
        self._relay = relay
        self._candidates = Candidates(
            relay=relay,
            identity=identity,
            secret=secret,
            attached=attached,
            connect=connect,
        )
        self.comparison = Comparison(
            candidates=self._candidates, relay=relay, identity=identity, attached=attached
        )
        self._is_full = is_full
        self._changed = changed
        self._random = random
        self._clock = clock
        self._timings = timings
        self._metrics = metrics.ReceiverMetrics(channel_name)
        self._channel_name = channel_name
        self._named = {"channel": channel_name} if channel_name else {}
        self._differing = DifferingSources(node=node, relay=relay, lowest_version=lowest_version)
        self._sessions = Sessions(
            node=node,
            relay=relay,
            identity=identity,
            candidates=self._candidates,
            differing=self._differing,
            is_full=is_full,
            lowest_version=lowest_version,
            going_on=self._goes_on,
            clock=clock,
            patience=timings.full_patience,
            batch_bytes=batch_bytes,
            counts=self._metrics,
            named=self._named,
        )
        self._status = "stopped"
        self._error = ""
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
        quiet_at = self.quiet_at
        return ReceiverStatus(
            status=self._status,
            error=self._error or self._silence() or self._warnings(),
            address=self._sessions.address,
            seconds_behind_source=self._seconds_behind(),
            semi_sync_active=acknowledger is not None and acknowledger.is_used,
            acknowledged=("", 0)
            if acknowledger is None
            else (acknowledger.file_name, acknowledger.position),
            received_until=None if quiet_at is None else quiet_at + self._sessions.clock_difference,
            clock_difference=self._sessions.clock_difference if self._status == "running" else None,
            source_keeps_seconds=self._sessions.source_keeps_seconds,
        )

    def _warnings(self) -> str:
        """What an operator should know although events arrive."""
        found = (*self._sessions.warnings, self._sessions.following.problem)
        return "; ".join(filter(None, found)) if self._status == "running" else ""

    def _silence(self) -> str:
        """That the source has yet to answer; it has a minute until that is an error."""
        asked_at = self._sessions.asked_at
        waited = 0.0 if asked_at is None else trio.current_time() - asked_at
        if waited < self._timings.silent or self._status != "connecting":
            return ""
        return f"{self._sessions.address}: no answer for {waited:.0f} s"

    @property
    def source_binlog_size(self) -> int:
        """The last known max_binlog_size of the source in bytes; 0 if unknown."""
        return self._candidates.binlog_size

    @property
    def quiet_at(self) -> float | None:
        """When the source last said that it had nothing more than the relay; None if unknown."""
        pump = self._sessions.pump
        if self._status != "running" or pump is None or pump.quiet_at is None:
            return None
        return self._clock() - (trio.current_time() - pump.quiet_at)

    def _seconds_behind(self) -> int | None:
        pump = self._sessions.pump
        if self._status != "running" or pump is None:
            return None
        last = pump.stream.last_event_time or self._relay.state.last_event_time
        if not pump.is_behind or not last:
            return 0
        return max(0, math.floor(self._clock() + self._sessions.clock_difference - last))

    def _show(self, status: str, error: str = "") -> None:
        source = self._relay.state.source
        if status in {"connecting", "stopped"} and source is not None:
            # An operator has to know what the source lost, even while it does not answer.
            differs = self._differing.against(source.source_uuid)
            if differs is not None:
                status = "error" if status == "connecting" else status
                error = HistoryDiffersError(differs).explain()
        error = for_channel(error, self._channel_name)
        if (status, error) != (self._status, self._error):
            if error:
                _log.warning(status, reason=error, source=self._sessions.address, **self._named)
            elif self._sessions.address:  # before, the first session says what it connects to
                _log.info(status, source=self._sessions.address, **self._named)
        self._status, self._error = status, error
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

    def take_first(self) -> None:
        """Try the first candidate first and without conditions: an operator has chosen it."""
        self._sessions.takes_first = True
        self._sessions.left = ""

    def expect(self, config: SourceConfig) -> None:
        """Take a configuration with another password.

        It ends no session; the next one uses it.
        """
        if self._status == "running":
            self._expected = config

    # -- running ----------------------------------------------------------------------------

    async def run(self) -> None:
        """Pulls whenever this node leads and the receiver is started."""
        async with trio.open_nursery() as self._sessions.parting.nursery:
            while True:
                term = await self._node.leadership.wait_ready()
                self._sessions.takes_first = False
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._lead)
                    await self._node.leadership.wait_lost(term)
                    nursery.cancel_scope.cancel()
                self._show("stopped")

    async def parted(self) -> None:
        """After this node has led: wait until the source no longer needs its connection."""
        await self._sessions.parting.ended()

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
                    nursery.start_soon(self._pull, config)
                    await self._wait_for_change(config)
                    nursery.cancel_scope.cancel()
            finally:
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
            with trio.move_on_after(POLL_SECONDS) as self._looking:
                await changed.wait()

    async def _pull(self, config: SourceConfig) -> None:
        """Runs sessions with one configuration."""
        timings = self._timings
        attempts = _Attempts(first=self._first(config))
        delay, fatal_delay = timings.retry_min, timings.operator_retry
        behind_delay = timings.retry_min
        self._sessions.retry = Retry()
        self._sessions.following.forget()
        self._differing.forget_unlogged()
        self._show("connecting")
        while True:
            started = trio.current_time()
            proposed, is_chosen = self._sessions.proposed, self._sessions.takes_first
            try:
                await self._one_round(config, attempts)
            except OtherMemberError as error:
                _log.info("changing to another member", reason=str(error), **self._named)
                continue
            except SemiSyncInstalledError as error:
                _log.info("connecting again", reason=str(error), **self._named)
                continue
            except ReserveFullError:
                self._show("error", RESERVE_FULL)
                await trio.sleep(timings.full_retry)
                continue
            except SourceBehindError as error:
                self._show("error", error.explain())
                await trio.sleep(behind_delay)
                behind_delay = min(behind_delay * 2, timings.operator_retry)
                continue
            except (SourceRefusedError, SourceUnfitError) as error:
                self._show("error", error.explain())
                await trio.sleep(timings.operator_retry)
                continue
            except SourceError as error:
                if error.fatal:
                    self._show("error", error.explain())
                    await trio.sleep(fatal_delay)
                    fatal_delay = min(fatal_delay * 2, timings.fatal_retry_max)
                    continue
                if await self._is_dealt_with(error):
                    self._sessions.takes_first |= is_chosen  # it is still the same attempt
                    continue
                self._show("connecting", error.explain())
            except KingbusError as error:
                self._show("connecting", error.explain())
            if self._sessions.proposed > proposed or trio.current_time() - started > timings.stable:
                attempts.failures, delay = 0, timings.retry_min
                behind_delay = timings.retry_min
                fatal_delay = timings.operator_retry
            attempts.failed()
            # Jitter: clusters that lost the same source should not all reconnect at once.
            await trio.sleep(delay * self._random.uniform(0.75, 1.25))
            delay = min(delay * 2, timings.retry_max)

    def _first(self, config: SourceConfig) -> int:
        """The candidate to start with: the current source, or the first of a new configuration.

        A new leader must not return to an earlier source, which may have come back as a replica.
        """
        state, addresses = self._relay.state, list(config.addresses)
        if self._sessions.takes_first or not state.session or state.source is None:
            return 0
        present = state.source.source_address
        return addresses.index(present) if present in addresses else 0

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

    async def _one_round(self, config: SourceConfig, attempts: _Attempts) -> None:
        """A session with the first candidate that can be pulled from.

        The other candidates are only tried if the first needs an operator, or does not answer while
        other members of its replication group are known. If none can be pulled from, the first
        one's error is raised.
        """
        reason = unfit_config(config) or unfit_flavor(self._relay.state.flavor, config)
        if reason:
            raise SourceUnfitError(reason)
        source = self._relay.state.source
        members = members_of(config, source)
        present = source.source_address if source and not self._sessions.takes_first else ""
        candidates = with_members(
            order_of(config.addresses, attempts.first),
            members,
            present=present,
            left=self._sessions.left,
        )
        wanted = self._sessions.following.take_next()
        if members and not wanted and is_named_anew(config, source):
            wanted = config.addresses[0]
        if wanted:
            candidates = list(dict.fromkeys([wanted, *candidates]))
        refusal: KingbusError | None = None
        silence: KingbusError | None = None
        for address in candidates:
            if self._is_full():
                raise ReserveFullError(RESERVE_FULL)
            if self._status == "running":  # the last session was
                self._show("connecting")
            try:
                await self._sessions.run(config, address)
            except HistoryDiffersError as error:
                await self._differing.remember(error.differs)
                refusal = refusal or error
            except (SourceRefusedError, SourceUnfitError) as error:
                refusal = refusal or error
            except SourceUnreachableError as error:
                if isinstance(error, LeftGroupError):
                    self._sessions.left = address
                if refusal is None and (not members or self._status == "running"):
                    raise
                # Of the reasons, this is the one that an operator can do something about.
                silence = error if isinstance(error, LeftGroupError) else silence or error
        failure = refusal or silence
        if failure is not None:
            raise failure

    def _goes_on(self) -> None:
        """Events are arriving."""
        if self._status != "running":
            self._sessions.retry.events_came()
            self._show("running")

    # -- checking ---------------------------------------------------------------------------

    async def check_source(self, config: SourceConfig, password: str) -> SourceFacts:
        """`Candidates.check_source` for an operator. Raises SourceCheckError.

        If the source passes, an earlier difference of its history is settled.
        """
        try:
            facts = await self._candidates.check_source(config, password)
        except SourceCheckError as error:
            if isinstance(error.__cause__, HistoryDiffersError):
                # The source may later purge the files that prove it.
                await self._differing.remember(error.__cause__.differs)
            raise
        # The source has everything back, and an operator wants to use it.
        await self._differing.settle(facts.server_uuid)
        return facts

    async def ask_facts(self, config: SourceConfig, password: str) -> SourceFacts:
        """The facts of the first candidate that answers. Raises SourceCheckError."""
        return await self._candidates.ask_facts(config, password)

    async def ask_binlog_size(self, config: SourceConfig, password: str) -> int:
        """The source's max_binlog_size; see `Candidates`."""
        return await self._candidates.ask_binlog_size(config, password)
