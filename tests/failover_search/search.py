"""Visits every state of a scenario, and checks the invariants on the resulting graph.

States with fewer faults come first, so a counterexample has as few faults as possible.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field

from tests.failover_search import invariants, model, operators, readiness
from tests.failover_search.faults import SOURCE_RETURNS
from tests.failover_search.world import Scenario, World

NO_REST = "the guard comes to rest"


@dataclass(frozen=True)
class Violation:
    scenario: str
    invariant: str
    steps: tuple[str, ...]

    def __str__(self) -> str:
        lines = [f"  {number:2}. {step}" for number, step in enumerate(self.steps, start=1)]
        return "\n".join([f"{self.scenario}: it is not true that {self.invariant}, after:", *lines])


@dataclass
class Search:
    """One search. `violations` has the first counterexample for each invariant."""

    scenario: Scenario
    stops_at_first: bool = False
    violations: dict[str, Violation] = field(default_factory=dict)
    worlds: list[World] = field(default_factory=list)
    _numbers: dict[World, int] = field(default_factory=dict)
    _origins: list[tuple[int, str]] = field(default_factory=list)
    _edges: dict[int, list[tuple[str, int]]] = field(default_factory=dict)

    def run(self, faults: int) -> Search:
        self._add(model.first_state(self.scenario), -1, "")
        begin = 0
        for remaining in range(faults, -1, -1):
            self._explore(begin)
            if self.stops_at_first and self.violations:
                break
            end = len(self.worlds)
            self._check_liveness(range(begin, end))
            if not remaining or (self.stops_at_first and self.violations):
                break
            for number in range(begin, end):
                if number in self._edges:
                    for step in model.fault_steps(self.worlds[number]):
                        self._add(step.world, number, f"FAULT: {step.text}")
            begin = end
        return self

    def _add(self, world: World, origin: int, text: str) -> int:
        number = self._numbers.setdefault(world, len(self.worlds))
        if number == len(self.worlds):
            self.worlds.append(world)
            self._origins.append((origin, text))
        return number

    def _explore(self, number: int) -> None:
        """Add all states that follow without a further fault, from this state on."""
        while number < len(self.worlds) and not (self.stops_at_first and self.violations):
            if self._check(number, invariants.ALWAYS + self.scenario.invariants):
                if readiness.is_ready(self.worlds[number]):
                    self._check(number, readiness.WHEN_READY)
                self._edges[number] = []
                for step in model.steps(self.worlds[number]):
                    following = self._add(step.world, number, step.text)
                    # A command may die any number of times, but not for ever.
                    if step.text != operators.DEATH:
                        self._edges[number].append((step.actor, following))
            number += 1

    def _check(self, number: int, checks: Iterable[Callable[[World], bool]]) -> bool:
        broken = [check for check in checks if not check(self.worlds[number])]
        for check in broken:
            self._report(check.__name__.replace("_", " "), number)
        return not broken

    def _report(self, invariant: str, number: int, more: Iterable[str] = ()) -> None:
        if invariant not in self.violations:
            steps: deque[str] = deque()
            while number > 0:
                number, text = self._origins[number]
                steps.appendleft(text)
            self.violations[invariant] = Violation(self.scenario.name, invariant, (*steps, *more))

    def _check_liveness(self, numbers: range) -> None:
        """Check each set of states in which the world can stay for ever.

        The world cannot stay where some actor could always act, but only by leaving.
        """
        for component in sorted(self._components(numbers), key=min):
            if not all(each in self._edges for each in component):
                continue  # an invariant has failed there already
            edges = [self._edges[each] for each in component]
            able = set.intersection(*({actor for actor, _ in each} for each in edges))
            staying = {actor for each in edges for actor, to in each if to in component}
            leaving, first = able - staying - {""}, min(component)
            if SOURCE_RETURNS in leaving and len(leaving) == 1:
                self._check(first, invariants.WITHOUT_THE_SOURCE)
            elif leaving <= {model.LONG_TIMEOUT}:
                if len(component) == 1:
                    self._check(first, invariants.AT_REST)
                elif not invariants.waits_for_a_backlog(self.worlds[first]):
                    self._report(NO_REST, first, self._cycle(first, component))

    def _cycle(self, number: int, component: set[int]) -> Iterator[str]:
        seen = set()
        while number not in seen:
            seen.add(number)
            steps = model.steps(self.worlds[number])
            step = next(each for each in steps if self._numbers[each.world] in component)
            number = self._numbers[step.world]
            yield f"AGAIN AND AGAIN: {step.text}"

    def _components(self, numbers: range) -> Iterator[set[int]]:
        """Find the strongly connected components among these states, by Kosaraju's algorithm."""
        backward: dict[int, list[int]] = {each: [] for each in numbers}
        finished, seen = [], set()
        stack = [(each, False) for each in numbers]
        while stack:
            number, is_finished = stack.pop()
            if is_finished:
                finished.append(number)
            elif number not in seen:
                seen.add(number)
                stack.append((number, True))
                for _, following in self._edges.get(number, ()):
                    if following in numbers:
                        backward[following].append(number)
                        stack.append((following, False))
        for root in reversed(finished):
            component, pending = set(), [root]
            while pending:
                if (number := pending.pop()) in seen:
                    seen.remove(number)
                    component.add(number)
                    pending += backward[number]
            if component:
                yield component
