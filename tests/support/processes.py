"""Starting processes that cannot outlive the test run, stopping each by its own process id."""

import contextlib
import ctypes
import os
import secrets
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from tests.support.forking import ForkedProcess, ForkServer
from tests.support.installations import REPOSITORY, faketime_library
from tests.support.waiting import slowdown

Process = subprocess.Popen[bytes] | ForkedProcess

_PR_SET_PDEATHSIG = 1
_libc = ctypes.CDLL(None, use_errno=True)
STORED_PORTS = range(25_100, 25_200)
"""The ports that `scripts/gen stored` writes into new stored directories."""
_STORED_HUNDREDS = {21_100, 22_300, 22_700, 23_800, STORED_PORTS.start, 26_000, 26_700, 28_200}
"""The stored directories of released versions have ports of these hundreds in their logs, and cannot use others."""
PORTS = [port for port in range(10_000, 32_000) if port - port % 100 not in _STORED_HUNDREDS]
"""What `free_port` chooses from."""
_given_ports: set[int] = set()
_lasting_thread = ThreadPoolExecutor(1)
"""Starts processes for other threads: PR_SET_PDEATHSIG kills when the starting thread ends."""


def _own_ports() -> list[int]:
    """A part of them for each process that runs tests beside others."""
    worker = os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw")
    return PORTS[int(worker) :: int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))]


def free_port() -> int:
    """A port of 127.0.0.1 that nothing listens on, and that was not given out before.

    It lies below the range that outgoing connections take theirs from: otherwise one of those could take the port of a
    server while that is being restarted.
    """
    ports = _own_ports()
    for _ in range(200):
        port = secrets.choice(ports)
        if port in _given_ports:
            continue
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            _given_ports.add(port)
            return port
    raise AssertionError("no free port found in two hundred tries")


def clean_environment() -> dict[str, str]:
    """This process's environment without what would steer a kingbus that a test starts."""
    return {name: value for name, value in os.environ.items() if not name.startswith("KINGBUS_")}


@dataclass(frozen=True, slots=True, kw_only=True)
class Program:
    """Which kingbus is started: the tree that has the package, and the interpreter that runs it."""

    tree: Path = REPOSITORY
    python: str = sys.executable
    prefix: tuple[str, ...] = ()
    """A command that runs it elsewhere, as in another network namespace, and becomes it."""

    def environment(self) -> dict[str, str]:
        """A clean environment in which this tree's package comes before an installed one."""
        return {**clean_environment(), "PYTHONPATH": str(self.tree)}


THIS_TREE = Program()
_fork_server: ForkServer | None = None


def with_clock(offset: str | Path) -> Program:
    """Return this tree's kingbus on a machine whose clock is off by `offset`, such as -10d, or by what a file says."""
    clock = f"FAKETIME_TIMESTAMP_FILE={offset}" if isinstance(offset, Path) else f"FAKETIME={offset}"
    # With the library's "monotonic fix", timed waits end at once, and threads that wait for the GIL use a whole core.
    settings = "FAKETIME_CACHE_DURATION=1", "FAKETIME_DONT_FAKE_MONOTONIC=1", "FAKETIME_FORCE_MONOTONIC_FIX=0"
    return Program(prefix=("env", f"LD_PRELOAD={faketime_library()}", clock, *settings))


def fork_kingbus() -> None:
    """From now on, fork this tree's kingbus instead of importing it for each process."""
    global _fork_server  # noqa: PLW0603
    _fork_server = _fork_server or ForkServer(REPOSITORY)


def _die_with_parent() -> None:
    _libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)


def start(
    command: Sequence[str],
    *,
    log: Path,
    environment: Mapping[str, str] | None = None,
    directory: Path | None = None,
    script: Path | None = None,
    stays: bool = False,
) -> subprocess.Popen[bytes]:
    """Start a process that writes both its outputs to the end of `log`.

    `script` is what it reads from its standard input, otherwise nothing.
    It is killed when this process dies, however that happens, unless it `stays`.
    """
    with log.open("ab") as output, (script or Path(os.devnull)).open("rb") as commands:

        def launch() -> subprocess.Popen[bytes]:
            return subprocess.Popen(
                list(command),
                stdin=commands,
                stdout=output,
                stderr=subprocess.STDOUT,
                cwd=directory,
                env={**clean_environment(), **(environment or {})},
                start_new_session=True,
                # The child only calls prctl there, which is safe also when other threads run.
                preexec_fn=None if stays else _die_with_parent,  # noqa: PLW1509
            )

        if threading.current_thread() is threading.main_thread():
            return launch()
        return _lasting_thread.submit(launch).result()


def start_kingbus(
    words: Sequence[str],
    *,
    log: Path,
    environment: Mapping[str, str] | None = None,
    stays: bool = False,
    program: Program = THIS_TREE,
) -> Process:
    """Start the `kingbus` command, its package taken from this repository or another tree."""
    variables = {**program.environment(), "PYTHONUNBUFFERED": "1", **(environment or {})}
    if _fork_server is not None and program == THIS_TREE and not stays:
        with log.open("ab") as output, Path(os.devnull).open("rb") as nothing:
            outputs = nothing.fileno(), output.fileno(), output.fileno()
            return _fork_server.start(words, environment=variables, outputs=outputs)
    return start(
        [*program.prefix, program.python, "-m", "kingbus", *words],
        log=log,
        environment=variables,
        directory=program.tree,
        stays=stays,
    )


def run_kingbus(
    words: Sequence[str],
    *,
    environment: Mapping[str, str],
    seconds: float,
    program: Program = THIS_TREE,
    cwd: Path | None = None,
) -> subprocess.CompletedProcess[str]:
    """Run the `kingbus` command of this repository, or of another tree, to its end."""
    variables = {**program.environment(), **environment}
    if _fork_server is None or program != THIS_TREE:
        return subprocess.run(
            [*program.prefix, program.python, "-m", "kingbus", *words],
            cwd=cwd or program.tree,
            env=variables,
            capture_output=True,
            text=True,
            timeout=seconds * slowdown(),
            check=False,
        )
    with tempfile.TemporaryFile() as output, tempfile.TemporaryFile() as errors:
        with Path(os.devnull).open("rb") as nothing:
            outputs = nothing.fileno(), output.fileno(), errors.fileno()
            process = _fork_server.start(words, environment=variables, outputs=outputs, cwd=cwd)
        try:
            status = process.wait(seconds * slowdown())
        finally:
            process.kill()
        texts = []
        for file in (output, errors):
            file.seek(0)
            texts.append(file.read().decode())
    return subprocess.CompletedProcess(process.args, status, *texts)


def stop(process: Process, *, seconds: float = 60.0) -> int:
    """Ask a process to end (SIGTERM), insist after `seconds` (SIGKILL), return its exit status."""
    if process.poll() is None:
        process.terminate()
        try:
            process.wait(seconds * slowdown())
        except subprocess.TimeoutExpired:
            process.kill()
    return process.wait()


def kill(process: Process) -> None:
    """SIGKILL, and wait until it is gone."""
    if process.poll() is None:
        process.kill()
    process.wait()


def tail(log: Path, *, lines: int = 40) -> str:
    """The last lines of a log, for the message of a failure."""
    if not log.exists():
        return f"({log} does not exist)"
    text = log.read_text(errors="replace").splitlines()[-lines:]
    return f"--- {log}\n" + "\n".join(text)
