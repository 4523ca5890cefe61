"""Remembers the name of every binlog file that the relay has ever served to replicas, as ranges of consecutive file
numbers.

No name may be served twice, so a name is remembered even after its file is purged. A source numbers its files
consecutively, so one range describes any number of files, and only a change of source begins new ranges.
"""

import re
from bisect import bisect_right, insort
from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple, Self

_NUMBERED_FILE_PATTERN: Final = re.compile(r"(.*\.)([0-9]{1,18})")


class BinlogNameRange(NamedTuple):
    """A range of consecutive binlog files from one source, whose names differ only in a number that rises by one."""

    first: str
    length: int
    epoch: int

    def name(self, offset: int) -> str:
        """Return the name of the binlog file that is `offset` files after the first file of this range."""
        (stem, digits), number = _split_name_pattern_and_number(self.first)
        return f"{stem}{number + offset:0{digits}}" if digits else stem

    def names(self) -> list[str]:
        """Return the names of all binlog files in this range of consecutively numbered files."""
        (stem, digits), first = _split_name_pattern_and_number(self.first)
        numbers = range(first, first + self.length)
        return [stem + str(number).zfill(digits) for number in numbers] if digits else [stem]


class UsedBinlogNames(Mapping[str, int]):
    """The names of all binlog files that the relay has ever served, oldest first, including purged files, so that no
    name is used twice.

    As a mapping, it gives for each name the file's epoch, a number that rises with each change of source.
    """

    def __init__(self, names: Iterable[tuple[str, int]] = ()) -> None:
        self.runs: list[BinlogNameRange] = []
        self.count = 0
        """How many binlog files the relay has ever had. Files are numbered from 1, so this is also the newest file's
        sequence number.
        """
        self.first_ordinals: list[int] = []
        """For each range of consecutively named binlog files in `runs`, the relay's sequence number (counted from 1) of
        the range's first file.
        """
        self._by_pattern: dict[tuple[str, int], list[tuple[int, int]]] = {}
        """An index for looking up a binlog file by name. It maps a base name and digit count, such as ("binlog.", 6),
        to a sorted list with the first file number and the list index of each range of consecutive files.
        """
        self._next_in_run: tuple[tuple[str, int], int] | None = None
        """The binlog file name that would continue the last range of consecutive files, split into parts: binlog.000043
        is (("binlog.", 6), 43).
        """
        for name, epoch in names:
            self.add(name, epoch)

    @classmethod
    def from_name_ranges(cls, runs: Iterable[BinlogNameRange]) -> Self:
        """Build the set of used binlog file names from ranges of consecutively numbered files, oldest first."""
        names = cls()
        for run in runs:
            names._add_name_range(run)
        return names

    def add(self, name: str, epoch: int) -> None:
        """Record the name of the newest binlog file, which must not have been used before. `epoch` is a number that
        rises with each change of source.
        """
        pattern, number = _split_name_pattern_and_number(name)
        if (pattern, number) != self._next_in_run or epoch != self.runs[-1].epoch:
            self._add_name_range(BinlogNameRange(name, 1, epoch))
            return
        last = self.runs[-1]
        self.runs[-1] = BinlogNameRange(last.first, last.length + 1, epoch)
        self.count += 1
        self._next_in_run = pattern, number + 1

    def _add_name_range(self, run: BinlogNameRange) -> None:
        pattern, number = _split_name_pattern_and_number(run.first)
        insort(self._by_pattern.setdefault(pattern, []), (number, len(self.runs)))
        self.runs.append(run)
        self.first_ordinals.append(self.count + 1)
        self.count += run.length
        self._next_in_run = pattern, number + run.length

    def ordinal(self, name: str) -> int:
        """Return the position of the binlog file `name` among all files that the relay has ever served, counting from
        1. Returns 0 if the name was never used.
        """
        pattern, number = _split_name_pattern_and_number(name)
        starts = self._by_pattern.get(pattern, ())
        following = bisect_right(starts, (number, len(self.runs)))
        if not following:
            return 0
        first_number, index = starts[following - 1]
        offset = number - first_number
        return self.first_ordinals[index] + offset if offset < self.runs[index].length else 0

    def find_name_range(self, ordinal: int) -> tuple[int, int]:
        """Locate the relay's `ordinal`-th binlog file (counting from 1) in `runs`, the list of ranges of consecutive
        file names. Returns the range's index and the file's offset within the range.
        """
        assert 0 < ordinal <= self.count, (ordinal, self.count)
        index = bisect_right(self.first_ordinals, ordinal) - 1
        return index, ordinal - self.first_ordinals[index]

    def name(self, ordinal: int) -> str:
        """Return the name under which replicas see the relay's `ordinal`-th binlog file, counting from 1."""
        index, offset = self.find_name_range(ordinal)
        return self.runs[index].name(offset)

    def list_name_ranges_before(self, ordinal: int) -> list[BinlogNameRange]:
        """Return the names of all binlog files before the relay's `ordinal`-th file, as ranges such as binlog.000001 to
        binlog.000900.
        """
        if ordinal <= 1:
            return []
        index, offset = self.find_name_range(ordinal - 1)
        return [*self.runs[:index], self.runs[index]._replace(length=offset + 1)]

    def __getitem__(self, name: str) -> int:
        if not (ordinal := self.ordinal(name)):
            raise KeyError(name)
        return self.runs[self.find_name_range(ordinal)[0]].epoch

    def __iter__(self) -> Iterator[str]:
        return (name for run in self.runs for name in run.names())

    def __len__(self) -> int:
        return self.count


class SourceFileCreationTimes(Mapping[str, int]):
    """Maps the name of each binlog file that was received from one source (in one epoch) to the file's creation time,
    for `ResumePoint.creation_time_by_stored_file`.

    `created` has the creation times of the files that are still stored. Purged files have the time 0, and are looked up
    in a copy of the file name ranges, because there may be millions of purged files.
    """

    def __init__(self, used: UsedBinlogNames, epoch: int, created: Mapping[str, int]) -> None:
        self._prefix = f"e{epoch}-"
        self._served = UsedBinlogNames.from_name_ranges(run for run in used.runs if run.epoch == epoch)
        self._created = created

    def __getitem__(self, name: str) -> int:
        if name in self._created:
            return self._created[name]
        is_plain = name in self._served and not name.startswith(self._prefix)
        if is_plain or self._prefix + name in self._served:
            return 0
        raise KeyError(name)

    def __iter__(self) -> Iterator[str]:
        names = (served.removeprefix(self._prefix) for served in self._served)
        return iter(dict.fromkeys([*names, *self._created]))

    def __len__(self) -> int:
        return sum(1 for _ in self)


def _split_name_pattern_and_number(name: str) -> tuple[tuple[str, int], int]:
    """Split a binlog file name into its pattern and its number: "binlog.000043" gives (("binlog.", 6), 43), where 6 is
    the number of digits. A name without a numeric suffix gives ((name, 0), 0).
    """
    found = _NUMBERED_FILE_PATTERN.fullmatch(name)
    return ((name, 0), 0) if found is None else ((found[1], len(found[2])), int(found[2]))
