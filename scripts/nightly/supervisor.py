"""A program that runs its arguments as a command, and ends every process that the command leaves behind.

The command is ended early when standard input is closed, which the kernel also does if the caller is killed. As a
subreaper, this program inherits all orphans, including servers that have a session of their own.
"""

import contextlib
import ctypes
import os
import select
import signal
import sys
import time
from pathlib import Path

GRACE_SECONDS = 30
"""How long an interrupted command may take to remove its mounts and files."""
_PR_SET_CHILD_SUBREAPER = 36
_POLL_SECONDS = 0.2


def _poll(command: int) -> int | None:
    """Reap the children that have ended, and return the command's exit status if it is among them."""
    while True:
        pid, status = os.waitpid(-1, os.WNOHANG)
        if pid == 0:
            return None
        if pid == command:
            code = os.waitstatus_to_exitcode(status)
            return code if code >= 0 else 128 - code


def _children() -> list[int]:
    found = []
    for process in Path("/proc").iterdir():
        if process.name.isdecimal():
            with contextlib.suppress(OSError):
                if int((process / "stat").read_bytes().rpartition(b")")[2].split()[1]) == os.getpid():
                    found.append(int(process.name))
    return found


def _kill_descendants() -> bool:
    """Kill one generation after the other, and return whether all are gone."""
    deadline = time.monotonic() + GRACE_SECONDS
    while (children := _children()) and time.monotonic() < deadline:
        for pid in children:
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, os.WNOHANG)
        time.sleep(0.02)
    if children:
        print(f"nightly: the processes {children} outlast SIGKILL", file=sys.stderr)
    return not children


def _wait(command: int) -> int:
    while not select.select([sys.stdin], [], [], _POLL_SECONDS)[0]:
        if (status := _poll(command)) is not None:
            return status
    os.killpg(command, signal.SIGINT)
    deadline = time.monotonic() + GRACE_SECONDS
    while _poll(command) is None and time.monotonic() < deadline:
        time.sleep(_POLL_SECONDS)
    return 128 + signal.SIGINT


def main(words: list[str]) -> int:
    if ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
        raise OSError(ctypes.get_errno(), "cannot become a subreaper")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    command = os.posix_spawnp(
        words[0],
        words,
        os.environ,
        file_actions=[(os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0)],
        setpgroup=0,
        setsigdef=(signal.SIGINT, signal.SIGPIPE, signal.SIGXFSZ),
    )
    try:
        status = _wait(command)
    finally:
        is_clean = _kill_descendants()
    return status if is_clean else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
