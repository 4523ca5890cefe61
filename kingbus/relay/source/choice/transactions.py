"""Turns batches of events into arrays with one item for each complete transaction. This module does no I/O."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from kingbus.base.pb.command_pb2 import FileStart
from kingbus.mysql.binlog.arrays import Int64Array
from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import (
    QUERY_SCHEMA_LENGTH_OFFSET,
    QUERY_STATUS_LENGTH_OFFSET,
    QUERY_STATUS_VARS_OFFSET,
    TABLE_ID_BYTES,
)
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES
from kingbus.mysql.binlog.packet_layout import PACKET_EVENT_OFFSET
from kingbus.mysql.statements.dependence import name_dependent_statement
from kingbus.mysql.statements.statement import QUERY_EVENT_TYPES
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.source.choice.columns import LoggedTable, read_logged_tables

MICROSECONDS: Final = 1_000_000
_SERVER_ID_OFFSET: Final = 5
_BOUNDARY_HEADS: Final = [int.from_bytes(each, "little") for each in (b"BEGI", b"COMM")]
_EVENTS_MAX: Final = 1000
_EVENT_BYTES_MAX: Final = 128 << 10
_UNPACKED_MAX: Final = 200
"""How many compressed transactions of one batch are unpacked for their table maps."""


class Spot(NamedTuple):
    """A place in the log's own order: the number of a file among those that were read, and a position."""

    file: int
    position: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Transactions:
    """Consecutive transactions of one file."""

    starts: Int64Array
    ends: Int64Array
    origins: Int64Array
    """The id of the server that first wrote each one."""
    stamps: Int64Array
    """The commit time there in microseconds, or 0 if the log does not say."""
    times: Int64Array
    """The same, or else the time in the first event's header."""
    read_events: Callable[[int], Iterator[bytes]]
    """Yields the first events of one transaction, without checksums and cut to a limit."""
    select_last_of_tables: Callable[[Int64Array], list[int]]
    """Reduces rising numbers of transactions to those that may be the last of them to change some table."""
    read_seconds: Callable[[], Int64Array]
    """Returns the time of each one's second event, which a replica logs again even without commit times."""
    iter_dependent: Callable[[NDArray[np.bool_]], Iterator[tuple[int, str]]]
    """Yields the number and the statement's name for the wanted ones whose result may depend on an addition."""
    server_version: str
    held_bytes: int

    def __len__(self) -> int:
        return len(self.starts)

    def read_tables(self, number: int) -> dict[str, LoggedTable]:
        return read_logged_tables(self.read_events(number), self.server_version)

    def find_earliest_second(self, is_wanted: NDArray[np.bool_], so_far: int | None) -> int | None:
        seconds: list[int] = self.read_seconds()[is_wanted].tolist()
        return min(seconds if so_far is None else [so_far, *seconds], default=None)

    @property
    def keys(self) -> Int64Array:
        """Origin and commit time in one number. Two origins' numbers meet only by a chance of about 1 in 2**64."""
        return self.stamps ^ (self.origins * np.int64(0x5851F42D4C957F2D))


class TransactionSplitter:
    """Follows the batches of one file. A transaction that began before the first batch is passed over."""

    def __init__(self, start: FileStart, name_dependent: Callable[[bytes], str] = name_dependent_statement) -> None:
        self._name_dependent = name_dependent
        self._crc_bytes = CRC_BYTES if start.checksum_algorithm else 0
        self._version = start.server_version
        self._open: Transactions | None = None
        self._open_events: list[bytes] = []
        self._open_dependent = ""

    def add(self, batch: DecodedEventBatch, packets: int) -> Iterator[Transactions]:
        """Yield the transactions that end in the first `packets` of the batch."""
        meta = batch.batch_metadata
        firsts = batch.transaction_packets[batch.transaction_packets < packets]
        is_open = meta.ends_in_transaction and packets == batch.count
        starts = batch.get_event_binlog_positions(firsts)
        ends = np.append(starts, meta.last_transaction.end_position)
        begun, self._open = self._open if meta.begins_in_transaction else None, None
        if begun is not None:
            self._keep_events(batch, 0, int(firsts[0]) if len(firsts) else packets)
            if is_open and not len(firsts):
                self._open = begun
                return
            events, dependent = self._open_events, self._open_dependent
            yield replace(
                begun,
                ends=ends[:1],
                read_events=lambda _: iter(events),
                select_last_of_tables=lambda numbers: numbers.tolist(),
                iter_dependent=lambda is_wanted: iter([(0, dependent)] if dependent and is_wanted[0] else []),
                held_bytes=sum(map(len, events)),
            )
        whole = max(0, len(firsts) - is_open)
        bounds = np.append(firsts, packets)
        if whole:
            yield self._describe(batch, bounds[: whole + 1], starts[:whole], ends[1 : whole + 1])
        if whole < len(firsts):
            self._open, self._open_events = self._describe(batch, bounds[whole:], starts[whole:], ends[-1:]), []
            self._open_dependent = ""
            self._keep_events(batch, int(firsts[-1]), packets)

    def _keep_events(self, batch: DecodedEventBatch, first: int, stop: int) -> None:
        if not self._open_dependent:
            found = self._iter_dependent(batch, np.array([first, stop]), np.ones(1, np.bool_))
            self._open_dependent = next((text for _, text in found), "")
        kept = self._open_events
        room = _EVENT_BYTES_MAX - sum(map(len, kept))
        for event in islice(self._iter_events(batch, first, stop), _EVENTS_MAX - len(kept)):
            if room <= 0:
                return
            kept.append(event)
            room -= len(event)

    def _iter_events(self, batch: DecodedEventBatch, first: int, stop: int) -> Iterator[bytes]:
        for packet in range(first, stop):
            if batch.event_start_mask[packet]:
                begin = int(batch.packet_offsets[packet]) + PACKET_EVENT_OFFSET
                end = int(batch.packet_offsets[packet + 1]) - self._crc_bytes
                yield bytes(batch.packets[begin : min(end, begin + _EVENT_BYTES_MAX)])

    def _iter_dependent(
        self, batch: DecodedEventBatch, bounds: Int64Array, is_wanted: NDArray[np.bool_]
    ) -> Iterator[tuple[int, str]]:
        packets = _list_statement_packets(batch, int(bounds[0]), int(bounds[-1]))
        owners = np.searchsorted(bounds, packets, side="right") - 1
        for packet, number in zip(packets.tolist(), owners.tolist(), strict=True):
            if is_wanted[number]:
                begin, end = batch.packet_offsets[packet : packet + 2].tolist()
                event = bytes(batch.packets[begin + PACKET_EVENT_OFFSET : end - self._crc_bytes])
                if text := self._name_dependent(event):
                    yield number, text

    def _describe(
        self, batch: DecodedEventBatch, bounds: Int64Array, starts: Int64Array, ends: Int64Array
    ) -> Transactions:
        firsts = bounds[:-1]
        events = batch.packet_offsets[firsts] + PACKET_EVENT_OFFSET
        _, stamps = batch.read_commit_times(firsts)
        return Transactions(
            starts=starts,
            ends=ends,
            origins=batch.read_integers_at(events + _SERVER_ID_OFFSET, 4),
            stamps=stamps,
            times=stamps
            if stamps.all()
            else np.where(stamps, stamps, batch.read_integers_at(events, 4) * MICROSECONDS),
            read_events=lambda number: self._iter_events(batch, int(bounds[number]), int(bounds[number + 1])),
            select_last_of_tables=partial(_select_last_of_tables, batch, bounds),
            read_seconds=partial(_read_seconds, batch, bounds),
            iter_dependent=partial(self._iter_dependent, batch, bounds),
            server_version=self._version,
            held_bytes=len(batch.packets),
        )


def _list_statement_packets(batch: DecodedEventBatch, first: int, stop: int) -> Int64Array:
    """Return the packets that begin a query event other than BEGIN and COMMIT."""
    packets = np.arange(first, stop)
    packets = packets[batch.event_start_mask[packets] & np.isin(batch.event_types[packets], list(QUERY_EVENT_TYPES))]
    queries = packets[batch.event_types[packets] == EventType.QUERY]
    events = batch.packet_offsets[queries] + PACKET_EVENT_OFFSET
    skipped = batch.read_integers_at(events + QUERY_STATUS_LENGTH_OFFSET, 2)
    skipped += batch.read_integers_at(events + QUERY_SCHEMA_LENGTH_OFFSET, 1)
    heads = batch.read_integers_at(events + QUERY_STATUS_VARS_OFFSET + skipped + 1, 4)
    return np.setdiff1d(packets, queries[np.isin(heads, _BOUNDARY_HEADS)])


def _read_seconds(batch: DecodedEventBatch, bounds: Int64Array) -> Int64Array:
    seconds = np.minimum(bounds[:-1] + 1, bounds[1:] - 1)
    return batch.read_integers_at(batch.packet_offsets[seconds] + PACKET_EVENT_OFFSET, 4)


def _select_last_of_tables(batch: DecodedEventBatch, bounds: Int64Array, numbers: Int64Array) -> list[int]:
    def find(type_: EventType) -> tuple[Int64Array, Int64Array]:
        packets = np.flatnonzero((batch.event_types == type_) & batch.event_start_mask)
        owners = np.searchsorted(bounds, packets, side="right") - 1
        is_wanted = np.isin(owners, numbers)
        return packets[is_wanted], owners[is_wanted]

    if len(numbers) <= 1:
        return [int(each) for each in numbers]
    maps, owners = find(EventType.TABLE_MAP)
    # A table gets another id whenever its definition changes.
    ids = batch.read_integers_at(batch.packet_offsets[maps] + PACKET_EVENT_OFFSET + EVENT_HEADER_BYTES, TABLE_ID_BYTES)
    lasts = owners[::-1][np.unique(ids[::-1], return_index=True)[1]]
    selected: list[int] = np.union1d(lasts, find(EventType.TRANSACTION_PAYLOAD)[1][-_UNPACKED_MAX:]).tolist()
    return selected
