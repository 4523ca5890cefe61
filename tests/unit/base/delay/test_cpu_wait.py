"""The time that a thread waits for a core."""

import os
import subprocess
import sys

import pytest

from kingbus.base.delay.starvation import read_waited_seconds
from tests.support.waiting import wait_for


@pytest.mark.process
@pytest.mark.skipif(read_waited_seconds() is None, reason="the kernel keeps no scheduler statistics")
def test_waiting_time_grows_while_another_process_computes_on_the_same_core():
    cores, before = os.sched_getaffinity(0), read_waited_seconds()
    os.sched_setaffinity(0, {min(cores)})
    with subprocess.Popen([sys.executable, "-c", "while True: pass"]) as rival:
        try:
            wait_for(lambda: sum(range(10**6)) and read_waited_seconds() > before + 0.05, what="time to be lost")
        finally:
            rival.kill()
            os.sched_setaffinity(0, cores)
