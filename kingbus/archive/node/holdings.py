"""Describes what one node sees in the archive, so that nodes can compare their views. Pure."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, Self

NO_END: Final = (0, 0)


@dataclass(frozen=True, slots=True)
class Holdings:
    """The ordinals of the whole files in an archive, and the ordinal and position at which it ends. False if empty."""

    files: frozenset[int] = frozenset()
    end: tuple[int, int] = NO_END

    def __bool__(self) -> bool:
        return bool(self.files) or self.end != NO_END

    def missing_from(self, other: Self) -> Holdings:
        """Return the part of these holdings that `other` lacks."""
        return Holdings(self.files - other.files, self.end if self.end > other.end else NO_END)

    def shared_with(self, other: Self) -> Holdings:
        """Return the part of these holdings that `other` has too."""
        return Holdings(self.files & other.files, min(self.end, other.end))

    def is_unrelated_to(self, other: Self) -> bool:
        """Tell whether these holdings are empty, or have files of which `other` has none."""
        return not self or (bool(self.files) and self.files.isdisjoint(other.files))


def pack_ordinals(ordinals: Iterable[int]) -> list[list[int]]:
    """Return the first and last number of each run of consecutive ordinals."""
    runs: list[list[int]] = []
    for ordinal in sorted(ordinals):
        if runs and runs[-1][1] == ordinal - 1:
            runs[-1][1] = ordinal
        else:
            runs.append([ordinal, ordinal])
    return runs


def unpack_ordinals(runs: Iterable[list[int]]) -> frozenset[int]:
    """Reverse `pack_ordinals`."""
    return frozenset(ordinal for first, last in runs for ordinal in range(first, last + 1))
