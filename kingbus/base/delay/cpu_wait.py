"""Reads how long a thread has waited for a core, so that a process can tell its own delay from that of others."""

from pathlib import Path
from typing import Final

_SCHEDULER_STATISTICS: Final = Path("/proc/thread-self/schedstat")


def read_waited_seconds() -> float | None:
    """Return the total time for which the calling thread could have run, but had no core.

    Time that a CPU limit took away counts, and time asleep, stopped or waiting for a disk does not. The result is None
    if the system does not tell.
    """
    try:
        return int(_SCHEDULER_STATISTICS.read_bytes().split()[1]) / 1e9
    except OSError, ValueError, IndexError:
        return None
