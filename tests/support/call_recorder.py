"""Records every Python and C call of a node, in all its threads. Runs inside the node's process.

`SIGNAL` starts a recording, and the next one ends it. `call_counts.py` is the other side.
"""

import _thread
import gc
import os
import pickle
import signal
import sys
import threading
import time
from collections.abc import Callable
from functools import cache
from pathlib import Path
from types import CodeType, FrameType
from typing import Any

VARIABLE = "RECORD_CALLS_IN"
"""Names a directory, where a node creates `PID.started` and then `PID.calls`."""
SIGNAL = signal.SIGRTMIN

Call = tuple[float, str, str, str]
"""When, by the monotonic clock; a file and a function; the C function that this one called, or "" if the call is of the
function itself.
"""


class _Recorder:
    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._calls: list[tuple[float, CodeType, str]] | None = None

    def note(self, frame: FrameType, event: str, function: Any) -> None:
        calls = self._calls
        if calls is None:
            return
        if event == "call":
            calls.append((time.monotonic(), frame.f_code, ""))
        elif event == "c_call":
            calls.append((time.monotonic(), frame.f_code, function.__qualname__))

    def switch(self, _number: int, _frame: object) -> None:
        if self._calls is None:
            gc.disable()  # a collection runs finalizers, at times that the recording would decide
            self._calls = []
            (self._directory / f"{os.getpid()}.started").touch()
            sys.setprofile(self.note)
            return
        sys.setprofile(None)
        calls, self._calls = self._calls, None
        names = cache(lambda code: (code.co_filename, code.co_qualname))
        partial = self._directory / f"{os.getpid()}.tmp"
        partial.write_bytes(pickle.dumps([(at, *names(code), c) for at, code, c in calls]))
        partial.rename(partial.with_suffix(".calls"))
        gc.enable()


def install(directory: Path) -> None:
    """Call it before any thread starts, because only later threads are profiled."""
    recorder = _Recorder(directory)
    threading.setprofile(recorder.note)
    start_bare_thread = _thread.start_new_thread

    def start_profiled(function: Callable[..., object], *arguments: Any) -> int:
        def run(*given: object, **named: object) -> None:
            sys.setprofile(recorder.note)
            function(*given, **named)

        return start_bare_thread(run, *arguments)

    _thread.start_new_thread = start_profiled  # type: ignore[assignment]
    signal.signal(SIGNAL, recorder.switch)
