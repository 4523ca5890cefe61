"""Reloads the password files that the configuration names, on SIGHUP or on an admin API request.

If any file is unreadable or invalid, no password is changed.
"""

import os
import signal
import sys
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace

import trio

from kingbus.base import log
from kingbus.base.errors import ConfigError, KingbusError
from kingbus.base.threads import BlockingCallRunner
from kingbus.daemon.config import Config
from kingbus.daemon.config.credentials import Credentials, read_credentials
from kingbus.daemon.configured.node_files import NodeFiles
from kingbus.daemon.side_tasks import BackgroundTaskSupervisor
from kingbus.daemon.startup.signals import ShutdownRequest

_log = log.get_logger("daemon")


class PasswordReloader:
    """Reloads the configured password files while the node runs, on SIGHUP or on an admin API request.

    The callback `take` applies the reloaded passwords, and returns a warning for each password that could not be put to
    use.
    """

    def __init__(
        self, config: Config, *, take: Callable[[Credentials], Awaitable[Sequence[str]]], runner: BlockingCallRunner
    ) -> None:
        self._config = config
        self._take = take
        self._runner = runner
        self.latest: Credentials | None = None
        """The passwords and tokens that the last reload read from their files, or None if there has been no
        reload yet.
        """

    def follow(self, files: NodeFiles) -> Credentials:
        """Take what the watched files say, and return the present credentials.

        A node that reopens starts with these, and would take an older password for a change.
        """
        sections = {key: getattr(files.config, key) for key in ("source", "server", "channels")}
        self._config = self._config.model_copy(update=sections)
        self.latest = files.update(self.latest or files.started_with)
        return self.latest

    async def reload(self) -> Sequence[str]:
        """Read the configured password files again, and apply any changed passwords. Return a warning for each password
        that could not be put to use.

        Raises ConfigError, which lists every problem, if a file is unreadable or invalid.
        """
        credentials, problems = await self._runner(read_credentials, self._config, os.environ)
        if problems:
            raise ConfigError(problems)
        if self.latest is not None:  # A channel that has left the file runs on.
            credentials = replace(credentials, channels={**self.latest.channels, **credentials.channels})
        self.latest = credentials
        left = await self._take(credentials)
        _log.info("password files were read again")
        return left

    async def run(
        self, stop: ShutdownRequest, tasks: BackgroundTaskSupervisor, *, task_status: trio.TaskStatus[None]
    ) -> None:
        """Reload the passwords on each SIGHUP, until cancelled.

        If the node was started in a terminal, SIGHUP stops the node instead.
        """
        with trio.open_signal_receiver(signal.SIGHUP) as signals:
            task_status.started()
            async for _ in signals:
                if sys.stdin is not None and sys.stdin.isatty():
                    _log.info("stopping", signal="SIGHUP")
                    stop.request_shutdown()
                    return
                # Catch a failed reload inside the loop. If the error ended this task, no SIGHUP handler would be
                # installed until the task restarts, and a SIGHUP in that time would kill the process.
                with tasks.catch_task_failure("reload"):
                    try:
                        await self.reload()
                    except ConfigError as error:
                        for problem in error.problems:
                            _log.error("cannot read password files again", reason=str(problem))
                    except KingbusError as error:
                        _log.error(
                            "the password files were reloaded, but not all passwords could be applied",
                            reason=error.explain(),
                        )
