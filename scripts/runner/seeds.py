"""The options and the loop of all drills that draw their cases from seeds."""

import argparse
import contextlib
import os
import shutil
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from scripts.runner.summary import conclude
from tests.support import catalogue
from tests.support.jobs import side_by_side
from tests.support.world import World

_PROGRESS_EVERY = 200


@dataclass(frozen=True, slots=True)
class Result:
    """How one seed ended."""

    text: str
    """What is printed for the seed; nothing if it is empty."""
    is_violation: bool
    counts: Counter[str] | None = None
    """What the summary adds up over all seeds."""


@dataclass(frozen=True, slots=True)
class Job:
    """The directories of one of the processes that perform seeds."""

    servers: Path
    """For servers that are kept from seed to seed. Removed at the end."""
    logs: Path
    """For what a violation leaves behind. Shared by all jobs, and kept unless it is empty."""

    @property
    def number(self) -> int:
        """The jobs of a run are numbered from 0."""
        return int(self.servers.name.removeprefix("job-"))


Perform = Callable[[int], Result]


def parse(
    parser: argparse.ArgumentParser, words: Sequence[str], *, count: int, first: int = 1, jobs: int = 1
) -> argparse.Namespace:
    """Add the shared options with these defaults, and parse. `chosen` lists the seeds to run."""
    group = parser.add_argument_group("seeds")
    group.add_argument("--seeds", type=int, default=count, help="how many (%(default)s)")
    group.add_argument("--first", type=int, default=first, help="the first of them (%(default)s)")
    group.add_argument("--seed", type=int, action="append", help="only this one; can be repeated")
    group.add_argument("--jobs", type=int, default=jobs, help="seeds at a time (%(default)s)")
    given = parser.parse_args(words)
    if min(given.seeds, given.jobs) < 1:
        parser.error("--seeds and --jobs must be at least 1")
    given.chosen = list(dict.fromkeys(given.seed or range(given.first, given.first + given.seeds)))
    return given


def run(
    given: argparse.Namespace,
    begin: Callable[[Job], Perform],
    *,
    always: Sequence[str] = (),
    shares: Sequence[tuple[str, str]] = (),
) -> int:
    """Perform the chosen seeds, print each result and the summary, and return the exit status.

    Each job calls `begin` once, and gets the function that performs a seed. The counts named in `always` get a line of
    their own, even if they are 0. So do `shares`: parts and wholes.
    """
    logs, total = Path(tempfile.mkdtemp(prefix="kingbus-drill-")), len(given.chosen)
    began, violated, counts = time.monotonic(), [], Counter[str]()
    results = side_by_side(
        lambda servers: _guarded(begin(Job(servers, logs))), given.chosen, min(given.jobs, total), logs
    )
    for done, (seed, (result, seconds)) in enumerate(results, 1):
        if result.text:
            print(f"seed {seed} ({seconds:.0f} s): {result.text}", flush=True)
        if result.is_violation:
            violated.append(seed)
        counts.update(result.counts)
        if done % _PROGRESS_EVERY == 0:
            print(f"{done} of {total}, {len(violated)} violated", file=sys.stderr, flush=True)
    with contextlib.suppress(OSError):
        logs.rmdir()
    totals = [f"{name}: {count}" for name, count in sorted(counts.items()) if count and name not in always]
    print("; ".join([f"{time.monotonic() - began:.0f} s in all", *totals]))
    if always:
        print("; ".join(f"{name}: {counts[name]}" for name in always))
    for share in shares:
        part, whole = (counts[name] for name in share)
        print(f"{share[0]}: {part} of {whole} ({100 * part / max(whole, 1):.1f} %)")
    if violated:
        options = [f"--seed {seed}" for seed in sorted(violated)[:20]]
        if entries := os.environ.get(catalogue.VARIABLE):
            options.append(f"--catalogue {entries}")
        print("to repeat:", *options)
    return conclude(total, "seed", len(violated))


def _guarded(perform: Perform) -> Callable[[int], tuple[Result, float]]:
    """Time each seed, and count one that raises as a violation: it has shown nothing."""

    def guarded(seed: int) -> tuple[Result, float]:
        began = time.monotonic()
        try:
            result = perform(seed)
        except Exception as error:  # noqa: BLE001 - the other seeds are tried, too
            notes = getattr(error, "__notes__", ())
            result = Result("; ".join([f"VIOLATION: {error!r:.2000}", *notes]), is_violation=True)
        return result, time.monotonic() - began

    return guarded


@contextlib.contextmanager
def world_in(directory: Path, *, drawn: object) -> Iterator[World]:
    """Give a seed its own servers and nodes. Their files are kept only after an error."""
    directory.mkdir()
    world = World(directory=directory, started=[])
    try:
        yield world
    except Exception as error:
        error.add_note(f"{drawn}; logs are in {directory}")
        raise
    finally:
        world.end()
    shutil.rmtree(directory, ignore_errors=True)
