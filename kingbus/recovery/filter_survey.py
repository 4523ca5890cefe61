"""Reads the statements of a recovery beforehand, to see what a table filter will make of them.

Rows are passed over, and so are MySQL's compressed transactions, which have only rows. The dump's
own filter still decides; this lets a recovery refuse early, and name what it leaves out.
"""

import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from kingbus.binlog.checksum import CRC_BYTES
from kingbus.binlog.errors import MalformedEventError
from kingbus.binlog.gtid import GtidSet, format_gtid
from kingbus.filtering.statements import Action, Ruling, StatementFilter
from kingbus.inputs.table_patterns import TablePatterns, pattern_for
from kingbus.pb.record_pb2 import FileRow
from kingbus.recovery.dependents import read_from
from kingbus.recovery.plan import LEFT_OUT_MAX
from kingbus.relay.contents import Contents
from kingbus.relay.log_end import LogEnd
from kingbus.relay.served_batch import ServedBatch
from kingbus.relay.served_rows import Readable, Row
from kingbus.search.criteria import Criteria
from kingbus.search.prefilter import Relevant
from kingbus.search.scanner import events_in
from kingbus.statements.parser import PROGRAMS
from kingbus.statements.query_events import Query
from kingbus.statements.statement import ALL_TABLES, statement_of

REFUSED_MAX: Final = LEFT_OUT_MAX + 1
"""So many cannot be left out, so the recovery is impossible whatever follows."""
DEFINITIONS_MAX: Final = 1000
_CREATED_MAX: Final = 100_000


@dataclass(slots=True, kw_only=True)
class Survey:
    """Transactions are named by their GTIDs, in the order of the log."""

    unseen: set[str]
    """The patterns whose tables no CREATE, ALTER or RENAME names."""
    refused: dict[str, Ruling] = field(default_factory=dict)
    definitions: dict[str, str] = field(default_factory=dict)
    """What is not applied, such as `view shop.totals`, and the last transaction that changes it."""
    parents: dict[str, bool] = field(default_factory=dict)
    """The patterns of the other tables for whose foreign keys transactions are refused, and whether
    these transactions create them."""


async def survey_filter(
    log: Readable, patterns: TablePatterns, gtids: GtidSet, end: LogEnd
) -> Survey:
    """Judge the statements of these transactions.

    Raises PurgedWhileReadingError, InstallingError and StoreError.
    """
    reader = _Reader(patterns, gtids)
    await read_from(log, gtids, end, _has_statements, reader.take)
    return reader.found


def _has_statements(_gtids: GtidSet, contents: Contents | None) -> bool:
    return contents is None or contents.has_compressed or contents.statements != 0


class _Reader:
    """Only computes, so it runs in a thread."""

    def __init__(self, patterns: TablePatterns, gtids: GtidSet) -> None:
        self.found = Survey(unseen=set(patterns.unmatched(())))
        self._patterns = patterns
        self._filter = StatementFilter(patterns)
        self._gtids = gtids
        self._created: set[str] = set()
        self._last: tuple[bytes, str, int] | None = None  # of the batch before

    def take(self, file: FileRow, parts: Sequence[tuple[Row, ServedBatch]]) -> None:
        crc_bytes = CRC_BYTES if file.start.checksum_algorithm else 0
        relevant = Relevant(Criteria(), crc_bytes=crc_bytes)
        for row, batch in parts:
            for packet in relevant.statements(batch, row.row.packets).tolist():
                if len(self.found.refused) >= REFUSED_MAX:
                    return
                time.sleep(0)  # otherwise the event loop waits 5 ms for the interpreter
                gtid = batch.transaction_before(packet + 1) or self._last
                event, _, is_whole = next(events_in(batch, packet, packet + 1, crc_bytes=crc_bytes))
                if is_whole and gtid and gtid[0] and self._gtids.contains_gtid(*gtid):
                    with suppress(MalformedEventError):  # the dump ends at it
                        self._statement(format_gtid(*gtid), event, file.start.server_version)
            self._last = batch.transaction_before(row.row.packets) or self._last

    def _statement(self, gtid: str, event: bytes, server_version: str) -> None:
        statement = statement_of(event)
        if not statement.kind:
            return
        query, patterns = Query.decode(event), self._patterns
        verdict = self._filter.judge(query, query.text(), server_version)
        names = [(name.db, name.table) for name in statement.names if name.table != ALL_TABLES]
        own = [name for name in names if patterns.matches(*name)]
        is_new = (statement.verb, statement.object) == ("CREATE", "TABLE") and bool(names)
        # With IF NOT EXISTS it is logged for an old table too.
        if is_new and "EXISTS" not in statement.options and len(self._created) < _CREATED_MAX:
            self._created.add(pattern_for(*names[0]))
        if verdict.action is Action.REFUSE:
            self.found.refused.setdefault(gtid, verdict)
            for parent in (pattern_for(name.db, name.table) for name in verdict.parents):
                self.found.unseen.intersection_update(patterns.unmatched(own))
                self.found.parents[parent] = parent in self._created
        elif statement.object in PROGRAMS and (name := statement.subject):
            if verdict.action is Action.DROP and patterns.has_any_of(name.db):
                self._note(f"{statement.object.lower()} {name.db}.{name.table}", gtid)
        elif own:
            if verdict.loses_keys:
                self._note(f"a foreign key of {'.'.join(own[0])}", gtid)
            if statement.verb != "DROP":  # which is logged for a missing table too
                self.found.unseen.intersection_update(patterns.unmatched(own))

    def _note(self, what: str, gtid: str) -> None:
        if what in self.found.definitions or len(self.found.definitions) < DEFINITIONS_MAX:
            self.found.definitions[what] = gtid
