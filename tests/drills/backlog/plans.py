"""What a seed of `scripts/drill backlog` draws. Sizes are in bytes, rates in bytes a second."""

import random
from dataclasses import dataclass, replace
from typing import Self

from tests.support.installations import MARIADB, MYSQL_9

MIB = 1 << 20
RESERVE = 24 * MIB
SEGMENT_BYTES = FILE_BYTES = 2 * MIB
ROW_BYTES = MIB // 4
FORMS = ("healthy", "stalled", "semi-sync")
CRAWL_RATE = 0.4 * MIB
REPLICA_WAIT_SECONDS = 30
WORK_SECONDS = 20
"""What pulling, an election and applying may take on a busy machine."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """A backlog, its readers, and what happens while the relay catches up."""

    form: str
    server: str
    transactions: tuple[int, ...]
    archive_rate: float
    replica_rate: float
    leader_change: str
    """`none` with one node; `transfer` or `kill` with three."""
    change_at: float
    """The share of the backlog's files that the relay has when the leader changes."""
    crawls: bool = False
    """Whether the slow replica would need minutes. A fast replica then shows how long the relay waits."""
    archive_serves: bool = False

    @classmethod
    def of(cls, seed: int, form: str = "healthy") -> Self:
        """Draw a plan. Any six seeds in a row have each change of leader with both servers."""
        chance = random.Random(f"backlog {seed}")
        crawls = form == "healthy" and seed % 4 < 2
        backlog = chance.uniform(4 if crawls else 2, 10) * RESERVE
        share = chance.choice([0.05, 0.25, chance.uniform(0.3, 1), chance.uniform(1, 2)])
        sizes = [int(share * RESERVE) // ROW_BYTES * ROW_BYTES]
        while sum(sizes) < backlog:
            sizes.append(chance.randint(1, 4) * ROW_BYTES)
        chance.shuffle(sizes)
        plan = cls(
            form=form,
            server=(MYSQL_9, MARIADB)[seed % 2],
            transactions=tuple(sizes),
            archive_rate=backlog / chance.uniform(2, 14),
            replica_rate=backlog / chance.uniform(2, 14),
            leader_change=("kill", "none", "transfer")[seed % 3],
            change_at=chance.uniform(0.2, 0.7),
        )
        if crawls:
            return replace(plan, crawls=True, replica_rate=CRAWL_RATE, archive_serves=seed % 8 >= 4)
        if form == "healthy":
            return plan
        # The other forms are timed. An election would blur the time.
        return replace(plan, leader_change="none")

    @property
    def overflow(self) -> str:
        """`reserve-overflow`: the default, if the reserve holds three files as the manual asks."""
        return "stop" if 3 * (max(self.transactions) + FILE_BYTES) <= RESERVE else "exceed"

    @property
    def disk_bytes_max(self) -> float:
        """The most that a node may ever take. With `exceed`, one large file comes on top."""
        return RESERVE + (1.1 * max(self.transactions) if self.overflow == "exceed" else 0)

    @property
    def fast_seconds_max(self) -> float:
        """How long the fast replica may lack rows while the archive is level with it."""
        return WORK_SECONDS + (0 if self.archive_serves else REPLICA_WAIT_SECONDS)

    def __str__(self) -> str:
        readers = (
            f"{'serving ' * self.archive_serves}archive {self.archive_rate / MIB:.0f} MB/s, "
            f"replica {self.replica_rate / MIB:.1f} MB/s, leader change: {self.leader_change}"
        )
        return (
            f"{self.server}, backlog {sum(self.transactions) / RESERVE:.1f} reserves, largest "
            f"transaction {max(self.transactions) / RESERVE:.2f} ({self.overflow}), "
            f"{readers if self.form == 'healthy' else self.form}"
        )
