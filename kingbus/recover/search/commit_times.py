"""Computes the commit time of each binlog transaction at the relay's source; see docs/reference/transaction-times.md.

From MySQL 8.0.2 on, the GTID event has that time in microseconds. Older servers and MariaDB log only the second in
which the committing statement began, and a statement's duration. The time at which the relay received the transaction
corrects both: the commit cannot be later, nor much earlier if the relay was caught up.

Times are microseconds since 1970, and need not increase along the binlog.
"""

from dataclasses import dataclass
from typing import Final

import numpy as np
import numpy.typing as npt

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.arrays import Int64Array
from kingbus.mysql.binlog.event_types import MYSQL_ROW_EVENT_TYPES, TRANSACTION_START_TYPES
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES
from kingbus.mysql.binlog.packet_layout import PACKET_EVENT_OFFSET
from kingbus.mysql.statements.statement import QUERY_EVENT_TYPES
from kingbus.relay.log.contents import build_event_type_mask
from kingbus.relay.log.served_batch import DecodedEventBatch

MICROSECONDS_PER_SECOND: Final = 1_000_000
CLOCK_TOLERANCE_MICROSECONDS: Final = 2 * MICROSECONDS_PER_SECOND
"""A commit time in the binlog is trusted if it differs by at most this much from the time at which the relay received
the transaction, because the two servers' clocks may differ.
"""
_EXEC_TIME_OFFSET: Final = EVENT_HEADER_BYTES + 4
_START_EVENT_TYPE_MASK: Final = build_event_type_mask(*TRANSACTION_START_TYPES)
_EXEC_TIME_EVENT_TYPE_MASK: Final = build_event_type_mask(*QUERY_EVENT_TYPES)
_ROW_EVENT_TYPE_MASK: Final = build_event_type_mask(*MYSQL_ROW_EVENT_TYPES)

BoolArray = npt.NDArray[np.bool_]


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionTimes:
    """The commit and receipt times, in microseconds, of the transactions in a batch of binlog events. Each field is an
    array with one element per transaction.
    """

    commit_time: Int64Array
    latest_commit_time: Int64Array
    """The latest time at which each transaction can have been committed. It equals `commit_time` if the source logged
    microseconds. If the source logged only the second, it is the time at which the relay received the transaction, or
    else the end of that second.
    """
    logged_commit_time: Int64Array
    """Each transaction's commit time according to the binlog alone, without correction by the time at which the relay
    received it.
    """
    first: Int64Array
    """Each transaction's commit time on the server where it originated, or, if that is not logged, the time at which
    its committing statement began there.
    """
    was_replicated_to_source: BoolArray
    """Whether each transaction is known to have reached the relay's source by replication from another server."""
    may_have_committed_later: BoolArray
    """Whether the binlog shows only when each transaction's committing statement began, so that the real commit may be
    as late as `received_time`.
    """
    received_time: Int64Array
    """The time by which the relay had received the transaction; 0 if unknown."""
    arrival_time: Int64Array
    """When the transaction reached a relay that was caught up; 0 if unknown."""


def read_transaction_times(
    batch: DecodedEventBatch, packets: int, *, first: int = 0, file: FileRow | None = None
) -> TransactionTimes:
    """Return the estimated commit time of each transaction that starts in the batch's packets `first` to `packets` - 1,
    together with the logged and received times from which the estimate was made.

    Logged times are corrected by when the relay received the batch. The archive does not keep that time for each batch,
    so the time at which the binlog `file` was last received is used instead.
    """
    starts = batch.transaction_packets
    chosen = slice(np.searchsorted(starts, first), np.searchsorted(starts, packets))
    starts = starts[chosen]
    logged, original = batch.read_commit_times(starts)
    original = np.where(original > 0, original, logged)
    is_exact = logged > 0
    is_replicated, is_timed = original != logged, is_exact
    if not is_exact.all():
        begun, ended, has_end = _estimate_times_from_event_headers(batch, starts, packets)
        logged = np.where(is_exact, logged, ended * MICROSECONDS_PER_SECOND)
        original = np.where(is_exact, original, np.minimum(begun, ended) * MICROSECONDS_PER_SECOND)
        is_timed = is_exact | has_end
    seconds = batch.transaction_receive_times.received[chosen]
    seconds = np.where(seconds > 0, seconds, file.last_received if file is not None else 0)
    received = np.where(seconds > 0, (seconds + 1) * MICROSECONDS_PER_SECOND, 0)
    time = np.where(
        (received > 0) & (logged > received + CLOCK_TOLERANCE_MICROSECONDS), received - MICROSECONDS_PER_SECOND, logged
    )
    latest = np.where(is_exact & (time == logged), time, time + MICROSECONDS_PER_SECOND - 1)
    arrived = batch.transaction_receive_times.caught_up[chosen] * 1000
    if (is_fresh := arrived > 0).any():
        # If the commit time in the binlog is close to the time at which the relay received the transaction, prefer the
        # binlog's time. The archive lacks exact arrival times, and should give the same result.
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
        was_replicated_to_source=is_replicated,
        may_have_committed_later=~is_timed,
        received_time=received,
        arrival_time=arrived,
    )


def latest_commit_time(received_time: int) -> int:
    """Return the latest possible commit time, in microseconds, of a transaction that the relay had received by the Unix
    time `received_time`. The result allows for rounding and for a difference between the clocks.
    """
    return (received_time + 2) * MICROSECONDS_PER_SECOND + CLOCK_TOLERANCE_MICROSECONDS


def is_file_fully_committed_by(file: FileRow, following: FileRow | None, limit: int) -> bool:
    """Return whether all transactions in the binlog `file` were certainly committed by the time `limit`, in
    microseconds. `following` is the next file, if any.
    """
    if file.last_time * MICROSECONDS_PER_SECOND > limit:
        return False
    if file.last_received:
        return latest_commit_time(file.last_received) <= limit
    # The relay did not record when it received this binlog file. Use the start of the next file as the upper bound,
    # because the source had finished this file by then.
    if following is None or not following.first_time:
        return False
    return latest_commit_time(max(file.last_time, following.first_time)) <= limit


def is_file_clearly_after_time(file: FileRow, limit: int) -> bool:
    """Return whether all known timestamps of the binlog `file` are clearly after the time `limit`, in microseconds."""
    known = filter(None, (file.first_time, file.last_time, file.first_received))
    return min(known, default=0) * MICROSECONDS_PER_SECOND > limit + CLOCK_TOLERANCE_MICROSECONDS


def _estimate_times_from_event_headers(
    batch: DecodedEventBatch, starts: Int64Array, packets: int
) -> tuple[Int64Array, Int64Array, BoolArray]:
    """Estimate commit times in whole seconds from event headers, for transactions whose GTID events have no commit
    timestamp.

    Return three arrays: when each committing statement began, the last second in which the transaction is known to have
    run, and whether that second is its end. A statement's end is its timestamp plus `exec_time`, which is correct even
    on a replica or after SET TIMESTAMP.
    """
    begins = np.flatnonzero(batch.event_start_mask[:packets])
    places, types = (batch.packet_offsets[begins] + PACKET_EVENT_OFFSET, batch.event_types[begins])
    firsts = np.searchsorted(begins, starts)
    lasts = np.append(firsts[1:], len(begins)) - 1
    # Take each transaction's time from its GTID event, or, if it has none, from its last event, which is the commit.
    begun = batch.read_integers_at(places[np.where(_START_EVENT_TYPE_MASK[types[firsts]], firsts, lasts)], 4)
    numbers = np.arange(len(begins))
    query = np.maximum.accumulate(np.where(_EXEC_TIME_EVENT_TYPE_MASK[types], numbers, -1))[lasts]
    has_query = query >= firsts
    took = batch.read_integers_at(places[query] + _EXEC_TIME_OFFSET, 4).astype(np.int32).astype(np.int64)
    ended = batch.read_integers_at(places[query], 4) + took
    ended = np.where(took < 0, ended, np.maximum(begun, ended))
    rows = np.maximum.accumulate(np.where(_ROW_EVENT_TYPE_MASK[types], numbers, -1))[lasts]
    has_end = has_query & (query > rows)
    # A transaction's commit time is also reliable if its COMMIT began later than its last row change, because that
    # shows a separate COMMIT statement instead of a possibly long autocommit statement.
    has_end |= (rows >= firsts) & (begun > batch.read_integers_at(places[rows], 4))
    is_open = batch.batch_metadata.visible_transactions < len(batch.transaction_packets)
    if is_open and packets == batch.count:
        has_end[-1] = False
    return begun, np.where(has_query & (took != 0), ended, begun), has_end
