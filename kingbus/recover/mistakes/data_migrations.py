"""Lists what has happened since a mistake that its rows may have missed, such as a backfill.

The binlog has a data migration's results but not its formula, and nothing of one that found no row. An undo and a
recovery therefore list the schema changes and the writes to much of a table, and refuse unless the list is empty. Row
events show in how many of a table's older rows each column was written. An entry is evidence that restored rows would
be wrong if a changed column was written throughout the table, or values were moved before their column was dropped. Any
other entry is a doubt.

The rows that the operator must check or repair by hand after an undo or a recovery are written to a file.
"""

import itertools
import json
import re
import tempfile
from array import array
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache, partial
from itertools import islice, takewhile
from pathlib import Path
from typing import Any, Final

from kingbus.base.errors import ItemizedError
from kingbus.base.texts import escape_and_truncate, format_count_with_noun
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET
from kingbus.mysql.binlog.table_map import ROW_EVENT_BODY_OFFSET
from kingbus.mysql.rows.definitions import ColumnDefinition
from kingbus.mysql.rows.layout import CHANGE_KIND_BY_ROW_EVENT_TYPE
from kingbus.mysql.rows.table_maps import decode_table_map
from kingbus.mysql.statements.statement import (
    CHANGE_KIND_DELETE,
    CHANGE_KIND_UPDATE,
    INSERT,
    ParsedBinlogStatement,
    QualifiedTableName,
)
from kingbus.recover.mistakes.columns.former_types import describe_conversion
from kingbus.recover.mistakes.history import StoredBinlogApiClient, format_table_search_parameter
from kingbus.recover.mistakes.log.found import BinlogSearchResult, is_logged_after
from kingbus.recover.mistakes.log.later_log import UNDO_MARKER_SAVEPOINT_NAME
from kingbus.recover.mistakes.log.timeline import DdlTimeline, LoggedDdl
from kingbus.recover.mistakes.log.transactions import TransactionReader
from kingbus.recover.mistakes.schema_changes import (
    ADDED,
    CONVERTED,
    CREATED,
    REDEFINED,
    REMOVED,
    SchemaChange,
    is_helper_table,
    list_schema_changes,
)
from kingbus.recover.mistakes.table_structures import TableStructure
from kingbus.recover.mistakes.values.exact_rows import split_raw_row_values
from kingbus.recover.search.descriptions import STATEMENT_TEXT_EVENT_TYPES, read_annotated_statement

ACCEPT_DEPENDENT_CLI_FLAG: Final = "--accept-dependent"
ACCEPT_INEXACT_OPTION: Final = "--accept-inexact"
WIDENED, RESTATED = "was widened or renamed", "was redefined with the same type"
_SHORTLY_BEFORE_SECONDS: Final = 24 * 3600
_SCOPE_WORDS: Final = frozenset({"update", "where", "limit", "join", "insert"})
_NAME_OR_TEXT: Final = re.compile(
    r"""(?s)(`[^`]*`|"[^"\\]*(?:\\.[^"\\]*)*")|'[^'\\]*(?:\\.[^'\\]*)*'?"""
    r"""|/\*(?!M?!).*?(?:\*/|$)|(?:#|-- )[^\n]*"""
)
_BULK_ROWS_MIN: Final = 10
_TRAFFIC_ROWS_MAX: Final = 10_000
_READ_ROWS_MAX: Final = 2_000_000
_COUNTED_TRANSACTIONS_MAX: Final = 20_000

DROPPED, UNNAMED = "", "? "
"""Stand for any column that was dropped since, and for any whose name the log does not show."""
_Image = Mapping[int, bytes | None]

KEYS_FILE_SUFFIX = "; the keys of the restored rows are in {}"


@dataclass(slots=True)
class Writes:
    """The writes to one column. `gtid` and `statement` belong to the `largest` transaction.

    `swept` is the number of rows that were written in one pass. A data migration visits each row once, whereas an
    application returns to some rows long before it has reached all.
    """

    rows: int = 0
    count: int = 0
    swept: int = 0
    largest: int = 0
    gtid: str = ""
    statement: str = ""
    _is_written: bytearray = field(default_factory=bytearray)

    def add(self, gtid: str, statement: str, numbers: Iterable[int]) -> None:
        """Count one transaction, which wrote the rows with these serial numbers."""
        rows = set(numbers)
        self._is_written += bytes(max(0, max(rows) + 1 - len(self._is_written)))
        for row in rows:
            self.rows += not self._is_written[row]
            self._is_written[row] = True
        self.count += len(rows)
        is_one_pass = self.count <= 1.5 * self.rows
        self.swept = max(self.swept, self.rows if is_one_pass else len(rows))
        if len(rows) > self.largest:
            self.largest, self.gtid, self.statement = len(rows), gtid, statement


class WriteCounter(TransactionReader):
    """Reads up to `room` row changes of one table. The writes of an earlier undo are ignored.

    `names_of` gets a GTID, a table and its table map event. It returns the columns' current names in lower case, no
    names if they are unknown, or None for another table. `columns` has the updates of rows that are older than the
    first transaction read, and `kinds` has all changes.
    """

    def __init__(
        self, names_of: Callable[[str, QualifiedTableName, bytes], Sequence[str] | None], room: int, *, is_mariadb: bool
    ) -> None:
        super().__init__()
        self.columns, self.kinds = defaultdict[str, Writes](Writes), Counter[str]()
        self.inserts, self.statements = Writes(), dict[str, str]()
        self.room, self.has_dropped_values = room, False
        self._names_of, self._is_mariadb, self._text = names_of, is_mariadb, ""
        self._pending: dict[str | None, tuple[str, array[int]]] = {}
        self._deleted: dict[bytes | None, _Image] = {}
        # The key is not known here, so a row is followed by the hash of its latest values. That maps to its serial
        # number, or to 0 for a new row.
        self._identities: dict[int, int] = {}
        self._numbers = itertools.count(1)

    def end_transaction(self) -> None:
        super().end_transaction()
        for name, written in self._pending.items():
            (self.inserts if name is None else self.columns[name]).add(self.gtid, *written)
        self._pending, self._deleted, self._text = {}, {}, ""

    def _handle_event(self, event: bytes) -> None:
        if event[EVENT_TYPE_OFFSET] in STATEMENT_TEXT_EVENT_TYPES:
            self._text = read_annotated_statement(event)
        super()._handle_event(event)

    def _read_statement(self, statement: ParsedBinlogStatement) -> None:
        if statement.savepoint_name_or_xa_id == UNDO_MARKER_SAVEPOINT_NAME:
            self._pending, self.statements = {}, {}

    def _sample_row_event_values(self, table: QualifiedTableName, table_map: bytes, event: bytes) -> None:
        if self.room <= 0 or (names := self._names_of(self.gtid, table, table_map)) is None:
            return
        kind = CHANGE_KIND_BY_ROW_EVENT_TYPE[event[EVENT_TYPE_OFFSET]]
        mapped = decode_table_map(memoryview(table_map), is_mariadb=self._is_mariadb)
        sides, by_place = split_raw_row_values(mapped, event), dict(enumerate(names))
        self.room -= len(sides[0])
        self.kinds[kind] += len(sides[0])
        if len(sides[0]) > 1 or kind not in self.statements:
            self.statements[kind] = self._text
        self.has_dropped_values |= any(
            any(row.get(at) or b"") for at in by_place if names[at] == DROPPED for row in sides[0]
        )
        for before, after in zip(sides[0], sides[-1], strict=True):
            if kind != CHANGE_KIND_DELETE:
                # A row that a transaction deletes and inserts again counts as updated.
                former = self._deleted.pop(after.get(0), {}) if kind == INSERT else before
                self._record(by_place, former, after)
            elif len(self._deleted) < 100_000:
                self._deleted[before.get(0)] = before

    def _record(self, names: Mapping[int, str], before: _Image, after: _Image) -> None:
        old, new = hash(tuple(before.values())), hash(tuple({**before, **after}.values()))
        number = next(self._numbers)
        row = self._identities[new] = self._identities.pop(old, number) if before else 0
        changed = (names.get(at, UNNAMED) for at in after if row and before.get(at, 0) != after[at])
        for name in changed if before else [None]:
            self._pending.setdefault(name, (self._text, array("I")))[1].append(row or number)


@dataclass(frozen=True, slots=True)
class SuspectedMigration:
    """An entry of the list, with the transaction that shows it.

    `reached_all_rows` says that the transaction's migration has also written the mistake's rows.
    """

    table: QualifiedTableName
    columns: Sequence[str]
    text: str
    gtid: str
    statement: str = ""
    is_evidence: bool = False
    reached_all_rows: bool = False
    wrote_elsewhere: bool = False

    def uses(self, damaged: Iterable[str]) -> bool:
        """Tell whether the migration visibly involves one of these columns."""
        return not {DROPPED, *self.columns, *words_of(self.statement)}.isdisjoint(damaged)

    @property
    def source(self) -> str:
        text = escape_and_truncate(" ".join(self.statement[:1000].split()), 120)
        return f"{self.gtid}: {text}" if text else f"kingbus binlog find --gtid {self.gtid}"

    @property
    def warning(self) -> str:
        return f"{self.text} ({self.source})"


def make_refusal(evidence: Iterable[SuspectedMigration], *more: str) -> ItemizedError:
    return ItemizedError(
        "a data migration ran while the mistake's rows were missing or wrong.",
        [
            *(line for it in evidence for line in (f"Found: {it.text}", f"Shown by: {it.source}")),
            f"To go on: add {ACCEPT_DEPENDENT_CLI_FLAG}, then repeat the migration for the keys that it saves.",
            *more,
        ],
    )


def is_throughout(writes: Writes, older: int | None, damaged: int, *, is_new: bool) -> bool:
    """Tell whether one pass wrote nine in ten of the `older` rows, or of the undamaged ones."""
    return older is not None and (
        writes.swept >= 0.9 * older
        or (is_new and writes.swept >= _READ_ROWS_MAX / 2)
        or 0.9 * (older - damaged) <= writes.swept <= older - damaged
    )


def count_job_rows_min(rows: int | None) -> int:
    """Return from how many rows on a write to a table of so many `rows` is a job, and not an application's batch."""
    return max(_BULK_ROWS_MIN, min((rows or 0) // 4, _TRAFFIC_ROWS_MAX))


def is_job(writes: Writes, older: int, damaged: int) -> bool:
    """Tell whether one transaction wrote much of the `older` rows, or batches went through most of them once."""
    is_single_pass = writes.rows >= (older - damaged) / 2 and writes.count <= 1.1 * writes.rows
    return writes.largest >= count_job_rows_min(older) or (
        writes.largest >= _BULK_ROWS_MIN and (is_single_pass or is_throughout(writes, older, damaged, is_new=False))
    )


def may_be_traffic(writes: Writes, *, is_in_use: bool, least: int = _BULK_ROWS_MIN) -> bool:
    """Tell whether an application may have made these writes, even if they reached every row.

    It may do so in a table of under `least` rows, or row by row in a column that it already used.
    """
    if writes.largest < 2:
        return is_in_use or writes.swept < 2 * _BULK_ROWS_MIN
    is_repeated = writes.largest < _BULK_ROWS_MIN and writes.count >= 2 * writes.rows
    return writes.swept < least or (is_in_use and is_repeated)


def words_of(statement: str) -> set[str]:
    """Return a statement's words in lower case, without those in strings and comments."""
    return set(re.findall(r"\w+", _NAME_OR_TEXT.sub(r" \1 ", statement).lower()))


@dataclass(kw_only=True)
class DataMigrationFinder:
    """Searches the transactions `others` that follow the mistake `own`. Raises KingbusError.

    Tables go by their current names. `columns_of` names the columns of a table map event, as for a WriteCounter.
    `count_older` estimates how many rows the mistake left in a table. Former definitions that the log's DDL lacks may
    come from a server: `defined` begins with its tables, and `proven` has WIDENED or RESTATED for columns that were not
    converted since the mistake.
    """

    history: StoredBinlogApiClient
    timeline: DdlTimeline
    own: Sequence[BinlogSearchResult]
    others: GtidSet
    is_mariadb: bool
    columns_of: Callable[[BinlogSearchResult, QualifiedTableName, bytes], Sequence[str]]
    count_older: Callable[[QualifiedTableName], int | None]
    defined: DdlTimeline = field(default_factory=DdlTimeline)
    proven: Mapping[tuple[QualifiedTableName, str], str] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.mistaken = cache(lambda table: self.read(table, self.own))
        self.later = cache(lambda table: self.read(table, self._search([table])))

    def find(
        self, affected: Collection[QualifiedTableName], harmed: Collection[QualifiedTableName]
    ) -> list[SuspectedMigration]:
        """Make the list. `harmed` are those `affected` tables that lost rows or values."""
        changes = list(self._list_changes({table.schema.casefold() for table in affected}))
        found = [it for each in changes for it in self._judge(*each, harmed)]
        found += self._find_late_copies(changes, harmed)
        for table in sorted(harmed, key=str):
            found += islice(self._find_moves(table, changes), 1)
            for kind in CHANGE_KIND_UPDATE, CHANGE_KIND_DELETE:
                found += islice(self._find_bulk_writes(table, kind), 1)
        return list({it.warning: it for it in found}.values())

    def count_transactions(self, tables: Collection[QualifiedTableName]) -> tuple[int, bool]:
        """Count the later transactions that wrote to `tables`, and tell whether these are all."""
        hits = (it for it in self._search(tables) if it["rows"] or it["kind"] != "ddl")
        count = sum(1 for _ in islice(hits, _COUNTED_TRANSACTIONS_MAX if tables else 0))
        return count, count < _COUNTED_TRANSACTIONS_MAX

    def read(
        self, table: QualifiedTableName, hits: Iterable[BinlogSearchResult], room: int = _READ_ROWS_MAX
    ) -> WriteCounter:
        known: dict[tuple[int, bytes], Sequence[str] | None] = {}

        def names_of(gtid: str, name: QualifiedTableName, event: bytes) -> Sequence[str] | None:
            point = self.timeline.count_ddl_before_transaction(page[gtid])
            if (key := (point, event[ROW_EVENT_BODY_OFFSET:])) not in known:
                is_own = self.timeline.current_table_name(name, point) == table
                known[key] = self.columns_of(page[gtid], name, event) if is_own else None
            return known[key]

        counter, ahead = WriteCounter(names_of, room, is_mariadb=self.is_mariadb), iter(hits)
        while counter.room > 0 and (page := {it["gtid"]: it for it in islice(ahead, 600)}):
            self.history.stream_transactions(list(page.values()), counter)
        return counter

    def _search(
        self, tables: Iterable[QualifiedTableName], since: BinlogSearchResult | None = None, **conditions: Any
    ) -> Iterator[BinlogSearchResult]:
        names = {name for it in tables for name in self.timeline.tables.get_all_table_names(it)}
        return self.history.iter_transactions_after(
            since or self.own[0], self.others, table=format_table_search_parameter(names) or None, **conditions
        )

    def _list_changes(self, schemas: set[str]) -> Iterator[tuple[SchemaChange, LoggedDdl]]:
        """Yield each recent schema change of these schemas, with its statement."""
        history, line = self.history, self.timeline
        hits = history.find_ddl_shortly_before(self.own[0], _SHORTLY_BEFORE_SECONDS)
        recent = {hit["gtid"] for hit in hits}
        if any("alter" in words_of(hit["statement"] or "") for hit in hits):
            older = history.find_ddl_before_transaction(self.own[0], self.others, reads_archive=False)
            hits = max(hits, older, key=len)
        earlier = max(line.ddl[: line.start], history.read_ddl_statements(hits, ()), key=len)
        # The timeline lacks a CREATE TABLE ... SELECT in a schema that only a cascade reaches.
        later, read = line.ddl[line.start :], {ddl.gtid for ddl in line.ddl}
        unread = [
            it
            for it in history.find_ddl_after_transaction(self.own[0], self.others)[0]
            if it["rows"] and it["gtid"] not in read
        ]
        for ddl in reversed(history.read_ddl_statements(unread, schemas)):
            later.insert(line.count_ddl_before_transaction(ddl.transaction, line.start) - line.start, ddl)
        line = DdlTimeline([*earlier, *later], ignores_case=line.ignores_case)
        return (
            (it._replace(verb=self._classify(it, ddl, line)), ddl)
            for point, ddl in enumerate(line.ddl)
            if point >= len(earlier) or ddl.gtid in recent
            for it in list_schema_changes(line.tables, point, ddl.parsed_statement, len(earlier))
            if it.table.schema.casefold() in schemas
        )

    def _classify(self, change: SchemaChange, ddl: LoggedDdl, line: DdlTimeline) -> str:
        """Say what a redefinition did to its column, if the former definition is known."""
        if change.verb != REDEFINED or not (clause := change.clause):
            return change.verb
        if not (new := clause.new_definition):
            return WIDENED
        for each in (it for it in (self.defined, line) if ddl.gtid_event in it.ddl_points):
            history = each.schema_history(ddl.parsed_statement.tables[0], each.ddl_points[ddl.gtid_event] - 1)
            if old := history.known_initial_columns.get(clause.old_name.lower()):
                if describe_conversion(old, new, ColumnDefinition(name="", type="")):
                    return CONVERTED
                return RESTATED if old.stores_like(new) else WIDENED
        return self.proven.get((change.table, change.column), REDEFINED) if change.is_later else REDEFINED

    def _judge(
        self, change: SchemaChange, ddl: LoggedDdl, harmed: Collection[QualifiedTableName]
    ) -> Iterator[SuspectedMigration]:
        """Yield the entry for a schema change, unless it cannot have concerned restored rows."""
        table, verb, name, _, is_later = change
        text = f"{change.subject} " + (f"{verb} since" if is_later else "was changed shortly before")
        entry = SuspectedMigration(
            table, [name] if name else [], f"{text} the mistake", ddl.gtid, ddl.parsed_statement.text
        )
        is_listed, has_values = (is_later and verb not in {WIDENED, RESTATED}, name and verb != REMOVED)
        # Another table has missed the mistake's rows only if it was filled, or if there was nothing to fill it with.
        if is_listed and table not in harmed and verb in {CREATED, ADDED, REMOVED, REDEFINED, CONVERTED}:
            is_filled = verb == CREATED and (ddl.transaction.get("rows") or self._has_inserts(table))
            is_listed = bool(is_filled) or (verb != REMOVED and any(map(self._has_no_sound_row, harmed)))
        if has_values and table in harmed and (fill := self._find_fill(entry, change)):
            yield fill
        elif is_listed:
            yield entry
        elif has_values and (verb != RESTATED or (table in harmed and self.later(table).room <= 0)):
            writes = (later := self.later(table)).columns.get(name)
            if writes and (verb not in {WIDENED, REDEFINED} or self._is_widely_written(table, writes)):
                text = f"{entry.text}, and written in " + format_count_with_noun(writes.rows, "older row")
                yield SuspectedMigration(table, [name], text, writes.gtid, writes.statement)
            elif UNNAMED in later.columns or later.room <= 0:
                yield replace(entry, text=f"{entry.text}, and may have been written in older rows")
            elif table in harmed and self._has_no_sound_row(table):
                yield replace(entry, text=f"{entry.text}, and a backfill may have found no row")

    def _has_inserts(self, table: QualifiedTableName) -> bool:
        return any(self._search([table], page=1, kind=INSERT))

    def _has_no_sound_row(self, table: QualifiedTableName) -> bool:
        return (self.count_older(table) or 0) <= self._count_damaged(table)

    def _is_widely_written(self, table: QualifiedTableName, writes: Writes) -> bool:
        return writes.rows >= min((self.count_older(table) or 0) // 4, _TRAFFIC_ROWS_MAX)

    def _find_late_copies(
        self, changes: Sequence[tuple[SchemaChange, LoggedDdl]], harmed: Collection[QualifiedTableName]
    ) -> Iterator[SuspectedMigration]:
        """Yield the new tables that were still empty at the mistake, and may have got a copy since.

        A copy comes in bulk, or has about as many rows as the mistake left in an older table, which may be none.
        """
        new = {it.table: ddl for it, ddl in changes if it.verb == CREATED and not it.is_later}
        for table, ddl in new.items():
            if not harmed or table in harmed:
                continue
            first = next(self._search([table], ddl.transaction, page=1, kind=INSERT), None)
            if first and not is_logged_after(first, self.own[0]):
                continue
            sizes = {it: self.count_older(it) for it in harmed}
            room = min(max(_BULK_ROWS_MIN, (size or 0) // 2) for size in sizes.values())
            since = self.read(table, self._search([table], page=20, kind=INSERT), min(room, _READ_ROWS_MAX))
            is_many = since.room <= 0 or since.inserts.largest >= _BULK_ROWS_MIN
            if is_many or any(sizes[it] == since.kinds[INSERT] for it in harmed if it not in new):
                what = "was filled only after the mistake" if first else "got no row, perhaps because of the mistake"
                yield SuspectedMigration(
                    table, [], f"the new table {table} {what}", ddl.gtid, ddl.parsed_statement.text
                )

    def _count_damaged(self, table: QualifiedTableName) -> int:
        return self.mistaken(table).kinds[CHANGE_KIND_UPDATE]

    def _find_fill(self, entry: SuspectedMigration, change: SchemaChange) -> SuspectedMigration | None:
        """Return the entry, perhaps as evidence, if its column was written throughout the table."""
        if not (writes := self.later(entry.table).columns.get(entry.columns[0])):
            return None
        older, is_new = self.count_older(entry.table), change.is_later and change.verb == ADDED
        is_unlimited = writes.largest > 1 and _SCOPE_WORDS & words_of(writes.statement) == {"update"}
        if not (is_unlimited or is_throughout(writes, older, self._count_damaged(entry.table), is_new=is_new)):
            return None
        return replace(
            entry,
            text=f"{entry.text}, and filled or rewritten throughout the table",
            gtid=writes.gtid,
            statement=writes.statement,
            is_evidence=is_unlimited
            or not may_be_traffic(
                writes, is_in_use=change.verb not in {ADDED, CONVERTED}, least=2 if is_new else _BULK_ROWS_MIN
            ),
            reached_all_rows=writes.rows >= (older or 0),
        )

    def _find_moves(
        self, table: QualifiedTableName, changes: Sequence[tuple[SchemaChange, LoggedDdl]]
    ) -> Iterator[SuspectedMigration]:
        """Yield writes that have moved the values of a column of `table` before it was dropped.

        Either the statement says so, or a new place got one value for each row of the table.
        """
        drops = {it.column: ddl for it, ddl in changes if it.is_later and it[:2] == (table, REMOVED)}
        if not drops or ((own := self.mistaken(table)).kinds and not own.has_dropped_values):
            return
        is_before = partial(is_logged_after, [*drops.values()][-1].transaction)
        older = self.count_older(table) or 0
        text = f"column {', '.join(drops)} of {table} was dropped after its values were moved to"
        places = [(it.table, it.column or None) for it, _ in changes if it.verb in {CREATED, ADDED}]
        mentions = (hit for name in drops for hit in islice(self._search((), page=20, statement=name), 20))
        named = (QualifiedTableName(*it.split(".", 1)) for hit in mentions for it in hit["tables"])
        for place in dict.fromkeys([table, *dict(places), *named]):
            counter = self.read(place, takewhile(is_before, self._search([place])))
            for name, writes in (None, counter.inserts), *counter.columns.items():
                is_move = (
                    table.name.lower() in words and not words.isdisjoint(drops)
                    if writes.largest > 1 and (words := words_of(writes.statement))
                    else (place == table or (place, name) in places)
                    and older > 0
                    and not may_be_traffic(writes, is_in_use=(place, name) not in places)
                    and writes.swept <= older + self.later(table).kinds[INSERT]
                    and is_throughout(writes, older, self._count_damaged(table), is_new=False)
                )
                if is_move and (name or place != table) and not is_helper_table(place.name):
                    yield SuspectedMigration(
                        table,
                        [*drops],
                        f"{text} {place}",
                        writes.gtid,
                        writes.statement,
                        is_evidence=True,
                        reached_all_rows=writes.rows >= older,
                        wrote_elsewhere=place != table,
                    )

    def _find_bulk_writes(self, table: QualifiedTableName, kind: str) -> Iterator[SuspectedMigration]:
        """Yield the updates or deletes of much of a table, which would probably have hit the mistake's rows too."""
        if not any(self._search([table], page=1, kind=kind, min_rows=_BULK_ROWS_MIN)):
            return

        def entry(names: Sequence[str], gtid: str, statement: str) -> SuspectedMigration:
            what = f"{escape_and_truncate(', '.join(names))} of {table} in" if names else f"in {table}"
            return SuspectedMigration(
                table, names, f"a job since the mistake {kind}d {what} many rows", gtid, statement
            )

        older, later = self.count_older(table), self.later(table)
        size = None if older is None else older + later.kinds[INSERT]
        is_swept = kind == CHANGE_KIND_DELETE and later.kinds[kind] >= (size or 0) / 2 > later.kinds[INSERT]
        for hit in self._search([table], page=20, kind=kind, min_rows=count_job_rows_min(0 if is_swept else size)):
            counter = self.read(table, [hit], 5000) if hit["rows"] else None
            if counter and counter.statements:
                names = sorted(counter.columns.keys() - {DROPPED, UNNAMED}) if kind == CHANGE_KIND_UPDATE else []
                yield entry(names, hit["gtid"], counter.statements.get(kind, ""))
        for name, writes in later.columns.items() if kind == CHANGE_KIND_UPDATE else ():
            if is_job(writes, older or 0, self._count_damaged(table)):
                yield entry([] if name in {DROPPED, UNNAMED} else [name], writes.gtid, writes.statement)


def write_rows_to_json_file(purpose: str, rows: Iterable[Mapping[str, object]]) -> str:
    """Write each row as a line of JSON to a new file that only the user can read.

    Returns the file's path, which has the `purpose` in its name.
    """
    with tempfile.NamedTemporaryFile(
        "w", encoding="utf-8", prefix=f"kingbus-{purpose}-", suffix=".jsonl", delete=False
    ) as file:
        try:
            file.writelines(json.dumps(row, ensure_ascii=False) + "\n" for row in rows)
            file.flush()
        except BaseException:
            Path(file.name).unlink()
            raise
    return file.name


def list_rows_needing_backfill(
    structure: TableStructure, migrations: Iterable[SuspectedMigration], rows: Iterable[Mapping[str, str]]
) -> Iterator[dict[str, object]]:
    """Yield the table name, the key and the listed columns for each restored row.

    Each of the `rows` maps column names to SQL literals. In a table without a key, all values together identify the
    row.
    """
    columns = sorted({name for it in migrations if it.table == structure.table for name in it.columns})
    for row in rows:
        key = {name: it for name, it in row.items() if it and name.lower() in (structure.key or [name.lower()])}
        yield {"table": str(structure.table), "key": key, "columns": columns}
