"""Computes the value that existing rows received when ALTER TABLE added a DATETIME or TIMESTAMP column, for example
with DEFAULT CURRENT_TIMESTAMP.

The value depends on the logged start time and session time zone of the ALTER TABLE.
"""

from collections.abc import Iterator
from datetime import UTC, datetime

from kingbus.mysql.statements.table_history import TableDdlHistory, trace_column_changes
from kingbus.recover.mistakes.log.timeline import DdlTimeline


def iter_added_datetime_column_defaults(history: TableDdlHistory, timeline: DdlTimeline) -> Iterator[tuple[str, str]]:
    """Yield the name of each DATETIME or TIMESTAMP column that ALTER TABLE added, with an SQL expression for the value
    that existing rows received.

    For DEFAULT CURRENT_TIMESTAMP that is the time of the ALTER TABLE. The expression is meant for a session whose time
    zone is UTC.
    """
    for column in trace_column_changes(history.steps):
        if (
            column.old_name
            or len({(it.type, sum(it.type_size_arguments)) for _, it in column.definitions_by_statement}) != 1
        ):
            continue
        step, spec = column.definitions_by_statement[0]
        query = (ddl := timeline.ddl[step.history_position]).query_event
        assert query is not None
        zone = f"_latin1 X'{query.time_zone.hex()}'" if query.time_zone else "@@GLOBAL.time_zone"
        # Check whether an online schema change tool added the column to a copy of the table. With DEFAULT
        # CURRENT_TIMESTAMP, each row then holds the time at which the row was copied, not the time of the ALTER TABLE.
        is_copied = any(map(step.statement.may_change_table, history.shadow_table_names))
        if spec.defaults_to_current_timestamp and spec.type in {"datetime", "timestamp"} and not is_copied:
            moment = datetime.fromtimestamp(ddl.query_event_header.timestamp, UTC)
            fraction = f"{query.start_time_microseconds:06d}"[: sum(spec.type_size_arguments)] or "0"
            text = f"'{moment:%Y-%m-%d %H:%M:%S}.{fraction}'"
            local = f"CONVERT_TZ({text}, '+00:00', {zone})"
            yield column.new_name, text if spec.type == "timestamp" else local
        elif spec.type == "timestamp" and (spec.default or "").startswith(("'1", "'2")):
            yield column.new_name, f"CONVERT_TZ({spec.default}, {zone}, '+00:00')"
