"""Decides how late it is proven to be, so that a clock that is ahead deletes nothing.

Whatever a node deletes because of its age is measured against the *proven time*. That time follows the node's clock
backwards at once, and forwards only as fast as time really passes. A gap between the two opens when the clock jumps,
and when the node was off. It closes only after other clocks have confirmed it for an hour. Neither condition is
enough alone: a time service can stay wrong for days, and the source may share this machine's clock.

All times are passed in. `clock` is the node's Unix time, and `steady` its monotonic time.
"""

from collections.abc import Sequence
from math import inf
from typing import Final

CLOCK_NOISE_SECONDS: Final = 1.0
"""A smaller change between the two clocks of a node is no jump, since they are not read at the same moment."""
RESTART_SECONDS_MAX: Final = 300.0
"""A node believes its clock if that says it was off for no longer. An ordinary reboot thus delays no purge."""
CONFIRMATION_SECONDS: Final = 3600.0
"""How long other clocks must confirm a gap before it counts as time that has passed."""


def find_witnessed_time(
    clock: float, *, voters: Sequence[float], voter_count: int, source: float | None
) -> float | None:
    """Return the time that this node's clock, a majority of the voters and the source have all reached.

    `voters` has the clocks of the other voters that answer, and `source` is None while no source is connected.
    Returns None without a majority, or if this node's clock is the only one.
    """
    clocks, majority = sorted((clock, *voters), reverse=True), voter_count // 2 + 1
    if len(clocks) < majority or (majority == 1 and source is None):
        return None
    return min(clock, clocks[majority - 1], inf if source is None else source)


class ProvenClock:
    """The proven time of one process.

    Call `resume` once a past time is known, and `confirm` every few seconds. Until then nothing is proven, and `now`
    returns 0, at which nothing is old.
    """

    def __init__(
        self, *, restart_seconds: float = RESTART_SECONDS_MAX, confirmation_seconds: float = CONFIRMATION_SECONDS
    ) -> None:
        self._restart_seconds = restart_seconds
        self._confirmation_seconds = confirmation_seconds
        # The offsets are Unix times minus the monotonic time, so they stay the same while time passes.
        self._offset: float | None = None
        self._lowest_witnessed_offset = inf
        self._confirmed_seconds = 0.0
        self._confirmed_at: float | None = None

    @property
    def is_known(self) -> bool:
        return self._offset is not None

    def resume(self, last_known: float, clock: float, steady: float) -> None:
        """Go on from `last_known`, a Unix time that has passed."""
        self._offset = (clock if clock <= last_known + self._restart_seconds else last_known) - steady

    def now(self, clock: float, steady: float) -> float:
        """Return the proven Unix time, which is never later than `clock`."""
        if self._offset is None:
            return 0.0
        self.limit(clock, steady)
        return min(clock, steady + self._offset)

    def limit(self, latest: float, steady: float) -> None:
        """Go back to the Unix time `latest`, if the proven time is later."""
        if self._offset is not None and latest - steady < self._offset - CLOCK_NOISE_SECONDS:
            self._offset = latest - steady

    def confirm(self, witnessed: float | None, clock: float, steady: float) -> None:
        """Take a result of `find_witnessed_time`, and go on to the time that has been witnessed throughout an hour.

        Time without a witness does not count towards the hour, and a contradiction begins it anew.
        """
        last, self._confirmed_at = self._confirmed_at, None
        claimed = clock if witnessed is None else witnessed
        if self._offset is None or claimed <= self.now(clock, steady) + CLOCK_NOISE_SECONDS:
            self._forget_confirmations()
        elif witnessed is not None:
            self._lowest_witnessed_offset = min(self._lowest_witnessed_offset, witnessed - steady)
            self._confirmed_seconds += 0.0 if last is None else steady - last
            self._confirmed_at = steady
            if self._confirmed_seconds >= self._confirmation_seconds:
                self._offset = self._lowest_witnessed_offset
                self._forget_confirmations()

    def _forget_confirmations(self) -> None:
        self._lowest_witnessed_offset, self._confirmed_seconds, self._confirmed_at = inf, 0.0, None
