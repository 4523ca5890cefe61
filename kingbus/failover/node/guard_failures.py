"""The leader's routes that record what the guards have left undone."""

from collections.abc import Callable, Collection
from typing import Annotated

from pydantic import Field

from kingbus.admin.api import schema
from kingbus.admin.api.schema import OfChannel
from kingbus.admin.channels.stored_source import require_chosen_source
from kingbus.admin.common.operation import LeaderRoute
from kingbus.base.pb.command_pb2 import GuardFailure, SourceChoice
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
    async def clear(self, request: schema.OfChannel) -> str:
        del request  # The router has used its channel.

        def change(choice: SourceChoice) -> None:
            drop_failures(choice, lambda each: each.task != Task.REPLICATE)
            choice.hook_guards[:] = [each for each in choice.hook_guards if each in self._list_guards()]

        return await self._update(change) if self._records.is_source_chosen else ""

    async def _update(self, change: Callable[[SourceChoice], None]) -> str:
        require_chosen_source(self._records, "a guard's work")
        await self._records.update_source_choice(change)
        return ""
