"""Reads the transactions that a new or former source wrote itself, so that `own_transactions` can sort them.

Each read has a time limit, and the next one goes on where it ended. Earlier results count only if the server still has
the last harmless transaction unchanged, because a server that was reset or restored uses its GTIDs again.

`LaterDdlReader` looks for the old source's DDL that follows a new server's first change in that server's log, with
GTIDs. DML that was logged as a statement counts as DDL here, if `mysql.statements.additions` names it.
"""

import contextlib
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Final

import numpy as np
import trio

from kingbus.base.errors import KingbusError
from kingbus.mysql.binlog.event_types import GTID_EVENT_TYPES, EventType
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET, FIRST_EVENT_POSITION
from kingbus.mysql.binlog.ingest import IngestedBatch
from kingbus.mysql.binlog.mariadb_gtid import MARIADB
from kingbus.mysql.binlog.mariadb_order import last_sequence_by_server
from kingbus.mysql.servers.server_info import SourceInfo
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.source.choice.anonymous_part import AnonymousPart
from kingbus.relay.source.choice.columns import ColumnDifference
from kingbus.relay.source.choice.content import ComparableTransactionPrefix
from kingbus.relay.source.choice.dumps import Dump, DumpRequest, ServerAccess, read_log, request_only
from kingbus.relay.source.choice.flavors import create_server_gtid_comparer
from kingbus.relay.source.choice.flavors.mariadb import find_position_before_own_gtids
from kingbus.relay.source.choice.flavors.server_sets import Gtid
from kingbus.relay.source.choice.inputs import RelaySourceState
from kingbus.relay.source.choice.own_transactions import LaterDdl, LogPlace, OwnTransactions, OwnTransactionSorter
from kingbus.relay.source.choice.place.served_dml import ServedDmlReader
from kingbus.relay.source.choice.transactions import Transactions
from kingbus.relay.state.contents import copy_protobuf_message

BRIEF_READ_SECONDS: Final = 0.5
"""The limit when candidates are ranked, for which a guard may wait. A brief read that finds nothing is not repeated."""
READ_SECONDS_MAX: Final = 60.0
FORMER_READ_SECONDS: Final = 3.0
"""The limit at a server that may be a second writer, which the status must show soon."""

SECONDS_MAX: Final = 20.0
_STATEMENTS_MAX: Final = 10_000


class OwnTransactionReader:
    """Reads the own transactions of the server at one address, and keeps the results for the next examination."""

    def __init__(self) -> None:
        self._lock = trio.Lock()
        self._server: object = None
        self._sorter = OwnTransactionSorter(has_holes=False, providers=())
        self._first_change: LogPlace | None = None
        self._place = "", FIRST_EVENT_POSITION
        """Where the last harmless transaction begins."""
        self._is_confirmed = False
        self._has_tried = False
        self._stops_at_change = False
        self._past = AnonymousPart()

    @property
    def has_harmless(self) -> bool:
        return bool(self._sorter.last_harmless)

    async def read(
        self,
        known: RelaySourceState,
        access: ServerAccess,
        errant: GtidSet,
        *,
        seconds: float,
        suspects: GtidSet | None = None,
        stops_at_change: bool = False,
        differences: Mapping[str, ColumnDifference] | None = None,
    ) -> OwnTransactions:
        """Read the transactions `errant`, and the harmless `suspects` after them. What cannot be read stays unknown.

        With `stops_at_change`, the caller only asks whether all are harmless. The DDL that explains `differences` is
        sought among any number of changes.
        """
        info, suspects = access.info, errant if suspects is None else suspects
        readable = suspects if info.flavor == MARIADB else suspects.subtract(info.gtid_purged)
        self._past = known.anonymous_part
        readable = readable.subtract(self._past.gtids)
        with trio.move_on_after(min(seconds, READ_SECONDS_MAX)):
            async with self._lock:
                self._forget_outdated(known, info, suspects)
                self._sorter.seek_ddl_for(differences or {})
                if stops_at_change and self._sorter.has_change_among(errant):
                    return self._sorter.result(suspects)
                self._is_confirmed, self._stops_at_change = not self.has_harmless, stops_at_change
                is_futile = self._has_tried and seconds <= BRIEF_READ_SECONDS
                is_open = errant.intersect(readable).subtract(self._sorter.read) and not self._sorter.is_full
                if self.has_harmless or (is_open and not is_futile):
                    self._has_tried = True
                    with contextlib.suppress(KingbusError):
                        dump = partial(self._dump, access, readable, errant)
                        # The first dump also fails if the server purges the file just then.
                        if not (await dump() or await dump()):
                            self._begin_anew(info)
                            self._sorter.seek_ddl_for(differences or {})
                            await dump()
        is_valid = self._is_confirmed and self._server == _identify(known, info)
        found = self._sorter.result(suspects if stops_at_change else readable) if is_valid else OwnTransactions()
        return known.anonymous_part.add_harmless_to(replace(found, first_change=self._first_change))

    def _forget_outdated(self, known: RelaySourceState, info: SourceInfo, suspects: GtidSet) -> None:
        has_all = info.gtid_executed.union(info.gtid_owned).contains(self._sorter.read)
        if not (has_all and suspects.contains(self._get_last_harmless())) or self._server != _identify(known, info):
            self._server = _identify(known, info)
            self._begin_anew(info)

    def _get_last_harmless(self) -> GtidSet:
        last = GtidSet()
        if self.has_harmless:
            uuid, tag, number = ComparableTransactionPrefix(event=self._sorter.last_harmless).gtid
            last.add(uuid, tag, number, number)
        return last

    def _begin_anew(self, info: SourceInfo) -> None:
        self._sorter = OwnTransactionSorter(has_holes=info.flavor == MARIADB, providers=[info.provider])
        self._first_change = None
        self._place, self._is_confirmed, self._has_tried = ("", FIRST_EVENT_POSITION), True, False

    async def _dump(self, access: ServerAccess, suspects: GtidSet, errant: GtidSet) -> bool:
        """Read what is unread. Return False if the server no longer has the last harmless transaction."""
        wanted, last = suspects.subtract(self._sorter.read), self._get_last_harmless()
        async with access.connect("a transaction of its own") as (dump, now):
            if create_server_gtid_comparer(now).select_purged_gtids(last):
                # What was read stays known, although it can no longer be confirmed.
                last, self._sorter.last_harmless = GtidSet(), b""
                self._place, self._is_confirmed = ("", FIRST_EVENT_POSITION), True
            if not (wanted or last):
                return True
            # A server that applies nothing has only its own transactions after the place, and need not search its file.
            is_near = self._stops_at_change and self._place[0] and access.info.replication in {"none", "stopped"}
            if access.info.flavor == MARIADB or is_near:
                request = DumpRequest(*self._place, after=None if last else find_position_before_own_gtids(now, wanted))
            else:
                request = request_only(wanted.union(last), now, self._past)
            await dump.start(request)
            await self._sort_events(dump, wanted, errant.intersect(wanted))
        return self._is_confirmed

    async def _sort_events(self, dump: Dump, wanted: GtidSet, errant: GtidSet) -> None:
        sorter, begun, is_first_list = self._sorter, None, not self._place[0]
        sorter.begin_dump()
        while event := await dump.read_event():
            kind = event[EVENT_TYPE_OFFSET]
            if kind == EventType.GTID_LIST and is_first_list:
                is_first_list = False
                ends = last_sequence_by_server(dump.decode_gtid_list())
                if any(wanted.contains_gtid(key, "", number) for key, number in ends.items()):
                    sorter.note_purged()
            if kind in GTID_EVENT_TYPES and not self._is_confirmed:
                self._is_confirmed = event == sorter.last_harmless
                if not (self._is_confirmed and wanted):
                    return
            before = sorter.last_harmless
            if sorter.take(event, wanted) is not None:
                if sorter.last_harmless is before:
                    self._first_change = self._first_change or begun
                elif begun is not None:
                    self._place = begun.file, begun.position
                is_enough = sorter.has_changes and sorter.read.contains(errant)
                is_enough |= self._stops_at_change and sorter.has_change_among(errant)
                if is_enough or sorter.is_full or sorter.read.contains(wanted):
                    return
            if kind in GTID_EVENT_TYPES:
                begun = dump.locate_event()


def _identify(known: RelaySourceState, info: SourceInfo) -> object:
    """Return what the results depend on. On MariaDB, a harmless transaction covers the accepted ones before it."""
    return info.server_instance_key, known.accepted_errant_gtids if info.flavor == MARIADB else None


class LaterDdlReader:
    """Reads one server's log from `first` to its end. Each read has a time limit, and the next goes on from there."""

    def __init__(self, first: LogPlace, relay: ChannelBinlogReader) -> None:
        self._served = ServedDmlReader(relay)
        self._served_since: int | None = None
        self.first = self._next = first
        self._lock = trio.Lock()
        self._found: dict[Gtid, str] = {}

    async def read(self, access: ServerAccess, served: GtidSet, *, seconds: float) -> LaterDdl:
        """Return the first DDL among the transactions `served`, or how far the log has been read."""
        is_done, text = False, ""
        with trio.move_on_after(min(seconds, SECONDS_MAX)), contextlib.suppress(KingbusError):
            async with self._lock:
                if not self._find(served):
                    await self._read_on(access, served)
                if not self._find(served) and self._served_since is not None:
                    text = await self._served.find(self._served_since)
                is_done = len(self._found) < _STATEMENTS_MAX
        text = self._find(served) or text
        return LaterDdl(text, "" if text or is_done else f"{self._next.file}:{self._next.position}")

    def _find(self, served: GtidSet) -> str:
        return next((text for gtid, text in self._found.items() if served.contains_gtid(*gtid)), "")

    async def _read_on(self, access: ServerAccess, served: GtidSet) -> None:
        def take(batch: IngestedBatch, parts: list[Transactions]) -> bool:
            meta, place = batch.meta, self._next
            if meta.HasField("file_start"):
                place = LogPlace(meta.file_name, meta.start_position, copy_protobuf_message(meta.file_start))
            for part in parts:
                is_replicated = part.origins != access.info.server_id
                self._served_since = part.find_earliest_second(is_replicated, self._served_since)
                for number, text in part.iter_dependent(np.ones(len(part), np.bool_)):
                    gtid = ComparableTransactionPrefix(event=next(part.read_events(number))).gtid
                    self._found.setdefault(gtid, text)
                    if served.contains_gtid(*gtid):
                        return False
            self._next = place._replace(position=meta.visible_position) if meta.visible_packets else place
            return len(self._found) < _STATEMENTS_MAX

        await read_log(access, take, self._next)
