"""Runs the loop that keeps a node in sync with its configuration file and the replicated settings in the Raft log.

Each step of the loop, such as opening a listener, runs after every configuration change and every second. A step checks
for itself whether it has anything to do.
"""

from collections.abc import Awaitable, Callable, Mapping

import trio

from kingbus.base import log
from kingbus.base.errors import KingbusError
from kingbus.base.security.secrets import SecretError
from kingbus.base.tasks import next_aligned_wakeup_time
from kingbus.daemon.side_tasks import BackgroundTaskSupervisor

_log = log.get_logger("daemon")

RECONCILE_INTERVAL_SECONDS = 1.0  # The loop also polls at this interval, because some changes trigger no event.

ReconcileStep = Callable[[], Awaitable[None]]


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
