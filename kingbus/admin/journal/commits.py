"""Tells the journal when a source's commits hung, and when semi-sync went off or on. No I/O."""

import math
from typing import TYPE_CHECKING

from kingbus.admin.journal.change_detector import JournalObservation, make_source_event
from kingbus.base.pb.command_pb2 import SourceChoice

if TYPE_CHECKING:
    from kingbus.relay.source.status import ReceiverStatus


class CommitObserver:
    """Follows the source of one channel for one term.

    The first call of `observe` sees what the last leader has stored. So a change that was made while the relay was down
    is noticed as soon as the new leader has polled the source.
    """

    def __init__(self, channel: str) -> None:
        self._channel = channel
        self._address = self._enabled = self._unsafe = ""
        self._was_awaited = False
        self._hang: object = None
        self._events: dict[str, JournalObservation] = {}
        self.pulls_since = math.inf

    def observe(self, choice: SourceChoice, receiver: ReceiverStatus, now: float) -> list[JournalObservation]:
        """Return the latest event of each subject."""
        is_running, address = receiver.status == "running", choice.address
        enabled = choice.semi_sync.get("enabled", "")
        if (hang := receiver.hung_commits) and hang is not self._hang:
            self._hang = hang
            # A hang that is known at the first call was told in an earlier term.
            if self._address:
                self._note("commits", "hung", str(hang), now)
        if address != self._address:
            self.pulls_since = math.inf
        elif (self._enabled, enabled) == ("ON", "OFF"):
            self._note("protection", "unprotected", self._describe_switch_off(), now)
        elif (self._enabled, enabled) == ("OFF", "ON"):
            self._note("protection", "enabled", f"semi-sync was switched on at {address}", now)
        elif enabled == "ON" and choice.unsafe and not self._unsafe and receiver.error:
            text = f"{address} may have confirmed commits that the relay lacks: {choice.unsafe}"
            self._note("protection", "doubted", text, now)
        self._address, self._enabled = address, enabled
        # A guard may report its doubt before the receiver has found that the source is gone.
        if is_running or receiver.error or not choice.unsafe:
            self._unsafe = choice.unsafe
        self._was_awaited = is_running and (self._was_awaited or receiver.semi_sync_active)
        self.pulls_since = min(self.pulls_since, now) if is_running else math.inf
        return list(self._events.values())

    def _describe_switch_off(self) -> str:
        effect = "commits no longer wait for an acknowledgement, and a failover may lose them"
        if self._was_awaited:
            return f"semi-sync is off at {self._address}: {effect}"
        return (
            f"semi-sync was switched off at {self._address} while the relay was not "
            f"acknowledging, by the emergency exit, by hand or by a restart: {effect}. "
            "Until then it was set to wait, so commits may have hung while the relay was away"
        )

    def _note(self, subject: str, state: str, text: str, now: float) -> None:
        self._events[subject] = make_source_event(self._channel, subject, state, text, now)
