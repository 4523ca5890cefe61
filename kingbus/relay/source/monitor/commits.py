"""Tells from the polls what became of the source's commits: that they are stuck while the relay is pulling, how long
they hung while it was not connected, and that a semi-sync source completed some without an acknowledgement from any
replica. This module does no I/O.

The source can fall back to asynchronous replication and recover between two polls. Only its counter
`Rpl_semi_sync_source_no_tx` shows that afterwards.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from kingbus.base.problems import Effect, Problem, ProblemCode
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.semi_sync import (
    CONNECT_DIRECTLY_ADVICE,
    ENABLE_RELAY_ACKS_COMMAND,
    ENABLE_SEMI_SYNC_COMMAND,
    SemiSyncState,
)
from kingbus.mysql.servers.server_info import SourcePollResult

SEMI_SYNC_POLL_HISTORY_LENGTH: Final = 4
"""How many of the once-a-second polls of the source's semi-sync state are kept to detect stuck commits. They span three
seconds, longer than the one second for which a Raft leader change blocks commits.
"""

ASYNC_COMMIT_LOG_INTERVAL_SECONDS: Final = 10.0
"""While the source keeps completing commits without a semi-sync acknowledgement, a warning about them is logged at this
interval.
"""

HANG_SECONDS_MIN: Final = 3.0
"""A shorter wait is part of an ordinary change of leader."""


def are_commits_stuck_on_semi_sync(polls: Sequence[SourcePollResult]) -> bool:
    """Return whether the source's commits are stuck on semi-sync: at every poll in `polls` some commits were waiting,
    and the count of acknowledged commits did not rise.
    """
    states = [poll.semi_sync for poll in polls if poll.semi_sync is not None]
    return 0 < len(states) == len(polls) and all(
        state.waiting and state.acknowledged == states[0].acknowledged for state in states
    )


def detect_lost_acknowledgements(address: str, polls: Sequence[SourcePollResult]) -> Problem | None:
    """Return a problem if the relay has acknowledged every transaction but the source behaves as if no acknowledgement
    had arrived, for example because a proxy drops them. Otherwise return None.

    The symptoms are commits that keep waiting, or a source that stays in asynchronous mode.
    """
    states = [poll.semi_sync for poll in polls if poll.semi_sync and not poll.read_only]
    if len(states) < SEMI_SYNC_POLL_HISTORY_LENGTH or not all(
        state.is_enabled and state.required_ack_count == 1 and state.clients for state in states
    ):
        return None
    cause = "the relay's acknowledgements do not arrive at the source"
    if are_commits_stuck_on_semi_sync(polls) and states[-1].makes_commits_wait_for_ack:
        code, effect = ProblemCode.COMMITS_WAIT, f"commits wait at the source {address}"
    elif not any(state.is_waiting for state in states):
        code, effect = ProblemCode.SEMI_SYNC_TIMED_OUT, "confirmed commits are not safe"
    else:
        return None
    return Problem(
        code=code,
        subject=address,
        text=f"{effect}: {cause}",
        cause=cause,
        action=CONNECT_DIRECTLY_ADVICE,
        effect=Effect.NONE,
        advice="a proxy such as MySQL Router passes the binary log on, but no acknowledgements. So "
        f"{CONNECT_DIRECTLY_ADVICE}. If the relay has that address already, the same commands give it a new connection",
    )


def diagnose_waiting_commits(
    address: str, polls: Sequence[SourcePollResult], *, acknowledges: bool, unsent: GtidSet
) -> Problem | None:
    """Return a problem that explains why commits are blocked at the source, judging by the recent polls `polls`, or
    None if they are not blocked.

    `acknowledges` says whether the relay is configured to send semi-sync acknowledgements. `unsent` holds the GTIDs
    that the source was committing at the last poll but has not sent, although it reports having nothing more to send.
    """

    def problem(text: str, action: str, advice: str = "") -> Problem:
        text = f"commits wait at the source {address}: {text}"
        return Problem(code=ProblemCode.COMMITS_WAIT, subject=address, text=text, action=action, advice=advice)

    if len(polls) < 2 or polls[-1].read_only:
        return None
    states = [poll.semi_sync for poll in polls if poll.semi_sync is not None]
    if all(poll.semi_sync and poll.semi_sync.lacks_semi_sync_replicas for poll in polls[-2:]):
        last = states[-1]
        if not acknowledges:
            text = "it has semi-sync on, and the relay does not acknowledge"
            return problem(text, ENABLE_RELAY_ACKS_COMMAND)
        if last.required_ack_count == 1:
            return problem("the relay connected before semi-sync was enabled at the source", ENABLE_SEMI_SYNC_COMMAND)
        return problem(
            f"the source needs {last.required_ack_count} acknowledgements per commit, but has only "
            f"{last.clients} semi-sync replica(s)",
            "start the source's other semi-sync replicas",
            "start the source's other semi-sync replicas, or lower "
            f"{last.variable_name_for('wait_for_replica_count')} at the source, but not below 1",
        )
    if len(polls) < SEMI_SYNC_POLL_HISTORY_LENGTH:
        return None
    if unsent and all(poll.logging.contains(unsent) for poll in polls):
        return problem(
            "the source cannot write these commits to its binary log",
            "free space on the disk of the source's binary log; the source's error log has the cause",
        )
    if are_commits_stuck_on_semi_sync(polls) and states[-1].makes_commits_wait_for_ack:
        found = problem(
            "no commit has been acknowledged by the relay for several seconds",
            "check the members' disks in the relay cluster, and the network from the source to the leader",
        )
        return replace(found, is_cause_unknown=True)
    return None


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


@dataclass(frozen=True, slots=True)
class HungCommits:
    """A wait of commits that has ended."""

    address: str
    seconds: float

    def __str__(self) -> str:
        return f"commits hung at {self.address} for about {self.seconds:.0f} s, until the relay acknowledged them"


class HangTracker:
    """Compares the source's counters before a dump with those after its first acknowledgement.

    The source adds a commit's wait to its total when the wait ends.
    """

    def __init__(self) -> None:
        self.last: HungCommits | None = None
        self._before: tuple[str, SemiSyncState] | None = None

    def begin(self, address: str, state: SemiSyncState | None) -> None:
        """Record the poll that precedes a dump."""
        self._before = (address, state) if state is not None and state.waiting else None

    def record(self, address: str, state: SemiSyncState) -> None:
        """Record a poll during the dump."""
        if self._before is None or state.acknowledged == self._before[1].acknowledged:
            return
        (began_at, before), self._before = self._before, None
        seconds = (state.waited_microseconds - before.waited_microseconds) / before.waiting / 1e6
        if address == began_at and seconds >= HANG_SECONDS_MIN:
            self.last = HungCommits(address, seconds)
