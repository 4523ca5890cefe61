"""Detects from the latest polls that commits are stuck at a source from which the relay is pulling.
This module does no I/O.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from kingbus.base.problems import Effect, Problem, ProblemCode
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.semi_sync import CONNECT_DIRECTLY_ADVICE, ENABLE_RELAY_ACKS_COMMAND, ENABLE_SEMI_SYNC_COMMAND
from kingbus.mysql.servers.server_info import SourcePollResult

SEMI_SYNC_POLL_HISTORY_LENGTH: Final = 4
"""How many of the once-a-second polls of the source's semi-sync state are kept to detect stuck commits. They span three
seconds, longer than the one second for which a Raft leader change blocks commits.
"""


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
