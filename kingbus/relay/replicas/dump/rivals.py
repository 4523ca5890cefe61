"""Decides by the events whether an offset has a second meaning. `namesakes` has found the files that may give it one.

The relay's own copy answers where it can. For a part that the relay lacks, the source is asked.
"""

from contextlib import suppress

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.event_starts import Finding, SourceSight
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.header import EventHeader
from kingbus.mysql.protocol import errors
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE
from kingbus.relay.log.gtid_position import find_gtid_position_before
from kingbus.relay.log.served_rows import (
    PurgedWhileReadingError,
    ReadableBinlog,
    ReadOnlyChannelState,
    decode_cached_gtid_set,
)
from kingbus.relay.replicas.dump.file_heads import is_in_head, read_description
from kingbus.relay.replicas.dump.namesakes import Namesake
from kingbus.relay.replicas.dump.request import DumpRefusedError, LookAtSource, refused
from kingbus.relay.replicas.dump.start import DumpStartPosition
from kingbus.relay.state.source_variables import gtids_by_position


async def find_second_meaning(
    log: ReadableBinlog, begin: DumpStartPosition, look_at_source: LookAtSource
) -> DumpRefusedError | None:
    """Return the refusal for an offset that need not mean `begin`, or None if it has no other meaning."""
    if (announced := begin.announcement) is not None:
        previous = log.state.file(announced.ordinal)
        if previous is None or await read_last_event_type(log, previous) in {EventType.ROTATE, None}:
            return announced.refusal
    for rival in begin.rivals:
        if refusal := await _judge_namesake(log, begin, rival.namesake, rival.refusal, look_at_source):
            return refusal
    return None


async def _judge_namesake(
    log: ReadableBinlog, begin: DumpStartPosition, namesake: Namesake, refusal: DumpRefusedError, look: LookAtSource
) -> DumpRefusedError | None:
    file, position = namesake.file, begin.position
    is_held = file is not None and _has_position(file, position)
    if file is not None and is_held and not await is_event_start(log, file, position):
        return None
    sight = (
        await look(namesake.epoch, namesake.name, position) if namesake.is_at_source else SourceSight(Finding.NOT_SHOWN)
    )
    if await _has_same_meaning(log, begin, sight):
        return None
    if is_held or sight.finding is Finding.EVENT:
        return refusal
    if sight.finding is Finding.NO_EVENT or not namesake.is_nearby:
        return None
    if sight.finding is Finding.UNKNOWN:
        return refused(errors.unchecked_offset_error(refusal))
    # Every file has a head, so such a position was that server's too. Any other would be so only by chance, and to
    # refuse it would stop every reader that was away during the change.
    return refusal if not namesake.is_to_come and is_in_head(begin.file, position) else None


def _has_position(file: FileRow, position: int) -> bool:
    """Return whether the relay's copy of `file` shows what the source has at `position`."""
    is_skipped = any(gap.start < position < gap.end for gap in file.gaps)
    return not is_skipped and (file.closed or position <= file.end_position)


async def _has_same_meaning(log: ReadableBinlog, begin: DumpStartPosition, sight: SourceSight) -> bool:
    """Return whether the same transactions follow the offset in the source's file and in the relay's."""
    state, file = log.state, begin.file
    if begin.replaces_announced_file or sight.origin is None:
        return False
    if sight.gtids_before is not None and is_in_head(file, begin.position) and _has_only_gtids(state):
        return sight.gtids_before == decode_cached_gtid_set(state.previous_gtids(file))
    if sight.mariadb_position is not None:
        # A MariaDB replica logs events of the same size, so two servers' files can match for a long way.
        with suppress(PurgedWhileReadingError):
            if sight.mariadb_position == await find_gtid_position_before(log, file, begin.position):
                return True
    if state.files[-1].epoch > len(state.source_uuids):
        # A former source has taken over again, and this may be the very file that it sent before.
        with suppress(PurgedWhileReadingError):
            header = EventHeader.decode(await read_description(log, file))
            return sight.origin == (header.timestamp, header.server_id)
    return False


def _has_only_gtids(state: ReadOnlyChannelState) -> bool:
    source = state.source
    return source is not None and source.mode != FILE_POSITION_MODE and not gtids_by_position(source)


async def is_event_start(log: ReadableBinlog, file: FileRow, position: int) -> bool:
    """Return whether an event of `file` begins at `position`, or the next event to arrive will."""
    try:
        row = await log.find_row(file, position)
        if row is None:
            return False
        if position >= row.batch_row.end_position:
            return position in {row.batch_row.end_position, *(gap.end for gap in file.gaps)}
        batch = await log.read_outline(row)
    except PurgedWhileReadingError:
        # The reader gets that error when its stream starts.
        return False
    return batch.find_packet_at_position(position) is not None


async def read_last_event_type(log: ReadableBinlog, file: FileRow) -> int | None:
    """Return the type of the event at the end of `file`, or None if that is purged or was skipped."""
    with suppress(PurgedWhileReadingError):
        row = await log.find_row(file, file.end_position - 1)
        if row and row.batch_row.end_position == file.end_position:
            return int((await log.read_batch(row)).event_types[row.batch_row.packets - 1])
    return None
