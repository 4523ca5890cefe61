"""Turns the records of what the guards have left undone into problems. No I/O."""

from collections.abc import Iterator, Sequence
from typing import Final

from kingbus.base.pb.command_pb2 import GuardFailure, SourceChoice
from kingbus.base.problems import Problem
from kingbus.base.texts import format_source_rejoin_command
from kingbus.failover.problems import CLEAR_FAILURES_COMMAND, FailoverProblem
from kingbus.relay.state.guard_failures import Task
from kingbus.relay.state.instances import ROLE_SOURCE, DatabaseInstance

HOOK_SECONDS_MAX: Final = 30
"""How long a hook may run before it is reported. It is not killed, since it may be halfway through its work."""
_WITHOUT_GUARD: Final = f"If no guard runs any more, end this problem with `{CLEAR_FAILURES_COMMAND}`"
_VERBS: Final[dict[str, str]] = {
    Task.FENCE: "make {} read-only",
    Task.PROTECT: "switch semi-sync on at {}",
    Task.OPEN: "make {} writable",
    Task.MOVE: "move {} to another node",
    Task.SHORTEN_TIMEOUT: "give {} a short timeout for silent nodes",
    Task.LOG_IN: "watch {}",
    Task.START_EVENTS: "start the scheduled events of {}",
}


def list_failure_problems(choice: SourceChoice, entries: Sequence[DatabaseInstance], now: float) -> Iterator[Problem]:
    """Yield a problem for each record that still applies. `stopped_replicas` tells of `Task.REPLICATE`."""
    by_address = {each.address: each for each in entries}
    for failure in choice.failures:
        entry = by_address.get(failure.address)
        if failure.task == Task.HOOK:
            if failure.reason or now - failure.time >= HOOK_SECONDS_MAX:
                yield _describe_hook(failure, choice.address)
        elif entry is None or failure.task == Task.REPLICATE:
            continue
        elif failure.task == Task.KEEP_SPACE:
            yield _describe_full_volume(failure, entry)
        # A server that is held or wiped has a problem of its own, which says what to do.
        elif entry.role == failure.role and not (entry.is_wiped or (entry.held and failure.task == Task.REJOIN)):
            yield _describe_rejoin(failure) if failure.task == Task.REJOIN else _describe_step(failure)


def _describe_hook(failure: GuardFailure, source: str) -> Problem:
    why = failure.reason or f"no guard has reported the end of its hook within {HOOK_SECONDS_MAX} s"
    move = f"move the applications to {source}, as the guards' --hook would"
    return Problem(
        code=FailoverProblem.HOOK_FAILED,
        subject=source,
        text=f"applications may still use the former source: after the promotion of {failure.address}, {why}",
        action=f"{move}, then run {CLEAR_FAILURES_COMMAND}",
        advice=f"{move}, then run `{CLEAR_FAILURES_COMMAND}`. The hook's output is in the guard's log. Before the "
        "next failover, give every guard a hook that works",
    )


def _describe_full_volume(failure: GuardFailure, entry: DatabaseInstance) -> Problem:
    action = f"free space on the volume of the data directory of {failure.address}, or enlarge it"
    return Problem(
        code=FailoverProblem.VOLUME_FULL,
        subject=failure.address,
        text=f"the data volume of {failure.address} is full: {failure.reason}",
        action=action,
        advice=f"{action}. Delete none of the server's files by hand. {_WITHOUT_GUARD}",
        is_only_warning=entry.role != ROLE_SOURCE,
    )


def _describe_rejoin(failure: GuardFailure) -> Problem:
    rejoin = format_source_rejoin_command(failure.address)
    return Problem(
        code=FailoverProblem.REJOIN_REFUSED,
        subject=failure.address,
        text=f"a guard could not make {failure.address} a replica: {failure.reason}",
        action=failure.hint or f"remove that cause, then run {rejoin}",
        advice=f"{failure.hint or 'remove that cause'}. A guard keeps trying; without one, run `{rejoin}`",
    )


def _describe_step(failure: GuardFailure) -> Problem:
    verb = _VERBS.get(failure.task, "finish its work at {}").format(failure.address)
    action = failure.hint or "remove that cause; the guard then tries again"
    return Problem(
        code=FailoverProblem.GUARD_FAILED,
        subject=failure.address,
        text=f"a guard could not {verb}: {failure.reason}",
        action=action,
        advice=f"{action}. {_WITHOUT_GUARD}",
    )
