"""Lets `kingbus recover undo` revert an UPDATE even if a later ALTER TABLE makes unrelated columns undecodable, by
decoding only the columns that are still certain.
"""

from kingbus.mysql.rows.errors import TableAlteredError
from kingbus.mysql.statements.statement import CHANGE_KIND_UPDATE
from kingbus.mysql.statements.table_history import trace_column_changes
from kingbus.recover.mistakes.log.decoders import RowDecoderCache
from kingbus.recover.mistakes.log.mistakes import UnwantedTransactions
from kingbus.recover.mistakes.log.spools import group_by_table_map
from kingbus.recover.mistakes.table_structures import TableStructure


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
