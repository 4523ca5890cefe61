"""Tells a short stall of the source, as at a snapshot of its virtual machine, from a freeze or a power cut.

Every voter times a silence from its own first unanswered question, so a new leader does not begin again.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

import trio

from kingbus.base.delay import own_delay
from kingbus.base.tasks import next_aligned_wakeup_time
from kingbus.relay.source.reach.probe import SourceLivenessProbe, SourceProbeResult
from kingbus.relay.source.receiver import BinlogReceiver
from kingbus.relay.source.spare import SPARE_PING_INTERVAL_SECONDS

STALL_SECONDS_MAX: Final = 6.0
LOST_AFTER_SECONDS: Final = STALL_SECONDS_MAX + 1.0
"""The extra second lets a connection that was opened after the stall get its answer."""
_PROBING_SECONDS: Final = LOST_AFTER_SECONDS + 3.0
"""For how long a node probes without being asked. Afterwards the leader's questions set the pace."""
_NOTICE_SECONDS: Final = 0.5
_RECONNECT_SECONDS: Final = 0.4
_TICK_SECONDS: Final = 0.05
_SLOWED_VOTE_SECONDS: Final = 2.0
"""A starved node's probe outlasts the leader's question, so in a long silence the node votes after this time."""
_FORGET_SECONDS: Final = 15.0
"""A silence that nobody has probed for this long may have ended unnoticed."""


@dataclass(slots=True)
class _Silence:
    address: str
    began_at: float
    probed_at: float
    seconds: float = 0.0
    """For how long this node has watched it, without its own delay."""
    running: list[SourceLivenessProbe] = field(default_factory=list)
    failed: SourceLivenessProbe | None = None
    """The latest probe that has ended."""

    @property
    def is_long(self) -> bool:
        # A first greeting shows that the source is waking up. Only a proxy greets all along.
        was_greeted = self.failed is not None and self.failed.progress.has_received_server_greeting
        is_waking = not was_greeted and any(each.progress.has_received_server_greeting for each in self.running)
        return self.seconds >= LOST_AFTER_SECONDS and not is_waking


class SilenceTimer:
    """Holds back this node's vote against a silent source until the silence is longer than a stall.

    `address` returns the source's address. `start_probe` starts a probe, which must be run by `run_probe`.
    """

    def __init__(self, receiver: BinlogReceiver, address: Callable[[], str], start_probe: Callable[[], object]) -> None:
        self._receiver = receiver
        self._address = address
        self._start_probe = start_probe
        self._silence: _Silence | None = None
        self._ended_at = -math.inf

    async def run(self) -> None:
        """Time each silence of the source. Never returns."""
        while True:
            await trio.sleep_until(next_aligned_wakeup_time(SPARE_PING_INTERVAL_SECONDS))
            silence = self._current()
            if silence and not silence.seconds and trio.current_time() >= silence.began_at + _NOTICE_SECONDS:
                await self._keep_probing(silence)

    async def run_probe(self, probe: SourceLivenessProbe) -> None:
        """Run a probe, and let its result continue or end the silence."""
        silence = self._silence = self._current() or _Silence(probe.login.address, probe.began_at, probe.began_at)
        silence.running.append(probe)
        await probe.run()
        silence.running.remove(probe)
        if probe.is_unanswered:
            silence.failed, silence.probed_at = probe, probe.ended_at
        elif probe.login.address == self._address():
            self._end()

    async def vote(self, probe: SourceLivenessProbe) -> SourceProbeResult:
        """Wait for the probe's result, or for the moment at which the silence becomes too long for a stall."""
        due_at = trio.current_time() + _SLOWED_VOTE_SECONDS
        while not probe.ended.is_set():
            silence, is_due = self._current(), own_delay.pace() < 1 and trio.current_time() >= due_at
            if silence and silence.failed and silence.is_long and (silence.seconds < _PROBING_SECONDS or is_due):
                return silence.failed.result_after_restart_check()
            with trio.move_on_after(_TICK_SECONDS):
                await probe.ended.wait()
        if probe.is_unanswered and not ((silence := self._current()) and silence.is_long):
            return "stalled"
        return probe.result_after_restart_check()

    async def _keep_probing(self, silence: _Silence) -> None:
        at, probe_at = trio.current_time(), -math.inf
        silence.seconds = min(at - silence.began_at, _NOTICE_SECONDS + SPARE_PING_INTERVAL_SECONDS)
        while self._current() is silence and silence.seconds < _PROBING_SECONDS:
            # TCP repeats lost packets ever more rarely, so only a new connection shows promptly that a machine is back.
            if at >= probe_at and not any(each.progress.is_connected for each in silence.running):
                probe_at = at + _RECONNECT_SECONDS
                self._start_probe()
            await trio.sleep(_TICK_SECONDS)
            before, at = at, trio.current_time()
            silence.seconds += own_delay.seconds_since(before)

    def _current(self) -> _Silence | None:
        now, spare, link = trio.current_time(), self._receiver.spare, self._receiver.get_session_state()
        heard_at = max(spare.answered_at, self._receiver.source_heard_at if link.is_running else -math.inf)
        if silence := self._silence:
            is_forgotten = not silence.running and now > silence.probed_at + _FORGET_SECONDS
            if is_forgotten or silence.address != self._address():
                self._end()
            elif heard_at > silence.began_at:
                self._silence = None
        if self._silence is None and (asked_at := spare.first_unanswered_ping(after=max(heard_at, self._ended_at))):
            self._silence = _Silence(self._address(), asked_at, now)
        return self._silence

    def _end(self) -> None:
        self._silence, self._ended_at = None, trio.current_time()
