"""What is known about one host name, and when to look it up again. Pure; see `resolver`."""

import math
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

FRESH_SECONDS: Final = 1.0
"""A connection starts no new look-up if the last one began less than this long ago."""
REFRESH_SECONDS: Final = 3.0
IDLE_SECONDS: Final = 60.0
"""A name that no connection has used for this long is refreshed only if somebody keeps it."""
FIRST_WAIT_SECONDS_MAX: Final = 30.0
"""Enough for two silent name servers of three, with several search domains."""
GRACE_SECONDS: Final = 0.05
"""How long a connection waits for a healthy name server before it takes the last good address."""
SLOW_SECONDS: Final = 1.0
TROUBLE_SECONDS: Final = 6.0
"""Trouble is reported once it has lasted this long. One lost packet costs the C library 5 s."""

AddressInfo: TypeAlias = tuple[Any, Any, int, str, tuple[Any, ...]]
"""One result of `socket.getaddrinfo`."""


@dataclass(slots=True)
class Lookups:
    """The look-ups of one name, of which one runs at a time. All times are monotonic."""

    addresses: tuple[AddressInfo, ...] = ()
    """The last good answer. It outlives even "no such name", which a container platform answers for a dead server: only
    a connection to the address can show that the server is dead.
    """
    error: OSError | None = None
    seconds: float = 0.0
    """How long the last finished look-up took."""
    is_running: bool = False
    began_at: float = -math.inf
    ended_at: float = -math.inf
    used_at: float = -math.inf
    wait_until: float = -math.inf
    """Connections wait for the running look-up until this time."""
    troubled_since: float = math.inf
    moved_at: float | None = None
    """When an answer last had none of the addresses before it."""

    def is_due(self, now: float, interval: float) -> bool:
        return not self.is_running and now >= self.began_at + interval

    def is_in_use(self, now: float) -> bool:
        return now < self.used_at + IDLE_SECONDS

    def begin(self, now: float) -> None:
        is_outdated = now >= self.ended_at + IDLE_SECONDS
        if is_outdated:
            self.troubled_since = math.inf
            patience = SLOW_SECONDS if self.addresses else FIRST_WAIT_SECONDS_MAX
        elif self.seconds >= SLOW_SECONDS:
            patience = 0.0
        else:
            patience = GRACE_SECONDS if self.addresses else SLOW_SECONDS
        self.is_running, self.began_at, self.wait_until = True, now, now + patience

    def end(self, now: float, answer: tuple[AddressInfo, ...] | OSError) -> None:
        self.is_running, self.ended_at, self.wait_until = False, now, -math.inf
        self.seconds = now - self.began_at
        if isinstance(answer, OSError):
            self.error = answer
        else:
            if self.addresses and {each[4][0] for each in answer}.isdisjoint(each[4][0] for each in self.addresses):
                self.moved_at = now
            self.addresses, self.error = answer, None
        is_good = self.error is None and self.seconds < SLOW_SECONDS
        self.troubled_since = math.inf if is_good else min(self.troubled_since, self.began_at)

    def trouble(self, now: float, lasting: float = TROUBLE_SECONDS) -> str:
        """Say what has been wrong for `lasting` seconds, to follow "the look-up of NAME", or ""."""
        since = min(self.troubled_since, self.began_at if self.is_running else math.inf)
        if now < since + lasting:
            return ""
        if self.error is None:
            return "is slow"
        effect = "the last good address is used" if self.addresses else "no address is known"
        return f"fails ({(self.error.strerror or str(self.error)).lower()}), and {effect}"
