"""Runs blocking work in the background of a command. Unlike `threads`, this is quick to import."""

import threading
from collections.abc import Callable
from concurrent.futures import Future


def run_in_daemon_thread[T](work: Callable[[], T]) -> Future[T]:
    """Run `work` in a daemon thread, which does not keep the command from exiting, and return its future."""
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(work())
        except Exception as error:  # noqa: BLE001 - raised by `result`
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future
