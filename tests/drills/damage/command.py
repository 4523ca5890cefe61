"""Crash a member at every file system call, damage its files, and start it again each time.

    scripts/drill damage
        every crash point, three of each kind of damage; minutes
    scripts/drill damage --each 20 --seed 5   more, in other places
    scripts/drill damage --every 10           only every tenth crash point

A member goes through a fixed history (`tests/damage/history.py`): sessions, files, elections with entries that are
replaced, new segments, purges. One of three things happens to it:

* It is stopped at each of its file system calls, by a kill or by a loss of power that keeps none,
  some or all of what was not synced, in any order of sectors. The database then keeps a prefix of
  its unsynced writes.
* It ends, and one of its real files is damaged: a bit flips, a sector contains zeros or noise,
  the file ends early or is missing.
* A sync fails: the kernel treats as written what it did not write, the member is started again,
  and then the power is lost.

Then the member is started as the daemon does it, applies what is committed, and a replica reads everything. What the
member promised is recorded while it runs; what the replica must read is computed from the source's files alone.

A member also takes a donor's files, plain and sealed (`tests/damage/copying.py`). It loses power at each change of its
files; the donor packs, crashes or is replaced before each read, or is damaged.

The table has a line for each kind: how many were tried, how many started with everything that was promised, and how
many refused and named the place. `lost`, `wrong` and `unclear` must be 0. An older copy of a directory looks sound by
itself; `tests/unit/cluster/node` tests that the other members notice it.
"""

import argparse
import sys
import tempfile
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from scripts.runner import seeds
from tests.damage.copying import FORMS, TRIALS, Members
from tests.damage.history import made
from tests.damage.run import Matrix, crashes, damaged, failed_syncs


def perform(given: argparse.Namespace, seed: int) -> seeds.Result:
    history = made(files=given.files)
    matrix = Matrix()
    done = 0

    def told(kind: str) -> None:
        nonlocal done
        done += 1
        if done % 50 == 0:
            print(f"{done} done, {len(matrix.failures)} bad: {kind}", file=sys.stderr, flush=True)

    with tempfile.TemporaryDirectory(prefix="kingbus-damage-") as name:
        crashes(matrix, Path(name), seed=seed, every=given.every, history=history, told=told)
        failed_syncs(matrix, Path(name), seed=seed, every=given.every, history=history, told=told)
        damaged(matrix, Path(name), seed=seed, each=given.each, history=history, told=told)
        for form in FORMS:
            members = Members(Path(name), made(), form)
            for trial in TRIALS:
                before = matrix.counts.total()
                trial(matrix, members, seed=seed, every=given.every)
                for _ in range(matrix.counts.total() - before):
                    told(f"copy, {form}")
    lines = [f"{len(matrix.failures)} bad of {done}", *matrix.table(), *map(str, matrix.failures)]
    return seeds.Result("\n".join(lines), bool(matrix.failures))


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    parser.add_argument("--each", type=int, default=3, help="damages of each kind (%(default)s)")
    parser.add_argument("--every", type=int, default=1, help="crash points between (%(default)s)")
    parser.add_argument("--files", type=int, default=7, help="binlog files (%(default)s)")
    given = seeds.parse(parser, words, count=1)
    return seeds.run(given, lambda _: partial(perform, given))
