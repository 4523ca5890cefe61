"""Scans the binlog's SQL statements before a point-in-time recovery of selected tables (`--only`), to predict which
statements the table filter will drop or refuse.

The recovery can then fail early, and report what it will omit. The actual filtering happens later, when the events are
sent to the restored server. Row events are not scanned, nor are MySQL's compressed transactions, which contain only
rows.
"""

import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.base.inputs.table_patterns import (
    TABLE_PATTERNS_MAX,
    TablePatterns,
    exact_table_pattern,
    is_schema_change_copy,
)
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.gtid import GtidSet, format_gtid
from kingbus.mysql.statements.parser import VIEW_AND_STORED_PROGRAM_KINDS
from kingbus.mysql.statements.query_events import QueryEvent
from kingbus.mysql.statements.statement import (
    ALL_TABLES,
    CHANGE_KIND_DDL,
    ParsedBinlogStatement,
    QualifiedTableName,
    parse_query_event,
)
from kingbus.recover.plan.dependents import scan_binlog_from_gtids
from kingbus.recover.plan.roll_forward import SKIPPED_GTIDS_LISTED_MAX, find_missing_gtids
from kingbus.recover.search.criteria import SearchCriteria
from kingbus.recover.search.history import TableHistory
from kingbus.recover.search.prefilter import CandidateEventFinder
from kingbus.recover.search.renames import RENAME_CREATE_DROP_KEYWORDS, RENAME_SQL_KEYWORDS
from kingbus.recover.search.scanner import iter_event_data
from kingbus.relay.filtering.statements import FilterAction, FilterDecision, StatementFilter
from kingbus.relay.log.contents import find_statements_with_words, may_contain_statement_words
from kingbus.relay.log.log_end import BinlogStopPosition
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import IndexedBatchMetadata, ReadableBinlog

UNFILTERABLE_TRANSACTIONS_MAX: Final = SKIPPED_GTIDS_LISTED_MAX + 1
"""The scan before a recovery of selected tables (`--only`) stops after finding this many transactions that the table
filter cannot handle. That is more than the operator could skip one by one.
"""
REPORTED_DEFINITIONS_MAX: Final = 1000
_TRACKED_NAMES_MAX: Final = 100_000
_TRACKED_DDL_STATEMENTS_MAX: Final = 20_000
_TRACKED_OBJECT_KINDS: Final = frozenset({"TABLE", "SEQUENCE", "DATABASE"})


@dataclass(slots=True, kw_only=True)
class TableFilterPrediction:
    """The predicted effects of the table filter (`--only`) on a point-in-time recovery, such as the transactions that
    it would refuse and the table renames that affect it.

    Transactions are identified by their GTIDs, and listed in binlog order.
    """

    unmatched_patterns: set[str]
    """The table patterns of the recovery's `--only` option that match no table in any CREATE, ALTER or RENAME statement
    of the scanned binlog.
    """
    unfilterable_transactions: dict[str, FilterDecision] = field(default_factory=dict)
    skipped_definition_changes: dict[str, str] = field(default_factory=dict)
    """The views, stored programs and foreign keys whose changes the recovery's table filter drops.
    Each description, such as `view shop.totals`, maps to the GTID of the object's last change.
    """
    table_definitions: set[str] = field(default_factory=set)
    """Which of those descriptions are of triggers and foreign keys, which a dump of their table includes."""
    unlisted_parent_tables: dict[str, bool] = field(default_factory=dict)
    """The tables that `--only` does not list, but to which a listed table's foreign key refers, so that the filter
    refuses a transaction. Each table's pattern maps to whether the recovered transactions create that table.
    """
    unlisted_rename_partners: dict[str, tuple[str, bool]] = field(default_factory=dict)
    """The table names that `--only` does not select, but from or to which a selected table is renamed. Each name maps
    to the GTID of the first such rename, and to whether the restored backup may lack a table of that name.
    """
    final_names_by_old_name: dict[str, str] = field(default_factory=dict)
    """Maps the old name of each table that the recovered transactions rename to its name at the point where the
    recovery stops. A table is included only if `--only` lists one of the two names.
    """
    names_after_recovery_end: dict[str, str] = field(default_factory=dict)
    """For tables that were renamed after the point where the recovery stops, maps the name at that point to the table's
    current name. A table is included only if `--only` lists one of the two names.
    """
    why_renames_are_incomplete: str = ""
    """The reason why the recorded table renames (`final_names_by_old_name` and `names_after_recovery_end`) may be
    incomplete, or an empty string.
    """
    created_schemas: set[str] = field(default_factory=set)
    """The lower-case names of the schemas that the recovered transactions create, and that the restored backup
    therefore need not contain.
    """
    pt_checksum_gtids_by_table: dict[str, str] = field(default_factory=dict)
    """Maps each pre-existing table in which pt-table-checksum stores its results to the GTID of the first such write. A
    recovery of selected tables skips these writes, which is correct only if that table has no trigger.
    """


async def predict_filter_effects(
    log: ReadableBinlog, patterns: TablePatterns, gtids: GtidSet, end: BinlogStopPosition
) -> TableFilterPrediction:
    """Predict what the table filter `patterns` (`--only`) will do when a recovery applies the transactions `gtids`, by
    running the filter on their SQL statements. Table renames are followed past the recovery's `end`, up to the newest
    transaction.

    Raises PurgedWhileReadingError, SnapshotInstallingError and ArchiveStorageError.
    """
    reader = _FilterPredictionBuilder(patterns, gtids)
    await scan_binlog_from_gtids(
        log, gtids, end, partial(may_contain_statement_words, words=[b""]), reader.scan_batches
    )
    later = find_missing_gtids(end.executed, log.state.executed)
    reader.switch_to_tracking_later_renames(later)
    try:
        # First check only whether a selected table was renamed after the point where the recovery stops. Renames are
        # rare, and without one the slower scan of all later DDL is unnecessary.
        await scan_binlog_from_gtids(
            log,
            later,
            None,
            partial(may_contain_statement_words, words=RENAME_SQL_KEYWORDS),
            reader.detect_later_rename,
        )
        if reader.has_later_rename:
            await scan_binlog_from_gtids(
                log,
                later,
                None,
                partial(may_contain_statement_words, words=RENAME_CREATE_DROP_KEYWORDS),
                reader.scan_batches,
            )
    # Store the error in the result instead of raising it, because a damaged binlog file after the point where the
    # recovery stops must not prevent the recovery.
    except KingbusError as error:
        reader.found.why_renames_are_incomplete = f"the log after the end cannot be read: {error}"
    await log.in_thread(reader.resolve_renamed_table_names)
    return reader.found


class _FilterPredictionBuilder:
    """Scans batches of binlog events to predict what a table filter does in a recovery. This class does no I/O, so it
    runs in a worker thread.
    """

    def __init__(self, patterns: TablePatterns, gtids: GtidSet) -> None:
        self.found = TableFilterPrediction(unmatched_patterns=set(patterns.inclusions_without_match(())))
        self.has_later_rename = False
        self._patterns = patterns
        self._filter = StatementFilter(patterns)
        self._gtids = gtids
        # Maps each table name to whether its first use in the scanned binlog needs no existing table, as with CREATE
        # TABLE. The restored backup need not contain such a table.
        self._is_new: dict[str, bool] = {}
        self._created: set[QualifiedTableName] = set()
        self._new_programs: set[str] = set()
        self._history = TableHistory(ignores_case=patterns.ignore_case)
        # The old name of each table that the scanned binlog renames, with the index of the renaming statement in
        # `_history`.
        self._renamed: list[tuple[QualifiedTableName, int]] = []
        self._end: int | None = None
        # Remember the last GTID of the previous batch of events, because its transaction may continue in the next
        # batch.
        self._last: tuple[bytes, str, int] | None = None

    def scan_batches(self, file: FileRow, parts: Sequence[tuple[IndexedBatchMetadata, DecodedEventBatch]]) -> None:
        crc_bytes = CRC_BYTES if file.start.checksum_algorithm else 0
        relevant = CandidateEventFinder(
            SearchCriteria(kind="" if self._end is None else CHANGE_KIND_DDL), crc_bytes=crc_bytes
        )
        for row, batch in parts:
            for packet in relevant.find_candidate_statements(batch, row.batch_row.packets).tolist():
                if len(self.found.unfilterable_transactions) >= UNFILTERABLE_TRANSACTIONS_MAX:
                    return
                # Release the GIL regularly in this worker thread, because the event loop's thread would otherwise have
                # to wait 5 ms each time it needs the GIL.
                time.sleep(0)
                gtid = batch.last_gtid_before_packet(packet + 1) or self._last
                event, _, is_whole = next(iter_event_data(batch, packet, packet + 1, crc_bytes=crc_bytes))
                if is_whole and gtid and gtid[0] and self._gtids.contains_gtid(*gtid):
                    # Ignore a malformed binlog event while predicting the table filter's effects, because the recovery
                    # itself will later stop at that event.
                    with suppress(MalformedEventError):
                        self._predict_filter_on_statement(format_gtid(*gtid), event, file.start.server_version)
            self._last = batch.last_gtid_before_packet(row.batch_row.packets) or self._last

    def detect_later_rename(
        self, file: FileRow, parts: Sequence[tuple[IndexedBatchMetadata, DecodedEventBatch]]
    ) -> None:
        """Set `has_later_rename` if these batches of binlog events, which follow the recovery's end point, rename a
        table from or to a name that the table filter lists.
        """
        crc_bytes = CRC_BYTES if file.start.checksum_algorithm else 0
        relevant = CandidateEventFinder(SearchCriteria(kind=CHANGE_KIND_DDL), crc_bytes=crc_bytes)
        for row, batch in parts:
            packets = relevant.find_candidate_statements(batch, row.batch_row.packets)
            for _, event in find_statements_with_words(RENAME_SQL_KEYWORDS, batch, packets, crc_bytes=crc_bytes):
                with suppress(MalformedEventError):
                    names = (name for pair in parse_query_event(event).table_renames for name in pair)
                    if any(self._patterns.matches(name.schema_name, name.table) for name in names):
                        self.has_later_rename = True

    def switch_to_tracking_later_renames(self, later: GtidSet) -> None:
        """Switch from scanning the recovered transactions to scanning `later`, the transactions after the recovery's
        end point. From now on, only table renames are recorded, to find each recovered table's current name.
        """
        self._gtids, self._end, self._last = later, self._history.now, None

    def resolve_renamed_table_names(self) -> None:
        history, end, found = self._history, self._end or 0, self.found
        for old, point in self._renamed:
            if point < end:
                new, names = (history.get_table_name_at(old, point, end), found.final_names_by_old_name)
            else:
                new, names = (history.get_table_name_at(old, end, history.now), found.names_after_recovery_end)
            if new is None or new == old or is_schema_change_copy(old.name):
                continue
            if any(self._patterns.most_specific_pattern(each.schema, each.name) for each in (old, new)):
                names[self._normalized_table_pattern(old.schema, old.name)] = self._normalized_table_pattern(
                    new.schema, new.name
                )

    def _normalized_table_pattern(self, db: str, table: str) -> str:
        pattern = exact_table_pattern(db, table)
        return pattern.lower() if self._patterns.ignore_case else pattern

    def _record_name_changes(self, gtid: str, statement: ParsedBinlogStatement) -> None:
        is_of_names = statement.verb in {"CREATE", "DROP"} and statement.object_kind in _TRACKED_OBJECT_KINDS
        if not (is_of_names or statement.table_renames):
            return
        if (point := self._history.now) >= _TRACKED_DDL_STATEMENTS_MAX:
            self.found.why_renames_are_incomplete = (
                f"over {_TRACKED_DDL_STATEMENTS_MAX:,} statements create or drop tables"
            )
            return
        self._renamed += [(QualifiedTableName(old.schema_name, old.table), point) for old, _ in statement.table_renames]
        self._history.add_ddl_statement(replace(statement, text=""), label=gtid)

    def _record_created_objects(self, statement: ParsedBinlogStatement) -> None:
        """Record the tables and schemas that a statement from the binlog creates. A point-in-time recovery replays that
        statement, so the restored backup need not contain them.
        """
        if len(self._is_new) + len(self.found.created_schemas) >= _TRACKED_NAMES_MAX:
            return
        does, is_conditional = ((statement.verb, statement.object_kind), "EXISTS" in statement.modifier_keywords)
        if does == ("CREATE", "DATABASE") and statement.defined_object_name:
            self.found.created_schemas.add(statement.defined_object_name.schema_name.lower())
        # Decide whether this statement can be replayed on a backup that lacks the table. That is certain only for a
        # plain CREATE TABLE and for DROP TABLE IF EXISTS; CREATE TABLE IF NOT EXISTS is logged even if the table
        # existed.
        is_fresh = does == ("DROP" if is_conditional else "CREATE", "TABLE")
        if does == ("CREATE", "TABLE") and (
            not is_conditional or statement.tables[0].schema.lower() in self.found.created_schemas
        ):
            self._created.add(statement.tables[0])
        targets = {new for _, new in statement.table_renames}
        for name in statement.names:
            self._is_new.setdefault(
                self._normalized_table_pattern(name.schema_name, name.table), is_fresh or name in targets
            )

    def _predict_filter_on_statement(self, gtid: str, event: bytes, server_version: str) -> None:
        statement = parse_query_event(event)
        if "TEMPORARY" not in statement.modifier_keywords and not statement.is_uncommitted_alter:
            self._record_name_changes(gtid, statement)
            if self._end is None:
                self._record_created_objects(statement)
        if not statement.kind or self._end is not None:
            return
        query, patterns = QueryEvent.decode(event), self._patterns
        verdict = self._filter.decide_on_query_event(query, query.text(), server_version)
        names = [(name.schema_name, name.table) for name in statement.names if name.table != ALL_TABLES]
        own = [name for name in names if patterns.matches(*name)]
        for other in (
            self._normalized_table_pattern(name.schema_name, name.table) for name in verdict.hidden_rename_names
        ):
            self.found.unmatched_patterns.intersection_update(patterns.inclusions_without_match(own))
            if len(self.found.unlisted_rename_partners) <= TABLE_PATTERNS_MAX:
                self.found.unlisted_rename_partners.setdefault(other, (gtid, self._is_new.get(other, False)))
        is_old = verdict.assumes_table_has_no_trigger and statement.tables[0] not in self._created
        if is_old and len(self.found.pt_checksum_gtids_by_table) < REPORTED_DEFINITIONS_MAX:
            self.found.pt_checksum_gtids_by_table.setdefault(str(statement.tables[0]), gtid)
        if verdict.action is FilterAction.REFUSE:
            self.found.unfilterable_transactions.setdefault(gtid, verdict)
            for parent in (
                self._normalized_table_pattern(name.schema_name, name.table)
                for name in verdict.unlisted_foreign_key_parents
            ):
                self.found.unmatched_patterns.intersection_update(patterns.inclusions_without_match(own))
                self.found.unlisted_parent_tables[parent] = self._is_new.get(parent, False)
        elif statement.object_kind in VIEW_AND_STORED_PROGRAM_KINDS and (name := statement.defined_object_name):
            if verdict.action is FilterAction.DROP and patterns.may_match_in_database(name.schema_name):
                what = f"{statement.object_kind.lower()} {name.schema_name}.{name.table}"
                self._record_dropped_program_change(what, gtid, statement)
        elif own:
            if verdict.removes_foreign_keys:
                self._record_skipped_definition(f"a foreign key of {'.'.join(own[0])}", gtid, is_of_table=True)
            # Count the `--only` patterns for this statement's tables as matching a real table, except for a DROP, which
            # MySQL logs even if the table does not exist.
            if statement.verb != "DROP":
                self.found.unmatched_patterns.intersection_update(patterns.inclusions_without_match(own))

    def _record_dropped_program_change(self, what: str, gtid: str, statement: ParsedBinlogStatement) -> None:
        """Record that the recovery's table filter drops a statement which changes the view or stored program `what`, so
        that the operator can be told.

        An object that the scanned transactions both create and drop, such as a trigger of an online schema change, is
        not reported.
        """
        definitions = self.found.skipped_definition_changes
        is_new = statement.verb == "CREATE" and not statement.modifier_keywords and what not in definitions
        if is_new and len(self._new_programs) < _TRACKED_NAMES_MAX:
            self._new_programs.add(what)
        if statement.verb == "DROP" and what in self._new_programs:
            definitions.pop(what, None)
        else:
            self._record_skipped_definition(what, gtid, is_of_table=statement.object_kind == "TRIGGER")

    def _record_skipped_definition(self, what: str, gtid: str, *, is_of_table: bool) -> None:
        definitions = self.found.skipped_definition_changes
        if what in definitions or len(definitions) < REPORTED_DEFINITIONS_MAX:
            definitions[what] = gtid
            if is_of_table:
                self.found.table_definitions.add(what)
