"""Let a relay catch up with more than its reserve, beside a slow archive and a slow replica.

    scripts/drill backlog --seeds 20 --jobs 2
    scripts/drill backlog --seed 17                          one of them again
    scripts/drill backlog --form semi-sync --compare HEAD~9  the times beside those of a commit

A seed draws a backlog of 2 to 10 times the reserve, a transaction of up to twice the reserve, the speeds of an S3
archive and of a replica, a change of leader, and MySQL or MariaDB. The archive must get each of the source's files, and
the replica its rows. No node may take more than the reserve, except for one large file with `reserve-overflow: exceed`.

In half of the seeds the replica would need minutes, and a fast replica runs beside it. Apart from the time in which
the archive lags, the fast one may be held back 30 s for the slow one and 20 s for the work itself. If the archive
serves, there are no 30 s for the slow replica, which must get its rows too.

Two other forms have one node and no replica. Their store stops answering for a while, and must get every file too. In
`stalled` the relay must wait, and say so. In `semi-sync` commits wait behind the backlog, so the relay must purge, and
fetch the files again. With --compare, each seed runs first with that commit, whose faults are shown but not counted.
The times are not judged: take them on a quiet machine.
"""

import argparse
import tempfile
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from scripts.runner import environment, seeds
from tests.drills.backlog.plans import FORMS, MIB, Plan
from tests.drills.backlog.rounds import Outcome, Round
from tests.drills.guard.earlier_sites import export
from tests.support.processes import Program


def _describe(outcome: Outcome) -> str:
    figures = f"caught up in {outcome.seconds:.1f} s within {outcome.disk_bytes / MIB:.1f} MB"
    if outcome.fast_seconds is not None:
        figures += f", the fast replica held back {outcome.fast_seconds:.1f} s"
    return "; ".join([figures, *outcome.faults])


def perform(given: argparse.Namespace, earlier: Program | None, job: seeds.Job, seed: int) -> seeds.Result:
    plan = Plan.of(seed, given.form)
    text = f"{plan}:"
    if earlier is not None:
        with seeds.world_in(job.logs / f"seed-{seed}-earlier", drawn=plan) as world:
            outcome = Round(world, plan, earlier).perform()
        text += f"\n  {given.compare}: {_describe(outcome)}\n  this tree:"
    with seeds.world_in(job.logs / f"seed-{seed}", drawn=f"{text} failed") as world:
        outcome = Round(world, plan).perform()
        if outcome.faults:
            raise AssertionError(_describe(outcome))
    return seeds.Result(f"{text} {_describe(outcome)}", is_violation=False)


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    parser.add_argument("--form", choices=FORMS, default=FORMS[0], help="(%(default)s)")
    parser.add_argument("--compare", metavar="COMMIT", help="also run the seeds with that kingbus")
    given = seeds.parse(parser, words, count=6)
    environment.fetch("modern", "mariadb", "rclone")
    with tempfile.TemporaryDirectory() as directory:
        earlier = Program(tree=export(given.compare, Path(directory))) if given.compare else None
        return seeds.run(given, lambda job: partial(perform, given, earlier, job))
