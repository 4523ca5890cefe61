"""SIGHUP reads password files again, and does not end a node that runs as a service."""

import os
import signal
from collections.abc import Callable, Sequence

import trio

from kingbus.base.security.secrets import SecretError
from kingbus.cluster.storage.errors import StorageError
from kingbus.daemon import config
from kingbus.daemon.config.credentials import Credentials
from kingbus.daemon.configured.reload import PasswordReloader
from kingbus.daemon.side_tasks import BackgroundTaskSupervisor
from kingbus.daemon.startup.signals import ShutdownRequest
from tests.support.memory_node import eventually


async def run(function: Callable[..., object], *arguments: object) -> object:
    return function(*arguments)


async def test_a_failed_reload_does_not_stop_the_node() -> None:
    """Neither a full disk nor a key file that somebody is writing at the moment."""
    problems = [StorageError("no space"), SecretError("half a key"), None]
    taken = trio.Event()

    async def take(_read: Credentials) -> Sequence[str]:
        if (problem := problems.pop(0)) is not None:
            raise problem
        taken.set()
        return ()

    found = config.parse({"name": "n", "peer-url": "http://h:1", "data-dir": "d"})
    reloading, stop = PasswordReloader(found, take=take, runner=run), ShutdownRequest()  # type: ignore[arg-type]
    async with trio.open_nursery() as nursery:
        await nursery.start(reloading.run, stop, BackgroundTaskSupervisor())
        for left in (2, 1, 0):
            os.kill(os.getpid(), signal.SIGHUP)
            await eventually(lambda left=left: len(problems) == left)
        await eventually(taken.is_set)
        nursery.cancel_scope.cancel()
    assert not stop.requested.is_set()
