"""Detects commits that a semi-sync source completed without an acknowledgement from any replica.
This module does no I/O.

The source can fall back to asynchronous replication and recover between two polls. Only its counter
`Rpl_semi_sync_source_no_tx` shows that afterwards.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from kingbus.base.problems import Effect, Problem, ProblemCode
from kingbus.mysql.servers.semi_sync import ENABLE_SEMI_SYNC_COMMAND
from kingbus.mysql.servers.server_info import SourcePollResult

ASYNC_COMMIT_LOG_INTERVAL_SECONDS: Final = 10.0
"""While the source keeps completing commits without a semi-sync acknowledgement, a warning about them is logged at this
interval.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class UnacknowledgedCommitIncrease:
    """A rise in the source's count of commits that were confirmed without a semi-sync acknowledgement.

    `total_commit_count` is the server's counter. `new_commit_count` is the rise, or None if the counter had not been
    read before.
    """

    address: str
    total_commit_count: int
    new_commit_count: int | None

    def __str__(self) -> str:
        count = self.new_commit_count or self.total_commit_count
        what = f"{count} commit{'' if count == 1 else 's'} without a semi-sync acknowledgement"
        if self.new_commit_count is None:
            # The server does not count the commits that it makes while semi-sync is switched off.
            return f"source {self.address} has confirmed at least {what} since it started"
        return f"{self.address} confirmed {what} ({self.total_commit_count} since it started)"


class AsyncCommitTracker:
    """Tracks the source's count of commits completed without a semi-sync acknowledgement, for as long as this node is
    the Raft leader.

    The count is kept across reconnects, because most such commits happen while the relay is disconnected.
    """

    def __init__(self) -> None:
        self.last: UnacknowledgedCommitIncrease | None = None
        self._server: tuple[str, str] | None = None
        self._polled = self._reported = 0
        self._steady_at = 0.0

    def record_counter_reading(
        self, address: str, uuid: str, counter: int, now: float
    ) -> UnacknowledgedCommitIncrease | None:
        """Record the current value of the source's `Rpl_semi_sync_source_no_tx`, the number of commits without a
        semi-sync acknowledgement.

        Return the increase to report once the counter has stopped rising, or has kept rising for
        `ASYNC_COMMIT_LOG_INTERVAL_SECONDS`. Otherwise return None.
        """
        is_known = (address, uuid) == self._server
        # Count from zero again for a new server, or after a restart or FLUSH STATUS has reset the counter.
        if not is_known or counter < self._polled:
            self._reported = 0
        is_rising = is_known and counter > self._polled
        self._server, self._polled = (address, uuid), counter
        if is_rising and now - self._steady_at < ASYNC_COMMIT_LOG_INTERVAL_SECONDS:
            return None
        rise, self._reported, self._steady_at = counter - self._reported, counter, now
        if not rise:
            return None
        self.last = UnacknowledgedCommitIncrease(
            address=address, total_commit_count=counter, new_commit_count=rise if is_known else None
        )
        return self.last


def find_too_few_ack_replicas_problem(address: str, polls: Sequence[SourcePollResult]) -> Problem | None:
    """Return a problem if the source has semi-sync enabled, but commits asynchronously because too few semi-sync
    replicas are connected. Otherwise return None.

    This happens when the source's replicas are repointed to a relay that is not configured to send semi-sync
    acknowledgements.
    """
    states = [poll.semi_sync for poll in polls[-2:] if poll.semi_sync and not poll.read_only]
    if len(states) < 2 or any(
        not each.is_enabled or each.makes_commits_wait_for_ack or each.clients >= each.required_ack_count
        for each in states
    ):
        return None
    last = states[-1]
    is_relay_enough = last.clients + 1 >= last.required_ack_count
    return Problem(
        code=ProblemCode.SEMI_SYNC_TIMED_OUT,
        subject=address,
        text=f"confirmed commits are not safe: the source has {last.clients} of the {last.required_ack_count} "
        "semi-sync replica(s) that it needs, and the relay does not acknowledge",
        cause="the source's semi-sync replicas are down, or now replicate from the relay",
        action=ENABLE_SEMI_SYNC_COMMAND
        if is_relay_enough
        else f"at the source: {last.build_set_ack_count_statement(last.clients + 1)}",
        effect=Effect.NONE,
    )
