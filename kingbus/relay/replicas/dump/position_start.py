"""Finds where a reader with a file name and a position starts, or why it is refused.

The rules follow MySQL's `Binlog_sender::check_start_file`. The functions raise DumpRefusedError, or
ReplicaAheadOfNodeError if the offset may still arrive. This module does no I/O.
"""

from dataclasses import replace

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.mysql.protocol import errors
from kingbus.mysql.protocol.errors import MySQLError
from kingbus.relay.log.served_rows import ReadOnlyChannelState
from kingbus.relay.replicas.dump.file_heads import find_skipped_start, may_yet_skip_start
from kingbus.relay.replicas.dump.gap_stops import (
    describe_file_start,
    error_for_file_in_gap,
    error_for_purged_file_before_gap,
    error_for_start_at_gap,
)
from kingbus.relay.replicas.dump.namesakes import (
    find_announcement,
    list_rivals,
    list_rivals_of_announced_name,
    point_to_namesake,
)
from kingbus.relay.replicas.dump.request import DumpRefusedError, DumpRequest, ReplicaAheadOfNodeError, refused
from kingbus.relay.replicas.dump.start import DumpStartPosition, explain_early_file
from kingbus.relay.replicas.dump.unreceived_files import find_file_after_unread_end, find_file_after_unreceived
from kingbus.relay.state.contents import may_repeat_received_transactions
from kingbus.relay.state.rising_names import get_next_file_name, is_made_by_relay


def find_start_at_name(request: DumpRequest, state: ReadOnlyChannelState) -> DumpStartPosition:
    """Find the start for a request that names a file."""
    file = state.find_file_by_name(request.file_name)
    if file is not None and request.rising_names:
        names = request.rising_names()
        # CDC connectors see renumbered binlog file names. If the source is another relay, its files can have names
        # of the same form, so first look the name up among the names that this relay gave out.
        if own := names.ordinal(request.file_name):
            file = state.file(own)
        elif request.gtid_set is None and names.is_served_name_ambiguous(file):
            raise refused(errors.ambiguous_binlog_name_error(file.served_name, names.get_renumbered_name(file)))
    if file is None:
        return _find_start_in_absent_file(request, state)
    try:
        rivals = list_rivals(request, file, state)
        if request.position == FIRST_EVENT_POSITION:
            _check_nothing_later_is_skipped(request, file, state)
    except DumpRefusedError as refusal:
        return refuse_start(request, file, refusal)
    begin = find_start_in_file(request, file, state)
    return replace(begin, rivals=rivals, announcement=find_announcement(request, file, state))


def refuse_start(request: DumpRequest, file: FileRow, refusal: DumpRefusedError) -> DumpStartPosition:
    """Raise `refusal`, or return a start that sends it after the first event of `file`.

    To locate a timestamp, Flink CDC reads the first event of each listed file, and hangs if that event never comes.
    """
    if request.position > FIRST_EVENT_POSITION or not request.is_connector or request.is_server:
        raise refusal
    return DumpStartPosition(file=file, position=FIRST_EVENT_POSITION, refusal=refusal)


def _find_start_in_absent_file(request: DumpRequest, state: ReadOnlyChannelState) -> DumpStartPosition:
    """Let a replica go on at the new source, if it waits at the start of a file that the former one only announced."""
    if refusal := error_for_file_in_gap(request, state) or error_for_purged_file_before_gap(request, state):
        raise refusal
    found = find_file_after_unreceived(request.file_name, state)
    if found is None or not found.is_next or found.file.cut_position or request.position != FIRST_EVENT_POSITION:
        following = find_file_after_unread_end(request.file_name, state) if request.rising_names else None
        unknown = _explain_unread_offset(errors.dump_file_not_found_error(), request, following)
        if following is None:
            unknown = explain_early_file(unknown, request.file_name, state)
        error = point_to_namesake(unknown, request, 0, state)
        raise ReplicaAheadOfNodeError(error) if error is unknown else refused(error)
    rivals = list_rivals_of_announced_name(request, found.file, state)
    return DumpStartPosition(
        file=found.file, position=FIRST_EVENT_POSITION, replaces_announced_file=True, rivals=rivals
    )


def find_start_in_file(request: DumpRequest, file: FileRow, state: ReadOnlyChannelState) -> DumpStartPosition:
    """Find the start at the requested position of `file`."""
    if request.position < FIRST_EVENT_POSITION:
        raise refused(errors.position_before_first_event_error())
    skipped = request.gtids_to_skip(request.select_needless_gtids(state))
    if at_gap := error_for_start_at_gap(request, skipped, file, state):
        raise at_gap
    if file.cut_position > request.position:
        if request.gtid_set is None:
            return _decide_start_in_purged_range(request, file)
        return DumpStartPosition(file=file, position=file.cut_position)
    if request.position > file.end_position and not _is_end_of_rewritten_rotate(request, file, state):
        error = errors.position_past_end_of_file_error()
        if not file.closed:
            raise ReplicaAheadOfNodeError(error)
        following = state.file(file.ordinal + 1)
        if following is not None and following.epoch != file.epoch:
            error = _explain_unread_offset(error, request, following)
        raise refused(point_to_namesake(error, request, file.epoch, state))
    _check_nothing_later_is_skipped(request, file, state)
    counted = _adjust_position_for_gaps(request, file)
    # Apply the corrected position only if the relay serves the file under a name of its own. Under the source's name, a
    # replica may have read the file directly from the source, and then its position may be right as it is.
    certain = counted if file.served_name != file.name else 0
    refusal = error_for_position_in_gap(request, file, counted)
    if refusal is not None and not certain:
        raise refusal
    return DumpStartPosition(file=file, position=request.position, gap_corrected_position=certain)


def _explain_unread_offset(error: MySQLError, request: DumpRequest, following: FileRow | None) -> MySQLError:
    """Add the cause and the way on to the refusal of an offset that the relay never reached at a former source.

    `following` is the next source's first file. It has the transactions after the offset, but under other positions,
    and after some that the reader has. A replica cannot take those twice.
    """
    if following is None or following.cut_position or request.is_server:
        return error
    return errors.unread_offset_error(error, describe_file_start(request, following))


def must_wait_for_skipped_start(request: DumpRequest, state: ReadOnlyChannelState, now: float) -> bool:
    """Return whether the offset cannot be judged until a new relay knows how much of its first file it skips."""
    file = state.find_file_by_name(request.file_name)
    if file is None or request.file_name != file.name or request.gtid_set or request.position > file.end_position:
        return False
    may_be_refused = request.position > FIRST_EVENT_POSITION or request.may_come_from_source
    return may_be_refused and may_yet_skip_start(file, state, now)


def _check_nothing_later_is_skipped(request: DumpRequest, file: FileRow, state: ReadOnlyChannelState) -> None:
    """Refuse an offset under a source's name for `file`, if the relay has skipped later transactions of that source.

    A reader that got this offset at the source needs them. One that got it from the relay does not.
    """
    if request.gtid_set or request.file_name != file.name:
        return
    last = None
    if file.ordinal > 1:
        if request.may_come_from_source and not is_made_by_relay(file.name):
            last = _find_end_of_overlap(file, state)
        skipped = last.gaps[-1] if last is not None else None
        if last is None or skipped is None or (last.ordinal, skipped.start) < (file.ordinal, request.position):
            return
    else:
        skipped = find_skipped_start(file)
        if skipped is None or request.position > skipped.start:
            return
        if request.position == FIRST_EVENT_POSITION and not request.may_come_from_source:
            return
    shown, own = request.get_shown_name(file), request.get_unmistakable_name(file)
    end_name = request.get_shown_name(last) if last is not None else ""
    raise refused(errors.skipped_start_error(shown, request.position, skipped.end, end_name, own))


def _find_end_of_overlap(file: FileRow, state: ReadOnlyChannelState) -> FileRow | None:
    """Return the last file from `file` on in which the relay has skipped what it had from a former source, or None.

    A new source sends its log from its first statement of its own, which may be many files before it took over.
    """
    last = None
    while may_repeat_received_transactions(file):
        last = file if file.gaps else last
        following = state.file(file.ordinal + 1)
        # The epoch stays at a change behind a source that is a relay, so the names must follow each other too.
        if following is None or (following.epoch, following.name) != (file.epoch, get_next_file_name(file.name)):
            break
        file = following
    return last


def _is_end_of_rewritten_rotate(request: DumpRequest, file: FileRow, state: ReadOnlyChannelState) -> bool:
    """Return whether the position is where `file` ends for a client whose last ROTATE has a longer name in it.

    A relay of this relay resumes there, if it has stored that ROTATE but not the next file.
    """
    name = get_next_file_name(file.name)
    shown = state.get_next_served_file_name(file, name)
    if request.rising_names is not None:
        shown = request.rising_names().get_next_renumbered_name(file, shown)
    return file.closed and request.position == file.end_position + len(shown) - len(name)


def _decide_start_in_purged_range(request: DumpRequest, file: FileRow) -> DumpStartPosition:
    """Decide how to serve a client that asks for a position in the purged beginning of the oldest binlog file.

    A CDC connector expects every listed file to open, so at position 4 it gets the file's header and then an error, or
    the oldest stored event if it named no file. All other requests raise DumpRefusedError.
    """
    if not request.is_connector or request.is_server:
        raise refused(errors.dump_file_not_found_error())
    text = (
        f"{request.get_shown_name(file)} is purged up to position {file.cut_position}. Take a new "
        "snapshot, or start at that position to go without the changes before it"
    )
    refusal = refused(errors.fatal_dump_error(text))
    if not request.file_name and request.position == FIRST_EVENT_POSITION:
        # The client named no file, so start at the oldest event that is still stored.
        return DumpStartPosition(file=file, position=file.cut_position)
    return refuse_start(request, file, refusal)


def _adjust_position_for_gaps(request: DumpRequest, file: FileRow) -> int:
    """Return the corrected binlog position for a replica that counts its position by adding up event lengths, by adding
    the sizes of the file's parts that the relay never received. Return 0 if no correction applies.

    Earlier kingbus versions announced such a missing part only with a heartbeat, which these replicas ignore.
    """
    if not request.sums_event_lengths_for_position:
        return 0
    position = request.position
    for gap in file.gaps:
        if position > gap.start:
            position += gap.end - gap.start
    return position if request.position < position <= file.end_position else 0


def error_for_position_in_gap(request: DumpRequest, file: FileRow, counted: int = 0) -> DumpRefusedError | None:
    """Return error 1236 if the position is in a part of the file that the relay never received."""
    for gap in file.gaps:
        if gap.start < request.position < gap.end:
            name = request.get_shown_name(file)
            return refused(_build_gap_position_error(name, request.position, gap.start, gap.end, counted))
    return None


def _build_gap_position_error(name: str, position: int, start: int, end: int, counted: int) -> MySQLError:
    text = (
        f"Client requested source to start replication from position {position} of "
        f"{name}, but this relay lacks the file from {start} to {end}"
    )
    if counted:
        text += f"; a replica that followed the relay up to there is at {counted}"
    return errors.fatal_dump_error(text)
