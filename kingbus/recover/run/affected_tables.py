"""Works out which tables the skipped transactions reached, and how many rows they left there.

A recovery does not log in to the source, so it goes by the restored server and the log.
"""

import math
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import chain, takewhile
from typing import Final

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.foreign_keys import ForeignKey
from kingbus.mysql.statements.statement import CHANGE_KIND_DELETE, INSERT, QualifiedTableName
from kingbus.recover.mistakes.data_migrations import DataMigrationFinder
from kingbus.recover.mistakes.history import format_table_search_parameter
from kingbus.recover.mistakes.log.found import is_in_gtid_set, is_logged_after
from kingbus.recover.mistakes.log.timeline import DdlTimeline
from kingbus.recover.run.target import RestoredServer

_NAME: Final = r'(`[^`]+`|"[^"]+"|[\w$]+)'
_FOREIGN_KEY_PATTERN: Final = re.compile(
    rf"(?i)(?:\(([^()]*)\)\s*)?\bREFERENCES\s+(?:{_NAME}\.)?{_NAME}\s*(?:\(([^)]*)\))?([^,)]*)"
)
_RULE_PATTERN: Final = re.compile(r"ON (DELETE|UPDATE) (CASCADE|SET NULL)")


def list_foreign_keys(target: RestoredServer | None, ahead: DdlTimeline, until: int) -> Iterator[ForeignKey]:
    """Yield the keys of the backup and of the first `until` statements, with final table names."""
    keys = [(0, key) for key in (target.list_foreign_keys() if target else ())]
    for point, ddl in enumerate(ahead.ddl[:until], 1):
        statement = ddl.parsed_statement
        for child in statement.tables[:1]:
            for own, schema, name, other, rest in _FOREIGN_KEY_PATTERN.findall(statement.text):
                rules = dict(_RULE_PATTERN.findall(" ".join(rest.upper().split())))
                key = ForeignKey(
                    name="",
                    child_table=child,
                    columns=tuple(re.findall(r"\w+", own.lower())),
                    parent_table=QualifiedTableName(schema.strip('`"') or child.schema, name.strip('`"')),
                    referenced_columns=tuple(re.findall(r"\w+", other.lower())),
                    on_update_rule=rules.get("UPDATE", ""),
                    on_delete_rule=rules.get("DELETE", ""),
                )
                keys.append((point, key))
    for point, key in keys:
        below, above = (ahead.current_table_name(it, point) for it in (key.child_table, key.parent_table))
        if below and above:
            yield replace(key, child_table=below, parent_table=above)


def count_rows_before_mistake(
    finder: DataMigrationFinder,
    target: RestoredServer | None,
    ahead: GtidSet,
    ddl: DdlTimeline,
    table: QualifiedTableName,
) -> int | None:
    """Add up the backup's rows and the transactions `ahead` of it. Return None if that fails."""
    former = ddl.former_table_name(table, 0)
    if target is None:
        return None
    is_there = former in target.list_user_tables() and former and target.read_table_structure(former)
    count = target.count_rows(former) if former and is_there else 0
    if not is_in_gtid_set(finder.own[0], ahead):
        return count
    for first in finder.history.find_oldest_in_gtid_set(ahead, limit=1)[0]:
        names = format_table_search_parameter(ddl.tables.get_all_table_names(table))
        for kind, sign in (INSERT, 1), (CHANGE_KIND_DELETE, -1):
            hits = finder.history.iter_transactions_after(first, ahead, table=names, kind=kind)
            counter = finder.read(table, takewhile(partial(is_logged_after, finder.own[0]), chain([first], hits)))
            if counter.room <= 0:
                return None
            count += sign * counter.kinds[kind]
    return count


def estimate_rows_left(
    table: QualifiedTableName,
    cascades: Sequence[ForeignKey],
    before: Callable[[QualifiedTableName], int | None],
    deleted: Callable[[QualifiedTableName], int],
) -> int | None:
    """Estimate how many of its rows from `before` the mistake a table has kept.

    An unlogged cascade is taken to delete a somewhat larger share than the mistake did above it.
    """
    count, top = before(table), table
    for key in reversed(cascades):
        if key.child_table == top and key.on_delete_rule == "CASCADE" and not deleted(top):
            top = key.parent_table
    if not count or not (total := before(top)) or total < deleted(top):
        return None
    return math.ceil(count * (total - deleted(top)) / total * (1 if top == table else 0.75))
