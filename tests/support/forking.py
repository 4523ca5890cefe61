"""Starts kingbus by forking a process that has imported it already.

Importing takes more than a second of CPU time, and the tests start over a thousand processes. What a fork runs is the
same from `kingbus.__main__` on, in a session, directory and environment of its own. The process that is forked is
`fork_server.py`; it ends when the tests do.
"""

import ctypes
import json
import os
import select
import signal
import socket
import subprocess
import sys
import threading
import time
import weakref
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

_PR_SET_PDEATHSIG = 1
_SYS_PIDFD_OPEN = 434
_MESSAGE_BYTES_MAX = 128 << 10


def pidfd_open(pid: int) -> int:
    """`os.pidfd_open`, which not every build of Python has. Raises OSError."""
    descriptor: int = ctypes.CDLL(None, use_errno=True).syscall(_SYS_PIDFD_OPEN, pid, 0)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor


class ForkedProcess:
    """A forked process, with the part of `subprocess.Popen` that the tests use."""

    def __init__(self, pid: int, args: Sequence[str], server: ForkServer) -> None:
        self.pid = pid
        self.args = list(args)
        self.returncode: int | None = None
        self._server = server
        self._end = pidfd_open(pid)
        weakref.finalize(self, os.close, self._end)

    def poll(self) -> int | None:
        """The exit status, negative for a signal; None while it runs."""
        try:
            return self.wait(0)
        except subprocess.TimeoutExpired:
            return None

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the exit status. Raises subprocess.TimeoutExpired."""
        if self.returncode is None:
            ended = select.poll()
            ended.register(self._end, select.POLLIN)
            if not ended.poll(None if timeout is None else timeout * 1000):
                raise subprocess.TimeoutExpired(self.args, timeout or 0)
            self.returncode = self._server.reap(self.pid)
        return self.returncode

    def send_signal(self, number: int) -> None:
        """Send a signal if it still runs."""
        if self.poll() is None:
            os.kill(self.pid, number)

    def terminate(self) -> None:
        """SIGTERM."""
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        """SIGKILL."""
        self.send_signal(signal.SIGKILL)


class ForkServer:
    """The process to fork; started at the first use."""

    def __init__(self, directory: Path, module: str = "tests.support.fork_server") -> None:
        """Prepare to run `module` of the tree in `directory`; it calls `fork_on_request`."""
        self._directory = directory
        self._module = module
        self._lock = threading.Lock()
        self._control: socket.socket | None = None
        self._statuses: dict[int, int] = {}

    def start(
        self, words: Sequence[str], *, environment: Mapping[str, str], outputs: Sequence[int], cwd: Path | None = None
    ) -> ForkedProcess:
        """Fork it, with these arguments; `outputs` are the fork's descriptors 0, 1 and 2."""
        request = {"words": list(words), "environment": dict(environment), "cwd": str(cwd or self._directory)}
        with self._lock:
            control = self._control = self._control or self._launch()
            socket.send_fds(control, [json.dumps(request).encode()], outputs)
            pid = self._answer(control)
            self._statuses.pop(pid, None)  # of an earlier process with this id
        return ForkedProcess(pid, ["kingbus", *words], self)

    def reap(self, pid: int) -> int:
        """The exit status of a process that has ended."""
        with self._lock:
            if pid not in self._statuses:
                assert self._control is not None, "it started the process"
                self._control.send(json.dumps({"reap": pid}).encode())
                self._statuses[pid] = self._answer(self._control)
            return self._statuses[pid]

    def _launch(self) -> socket.socket:
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            process = subprocess.Popen(
                [sys.executable, "-m", self._module, str(theirs.fileno())],
                cwd=self._directory,
                env={**os.environ, "PYTHONPATH": str(self._directory)},
                pass_fds=[theirs.fileno()],
                start_new_session=True,
            )
        weakref.finalize(self, _end, ours, process)
        return ours

    @staticmethod
    def _answer(control: socket.socket) -> int:
        answer = control.recv(_MESSAGE_BYTES_MAX)
        assert answer, "the process that starts kingbus has ended"
        return int(answer)


def _end(control: socket.socket, process: subprocess.Popen[bytes]) -> None:
    control.close()
    process.wait()


def fork_on_request() -> bool:
    """Fork whenever the tests ask for it: True in each fork, False once the tests have ended.

    A fork has its own session, directory, environment, outputs and `sys.argv`.
    """
    control = socket.socket(fileno=int(sys.argv[1]))
    while True:
        data, descriptors, _, _ = socket.recv_fds(control, _MESSAGE_BYTES_MAX, 3)
        if not data:
            return False
        request = dict(json.loads(data))
        if "reap" in request:
            _, status = os.waitpid(request["reap"], 0)
            control.send(str(os.waitstatus_to_exitcode(status)).encode())
            continue
        pid = os.fork()
        if pid == 0:
            control.close()
            _become(request, descriptors)
            return True
        for descriptor in descriptors:
            os.close(descriptor)
        control.send(str(pid).encode())


def _become(request: Mapping[str, Any], outputs: Sequence[int]) -> None:
    """Everything that a started process has of its own."""
    os.setsid()
    os.chdir(request["cwd"])
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    for number, descriptor in enumerate(outputs):
        os.dup2(descriptor, number)
        os.close(descriptor)
    for output in (sys.stdout, sys.stderr):
        output.reconfigure(write_through=True)  # type: ignore[union-attr]
    os.environ.clear()
    os.environ.update(request["environment"])
    time.tzset()
    sys.argv = ["kingbus", *request["words"]]
