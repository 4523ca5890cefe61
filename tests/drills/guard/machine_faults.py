"""The fault of a machine or the harmless situation, and the load, that a seed stands for. Pure."""

import random
from dataclasses import dataclass, replace
from typing import Self

HANG, POWER_CUT, HANGING_DISK, RUNAWAY = FATAL = "hang", "power-cut", "hanging-disk", "runaway"
STALL, IDLE, SLOW_DISK = "stall", "idle", "slow-disk"
SEMI_SYNC, BACKUP, LOCK, HUGE = BLOCKING = "semi-sync-wait", "backup-lock", "operator-lock", "huge-transaction"
KINDS = (HANG, IDLE, POWER_CUT, SEMI_SYNC, BACKUP, HANGING_DISK, LOCK, HUGE, SLOW_DISK, STALL)
"""Each seed begins with one of these."""
LOAD_ALONE = "load"
ALL_KINDS = (*KINDS, RUNAWAY, LOAD_ALONE)
FLAVORS = ("mysql", "mariadb")

CPU, WRITEBACK, MEMORY = RESOURCES = "cpu", "writeback", "memory"
PRIMARY, CANDIDATE, REPLICAS = PLACES = "primary", "candidate", "replicas"
NO_LOAD = "none"
_LOAD_TURNS = ((CPU, REPLICAS), (CPU, CANDIDATE), (WRITEBACK, ""), (CPU, PRIMARY), (MEMORY, ""))
_UNDER_LOAD, _BEFORE_LOAD = (HANG, POWER_CUT, HANGING_DISK), (IDLE, BACKUP, STALL)
"""Any 20 seeds in a row have six of either, which is enough for the five turns."""

DATABASE_ONLY, WITH_NODE = "only the database's", "also the node's"
KEEPS_PACKETS, DROPS_PACKETS = "packets are kept", "packets are lost"
NO_MAJORITY, SECOND_ACKNOWLEDGER = "the other nodes hang", "a second acknowledger is missing"
TABLE, ROWS, GLOBAL = "on a table", "on rows", "global"
_VARIANTS = {
    HANGING_DISK: (WITH_NODE, DATABASE_ONLY),
    STALL: (KEEPS_PACKETS, DROPS_PACKETS),
    SEMI_SYNC: (SECOND_ACKNOWLEDGER, NO_MAJORITY),
    LOCK: (TABLE, GLOBAL, ROWS),
}
_SECONDS = {STALL: (5.8, 5.0, 5.8), SLOW_DISK: (0.5, 2.0, 4.0)}
"""The longest stall leaves the drill time to end it within 6 s."""


@dataclass(frozen=True, slots=True)
class Load:
    """What is short, and at whose machines."""

    resource: str
    place: str

    @classmethod
    def of(cls, turn: int, *, is_alone: bool) -> Self:
        """Let the loads take turns. A load alone is three turns ahead, so that it meets the other flavor."""
        resource, place = _LOAD_TURNS[(turn + 3 * is_alone) % len(_LOAD_TURNS)]
        cycle = turn // len(_LOAD_TURNS)
        return cls(resource, place or PLACES[(cycle + cycle // 6 + 2 * (not is_alone)) % len(PLACES)])

    def __str__(self) -> str:
        return f"{self.resource}-at-{self.place}"


LOADS = {str(load): load for load in (Load(resource, place) for resource in RESOURCES for place in PLACES)}


@dataclass(frozen=True, slots=True, kw_only=True)
class MachineFault:
    """What happens to the primary's machine."""

    flavor: str
    kind: str
    has_leader: bool
    variant: str
    seconds: float
    """The length of a stall, or of each sync of a slow disk."""
    hits_candidate_too: bool
    """Once the site has recovered, the candidate's machine has the same fault, without the load."""
    load: Load | None = None
    """It begins before the fault, and ends after it."""

    @classmethod
    def of(cls, seed: int, *, kind: str | None = None, flavor: str | None = None) -> Self:
        """Let kinds and flavors take turns, so that any 20 seeds in a row have each kind on both flavors."""
        draw, (block, place) = random.Random(seed), divmod(seed - 1, len(KINDS))
        turn = seed if kind else block
        kind, flavor = kind or KINDS[place], flavor or FLAVORS[block % 2]
        variants = (NO_MAJORITY,) if (kind, flavor) == (SEMI_SYNC, "mariadb") else _VARIANTS.get(kind, ("",))
        return cls(
            flavor=flavor,
            kind=kind,
            has_leader=(turn + turn // 2 + ALL_KINDS.index(kind) // 2) % 2 == 0,
            variant=variants[(turn + turn // 4) % len(variants)],
            seconds=draw.choice(_SECONDS.get(kind, (0.0,))),
            hits_candidate_too=kind in {*_UNDER_LOAD, STALL} and draw.random() < 0.3,
        )

    def __str__(self) -> str:
        parts = self.flavor, self.kind, self.variant, f"{self.seconds} s" if self.seconds else ""
        text = f"{', '.join(filter(None, parts))}, {'with' if self.has_leader else 'without'} the leader"
        return f"{text}, under {self.load}" if self.load else text


def faults_of(
    seed: int, *, kind: str | None = None, flavor: str | None = None, load: str | None = None
) -> list[MachineFault]:
    """Return a seed's faults in their order. `load` is a key of `LOADS`, or `NO_LOAD`, and replaces the drawn load.

    The primary dies under a load. Some harmless situations are followed by a load alone, or by a runaway database.
    With `kind` there is one fault, and no load is drawn beside it.
    """
    fault, block = MachineFault.of(seed, kind=kind, flavor=flavor), (seed - 1) // len(KINDS)

    def loaded(each: MachineFault, turn: int) -> MachineFault:
        return replace(each, load=LOADS.get(load) if load else Load.of(turn, is_alone=each.kind == LOAD_ALONE))

    def following(kind: str, turn: int) -> MachineFault:
        return replace(MachineFault.of(seed, kind=kind, flavor=fault.flavor), has_leader=turn % 2 == 0)

    if kind:
        return [loaded(fault, seed - 1) if load or kind == LOAD_ALONE else fault]
    if fault.kind in _UNDER_LOAD:
        return [loaded(fault, block * len(_UNDER_LOAD) + _UNDER_LOAD.index(fault.kind))]
    if fault.kind in _BEFORE_LOAD and load != NO_LOAD:
        turn = block * len(_BEFORE_LOAD) + _BEFORE_LOAD.index(fault.kind)
        return [fault, loaded(following(LOAD_ALONE, turn), turn)]
    if fault.kind == LOCK:
        return [fault, following(RUNAWAY, block + block // 2)]
    return [fault]
