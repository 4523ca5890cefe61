"""Compares each table's first map from a new source with its last one in the relay's log, and stops the readers there.

The comparison before a switch sees only tables that both servers have written lately, and an outage leaves no time for
it. This one sees every table, at the last moment before a reader would misread it.

`FormerTables` reads the relay's log backwards for the last map of each table that the present source has not written
yet. Parts whose summaries show neither a further table nor DDL are not read.

`iter_table_events` picks from a batch the table maps, and the statements that change a table's columns, without I/O. It
runs for every batch after a change of source, so it parses only one map for each table id.
"""

from collections.abc import Awaitable, Callable, Container, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

import numpy as np
import trio

from kingbus.base import log
from kingbus.base.pb.command_pb2 import EventBatch, FileStart, ReaderStop, SourceChoice
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.base.tasks import BroadcastNotification
from kingbus.cluster.storage.errors import CorruptRecordError
from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import TABLE_ID_BYTES
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, EVENT_TYPE_OFFSET
from kingbus.mysql.binlog.ingest import IngestedBatch
from kingbus.mysql.binlog.packet_layout import PACKET_EVENT_OFFSET
from kingbus.mysql.binlog.table_map import read_schema_and_table
from kingbus.mysql.statements.redefinitions import Redefinition, list_redefinitions
from kingbus.mysql.statements.statement import parse_query_event
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.log.contents import (
    get_packet_event_types,
    locate_batch_statements,
    may_contain_statement_words,
    read_event_table_ids,
)
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import IndexedBatchMetadata, PurgedWhileReadingError, decode_cached_gtid_set
from kingbus.relay.log.walk import BinlogFileBatchIterator
from kingbus.relay.source.choice.columns import (
    LoggedTable,
    compare_columns,
    may_have_caused,
    name_tables_with_differences,
    read_logged_tables,
)
from kingbus.relay.state.gaps import follows_accepted_gap
from kingbus.relay.state.places import is_gap_pending
from kingbus.relay.state.reader_stops import add_reader_stops, describe_reader_stops
from kingbus.relay.state.relay_state import RelayState

_log = log.get_logger("receiver")

WAIT_SECONDS_MAX: Final = 30.0
SEMI_SYNC_WAIT_SECONDS_MAX: Final = 0.5
"""How long a session's batches may wait in all for the earlier maps. A table that comes too early is compared later."""
_KNOWN_IDS_MAX: Final = 100_000

READ_BYTES_MAX: Final = 256 << 20
_COMPRESSED_BYTES_MAX: Final = 16 << 20
"""Summaries do not name the tables of compressed transactions, so those count only in the first bytes that are read."""
_SUMMARIES_AT_ONCE: Final = 256

DDL_WORDS: Final = (b"table", b"index")
"""Every statement that changes columns has one of these words."""
_SMALL_BATCH_BYTES: Final = 8 << 10
"""Up to this size, a loop over the packets is faster than numpy."""
_EVENT_BYTES_MAX: Final = 128 << 10
_DDL_HEAD_BYTES: Final = 4096
_UNPACKED_MAX: Final = 16
"""How many compressed transactions of one batch are unpacked for their table maps."""
_MAP, _QUERY, _PAYLOAD = int(EventType.TABLE_MAP), int(EventType.QUERY), int(EventType.TRANSACTION_PAYLOAD)
_TELLING_TYPES: Final = frozenset({_MAP, _QUERY, _PAYLOAD, int(EventType.QUERY_COMPRESSED)})


class _FirstMap(NamedTuple):
    table: MappedTable
    redefinitions: Sequence[Redefinition]
    """The statements on the table that this session has received before."""


class ColumnWatch:
    """Watches one session. `run` must be running.

    Pass each batch to `note`. If that returns True, await `settle` before the batch is proposed.
    """

    def __init__(
        self,
        relay: ChannelBinlogReader,
        update_choice: Callable[[Callable[[SourceChoice], None]], Awaitable[object]],
        *,
        semi_sync: bool,
    ) -> None:
        state = relay.state
        self._update_choice = update_choice
        files = list_comparable_files(state)
        self._former = FormerTables(relay, files)
        self._former.is_complete = not files
        self._has_unplaced_stop = any(not each.file_name for each in state.reader_stops)
        self._seconds_left = SEMI_SYNC_WAIT_SECONDS_MAX if semi_sync else WAIT_SECONDS_MAX
        self._start = state.files[-1].start if state.files else FileStart()
        self._compared: set[str] = set()
        self._known_ids: set[bytes] = set()
        self._redefinitions: dict[str, set[Redefinition]] = {}
        self._due: dict[str, _FirstMap] = {}
        self._open_position = self._earlier_open_position = 0
        """Where the transaction begins that is open after the last batch, and the one that was open before it."""

    @property
    def is_needed(self) -> bool:
        return self._has_unplaced_stop or not self._former.is_complete or bool(self._former.tables)

    async def run(self) -> None:
        await self._former.read()

    def note(self, batch: IngestedBatch) -> bool:
        if not self.is_needed:
            return False
        meta = batch.meta
        if meta.HasField("file_start"):
            # A server numbers its tables anew after a restart.
            self._start, self._known_ids = meta.file_start, set()
        self._earlier_open_position = self._open_position
        if meta.transaction_packets:
            self._open_position = meta.visible_position
        for found in iter_table_events(meta, batch.packets, self._start, self._known_ids):
            if isinstance(found, Redefinition):
                if not self._former.is_complete or any(found.table == each.casefold() for each in self._former.tables):
                    self._redefinitions.setdefault(found.table, set()).add(found)
            else:
                self._note_map(found)
        return bool(self._due) or (self._has_unplaced_stop and bool(meta.transaction_packets))

    def _note_map(self, table: MappedTable) -> None:
        name, is_known = table.name, self._former.is_known(table.name)
        if name in self._compared or (is_known and name not in self._former.tables):
            if len(self._known_ids) >= _KNOWN_IDS_MAX:
                self._known_ids.clear()
            self._known_ids.add(table.table_id)
        elif is_known or self._seconds_left > 0:
            self._due.setdefault(name, _FirstMap(table, tuple(self._redefinitions.get(name.casefold(), ()))))

    async def settle(self, batch: IngestedBatch) -> None:
        """Record the stops that lie in this batch. Raises the errors of a Raft proposal."""
        due, self._due = self._due, {}
        began = trio.current_time()
        with trio.move_on_after(max(0, self._seconds_left)):
            while not all(map(self._former.is_known, due)):
                await self._former.has_grown.wait_for_notification()
        self._seconds_left -= trio.current_time() - began
        stops = [stop for each in due.values() if (stop := self._compare(each, batch))]
        if stops:
            _log.error("readers stop at a transaction of the new source", reason=describe_reader_stops(stops))
        first = None
        if self._has_unplaced_stop and batch.meta.transaction_packets:
            first, self._has_unplaced_stop = self._locate(batch, None), False

        def record(choice: SourceChoice) -> None:
            for each in choice.reader_stops:
                if first is not None and not each.file_name:
                    each.MergeFrom(first)
            add_reader_stops(choice, stops)

        if stops or first is not None:
            await self._update_choice(record)

    def _compare(self, first: _FirstMap, batch: IngestedBatch) -> ReaderStop | None:
        name, logged, packet, _ = first.table
        if not self._former.is_known(name):
            return None
        self._compared.add(name)
        former = self._former.tables.pop(name, None)
        if former is None or (difference := compare_columns(former.logged, logged)) is None:
            return None
        if may_have_caused([*former.redefinitions, *first.redefinitions], difference, is_mariadb=logged.is_mariadb):
            return None
        stop = self._locate(batch, packet)
        stop.schema, stop.table = (each.decode(errors="replace") for each in read_schema_and_table(logged.event)[:2])
        stop.reason = f"the new source has other columns in {name_tables_with_differences({name: difference})}"
        return stop

    def _locate(self, batch: IngestedBatch, packet: int | None) -> ReaderStop:
        """Return a stop at the transaction that has this packet, or else at the first one that begins in the batch."""
        decoded = DecodedEventBatch.from_decoded_entry(b"", batch.meta, memoryview(batch.packets))
        starts = decoded.transaction_packets
        count = 1 if packet is None else int(np.searchsorted(starts, packet, side="right"))
        position = decoded.get_event_binlog_position(int(starts[count - 1])) if count else self._earlier_open_position
        return ReaderStop(epoch=batch.meta.epoch, file_name=batch.meta.file_name, position=position)


class FormerTable(NamedTuple):
    """A table's last map, and the statements on it that readers have got since."""

    logged: LoggedTable
    redefinitions: Sequence[Redefinition]


def list_comparable_files(state: RelayState) -> list[FileRow]:
    """Return the files from which a reader can get to the present source without passing a gap, the newest first.

    The list is empty unless an earlier source, or an earlier history of the same one, has written some of them.
    """
    if state.choice is None or state.accepted_gap or is_gap_pending(state):
        return []
    files = []
    for file in reversed(state.files):
        files.append(file)
        if follows_accepted_gap(file):
            break
    return files if files and files[-1].epoch < state.epoch else []


class FormerTables:
    """The result grows while `read` runs, and `has_grown` then wakes its waiters."""

    def __init__(self, relay: ChannelBinlogReader, files: Sequence[FileRow]) -> None:
        self.tables: dict[str, FormerTable] = {}
        """The tables that only earlier epochs have."""
        self.has_grown = BroadcastNotification()
        self.is_complete = False
        self._relay, self._files = relay, files
        self._epoch, self._end = relay.state.epoch, relay.state.visible
        accepted = () if relay.state.choice is None else relay.state.choice.accepted_columns
        self._first_epochs = {each.table: each.epoch for each in accepted}
        self._seen: set[str] = set()
        self._folded: set[tuple[bytes, bytes]] = {(b"", b"")}
        self._redefinitions: dict[str, set[Redefinition]] = {}
        self._read_bytes = 0

    def is_known(self, table: str) -> bool:
        """Return whether `tables` has its final answer for this table."""
        return self.is_complete or table in self._seen

    async def read(self) -> None:
        # The receiver must go on even if old files cannot be read.
        with suppress(PurgedWhileReadingError, CorruptRecordError):
            for file in self._files:
                if self._read_bytes < READ_BYTES_MAX:
                    await self._read_file(file)
        self.is_complete = True
        self.has_grown.notify_all_waiters()

    async def _read_file(self, file: FileRow) -> None:
        end = self._end.position if file.ordinal == self._end.file else None
        walk, rows = BinlogFileBatchIterator(self._relay, file, end=end), []
        while (row := await walk.next_batch_metadata()) is not None:
            rows.append(row)
        while rows and self._read_bytes < READ_BYTES_MAX:
            if row := await self._relay.in_thread(partial(self._pop_telling_row, rows)):
                await self._read_batch(file, row)

    def _pop_telling_row(self, rows: list[IndexedBatchMetadata]) -> IndexedBatchMetadata | None:
        """Remove rows from the end, up to one that must be read. Blocks."""
        for _ in range(min(len(rows), _SUMMARIES_AT_ONCE)):
            row = rows.pop()
            contents = row.contents()
            if contents is None or contents.tables is None:
                return row
            if (
                any(each[:2] not in self._folded and each[0] != b"mysql" for each in contents.tables)
                or (contents.has_compressed_events and self._read_bytes < _COMPRESSED_BYTES_MAX)
                or may_contain_statement_words(decode_cached_gtid_set(row.batch_row.gtids), contents, DDL_WORDS)
            ):
                return row
        return None

    async def _read_batch(self, file: FileRow, row: IndexedBatchMetadata) -> None:
        batch = await self._relay.read_batch(row)
        self._read_bytes += row.batch_row.bytes
        for found in reversed(list(iter_table_events(batch.batch_metadata, batch.packets, file.start))):
            if isinstance(found, Redefinition):
                self._redefinitions.setdefault(found.table, set()).add(found)
            elif found.name not in self._seen and found.packet < row.batch_row.packets:
                self._seen.add(found.name)
                schema, _, name = found.name.casefold().encode().partition(b".")
                self._folded.add((schema, name))
                if self._first_epochs.get(found.name, 0) <= file.epoch < self._epoch:
                    since = tuple(self._redefinitions.get(found.name.casefold(), ()))
                    self.tables[found.name] = FormerTable(found.logged, since)
        self.has_grown.notify_all_waiters()


class MappedTable(NamedTuple):
    """A table's map. `table_id` is empty inside a compressed transaction."""

    name: str
    logged: LoggedTable
    packet: int
    table_id: bytes


def iter_table_events(
    meta: EventBatch, packets: bytes | memoryview, start: FileStart, known_ids: Container[bytes] = ()
) -> Iterator[MappedTable | Redefinition]:
    """Yield them in the order of the log. A table gets another id whenever its definition changes."""
    crc_bytes = CRC_BYTES if start.checksum_algorithm else 0
    offsets = memoryview(meta.packet_offsets).cast("I")
    numbers: Iterable[int] = range(len(offsets))
    if len(packets) > _SMALL_BATCH_BYTES or meta.begins_in_event:
        numbers = _select_packets(DecodedEventBatch.from_decoded_entry(b"", meta, memoryview(packets)), crc_bytes)
    for number in numbers:
        at = offsets[number] + PACKET_EVENT_OFFSET
        kind = packets[at + EVENT_TYPE_OFFSET]
        if kind not in _TELLING_TYPES:
            continue
        body = at + EVENT_HEADER_BYTES
        table_id = bytes(packets[body : body + TABLE_ID_BYTES]) if kind == _MAP else b""
        if table_id and table_id in known_ids:
            continue
        end = (offsets[number + 1] if number + 1 < len(offsets) else len(packets)) - crc_bytes
        event = bytes(packets[at : min(end, at + _EVENT_BYTES_MAX)])
        if kind in {_MAP, _PAYLOAD}:
            for name, logged in read_logged_tables([event], start.server_version).items():
                yield MappedTable(name, logged, number, table_id)
        elif kind != _QUERY or any(map(event[:_DDL_HEAD_BYTES].lower().__contains__, DDL_WORDS)):
            yield from _read_redefinitions(event)


def _select_packets(batch: DecodedEventBatch, crc_bytes: int) -> list[int]:
    types = get_packet_event_types(batch, batch.count)
    maps, statements = np.flatnonzero(types == _MAP), locate_batch_statements(batch, types, crc_bytes=crc_bytes)[0]
    firsts = dict(zip(read_event_table_ids(batch, maps)[::-1].tolist(), maps[::-1].tolist(), strict=True))
    compressed = np.flatnonzero(types == EventType.QUERY_COMPRESSED)
    payloads = np.flatnonzero(types == _PAYLOAD)[:_UNPACKED_MAX]
    return sorted([*firsts.values(), *statements.tolist(), *compressed.tolist(), *payloads.tolist()])


def _read_redefinitions(event: bytes) -> Iterator[Redefinition]:
    with suppress(MalformedEventError):
        statement = parse_query_event(event)
        yield from list_redefinitions(statement)
        if (statement.verb, statement.object_kind) == ("CREATE", "TABLE"):
            # With IF NOT EXISTS it may still be a new table, after its database was dropped.
            yield from (Redefinition(table=str(each).casefold(), is_replaced=True) for each in statement.tables[:1])
