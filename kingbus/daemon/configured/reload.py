"""Reads the passwords of the configuration again: on SIGHUP, and on request by the admin API.

If a file cannot be used, everything stays as it is.
"""

import os
import signal
import sys
from collections.abc import Awaitable, Callable, Sequence

import trio

from kingbus import log
from kingbus.config import Config
from kingbus.config.credentials import Credentials, read_credentials
from kingbus.daemon.side_tasks import BackgroundTaskSupervisor
from kingbus.daemon.startup.signals import ShutdownRequest
from kingbus.errors import ConfigError, KingbusError
from kingbus.threads import BlockingCallRunner

_log = log.get_logger("daemon")


class PasswordReloader:
    """Reloads the configured password files while the node runs, on SIGHUP or on an admin API
    request.

    The callback `take` applies the reloaded passwords, and returns a warning for each password that
    could not be put to use.
    """

    def __init__(
        self,
        config: Config,
        *,
        take: Callable[[Credentials], Awaitable[Sequence[str]]],
        runner: BlockingCallRunner,
    ) -> None:
        self._config = config
        self._take = take
        self._runner = runner
        self.latest: Credentials | None = None
        """The passwords and tokens that the last reload read from their files, or None if there has
        been no reload yet.
        """

    async def reload(self) -> Sequence[str]:
        """Read and apply all passwords again, and return a warning for each unused password.

        Raises ConfigError, which lists every problem, if a file cannot be used.
        """
        credentials, problems = await self._runner(read_credentials, self._config, os.environ)
        if problems:
            raise ConfigError(problems)
        self.latest = credentials
        left = await self._take(credentials)
        _log.info("password files were read again")
        return left

    async def run(
        self,
        stop: ShutdownRequest,
        tasks: BackgroundTaskSupervisor,
        *,
        task_status: trio.TaskStatus[None],
    ) -> None:
        """Reload the passwords on each SIGHUP, until cancelled.

        If the node was started in a terminal, SIGHUP stops the node instead.
        """
        with trio.open_signal_receiver(signal.SIGHUP) as signals:
            task_status.started()
            async for _ in signals:
                if sys.stdin is not None and sys.stdin.isatty():
                    _log.info("stopping", signal="SIGHUP")
                    stop.request()
                    return
                # Catch failures here instead of restarting the whole task: while no handler is
                # installed, SIGHUP would end the process.
                with tasks.catch_task_failure("reload"):
                    try:
                        await self.reload()
                    except ConfigError as error:
                        for problem in error.problems:
                            _log.error("cannot read password files again", reason=str(problem))
                    except KingbusError as error:
                        _log.error(
                            "the password files were reloaded, but not all passwords could be "
                            "applied",
                            reason=error.explain(),
                        )
