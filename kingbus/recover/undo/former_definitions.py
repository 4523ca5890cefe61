"""Refuses an undo if old row events cannot be decoded reliably, because a later ALTER TABLE changed a column and the
binlog lacks its former signedness, character set or ENUM members, as it may without `binlog_row_metadata=FULL`. Small
non-negative numbers and ASCII text mean the same regardless. An UPDATE is reverted even if unrelated columns are
undecodable, by decoding only the columns that are still certain.

The undo is also allowed if the server proves that the ALTER TABLE did not rebuild the table, because only a rebuild
changes stored values. For example, appending ENUM members needs no rebuild, but reordering them does.
"""

from collections.abc import Collection, Iterator
from itertools import chain
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.mysql.rows.errors import TableAlteredError
from kingbus.mysql.statements.alterations import analyze_ddl_effects
from kingbus.mysql.statements.statement import CHANGE_KIND_UPDATE, QualifiedTableName
from kingbus.recover.mistakes.columns.former_types import BITS_BY_INTEGER_TYPE
from kingbus.recover.mistakes.errors import UndoRefusedError
from kingbus.recover.mistakes.log.changes import row_changes_of_event
from kingbus.recover.mistakes.log.decoders import RowDecoderCache
from kingbus.recover.mistakes.log.later_log import LaterChangeCollector
from kingbus.recover.mistakes.log.mistakes import UnwantedTransactions
from kingbus.recover.mistakes.log.spools import group_by_table_map
from kingbus.recover.mistakes.log.timeline import DdlTimeline
from kingbus.recover.mistakes.schema_changes import REDEFINED, list_schema_changes
from kingbus.recover.mistakes.table_structures import TableStructure
from kingbus.recover.mistakes.values.agreement import UnknownOldColumnDefinition, UnloggedColumnAttribute
from kingbus.recover.mistakes.values.sessions import NULL
from kingbus.recover.search.table_history import trace_column_changes
from kingbus.recover.undo.session import Session

_ASCII_INCOMPATIBLE_CHARSETS: Final = frozenset({"ucs2", "utf16", "utf16le", "utf32", "swe7"})


def skip_undecodable_altered_columns(
    mistake: UnwantedTransactions, structure: TableStructure, decoders: RowDecoderCache
) -> None:
    """Tell `decoders` to skip the columns whose old values a later ALTER TABLE has made impossible to decode reliably.

    This applies only if the transactions to undo merely updated the table, and the skipped columns are neither key
    columns nor were changed by those updates.
    """
    table, use = structure.table, mistake.uses[structure.table]
    history = mistake.schema_history(table)
    if use.row_change_kinds != {CHANGE_KIND_UPDATE} or not structure.key or not history.changes_columns:
        return
    maps = {(run.table_map_event, run.ddl_position) for run in mistake.iter_row_event_groups(table)}

    def are_certain(*names: str) -> bool:
        try:
            for table_map, point in maps:
                decoders.map_to_current_columns(table, table_map, point, names)
        except TableAlteredError:
            return False
        return True

    if are_certain():
        return
    needed = {
        *structure.key,
        *(name for key in structure.foreign_keys_from_children for name in key.referenced_columns),
        *(name for key in structure.foreign_keys_to_parents for name in key.columns),
    }
    for column in trace_column_changes(history.steps):
        if any(spec.is_generated for _, spec in column.definitions_by_statement):
            # Always decode a column that DDL has defined as generated, because its values may have been computed from
            # the wrong values that are being undone.
            needed.add(column.new_name.lower())
    names = [each.name.lower() for each in structure.columns if not each.is_hidden]
    only = tuple(name for name in names if name in needed or are_certain(name))
    if not are_certain(*only):
        return
    for runs in group_by_table_map(mistake.iter_row_event_groups(table)):
        decoder = decoders.decoder_for_table_map(table, runs[0].table_map_event, runs[0].ddl_position, only)
        decoder.decode_row_events([event for run in runs for event in run.events])
        if decoder.has_lost_updates:
            return
    decoders.only[table] = only


def check_altered_columns_decodable(
    session: Session, structure: TableStructure, later: LaterChangeCollector, decoders: RowDecoderCache
) -> None:
    """Raise UndoRefusedError if a value that the undo must write or search for cannot be decoded reliably, because the
    column was altered since and the binlog lacks its former definition, such as its signedness.
    """
    table, mistake, in_place = structure.table, later.mistake, dict[int, bool]()
    for runs in (
        group_by_table_map(mistake.iter_row_event_groups(table))
        if mistake.schema_history(table).changes_columns
        else ()
    ):
        decoder = decoders.decoder_for_table_map(table, runs[0].table_map_event, runs[0].ddl_position)
        for unknown in decoder.unknown_definitions:
            if (point := unknown.first_altering_step.history_position) not in in_place:
                in_place[point] = _alter_kept_stored_values(session, structure, later, point)
        if not (
            doubts := [
                it for it in decoder.unknown_definitions if not in_place[it.first_altering_step.history_position]
            ]
        ):
            continue
        events = decoder.decode_row_events([event for run in runs for event in run.events])
        for before, after in chain.from_iterable(map(row_changes_of_event, events)):
            for unknown in doubts:
                former, left = (image[unknown.current_column_index] if image else "" for image in (before, after))
                finds_row = not structure.key or unknown.assumed_old_definition.name.lower() in structure.key
                needed = (former, left) if finds_row else (former,) if former != left else ()
                if any(value_depends_on_unknown_type(unknown, value) for value in needed):
                    hint = "binlog_row_metadata=FULL prevents this for future changes"
                    if not session.read_grants().has_privilege("PROCESS"):
                        hint += "; with the PROCESS privilege, InnoDB may show that no value changed"
                    raise UndoRefusedError(unknown.refusal_message, hint=hint)


def find_unconverted_columns(
    session: Session, timeline: DdlTimeline, schemas: Collection[str]
) -> Iterator[tuple[QualifiedTableName, str]]:
    """Yield the columns that were redefined since the mistake, provably without a rebuild."""
    kept: dict[tuple[QualifiedTableName, str], bool] = {}
    for point, ddl in enumerate(timeline.ddl[timeline.start :], timeline.start):
        for it in list_schema_changes(timeline.tables, point, ddl.parsed_statement, point):
            if it.verb == REDEFINED and it.table.schema in schemas:
                kept[it.table, it.column] = (
                    kept.get((it.table, it.column), True)
                    and it.table in ddl.parsed_statement.tables
                    and (
                        analyze_ddl_effects(ddl.parsed_statement).uses_in_place_algorithm
                        or _table_id_predates_ddl(session, it.table, timeline, point)
                        or _update_time_predates_ddl(session, it.table, timeline, point, is_untouched=False)
                    )
                )
    return (column for column, is_kept in kept.items() if is_kept)


def _alter_kept_stored_values(
    session: Session, structure: TableStructure, later: LaterChangeCollector, point: int
) -> bool:
    """Tell whether the server proves that the table was not rewritten by the DDL statement with index `point`, or by
    any later statement.

    An ALTER TABLE that does not rewrite the table cannot have changed its stored values.
    """
    table, mistake = structure.table, later.mistake
    history = mistake.schema_history(table)
    if _table_id_predates_ddl(session, table, mistake.timeline, point):
        return True
    # The table counts as unwritten since the ALTER TABLE only if, among other conditions, no column was added, dropped
    # or moved. For such a change MariaDB writes a hidden metadata row, which advances the table's UPDATE_TIME.
    columns = trace_column_changes(step for step in history.steps if step.history_position >= point)
    is_untouched = (
        later.is_whole
        and table not in later.unread
        and not history.shadow_table_names
        and not any(key.may_change_child_rows for key in structure.foreign_keys_to_parents)
        and all(each.old_name and not each.moved_or_dropped_by for each in columns)
        and all(
            run.ddl_position <= point
            for run in chain(mistake.iter_row_event_groups(table), later.iter_row_event_groups(table))
        )
    )
    return _update_time_predates_ddl(session, table, mistake.timeline, point, is_untouched=is_untouched)


def _table_id_predates_ddl(session: Session, table: QualifiedTableName, timeline: DdlTimeline, point: int) -> bool:
    """Tell whether InnoDB's table IDs prove that the ALTER TABLE at index `point` of `timeline` did not rebuild
    `table`.

    A rebuilt table gets a new, higher ID. So the proof is another table that has a higher ID but is older than the
    statement. The IDs survive writes and restarts, but reading them requires the PROCESS privilege.
    """
    view = "innodb_tables" if session.is_mysql_8 else "innodb_sys_tables"
    try:
        ids = dict(
            session.query_rows(
                "SELECT SUBSTRING_INDEX(name, '#', 1), MIN(table_id)"  # noqa: S608 - constants
                f" FROM information_schema.{view} WHERE name LIKE %s GROUP BY 1",
                (f"{table.schema}/%",),
            )
        )
    except KingbusError:
        return False
    if timeline.unseen or (own := ids.get(f"{table.schema}/{table.name}")) is None:
        return False
    start = timeline.ddl[point].query_event_header.timestamp
    older = session.query_rows(
        "SELECT table_name FROM information_schema.tables"
        " WHERE table_schema = %s AND UNIX_TIMESTAMP(create_time) <= %s",
        (table.schema, start),
    )
    # An older table with a higher InnoDB ID is proof only if no recent DDL may have given that table a new ID. Its
    # creation time cannot show this, because the time has only whole seconds and TRUNCATE does not change it. So
    # collect the recent DDL statements.
    since = [it.parsed_statement for at, it in enumerate(timeline.ddl) if at >= point or it.end_timestamp > start]
    return any(
        not any(each.may_change_table(QualifiedTableName(table.schema, name)) for each in since)
        for (name,) in older
        if ids.get(f"{table.schema}/{name}", 0) > own
    )


def _update_time_predates_ddl(
    session: Session, table: QualifiedTableName, timeline: DdlTimeline, point: int, *, is_untouched: bool
) -> bool:
    """Tell whether the table's UPDATE_TIME is older than the ALTER TABLE at index `point` of `timeline`. That proves
    that the statement did not rebuild the table, because a rebuild resets UPDATE_TIME.

    If nothing has written to the table since (`is_untouched`), a time in the same second counts too, except on MySQL
    5.7, where the rebuild itself sets UPDATE_TIME.
    """
    header = timeline.ddl[point].query_event_header
    if session.is_mysql_8:
        session.run("SET information_schema_stats_expiry = 0")
    end = header.timestamp + (1 if is_untouched and (session.is_mysql_8 or session.is_mariadb) else 0)
    return bool(
        session.query_rows(
            "SELECT 1 FROM information_schema.tables WHERE table_schema = %s AND table_name = %s"
            " AND engine = 'InnoDB' AND UNIX_TIMESTAMP(update_time) < %s AND @@server_id = %s",
            (table.schema, table.name, end, header.server_id),
        )
    )


def value_depends_on_unknown_type(unknown: UnknownOldColumnDefinition, literal: str) -> bool:
    """Tell whether the logged value `literal` depends on the unknown part of its column's former definition. For
    example, the byte 0xFF is 255 in an unsigned TINYINT, but -1 in a signed TINYINT.
    """
    then = unknown.assumed_old_definition
    if literal in {"", NULL}:
        return False
    if unknown.unlogged_attribute is UnloggedColumnAttribute.MEMBERS:
        return not literal.startswith("0")
    # If the column's former signedness is unknown, only values in the positive signed range are unambiguous. The
    # literal may have a fraction, because the column may be a DECIMAL now.
    if unknown.unlogged_attribute is UnloggedColumnAttribute.SIGN:
        return not 0 <= int(literal.partition(".")[0]) < 1 << BITS_BY_INTEGER_TYPE[then.type] - 1
    raw = bytes.fromhex(literal[2:-1]) if literal.startswith("X") else literal[1:-1].encode()
    if unknown.unlogged_attribute is UnloggedColumnAttribute.PADDING:
        return len(raw) < then.max_length_bytes
    return bool(raw) and (not raw.isascii() or b"\0" in raw or then.charset in _ASCII_INCOMPATIBLE_CHARSETS)
