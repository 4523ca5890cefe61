"""Bring about each problem of the table, follow its action, and wait for OK; a line for each code.

    scripts/drill problem
    scripts/drill problem disk-full 'source-*'   only the drills of these codes
    scripts/drill problem --managed              at a relay-only site in front of a managed server

Each code in the table of problems has a drill in `tests/integration/problems`, which declares it with
`@drills("code")`. The drill causes a real fault, and an operator (`tests/support/problem_drills.py`) deals with it:

* `sees`: `status --json` and `doctor` have the code, and the verdict and the exit code of
  `--check` follow from the severities. The node exports `kingbus_problem` for it, and with the
  node's samples `promtool` fires the table's alert
* `follows`: a printed command succeeds in a shell, or printed SQL on the server. Only `FILE` and
  `USER` are filled in
* `was_told`: if the action is a sentence, it has the words that the drill then acts on
* `is_ok`: the verdict is OK, and neither `status` nor the metric has a problem

A drill fails unless it has seen each of its codes come and go, and a unit test fails if a code has no drill. Some
drills need root, for a small disk or a network of their own. A skipped drill does not count: the script then exits with
1.

With `--managed`, the same drills get a stand-in for a managed server as their source
(`tests/support/managed_drills.py`). Printed SQL is run as the provider's administrator, who has no SUPER. A drill also
fails if `status` or `doctor` ever advises a promotion, a fence, a rejoin or a statement that a provider withholds.
Drills without any source run unchanged. A code that cannot occur there is listed with the reason.
"""

import argparse
import sys
from collections.abc import Sequence
from fnmatch import fnmatchcase

import pytest

from kingbus.base.problems import problem_kinds
from kingbus.cli.features import registered
from scripts.runner import environment
from scripts.runner.summary import conclude
from tests.support.drill_results import DRILLS, Results, declared
from tests.support.managed_drills import IMPOSSIBLE


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    parser.add_argument("codes", nargs="*", default=["*"], help="codes or patterns (default: all)")
    parser.add_argument("--managed", action="store_true", help="at a relay-only site in front of a managed server")
    options = parser.parse_args(words)
    registered()  # the features add their problems
    patterns = options.codes
    for pattern in patterns:
        if not any(fnmatchcase(code, pattern) for code in problem_kinds()):
            parser.error(f"no code matches {pattern}")
    environment.fetch("modern", "mariadb", "prometheus", "strace")
    codes = [code for code in problem_kinds() if any(fnmatchcase(code, each) for each in patterns)]
    drills, results = declared(is_managed=options.managed), Results()
    impossible = {code: IMPOSSIBLE[code] for code in codes if options.managed and code in IMPOSSIBLE}
    codes = [code for code in codes if code not in impossible]
    tests = sorted({f"{DRILLS}/{test}" for code in codes for test in drills.get(code, ())})
    mode = ["--managed"] if options.managed else []
    status = pytest.main(["-q", "-rs", *mode, *tests], plugins=[results]) if tests else 0
    faults = {code: results.faults(drills.get(code, [])) for code in codes}
    lines = {code: "; ".join(found) or "ok" for code, found in faults.items()}
    lines |= {code: f"cannot occur: {reason}" for code, reason in impossible.items()}
    for code, line in lines.items():
        sys.stdout.write(f"{code:<{max(map(len, lines))}}  {line}\n")
    bad = sum(bool(found) for found in faults.values())
    return conclude(len(codes), "code", bad or int(bool(status)))
