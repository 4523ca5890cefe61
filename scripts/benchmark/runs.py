"""What all parts of a run share: recorded values, the order of turns, and progress messages."""

import contextlib
import mmap
import os
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from scripts.benchmark.figures import Load, Series

_WORKING_BYTES = 150 << 20
"""By about this much a node grows under load."""


@dataclass(slots=True, kw_only=True)
class Measured:
    """One part's values for each product, by its name; references belong to every product."""

    part: str
    series: dict[str, Series]
    load: Load = field(default_factory=Load)

    def tell(self, turn: int) -> None:
        """Print the last value of everything."""
        for product, series in self.series.items():
            told = ", ".join(f"{name} {each[-1].value:.2f}" for name, each in series.values.items())
            say(f"{self.part}: turn {turn + 1}: {product}: {told}")


def say(text: str) -> None:
    """Print progress on standard error."""
    print(f"bench: {text}", file=sys.stderr, flush=True)


def is_in_memory(directory: Path) -> bool:
    """Whether its file system has no disk."""
    words = ["stat", "--file-system", "--format=%T", str(directory)]
    return subprocess.check_output(words, text=True, timeout=60).strip() in {"tmpfs", "ramfs"}


def settle() -> None:
    """Flush pending writes, so that the next measurement does not pay for earlier ones."""
    os.sync()


def prepare_to_write(size: int, *, copies: int = 1) -> None:
    """Settle, then use and free the memory that so many processes need to write `size` bytes each.

    The host of a virtual machine may take back memory that was free for some seconds, and whoever touches it next waits
    for that. It would be the first of a turn; the second inherits its pages.
    """
    settle()
    free = os.sysconf("SC_AVPHYS_PAGES") * mmap.PAGESIZE
    # A log is a little larger than its events. More than is free would empty the page cache.
    pages = min(copies * (size * 9 // 8 + _WORKING_BYTES), free * 3 // 4) // mmap.PAGESIZE
    with mmap.mmap(-1, pages * mmap.PAGESIZE, flags=mmap.MAP_PRIVATE) as memory:
        with contextlib.suppress(OSError):  # a kernel without huge pages only takes longer
            memory.madvise(mmap.MADV_HUGEPAGE)
        memory[:: mmap.PAGESIZE] = bytes(pages)


def in_turn[T](things: Sequence[T], turn: int) -> list[T]:
    """In alternating order, turn by turn, so that none always comes first."""
    return list(things) if turn % 2 == 0 else list(reversed(things))


def shared_out(count: int, turns: int) -> list[int]:
    """A count divided among turns as evenly as it goes, the first ones getting more."""
    each, more = divmod(count, turns)
    return [each + (turn < more) for turn in range(turns)]
