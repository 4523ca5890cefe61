"""Finds the earlier and later names of renamed tables, so that a binlog search by table also finds changes made under
those names.

A first pass over the binlog looks for a rename of the searched tables, and usually finds none. Otherwise a second pass
reads all renames to follow their chains. A third pass reads the DDL for the names found, from which `TableHistory`
tells when each name meant a searched table.
"""

from bisect import bisect_left
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.statements.statement import (
    CHANGE_KIND_DDL,
    ParsedBinlogStatement,
    QualifiedTableName,
    parse_query_event,
)
from kingbus.recover.search.criteria import SearchCriteria
from kingbus.recover.search.history import TableHistory
from kingbus.recover.search.prefilter import (
    CandidateEventFinder,
    encode_table_names_for_sql_search,
    may_contain_search_match,
)
from kingbus.relay.log.contents import BinlogContentSummary, find_statements_with_words, may_contain_statement_words
from kingbus.relay.log.served_rows import ReadableBinlog
from kingbus.relay.log.walk import BatchFilterPredicate, BinlogScanStep, FilteredBinlogScanner

DDL_STATEMENTS_KEPT_MAX: Final = 50_000
"""The maximum number of RENAME, CREATE and DROP statements that are kept in memory while the log is scanned for a
table's other names. Beyond that, the oldest statements are dropped.
"""

RENAME_SQL_KEYWORDS: Final = (b"rename",)
RENAME_CREATE_DROP_KEYWORDS: Final = (*RENAME_SQL_KEYWORDS, b"create", b"drop")
"""Every SQL statement that creates, renames or drops a table contains one of these words, so other statements need not
be parsed.
"""

_FileOrdinalAndPosition = tuple[int, int]
"""A place in the log: the ordinal number of a binlog file, and a position in that file."""


class TableRenameTracker:
    """Finds the other names that the searched tables have had, so that a transaction search also finds changes made
    before or after a RENAME TABLE.

    `walk` creates an iterator over the log from the search's start to the end.
    """

    def __init__(
        self,
        log: ReadableBinlog,
        criteria: SearchCriteria,
        walk: Callable[[BatchFilterPredicate], FilteredBinlogScanner],
    ) -> None:
        self._log = log
        self._criteria = criteria
        self._walk = walk
        self._words: tuple[bytes, ...] = RENAME_SQL_KEYWORDS
        self._wanted = SearchCriteria(tables=criteria.tables)
        self._steps = walk(self._should_read_binlog_section)
        self._read: deque[tuple[_FileOrdinalAndPosition, ParsedBinlogStatement]] = deque(maxlen=DDL_STATEMENTS_KEPT_MAX)
        self._positions: list[_FileOrdinalAndPosition] = []
        self._by_point = [criteria]
        self._has_match = False
        self._files: set[int] = set()
        self.criteria = criteria
        """The criteria of the binlog search. Once the scan for RENAME TABLE statements has finished, they include every
        name that the searched tables have had.
        """
        self.unread = ""
        """The error that stopped the scan for table renames before the end of the log, or "" if the whole log was
        scanned.
        """

    def file_may_contain_match(self, ordinal: int) -> bool:
        """Return whether the binlog file with this ordinal number may contain a match for the search. The answer was
        noted while the binlog was scanned for table renames, so nothing is read again.
        """
        return ordinal in self._files or self.criteria != self._criteria or bool(self.unread)

    def get_criteria_at_binlog_position(self, ordinal: int, position: int) -> SearchCriteria:
        """Return the search criteria with the names that the searched tables had at this binlog file and position,
        taking RENAME TABLE into account.
        """
        return self._by_point[bisect_left(self._positions, (ordinal, position))]

    async def step(self) -> bool:
        """Scan the next part of the log for statements that rename, create or drop the searched tables. Call this
        repeatedly; it returns False once the tables' names are known.
        """
        self._has_match = False
        try:
            step = await self._steps.next()
        # If a binlog file cannot be read while looking for table renames, only record the error. The main search fails
        # later if it needs that file.
        except KingbusError as error:
            step, self.unread = None, str(error)
        if step is not None:
            if self._has_match or step.rows_and_batches:
                self._files.add(step.file.ordinal)
            if step.rows_and_batches:
                await self._log.in_thread(partial(self._read.extend, self._iter_rename_create_drop_statements(step)))
            is_first = self._words is RENAME_SQL_KEYWORDS and self._wanted.tables
            if not (is_first and self._read):
                return True
        if not self._read:
            return False
        if self._words is RENAME_CREATE_DROP_KEYWORDS:
            await self._log.in_thread(self._build_table_name_history)
            return False
        if self._wanted.tables:
            self._wanted = SearchCriteria()
        elif names := await self._log.in_thread(self._names_linked_by_renames):
            self._words, self._wanted = RENAME_CREATE_DROP_KEYWORDS, SearchCriteria(tables=names)
        else:
            return False
        self._steps = self._walk(self._should_read_binlog_section)
        self._read.clear()
        return True

    def _should_read_binlog_section(self, gtids: GtidSet, contents: BinlogContentSummary | None) -> bool:
        self._has_match = self._has_match or may_contain_search_match(self._criteria, contents)
        if not may_contain_statement_words(gtids, contents, self._words):
            return False
        names = encode_table_names_for_sql_search(self._wanted.tables) or [b""]
        if self._words is RENAME_CREATE_DROP_KEYWORDS:
            names += [b"database", b"schema"]
        return may_contain_statement_words(gtids, contents, names)

    def _iter_rename_create_drop_statements(
        self, step: BinlogScanStep
    ) -> Iterator[tuple[_FileOrdinalAndPosition, ParsedBinlogStatement]]:
        crc_bytes = CRC_BYTES if step.file.start.checksum_algorithm else 0
        verbs = {"CREATE", "DROP"} if self._words is RENAME_CREATE_DROP_KEYWORDS else set()
        relevant = CandidateEventFinder(replace(self._wanted, kind=CHANGE_KIND_DDL), crc_bytes=crc_bytes)
        for row, batch in step.rows_and_batches:
            packets = relevant.find_candidate_statements(batch, row.batch_row.packets)
            for packet, event in find_statements_with_words(self._words, batch, packets, crc_bytes=crc_bytes):
                with suppress(MalformedEventError):
                    found = parse_query_event(event)
                    if (found.table_renames or found.verb in verbs) and any(
                        self._wanted.matches_table_change(each, CHANGE_KIND_DDL) for each in found.tables
                    ):
                        text = found.text if found.object_kind == "TRIGGER" else ""
                        position = step.file.ordinal, batch.get_event_binlog_position(packet)
                        yield position, replace(found, text=text)

    def _names_linked_by_renames(self) -> tuple[QualifiedTableName, ...]:
        """Return every table name that is linked to a searched table by one or more RENAME statements. After `a` was
        renamed to `b` and `b` to `c`, a search for `a` gives all three.
        """
        links: dict[QualifiedTableName, set[QualifiedTableName]] = defaultdict(set)
        for _, statement in self._read:
            for pair in statement.table_renames:
                old, new = (QualifiedTableName(each.schema_name.lower(), each.table.lower()) for each in pair)
                links[old].add(new)
                links[new].add(old)
        names = [QualifiedTableName(each.schema.lower(), each.name.lower()) for each in self._criteria.tables]
        found: set[QualifiedTableName] = set()
        while names:
            others = links.pop(names.pop(), set())
            found |= others
            names += others
        return tuple(found)

    def _build_table_name_history(self) -> None:
        history, criteria = TableHistory(ignores_case=True), self._criteria
        for position, statement in self._read:
            history.add_ddl_statement(statement)
            self._positions.append(position)
        # In a search with a time range, match a table's other names only while no table has the requested name. `undo`
        # selects transactions by time range and table, and must not pick up the changes of a second table.
        has_period = criteria.since is not None or criteria.until is not None
        names = [dict.fromkeys(criteria.tables) for _ in range(history.now + 1)]
        for table in criteria.tables:
            for name, start, end in history.spans(table):
                # If the table was newly created under this name, match the name from one DDL statement earlier, so that
                # the search also finds the CREATE statement itself.
                is_new = start > 0 and not history.get_table_name_at(name, start - 1, start - 1)
                for point in range(start - is_new, end or len(names)):
                    if not (has_period and history.get_table_name_at(table, point, point)):
                        names[point][name] = None
        self._by_point = [replace(criteria, tables=tuple(each)) for each in names]
        every = dict.fromkeys(name for each in names for name in each)
        self.criteria = replace(criteria, tables=tuple(every))
