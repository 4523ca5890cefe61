"""Records, for each client IP address, whether a replica's last attempt to connect to the relay was refused.

Attempts are kept by address, because a replica that cannot log in never sends its server UUID.
"""

from collections import OrderedDict
from collections.abc import Iterable
from typing import Final, NamedTuple

REMEMBERED_ADDRESSES_MAX: Final = 1024
"""The maximum number of client addresses whose last connection attempt is remembered. A limit is needed because any
client adds an address by failing to log in, and the list is sent to the other nodes.
"""


class ReplicaAttachAttempt(NamedTuple):
    """A replica's attempt to connect to the relay from `address`, and whether it was refused. The time is given as an
    age in seconds, because the relay nodes' clocks may differ.
    """

    address: str
    seconds_ago: float
    is_refused: bool


class ReplicaConnectionAttempts:
    """Remembers, for each client address, whether the last attempt of a replica to connect to this listener was
    refused, and when. The `now` arguments are seconds of a monotonic clock.
    """

    def __init__(self) -> None:
        self._last: OrderedDict[str, tuple[float, bool]] = OrderedDict()

    def record_attempt(self, address: str, *, is_refused: bool, now: float) -> None:
        """Record the outcome of the latest connection attempt from a client address: either the replica was refused, or
        it has begun to receive the binlog.
        """
        self._last.pop(address, None)
        self._last[address] = now, is_refused
        if len(self._last) > REMEMBERED_ADDRESSES_MAX:
            self._last.popitem(last=False)

    def list_latest_attempts(self, now: float) -> list[ReplicaAttachAttempt]:
        """Return the latest connection attempt from each client address, with its age at the time `now` and whether the
        replica was refused.
        """
        return [
            ReplicaAttachAttempt(address, round(now - at, 3), is_refused)
            for address, (at, is_refused) in self._last.items()
        ]


def merge_latest_attempts(attempts: Iterable[ReplicaAttachAttempt]) -> list[ReplicaAttachAttempt]:
    """Merge the replica connection attempts that several relay listeners have recorded, and return the latest attempt
    from each client address, newest first.
    """
    found: dict[str, ReplicaAttachAttempt] = {}
    for each in sorted(attempts, key=lambda each: each.seconds_ago):
        found.setdefault(each.address, each)
    return list(found.values())[:REMEMBERED_ADDRESSES_MAX]
