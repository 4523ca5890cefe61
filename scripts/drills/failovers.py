"""Search all states of a failover under any three faults, in a model without real servers.

The model in tests/failover_search runs the real rules of the guard and of a promotion, and the real
record. The main scenarios get three faults, and their variants two. Each violation is printed with
the steps that lead to it.

With --rules, each condition of the guard's rules is disabled in turn, and the drill prints the
invariant that then fails. The model cannot show the need for every condition; see
docs/testing.md.
"""

import argparse
import gc

from scripts.runner.summary import conclude
from tests.failover_search.mutants import Trial, mutants
from tests.failover_search.scenarios import SCENARIOS
from tests.failover_search.search import Search
from tests.failover_search.world import Scenario


def search(scenarios: list[Scenario], faults: int) -> int:
    states = violations = 0
    for scenario in scenarios:
        count = min(faults, scenario.faults_in_drill)
        found = Search(scenario).run(count)
        print(f"{scenario.name}: {len(found.worlds):,} states with {count} faults", flush=True)
        for violation in found.violations.values():
            print(violation, flush=True)
        states, violations = states + len(found.worlds), violations + len(found.violations)
    return conclude(states, "state", violations)


def try_rules(scenarios: list[Scenario], faults: int) -> int:
    trials = [
        Trial(scenario, count)
        for scenario in scenarios
        for count in range(1, min(faults, scenario.faults_in_test) + 1)
    ]
    trials.sort(key=lambda each: each.size)
    tried = needed = 0
    for mutant in sorted(mutants(), key=lambda each: each.line):
        found = next(filter(None, (each.violation(mutant) for each in trials)), None)
        outcome = f"needed so that {found.invariant}" if found else "NOT SHOWN by the search"
        print(f"{mutant.function}:{mutant.line}: {mutant.condition}\n    {outcome}", flush=True)
        tried, needed = tried + 1, needed + bool(found)
    print(f"the search shows that {needed} of {tried} conditions are needed")
    return 0


def main(parser: argparse.ArgumentParser, words: list[str]) -> int:
    parser.add_argument("--rules", action="store_true", help="disable each condition in turn")
    parser.add_argument("--faults", type=int, default=3, help="at most so many faults (default: 3)")
    parser.add_argument("--only", default="", help="only the scenarios with this in their name")
    options = parser.parse_args(words)
    scenarios = [each for each in SCENARIOS if options.only in each.name]
    if not scenarios:
        parser.error(f"no scenario has {options.only!r} in its name")
    gc.disable()  # the states are kept until the end, so collecting would only cost time
    return (try_rules if options.rules else search)(scenarios, options.faults)
