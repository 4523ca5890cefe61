"""Accepted gaps: transactions that count as executed and purged, and lie between two files.

The file after a gap has the set as `missing_before`, and also in its `previous_gtids`. Until that
file begins, the set is the state's `accepted_gap`. So `purged` is what came before the first file,
and the gaps after it.
"""

from collections.abc import Sequence
from typing import Protocol

from kingbus.binlog.gtid import GtidSet
from kingbus.pb.record_pb2 import FileRow
from kingbus.state.contents import RelayContents


class Files(Protocol):
    """The part of a relay state that is used."""

    @property
    def files(self) -> Sequence[FileRow]: ...
    @property
    def purged(self) -> GtidSet: ...
    def previous_gtids(self, row: FileRow) -> bytes: ...


def missing_before(row: FileRow) -> GtidSet:
    """The gap between the previous file and this one; empty if there is none."""
    return GtidSet.decode(row.missing_before) if row.missing_before else GtidSet()


def before_files(state: Files) -> GtidSet:
    """The purged transactions that came before the first file: those that are in no later gap."""
    files = state.files
    if not files or not state.purged:
        return state.purged
    return state.purged.intersect(GtidSet.decode(state.previous_gtids(files[0])))


def executed_after(state: RelayContents, row: FileRow) -> GtidSet:
    """What was executed at the end of a file that is held, without a gap that follows it."""
    following = state.file(row.ordinal + 1)
    if following is None:
        return state.executed.subtract(state.accepted_gap)
    return GtidSet.decode(state.previous_gtids(following)).subtract(missing_before(following))
