"""With GTIDs, compares the columns of each table that the relay's last transactions write with a new server's.

The window is that of a relay without GTIDs, and for each table its last transaction counts. One dump fetches the
server's copies. What is not compared in time, or cannot be compared, is left to `stream.column_watch`.
"""

import contextlib
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

import numpy as np
import trio

from kingbus.base.errors import KingbusError
from kingbus.mysql.binlog.event_types import GTID_EVENT_TYPES, EventType
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET
from kingbus.mysql.binlog.mariadb_gtid import MARIADB
from kingbus.mysql.servers.server_info import SourceInfo
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.source.choice.columns import ColumnDifference, LoggedTable, compare_columns, read_logged_tables
from kingbus.relay.source.choice.content import ComparableTransactionPrefix
from kingbus.relay.source.choice.dumps import Dump, DumpRequest, ServerAccess
from kingbus.relay.source.choice.flavors.server_sets import Gtid
from kingbus.relay.source.choice.inputs import RelaySourceState, SourceDecisionContext
from kingbus.relay.source.choice.place.window import read_window
from kingbus.relay.source.choice.probe import build_transaction_fetch_request
from kingbus.relay.source.choice.transactions import Transactions

SECONDS_MAX: Final = 5.0
HURRIED_SECONDS_MAX: Final = 0.5
"""The limit while the commits at the source's address may be waiting for semi-sync."""
_EVENTS_MAX: Final = 1000
_TABLE_EVENT_TYPES: Final = frozenset({EventType.TABLE_MAP, EventType.TRANSACTION_PAYLOAD})


class _LastWrite(NamedTuple):
    """A stored transaction, and the tables that no later one writes."""

    start: ComparableTransactionPrefix
    tables: dict[str, LoggedTable]


def allot_seconds(known: RelaySourceState, info: SourceInfo, context: SourceDecisionContext) -> float:
    """Return how long the tables may be compared. An outage and the ranking of candidates spend no time on it."""
    is_at_address = info.address == known.choice.address
    if known.has_settled_on(info) or not (
        is_at_address or (context.is_planned and not context.has_definitions_compared)
    ):
        return 0
    return HURRIED_SECONDS_MAX if known.config.semi_sync and is_at_address else SECONDS_MAX


async def compare_recent_tables(
    relay: ChannelBinlogReader,
    known: RelaySourceState,
    access: ServerAccess,
    is_due: Callable[[ComparableTransactionPrefix], bool],
    *,
    seconds: float,
) -> dict[str, ColumnDifference]:
    """Return the tables with other columns. Only transactions that `is_due` accepts are fetched."""
    differences: dict[str, ColumnDifference] = {}
    # Leave the caller time for the rest of its examination.
    seconds = min(seconds, (trio.current_effective_deadline() - trio.current_time()) / 2)
    with trio.move_on_after(max(0, seconds)), contextlib.suppress(KingbusError):
        writes = {each.start.gtid: each for each in await _find_last_writes(relay) if is_due(each.start)}
        if writes:
            async with access.connect("a table's last transaction") as (dump, now):
                await dump.start(_build_request(list(writes), now, known))
                await _compare(dump, writes, differences, is_mariadb=now.flavor == MARIADB)
    return differences


async def _find_last_writes(relay: ChannelBinlogReader) -> list[_LastWrite]:
    """Return the oldest first. An earlier change of source has settled the columns of earlier epochs."""
    if not relay.state.files:
        return []
    window = await read_window(relay)
    writes, seen, first = list[_LastWrite](), set[str](), len(window)
    for part in reversed(window.parts):
        first -= len(part)
        for start, tables in _iter_writes_backwards(part, max(0, window.of_earlier_epochs - first)):
            if unseen := {name: table for name, table in tables.items() if name not in seen}:
                writes.append(_LastWrite(start, unseen))
                seen.update(unseen)
        await trio.lowlevel.checkpoint()
    return writes[::-1]


def _iter_writes_backwards(part: Transactions, first: int) -> Iterator[_LastWrite]:
    for number in reversed(part.select_last_of_tables(np.arange(first, len(part)))):
        event = next(part.read_events(number))
        if event[EVENT_TYPE_OFFSET] in GTID_EVENT_TYPES:
            yield _LastWrite(ComparableTransactionPrefix(event=event), part.read_tables(number))


def _build_request(gtids: list[Gtid], info: SourceInfo, known: RelaySourceState) -> DumpRequest:
    """MySQL sends only these transactions, and MariaDB the oldest one's domain from there on."""
    wanted = GtidSet()
    for uuid, tag, number in gtids:
        wanted.add(uuid, tag, number, number)
    return build_transaction_fetch_request(gtids[0], info, known.executed, also=wanted, past=known.anonymous_part)


async def _compare(
    dump: Dump, writes: dict[Gtid, _LastWrite], differences: dict[str, ColumnDifference], *, is_mariadb: bool
) -> None:
    """Use up `writes`, and add each difference at once, so that it outlasts a timeout."""
    sequences = {number for _, _, number in writes} if is_mariadb else set()
    ours: dict[str, LoggedTable] = {}
    room = 0
    while (writes or ours) and (event := await dump.read_event(() if ours else sequences)):
        kind = event[EVENT_TYPE_OFFSET]
        if kind in GTID_EVENT_TYPES:
            write = writes.pop(ComparableTransactionPrefix(event=event).gtid, None)
            ours, room = write.tables if write else {}, _EVENTS_MAX
        elif kind in _TABLE_EVENT_TYPES and ours:
            for name, theirs in read_logged_tables([event], dump.file_start.server_version).items():
                if name in ours and (difference := compare_columns(ours.pop(name), theirs)):
                    differences[name] = difference
        room -= 1
        if room < 0:
            ours = {}
