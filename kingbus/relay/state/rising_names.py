"""Gives each binlog file a second name that always sorts upwards, for change data capture (CDC) clients that compare
positions by file name.

After a change of source, the number in the ordinary file names can fall and the base name can change. The second names
keep the base name of the first file, and rise both as numbers and as text. The first source's files keep their names,
and each later source gets three more leading digits: mysql-bin.000042, mysql-bin.102000003, mysql-bin.102000004,
mysql-bin.103000001.

The names are computed from the list of all past file names, and are not stored. Clients keep them in their checkpoints,
so the rule must never change.
"""

import re
from bisect import bisect_left
from typing import Final, NamedTuple

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.relay.state.used_names import UsedBinlogNames

FILE_NUMBERS_PER_SOURCE_BLOCK: Final = 1_000_000
"""Binlog files are renumbered for CDC clients so that their names always sort upwards, and each new source gets a block
of this many file numbers. A source with higher numbers takes several blocks.
"""
FIRST_FILE_NUMBER_BLOCK: Final = 100
"""After a change of source, binlog files are renumbered for CDC clients, with a block of a million numbers for each
source. Blocks start at this value, which gives nine-digit numbers such as mysql-bin.102000003: far above a source's own
numbers, but still within a 32-bit integer.
"""
_FILE_NUMBER_DIGITS_MAX: Final = 18


class _RenumberedFileRange(NamedTuple):
    """A range of consecutive binlog files that are renumbered for CDC clients by adding `file_number_offset` to their
    numbers. With an offset of 0, the files keep their names.
    """

    epoch: int
    file_number_offset: int
    base_name: str


_EMPTY_FILE_RANGE: Final = _RenumberedFileRange(0, 0, "")


class MonotonicFileNames:
    """Gives each binlog file a second name that sorts after the names of all earlier files, even after a change of
    source, for clients that compare positions by file name.

    `used` lists the names of all files that the relay has had, and may keep growing.
    """

    def __init__(self, used: UsedBinlogNames) -> None:
        self.used = used
        self._starts: list[tuple[_RenumberedFileRange, int]] = []
        """One item for each range of consecutively numbered binlog files: the offset by which the range is renumbered
        for CDC clients, and the new number of the range's first file.
        """

    def get_renumbered_name(self, file: FileRow) -> str:
        """Return the name under which change data capture clients see this binlog file. The name sorts after the names
        of all earlier files, even across a change of source. The file may already be purged.
        """
        return _format_renumbered_name(self._get_range_and_renumbered_number(file.ordinal)[0], file.served_name)

    def get_next_renumbered_name(self, file: FileRow, served_name: str) -> str:
        """Return the name under which change data capture clients will see the binlog file that follows `file`, for the
        ROTATE event. `served_name` is that next file's ordinary name, which may need renumbering to keep names
        ascending.
        """
        return _format_renumbered_name(self._choose_next_file_range(file.ordinal, file.epoch, served_name), served_name)

    def renumber_source_file_name(self, epoch: int, name: str) -> str:
        """Translate the current source's binlog file name `name` into the always ascending name that change data
        capture clients see. The file need not have been received yet. `epoch` numbers the source's series of files.
        """
        run, last = self._get_range_and_renumbered_number(self.used.count)
        if run.epoch != epoch or split_base_name_and_number(name)[1] + run.file_number_offset > last:
            run = self._choose_next_file_range(self.used.count, epoch, name)
        return _format_renumbered_name(run, name)

    def ordinal(self, name: str) -> int:
        """Return the relay's sequence number (from 1) of the binlog file that change data capture clients see under the
        renumbered name `name`, such as mysql-bin.102000003. Returns 0 if `name` is not the renumbered name of any file.

        A file that is served without a prefix can also be named with it, as in e1-mysql-bin.000003.
        """
        prefix, _, plain = name.partition("-")
        if plain in self.used and prefix == f"e{self.used[plain]}" and name not in self.used:
            return self.used.ordinal(plain)
        stem, number = split_base_name_and_number(name)
        if number < FIRST_FILE_NUMBER_BLOCK * FILE_NUMBERS_PER_SOURCE_BLOCK:
            return 0
        at = bisect_left(
            range(self.used.count), number, key=lambda each: self._get_range_and_renumbered_number(each)[1]
        )
        run, found = self._get_range_and_renumbered_number(at)
        return at if run.file_number_offset and (run.base_name, found) == (stem, number) else 0

    def served_name(self, name: str) -> str:
        """Translate a renumbered binlog file name, such as mysql-bin.102000003, which change data capture clients see,
        into the name that replicas see for the same file. Any other name is returned unchanged.
        """
        ordinal = self.ordinal(name)
        return self.used.name(ordinal) if ordinal else name

    def is_served_name_ambiguous(self, file: FileRow) -> bool:
        """Return whether this binlog file's ordinary name could mean a different file to a CDC client that uses
        renumbered names.

        The first source's files keep their names. So if that source ended at binlog.000005, a later source's
        binlog.000006 could be mistaken for a file of the first source that never arrived.
        """
        run, (stem, number) = (
            self._get_range_and_renumbered_number(file.ordinal)[0],
            split_base_name_and_number(file.served_name),
        )
        if not run.file_number_offset or stem != run.base_name:
            return False
        ordinals = range(file.ordinal)
        first_renamed = bisect_left(
            ordinals, 1, key=lambda each: self._get_range_and_renumbered_number(each)[0].file_number_offset
        )
        return number > self._get_range_and_renumbered_number(first_renamed - 1)[1]

    def _get_range_and_renumbered_number(self, ordinal: int) -> tuple[_RenumberedFileRange, int]:
        """For the relay's `ordinal`-th binlog file, return the renumbering rule that applies, and the file number that
        change data capture clients see. An `ordinal` of 0 means that there is no file yet.
        """
        if not ordinal:
            return _EMPTY_FILE_RANGE, 0
        index, offset = self.used.find_name_range(ordinal)
        while len(self._starts) <= index:
            self._starts.append(self._compute_range_renumbering(len(self._starts)))
        run, number = self._starts[index]
        return run, number + offset if self.used.runs[index].epoch else number

    def _compute_range_renumbering(self, index: int) -> tuple[_RenumberedFileRange, int]:
        """Compute the renumbering for CDC clients of the `index`-th range of consecutively numbered binlog files.
        Returns the renumbering and the new number of the range's first file.
        """
        name, _, epoch = self.used.runs[index]
        before = self.used.first_ordinals[index] - 1
        # Binlog files without an epoch number are not renumbered and use up no numbers, because their names were only
        # guessed during a restore from an archive.
        if not epoch:
            return self._get_range_and_renumbered_number(before)
        run = self._choose_next_file_range(before, epoch, name)
        return run, run.file_number_offset + split_base_name_and_number(name)[1]

    def _choose_next_file_range(self, ordinal: int, epoch: int, name: str) -> _RenumberedFileRange:
        run, last = self._get_range_and_renumbered_number(ordinal)
        stem, number = split_base_name_and_number(name)
        if run == _EMPTY_FILE_RANGE:
            return _RenumberedFileRange(epoch, 0, stem)
        if (
            epoch == run.epoch
            and run.file_number_offset + number > last
            and (run.file_number_offset or stem == run.base_name)
        ):
            return run
        # Reserve a block of file numbers for every source, even a source that sent no binlog file. A CDC client may
        # already have been given a file name from that block as the position of its initial snapshot.
        if run.file_number_offset:
            block = last // FILE_NUMBERS_PER_SOURCE_BLOCK + max(1, epoch - run.epoch)
        else:
            as_text = int(f"{last:06}"[:3])
            block = max(FIRST_FILE_NUMBER_BLOCK, as_text, last // FILE_NUMBERS_PER_SOURCE_BLOCK) + epoch
        return _RenumberedFileRange(epoch, block * FILE_NUMBERS_PER_SOURCE_BLOCK, run.base_name)


class UnchangedFileNames(MonotonicFileNames):
    """Leaves every name as it is served, for a client that may be shown rising names later in its session."""

    def get_renumbered_name(self, file: FileRow) -> str:
        return file.served_name

    def get_next_renumbered_name(self, file: FileRow, served_name: str) -> str:  # noqa: ARG002
        return served_name

    def ordinal(self, name: str) -> int:  # noqa: ARG002
        return 0

    def is_served_name_ambiguous(self, file: FileRow) -> bool:  # noqa: ARG002
        return False


def _format_renumbered_name(run: _RenumberedFileRange, name: str) -> str:
    return (
        f"{run.base_name}.{run.file_number_offset + split_base_name_and_number(name)[1]}"
        if run.file_number_offset
        else name
    )


def is_made_by_relay(name: str) -> bool:
    """Return whether `name` has an epoch's prefix or a rising number, as it can if the source is another relay."""
    is_renumbered = split_base_name_and_number(name)[1] >= FIRST_FILE_NUMBER_BLOCK * FILE_NUMBERS_PER_SOURCE_BLOCK
    return is_renumbered or re.match(r"e[0-9]+-", name) is not None


def get_next_file_name(name: str) -> str:
    """Return the name of the binlog file that a server writes after the file `name`."""
    stem, _, number = name.rpartition(".")
    return f"{stem}.{int(number) + 1:0{len(number)}}" if number.isdecimal() else name


def split_base_name_and_number(name: str) -> tuple[str, int]:
    """Split "binlog.000043" into "binlog" and 43. A name without a number has the number 0."""
    stem, _, digits = name.rpartition(".")
    is_number = digits.isascii() and digits.isdecimal() and len(digits) <= _FILE_NUMBER_DIGITS_MAX
    return (stem, int(digits)) if is_number else (name, 0)
