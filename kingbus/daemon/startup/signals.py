"""Turns SIGTERM and SIGINT into a request to stop, even before and after the event loop runs.

This module installs the handlers of these signals. It must not depend on what stops, or in which
order.
"""

import signal
from collections.abc import Iterator
from contextlib import contextmanager

import trio

from kingbus import log

_log = log.get_logger("daemon")

_STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)


class ShutdownRequest:
    """The request to stop the node. It sets `requested`, and cancels a start that is in
    progress.
    """

    def __init__(self) -> None:
        self.requested = trio.Event()
        self._starting = trio.CancelScope()
        self._noted = False

    @contextmanager
    def handle_signals_outside_loop(self) -> Iterator[None]:
        """Handle the stop signals while the event loop is not running.

        An early signal is remembered. A second signal at the end must not turn a clean stop into a
        death by signal.
        """
        for number in _STOP_SIGNALS:
            signal.signal(number, self._remember_stop_signal)
        # Ignore SIGHUP during the start, because the password files have just been read.
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        try:
            yield
        finally:
            # On exit the interpreter restores default handlers, but leaves ignored signals alone.
            for number in _STOP_SIGNALS:
                signal.signal(number, signal.SIG_IGN)

    def _remember_stop_signal(self, _number: int, _frame: object) -> None:
        self._noted = True

    def request(self) -> None:
        """Ask the node to shut down, and cancel its start if the node is still starting."""
        self.requested.set()
        self._starting.cancel()

    def new_startup_cancel_scope(self) -> trio.CancelScope:
        """Return a new cancel scope for starting the node, which a stop request cancels."""
        self._starting = trio.CancelScope()
        if self.requested.is_set():
            self._starting.cancel()
        return self._starting

    async def catch_signals(self, *, task_status: trio.TaskStatus[None]) -> None:
        """Request the stop on SIGTERM and SIGINT, until cancelled."""
        with trio.open_signal_receiver(*_STOP_SIGNALS) as signals:
            task_status.started()
            if self._noted:
                self.request()
            async for number in signals:
                _log.info("stopping", signal=signal.Signals(number).name)
                self.request()
