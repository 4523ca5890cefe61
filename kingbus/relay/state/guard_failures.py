"""Keeps what the guards have left undone, and the faults that stand at a server until somebody mends them.

The records are part of `SourceChoice`, so they outlast a restart of a guard, and a change of leader or of source. There
is one for each task and server, and one for the hook. The functions edit a copy, which the caller proposes.
"""

from collections.abc import Callable, Collection
from enum import StrEnum
from typing import Final

from kingbus.base.pb.command_pb2 import GuardFailure, SourceChoice

FAILURES_MAX: Final = 128
HOOK_GUARDS_MAX: Final = 32


class Task(StrEnum):
    """What has failed at a server."""

    REJOIN = "rejoin"
    FENCE = "fence"
    PROTECT = "protect"
    OPEN = "open"
    MOVE = "move"
    SHORTEN_TIMEOUT = "shorten-timeout"
    LOG_IN = "log-in"
    START_EVENTS = "start-events"
    HOOK = "hook"
    """Its record is made when a guard's promotion ends, and has no reason until the guard reports one."""
    KEEP_SPACE = "keep-space"
    REPLICATE = "replicate"
    """The leader records this one itself."""


def find_failure(choice: SourceChoice | None, task: str, address: str) -> GuardFailure | None:
    records = choice.failures if choice is not None else ()
    return next((each for each in records if (each.task, each.address) == (task, address)), None)


def drop_failures(choice: SourceChoice, is_over: Callable[[GuardFailure], bool]) -> None:
    for index in reversed(range(len(choice.failures))):
        if is_over(choice.failures[index]):
            del choice.failures[index]


def end_failure(choice: SourceChoice, task: str, address: str) -> None:
    """Remove a record. A hook that has worked also makes up for those of earlier promotions."""
    drop_failures(choice, lambda each: each.task == task and (task == Task.HOOK or each.address == address))


def record_failure(choice: SourceChoice, failure: GuardFailure) -> None:
    end_failure(choice, failure.task, failure.address)
    if len(choice.failures) < FAILURES_MAX or failure.task == Task.HOOK:
        choice.failures.append(failure)


def expect_hook(choice: SourceChoice, now: float) -> None:
    """Record that a hook is due, if any guard has one. A guard that dies before its hook ends could tell nobody."""
    if choice.hook_guards:
        record_failure(choice, GuardFailure(task=Task.HOOK, address=choice.address, time=int(now)))


def get_guard_machine(name: str) -> str:
    return name.rpartition("/")[0]


def note_guard_hook(choice: SourceChoice, name: str, *, has_hook: bool, running: Collection[str]) -> None:
    """Record whether a guard has a hook. It replaces the guards of its machine that no longer run.

    The guards of other machines stay on record, because one may be down together with the source.
    """
    machine = get_guard_machine(name)
    kept = [e for e in choice.hook_guards if e != name and (e in running or get_guard_machine(e) != machine)]
    choice.hook_guards[:] = [*kept, name][-HOOK_GUARDS_MAX:] if has_hook else kept
