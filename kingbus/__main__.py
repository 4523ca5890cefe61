"""The entry point of `python -m kingbus` and of the installed `kingbus` command.

For the commands that start a cluster node (`run` and `join`), the process is prepared before any other import. SIGTERM
and SIGINT exit at once, because no file is open yet. The garbage collector is switched off until `daemon.process`
enables it, because collections would take a tenth of the import time. All threads are limited to one malloc arena,
which must happen before imported libraries start threads.
"""

import gc
import os
import signal
import sys
import warnings
from contextlib import suppress

_M_ARENA_MAX = -8
"""The parameter of mallopt(3) that limits the number of heaps (arenas)."""
_CLI_GARBAGE_COLLECTION_THRESHOLD = 100_000
"""The garbage collector's threshold for client commands such as `kingbus status`. The high value avoids collections
during imports, which speeds up the commands that an operator runs during a failover.
"""
_CERTIFICATE_WARNINGS = "Parsed a serial number which wasn't positive|Attribute's length must be"
"""The warnings of `cryptography` about certificates that OpenSSL accepts, and that their users often cannot change.

Cloud SQL's per-instance authority has the serial number 0, and so have some public ones. A name may be too long.
"""


def _exit_on_signal(_number: int, _frame: object) -> None:
    # Exit at once instead of raising an exception, which could arrive in the middle of an import.
    os._exit(0)


def _use_single_malloc_arena() -> None:
    """Keep glibc from giving each thread its own heap, whose free memory other threads cannot use.

    With GTID sets of 100,000 intervals that was 40 MB of a node's memory.
    """
    import ctypes

    # Ignore a failure, because C libraries other than glibc have no such setting.
    with suppress(OSError, AttributeError):
        ctypes.CDLL(None).mallopt(_M_ARENA_MAX, 1)


def main() -> None:
    """Prepare warnings, signal handling, garbage collection and TLS, then run the subcommand given in `sys.argv`."""
    # Filter for the whole process: `catch_warnings` around each use of a certificate would not be safe with threads.
    warnings.filterwarnings("ignore", _CERTIFICATE_WARNINGS, UserWarning)
    if sys.argv[1:2] in (["run"], ["join"]):
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, _exit_on_signal)
        gc.disable()
        _use_single_malloc_arena()
        import trio  # noqa: F401 - before httpcore, or the webhook would have none
    else:
        gc.set_threshold(_CLI_GARBAGE_COLLECTION_THRESHOLD)
    from kingbus.base.net.tls_failures import isolate_tls_failures
    from kingbus.cli.main import main as command

    isolate_tls_failures()
    command()


if __name__ == "__main__":
    main()
