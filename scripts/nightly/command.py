"""Run what .ci/run leaves out: the thorough tests, the supported Pythons, and the drills. It takes hours.

    .ci/nightly                    all parts, one after the other
    .ci/nightly 'tests-*' estate   only these
    .ci/nightly --part 2/4         the second of four shares, for four machines or four nights
    .ci/nightly --resume           leave out the parts and tests that have passed with the same code

The last line sums up the run. The exit status is 0 if every chosen part has passed, 1 if one has
failed, and otherwise 3: this machine cannot run a part, or the run was interrupted.
"""

import argparse
import shlex
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from scripts.nightly import choice, records
from scripts.nightly.parts import Part, table
from scripts.nightly.results import Outcome, Result, conclude
from scripts.nightly.run import Run, only_run, say
from scripts.runner.environment import ROOT
from tests.support.installations import cache_directory


def all_parts() -> list[Part]:
    return table(str(path.relative_to(ROOT)) for path in ROOT.glob("tests/**/test_*.py"))


def _describe(part: Part) -> str:
    files = part.files if len(part.files) <= 3 else (f"({len(part.files)} files)",)
    needs = f"  # needs {', '.join(need.what for need in part.needs)}" if part.needs else ""
    return f"{part.name:25} {part.minutes:3g} min  {' '.join([shlex.join(part.command), *files])}{needs}"


def main(words: Sequence[str], parts: Sequence[Part], *, root: Path, directory: Path) -> int:
    parser = argparse.ArgumentParser(
        prog=".ci/nightly", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("names", nargs="*", metavar="NAME", help="parts or patterns (default: all)")
    parser.add_argument("--list", action="store_true", help="show the parts with their time limits, and run nothing")
    parser.add_argument("--part", metavar="K/N", default="1/1", help="only share K of N")
    parser.add_argument("--resume", action="store_true", help="do not repeat what has passed with the same code")
    given = parser.parse_intermixed_args(words)
    try:
        chosen = choice.share(choice.named(parts, given.names or ["*"]), given.part)
    except ValueError as error:
        parser.error(str(error))
    if given.list:
        say("\n".join(map(_describe, chosen)))
        return 0

    code = records.code_digest(root)
    results = {part.name: Result(Outcome.UNFINISHED) for part in chosen}
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with only_run(directory) as lock:
            results.update(Run(root, directory, code=code, lock=lock).perform(chosen, resume=given.resume))
    except KeyboardInterrupt:
        say("interrupted; add --resume to go on")
    except (OSError, subprocess.TimeoutExpired) as error:
        say(f"error: {error}")
    line, status = conclude(results, total=len(parts), code=code)
    say(line)
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:], all_parts(), root=ROOT, directory=cache_directory().resolve() / "nightly"))
