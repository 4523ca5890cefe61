"""Search all states of a failover under any three faults, in a model without real servers.

The model in tests/failover_search runs the real rules of the guard and of a promotion, and the real record. Each
violation is printed with the steps that lead to it. docs/testing.md lists the invariants.

MySQL and MariaDB each get any three of the usual faults. Rarer faults, other option files and a second guard have
smaller scenarios in scenarios.py, mostly with one or two faults of a few kinds. So the search does not show what a rare
fault does together with all the others. stuck.py has a candidate that freezes or hangs at any step and wakes later, and
a source that answers but cannot commit. stalls.py has guards that stall and wake at any step, while the relay goes
down, the operator takes the emergency exit, or the source crashes.

With --rules, each rule in kingbus/failover/guard/rule.py is removed in turn. The drill prints the invariant that then
fails under at most two faults. A rule without which nothing fails counts as a violation. A rule is an `if` statement or
a function's last `return`, apart from two functions: one words a message, and one discards an outdated decision, which
the model never has. The drill also breaks the record of suspect servers: it hides a filter, a crash or an orderly
shutdown, or keeps a suspect source in use. And it lets a stalled guard stop the others, ignore its gap, date an answer
after the stall, or switch without a new check.

The drill does not show that each part of a rule's condition is needed; tests/unit/failover/guard/test_rule.py has
tables for many of those parts. Whether real servers behave like the model is a question for
tests/integration/failover/test_guard*.py and `scripts/drill guard --instances`.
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
