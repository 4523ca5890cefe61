"""Shows the progress of a recovery: a bar on a terminal, otherwise regular lines."""

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from kingbus.base.progress import ApplyProgress
from kingbus.cli.common.output import print_stderr
from kingbus.cli.common.progress_bar import show_progress_bar

PROGRESS_LINE_INTERVAL_SECONDS: Final = 10.0


@contextmanager
def showing() -> Iterator[Callable[[ApplyProgress], None]]:
    """Yield a function that shows a recovery's progress, as a bar on a terminal and otherwise as periodic lines."""
    if not sys.stderr.isatty():
        yield _make_progress_line_printer()
        return
    with show_progress_bar("attaching", counts_bytes=False) as update:
        yield lambda progress: update(description=str(progress), total=progress.size, completed=progress.applied_bytes)


def _make_progress_line_printer() -> Callable[[ApplyProgress], None]:
    begun = last = time.monotonic()

    def show(progress: ApplyProgress) -> None:
        nonlocal last
        now = time.monotonic()
        if now - last >= PROGRESS_LINE_INTERVAL_SECONDS:
            last = now
            left = progress.estimate_seconds_left(now - begun)
            print_stderr(f"kingbus: {progress}" + (f", {left} s left" if left is not None else ""))

    return show
