"""Reads spans, which are groups of small Raft log entries that a reader takes as one batch. All functions here block.

The database stores where a span's packets lie on disk, but that record is never trusted: if the packets do not match
its checksum, the entries are read and verified one by one. That copes with a rewritten segment file, and reports real
damage.
"""

from collections.abc import Sequence
from functools import partial
from typing import Final

import numpy as np

from kingbus.base.crc import crc32
from kingbus.base.pb.record_pb2 import Span
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.cluster.storage.state_store import StateStore
from kingbus.raft.errors import CompactedError
from kingbus.raft.types import Entry
from kingbus.relay.log.contents import BinlogContentSummary
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import IndexedBatchMetadata
from kingbus.relay.log.spans.layout import SpanPacketLayout
from kingbus.relay.log.spans.runs import SPAN_BYTES, LogIndexAndBatchRow

GROUP_SUMMARIES_PER_READ: Final = 128
FOREIGN_ENTRIES_PER_GAP_MAX: Final = 8
"""When a replication channel's Raft log entries are interleaved with entries of other channels, one disk read passes
over up to this many unwanted entries, because that costs less than starting a second read.
"""


class EntryGroupReader:
    """Reads groups of small Raft log entries (spans) as single batches of binlog events, which is faster than reading
    each entry. This class is thread-safe.
    """

    def __init__(self, database: StateStore, log: RaftLogStore) -> None:
        self._database = database
        self._log = log

    def rows(
        self, channel: int, after_index: int, limit: int, *, join_after: int, visible_index: int
    ) -> tuple[list[LogIndexAndBatchRow], list[IndexedBatchMetadata]]:
        """Return the metadata of the binlog events after Raft log index `after_index`, as two consecutive lists.

        The first list describes single log entries, up to the first group of entries that has a stored summary and can
        be read at once. The second list describes such groups from there on. Only groups between the indexes
        `join_after` and `visible_index` are used.
        """
        first = max(after_index, join_after) + 1
        notes = self._database.spans(channel, first, min(limit, GROUP_SUMMARIES_PER_READ))
        notes = [note for note in notes if note.last_index < visible_index]
        if not notes:
            return self._database.read_batch_metadata_rows(channel, after_index + 1, limit), []
        stored: list[LogIndexAndBatchRow] = []
        if before := max(notes[0].after - after_index, 0):
            stored = self._database.read_batch_metadata_rows(channel, after_index + 1, min(limit, before))
            if len(stored) == limit and stored[-1][0] < notes[0].after:
                return stored, []
            stored = [each for each in stored if each[0] <= notes[0].after]
        noted = [self._build_group_batch_metadata(notes[0])]
        for note in notes[1:]:
            if note.after != noted[-1].index:
                break
            noted.append(self._build_group_batch_metadata(note))
        return stored, noted

    def find_span_containing(self, channel: int, index: int, *, before: int) -> IndexedBatchMetadata | None:
        """Return the metadata of the span (group of merged Raft log entries) that contains entry `index`.

        Returns None unless there is such a span and it ends before the index `before`.
        """
        note = self._database.find_last_entry_group_summary(channel, index) if index < before else None
        return self._build_group_batch_metadata(note) if note and index <= note.last_index < before else None

    def _build_group_batch_metadata(self, note: Span) -> IndexedBatchMetadata:
        return IndexedBatchMetadata(
            note.last_index,
            note.row,
            merged_from_index=note.first_index if note.first_index < note.last_index else 0,
            has_only_whole_transactions=note.is_whole,
            contents=partial(self._decode_contents_summary, note.contents),
        )

    def _decode_contents_summary(self, stored: bytes) -> BinlogContentSummary | None:
        opened = self._log.decrypt_span_summary(stored) if stored else None
        return None if opened is None else BinlogContentSummary.decode(opened)

    def read_span_batch(self, channel: int, row: IndexedBatchMetadata) -> DecodedEventBatch:
        """Read the group of small Raft log entries whose metadata is `row`, and return them as one batch of binlog
        events.

        Raises CompactedError if the entries were purged, and StorageError.
        """
        indexes = row.entries
        if not indexes:
            stored = self._database.read_entry_group_layout(channel, row.index)
            layout = None if stored is None else SpanPacketLayout.decode(stored)
            if layout is not None and layout.entry_indexes[0] == row.merged_from_index:
                packets = self._log.read_entry_payloads(
                    layout.entry_indexes, layout.packet_bytes_per_entry, layout.entry_end_offsets
                )
                if packets is not None and crc32(packets) == layout.crc:
                    return layout.build_merged_batch(packets)
                indexes = layout.entry_indexes.tolist()
            else:
                indexes = self._list_span_entry_indexes(channel, row)
        layout, packets = self.read_and_merge_entries(indexes)
        if len(packets) != row.batch_row.bytes:
            # The packets read do not have the recorded total size, because some of these Raft log entries were purged
            # during the read.
            raise CompactedError
        return layout.build_merged_batch(packets)

    def _list_span_entry_indexes(self, channel: int, row: IndexedBatchMetadata) -> list[int]:
        """List the indexes of the Raft log entries that make up the merged batch of binlog events `row`, by querying
        the database for each entry's metadata. Raises CompactedError if all were purged.
        """
        found: list[int] = []
        first = row.merged_from_index
        while first <= row.index and (rows := self._database.read_batch_metadata_rows(channel, first, 1024)):
            found += [index for index, _ in rows if index <= row.index]
            first = rows[-1][0] + 1
        if not found:
            raise CompactedError
        return found

    def read_and_merge_entries(self, indexes: Sequence[int]) -> tuple[SpanPacketLayout, bytes]:
        """Read the Raft log entries with these indexes and verify their checksums. Return where each entry's MySQL
        packets lie on disk, and all the packets concatenated.

        Raises CompactedError or StorageErrors.
        """
        wanted = np.array(indexes, np.int64)
        lasts = wanted[np.flatnonzero(np.diff(wanted, append=1 << 62) > FOREIGN_ENTRIES_PER_GAP_MAX)]
        entries: list[Entry] = []
        places: list[int] = []
        while len(entries) < len(wanted):
            first = int(wanted[len(entries)])
            last = int(lasts[lasts.searchsorted(first)])
            read, read_places = self._log.read_entries_with_end_offsets(first, last + 1, SPAN_BYTES)
            own = wanted[len(entries) : wanted.searchsorted(first + len(read))] - first
            entries += map(read.__getitem__, own.tolist())
            places += map(read_places.__getitem__, own.tolist())
        return SpanPacketLayout.from_log_entries(entries, places)
