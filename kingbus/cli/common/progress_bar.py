"""Shows the progress of long-running commands: a bar on a terminal, otherwise regular lines."""

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from kingbus.base.progress import ProgressBarUpdate
from kingbus.base.texts import escape_to_one_line

PROGRESS_LINE_INTERVAL_SECONDS: Final = 10.0
"""The time between progress lines if there is no terminal."""


@contextmanager
def show_progress_bar(
    description: str = "", *, total: float | None = None, counts_bytes: bool = True
) -> Iterator[ProgressBarUpdate]:
    """Show a progress bar on stderr if that is a terminal, and yield the function that updates it.
    The total can be set later.
    """
    if not sys.stderr.isatty():
        yield _ignore_progress_update
        return
    from rich.console import Console
    from rich.progress import BarColumn, DownloadColumn, Progress, TaskProgressColumn, TextColumn, TimeRemainingColumn

    columns = (
        TextColumn("{task.description}", markup=False),
        BarColumn(),
        DownloadColumn() if counts_bytes else TaskProgressColumn(),
        TimeRemainingColumn(),
    )
    with Progress(*columns, console=Console(stderr=True), transient=True) as bar:
        task = bar.add_task(escape_to_one_line(description), total=total)

        def update(*, description: str | None = None, **numbers: Any) -> None:
            bar.update(task, description=description and escape_to_one_line(description), **numbers)

        yield update


def _ignore_progress_update(**_: object) -> None:
    """Ignore a progress update, because stderr is not a terminal."""


def make_line_timer() -> Callable[[], bool]:
    """Return a function that tells whether a line of progress is due. None is on a terminal, which has the bar."""
    last, has_bar = time.monotonic(), sys.stderr.isatty()

    def is_due() -> bool:
        nonlocal last
        if has_bar or time.monotonic() - last < PROGRESS_LINE_INTERVAL_SECONDS:
            return False
        last = time.monotonic()
        return True

    return is_due
