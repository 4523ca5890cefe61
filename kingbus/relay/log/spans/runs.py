"""Decides which small Raft log entries can be merged into a span (a group that readers take as one batch of events),
and builds the span's metadata. This module does no I/O.

Only entries with whole transactions are merged, so a span looks like the large batch that the relay stores when it
catches up with its source. Anything unusual stays separate: the start of a binlog file, a gap, a transaction in several
entries, an abandoned transaction, and events between transactions.
"""

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final

from kingbus.base.pb.record_pb2 import BatchRow
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.packet_layout import PACKET_EVENT_OFFSET
from kingbus.relay.log.served_rows import IndexedBatchMetadata
from kingbus.relay.state.fast_path_batches import SINGLE_GTID_INTERVAL_STRUCT

SPAN_BYTES: Final = 1 << 20
"""Small Raft log entries are merged for reading until the group (a span) has this many bytes, which is the size of a
single entry when the source is busy.
"""
SPAN_ENTRIES: Final = 8192
"""A group of Raft log entries that is merged for reading (a span) covers at most this many log indexes. Interleaved
entries of other replication channels count too, because a read must pass over them.
"""
SMALL_BYTES: Final = 256 << 10
"""Raft log entries of at least this many bytes are not merged with their neighbours for reading.
They are efficient to read alone, and can be sent to a replica straight from disk.
"""

_ENCODED_EMPTY_GTID_SET: Final = GtidSet().encode()

LogIndexAndBatchRow = tuple[int, BatchRow]
"""A Raft log entry's index, paired with the database row that describes its binlog events."""


def is_mergeable_entry(row: BatchRow) -> bool:
    """Return whether the Raft log entry with the metadata `row` may be merged with its neighbours for reading. It must
    be small, begin with a new transaction, and follow no missing binlog events.

    The caller must also check that the entry's last transaction ends within the entry.
    """
    return (
        row.bytes < SMALL_BYTES
        and not (row.first_transaction or row.begins_in_transaction or row.gap_before)
        # Require the stored bytes to match the range of binlog positions. They do not match if the batch of events was
        # truncated, or holds only part of a large event.
        and row.bytes == row.end_position - row.start_position + PACKET_EVENT_OFFSET * row.packets
    )


def can_entry_group_grow(size: int, first: int, last: int) -> bool:
    """Return whether a group of merged Raft log entries that has `size` bytes and begins at index `first` may grow up
    to index `last`.
    """
    return size < SPAN_BYTES and last - first < SPAN_ENTRIES


def can_merge_with_previous(before: BatchRow, row: BatchRow) -> bool:
    """Return whether the small batch of events `row` directly follows `before` in the same binlog file, and may be
    merged with it.
    """
    return (
        before.end_position == row.start_position
        and before.file == row.file
        # Do not merge anonymous transactions with transactions that have GTIDs. A batch is skipped for a replica that
        # has the batch's whole GTID set, which would wrongly skip the anonymous transactions too.
        and (before.gtids == _ENCODED_EMPTY_GTID_SET) == (row.gtids == _ENCODED_EMPTY_GTID_SET)
    )


def group_mergeable_entries(rows: Sequence[LogIndexAndBatchRow]) -> Iterator[tuple[list[LogIndexAndBatchRow], bool]]:
    """Divide the metadata of consecutive Raft log entries into groups that can be read at once.
    Yield (group, True) for small mergeable entries, and ([entry], False) for any other entry.

    The last item of `rows` is not yielded; it only shows whether the previous entry ends with a complete transaction.
    """
    run: list[LogIndexAndBatchRow] = []
    size = 0
    for stored, (_, following) in pairwise(rows):
        row = stored[1]
        joins = not following.begins_in_transaction and is_mergeable_entry(row)
        if run and not (
            joins and can_entry_group_grow(size, run[0][0], stored[0]) and can_merge_with_previous(run[-1][1], row)
        ):
            yield run, True
            run, size = [], 0
        if joins:
            run += (stored,)
            size += row.bytes
        else:
            yield [stored], False
    if run:
        yield run, True


def merge_small_entry_metadata(rows: Sequence[LogIndexAndBatchRow], after: int) -> list[IndexedBatchMetadata]:
    """Convert database rows that describe Raft log entries into `IndexedBatchMetadata` objects.
    Consecutive small entries after the log index `after` become one object, so that their binlog events are read at
    once.
    """
    alone = sum(index <= after for index, _ in rows[:-1])
    found = [IndexedBatchMetadata(*each) for each in rows[:alone]]
    for run, _ in group_mergeable_entries(rows[alone:]):
        if len(run) == 1:
            found.append(IndexedBatchMetadata(*run[0]))
        else:
            indexes, parts = zip(*run, strict=True)
            found.append(
                IndexedBatchMetadata(
                    indexes[-1], merge_batch_rows(parts), merged_from_index=indexes[0], entries=indexes
                )
            )
    return found + [IndexedBatchMetadata(*each) for each in rows[-1:]]


def merge_batch_rows(rows: Sequence[BatchRow]) -> BatchRow:
    """Merge the metadata of consecutive batches of binlog events into one row that describes them all."""
    start, end = rows[0].start_position, rows[-1].end_position
    packets = sum([row.packets for row in rows])
    return BatchRow(
        file=rows[0].file,
        start_position=start,
        end_position=end,
        packets=packets,
        gtids=_union_encoded_gtid_sets([row.gtids for row in rows]).encode(),
        bytes=end - start + PACKET_EVENT_OFFSET * packets,
    )


def _union_encoded_gtid_sets(encoded: Sequence[bytes]) -> GtidSet:
    """Return the union of binary-encoded GTID sets. In the common case that each set is one interval that continues the
    previous set, the sets are not decoded one by one.
    """
    found = GtidSet()
    if set(map(len, encoded)) == {SINGLE_GTID_INTERVAL_STRUCT.size}:
        counts, uuids, intervals, starts, stops = zip(
            *SINGLE_GTID_INTERVAL_STRUCT.iter_unpack(b"".join(encoded)), strict=True
        )
        if {*counts, *intervals} == {1} and len(set(uuids)) == 1 and starts[1:] == stops[:-1]:
            found.add(uuids[0], "", starts[0], stops[-1] - 1)
            return found
    for each in encoded:
        found.update(GtidSet.decode(each))
    return found
