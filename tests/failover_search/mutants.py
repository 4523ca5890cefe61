"""Removes each of the guard's rules in turn, and finds the invariant that then fails.

A rule is one way to an action or a refusal in `rule.py`: an `if` statement, or a function's last `return`. The syntax
tree is changed in memory, so nothing here quotes the file's lines.

The rules about suspect servers are removed by hiding one fact at a time from the real functions. Those about
stalled guards are replaced by the mistake that each of them prevents.
"""

import ast
import inspect
import traceback
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

from kingbus.failover.guard import rule
from kingbus.failover.guard.witness import CommitSafety, SemiSyncEvidence
from kingbus.mysql.servers.facts import ServerDurabilityReport
from kingbus.relay.state import instances, suspects
from tests.failover_search.search import Search, Violation
from tests.failover_search.world import REAL_RULES, Rules, Scenario, note_sighting

_OUTSIDE_THE_MODEL: Final = frozenset({"_describe_unfit_candidate", "is_server_action_outdated"})
"""The first only words a message. The second upholds the model's assumption that no guard acts on an old view."""
_INSTEAD_OF_THE_LAST_RETURN: Final = {
    "Action": "Action(GuardAction.WATCH)",
    "GuardAction": "GuardAction.WATCH",
    "bool": "False",
    "list[ReplicaStatus]": "[]",
    "ReplicaStatus | None": "None",
    "tuple[list[str], FailoverObstacle | None]": "[each.address for each in others], None",
}
"""What a function answers without its last rule, by its type. The last rule of `rank_promotable_replicas`
is a refusal.
"""
_HIDDEN_FROM_SIGHTINGS: Final[dict[str, dict[str, Any]]] = {
    "a filter marks a replica": {"omissions": None},
    "a crash marks a lax server": {"shutdown": "orderly"},
    "an orderly shutdown marks nobody": {"shutdown": "unproven"},
}


@dataclass(frozen=True)
class Mutant:
    """The rules without one of them."""

    function: str
    line: int
    text: str
    rules: Rules

    def __str__(self) -> str:
        return f"{self.function}:{self.line}: {self.text}"


def mutants() -> Iterator[Mutant]:
    yield from _of_the_guard()
    yield from about_suspects()
    yield from about_stalls()


def about_stalls() -> Iterator[Mutant]:
    """Yield the mutants in which a guard that did not look stops all others, or acts as if it had looked."""
    changes: list[tuple[str, str, Callable[..., Any]]] = [
        ("assess", "a gap stops no other guard", partial(_assess_gap_as, CommitSafety.DOUBTED)),
        ("assess", "a gap holds the guard back", partial(_assess_gap_as, CommitSafety.SAFE)),
        ("note_view", "an answer is as old as its question", _note_view_as_new),
        ("is_current", "a promotion checks again before its switch", lambda *_: True),
    ]
    for name, text, changed in changes:
        real, fields = getattr(REAL_RULES, name), {name: changed}
        yield Mutant(real.__name__, real.__code__.co_firstlineno, text, REAL_RULES._replace(**fields))


def _assess_gap_as(safety: CommitSafety, known: SemiSyncEvidence, *times: float, is_checked: bool) -> object:
    found, reason = REAL_RULES.assess(known, *times, is_checked=is_checked)
    if found is CommitSafety.UNKNOWN and known.safe_until:
        return safety, "" if safety is CommitSafety.SAFE else reason
    return found, reason


def _note_view_as_new(known: SemiSyncEvidence, now: float, **_: float) -> SemiSyncEvidence:
    return known.updated_with_safe_view(now, asked_at=now)


def about_suspects() -> Iterator[Mutant]:
    """Yield the mutants that mark too few or too many servers, or keep a suspect source."""
    line = suspects.note_sighting.__code__.co_firstlineno
    for text, hidden in _HIDDEN_FROM_SIGHTINGS.items():
        rules = REAL_RULES._replace(note_sighting=partial(_note_changed_sighting, hidden))
        yield Mutant("note_sighting", line, text, rules)
    line = instances.stays_closed.__code__.co_firstlineno
    rules = REAL_RULES._replace(stays_closed=lambda _: False)
    yield Mutant("stays_closed", line, "a suspect source that starts read-only is lost", rules)


def _note_changed_sighting(changes: dict[str, Any], record: bytes, sighting: ServerDurabilityReport) -> bytes:
    return note_sighting(record, replace(sighting, **changes))


def _of_the_guard() -> Iterator[Mutant]:
    tree = ast.parse(inspect.getsource(rule))
    functions = [each for each in tree.body if isinstance(each, ast.FunctionDef)]
    for function in functions:
        if function.name in _OUTSIDE_THE_MODEL:
            continue
        for line, text in _remove_in_turn(function):
            names = dict(vars(rule))  # shares `GuardAction` and `Action` with the original
            module = ast.fix_missing_locations(ast.Module([*functions], type_ignores=[]))
            exec(compile(module, rule.__file__, "exec"), names)
            rules = Rules(names["decide_failover"], names["decide_server_action"])
            yield Mutant(function.name, line, text, rules)


def _remove_in_turn(function: ast.FunctionDef) -> Iterator[tuple[int, str]]:
    """Yield the line and the text of each rule, while the function lacks that rule."""
    branches = [each for each in ast.walk(function) if isinstance(each, ast.If)]
    for branch in sorted(branches, key=lambda each: each.lineno):
        test = branch.test  # it is still evaluated, because it may assign a name
        branch.test = ast.BoolOp(ast.And(), [test, ast.Constant(value=False)])
        yield branch.lineno, f"if {ast.unparse(test)}"
        branch.test = test
    last = function.body[-1]
    assert isinstance(last, ast.Return) and function.returns is not None
    answer = _INSTEAD_OF_THE_LAST_RETURN[ast.unparse(function.returns)]
    function.body[-1] = ast.Return(ast.parse(answer, mode="eval").body)
    yield last.lineno, ast.unparse(last)
    function.body[-1] = last


class Trial:
    """Judges mutants in one scenario.

    The real rules are searched first, and their answers are kept. A mutant that gives the same answers would visit the
    same states, and so needs no search. A trial proves nothing unless `real_violations` is empty.
    """

    def __init__(self, scenario: Scenario, faults: int) -> None:
        self._scenario, self._faults = scenario, faults
        self._calls: list[tuple[int, Sequence[Any], dict[str, Any], object]] = []
        recording = Rules(*(self._recording(index) for index in range(len(REAL_RULES))))
        search = Search(replace(scenario, rules=recording)).run(faults)
        self.real_violations = list(search.violations.values())

    def _recording(self, index: int) -> Callable[..., Any]:
        def call(*arguments: Any, **options: Any) -> Any:
            answer = REAL_RULES[index](*arguments, **options)
            self._calls.append((index, arguments, options, _effect(answer)))
            return answer

        return call

    def violation(self, mutant: Mutant) -> Violation | None:
        scenario = replace(self._scenario, rules=mutant.rules)
        try:
            if all(
                _effect(mutant.rules[index](*arguments, **options)) == effect
                for index, arguments, options, effect in self._calls
            ):
                return None
            search = Search(scenario, stops_at_first=True).run(self._faults)
        except (AttributeError, IndexError, ValueError) as error:
            if traceback.extract_tb(error.__traceback__)[-1].filename != rule.__file__:
                raise  # a defect of the model shows nothing about the rule
            return Violation(scenario.name, "the rules raise no exception", (repr(error),))
        return next(iter(search.violations.values()), None)


def _effect(answer: object) -> object:
    return (answer.action, answer.candidate_address) if isinstance(answer, rule.Action) else answer
