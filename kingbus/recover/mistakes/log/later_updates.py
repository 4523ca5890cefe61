"""Counts, from row events, in how many of a table's older rows each column was written."""

import itertools
from array import array
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET
from kingbus.mysql.rows.exact_rows import split_raw_row_values
from kingbus.mysql.rows.layout import CHANGE_KIND_BY_ROW_EVENT_TYPE
from kingbus.mysql.rows.table_maps import decode_table_map
from kingbus.mysql.statements.statement import CHANGE_KIND_DELETE, INSERT, ParsedBinlogStatement, QualifiedTableName
from kingbus.recover.mistakes.log.later_log import UNDO_MARKER_SAVEPOINT_NAME
from kingbus.recover.mistakes.log.transactions import TransactionReader
from kingbus.recover.search.descriptions import STATEMENT_TEXT_EVENT_TYPES, read_annotated_statement

DROPPED, UNNAMED = "", "? "
"""Stand for any column that was dropped since, and for any whose name the log does not show."""
_Image = Mapping[int, bytes | None]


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
