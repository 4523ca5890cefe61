"""Runs a background task on each node that groups consecutive Raft log entries and stores a summary of each group in
the node's database.

A summary lets a binlog reader fetch the whole group (called a span) at once, or skip it in a search. The newest group's
summary is rewritten as the group grows, so only a few hundred entries normally lack a summary. Summaries that are lost
in a crash or a database rebuild are simply built again.
"""

from bisect import bisect_left
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import accumulate
from typing import Final

import trio

from kingbus.base import metrics
from kingbus.base.log import get_logger
from kingbus.base.pb.record_pb2 import BatchRow, FileRow, Span
from kingbus.base.tasks import next_aligned_wakeup_time
from kingbus.cluster.storage.errors import CorruptRecordError, FatalStorageError, StorageError
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.cluster.storage.state_store import StateStore
from kingbus.raft.errors import CompactedError, UnavailableError
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.log.contents import BinlogContentSummary, summarize_batch_contents
from kingbus.relay.log.event_forms import EventFormSightings
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import ReadOnlyChannelState
from kingbus.relay.log.spans.layout import SpanPacketLayout
from kingbus.relay.log.spans.reading import EntryGroupReader
from kingbus.relay.log.spans.runs import (
    LogIndexAndBatchRow,
    can_entry_group_grow,
    can_merge_with_previous,
    group_mergeable_entries,
    merge_batch_rows,
)

SUMMARY_POLL_SECONDS: Final = 1.0
STEP_ROWS: Final = 256
"""The background task that builds summaries for faster binlog reads and searches handles this many Raft log entries per
step, which takes a few milliseconds. With fewer small entries pending, it waits for more.
"""
SUMMARY_BYTES_PER_STEP: Final = 512 << 10
"""The background task that builds summaries for faster binlog reads and searches handles about this many bytes per
step, so that a step stays short even with large Raft log entries.
"""
BUSY_STEP_SIZE_DIVISOR: Final = 4
"""While new transactions arrive, the background task that builds binlog search summaries divides its step size by this
number, because each step takes the GIL away from the event loop.
"""
SMALL_BACKLOG_BYTES_MAX: Final = 16 << 20
"""If more than this many bytes of binlog still lack search summaries, the background task that builds them stops
reducing its step size for arriving transactions, because large steps are more efficient.
"""
HIGH_LOAD_BYTES_PER_SECOND: Final = 32 << 20
"""The background task that builds binlog search summaries pauses while the binlog grows by more than this many bytes
per second. The processor is then needed to store the events, and Raft log entries are large enough to read efficiently
anyway.
"""

_log = get_logger("replication")


@dataclass(frozen=True, slots=True, kw_only=True)
class _UnsavedEntryGroupSummary:
    """A not yet stored summary of the Raft log entries `first` to `last`, with which a binlog reader can fetch or skip
    them at once.

    `disk_layout` gives the entries' locations on disk. It is set only for a group of small entries, and only such a
    group can be extended.
    """

    after: int
    first: int
    last: int
    row: BatchRow
    has_only_whole_transactions: bool = False
    disk_layout: SpanPacketLayout | None = None
    contents: BinlogContentSummary | None = None


@dataclass(slots=True, kw_only=True)
class _SummaryProgress:
    """How far the background task has built read and search summaries for one replication channel's binlog: up to Raft
    log entry `index`, which ends at `file_and_position` (binlog file number and position).
    """

    state: ReadOnlyChannelState
    index: int = 0
    file_and_position: tuple[int, int] = (0, 0)
    newest_span: _UnsavedEntryGroupSummary | None = None
    stored_span_last_index: int = 0
    """The last Raft log index that the database's summary of `newest_span`, the still growing group of entries, covers.
    The next write replaces that summary. 0 if it has not been stored yet.
    """
    is_catching_up: bool = False
    """Whether the last step left storing `newest_span` to the next step."""


class EntryGroupSummaryBuilder:
    """A background task that groups consecutive Raft log entries and stores a summary of each group, so that binlog
    readers can fetch or skip a whole group at once.

    One object serves all replication channels. `may_write` returns whether the disk has space for the summaries.
    """

    def __init__(
        self,
        channels: Mapping[int, ChannelBinlogReader],
        *,
        database: StateStore,
        log: RaftLogStore,
        may_write: Callable[[], bool],
    ) -> None:
        self._channels = channels
        self._database = database
        self._log = log
        self._reader = EntryGroupReader(database, log)
        self._may_write = may_write
        self._progress: dict[int, _SummaryProgress] = {}
        self._failure = ""

    async def run(self) -> None:
        """Keep building the summaries that speed up binlog reads and searches for new Raft log entries, until
        cancelled. Raises FatalStorageError.
        """
        # On each start of this task, forget how far the binlog was summarized and reload that from the database,
        # because a failed run may not have stored its last summaries.
        self._progress = {}
        pacing = self._channels[0].pacing
        while True:
            until, backlog = (next_aligned_wakeup_time(SUMMARY_POLL_SECONDS), self._count_backlog_bytes())
            while (
                pacing.growth_bytes_per_second() < HIGH_LOAD_BYTES_PER_SECOND and (began := trio.current_time()) < until
            ):
                is_live = pacing.growth_bytes_per_second() > 0 and backlog < SMALL_BACKLOG_BYTES_MAX
                if not (size := await self.step(parts=BUSY_STEP_SIZE_DIVISOR if is_live else 1)):
                    break
                await (pacing.pause_to_match_log_growth if is_live else pacing.pause_after_background_step)(began, size)
            metrics.UNSUMMARIZED_BINLOG_BYTES.set(self._count_backlog_bytes())
            await trio.sleep_until(until)

    def _count_backlog_bytes(self) -> int:
        return sum(map(_count_unsummarized_bytes, self._progress.values()))

    async def step(self, *, rows_min: int = STEP_ROWS, parts: int = 1) -> int:
        """Build and store read and search summaries for the next Raft log entries of each replication channel, and
        return the number of binlog bytes covered.

        A channel with at most `rows_min` small pending entries is skipped. `parts` divides the step size.
        """
        self._progress = {
            number: progress
            for number, progress in self._progress.items()
            if number in self._channels and self._channels[number].state is progress.state
        }
        size = 0
        for number, channel in list(self._channels.items()):
            if channel.state.files and not channel.is_installing and self._may_write():
                size += await self._summarize_channel_entries(number, channel, rows_min, parts)
        return size

    async def _summarize_channel_entries(
        self, number: int, channel: ChannelBinlogReader, rows_min: int, parts: int
    ) -> int:
        state = channel.state
        try:
            if number not in self._progress:
                last = await channel.in_thread(partial(self._database.find_last_entry_group_summary, number))
                self._progress[number] = _progress_from_last_summary(state, last)
            progress, visible = self._progress[number], state.visible.index
            _skip_purged_entries(progress)
            is_small = _is_small_backlog(visible - progress.index, _count_unsummarized_bytes(progress), rows_min)
            if is_small and not progress.is_catching_up:
                return 0
            progress.is_catching_up = False
            files = _list_unsummarized_files(progress)[: STEP_ROWS + 1]
            crc = {file.ordinal: file.start.checksum_algorithm for file in files}
            drafts = await channel.in_thread(
                partial(self._build_entry_group_summaries, channel, progress, visible, crc, parts)
            )
        except CompactedError, UnavailableError:
            # A purge or a snapshot removed the Raft log entries while they were being summarized.
            return 0
        except FatalStorageError:
            raise
        except StorageError as error:
            self._log_read_error_once(error)
            return 0
        if not drafts:
            return 0
        newest = drafts[-1]
        size = sum(draft.row.bytes for draft in drafts)
        if progress.newest_span is not None and progress.newest_span.first == drafts[0].first:
            size -= progress.newest_span.row.bytes
        # Estimate the bytes that remain to be summarized. Assume none if this step did not reach its size limit: any
        # remaining bytes may belong to the newest Raft log entry, which cannot be summarized yet.
        left = _count_unsummarized_bytes(progress) - size if size >= SUMMARY_BYTES_PER_STEP // parts else 0
        # Storing a group means encoding all of it again, so small steps go on until less than one of them is left.
        is_caught_up = _is_small_backlog(visible - newest.last, left, rows_min // parts)
        due = drafts if is_caught_up or newest.disk_layout is None else drafts[:-1]
        notes = await channel.in_thread(partial(self._encode_summaries_for_database, due)) if due else []
        # Check that no purge, snapshot or channel removal has deleted the summarized Raft log entries meanwhile. There
        # must be no `await` between this check and the database write below.
        is_replaced = channel.state is not state or channel.is_installing or channel.removed
        if is_replaced or state.files[0].first_index > drafts[0].first or not self._may_write():
            return 0
        if notes:
            self._database.write_entry_group_summaries(number, notes, replaces=progress.stored_span_last_index)
            progress.stored_span_last_index = newest.last if due[-1] is newest else 0
        progress.index, progress.file_and_position = (newest.last, (newest.row.file, newest.row.end_position))
        progress.newest_span = newest if newest.disk_layout is not None else None
        progress.is_catching_up = len(due) < len(drafts)
        if progress.newest_span is None:
            progress.stored_span_last_index = 0
        return size

    def _build_entry_group_summaries(
        self, channel: ChannelBinlogReader, progress: _SummaryProgress, visible: int, crc: Mapping[int, int], parts: int
    ) -> list[_UnsavedEntryGroupSummary]:
        """Read the next Raft log entries of `channel`, divide them into groups that a binlog reader can fetch at
        once, and return a summary of each group. This call blocks.

        The result begins with the newest existing group if that can still be extended.
        """
        number, forms = channel.state.channel, channel.event_forms
        rows = self._database.read_batch_metadata_rows(number, progress.index + 1, STEP_ROWS // parts + 1)
        sizes = list(accumulate([row.bytes for _, row in rows]))
        count = bisect_left(sizes, SUMMARY_BYTES_PER_STEP // parts) + 1
        rows = [each for each in rows[: count + 1] if each[0] <= visible]
        rows_after = dict(zip((index for index, _ in rows), rows[1:], strict=False))
        drafts = [] if progress.newest_span is None else [progress.newest_span]
        after, size = progress.index, 0
        for run, is_small in group_mergeable_entries(rows):
            if run[0][1].file not in crc:
                break
            has_checksums = bool(crc[run[0][1].file])
            try:
                if is_small:
                    drafts[-1:] = self._add_entries_to_newest_group(drafts[-1:], after, run, has_checksums, forms)
                else:
                    following = rows_after[run[0][0]]
                    drafts.append(self._summarize_single_entry(after, run[0], following, has_checksums, forms))
            except CorruptRecordError as error:
                # These Raft log entries are damaged, so store their summary without a list of tables and go on. A
                # reader that needs the entries will report the damage itself.
                self._log_read_error_once(error)
                row = merge_batch_rows([each for _, each in run]) if is_small else run[0][1]
                drafts.append(_UnsavedEntryGroupSummary(after=after, first=run[0][0], last=run[-1][0], row=row))
            after, size = run[-1][0], size + sum([row.bytes for _, row in run])
        return drafts if size else []

    def _summarize_single_entry(
        self,
        after: int,
        stored: LogIndexAndBatchRow,
        following: LogIndexAndBatchRow,
        has_checksums: bool,
        forms: EventFormSightings,
    ) -> _UnsavedEntryGroupSummary:
        index, row = stored
        entries, _ = self._log.read_entries_with_end_offsets(index, index + 1, 0)
        batch = DecodedEventBatch(entries[0].data)
        forms.note(batch, row.packets, index, has_checksums=has_checksums)
        return _UnsavedEntryGroupSummary(
            after=after,
            first=index,
            last=index,
            row=row,
            has_only_whole_transactions=not (row.begins_in_transaction or following[1].begins_in_transaction),
            contents=summarize_batch_contents(batch, row.packets, has_checksums=has_checksums),
        )

    def _add_entries_to_newest_group(
        self,
        newest: list[_UnsavedEntryGroupSummary],
        after: int,
        run: Sequence[LogIndexAndBatchRow],
        has_checksums: bool,
        forms: EventFormSightings,
    ) -> list[_UnsavedEntryGroupSummary]:
        """Add the small Raft log entries `run` to the newest group of entries that binlog readers fetch at once, or
        start a new group if they do not fit.

        `newest` holds the summary of that group, or is empty. Return the summaries that replace `newest`.
        """
        indexes, rows = zip(*run, strict=True)
        layout, packets = self._reader.read_and_merge_entries(indexes)
        batch, first = layout.build_merged_batch(packets), indexes[0]
        contents = summarize_batch_contents(batch, batch.count, has_checksums=has_checksums)
        forms.note(batch, batch.count, first, has_checksums=has_checksums)
        for before in newest:
            if before.disk_layout is None or before.contents is None:
                break
            if can_entry_group_grow(before.row.bytes, before.first, indexes[-1]) and can_merge_with_previous(
                before.row, rows[0]
            ):
                newest, after, first = [], before.after, before.first
                rows, layout = ((before.row, *rows), before.disk_layout.concatenate_layout(layout, packets))
                contents = before.contents.union(contents)
        draft = _UnsavedEntryGroupSummary(
            after=after,
            first=first,
            last=indexes[-1],
            row=merge_batch_rows(rows) if len(rows) > 1 else rows[0],
            has_only_whole_transactions=True,
            disk_layout=layout,
            contents=contents,
        )
        return [*newest, draft]

    def _encode_summaries_for_database(self, drafts: Sequence[_UnsavedEntryGroupSummary]) -> list[tuple[Span, bytes]]:
        """Convert the summaries of groups of Raft log entries into database records. Each record is paired with the
        encoded disk locations of the group's entries, or with b"" if the group was not merged from several entries.
        """
        notes = []
        for draft in drafts:
            note = Span(
                after=draft.after,
                first_index=draft.first,
                last_index=draft.last,
                row=draft.row,
                is_whole=draft.has_only_whole_transactions,
            )
            if draft.contents is not None:
                note.contents = self._log.encrypt_span_summary(draft.contents.encode())
            layout = draft.disk_layout if draft.first < draft.last else None
            notes.append((note, b"" if layout is None else layout.encode()))
        return notes

    def _log_read_error_once(self, error: StorageError) -> None:
        if error.explain() != self._failure:
            self._failure = error.explain()
            _log.error(
                "part of the log cannot be read to build the summaries that speed up reads and searches",
                error=self._failure,
            )


def _is_small_backlog(rows: int, size: int, rows_min: int) -> bool:
    """Return whether so few Raft log entries (`rows`) and bytes (`size`) lack a search summary that the background task
    should wait for more before building one.
    """
    return rows <= rows_min and size < SUMMARY_BYTES_PER_STEP


def _progress_from_last_summary(state: ReadOnlyChannelState, last: Span | None) -> _SummaryProgress:
    if last is None:
        return _SummaryProgress(state=state)
    return _SummaryProgress(
        state=state, index=last.last_index, file_and_position=(last.row.file, last.row.end_position)
    )


def _skip_purged_entries(progress: _SummaryProgress) -> None:
    """If a purge has removed Raft log entries that the background task was still summarizing or had not reached, make
    the task continue at the oldest remaining binlog file.
    """
    file = progress.state.files[0]
    first = progress.index + 1 if progress.newest_span is None else progress.newest_span.first
    if first < file.first_index:
        progress.index, progress.file_and_position = (file.first_index - 1, (file.ordinal, file.cut_position))
        progress.newest_span, progress.stored_span_last_index = None, 0


def _list_unsummarized_files(progress: _SummaryProgress) -> Sequence[FileRow]:
    files = progress.state.files
    return files[max(progress.file_and_position[0] - files[0].ordinal, 0) :] if files else []


def _count_unsummarized_bytes(progress: _SummaryProgress) -> int:
    ordinal, position = progress.file_and_position
    size = 0
    for file in _list_unsummarized_files(progress):
        start = position if file.ordinal == ordinal else 0
        gaps = sum(gap.end - gap.start for gap in file.gaps if gap.start >= start)
        size += file.end_position - start - gaps
    return size
