"""Compares each table's first map from a new source with its last one in the relay's log, and stops the readers there.

The comparison before a switch sees only tables that both servers have written lately, and an outage leaves no time
for it. This one sees every table, at the last moment before a reader would misread it.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, NamedTuple

import numpy as np
import trio

from kingbus.base import log
from kingbus.base.pb.command_pb2 import FileStart, ReaderStop, SourceChoice
from kingbus.mysql.binlog.ingest import IngestedBatch
from kingbus.mysql.binlog.table_map import read_schema_and_table
from kingbus.mysql.statements.redefinitions import Redefinition
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.source.choice.columns import compare_columns, may_have_caused, name_tables_with_differences
from kingbus.relay.source.stream.former_tables import FormerTables, list_comparable_files
from kingbus.relay.source.stream.table_events import MappedTable, iter_table_events
from kingbus.relay.state.reader_stops import add_reader_stops, describe_reader_stops

_log = log.get_logger("receiver")

WAIT_SECONDS_MAX: Final = 30.0
SEMI_SYNC_WAIT_SECONDS_MAX: Final = 0.5
"""How long a session's batches may wait in all for the earlier maps. A table that comes too early is compared later."""
_KNOWN_IDS_MAX: Final = 100_000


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
