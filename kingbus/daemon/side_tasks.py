"""Supervises the node's non-critical background tasks, such as archiving and segment packing.

A failed task is reported in `kingbus status` and restarted. This module also decides which errors are so serious that
they must end the node instead.

One such task is the loop that keeps a node in sync with its configuration file and the replicated settings in the Raft
log. Each step of the loop, such as opening a listener, runs after every configuration change and every second. A step
checks for itself whether it has anything to do.
"""

import traceback
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

import trio

from kingbus.base import log
from kingbus.base.backoff import ExponentialBackoff
from kingbus.base.errors import KingbusError
from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.security.secrets import SecretError
from kingbus.base.tasks import next_aligned_wakeup_time
from kingbus.base.texts import escape_and_truncate
from kingbus.cluster.storage.errors import DamagedDatabaseError, FatalStorageError

RECONCILE_INTERVAL_SECONDS = 1.0  # The loop also polls at this interval, because some changes trigger no event.

ReconcileStep = Callable[[], Awaitable[None]]

_log = log.get_logger("daemon")

TASK_RESTART_DELAY_SECONDS_MIN: Final = 1.0
TASK_RESTART_DELAY_SECONDS_MAX: Final = 30.0
TASK_FAILURE_CLEAR_SECONDS: Final = 15.0
"""`kingbus status` stops reporting a failed background task once the task has run for this long since its restart."""
BACKOFF_RESET_SECONDS: Final = 300.0
"""Once a background task has run this long without a failure, its restart delay is reset to the minimum."""
FAILURE_REASON_CHARACTERS_MAX: Final = 200

_FATAL_MODULE_PREFIXES: Final = (
    "kingbus.raft.",
    "kingbus.relay.state.",
    "kingbus.cluster.storage.",
    "kingbus.cluster.node.raft_driver",
    "kingbus.relay.log.relays",
    "kingbus.relay.log.channel_log",
)

_NON_FATAL_MODULES: Final = frozenset({"kingbus.cluster.storage.packing"})
"""The modules whose failed assertions do not end the node. They pack log files into a temporary copy, so a failure
leaves the original files intact.
"""


def must_error_stop_node(error: BaseException) -> bool:
    """Return whether an error in a background task must end the node, because the Raft log, the replicated state or the
    cluster key may be corrupt.

    A failed assertion is fatal if its traceback passes through the Raft, storage or state modules.
    """
    if isinstance(error, BaseExceptionGroup):
        return any(must_error_stop_node(each) for each in error.exceptions)
    if isinstance(error, AssertionError):
        frames = traceback.walk_tb(error.__traceback__)
        modules = {frame.f_globals.get("__name__", "") for frame, _ in frames}
        return any(name.startswith(_FATAL_MODULE_PREFIXES) for name in modules - _NON_FATAL_MODULES)
    return isinstance(error, FatalStorageError | DamagedDatabaseError | SecretError)


@dataclass(frozen=True, slots=True, kw_only=True)
class _BackgroundTaskFailure:
    reason: str
    retry_at: float
    restart_backoff: ExponentialBackoff


class BackgroundTaskSupervisor:
    """Runs non-critical background tasks, such as archiving, and restarts them with a backoff when they fail. Each
    failure is reported in `kingbus status` under the task's name.
    """

    def __init__(self) -> None:
        self._failures: dict[str, _BackgroundTaskFailure] = {}

    async def run(self, name: str, task: Callable[[], Awaitable[None]], stop: trio.Event | None = None) -> None:
        """Run a background task until it returns or `stop` is set, and restart it with a backoff after each failure. An
        error that suggests corrupt data (see `must_error_stop_node`) is raised instead.
        """
        stop = stop if stop is not None else trio.Event()
        while not stop.is_set():
            try:
                return await task()
            except Exception as error:  # noqa: BLE001 - `_note` raises the fatal ones
                self._record_failure(name, error)
            with trio.move_on_at(self._failures[name].retry_at):
                await stop.wait()
        return None

    @contextmanager
    def catch_task_failure(self, name: str) -> Iterator[None]:
        """Catch an exception in the `with` block, and record it as a failure of the background task `name` for
        `kingbus status`. An error that suggests corrupt data (see `must_error_stop_node`) is raised instead.
        """
        try:
            yield
        except Exception as error:  # noqa: BLE001 - as above
            self._record_failure(name, error)

    def is_backoff_over(self, name: str) -> bool:
        """Return whether the task `name` may run, because it is not backing off after a failure."""
        return name not in self._failures or trio.current_time() >= self._failures[name].retry_at

    def _record_failure(self, name: str, error: Exception) -> None:
        if must_error_stop_node(error):
            raise error
        _log.error("a task failed", task=name, exc_info=error)
        now, last = trio.current_time(), self._failures.get(name)
        backoff = ExponentialBackoff(TASK_RESTART_DELAY_SECONDS_MIN, TASK_RESTART_DELAY_SECONDS_MAX)
        if last is not None and now < last.retry_at + BACKOFF_RESET_SECONDS:
            backoff = last.restart_backoff
        while isinstance(error, ExceptionGroup):
            error = error.exceptions[0]
        self._failures[name] = _BackgroundTaskFailure(
            reason=escape_and_truncate(f"{type(error).__name__}: {error}", FAILURE_REASON_CHARACTERS_MAX),
            retry_at=now + backoff.next_delay(),
            restart_backoff=backoff,
        )

    def problems(self) -> Iterator[Problem]:
        """Yield a problem for each task that has failed lately."""
        for name, failure in self._failures.items():
            if trio.current_time() < failure.retry_at + TASK_FAILURE_CLEAR_SECONDS:
                yield Problem(code=ProblemCode.TASK_FAILED, text=f"its task '{name}' failed: {failure.reason}")


async def run_reconcile_loop(
    steps: Mapping[str, ReconcileStep], changed: Callable[[], trio.Event], tasks: BackgroundTaskSupervisor
) -> None:
    """Run `steps`, which keep the node in sync with its configuration, after every change and once a second, until
    cancelled.

    `changed` returns an event that is set when the replicated configuration or the Raft leader changes. A SecretError
    is raised to the caller. Any other KingbusError is logged with the name of the step. After an unexpected error, only
    the failed step backs off.
    """
    while True:
        next_change = changed()
        for what, step in steps.items():
            if not tasks.is_backoff_over(what):
                continue
            with tasks.catch_task_failure(what):
                try:
                    await step()
                except SecretError:
                    # Let the error end the node, because a node with the wrong cluster key cannot work.
                    raise
                except KingbusError as error:
                    _log.info("postponed", what=what, reason=error.explain())
        with trio.move_on_at(next_aligned_wakeup_time(RECONCILE_INTERVAL_SECONDS)):
            await next_change.wait()
