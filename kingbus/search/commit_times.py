"""The time of a transaction: when it became visible at the relay's source.

This is the only definition; docs/reference/transaction-times.md explains it. From MySQL 8.0.2 on, a
GTID event has that time in microseconds. Older servers and MariaDB log the second in which the
committing statement began, and for statements how long they took. The relay's receipt corrects
both: nothing was committed later, and nothing much earlier if the receiver was caught up.

Times are microseconds since 1970, and are read for all transactions of a batch at once. They need
not rise along the log.
"""

from dataclasses import dataclass
from typing import Final

import numpy as np
import numpy.typing as npt

from kingbus.binlog.arrays import Int64Array
from kingbus.binlog.errors import MalformedEventError
from kingbus.binlog.event_types import ROW_EVENT_TYPES, EventType
from kingbus.binlog.events import GTID_TIMESTAMP_BYTES, GTID_TIMESTAMP_OFFSET, Gtid
from kingbus.binlog.header import HEADER_BYTES
from kingbus.pb.record_pb2 import FileRow
from kingbus.relay.served_batch import PACKET_HEADER_BYTES, ServedBatch

MICROSECONDS_PER_SECOND: Final = 1_000_000
CLOCK_TOLERANCE_MICROSECONDS: Final = 2 * MICROSECONDS_PER_SECOND
"""Up to this difference, the clocks of source and relay count as equal."""
_EVENT_OFFSET_IN_PACKET: Final = PACKET_HEADER_BYTES + 1
_EXEC_TIME_OFFSET: Final = HEADER_BYTES + 4
_HAS_ORIGINAL_TIMESTAMP_BIT: Final = 1 << (8 * GTID_TIMESTAMP_BYTES - 1)
"""The highest bit of the commit timestamp, which says that the original server's commit timestamp
follows.
"""
_IS_NOT_GTID_EVENT: Final = np.ones(256, dtype=np.bool_)
_IS_NOT_GTID_EVENT[
    [EventType.GTID, EventType.ANONYMOUS_GTID, EventType.GTID_TAGGED, EventType.GTID_MARIADB]
] = False
_HAS_EXEC_TIME: Final = np.zeros(256, dtype=np.bool_)
_HAS_EXEC_TIME[[EventType.QUERY, EventType.QUERY_COMPRESSED, EventType.EXECUTE_LOAD_QUERY]] = True
_IS_ROW_EVENT: Final = np.zeros(256, dtype=np.bool_)
_IS_ROW_EVENT[list(ROW_EVENT_TYPES)] = True

BoolArray = npt.NDArray[np.bool_]


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionTimes:
    """The times of the transactions that start in a batch, with one array element per
    transaction.
    """

    commit_time: Int64Array
    latest_commit_time: Int64Array
    """The latest time at which each transaction can have been committed. It equals `commit_time` if
    the source logged microseconds. If the source logged only the second, it is the time at which
    the relay received the transaction, or else the end of that second.
    """
    logged_commit_time: Int64Array
    """The commit time according to the source's log alone, not corrected by the time of receipt."""
    first: Int64Array
    """The commit time on the original server, or when the committing statement began there."""
    is_replicated: BoolArray
    """Whether the transaction is known to have been committed on another server first."""
    may_have_committed_later: BoolArray
    """Whether only the start of the committing statement is known, so that the commit may be as
    late as `received_time`.
    """
    received_time: Int64Array
    """The time by which the relay had received the transaction; 0 if unknown."""


def commit_times(
    batch: ServedBatch, packets: int, *, first: int = 0, file: FileRow | None = None
) -> Int64Array:
    """Return the commit time, in microseconds, of each transaction that starts in the batch's
    packets `first` to `packets` - 1.

    Logged times are corrected by when the relay received the batch. The archive does not keep that
    time for each batch, so the time at which the binlog `file` was last received is used instead.
    """
    return read_transaction_times(batch, packets, first=first, file=file).commit_time


def read_transaction_times(
    batch: ServedBatch, packets: int, *, first: int = 0, file: FileRow | None = None
) -> TransactionTimes:
    """Return the estimated commit time of each transaction that starts in the batch's packets
    `first` to `packets` - 1, together with the logged and received times from which the estimate
    was made.
    """
    starts = batch.transaction_packets
    chosen = slice(np.searchsorted(starts, first), np.searchsorted(starts, packets))
    starts = starts[chosen]
    logged, original = _exact_commit_times(batch, starts)
    is_exact = logged > 0
    is_replicated, is_timed = original != logged, is_exact
    if not is_exact.all():
        begun, ended, has_end = _times_from_headers(batch, starts, packets)
        logged = np.where(is_exact, logged, ended * MICROSECONDS_PER_SECOND)
        original = np.where(is_exact, original, np.minimum(begun, ended) * MICROSECONDS_PER_SECOND)
        is_timed = is_exact | has_end
    seconds = batch.transaction_receive_times.received[chosen]
    seconds = np.where(seconds > 0, seconds, file.last_received if file is not None else 0)
    received = np.where(seconds > 0, (seconds + 1) * MICROSECONDS_PER_SECOND, 0)
    time = np.where(
        (received > 0) & (logged > received + CLOCK_TOLERANCE_MICROSECONDS),
        received - MICROSECONDS_PER_SECOND,
        logged,
    )
    latest = np.where(is_exact & (time == logged), time, time + MICROSECONDS_PER_SECOND - 1)
    arrived = batch.transaction_receive_times.caught_up[chosen] * 1000
    if (is_fresh := arrived > 0).any():
        # If the commit time in the binlog is close to the time at which the relay received the
        # transaction, prefer the binlog's time. The archive lacks exact arrival times, and should
        # give the same result.
        rounding = np.where(is_exact, 0, MICROSECONDS_PER_SECOND)
        agrees = (logged - CLOCK_TOLERANCE_MICROSECONDS <= arrived) & (
            arrived <= logged + rounding + CLOCK_TOLERANCE_MICROSECONDS
        )
        time = np.where(is_fresh, np.where(agrees, logged, arrived), time)
        latest = np.where(is_fresh, np.where(is_exact, time, np.maximum(time, arrived)), latest)
        is_timed = is_timed | is_fresh
    return TransactionTimes(
        commit_time=time,
        latest_commit_time=latest,
        logged_commit_time=logged,
        first=original,
        is_replicated=is_replicated,
        may_have_committed_later=~is_timed,
        received_time=received,
    )


def latest_commit_time(received_time: int) -> int:
    """Return the latest possible commit time, in microseconds, of a transaction that the relay had
    received by the Unix time `received_time`. The result allows for rounding and for a difference
    between the clocks.
    """
    return (received_time + 2) * MICROSECONDS_PER_SECOND + CLOCK_TOLERANCE_MICROSECONDS


def file_committed_by(file: FileRow, following: FileRow | None, limit: int) -> bool:
    """Return whether all transactions of a file were committed by the time `limit`."""
    if file.last_time * MICROSECONDS_PER_SECOND > limit:
        return False
    if file.last_received:
        return latest_commit_time(file.last_received) <= limit
    # The relay did not record when it received this binlog file. Use the start of the next file as
    # the upper bound, because the source had finished this file by then.
    if following is None or not following.first_time:
        return False
    return latest_commit_time(max(file.last_time, following.first_time)) <= limit


def file_started_after(file: FileRow, limit: int) -> bool:
    """Return whether the source began a file after the time `limit`, by every known timestamp."""
    known = filter(None, (file.first_time, file.last_time, file.first_received))
    return min(known, default=0) * MICROSECONDS_PER_SECOND > limit + CLOCK_TOLERANCE_MICROSECONDS


def _exact_commit_times(batch: ServedBatch, starts: Int64Array) -> tuple[Int64Array, Int64Array]:
    """Return the immediate and the original commit times in GTID events, or 0 where there is
    none.
    """
    places, types = batch.offsets[starts] + _EVENT_OFFSET_IN_PACKET, batch.event_types[starts]
    plain = (types == EventType.GTID) | (types == EventType.ANONYMOUS_GTID)
    at = places + GTID_TIMESTAMP_OFFSET
    has_time = plain & (at + GTID_TIMESTAMP_BYTES <= batch.offsets[starts + 1])
    immediate = np.where(has_time, batch.read_integers_at(at, GTID_TIMESTAMP_BYTES), 0)
    original = immediate
    if (has_original := immediate >= _HAS_ORIGINAL_TIMESTAMP_BIT).any():
        immediate = immediate & (_HAS_ORIGINAL_TIMESTAMP_BIT - 1)
        second = batch.read_integers_at(at + GTID_TIMESTAMP_BYTES, GTID_TIMESTAMP_BYTES)
        # Use the original timestamp only if it is set, because a replica of an older server logs 0.
        original = np.where(has_original & (second > 0), second, immediate)
    for number in np.flatnonzero(types == EventType.GTID_TAGGED).tolist():
        try:
            gtid = Gtid.decode(batch.event(int(starts[number])), crc_bytes=0)
        except MalformedEventError:
            continue
        immediate[number] = gtid.immediate_commit_microseconds
        original[number] = gtid.original_commit_microseconds or gtid.immediate_commit_microseconds
    return immediate, original


def _times_from_headers(
    batch: ServedBatch, starts: Int64Array, packets: int
) -> tuple[Int64Array, Int64Array, BoolArray]:
    """Estimate the times of transactions from event headers, in whole seconds.

    The results are when each committing statement began, the last second in which the transaction
    is known to have run, and whether that second is its end. A statement's `exec_time` is the
    server's clock minus the event's timestamp. So their sum is right on a replica too, and after
    SET TIMESTAMP.
    """
    begins = np.flatnonzero(batch.begins_event[:packets])
    places, types = batch.offsets[begins] + _EVENT_OFFSET_IN_PACKET, batch.event_types[begins]
    firsts = np.searchsorted(begins, starts)
    lasts = np.append(firsts[1:], len(begins)) - 1
    # Without a GTID event, only the last event shows when a transaction was committed.
    begun = batch.read_integers_at(
        places[np.where(_IS_NOT_GTID_EVENT[types[firsts]], lasts, firsts)], 4
    )
    numbers = np.arange(len(begins))
    query = np.maximum.accumulate(np.where(_HAS_EXEC_TIME[types], numbers, -1))[lasts]
    has_query = query >= firsts
    took = (
        batch.read_integers_at(places[query] + _EXEC_TIME_OFFSET, 4)
        .astype(np.int32)
        .astype(np.int64)
    )
    ended = batch.read_integers_at(places[query], 4) + took
    ended = np.where(took < 0, ended, np.maximum(begun, ended))
    rows = np.maximum.accumulate(np.where(_IS_ROW_EVENT[types], numbers, -1))[lasts]
    has_end = has_query & (query > rows)
    # A transaction's commit time is also reliable if its COMMIT began later than its last row
    # change, because that shows a separate COMMIT statement instead of a possibly long autocommit
    # statement.
    has_end |= (rows >= firsts) & (begun > batch.read_integers_at(places[rows], 4))
    is_open = batch.batch_metadata.visible_transactions < len(batch.transaction_packets)
    if is_open and packets == batch.count:
        has_end[-1] = False
    return begun, np.where(has_query & (took != 0), ended, begun), has_end
