"""Turns SIGTERM and SIGINT into a request to stop, even before and after the event loop runs.

This module installs the handlers of these signals. It must not depend on what stops, or in which order.
"""

import signal
from collections.abc import Iterator
from contextlib import contextmanager

import trio

from kingbus.base import log

_log = log.get_logger("daemon")

_STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)


class ShutdownRequest:
    """Signals that the node process should shut down, for example after SIGTERM. Calling `request_shutdown` sets the
    trio event `requested`, and cancels the node's startup if that is still in progress.
    """

    def __init__(self) -> None:
        self.requested = trio.Event()
        self._starting = trio.CancelScope()
        self._noted = False

    @contextmanager
    def handle_signals_outside_loop(self) -> Iterator[None]:
        """Handle SIGTERM and SIGINT before and after the trio event loop runs.

        A signal that arrives before the loop starts is remembered, and stops the node later. After the loop has ended,
        both signals are ignored, so that a second signal cannot kill a process that is already exiting cleanly.
        """
        for number in _STOP_SIGNALS:
            signal.signal(number, self._remember_stop_signal)
        # Ignore SIGHUP during startup. That signal asks the node to reload its password files, and startup reads those
        # files anyway.
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        try:
            yield
        finally:
            # Ignore SIGTERM and SIGINT from now on. While Python exits, it resets custom handlers to the default, which
            # would kill the process, but ignored signals stay ignored.
            for number in _STOP_SIGNALS:
                signal.signal(number, signal.SIG_IGN)

    def _remember_stop_signal(self, _number: int, _frame: object) -> None:
        self._noted = True

    def request_shutdown(self) -> None:
        """Ask the node to shut down, and cancel its start if the node is still starting."""
        self.requested.set()
        self._starting.cancel()

    def new_startup_cancel_scope(self) -> trio.CancelScope:
        """Return a new cancel scope for starting the node, which a stop request cancels."""
        self._starting = trio.CancelScope()
        if self.requested.is_set():
            self._starting.cancel()
        return self._starting

    async def watch_for_stop_signals(self, *, task_status: trio.TaskStatus[None]) -> None:
        """Wait for SIGTERM and SIGINT, and ask the node to shut down when either arrives. Runs until cancelled."""
        with trio.open_signal_receiver(*_STOP_SIGNALS) as signals:
            task_status.started()
            if self._noted:
                self.request_shutdown()
            async for number in signals:
                _log.info("stopping", signal=signal.Signals(number).name)
                self.request_shutdown()
