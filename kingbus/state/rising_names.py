"""A second name for each file, for clients that order positions by the file's name.

Served names are unique, but after a change of source their numbers can fall and their stem can
change. Rising names have the stem of the first file and rise both as numbers and as text. The first
source's files keep their names; each later epoch puts three digits before the source's number:

    mysql-bin.000042, mysql-bin.102000003, mysql-bin.102000004, mysql-bin.103000001

They follow from the names of all files ever held, so nothing is stored for them. Clients keep them
in their checkpoints: the rule must never change.
"""

from bisect import bisect_left
from collections.abc import Mapping
from itertools import islice
from typing import Final, NamedTuple

from kingbus.pb.record_pb2 import FileRow

BLOCK: Final = 1_000_000
"""The numbers that are set aside for an epoch. A source with higher ones takes several blocks."""
FIRST_BLOCK: Final = 100
"""Makes nine digits: far above a source's own numbers, and still a 32-bit integer."""
_DIGITS_MAX: Final = 18


class _Run(NamedTuple):
    """Consecutive files with `offset` added to their numbers; with 0 they keep their names."""

    epoch: int
    offset: int
    stem: str


_NO_RUN: Final = _Run(0, 0, "")


class RisingNames:
    """The rising names for `used`: each file's served name and epoch, in order. It may grow."""

    def __init__(self, used: Mapping[str, int]) -> None:
        self.used = used
        # By ordinal, which starts at 1.
        self._runs = [_NO_RUN]
        self._numbers = [0]

    def of(self, file: FileRow) -> str:
        """The name of a file that is or was held."""
        self._catch_up()
        return _name_in(self._runs[file.ordinal], file.served_name)

    def after(self, file: FileRow, served_name: str) -> str:
        """The name of the file that the ROTATE at the end of `file` announces."""
        self._catch_up()
        return _name_in(self._run_after(file.ordinal, file.epoch, served_name), served_name)

    def at_source(self, epoch: int, name: str) -> str:
        """The name that a file of the present source has, or gets when it arrives in `epoch`."""
        self._catch_up()
        run = self._runs[-1]
        if run.epoch != epoch or _split(name)[1] + run.offset > self._numbers[-1]:
            run = self._run_after(len(self.used), epoch, name)
        return _name_in(run, name)

    def ordinal(self, name: str) -> int:
        """The file with this rising name; 0 if there is none, or if it has kept its served name."""
        stem, number = _split(name)
        if number < FIRST_BLOCK * BLOCK:
            return 0
        self._catch_up()
        at = min(bisect_left(self._numbers, number), len(self.used))
        run = self._runs[at]
        return at if run.offset and (run.stem, self._numbers[at]) == (stem, number) else 0

    def served_name(self, name: str) -> str:
        """The served name of the file that a client with rising names calls `name`."""
        ordinal = self.ordinal(name)
        return next(islice(self.used, ordinal - 1, None)) if ordinal else name

    def is_ambiguous(self, file: FileRow) -> bool:
        """Whether its served name is also that of a first source's file that never arrived."""
        self._catch_up()
        run, (stem, number) = self._runs[file.ordinal], _split(file.served_name)
        if not run.offset or stem != run.stem:
            return False
        first_renamed = bisect_left(self._runs, 1, key=lambda each: each.offset)
        return number > self._numbers[first_renamed - 1]

    def _catch_up(self) -> None:
        known = len(self._runs) - 1
        if known == len(self.used):
            return
        for name, epoch in islice(self.used.items(), known, None):
            if epoch:
                run = self._run_after(len(self._runs) - 1, epoch, name)
                number = run.offset + _split(name)[1]
            else:  # a restore has guessed this name
                run, number = self._runs[-1], self._numbers[-1]
            self._runs.append(run)
            self._numbers.append(number)

    def _run_after(self, ordinal: int, epoch: int, name: str) -> _Run:
        run, last = self._runs[ordinal], self._numbers[ordinal]
        stem, number = _split(name)
        if run == _NO_RUN:
            return _Run(epoch, 0, stem)
        if epoch == run.epoch and run.offset + number > last and (run.offset or stem == run.stem):
            return run
        # An epoch without files takes a block too: a snapshot may have been given a name in it.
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
