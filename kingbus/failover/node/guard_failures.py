"""The leader's routes that record what the guards have left undone, and the problems made of those records."""

from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Annotated, Final

from pydantic import Field

from kingbus.admin.api.schema import OfChannel
from kingbus.admin.channels.stored_source import require_chosen_source
from kingbus.admin.common.operation import LeaderRoute
from kingbus.base.pb.command_pb2 import GuardFailure, SourceChoice
from kingbus.base.problems import Problem
from kingbus.base.texts import format_source_rejoin_command
from kingbus.failover.problems import CLEAR_FAILURES_COMMAND, FailoverProblem
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.source.choice.records import SourceChoiceStore
from kingbus.relay.state.guard_failures import (
    Task,
    drop_failures,
    end_failure,
    find_failure,
    note_guard_hook,
    record_failure,
)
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


class GuardOutcome(OfChannel):
    """A report that a guard's `task` has failed at a server that has `role`, or without a `reason` that it is done."""

    address: Annotated[str, Field(min_length=1, max_length=300)]
    task: Annotated[str, Field(min_length=1, max_length=100)]
    role: Annotated[str, Field(max_length=100)] = ""
    reason: Annotated[str, Field(max_length=2000)] = ""
    hint: Annotated[str, Field(max_length=2000)] = ""
    only_if_due: bool = False
    """Whether to ignore the report unless the end of a hook is awaited."""


class GuardHook(OfChannel):
    """A report of whether the guard `name` has a hook."""

    name: Annotated[str, Field(min_length=1, max_length=300)]
    has_hook: bool


class GuardFailureOperations:
    """Stores the failures of one channel's guards. `list_guards` names those that report to this leader."""

    TAG = "source"

    def __init__(self, *, records: SourceChoiceStore, list_guards: Callable[[], Collection[str]]) -> None:
        self._records = records
        self._list_guards = list_guards

    @LeaderRoute(
        "PUT",
        "/binlog/syncer/guard/failures",
        name="note_guard_failure",
        role=AdminApiRole.OPERATE,
        summary="Record what a guard has failed to do at a server, or that it is done",
        audit_words="report how a task of a guard has ended",
    )
    async def note_failure(self, request: GuardOutcome) -> str:
        def change(choice: SourceChoice) -> None:
            roles = {each.address: each.role for each in self._records.list_recorded_servers()}
            failure = GuardFailure(**request.model_dump(exclude={"channel", "only_if_due"}))
            if request.task == Task.HOOK:
                due = find_failure(choice, Task.HOOK, request.address)
                if request.address != choice.address or (request.only_if_due and (due is None or due.reason)):
                    return
            elif request.reason and roles.get(request.address) != request.role:
                return
            if request.reason:
                record_failure(choice, failure)
            else:
                end_failure(choice, request.task, request.address)

        return await self._update(change)

    @LeaderRoute(
        "PUT",
        "/binlog/syncer/guard/hook",
        name="note_guard_hook",
        role=AdminApiRole.OPERATE,
        summary="Record whether a guard has a hook",
        audit_words="report whether a guard has a hook",
    )
    async def note_hook(self, request: GuardHook) -> str:
        return await self._update(
            lambda choice: note_guard_hook(choice, request.name, has_hook=request.has_hook, running=self._list_guards())
        )

    @LeaderRoute(
        "DELETE",
        "/binlog/syncer/guard/failures",
        name="clear_guard_failures",
        role=AdminApiRole.OPERATE,
        summary="Stop reporting what the guards have failed to do",
        audit_words="clear/cleared the failures of the guards",
        description="A failure that happens again is reported again.",
        body_is_optional=True,
    )
    async def clear(self, request: OfChannel) -> str:
        del request  # The router has used its channel.

        def change(choice: SourceChoice) -> None:
            drop_failures(choice, lambda each: each.task != Task.REPLICATE)
            choice.hook_guards[:] = [each for each in choice.hook_guards if each in self._list_guards()]

        return await self._update(change) if self._records.is_source_chosen else ""

    async def _update(self, change: Callable[[SourceChoice], None]) -> str:
        require_chosen_source(self._records, "a guard's work")
        await self._records.update_source_choice(change)
        return ""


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
