"""Finds the transactions that match a search in one binlog file, one batch of events at a time. The code does no I/O,
so it may run in a thread.

Irrelevant events are skipped in bulk. A transaction that continues in the next batch is buffered until it ends or is
known to match.
"""

import time
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

import numpy as np
import numpy.typing as npt

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.arrays import Int64Array
from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.gtid import GtidSet, format_gtid
from kingbus.recover.search.commit_times import (
    CLOCK_TOLERANCE_MICROSECONDS,
    BoolArray,
    read_transaction_times,
)
from kingbus.recover.search.connections import CONNECTION_ID_NOT_LOGGED, CONNECTION_ID_NOT_READ, read_connection_ids
from kingbus.recover.search.criteria import FoundTransaction, SearchCriteria
from kingbus.recover.search.descriptions import TableMapCache, TransactionSummary
from kingbus.recover.search.file_scan import binlog_position_of_packet, trim_to_transaction_end
from kingbus.recover.search.prefilter import CandidateEventFinder
from kingbus.relay.log.served_batch import PACKET_HEADER_BYTES, PACKET_PAYLOAD_MAX, DecodedEventBatch
from kingbus.relay.log.served_rows import IndexedBatchMetadata

KEPT_BYTES_MAX: Final = 64 << 20
"""The maximum number of bytes of a large transaction that a search buffers unparsed while it does not yet know whether
the transaction matches. If the transaction matches only after that, its number of rows is reported as unknown.
"""
TRANSACTIONS_PER_GIL_RELEASE: Final = 32
"""The search thread releases the GIL after parsing this many transactions, which take a few milliseconds, so that the
event loop can run.
"""

_PacketRange = tuple[DecodedEventBatch, int, int]
"""A slice of a batch of binlog packets, as (batch, index of the first packet, index after the last packet)."""


@dataclass(slots=True, kw_only=True)
class _PartlyReadTransaction:
    """A transaction whose first binlog events a search has read, but whose last event the search has not
    reached yet.
    """

    gtid: str
    time: int
    position: int
    description: TransactionSummary
    has_candidate_events: bool = False
    kept: list[_PacketRange] = field(default_factory=list)
    unparsed_bytes: int = 0


class BinlogFileSearcher:
    """Searches one binlog file for transactions that match `criteria`. `tables` caches parsed TABLE_MAP events, and is
    shared by all files of a search.
    """

    def __init__(
        self,
        file: FileRow,
        criteria: SearchCriteria,
        tables: TableMapCache,
        criteria_at: Callable[[int, int], SearchCriteria] | None = None,
    ) -> None:
        """Create a scanner for one binlog file. `criteria_at(file_ordinal, position)` returns the search criteria with
        the names that renamed tables had at that point of the binlog.
        """
        self._criteria_at = criteria_at or (lambda _ordinal, _position: criteria)
        self._file = file
        self._criteria = criteria
        self._tables = tables
        self._crc_bytes = CRC_BYTES if file.start.checksum_algorithm else 0
        self._relevant = CandidateEventFinder(criteria, crc_bytes=self._crc_bytes)
        self._has_window = criteria.since is not None or criteria.until is not None
        self._open: _PartlyReadTransaction | None = None
        self.is_past = False
        """Whether the search has passed the end of the requested time range, so that the rest of this binlog file can
        be skipped.
        """
        self.unnamed = 0
        """The number of transactions that were left out of a search by connection id only because their events do not
        record a connection id.
        """
        self.cut: list[str] = []
        """The transactions that may have been missed, because a statement was too long to be searched whole."""

    def scan_batch(self, row: IndexedBatchMetadata, batch: DecodedEventBatch, limit: int) -> list[FoundTransaction]:
        """Scan the next batch of events of the binlog file, and return up to `limit` transactions that match the search
        and end in this batch.
        """
        count = row.batch_row.packets
        starts = batch.transaction_packets
        starts = starts[starts < count]
        relevant = self._relevant.find_candidate_packets(batch, count)
        found: list[FoundTransaction] = []
        if self._open is not None:
            stop = int(starts[0]) if len(starts) else count
            self._open.has_candidate_events |= relevant is None or bool((relevant < stop).any())
            self._add_packets_to_transaction(self._open, (batch, 0, stop))
            if not batch.batch_metadata.closes_transaction:
                return found
            found += self._build_result_if_matching(self._open, batch, stop)
            self._open = None
        matters = np.ones(len(starts), dtype=np.bool_)
        closed = len(starts) - self._last_transaction_continues(batch, count)
        if relevant is not None:
            matters = np.zeros(len(starts) + 1, dtype=np.bool_)
            matters[np.searchsorted(starts, relevant, side="right")] = True
            matters = matters[1:]
        if self._criteria.min_rows and closed > 0:
            matters[:closed] &= self._relevant.may_have_enough_rows(batch, starts, count)[:closed]
        if not (matters.any() or self._has_window) and closed == len(starts):
            return found
        allowed = self._filter_by_position_time_and_gtid(batch, starts, count)
        if self._criteria.connection and closed > 0:
            self._filter_by_connection_id(batch, starts, count, allowed[:closed], matters[:closed])
        stops = [*starts[1:].tolist(), count]
        selected = np.flatnonzero((matters & allowed)[:closed]).tolist()
        times = read_transaction_times(batch, count, file=self._file).commit_time if selected else starts
        gtids = _format_gtids_of_transactions(batch, selected)
        for turn, (number, gtid) in enumerate(zip(selected, gtids, strict=True)):
            if len(found) >= limit:
                return found
            if turn % TRANSACTIONS_PER_GIL_RELEASE == 0:
                # Release the GIL from this search thread, because the event loop would otherwise wait up to 5 ms for
                # it.
                time.sleep(0)
            start = int(starts[number])
            begun = self._start_reading_transaction(batch, start, gtid, int(times[number]))
            begun.has_candidate_events = True
            self._add_packet_events_to_summary(begun.description, (batch, start, stops[number]))
            found += self._build_result_if_matching(begun, batch, stops[number])
        if closed < len(starts) and allowed[-1]:
            last = int(starts[-1])
            (committed,) = read_transaction_times(batch, count, first=last, file=self._file).commit_time.tolist()
            (gtid,) = _format_gtids_of_transactions(batch, [len(starts) - 1])
            self._open = self._start_reading_transaction(batch, last, gtid, committed)
            self._open.has_candidate_events = bool(matters[-1])
            self._add_packets_to_transaction(self._open, (batch, last, count))
        return found

    def _filter_by_connection_id(
        self, batch: DecodedEventBatch, starts: Int64Array, count: int, allowed: BoolArray, matters: BoolArray
    ) -> None:
        """In a search by connection id, set `allowed` to False for each transaction that another connection wrote or
        that has no logged id. Only transactions that end in this batch of events are checked.
        """
        ids = read_connection_ids(batch, starts, count, crc_bytes=self._crc_bytes)[: len(allowed)]
        self.unnamed += int(np.count_nonzero(allowed & matters & (ids == CONNECTION_ID_NOT_LOGGED)))
        allowed &= (ids == self._criteria.connection) | (ids == CONNECTION_ID_NOT_READ)

    @staticmethod
    def _last_transaction_continues(batch: DecodedEventBatch, count: int) -> bool:
        """Return whether the last transaction that starts in this batch of binlog events is unfinished, and continues
        in the next batch.
        """
        meta = batch.batch_metadata
        return count == batch.count and meta.visible_transactions < len(batch.transaction_packets)

    def _filter_by_position_time_and_gtid(
        self, batch: DecodedEventBatch, starts: Int64Array, count: int
    ) -> npt.NDArray[np.bool_]:
        """Return a flag for each transaction in the batch of binlog events that says whether the transaction meets the
        search's conditions on binlog position, commit time and GTID.
        """
        allowed = np.ones(len(starts), dtype=np.bool_)
        times = read_transaction_times(batch, count, file=self._file) if self._has_window else None
        if times is not None and self._criteria.until is not None:
            allowed &= times.commit_time <= self._criteria.until
            # Decide whether the scan is past the searched time range by when the relay received the events, because
            # commit timestamps need not increase. Once the relay had caught up with the source, no later transaction
            # can have an earlier commit time.
            arrived = batch.batch_metadata.caught_up_time * 1000
            self.is_past = arrived > self._criteria.until + 2 * CLOCK_TOLERANCE_MICROSECONDS
        if times is not None and self._criteria.since is not None:
            allowed &= times.latest_commit_time >= self._criteria.since
        if self._criteria.position is not None:
            first, stop = (batch.count_transactions_before(self._criteria.position + at) for at in (0, 1))
            allowed[:first] = allowed[stop:] = False
        if self._criteria.gtids is not None:
            at = 0
            for run in batch.batch_metadata.gtid_runs:
                end = at + run.last - run.first + 1
                if not _overlaps_gtid_range(self._criteria.gtids, run.uuid, run.tag, run.first, run.last):
                    allowed[at:end] = False
                else:
                    for number in np.flatnonzero(allowed[at:end]).tolist():
                        this = run.first + number
                        allowed[at + number] = self._criteria.gtids.contains_gtid(run.uuid, run.tag, this)
                at = end
        return allowed

    def _start_reading_transaction(
        self, batch: DecodedEventBatch, start: int, gtid: str, committed: int
    ) -> _PartlyReadTransaction:
        """Create the object that collects the details of a possible search result, for the transaction that begins at
        packet index `start`.
        """
        position = batch.get_event_binlog_position(start)
        return _PartlyReadTransaction(
            gtid=gtid,
            time=committed,
            position=position,
            description=TransactionSummary(self._tables, self._criteria_at(self._file.ordinal, position)),
        )

    def _add_packets_to_transaction(self, begun: _PartlyReadTransaction, part: _PacketRange) -> None:
        """Add the next range of packets to a transaction that spans several batches of events. The packets are only
        buffered, not parsed, until some event shows that the transaction may match or KEPT_BYTES_MAX is reached.
        """
        begun.kept.append(part)
        begun.unparsed_bytes += len(part[0].packets)
        if not begun.has_candidate_events:
            if begun.unparsed_bytes < KEPT_BYTES_MAX:
                return
            begun.description.is_counted = False
        for each in begun.kept:
            self._add_packet_events_to_summary(begun.description, each)
        begun.kept.clear()

    def _add_packet_events_to_summary(self, description: TransactionSummary, part: _PacketRange) -> None:
        for data, begins, is_whole in iter_event_data(*part, crc_bytes=self._crc_bytes):
            if begins:
                description.add_event(data, is_whole=is_whole)
            else:
                description.add_payload_event_fragment(data)

    def _build_result_if_matching(
        self, begun: _PartlyReadTransaction, batch: DecodedEventBatch, stop: int
    ) -> Sequence[FoundTransaction]:
        """Build the search result for a fully read transaction, which ends before packet index `stop`. Return a tuple
        with that result, or an empty tuple if the transaction does not match the search.
        """
        description = begun.description
        if not (begun.has_candidate_events and description.matches_search_criteria):
            if begun.has_candidate_events and description.connection == CONNECTION_ID_NOT_LOGGED:
                self.unnamed += description.matches_ignoring_connection_id
            if description.may_match_in_cut_text:
                self.cut.append(begun.gtid or f"{self._file.served_name}:{begun.position}")
            return ()
        rows, end = (description.rows(), binlog_position_of_packet(batch, trim_to_transaction_end(batch, stop)))
        return (
            FoundTransaction(
                time=begun.time,
                gtid=begun.gtid,
                file=self._file.served_name,
                position=begun.position,
                size=end - begun.position,
                kind=description.kind,
                tables=description.changed_table_names,
                rows=rows,
                changes=dict(description.kinds),
                statement=description.statement,
                server_id=description.server_id,
                thread_id=description.thread_id,
                connection=description.connection or None,
                xid=description.xid,
            ),
        )


def iter_event_data(
    batch: DecodedEventBatch, first: int, stop: int, *, crc_bytes: int
) -> Iterator[tuple[bytes, bool, bool]]:
    """Yield `(data, begins_event, is_whole_event)` for the binlog packets with indexes `first` to `stop` - 1.

    A large event spans several packets. An event that fits in one packet is yielded without its checksum.
    """
    offsets = batch.packet_offsets[first : stop + 1].tolist()
    for number, begins in enumerate(batch.event_start_mask[first:stop].tolist()):
        start, end = offsets[number] + PACKET_HEADER_BYTES, offsets[number + 1]
        is_whole = begins and end - start < PACKET_PAYLOAD_MAX
        yield bytes(batch.packets[start + begins : end - crc_bytes * is_whole]), begins, is_whole


def _format_gtids_of_transactions(batch: DecodedEventBatch, numbers: Sequence[int]) -> Iterator[str]:
    """Yield the GTID, as text, of each transaction whose index in the batch of binlog events is in the sorted list
    `numbers`. Yield "" for a transaction without a GTID.
    """
    at = before = 0
    for run in batch.batch_metadata.gtid_runs:
        first, end = run.first - before, before + run.last - run.first + 1
        if at < (stop := bisect_left(numbers, end)):
            origin = format_gtid(run.uuid, run.tag, 1)[:-1] if run.uuid else ""
            yield from (origin and f"{origin}{first + number}" for number in numbers[at:stop])
        at, before = stop, end
    yield from [""] * (len(numbers) - at)


def _overlaps_gtid_range(gtids: GtidSet, uuid: bytes, tag: str, first: int, last: int) -> bool:
    return bool(uuid) and gtids.overlaps_range(uuid, tag, first, last)
