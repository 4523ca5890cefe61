"""Lists for an undo what has happened since the mistake, with what the running source knows."""
# ruff: noqa: S608 - names are quoted, and values are the decoder's literals

from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import cache
from itertools import islice
from operator import attrgetter
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.base.texts import quote_sql_identifier
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.rows.agreement import parse_enum_members
from kingbus.mysql.rows.table_maps import decode_table_map
from kingbus.mysql.servers.foreign_keys import follow_cascades
from kingbus.mysql.statements.statement import CHANGE_KIND_DELETE, CHANGE_KIND_UPDATE, INSERT, QualifiedTableName
from kingbus.mysql.statements.table_history import trace_column_changes
from kingbus.recover.mistakes.data_migrations import (
    DROPPED,
    RESTATED,
    WIDENED,
    DataMigrationFinder,
    SuspectedMigration,
    words_of,
)
from kingbus.recover.mistakes.history import StoredBinlogApiClient
from kingbus.recover.mistakes.log.decoders import RowDecoderCache
from kingbus.recover.mistakes.log.found import BinlogSearchResult
from kingbus.recover.mistakes.log.logged_tables import TableChangeDecoder
from kingbus.recover.mistakes.log.mistakes import UnwantedTransactions
from kingbus.recover.undo.former_definitions import find_unconverted_columns
from kingbus.recover.undo.plans import UndoPlan
from kingbus.recover.undo.session import Session
from kingbus.recover.undo.swaps import check_online_schema_change_copies

_SAMPLED_ROWS_MAX: Final = 500


class LaterChanges:
    """The changes that the transactions `others` have made since the mistake `own`."""

    def __init__(
        self,
        session: Session,
        plan: UndoPlan,
        history: StoredBinlogApiClient,
        mistake: UnwantedTransactions,
        decoders: RowDecoderCache,
        *,
        own: Sequence[BinlogSearchResult],
        others: GtidSet,
    ) -> None:
        assert plan.schema_reader is not None
        self._session, self._catalogue, self._decoders = session, plan.schema_reader, decoders
        self._works = {work.structure.table: work for work in plan.tables}
        kept = find_unconverted_columns(session, decoders.timeline, {it.schema for it in self._works})
        self._finder: DataMigrationFinder = DataMigrationFinder(
            history=history,
            timeline=decoders.timeline,
            own=own,
            others=others,
            is_mariadb=session.is_mariadb,
            columns_of=self._columns_of,
            count_older=cache(self._count_older),
            proven=dict.fromkeys(kept, WIDENED) | dict(self._compare_definitions(mistake)),
        )
        kinds = {table: work.logged.use.cascading_kinds for table, work in self._works.items()}
        keys = follow_cascades(
            self._catalogue.foreign_keys,
            [table for table, some in kinds.items() if CHANGE_KIND_DELETE in some],
            lambda it: self._finder.mistaken(it).columns if CHANGE_KIND_UPDATE in kinds.get(it, ()) else (),
        )
        self._children = {key.child_table for key in keys}

    def count_transactions(self) -> tuple[int, bool]:
        return self._finder.count_transactions(self._children | self._works.keys())

    def find(self) -> list[SuspectedMigration]:
        finder = self._finder
        restored = {
            table: work.logged for table, work in self._works.items() if work.logged.use.row_change_kinds != {INSERT}
        }
        found = finder.find(self._children | self._works.keys(), self._children | restored.keys())
        for logged in restored.values():
            found += check_online_schema_change_copies(
                finder.history, self._session, logged, self._decoders, finder.others
            )
        return [
            replace(
                it, is_evidence=it.is_evidence and it.table in restored and self._has_met_damage(it, restored[it.table])
            )
            for it in found
        ]

    def _has_met_damage(self, found: SuspectedMigration, logged: TableChangeDecoder) -> bool:
        """Tell whether a data migration has missed the mistake's rows, or used its wrong values."""
        if CHANGE_KIND_DELETE in logged.use.row_change_kinds:
            return True
        damaged = set(self._finder.mistaken(found.table).columns)
        words = words_of(found.statement)
        if found.uses(damaged):
            return True
        if words and "where" not in words:
            return False
        known = damaged & logged.places.keys()
        if not (known and logged.key and found.columns[0] in logged.places):
            return not found.reached_all_rows
        # A value that was computed from the wrong values is equal wherever those are equal, and is not the same in the
        # whole table.
        table, column = found.table.sql, quote_sql_identifier(found.columns[0])
        rows = islice(logged.iter_row_changes(lambda _: None), _SAMPLED_ROWS_MAX)
        keys = ",".join(f"({','.join(after[at] for at in logged.key)})" for _, after in rows)
        groups = self._session.query_rows(
            f"SELECT COUNT(*), COUNT(DISTINCT {column}) FROM {table}"
            f" WHERE ({','.join(logged.columns[at].quoted for at in logged.key)}) IN ({keys})"
            f" GROUP BY {','.join(map(quote_sql_identifier, known))}"
        )
        if any(values > 1 for _, values in groups):
            return False
        varying = f"SELECT DISTINCT {column} FROM {table} LIMIT 2"
        return not found.reached_all_rows or (
            any(count > 1 for count, _ in groups) and len(self._session.query_with_time_limit(varying) or ()) > 1
        )

    def _count_older(self, table: QualifiedTableName) -> int | None:
        if table not in self._works:
            return None
        since = self._finder.later(table).kinds
        return self._works[table].estimate_row_count() - since[INSERT] + since[CHANGE_KIND_DELETE]

    def _columns_of(self, hit: BinlogSearchResult, logged: QualifiedTableName, table_map: bytes) -> Sequence[str]:
        timeline, is_mariadb = self._decoders.timeline, self._session.is_mariadb
        point = timeline.count_ddl_before_transaction(hit)
        table = timeline.current_table_name(logged, point) or logged
        try:
            columns = self._catalogue.read_column_definitions(table)
            decoders = RowDecoderCache({table: columns}, timeline, is_mariadb=is_mariadb)
            mapping = decoders.map_to_current_columns(table, table_map, point, self._decoders.only.get(table, ()))
        except KingbusError:
            return ()
        names = [each.name.lower() for each in columns]
        return [DROPPED if at is None else names[at] for at in mapping.places] if mapping else names

    def _compare_definitions(
        self, mistake: UnwantedTransactions
    ) -> Iterator[tuple[tuple[QualifiedTableName, str], str]]:
        """Yield the columns whose values, by the mistake's table maps, no ALTER has converted."""
        form = attrgetter("type", "is_unsigned", "is_nullable", "charset", "precision", "scale")
        for table, work in self._works.items():
            run = next(mistake.iter_row_event_groups(table))
            mapping = self._decoders.map_to_current_columns(
                table, run.table_map_event, run.ddl_position, self._decoders.only.get(table, ())
            )
            if mapping is None:
                continue
            mapped = decode_table_map(memoryview(run.table_map_event), is_mariadb=self._session.is_mariadb)
            traced = trace_column_changes(work.logged.ddl_history.steps)
            renamed = {it.new_name.lower() for it in traced if it.new_name != it.old_name}
            for at, then, logged in zip(mapping.places, mapping.logged_definitions, mapped.columns, strict=True):
                if at is None:
                    continue
                now = work.structure.columns[at]
                if now.type in {"enum", "set"}:
                    has_size = len(logged.members) == len(parse_enum_members(now))
                else:
                    has_size = then.max_length_bytes in {0, now.max_length_bytes}
                like = (
                    replace(then, precision=now.precision, scale=now.scale)
                    if now.type.endswith(("int", "date"))
                    else then
                )
                is_same = has_size and form(like) == form(now) and now.name.lower() not in renamed
                yield (table, now.name.lower()), RESTATED if is_same else WIDENED
