"""Decides when a recorded replica counts as stopped. No I/O.

An error is reported soon. A stop without one is somebody's intention, often a backup's, and gets hours. Lag is not
judged, so a delayed replica is as good as any other. What has been reported goes into the Raft log, so that a new
leader does not wait again.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from kingbus.base.pb.command_pb2 import GuardFailure
from kingbus.base.problems import Problem
from kingbus.base.texts import escape_and_truncate
from kingbus.failover.fitness import channel_connects_to
from kingbus.failover.problems import FailoverProblem
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.replica_status import ReplicaStatus, ReplicationThreadError
from kingbus.relay.state.guard_failures import Task

ERROR_SECONDS: Final = 10.0
STOP_SECONDS: Final = 3 * 3600.0
_GROUP_CHANNEL_PREFIX: Final = "group_replication_"


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaSight:
    """What a guard or the leader has just read at a replica."""

    links: Sequence[ReplicaStatus]
    dialect: ReplicationSqlDialect
    is_busy: bool = False
    """Whether a backup holds its lock there, or a dump is being loaded."""


class StoppedReplicas:
    """Times the stops of replicas."""

    def __init__(self) -> None:
        self._since: dict[str, tuple[bool, float]] = {}
        """By address, whether the stop has an error, and when it was first seen so."""

    def forget(self, address: str) -> None:
        self._since.pop(address, None)

    def judge(
        self, address: str, sight: ReplicaSight, ours: frozenset[str], *, was_reported: bool, now: float
    ) -> GuardFailure | None:
        """Return the record that the replica should have now. `ours` names the relay and its sources."""
        links = [each for each in sight.links if channel_connects_to(each, ours)] or sight.links
        if not links or any(each.is_running or each.name.startswith(_GROUP_CHANNEL_PREFIX) for each in links):
            self.forget(address)
            return None
        link = max(links, key=lambda each: bool(_find_error(each)))
        error = _find_error(link)
        had_error, since = self._since.get(address, (bool(error), now))
        since = since if had_error == bool(error) else now
        self._since[address] = bool(error), since
        is_due = now - since >= ERROR_SECONDS if error else now - since >= STOP_SECONDS and not sight.is_busy
        if not (is_due or was_reported):
            return None
        thread = "receiver" if link.applies or (error and not link.apply_error) else "applier"
        start = sight.dialect.statement_for_channel(sight.dialect.start, link.name)
        # The failed statement may contain a password.
        text = escape_and_truncate(str(replace(error, text=error.text.partition(" Query:")[0])), 600)
        return GuardFailure(
            task=Task.REPLICATE,
            address=address,
            reason=f"its {thread} has stopped: {text}" if error else f"its {thread} was stopped, and not started again",
            hint=f"remove the cause of that error, then run at {address}: {start}"
            if error
            else f"at {address}: {start}",
        )


def _find_error(link: ReplicaStatus) -> ReplicationThreadError:
    """Return the error that has stopped a channel. A receiver that is still trying to connect has not stopped."""
    if link.apply_error and not link.applies:
        return link.apply_error
    return link.receive_error if link.receives == "No" or link.is_login_refused else ReplicationThreadError()


def describe_stopped_replica(failure: GuardFailure, *, rebuild: str) -> Problem:
    """Build the problem for a record. `rebuild` is the command that seeds the server, if the site can do that."""
    return Problem(
        code=FailoverProblem.INSTANCE_STOPPED,
        subject=failure.address,
        text=f"the replica {failure.address} does not replicate, so its rows get older: {failure.reason}",
        action=failure.hint,
        advice=f"{failure.hint}. If its rows differ from the source's, rebuild it: `{rebuild}`" if rebuild else "",
        advice_erases=bool(rebuild),
    )
