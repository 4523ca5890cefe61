"""Stops a dump at an accepted gap, unless the replica has the gap's transactions.

Pure. A replica by file and position does not say what it has, so it is always stopped, and an
operator attaches it again after the gap.
"""

from itertools import pairwise
from typing import Final

from kingbus.binlog.gtid import GtidSet, GtidsHad, GtidsLeftOut
from kingbus.mysql import errors
from kingbus.pb.record_pb2 import FileRow
from kingbus.relay.served_rows import ServedState
from kingbus.replicas.dump.request import DumpRefusedError, DumpRequest, refused
from kingbus.state.gaps import missing_before
from kingbus.texts import plain

_SET_CHARS_MAX: Final = 250
"""A replica shows 512 characters of an error."""


def refusal_before(
    file: FileRow, had: GtidsLeftOut | None, *, may_be_stale: bool = False
) -> DumpRefusedError | None:
    """The error for a replica that is about to enter this file; `had` is None by position.

    If what it reported `may_be_stale`, it is made to connect again: an operator can add the set to
    a running replica, just as to the source.
    """
    missing = missing_before(file)
    if not missing or (had is not None and had.contains(missing)):
        return None
    if may_be_stale:
        return refused(errors.gap_ahead())
    if isinstance(had, GtidSet):
        missing = missing.subtract(had)
    named = plain(str(missing), _SET_CHARS_MAX)
    return refused(errors.gap_reached(named, file.served_name, by_position=had is None))


def refusal_at_gap(
    request: DumpRequest, had: GtidsHad | None, file: FileRow, state: ServedState
) -> DumpRefusedError | None:
    """The error for a dump that would start in this file, and needs nothing before a gap."""
    following = state.file(file.ordinal + 1)
    if following is None or not following.missing_before or request.until is not None:
        return None
    if had is None:
        is_there = request.position == file.end_position
    else:
        before = GtidSet.decode(state.previous_gtids(following))
        is_there = had.contains(before.subtract(missing_before(following)))
    return refusal_before(following, had) if is_there else None


def refusal_of_announced(request: DumpRequest, state: ServedState) -> DumpRefusedError | None:
    """The error for a file that is not held, if a ROTATE right before a gap would name it."""
    for file, following in pairwise(state.files):
        # If the source is not past that name, it may be a file that this node has yet to receive.
        if not following.missing_before or following.name < _next(file.name):
            continue
        served = state.served_name_after(file, _next(file.name))
        shown = request.rising_names().after(file, served) if request.rising_names else served
        if request.file_name in {served, shown}:
            return refusal_before(following, None)
    return None


def _next(name: str) -> str:
    """The name of the file that a server writes after this one."""
    stem, _, number = name.rpartition(".")
    return f"{stem}.{int(number) + 1:0{len(number)}}" if number.isdecimal() else name
