"""Reads the relay's log backwards for the last map of each table that the present source has not written yet.

Parts whose summaries show neither a further table nor DDL are not read.
"""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.base.tasks import BroadcastNotification
from kingbus.cluster.storage.errors import CorruptRecordError
from kingbus.mysql.statements.redefinitions import Redefinition
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.log.contents import may_contain_statement_words
from kingbus.relay.log.served_rows import IndexedBatchMetadata, PurgedWhileReadingError, decode_cached_gtid_set
from kingbus.relay.log.walk import BinlogFileBatchIterator
from kingbus.relay.source.choice.columns import LoggedTable
from kingbus.relay.source.stream.table_events import DDL_WORDS, iter_table_events
from kingbus.relay.state.gaps import follows_accepted_gap
from kingbus.relay.state.places import is_gap_pending
from kingbus.relay.state.relay_state import RelayState

READ_BYTES_MAX: Final = 256 << 20
_COMPRESSED_BYTES_MAX: Final = 16 << 20
"""Summaries do not name the tables of compressed transactions, so those count only in the first bytes that are read."""
_SUMMARIES_AT_ONCE: Final = 256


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
