"""Runs a kingbus command as a person at a terminal would."""

import os
import select
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence

from tests.support.processes import THIS_TREE
from tests.support.waiting import slowdown


def run_on_terminal(
    words: Sequence[str], environment: Mapping[str, str], *, answers: Mapping[str, str], piped: str | None = None
) -> subprocess.CompletedProcess[str]:
    """Type each of `answers` once its question is shown. The result's `stderr` is all that the terminal has shown.

    Standard output goes to a file. With `piped`, standard input is a pipe that carries this text.
    """
    pipe = [] if piped is None else ["sh", "-c", 'echo "$0" | "$@"', piped]
    # Tests that a shell has started in the background would pass on that Ctrl-C is ignored.
    command = ["env", "--default-signal=INT", "setsid", "--ctty", *pipe, sys.executable, "-m", "kingbus", *words]
    left, shown, deadline = dict(answers), b"", time.monotonic() + 120 * slowdown()
    ours, theirs = os.openpty()
    with tempfile.TemporaryFile("w+") as output:
        variables = {**THIS_TREE.environment(), **environment}
        process = subprocess.Popen(command, stdin=theirs, stdout=output, stderr=theirs, env=variables)
        try:
            while process.poll() is None or select.select([ours], [], [], 0)[0]:
                assert time.monotonic() < deadline, f"{words} does not end: {shown!r}"
                if select.select([ours], [], [], 0.05)[0]:
                    shown += os.read(ours, 65536)
                seen = shown + os.pread(output.fileno(), 65536, 0)
                for question in [each for each in left if each.encode() in seen]:
                    os.write(ours, f"{left.pop(question)}\n".encode())
        finally:
            process.kill()
            process.wait()
            os.close(ours)
            os.close(theirs)
        output.seek(0)
        return subprocess.CompletedProcess(words, process.returncode, output.read(), shown.decode())
