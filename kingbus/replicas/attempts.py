"""Records, for each client address, whether the last attempt of a replica to attach was refused.

A replica that cannot log in never sends its uuid, so only its address is known.
"""

from collections import OrderedDict
from collections.abc import Iterable
from typing import Final, NamedTuple

REMEMBERED_ADDRESSES_MAX: Final = 1024
"""The maximum number of client addresses whose last connection attempt is remembered. A limit is
needed because any client adds an address by failing to log in, and the list is sent to the other
nodes.
"""


class ReplicaAttachAttempt(NamedTuple):
    """A replica's attempt to attach. The attempt has an age instead of a time, because the clocks
    of members may differ.
    """

    address: str
    seconds_ago: float
    is_refused: bool


class AttachAttempts:
    """Remembers, for each client address, whether the last attempt of a replica to connect to this
    listener was refused, and when. The `now` arguments are seconds of a monotonic clock.
    """

    def __init__(self) -> None:
        self._last: OrderedDict[str, tuple[float, bool]] = OrderedDict()

    def record_attempt(self, address: str, *, is_refused: bool, now: float) -> None:
        """Record that a replica's login was refused, or that its dump has begun."""
        self._last.pop(address, None)
        self._last[address] = now, is_refused
        if len(self._last) > REMEMBERED_ADDRESSES_MAX:
            self._last.popitem(last=False)

    def list_latest_attempts(self, now: float) -> list[ReplicaAttachAttempt]:
        """Return the last attempt of each address."""
        return [
            ReplicaAttachAttempt(address, round(now - at, 3), is_refused)
            for address, (at, is_refused) in self._last.items()
        ]


def merge_latest_attempts(attempts: Iterable[ReplicaAttachAttempt]) -> list[ReplicaAttachAttempt]:
    """Merge the attempts of several listeners into the last attempt of each address, newest
    first.
    """
    found: dict[str, ReplicaAttachAttempt] = {}
    for each in sorted(attempts, key=lambda each: each.seconds_ago):
        found.setdefault(each.address, each)
    return list(found.values())[:REMEMBERED_ADDRESSES_MAX]
