"""The fault that a seed stands for. Pure."""

import random
from dataclasses import dataclass
from typing import Self

KILL, FREEZE, WITH_LEADER = "kill", "freeze", "kill-with-leader"
ONE_NODE, MAJORITY, APPLICATIONS = "cut-from-one-node", "cut-from-majority", "cut-from-applications"
KINDS = (KILL, FREEZE, WITH_LEADER, ONE_NODE, MAJORITY, APPLICATIONS)
GUARD_STEPS = 12
"""A guard prints a line after each step of a promotion and of a rejoin."""
SEEDS_OF_A_SITE = 25
_TURNS = (KILL, FREEZE, MAJORITY, ONE_NODE, KILL, WITH_LEADER, MAJORITY, APPLICATIONS, KILL, FREEZE)


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """What happens to the source."""

    flavor: str
    kind: str
    nodes: tuple[int, ...] = ()
    """Those that it is cut from: 0 is the leader."""
    cuts_guards: bool = False
    ends_after: float | None = None
    """Seconds until it is back, in the middle of the failover; otherwise after the next write."""
    returns_writable: bool = True
    guard_step: int = 0
    """A guard is killed after so many steps."""
    kills_both_guards: bool = False
    crashes_lax_replica: bool = False
    """If a replica lacks durable flushing, it is killed and started just before the fault."""

    @classmethod
    def plain(cls, seed: int, kind: str) -> Self:
        flavor = ("mysql", "mariadb")[(seed - 1) // SEEDS_OF_A_SITE % 2]
        return cls(flavor=flavor, kind=kind, nodes={ONE_NODE: (0,), MAJORITY: (0, 1)}.get(kind, ()))

    @classmethod
    def of(cls, seed: int) -> Self:
        """Kinds and the guard's steps take turns, so that a few dozen seeds cover them all."""
        draw, kind = random.Random(seed), _TURNS[seed % len(_TURNS)]
        cuts = {ONE_NODE: [(0,), (0,), (1,)], MAJORITY: [(0, 1), (0, 2), (0, 1, 2), (1, 2)]}
        kills_guard = seed % len(_TURNS) in {2, 4, 8, 9}
        may_race = kind in {KILL, FREEZE, MAJORITY} and not kills_guard
        ends_after = draw.uniform(0, 0.6) if kind == KILL else draw.uniform(6.5, 10)
        is_race = may_race and draw.random() < 0.5
        return cls(
            flavor=cls.plain(seed, kind).flavor,
            kind=kind,
            nodes=draw.choice(cuts.get(kind, [()])),
            cuts_guards=kind in cuts and draw.random() < 0.5,
            ends_after=round(ends_after, 1) if is_race else None,
            returns_writable=is_race or draw.random() < 0.7,
            guard_step=(1 + seed * 2 // 5 % GUARD_STEPS) * kills_guard,
            kills_both_guards=kills_guard and draw.random() < 0.5,
            crashes_lax_replica=draw.random() < 0.7,
        )

    @property
    def forbids_failover(self) -> bool:
        """A majority of the nodes reaches the source throughout."""
        return self.kind in {ONE_NODE, APPLICATIONS}

    def __str__(self) -> str:
        names = ", ".join(("leader", "follower 1", "follower 2")[each] for each in self.nodes)
        parts = [self.flavor, self.kind + (f" ({names})" if names else "")]
        if self.cuts_guards:
            parts += ["and from the guards"]
        if self.ends_after is not None:
            parts += [f"back after {self.ends_after} s"]
        guards = "both guards" if self.kills_both_guards else "a guard"
        if self.guard_step:
            parts += [f"{guards} killed at step {self.guard_step}"]
        return ", ".join(parts)
