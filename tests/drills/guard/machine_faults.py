"""The fault of a machine, or the harmless situation, that a seed stands for. Pure."""

import random
from dataclasses import dataclass
from typing import Self

HANG, POWER_CUT, HANGING_DISK = FATAL = "hang", "power-cut", "hanging-disk"
STALL, IDLE, SLOW_DISK = "stall", "idle", "slow-disk"
SEMI_SYNC, BACKUP, LOCK, HUGE = BLOCKING = "semi-sync-wait", "backup-lock", "operator-lock", "huge-transaction"
KINDS = (HANG, IDLE, POWER_CUT, SEMI_SYNC, BACKUP, HANGING_DISK, LOCK, HUGE, SLOW_DISK, STALL)
FLAVORS = ("mysql", "mariadb")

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
    """Once the site has recovered, the candidate's machine has the same fault."""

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
            has_leader=(turn + turn // 2 + KINDS.index(kind) // 2) % 2 == 0,
            variant=variants[(turn + turn // 4) % len(variants)],
            seconds=draw.choice(_SECONDS.get(kind, (0.0,))),
            hits_candidate_too=kind in {*FATAL, STALL} and draw.random() < 0.3,
        )

    def __str__(self) -> str:
        parts = self.flavor, self.kind, self.variant, f"{self.seconds} s" if self.seconds else ""
        return f"{', '.join(filter(None, parts))}, {'with' if self.has_leader else 'without'} the leader"
