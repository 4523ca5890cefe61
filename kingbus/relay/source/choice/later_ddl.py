"""Looks for the old source's DDL that follows a new server's first change in that server's log, with GTIDs.

DML that was logged as a statement counts as DDL here, if `mysql.statements.dependence` names it.
"""

import contextlib
from typing import Final

import numpy as np
import trio

from kingbus.base.errors import KingbusError
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.ingest import IngestedBatch
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.source.choice.content import ComparableTransactionPrefix
from kingbus.relay.source.choice.dumps import ServerAccess, read_log
from kingbus.relay.source.choice.flavors.server_sets import Gtid
from kingbus.relay.source.choice.own_transactions import LaterDdl, LogPlace
from kingbus.relay.source.choice.place.served_dml import ServedDmlReader
from kingbus.relay.source.choice.transactions import Transactions
from kingbus.relay.state.contents import copy_protobuf_message

SECONDS_MAX: Final = 20.0
_STATEMENTS_MAX: Final = 10_000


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
