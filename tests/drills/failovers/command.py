"""Search all states of a failover under any three faults, in a model without real servers.

The model in tests/failover_search runs the real rules of the guard and of a promotion, and the real record. The main
scenarios get three faults, and the others one or two. Each violation is printed with the steps that lead to it.

With --rules, each rule of the guard, and each about suspects or stalls, is removed in turn. The drill prints the
invariant that then fails under at most two faults. A rule without which nothing fails counts as a violation.
"""

import argparse
import gc
from typing import Final

from scripts.runner.summary import conclude
from tests.failover_search.mutants import Trial, mutants
from tests.failover_search.scenarios import SCENARIOS
from tests.failover_search.search import Search
from tests.failover_search.world import Scenario

FAULTS_FOR_RULES: Final = 2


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
    """Try each mutant in one scenario after another, those with few faults first."""
    pending = list(mutants())
    rules = len(pending)
    trials = [
        (count, scenario)
        for count in range(1, faults + 1)
        for scenario in sorted(scenarios, key=lambda each: len(each.faults))
        if count <= min(scenario.faults_in_drill, FAULTS_FOR_RULES)
    ]
    for count, scenario in trials:
        if not pending:
            break
        trial = Trial(scenario, count)
        if trial.real_violations:
            print("Even with all rules:", *trial.real_violations, sep="\n")
            return conclude(rules, "rule", len(trial.real_violations))
        for mutant in list(pending):
            if found := trial.violation(mutant):
                print(f"{mutant}\n    needed so that {found.invariant} ({scenario.name})", flush=True)
                pending.remove(mutant)
    for mutant in pending:
        print(f"{mutant}\n    NOT SHOWN to be needed: add a scenario, or remove the rule")
    return conclude(rules, "rule", len(pending))


def main(parser: argparse.ArgumentParser, words: list[str]) -> int:
    parser.add_argument("--rules", action="store_true", help="remove each rule in turn")
    parser.add_argument("--faults", type=int, default=3, help="at most so many faults (default: 3)")
    parser.add_argument("--only", default="", help="only the scenarios with this in their name")
    options = parser.parse_args(words)
    scenarios = [each for each in SCENARIOS if options.only in each.name]
    if not scenarios:
        parser.error(f"no scenario has {options.only!r} in its name")
    gc.disable()  # the states are kept until the end, so collecting would only cost time
    return (try_rules if options.rules else search)(scenarios, options.faults)
