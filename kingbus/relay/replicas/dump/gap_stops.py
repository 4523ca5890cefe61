"""Builds the errors that stop a replica at transactions that the relay never received (an accepted gap).

A replica that reports the gap's GTIDs as its own continues. A replica that uses file and position is always stopped, as
is every replica at a gap that no GTID set describes. The error then says where the log goes on, in the file names that
this replica sees. This module does no I/O.

A reader may also have to stop at a transaction of a new source; see `relay.state.reader_stops`.
"""

import math
from collections.abc import Sequence
from typing import Final

from kingbus.base.pb.command_pb2 import ReaderStop
from kingbus.base.pb.record_pb2 import BatchRow, FileRow
from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.binlog.gtid import GtidSet, ReplicaGtids, SkippedGtids
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.mysql.protocol import errors
from kingbus.relay.log.served_rows import ReadOnlyChannelState
from kingbus.relay.replicas.dump.request import DumpRefusedError, DumpRequest, refused
from kingbus.relay.replicas.dump.unreceived_files import find_file_after_unreceived
from kingbus.relay.state.gaps import missing_before
from kingbus.relay.state.reader_stops import describe_reader_stops

_QUOTED_GTID_SET_CHARS_MAX: Final = 250
"""The GTID set in an error message to a replica is cut to this many characters, because a replica shows only 512
characters of an error.
"""
DELIVERY_SECONDS: Final = 2.0
"""How long a connector gets to deliver its last rows before the error at a gap. At an error, Debezium drops the rows
that it has queued, and by default it takes them from that queue twice a second.
"""
_PAUSE_SECONDS_MIN: Final = 0.01

_REASON_CHARACTERS_MAX: Final = 250
"""A replica shows only 512 characters of an error."""


def list_pauses_before_error(request: DumpRequest, error: errors.MySQLError, silent_seconds: float) -> list[float]:
    """Return the pauses before `error` may end a stream that has been silent for so long. A heartbeat follows each.

    Debezium leaves a stream that is silent for little more than its heartbeat period, and can hang if the error arrives
    just then. So the heartbeats come twice as often as it has asked for, and the last one right before the error.
    """
    left = DELIVERY_SECONDS - silent_seconds
    has_queue = request.is_library and not request.non_blocking
    follows_rows = error.stop in {errors.DumpStopReason.GAP_REACHED, errors.DumpStopReason.READER_STOP}
    if not follows_rows or not has_queue or left <= 0:
        return []
    if not request.heartbeat_period_s:
        return [left]
    count = math.ceil(left / max(request.heartbeat_period_s / 2, _PAUSE_SECONDS_MIN))
    return [0.0] + [left / count] * count


def describe_file_start(request: DumpRequest, file: FileRow) -> str:
    """Return the first position at which this replica can attach in `file`, such as "binlog.000007, position 4"."""
    return f"{request.get_shown_name(file)}, position {max(file.cut_position, FIRST_EVENT_POSITION)}"


def error_for_gap_before_file(
    request: DumpRequest, file: FileRow, had: SkippedGtids | None, *, may_be_stale: bool = False
) -> DumpRefusedError | None:
    """Return the error that stops a replica before `file`, if it lacks the transactions of a gap there.

    `had` is the replica's GTIDs, or None if it attached by position. With `may_be_stale` the error only makes the
    replica reconnect and report its GTIDs again, because an operator may have added the missing GTIDs to the running
    replica.
    """
    if file.follows_gap:
        return refused(errors.gap_reached_error(describe_file_start(request, file)))
    missing = missing_before(file)
    if not missing or (had is not None and had.contains(missing)):
        return None
    if may_be_stale:
        return refused(errors.reconnect_after_accepted_loss_error())
    if isinstance(had, GtidSet):
        missing = missing.subtract(had)
    named = escape_and_truncate(str(missing), _QUOTED_GTID_SET_CHARS_MAX)
    place = describe_file_start(request, file)
    return refused(errors.lost_transactions_reached_error(named, place, by_position=had is None))


def error_for_start_at_gap(
    request: DumpRequest, had: ReplicaGtids | None, file: FileRow, state: ReadOnlyChannelState
) -> DumpRefusedError | None:
    """Return an error if the replica has read all that the relay has of `file`, and a gap comes next."""
    following = state.file(file.ordinal + 1)
    if following is None or request.until is not None:
        return None
    if had is None:
        is_there = request.position >= file.end_position
    elif following.missing_before:
        before = GtidSet.decode(state.previous_gtids(following))
        is_there = had.contains(before.subtract(missing_before(following)))
    else:
        return None
    return error_for_gap_before_file(request, following, had) if is_there else None


def error_for_file_in_gap(request: DumpRequest, state: ReadOnlyChannelState) -> DumpRefusedError | None:
    """Return an error if the replica asks for a binlog file that lies in a gap.

    The ROTATE event right before the gap names such a file, and so may the position of a snapshot.
    """
    found = find_file_after_unreceived(request.file_name, state)
    return None if found is None else error_for_gap_before_file(request, found.file, None)


def error_for_purged_file_before_gap(request: DumpRequest, state: ReadOnlyChannelState) -> DumpRefusedError | None:
    """Return an error if the replica asks for a purged binlog file, and the oldest stored file follows a gap."""
    first, names = state.files[0], state.monotonic_file_names
    ordinal = names.used.ordinal(names.served_name(request.file_name))
    if not (first.follows_gap and 0 < ordinal < first.ordinal):
        return None
    return refused(errors.file_before_gap_purged_error(describe_file_start(request, first)))


def select_stops_in_batch(
    stops: Sequence[ReaderStop], request: DumpRequest, file: FileRow, row: BatchRow
) -> list[ReaderStop]:
    """Return the stops in this batch that concern the reader's tables, in the order of the log."""
    tables = request.tables
    return [
        each
        for each in stops
        if (each.epoch, each.file_name) == (file.epoch, file.name)
        and row.start_position <= each.position < row.end_position
        and (tables is None or not each.table or tables.matches(each.schema, each.table))
    ]


def build_stop_error(stop: ReaderStop) -> DumpRefusedError:
    reason = describe_reader_stops([stop], _REASON_CHARACTERS_MAX)
    text = f"The next transaction could give this reader wrong rows: {reason}. `kingbus status` says how to go on"
    return refused(errors.fatal_dump_error(text, errors.DumpStopReason.READER_STOP))
