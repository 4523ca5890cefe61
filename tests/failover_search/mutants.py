"""Disables each condition of the guard's rules in turn, and finds the invariant that then fails.

The syntax tree of `rule.py` is changed in memory, so nothing here quotes its lines.
"""

import ast
import inspect
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from kingbus.procedures.guard import rule
from tests.failover_search.search import Search, Violation
from tests.failover_search.world import REAL_RULES, Rules, Scenario

_ONLY_FOR_MESSAGES: Final = frozenset({"readiness", "_reason"})


@dataclass(frozen=True)
class Mutant:
    """The rules without one condition."""

    function: str
    line: int
    condition: str
    rules: Rules


def mutants() -> Iterator[Mutant]:
    """Yield a mutant without each `if`, and without each operand of an `and` or an `or`."""
    tree = ast.parse(inspect.getsource(rule))
    functions = [each for each in tree.body if isinstance(each, ast.FunctionDef)]
    for function in functions:
        if function.name in _ONLY_FOR_MESSAGES:
            continue
        for node in list(ast.walk(function)):
            for condition in _disable_in_turn(node):
                names = dict(vars(rule))  # the mutant shares `Do` and `Action` with the original
                module = ast.fix_missing_locations(ast.Module([*functions], type_ignores=[]))
                exec(compile(module, rule.__file__, "exec"), names)
                rules = Rules(names["decide"], names["tend"])
                yield Mutant(function.name, condition.lineno, ast.unparse(condition), rules)


def _disable_in_turn(node: ast.AST) -> Iterator[ast.expr]:
    """Yield each of the node's conditions, while a constant stands in its place."""
    if isinstance(node, ast.BoolOp):
        for index, operand in enumerate(list(node.values)):
            node.values[index] = ast.Constant(isinstance(node.op, ast.And))
            yield operand
            node.values[index] = operand
    elif isinstance(node, ast.If | ast.IfExp):
        test, node.test = node.test, ast.Constant(value=False)
        yield test
        node.test = test


class Trial:
    """Judges mutants in one scenario.

    The real rules are searched first, and their answers are kept. A mutant that gives the same
    answers would visit the same states, and so needs no search.
    """

    def __init__(self, scenario: Scenario, faults: int) -> None:
        self._scenario, self._faults = scenario, faults
        self._calls: list[tuple[int, Sequence[Any], dict[str, Any], object]] = []
        recording = Rules(*(self._recording(index) for index in range(len(REAL_RULES))))
        self.size = len(Search(replace(scenario, rules=recording)).run(faults).worlds)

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
        except (AttributeError, LookupError, NameError, TypeError, ValueError) as error:
            return Violation(scenario.name, "the rules raise no exception", (repr(error),))
        return next(iter(search.violations.values()), None)


def _effect(answer: object) -> object:
    return (answer.do, answer.target) if isinstance(answer, rule.Action) else answer
