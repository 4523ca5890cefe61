"""A second name for each file, for clients that order positions by the file's name.

Served names are unique, but after a change of source their numbers can fall and their stem can
change. Rising names have the stem of the first file and rise both as numbers and as text. The first
source's files keep their names; each later epoch puts three digits before the source's number:

    mysql-bin.000042, mysql-bin.102000003, mysql-bin.102000004, mysql-bin.103000001

They follow from the names of all files ever held, so nothing is stored for them. Clients keep them
in their checkpoints: the rule must never change.
"""

from bisect import bisect_left
from typing import Final, NamedTuple

from kingbus.pb.record_pb2 import FileRow
from kingbus.state.used_names import UsedNames

BLOCK: Final = 1_000_000
"""The size of the range of file numbers that is set aside for one epoch. A source with higher
numbers takes several blocks.
"""
FIRST_BLOCK: Final = 100
"""The first block of renumbered files. It gives numbers of nine digits, which are far above a
source's own numbers and still fit a 32-bit integer.
"""
_DIGITS_MAX: Final = 18


class _Run(NamedTuple):
    """Consecutive files whose rising names add `offset` to their numbers. With 0 they keep their
    served names.
    """

    epoch: int
    offset: int
    stem: str


_NO_RUN: Final = _Run(0, 0, "")


class RisingNames:
    """Maps the served file names in `used` to names that always sort upwards. `used` may keep
    growing.
    """

    def __init__(self, used: UsedNames) -> None:
        self.used = used
        self._starts: list[tuple[_Run, int]] = []
        """For each run of served names: the run and the rising number of its first file."""

    def of(self, file: FileRow) -> str:
        """Return the rising name of a stored or purged binlog file."""
        return _name_in(self._at(file.ordinal)[0], file.served_name)

    def after(self, file: FileRow, served_name: str) -> str:
        """Return the rising name of the file that the ROTATE event at the end of `file`
        announces.
        """
        return _name_in(self._run_after(file.ordinal, file.epoch, served_name), served_name)

    def at_source(self, epoch: int, name: str) -> str:
        """Return the rising name that the current source's file `name` has, or will get in
        `epoch`.
        """
        run, last = self._at(self.used.count)
        if run.epoch != epoch or _split(name)[1] + run.offset > last:
            run = self._run_after(self.used.count, epoch, name)
        return _name_in(run, name)

    def ordinal(self, name: str) -> int:
        """Return the ordinal of the file with this rising name, or 0 if there is none or it was not
        renamed.
        """
        stem, number = _split(name)
        if number < FIRST_BLOCK * BLOCK:
            return 0
        at = bisect_left(range(self.used.count), number, key=lambda each: self._at(each)[1])
        run, found = self._at(at)
        return at if run.offset and (run.stem, found) == (stem, number) else 0

    def served_name(self, name: str) -> str:
        """Translate a rising name to the file's served name. Any other name is returned
        unchanged.
        """
        ordinal = self.ordinal(name)
        return self.used.name(ordinal) if ordinal else name

    def is_ambiguous(self, file: FileRow) -> bool:
        """Return whether the file's served name could also mean a file of the first source that
        never arrived.
        """
        run, (stem, number) = self._at(file.ordinal)[0], _split(file.served_name)
        if not run.offset or stem != run.stem:
            return False
        ordinals = range(file.ordinal)
        first_renamed = bisect_left(ordinals, 1, key=lambda each: self._at(each)[0].offset)
        return number > self._at(first_renamed - 1)[1]

    def _at(self, ordinal: int) -> tuple[_Run, int]:
        """Return the run and the rising number of a file. Ordinal 0 is before the first file."""
        if not ordinal:
            return _NO_RUN, 0
        index, offset = self.used.locate(ordinal)
        while len(self._starts) <= index:
            self._starts.append(self._start_of(len(self._starts)))
        run, number = self._starts[index]
        return run, number + offset if self.used.runs[index].epoch else number

    def _start_of(self, index: int) -> tuple[_Run, int]:
        """Compute the run and the rising number of the first file in a run of served names."""
        name, _, epoch = self.used.runs[index]
        before = self.used.first_ordinals[index] - 1
        if not epoch:  # A restore has guessed these names.
            return self._at(before)
        run = self._run_after(before, epoch, name)
        return run, run.offset + _split(name)[1]

    def _run_after(self, ordinal: int, epoch: int, name: str) -> _Run:
        run, last = self._at(ordinal)
        stem, number = _split(name)
        if run == _NO_RUN:
            return _Run(epoch, 0, stem)
        if epoch == run.epoch and run.offset + number > last and (run.offset or stem == run.stem):
            return run
        # An epoch without files takes a block too, because a client's snapshot may have been given
        # a file name in it.
        if run.offset:
            block = last // BLOCK + max(1, epoch - run.epoch)
        else:
            as_text = int(f"{last:06}"[:3])
            block = max(FIRST_BLOCK, as_text, last // BLOCK) + epoch
        return _Run(epoch, block * BLOCK, run.stem)


def _name_in(run: _Run, name: str) -> str:
    return f"{run.stem}.{run.offset + _split(name)[1]}" if run.offset else name


def _split(name: str) -> tuple[str, int]:
    stem, _, digits = name.rpartition(".")
    is_number = digits.isascii() and digits.isdecimal() and len(digits) <= _DIGITS_MAX
    return (stem, int(digits)) if is_number else (name, 0)
