"""Finds the files that may give an offset a second meaning, because more than one source has used its file name.

The relay serves the first file of a name under that name, and a later source's file, its *namesake*, under another. A
reader that comes from the later source knows only the plain name, and so does one that has read the earlier file.
Nothing in a request tells the two apart. This module does no I/O; `rivals` looks at the events.
"""

from dataclasses import dataclass
from functools import partial
from typing import Final

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.mysql.protocol import errors
from kingbus.mysql.protocol.errors import MySQLError
from kingbus.relay.log.served_rows import ReadOnlyChannelState
from kingbus.relay.replicas.dump.file_heads import is_in_head
from kingbus.relay.replicas.dump.request import DumpRefusedError, DumpRequest, refused
from kingbus.relay.replicas.dump.unreceived_files import get_previous_file
from kingbus.relay.state.gaps import follows_accepted_gap, missing_before
from kingbus.relay.state.rising_names import get_next_file_name, split_base_name_and_number
from kingbus.relay.state.used_names import BinlogNameRange

NEARBY_FILES: Final = 100
"""A server that cannot show a file may have had it, if its number is this near to those that the relay has of it.
A managed primary begins so many files in eight hours.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Namesake:
    """The file `name` of the source of `epoch`, which has it or may have it."""

    name: str
    epoch: int
    is_at_source: bool
    """Whether that server is still the source, and so can be asked."""
    file: FileRow | None = None
    """The relay's copy, if it has one."""
    shown_name: str = ""
    """The name by which the reader can ask for it, or "" if it precedes all that the relay has of that source."""
    is_nearby: bool = True
    is_to_come: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class RivalOffset:
    """Says that the reader must get `refusal` if its position is also one of `namesake`."""

    namesake: Namesake
    refusal: DumpRefusedError


@dataclass(frozen=True, slots=True, kw_only=True)
class Announcement:
    """Says that the reader must get `refusal` if the former source's last file, `ordinal`, ends with a ROTATE event."""

    ordinal: int
    refusal: DumpRefusedError


def find_namesakes(request: DumpRequest, epoch: int, state: ReadOnlyChannelState) -> list[Namesake]:
    """List the files with the requested name that sources after `epoch` have, or may have: at most one for each.

    Those that the relay has come first, and among them the newest.
    """
    names, name = state.monotonic_file_names, request.file_name
    used, held, lacking = names.used, dict[int, Namesake](), dict[int, Namesake]()
    for run, ordinal in zip(reversed(used.runs), reversed(used.first_ordinals), strict=True):
        if run.epoch <= epoch:
            break
        offset = _find_offset_in_run(name, run)
        if offset is None or offset >= run.length + NEARBY_FILES:
            continue
        is_at_source = state.source is not None and state.source.epoch == run.epoch
        found = partial(Namesake, name=name, epoch=run.epoch, is_at_source=is_at_source)
        if 0 <= offset < run.length:
            if (file := state.file(ordinal + offset)) is not None and file.served_name != name:
                held.setdefault(run.epoch, found(file=file, shown_name=request.get_shown_name(file)))
        elif offset > 0:
            if is_at_source and ordinal + run.length > used.count:
                lacking[run.epoch] = found(shown_name=names.renumber_source_file_name(run.epoch, name), is_to_come=True)
        elif (is_at_source or offset >= -NEARBY_FILES) and not _may_be_same_server(run.epoch, state):
            lacking.setdefault(run.epoch, found(is_nearby=offset >= -NEARBY_FILES))
    return [*held.values(), *(each for each in lacking.values() if each.epoch not in held)]


def _may_be_same_server(epoch: int, state: ReadOnlyChannelState) -> bool:
    """Return whether the files before `epoch` are those of the same server: if it is the only one, or after a gap."""
    used = state.monotonic_file_names.used
    first = state.file(next(at for run, at in zip(used.runs, used.first_ordinals, strict=True) if run.epoch == epoch))
    if len(state.source_uuids) == 1 or first is None or not follows_accepted_gap(first):
        return len(state.source_uuids) == 1
    # A gap that stands for a new server's own transactions has the first GTIDs of that server.
    gap = missing_before(first)
    before = GtidSet.decode(state.previous_gtids(first)).subtract(gap).subtract(state.waived_gtids)
    return gap.uuids() <= before.uuids()


def _find_offset_in_run(name: str, run: BinlogNameRange) -> int | None:
    """Return how many files after the first of `run` the source's file `name` comes, or None for another base name."""
    stem, number = split_base_name_and_number(name)
    run_stem, first = split_base_name_and_number(run.first.removeprefix(f"e{run.epoch}-"))
    return number - first if stem == run_stem else None


def list_rivals(request: DumpRequest, file: FileRow, state: ReadOnlyChannelState) -> tuple[RivalOffset, ...]:
    """Return the later sources' files that the reader may mean instead of `file`.

    Raises DumpRefusedError if it may mean a former source's.
    """
    if request.file_name != file.name or not request.may_come_from_source:
        return ()
    _check_no_former_source_had_name(request, file, state)
    return _build_rivals(request, find_namesakes(request, file.epoch, state), f"e{file.epoch}-{file.name}")


def list_rivals_of_announced_name(
    request: DumpRequest, following: FileRow, state: ReadOnlyChannelState
) -> tuple[RivalOffset, ...]:
    """Return the later sources' files with the name of one that never came. `following` came in its place."""
    namesakes = find_namesakes(request, following.epoch - 1, state) if request.may_come_from_source else []
    others = [each for each in namesakes if each.file != following or following.gaps]
    return _build_rivals(request, others, request.get_unmistakable_name(following))


def _build_rivals(request: DumpRequest, namesakes: list[Namesake], former: str) -> tuple[RivalOffset, ...]:
    build = partial(errors.shared_binlog_name_error, request.file_name, former)
    return tuple(RivalOffset(namesake=each, refusal=refused(build(each.shown_name))) for each in namesakes)


def _check_no_former_source_had_name(request: DumpRequest, file: FileRow, state: ReadOnlyChannelState) -> None:
    """Refuse the plain name of a file that this reader is shown under another, if it may be a former source's."""
    shown, used = request.get_shown_name(file), state.monotonic_file_names.used
    if shown == file.name:
        return
    if formers := [name for epoch in range(file.epoch) if (name := f"e{epoch}-{file.name}") in used]:
        raise refused(errors.shared_binlog_name_error(file.name, formers[-1], shown))
    offsets = ((_find_offset_in_run(file.name, run), run.length) for run in used.runs if run.epoch < file.epoch)
    is_nearby = any(at is not None and -NEARBY_FILES <= at < length + NEARBY_FILES for at, length in offsets)
    if is_nearby and is_in_head(file, request.position):
        raise refused(errors.ambiguous_binlog_name_error(file.name, shown))


def find_announcement(request: DumpRequest, file: FileRow, state: ReadOnlyChannelState) -> Announcement | None:
    """Look for a former source that may have announced the name of `file` for a file that it never sent.

    A reader that stopped there has yet to get all files from that source's last one up to `file`.
    """
    if (request.file_name, request.position) != (file.name, FIRST_EVENT_POSITION) or not request.may_come_from_source:
        return None
    used = state.monotonic_file_names.used
    for ordinal in used.first_ordinals:
        last = get_previous_file(ordinal, state) if ordinal < file.ordinal else None
        if last is None or get_next_file_name(last.name) != file.name or used[used.name(ordinal)] == last.epoch:
            continue
        following = state.file(ordinal)
        former = request.get_unmistakable_name(following) if following is not None else ""
        error = errors.announced_name_error(file.name, former, request.get_unmistakable_name(file))
        return Announcement(ordinal=last.ordinal, refusal=refused(error))
    return None


def point_to_namesake(error: MySQLError, request: DumpRequest, epoch: int, state: ReadOnlyChannelState) -> MySQLError:
    """Return `error`, with the relay's name for the requested file if a source after `epoch` has sent such a file."""
    namesakes = find_namesakes(request, epoch, state)
    if not namesakes or namesakes[0].file is None:
        return error
    return errors.renamed_binlog_error(error, request.file_name, namesakes[0].shown_name)
