"""The seeds of a drill, performed side by side in forked jobs."""

import multiprocessing
import os
import shutil
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor, as_completed
from multiprocessing.sharedctypes import Synchronized
from pathlib import Path
from typing import Any

from tests.support import processes

_perform: Callable[[int], Any] | None = None


def side_by_side[T](
    begin: Callable[[Path], Callable[[int], T]], seeds: Sequence[int], jobs: int, directory: Path
) -> Iterator[tuple[int, T]]:
    """The outcomes as they come.

    Each job calls `begin` once, with a directory for servers that die with the job, and gets the function that performs
    a seed.
    """
    context = multiprocessing.get_context("fork")
    arguments = begin, context.Value("i"), jobs, directory
    try:
        with ProcessPoolExecutor(jobs, context, _begin_job, arguments) as executor:
            try:
                futures = {executor.submit(_perform_seed, seed): seed for seed in seeds}
                for future in as_completed(futures):
                    yield futures[future], future.result()
            finally:
                executor.shutdown(cancel_futures=True)
    finally:
        for servers in directory.glob("job-*"):
            shutil.rmtree(servers, ignore_errors=True)


def _begin_job(
    begin: Callable[[Path], Callable[[int], Any]], begun: Synchronized[int], jobs: int, directory: Path
) -> None:
    global _perform  # noqa: PLW0603
    with begun.get_lock():
        number, begun.value = begun.value, begun.value + 1
    # `free_port` gives each worker other ports. If a test runs the drill, the jobs share its ports.
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    workers = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    os.environ["PYTEST_XDIST_WORKER"] = f"gw{worker + number * workers}"
    os.environ["PYTEST_XDIST_WORKER_COUNT"] = str(workers * jobs)
    processes.fork_kingbus()
    _perform = begin(directory / f"job-{number}")


def _perform_seed(seed: int) -> Any:
    assert _perform is not None
    return _perform(seed)
