"""The SQL that compares and undoes the rows of one table, all at once.

Temporary tables hold the rows under a number `n`. Their columns `c0`, `c1`, … have the types of the real table `t`, so
values are only ever copied and compared within one type.

    p  the plan: what is to be done with each row, and a mask of the columns that count
    l  the values that the mistake left          f  the former values of updated rows
    w  whole rows as they are wanted in the end  h  the keys that the planned rows hold now
    m  marks on rows that leave the plan         d  digests, for a table without a key

If the real table is too wide for that, `l2`, `f2` and `w2` take every second column.
"""

# ruff: noqa: S608 - names are quoted, and values are literals of `kingbus.mysql.rows`

from collections.abc import Iterable, Iterator, Sequence
from enum import IntEnum
from typing import Final

from kingbus.base.texts import quote_sql_identifier
from kingbus.mysql.servers.foreign_keys import ForeignKey
from kingbus.mysql.statements.statement import CHANGE_KIND_DELETE, CHANGE_KIND_UPDATE, INSERT, QualifiedTableName
from kingbus.recover.mistakes.log.changes import LaterRowOutcome, NetRowChange, columns_to_verify
from kingbus.recover.mistakes.log.logged_tables import TableChangeDecoder
from kingbus.recover.mistakes.lookups import values_identical_sql
from kingbus.recover.undo.stage_tables import TemporaryTableDdlBuilder

_KEPT, _PUT_BACK, _CLOCK = "012"
"""The codes in the per-row column mask of an undo, one character for each column of an updated row: 0 keeps the current
value, and 1 restores the former value.

2 marks a column such as updated_at, which is restored only if it has not changed since the transactions to undo.
"""
_TEMPORARY_TABLE_ALIASES: Final = (*"plfwhmd", "l2", "f2", "w2")
_LOCK_FIRST_ROW_SQL_SUFFIX: Final = "LIMIT 1 LOCK IN SHARE MODE"
"""A query suffix that takes the first row and locks the parent rows, as a foreign key check would."""
DATE_TIME_COLUMN_TYPES: Final = frozenset({"datetime", "timestamp", "date"})
"""The column types to which a trigger may assign NOW()."""
SET_SERVER_TIME_ZONE_SQL: Final = "SET time_zone = @@GLOBAL.time_zone"
"""The SQL that switches the undo's session to the server's global time zone, so that triggers and generated columns
compute the same values as for applications. The session otherwise uses UTC.
"""
SET_UTC_TIME_ZONE_SQL: Final = "SET time_zone = '+00:00'"
_ROW_RANGE_PLACEHOLDER: Final = "p.n >= 0"
"""An always-true SQL condition that marks where `split_by_row_ranges` inserts a range of row numbers, in order to split
a long statement into short statements.
"""
_ROWS_PER_SHORT_STATEMENT: Final = 2000
_BINARY_TYPE_KEYWORDS: Final = ("binary", "blob", "bit", "geom", "point", "line", "polygon", "vector")


class RowSkipReason(IntEnum):
    """The reason why `kingbus recover undo` leaves a row as it is instead of restoring it, for example because the row
    has changed again since.
    """

    UNDONE = 1
    CHANGED = 2
    GONE = 3
    TAKEN = 4
    BETWEEN = 5
    AMBIGUOUS = 6
    REWRITTEN = 7
    MOVED = 8
    ADOPTED = 9
    NEEDED = 10
    ORPHANED = 11
    INHERITED = 12


class UndoSqlBuilder:
    """Builds the SQL with which `kingbus recover undo` loads one table's row images into temporary tables, compares
    them with the real table, and restores the rows.

    Pass all row changes to `temporary_rows_for_change` first, because the other statements depend on which columns have
    changed.
    """

    def __init__(self, logged: TableChangeDecoder, number: int) -> None:
        self._logged = logged
        self._columns, self._key = logged.columns, logged.key
        self._all = range(len(logged.columns))
        self._written = [at for at in self._all if not self._columns[at].is_generated]
        self._known = [at for at in self._written if at not in logged.added]
        self._masked: set[int] = set()
        self._tied = self._count = 0
        referenced = (
            logged.places[c] for key in logged.structure.foreign_keys_from_children for c in key.referenced_columns
        )
        referring = logged.places.keys() & {c for key in logged.structure.foreign_keys_to_parents for c in key.columns}
        self._held = sorted({*self._key, *referenced, *(logged.places[c] for c in referring)})
        schema = logged.structure.table.schema
        self.tables = TemporaryTableDdlBuilder(logged, number)
        self._names = {
            each: QualifiedTableName(schema, f"#kingbus_{each}_{number}").sql for each in _TEMPORARY_TABLE_ALIASES
        }
        self._names["t"] = logged.structure.table.sql

    # The following methods create the temporary tables and fill them with the rows to undo.

    def create_temporary_tables_sql(self) -> Iterator[str]:
        def table(alias: str, more: str = "", places: Iterable[int] = ()) -> str:
            own = f"n BIGINT NOT NULL PRIMARY KEY{more}"
            return self.tables.create_temporary_table_sql(self._names[alias], own, places)

        mask = f"mask VARBINARY({len(self._all)})"
        facts = "copies BIGINT, model BIGINT, fate TINYINT, tied BOOL, written BOOL"
        yield from self.tables.create_defaultless_copy_sql()
        yield table("p", f", kind BINARY(6), {mask}, {facts}")
        yield table("m", ", mark TINYINT")
        yield table("d", ", digest BIGINT, KEY (digest)")
        for alias in self._expand_split_table_aliases("lfwh"):
            yield table(alias, places=self._column_indexes_of_table(alias))

    def drop_temporary_tables_sql(self) -> str:
        return f"DROP TEMPORARY TABLE IF EXISTS {', '.join(self._names[it] for it in _TEMPORARY_TABLE_ALIASES)}"

    def insert_prefixes_by_alias(self) -> dict[str, str]:
        """Map the alias of each temporary table that holds the rows to undo to the start of its INSERT statement, to
        which `Session.insert_rows_in_batches` appends the values.
        """
        return {alias: self.insert_prefix_sql(alias) for alias in self._expand_split_table_aliases("plfwm")}

    def insert_prefix_sql(self, alias: str) -> str:
        """Build the `INSERT INTO table (columns)` part of a statement, for the real table if `alias` is "t", and
        otherwise for the undo's temporary table with that alias.
        """
        if alias == "t":
            columns = ", ".join(self._columns[at].quoted for at in self._written)
            return f"INSERT INTO {self._names['t']} ({columns})"
        if alias in "pmd":
            return f"INSERT INTO {self._names[alias]}"
        columns = "".join(f", c{at}" for at in self._column_indexes_of_table(alias))
        return f"INSERT INTO {self._names[alias]} (n{columns})"

    def temporary_rows_for_change(self, number: int, change: NetRowChange) -> Iterator[tuple[str, str]]:
        """Convert one row change to undo into rows for the undo's temporary tables, which hold the planned action and
        the old and new values under the row number `number`. Yield each table's alias with the SQL values to insert.
        """
        former, left = change.before_image, change.after_image
        kind, mask = INSERT if former else CHANGE_KIND_DELETE, ""
        if former and left:
            kind = CHANGE_KIND_UPDATE
            changed = {at for at in self._all if (change.is_key_taken_over and left[at]) or former[at] != left[at]}
            fixed = columns_to_verify(change, self._logged.clocks) & changed
            mask = "".join(_PUT_BACK if at in fixed else _CLOCK if at in changed else _KEPT for at in self._all)
            self._masked |= changed
            sent = changed.union(self._key)
            former = [former[at] if at in sent else "NULL" for at in self._all]
            left = [left[at] if at in sent else "NULL" for at in self._all]
        if self._logged.added:
            former = [value or self._logged.added_column_value(at) for at, value in enumerate(former)]
            left = [value or "NULL" for value in left]
        self._tied += change.is_in_key_swap_group
        self._count = number + 1
        facts = (
            f"{change.duplicate_count},{number - change.duplicate_index},{change.fate},{change.is_in_key_swap_group:d}"
        )
        yield "p", f"{number},'{kind}','{mask}',{facts},{change.has_other_columns_updated:d}"
        for alias, image in ("f" if left else "w", former), ("l", left):
            if image and self.tables.is_wide:
                yield alias, ",".join((str(number), *image[::2]))
                yield f"{alias}2", ",".join((str(number), *image[1::2]))
            elif image:
                yield alias, f"{number},{','.join(image)}"
        if change.has_interleaved_change:
            yield "m", f"{number},{RowSkipReason.BETWEEN}"
        elif change.fate == LaterRowOutcome.MOVED:
            yield "m", f"{number},{RowSkipReason.MOVED}"

    # The following methods compare the rows to undo with the real table, and decide which rows to skip.

    def mark_changed_rows_sql(self, lock: str) -> Iterator[str]:
        """Yield SQL that marks a row to be skipped if the row has changed since the transactions to undo.

        For a table without a key, the SQL only stores the row checksums that `keyless_scan_queries` needs.
        """
        yield self.remove_skipped_from_plan_sql()
        if self._key:
            yield from self._compare_rows_by_key_sql(lock)
            return
        for alias in "lw":
            # In a table without a key, store only one checksum for each set of identical rows, because joining N
            # identical rows with each other would produce N squared results.
            yield (
                f"{self.insert_prefix_sql('d')} SELECT p.n, {self._row_checksum_sql(alias)}"
                f" FROM {self._from_tables_sql('p' + alias)} WHERE p.model = p.n"
            )

    def keyless_scan_queries(self, lock: str) -> Iterator[str]:
        """For a table without a unique key, yield queries for the rows that the undo must skip, because the table does
        not have the expected number of identical copies. Each query scans the table.
        """
        for alias, expected, undone in (("l", "p.copies", "0"), ("w", "0", "p.copies")):
            yield (
                f"SELECT p.n, IF(IFNULL(x.copies, 0) = {undone}, {RowSkipReason.UNDONE}, {RowSkipReason.AMBIGUOUS}) "
                f"{self._count_identical_rows_clauses(alias, lock)} <> {expected}"
            )

    def compute_restored_rows_sql(self, written: Iterable[ForeignKey]) -> Iterator[str]:
        """Yield SQL that computes, in a temporary table, the complete rows as they should be after the undo.

        The SQL first excludes rows that look unchanged although the binlog shows later changes. `written` lists the
        foreign keys of the child tables that were written after the transactions to undo.
        """
        yield self.remove_skipped_from_plan_sql()
        for fate, mark in (
            (LaterRowOutcome.REWRITTEN, RowSkipReason.REWRITTEN),
            (LaterRowOutcome.ADOPTED, RowSkipReason.ADOPTED),
        ):
            yield (
                f"{self.insert_prefix_sql('m')} SELECT n, {mark} FROM {self._from_tables_sql('p')} WHERE fate = {fate}"
            )
        for key in written:
            own = self.qualify_column_names("l", key.referenced_columns)
            yield (
                f"INSERT IGNORE INTO {self._names['m']} SELECT "
                f"DISTINCT p.n, {RowSkipReason.INHERITED}"
                f" FROM {self._from_tables_sql('pl')} STRAIGHT_JOIN {key.child_table.sql} c"
                f" ON {columns_equal_values_sql('c', key.columns, own)} "
                f"WHERE p.tied AND p.kind = '{CHANGE_KIND_UPDATE}'"
                f" AND {_ROW_RANGE_PLACEHOLDER}"
            )
        yield self.remove_skipped_from_plan_sql()
        if self._held:
            held = self._column_list_sql("t" if self._key else "l", self._held)
            found = self._join_real_table_sql("l") if self._key else ""
            yield (
                f"{self.insert_prefix_sql('h')} SELECT p.n, {held}"
                f" FROM {self._from_tables_sql('pl')} {found} WHERE {_ROW_RANGE_PLACEHOLDER}"
            )
        for piece in self._expand_split_table_aliases("w") if self._masked else ():
            yield (
                f"{self.insert_prefix_sql(piece)} SELECT p.n, "
                f"{self._column_list_sql('t', self._column_indexes_of_table(piece))}"
                f" FROM {self._from_tables_sql('pl')} {self._join_real_table_sql('l')} "
                f"WHERE p.kind = '{CHANGE_KIND_UPDATE}' AND {_ROW_RANGE_PLACEHOLDER}"
            )
        for at in sorted(self._masked):
            yield (
                f"UPDATE {self._from_tables_sql('pflw')}"
                f" SET {self._qualified_column_sql('w', at)} = {self._qualified_column_sql('f', at)}"
                f" WHERE {_column_mask_code_sql(at)} = '{_PUT_BACK}'"
                f" OR {_column_mask_code_sql(at)} = '{_CLOCK}' AND {self._columns_identical_sql('w', 'l', [at])}"
            )

    def _compare_rows_by_key_sql(self, lock: str) -> Iterator[str]:
        mark, absent = f"REPLACE INTO {self._names['m']} SELECT p.n,", self._row_is_absent_sql("t")
        yield (
            f"{mark} {RowSkipReason.UNDONE} FROM {self._from_tables_sql('pw')} {self._join_real_table_sql('w')}"
            f" WHERE {_ROW_RANGE_PLACEHOLDER} AND {self._columns_identical_sql('t', 'w', self._known)}{lock}"
        )
        # If a row that the undo should delete is missing, treat it as already deleted only if the binlog shows a later
        # change of it or was not read. Otherwise a cascade or trigger may have changed the row's key.
        unexplained = RowSkipReason.GONE if self._logged.is_followed else RowSkipReason.UNDONE
        yield (
            f"{mark} IF({absent}, IF(p.fate, {RowSkipReason.UNDONE}, {unexplained}), {RowSkipReason.CHANGED})"
            f" FROM {self._from_tables_sql('pl')} {self._join_real_table_sql('l', 'LEFT JOIN')} WHERE "
            f"{_ROW_RANGE_PLACEHOLDER} AND p.kind = '{CHANGE_KIND_DELETE}' AND ({absent} OR NOT "
            f"{self._columns_identical_sql('t', 'l', self._known)}){lock}"
        )
        if self._masked:
            yield (
                f"{mark} CASE WHEN NOT {self._row_is_absent_sql('u')} AND {self._restored_columns_match_sql('u', 'f')}"
                f" THEN {RowSkipReason.UNDONE} WHEN {absent} THEN {RowSkipReason.GONE} ELSE {RowSkipReason.CHANGED} END"
                f" FROM {self._from_tables_sql('pfl')} {self._join_real_table_sql('l', 'LEFT JOIN')} "
                f"{self._join_real_table_sql('f', 'LEFT JOIN', 'u')}"
                f" WHERE {_ROW_RANGE_PLACEHOLDER} AND ({absent} OR NOT "
                f"{self._restored_columns_match_sql('t', 'l')}){lock}"
            )

    def store_key_checksums_sql(self) -> tuple[str, ...]:
        """Return SQL that stores a checksum of the current key of each row to undo.

        The search for unique key conflicts (`mark_unique_conflicts_sql`) uses the checksums to recognize rows that the
        undo itself changes.
        """
        return (
            f"DELETE FROM {self._names['d']}",
            (
                f"{self.insert_prefix_sql('d')} SELECT p.n, {self._row_checksum_sql('h')} "
                f"FROM {self._from_tables_sql('ph')}"
            ),
        )

    def mark_unique_conflicts_sql(self, lock: str, *, inserts: bool) -> Iterator[str]:
        """Yield SQL that marks a row to be skipped if restoring it would violate a unique key.

        The conflicting row is either a row that the undo does not change, or a newer row that the undo also restores.
        """
        for names in self._logged.structure.unique_keys if self._key else ():
            places = [self._logged.places.get(name, -1) for name in names]
            if -1 not in places and (inserts or self._masked.intersection(places)):
                yield (
                    f"REPLACE INTO {self._names['m']} SELECT p.n, {RowSkipReason.TAKEN} FROM "
                    f"{self._from_tables_sql('pw')} "
                    f"STRAIGHT_JOIN {self._from_tables_sql('t')}"
                    f" ON {self._columns_equal_sql('t', 'w', places)} "
                    f"LEFT JOIN {self._join_by_checksum_sql()} {self._join_by_row_number_sql('h', 'd', 'LEFT JOIN')} "
                    f"AND {self._columns_identical_sql('t', 'h', self._key)} WHERE {_ROW_RANGE_PLACEHOLDER} AND "
                    f"{_writes_any_column_sql(places)} GROUP BY p.n HAVING COUNT(h.n) = 0{lock}"
                )
                # If several rows to restore have the same value in a unique key, skip the oldest. This happens when the
                # transactions to undo deleted a row, and later also deleted the row that replaced it.
                if len(self._logged.use.gtids) > 1 and not set(places) >= set(self._key):
                    given = " AND ".join(f"NOT {self._qualified_column_sql('w', at)} <=> NULL" for at in places)
                    yield (
                        f"REPLACE INTO {self._names['m']} SELECT MIN(p.n), {RowSkipReason.TAKEN} FROM"
                        f" {self._from_tables_sql('pw')} WHERE {given} GROUP BY {self._column_list_sql('w', places)}"
                        f" HAVING COUNT(*) > 1 AND MAX({_writes_any_column_sql(places)})"
                    )

    def remove_skipped_from_plan_sql(self) -> str:
        plan = self._names["p"]
        return f"DELETE {plan} FROM {self._from_tables_sql('m')} STRAIGHT_JOIN {plan} ON {plan}.n = m.n"

    def count_planned_rows_sql(self) -> str:
        return f"SELECT kind, COUNT(*) FROM {self._from_tables_sql('p')} GROUP BY kind"

    def detect_partial_key_swap_sql(self) -> str:
        """Build a query that tells whether the undo would restore only some of a set of rows whose primary key values
        were swapped or passed between them. That would lose or duplicate rows.
        """
        return f"SELECT COUNT(*) NOT IN (0, {self._tied}) FROM {self._from_tables_sql('p')} WHERE tied"

    def count_skipped_rows_sql(self) -> str:
        return f"SELECT mark, COUNT(*) FROM {self._from_tables_sql('m')} GROUP BY mark"

    def select_skipped_row_labels_sql(self, limit: int) -> str:
        return (
            f"SELECT m.mark, IF(l.n IS NULL, {self._row_label_sql('w')}, {self._row_label_sql('l')})"
            f" FROM {self._from_tables_sql('m')} {self._join_by_row_number_sql('l', 'm', 'LEFT JOIN')} "
            f"{self._join_by_row_number_sql('w', 'm', 'LEFT JOIN')}"
            f" ORDER BY m.mark = {RowSkipReason.UNDONE}, m.n LIMIT {limit}"
        )

    def select_skipped_rows_sql(self) -> str:
        """Build a query for the row number and the SkipReason of each row that the undo skips. The query is meant for
        `Session.query_in_pages`.
        """
        return f"SELECT m.n, m.mark FROM {self._from_tables_sql('m')} WHERE m.mark <> {RowSkipReason.UNDONE}"

    def count_rewritten_rows_sql(self) -> str:
        return f"SELECT COUNT(*) FROM {self._from_tables_sql('p')} WHERE written"

    def select_rewritten_row_labels_sql(self, limit: int) -> str:
        rows = self._from_tables_sql("pl")
        return f"SELECT {self._row_label_sql('l')} FROM {rows} WHERE p.written ORDER BY p.n LIMIT {limit}"

    def format_row_key_sql(self, literals: Sequence[str]) -> str:
        """Build a query that formats a row's key as `name=value` text for the undo's report, from the SQL `literals` of
        its identifying columns. It is meant for rows that are not in the undo's temporary tables.
        """

        def value(literal: str, at: int) -> str:
            charset = quote_sql_identifier(self._columns[at].charset)
            text = f"CONVERT({literal} USING {charset})" if literal.startswith("X'") else literal
            return f"{text} AS c{at}"

        row = ", ".join(map(value, literals, self._logged.named, strict=False))
        return f"SELECT {self._row_label_sql('x')} FROM (SELECT {row}) x"

    def count_deleted_rows_matching_sql(self, table: str, condition: str) -> str:
        """Build a query that returns how many rows the undo will delete, and how many of those have a matching row in
        `table`. In the SQL `condition`, that table has the alias `r`.
        """
        matches = f"EXISTS (SELECT 1 FROM {table} r WHERE {condition})"
        rows = f"{self._from_tables_sql('pl')} WHERE {_ROW_RANGE_PLACEHOLDER} AND p.kind = '{CHANGE_KIND_DELETE}'"
        return f"SELECT COUNT(*), IFNULL(SUM({matches}), 0) FROM {rows}"

    # The following methods let a dry run predict the undo's effects without changing the real table.

    def split_by_row_ranges(self, statement: str) -> Iterator[str]:
        """Split an SQL statement over all rows to undo into several short statements, each for a range of row numbers.

        A concurrent ALTER TABLE would wait for one long statement, and all writers would queue behind the ALTER TABLE.
        """
        if _ROW_RANGE_PLACEHOLDER not in statement:
            yield statement
            return
        for first in range(0, self._count, _ROWS_PER_SHORT_STATEMENT):
            yield statement.replace(
                _ROW_RANGE_PLACEHOLDER, f"p.n BETWEEN {first} AND {first + _ROWS_PER_SHORT_STATEMENT - 1}"
            )

    def qualify_column_names(self, alias: str, names: Iterable[str]) -> list[str]:
        return [self._qualified_column_sql(alias, self._logged.places[name]) for name in names]

    def fill_row_delta_table_sql(self, table: str, places: Sequence[int]) -> Iterator[str]:
        """Yield SQL that stores the undo's net effect on the columns `places` in the temporary `table`: a row with sign
        1 for each row that the undo adds, and with sign -1 for each row that it removes. A dry run uses the sums to
        predict foreign key violations.
        """
        for alias, sign in ("w", 1), ("h", -1):
            yield (
                f"INSERT INTO {table} (sign{''.join(f', c{at}' for at in places)})"
                f" SELECT {sign}, {self._column_list_sql(alias, places)} "
                f"FROM {self._from_tables_sql('p' + alias)}"
            )

    def copy_restored_rows_sql(self, table: str) -> str:
        return self._insert_restored_rows_sql().replace(self._names["t"], table, 1)

    def skip_concurrently_written_rows_sql(self) -> Iterator[str]:
        """Yield SQL for a dry run that excludes from the undo the rows which other sessions have written since the dry
        run compared them.
        """
        if self._masked:
            kept = " AND ".join(
                f"({_writes_any_column_sql([at])} OR {self._columns_identical_sql('t', 'w', [at])})"
                for at in self._written
            )
            yield (
                f"{self.insert_prefix_sql('m')} SELECT p.n, {RowSkipReason.CHANGED} FROM {self._from_tables_sql('plw')}"
                f" {self._join_real_table_sql('l', 'LEFT JOIN')}"
                f" WHERE {_ROW_RANGE_PLACEHOLDER} AND NOT ({kept} AND {self._restored_columns_match_sql('t', 'l')})"
            )

    def select_current_keys_sql(self, condition: str) -> str:
        rows = f"{self._from_tables_sql('phl')} WHERE {_ROW_RANGE_PLACEHOLDER} AND {condition}"
        return f"SELECT p.n, p.kind, {self._row_label_sql('l')} FROM {rows}"

    def select_referring_rows_sql(self, key: ForeignKey, condition: str) -> str:
        """Build a query for the rows to restore that match `condition`, and in which the undo sets the columns of this
        foreign key to values other than NULL.
        """
        places = [self._logged.places[name] for name in key.columns]
        given = " AND ".join(f"{self._qualified_column_sql('w', at)} IS NOT NULL" for at in places)
        return (
            f"SELECT p.n, {self._row_label_sql('w')} FROM {self._from_tables_sql('pw')} WHERE {_ROW_RANGE_PLACEHOLDER} "
            f"AND {_writes_any_column_sql(places)} AND {given} AND {condition}"
        )

    # The following methods build the statements that change the real table.

    def delete_planned_rows_sql(self, kind: str) -> str:
        """Build a DELETE that removes from the real table the rows whose planned undo action is `kind`: "delete", or
        "update" if the rows are to be deleted and reinserted.

        Like every DELETE with a table alias, the statement requires a default schema.
        """
        if not self._key:
            return f"DELETE t FROM {self._join_by_all_values_sql('l')}"
        return f"DELETE t FROM {self._from_tables_sql('pl')} {self._join_real_table_sql('l')} WHERE p.kind = '{kind}'"

    def update_planned_rows_sql(self) -> str:
        places = sorted((self._masked | self._auto_updated_column_indexes()).intersection(self._written))
        assigned = ", ".join(
            f"{self._qualified_column_sql('t', at)} = {self._qualified_column_sql('w', at)}" for at in places
        )
        return f"UPDATE {self._from_tables_sql('plw')} {self._join_real_table_sql('l')} SET {assigned}"

    def insert_planned_rows_sql(self, kind: str, among: Sequence[int] = ()) -> str:
        return f"{self._insert_restored_rows_sql()} WHERE p.kind = '{kind}' AND {_row_number_filter_sql(among)}"

    def select_insert_times_sql(self, at: int) -> str:
        """Build a query that returns, for each row that the undo will insert, its row number and the Unix time in its
        column with index `at`. The undo inserts the row under SET timestamp, so that a trigger's NOW() yields that
        time.
        """
        time = f"IFNULL(UNIX_TIMESTAMP({self._qualified_column_sql('w', at)}), 0)"
        return f"SELECT p.n, {time} FROM {self._from_tables_sql('pw')} WHERE p.kind = '{INSERT}'"

    # The following methods correct restored rows that triggers have altered or removed. Their argument `among` limits a
    # statement to the rows with those numbers; if it is empty, all rows are included.

    def insert_missing_rows_sql(self, among: Sequence[int] = ()) -> str:
        return (
            f"{self._insert_restored_rows_sql()} {self._join_real_table_sql('w', 'LEFT JOIN')}"
            f" WHERE {self._row_is_absent_sql('t')} AND {_row_number_filter_sql(among)}"
        )

    def correct_overwritten_rows_sql(self, among: Sequence[int] = ()) -> str:
        assigned = ", ".join(
            f"{self._qualified_column_sql('t', at)} = {self._qualified_column_sql('w', at)}" for at in self._written
        )
        rows = f"{self._from_tables_sql('pw')} {self._join_real_table_sql('w')}"
        return f"UPDATE {rows} SET {assigned} WHERE {self._row_is_misrestored_sql(among)}"

    def delete_wrong_rows_sql(self, among: Sequence[int] = ()) -> str:
        return (
            f"DELETE t FROM {self._from_tables_sql('pw')} {self._join_real_table_sql('w')} "
            f"WHERE {self._row_is_misrestored_sql(among)}"
        )

    def delete_trigger_duplicates_sql(self) -> str:
        """Build a DELETE for a table without a key, which removes any rows identical to those that the undo is about to
        insert.

        The earlier comparison found no such rows, so a trigger fired by the undo must have inserted them, and they
        would become duplicates.
        """
        return f"DELETE t FROM {self._join_by_all_values_sql('w')}"

    def select_missing_rows_sql(self) -> str:
        """Build a query for the numbers of the rows that the undo must restore and that are still missing from the real
        table. The query can be read page by page with `Session.query_in_pages`.
        """
        rows = f"{self._from_tables_sql('pw')} {self._join_real_table_sql('w', 'LEFT JOIN')}"
        return f"SELECT p.n FROM {rows} WHERE {self._row_is_absent_sql('t')}"

    def select_trigger_overwritten_rows_sql(self) -> str:
        """Build a query for the restored rows whose values a trigger has overwritten. It returns each row's number, and
        the Unix time that an overwritten time column should have, or 0.

        The undo writes these rows again under SET timestamp, so that the trigger's NOW() yields the former time.
        """
        times = "".join(
            f"IF({self._columns_identical_sql('t', 'w', [at])}, NULL, "
            f"UNIX_TIMESTAMP({self._qualified_column_sql('w', at)})), "
            for at in self._written
            if self._columns[at].type in DATE_TIME_COLUMN_TYPES
        )
        rows = f"{self._from_tables_sql('pw')} {self._join_real_table_sql('w')}"
        return f"SELECT p.n, COALESCE({times}0) FROM {rows} WHERE {self._row_is_misrestored_sql(())}"

    def count_rows(self) -> str:
        """Build a query that counts the table's rows in the undo transaction's snapshot.

        Other sessions do not affect that count, so it reveals rows that triggers add.
        """
        return f"SELECT COUNT(*) FROM {self._names['t']}"

    # The following queries verify the result of the undo. Each returns a row only if that row is wrong.

    def select_first_misrestored_row_sql(self) -> str:
        if not self._key:
            return (
                f"SELECT 'without a key' {self._count_identical_rows_clauses('w', ' FOR UPDATE')} <> p.copies LIMIT 1"
            )
        return (
            f"SELECT {self._row_label_sql('w')} FROM {self._from_tables_sql('pw')} "
            f"{self._join_real_table_sql('w', 'LEFT JOIN')}"
            f" WHERE NOT {self._columns_identical_sql('t', 'w', self._written)} LIMIT 1 FOR UPDATE"
        )

    def select_row_not_deleted_by_undo_sql(self) -> str:
        if not self._key:
            return f"SELECT 'without a key' {self._count_identical_rows_clauses('l', ' FOR UPDATE')} > 0 LIMIT 1"
        return (
            f"SELECT {self._row_label_sql('l')} FROM {self._from_tables_sql('pl')} {self._join_real_table_sql('l')}"
            f" WHERE p.kind = '{CHANGE_KIND_DELETE}' AND {self._columns_identical_sql('t', 'l', self._key)} LIMIT 1 "
            "FOR UPDATE"
        )

    def miscopied_value_queries(self) -> Iterator[str]:
        """Yield a query that finds a row whose former values were altered when the undo copied them between temporary
        tables.

        An assignment can alter a value even within one type, as MariaDB does with -0.
        """
        if self._masked:
            yield (
                f"SELECT {self._row_label_sql('f')} FROM {self._from_tables_sql('pfw')}"
                f" WHERE NOT {self._restored_columns_match_sql('w', 'f')} LIMIT 1"
            )

    def select_first_orphan_sql(self, key: ForeignKey) -> str:
        return f"SELECT {self._row_label_sql('w')} {self._from_orphan_rows_sql(key)} {_LOCK_FIRST_ROW_SQL_SUFFIX}"

    def select_all_orphans_sql(self, key: ForeignKey) -> str:
        """Build a query for the row numbers of all restored rows that have no parent row for this foreign key. The
        table must have a unique key.
        """
        return f"SELECT p.n {self._from_orphan_rows_sql(key)} LOCK IN SHARE MODE"

    def _from_orphan_rows_sql(self, key: ForeignKey) -> str:
        places = [self._logged.places.get(name, -1) for name in key.columns]
        own = [f"t.{quote_sql_identifier(name)}" for name in key.columns]
        rows, written = self._join_by_all_values_sql("w"), "TRUE"
        if self._key:
            rows = f"{self._from_tables_sql('pw')} {self._join_real_table_sql('w')}"
            if -1 not in places:
                written = _writes_any_column_sql(places)
        return f"FROM {rows} {_orphan_join_and_where_sql(key, own, written)}"

    def first_referenced_row_sql(self, key: ForeignKey) -> str:
        return f"SELECT {self._row_label_sql('l')} {self._from_referenced_rows_sql(key)} {_LOCK_FIRST_ROW_SQL_SUFFIX}"

    def all_referenced_rows_sql(self, key: ForeignKey) -> str:
        """Build a query for the row numbers of all rows that the undo has deleted although child rows still refer to
        them.
        """
        rows = self._from_referenced_rows_sql(key)
        return f"SELECT DISTINCT p.n {rows} AND p.kind = '{CHANGE_KIND_DELETE}' LOCK IN SHARE MODE"

    def _from_referenced_rows_sql(self, key: ForeignKey) -> str:
        own = [f"h.c{self._logged.places[name]}" for name in key.referenced_columns]
        return (
            f"FROM {self._from_tables_sql('phl')}"
            f" STRAIGHT_JOIN {key.child_table.sql} c ON {columns_equal_values_sql('c', key.columns, own)}"
            f" {_orphan_join_and_where_sql(key, own, 'TRUE')}"
        )

    def restores_any_column(self, names: Iterable[str]) -> bool:
        """Tell whether the undo restores any of these columns in an updated row."""
        return any(self._logged.places[name] in self._masked for name in names)

    # The following helpers build SQL fragments for the statements above.

    def _insert_restored_rows_sql(self) -> str:
        return (
            f"{self.insert_prefix_sql('t')} SELECT {self._column_list_sql('w', self._written)} "
            f"FROM {self._from_tables_sql('pw')}"
        )

    def _row_is_misrestored_sql(self, among: Sequence[int]) -> str:
        return f"NOT {self._columns_identical_sql('t', 'w', self._written)} AND {_row_number_filter_sql(among)}"

    def _auto_updated_column_indexes(self) -> set[int]:
        return {at for at in self._all if self._columns[at].updates_itself}

    def _from_tables_sql(self, aliases: str) -> str:
        """Build a FROM list that joins the undo's temporary tables by row number. Each letter of `aliases` is one
        table. The join order is forced, because temporary tables have no statistics for the optimizer.
        """
        first, rest = aliases[0], aliases[1:]
        joins = (f" {self._join_by_row_number_sql(a, first)}" for a in rest)
        return f"{self._names[first]} {first}{''.join(joins)}"

    def _join_by_row_number_sql(self, alias: str, other: str, how: str = "STRAIGHT_JOIN") -> str:
        return " ".join(
            f"{how} {self._names[each]} {each} FORCE INDEX (PRIMARY) ON {each}.n = {other}.n"
            for each in self._expand_split_table_aliases(alias)
        )

    def _expand_split_table_aliases(self, aliases: str) -> list[str]:
        """List the given one-letter aliases of the undo's temporary tables, adding the alias of the second half (such
        as `l2` for `l`) of each table that was split in two because the real table has too many columns.
        """
        return [*aliases, *(f"{each}2" for each in aliases if self._is_table_split_in_two(each))]

    def _is_table_split_in_two(self, alias: str) -> bool:
        return self.tables.is_wide and alias in "lfw"

    def _column_indexes_of_table(self, piece: str) -> Sequence[int]:
        if self._is_table_split_in_two(piece[0]):
            return self._all[1::2] if piece.endswith("2") else self._all[::2]
        return self._held if piece == "h" else self._all

    def _join_by_checksum_sql(self) -> str:
        return f"{self._names['d']} d FORCE INDEX (digest) ON d.digest = {self._row_checksum_sql('t')}"

    def _join_real_table_sql(self, alias: str, how: str = "STRAIGHT_JOIN", real: str = "t") -> str:
        """Build a JOIN from the undo's temporary table `alias` to the real table on its unique key, with FORCE INDEX.

        Statistics are often stale after a mass DELETE or UPDATE, and the optimizer might then scan the real table once
        for each row.
        """
        index = f"FORCE INDEX ({quote_sql_identifier(self._logged.structure.key_index_name)})"
        return f"{how} {self._names['t']} {real} {index} ON {self._columns_equal_sql(real, alias, self._key)}"

    def _join_by_all_values_sql(self, alias: str) -> str:
        return (
            f"{self._from_tables_sql('t')} STRAIGHT_JOIN {self._join_by_checksum_sql()}"
            f" {self._join_by_row_number_sql(alias, 'd')}"
            f" AND {self._columns_identical_sql('t', alias, self._written)}"
        )

    def _count_identical_rows_clauses(self, alias: str, lock: str) -> str:
        """For a table without a key, build FROM and WHERE clauses that count, for each row to undo, the identical rows
        in the real table.

        The text ends with that count, and the caller appends a comparison such as `> 0`.
        """
        return (
            f"FROM {self._from_tables_sql('p')} LEFT JOIN (SELECT d.n, COUNT(*) AS copies FROM "
            f"{self._join_by_all_values_sql(alias)} GROUP BY d.n{lock}) x ON x.n = p.model WHERE p.kind = "
            f"'{INSERT if alias == 'w' else CHANGE_KIND_DELETE}' AND IFNULL(x.copies, 0)"
        )

    def _qualified_column_sql(self, alias: str, at: int) -> str:
        if alias in "tu":
            return f"{alias}.{self._columns[at].quoted}"
        return f"{alias}2.c{at}" if at % 2 and self._is_table_split_in_two(alias) else f"{alias}.c{at}"

    def _column_list_sql(self, alias: str, places: Iterable[int]) -> str:
        return ", ".join(self._qualified_column_sql(alias, at) for at in places)

    def _row_is_absent_sql(self, alias: str) -> str:
        # Test with `<=> NULL`, because IS NULL is also true for a zero date in a column that is NOT NULL.
        return f"({self._qualified_column_sql(alias, self._key[0])} <=> NULL)"

    def _columns_equal_sql(self, one: str, two: str, places: Iterable[int]) -> str:
        """Build an SQL condition that the columns with the indexes `places` are equal in the tables aliased `one` and
        `two`. It uses the columns' collations, as a unique index does.
        """
        return " AND ".join(
            f"{self._qualified_column_sql(one, at)} = {self._qualified_column_sql(two, at)}" for at in places
        )

    def _columns_identical_sql(self, one: str, two: str, places: Iterable[int]) -> str:
        """Build an SQL condition that the columns with the indexes `places` are identical byte for byte in the tables
        aliased `one` and `two`.
        """
        each = (
            values_identical_sql(
                self._columns[at], self._qualified_column_sql(one, at), self._qualified_column_sql(two, at)
            )
            for at in places
        )
        return f"({' AND '.join(each)})"

    def _restored_columns_match_sql(self, one: str, two: str) -> str:
        each = (
            f"({_column_mask_code_sql(at)} <> '{_PUT_BACK}' OR {self._columns_identical_sql(one, two, [at])})"
            for at in sorted(self._masked)
        )
        return f"({' AND '.join(each)})"

    def _row_checksum_sql(self, alias: str) -> str:
        """Build an SQL expression for a CRC32 of a row's key, or of all its values if the table has no key.

        The undo indexes this checksum to find candidate rows quickly, because the values themselves may be too long for
        an index.
        """

        # Convert a TIMESTAMP to Unix time, because the checksum must be the same in every time zone.
        def value(at: int) -> str:
            column = self._qualified_column_sql(alias, at)
            return f"UNIX_TIMESTAMP({column})" if self._columns[at].type == "timestamp" else column

        each = (f"CRC32(CAST({value(at)} AS BINARY))" for at in self._key or self._written)
        return f"CRC32(CONCAT_WS(',', {', '.join(each)}))"

    def _row_label_sql(self, alias: str) -> str:
        parts = []
        for at in self._logged.named:
            column, value = self._columns[at], self._qualified_column_sql(alias, at)
            is_binary = any(word in column.type for word in _BINARY_TYPE_KEYWORDS)
            text = f"CONCAT('0x', HEX({value}))" if is_binary else value
            name = f"_utf8mb4 X'{column.name.encode().hex()}'"
            text = f"CONVERT({text} USING utf8mb4) COLLATE utf8mb4_bin"
            parts.append(f"CONCAT({name}, '=', IFNULL(LEFT({text}, 100), 'NULL'))")
        return f"CONCAT_WS(', ', {', '.join(parts)})"


def count_orphan_rows_sql(key: ForeignKey) -> str:
    """Build a query that counts the child rows without a parent row for this foreign key.

    The undo runs the query before and after its changes, in one snapshot, to detect orphans that triggers create.
    """
    own = [f"c.{quote_sql_identifier(name)}" for name in key.columns]
    return f"SELECT COUNT(*) FROM {key.child_table.sql} c {_orphan_join_and_where_sql(key, own, 'TRUE')}"


def _column_mask_code_sql(at: int) -> str:
    return f"SUBSTRING(p.mask, {at + 1}, 1)"


def _writes_any_column_sql(places: Iterable[int]) -> str:
    """Build an SQL condition that is true for a row in which the undo writes any of the columns with the indexes
    `places`.

    It is always true for a row that the undo inserts, because such a row's column mask is empty.
    """
    each = (f"{_column_mask_code_sql(at)} <> '{_KEPT}'" for at in places)
    return f"({' OR '.join(each)})"


def _row_number_filter_sql(numbers: Sequence[int]) -> str:
    return f"p.n IN ({', '.join(map(str, numbers))})" if numbers else "TRUE"


def columns_equal_values_sql(alias: str, names: Sequence[str], values: Sequence[str]) -> str:
    both = zip(names, values, strict=True)
    return " AND ".join(f"{alias}.{quote_sql_identifier(name)} = {value}" for name, value in both)


def _orphan_join_and_where_sql(key: ForeignKey, values: Sequence[str], condition: str) -> str:
    given = " AND ".join(f"{value} IS NOT NULL" for value in values)
    return (
        f"LEFT JOIN {key.parent_table.sql} r ON "
        f"{columns_equal_values_sql('r', key.referenced_columns, values)}"
        f" WHERE ({condition}) AND {given} AND r.{quote_sql_identifier(key.referenced_columns[0])} <=> NULL"
    )
