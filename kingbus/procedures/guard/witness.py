"""Keeps track of whether the source can have confirmed commits behind the relay's back. Pure.

While the relay is down, `semi-sync off` cannot tell it, so its log goes on saying that commits are
safe. If the source then dies, a failover would lose every commit since. A guard therefore watches
the source itself, and tells the relay what it has seen before it promotes anybody.

The command announces itself at the source for `NOTICE_SECONDS` before it changes anything. So a
guard either sees the announcement, or has had no answer for that long. Times are Unix times.
"""

from dataclasses import dataclass, replace
from typing import Final

from kingbus.procedures.shared.exit_notice import NOTICE_SECONDS
from kingbus.servers.facts import Facts

SWITCHED_OFF: Final = "a guard has seen semi-sync switched off while the relay did not pull"
UNWATCHED: Final = (
    "the relay was down and a guard could not watch the source, so semi-sync may have been off"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Testimony:
    """What one guard knows about the source at the address `source`.

    Up to `safe_until` the source has confirmed no commit without the relay; 0 if the guard knows
    nothing yet. `started` is the source's start time then. `seen` is why it may have done so since.
    """

    source: str = ""
    safe_until: float = 0.0
    started: int = 0
    seen: str = ""

    def after_look(self, facts: Facts, now: float, *, has_notice: bool) -> "Testimony":
        """Take in a look at the source. `has_notice` says that `semi-sync off` is at work there."""
        holds = facts.semi_sync is not None and facts.semi_sync.holds_commits
        if has_notice or (facts.is_writable and not holds):
            return replace(self, seen=SWITCHED_OFF)
        # Nobody switches semi-sync on again without the relay, but a restart may do so.
        if (holds and facts.started == self.started) or self._is_continuous(now):
            return replace(self, safe_until=now, started=facts.started)
        return self

    def after_refusal(self, now: float) -> "Testimony":
        """Take in that nothing listens at the source's address."""
        return replace(self, safe_until=now) if self._is_continuous(now) else self

    def doubt(self, now: float, seconds_since_outage: float | None) -> str:
        """Say why the relay's log may be wrong about the source's commits; "" if it is not."""
        if self.seen or not self.safe_until or seconds_since_outage is None:
            return self.seen
        return UNWATCHED if self.safe_until + NOTICE_SECONDS < now - seconds_since_outage else ""

    def settled(self, now: float) -> "Testimony":
        """Start anew, because the relay answers and knows all that this guard knows."""
        return replace(self, safe_until=now, seen="")

    def is_worth_keeping(self, now: float) -> bool:
        """Tell whether a guard that restarts now would have to know this."""
        return bool(self.seen) or not self._is_continuous(now)

    def _is_continuous(self, now: float) -> bool:
        return not self.safe_until or now - self.safe_until <= NOTICE_SECONDS
