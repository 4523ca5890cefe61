"""Finds columns that a later ALTER TABLE added and computed from other columns.

If the transactions to undo had damaged those other columns, the added column holds wrong values that an undo cannot
repair.
"""

import re
from collections.abc import Iterator
from typing import Final

from kingbus.mysql.statements.table_history import TableDdlHistory, trace_column_changes

_COLUMN_EXPRESSION_PATTERN: Final = re.compile(r"(?is)\b(?:DEFAULT|AS)\b(.*)")
_AFTER_CLAUSE_PATTERN: Final = re.compile(r"(?i)\bAFTER\s+[`\w]+")


def find_inputs_of_computed_columns(history: TableDdlHistory, present: list[str]) -> Iterator[tuple[str, str]]:
    """Find columns that ALTER TABLE added with a DEFAULT or generation expression, and yield each column that the
    expression mentions, with the message for refusing an undo of that column.

    Each yielded name is the current name in lower case, or "" for a dropped column. `present` lists the table's current
    non-generated columns.
    """
    columns = trace_column_changes(history.steps)
    names = [(name, name) for name in present]
    names += [(each.old_name, each.new_name) for each in columns if each.old_name]
    names += [(spec.name, each.new_name) for each in columns for _, spec in each.definitions_by_statement]
    for column in columns:
        if column.old_name or column.new_name.lower() not in present:
            continue
        step, spec = column.definitions_by_statement[0]
        is_computed = spec.is_generated or (spec.default is None and not spec.defaults_to_current_timestamp)
        if is_computed and (
            found := _COLUMN_EXPRESSION_PATTERN.search(_AFTER_CLAUSE_PATTERN.sub("", step.statement.text))
        ):
            for then, now in names:
                if now != column.new_name and re.search(rf"(?i)(?<!\w){re.escape(then)}(?!\w)", found[1]):
                    yield (
                        now.lower(),
                        step.describe_table_change(
                            f"column {column.new_name} was computed from {then} when it was added"
                        ),
                    )
