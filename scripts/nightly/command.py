"""Run what .ci/run leaves out: the thorough tests, other package versions, and the drills. It takes hours.

    .ci/nightly                    the nightly tier, one part after the other
    .ci/nightly --tier all         the release tier too
    .ci/nightly 'tests-*' estate   only these, from both tiers
    .ci/nightly --part 2/4         the second of four shares, for four machines or four nights
    .ci/nightly --resume           leave out the parts and tests that have passed with the same inputs

The last line sums up the run. The exit status is 0 if every chosen part has passed, 1 if one has
failed, and otherwise 3: this machine cannot run a part, or the run was interrupted.
"""

import argparse
import shlex
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from scripts.nightly import choice, durations
from scripts.nightly.inputs import Snapshot, read_files
from scripts.nightly.parts import Part, Tier, table
from scripts.nightly.results import Outcome, Result, conclude
from scripts.nightly.run import Run, only_run, say
from scripts.runner.environment import ROOT
from tests.support.installations import cache_directory


def all_parts() -> list[Part]:
    return table(str(path.relative_to(ROOT)) for path in ROOT.glob("tests/**/test_*.py"))


def _describe(part: Part, seconds: Mapping[str, int]) -> str:
    files = part.files if len(part.files) <= 3 else (f"({len(part.files)} files)",)
    needs = f"  # needs {', '.join(need.what for need in part.needs)}" if part.needs else ""
    took = f"{seconds[part.name] / 60:.1f}" if part.name in seconds else "?"
    command = " ".join([shlex.join(part.command), *files])
    return f"{part.name:25} {part.tier} {took:>5} of {part.minutes:3g} min  {command}{needs}"


def main(words: Sequence[str], parts: Sequence[Part], *, root: Path, directory: Path) -> int:
    parser = argparse.ArgumentParser(
        prog=".ci/nightly", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("names", nargs="*", metavar="NAME", help="parts or patterns (default: all of the tier)")
    parser.add_argument(
        "--tier", choices=[*map(str, Tier), "all"], help="only this tier's parts (default: nightly, or all with a NAME)"
    )
    parser.add_argument(
        "--list", action="store_true", help="show the parts with their durations and time limits, and run nothing"
    )
    parser.add_argument("--part", metavar="K/N", default="1/1", help="only share K of N, by the recorded durations")
    parser.add_argument("--resume", action="store_true", help="do not repeat what has passed with the same inputs")
    parser.add_argument(
        "--write-durations", action="store_true", help=f"at the end, write the passed parts' times to {durations.FILE}"
    )
    given = parser.parse_intermixed_args(words)
    tier = given.tier or ("all" if given.names else Tier.NIGHTLY)
    seconds = durations.read(root)
    try:
        offered = [part for part in parts if tier in {"all", part.tier}]
        chosen = choice.share(choice.named(offered, given.names or ["*"]), given.part, seconds)
    except ValueError as error:
        parser.error(str(error))
    if given.list:
        say("\n".join(_describe(part, seconds) for part in chosen))
        say("\n".join(durations.sum_up(each, parts, seconds) for each in Tier))
        if any(part.name not in seconds for part in parts):
            say("the next release measures the parts that have no duration (?), with --write-durations")
        return 0

    results = {part.name: Result(Outcome.UNFINISHED) for part in chosen}
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with only_run(directory) as lock:
            results.update(Run(root, directory, lock=lock).perform(chosen, resume=given.resume))
            if given.write_durations:
                say(f"durations written to {durations.FILE}: {durations.update(root, parts, results)}")
    except KeyboardInterrupt:
        say("interrupted; add --resume to go on")
    except (OSError, subprocess.TimeoutExpired) as error:
        say(f"error: {error}")
    line, status = conclude(results, total=len(parts), code=Snapshot(read_files(root)).code())
    say(line)
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:], all_parts(), root=ROOT, directory=cache_directory().resolve() / "nightly"))
