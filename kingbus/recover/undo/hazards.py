"""Finds the risks that `kingbus recover undo` cannot restore the data exactly: triggers, foreign key cascades and later
transactions. The operator must accept each risk with a command-line option.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from kingbus.mysql.servers.foreign_keys import ForeignKey
from kingbus.mysql.statements.statement import (
    ALL_TABLES,
    CHANGE_KIND_DELETE,
    CHANGE_KIND_UPDATE,
    ParsedBinlogStatement,
    QualifiedTableName,
)
from kingbus.recover.mistakes.data_migrations import (
    ACCEPT_DEPENDENT_CLI_FLAG,
    ACCEPT_INEXACT_OPTION,
    SuspectedMigration,
)
from kingbus.recover.mistakes.programs import find_tables_in_program_writes
from kingbus.recover.mistakes.table_structures import TableStructure

RUN_TRIGGERS_OPTION: Final = "--run-triggers"
ACCEPT_CASCADES_OPTION: Final = "--accept-cascades"
ASSUME_UNALTERED_OPTION: Final = "--assume-unaltered"
VALUES_ONLY_OPTION: Final = "--values-only"


@dataclass(frozen=True, slots=True)
class UndoHazard:
    """A reason to refuse an undo, unless the operator accepts the risk by passing `override_option`.

    `text` describes the risk, and `option_effect` describes the effect of the option.
    """

    text: str
    override_option: str
    option_effect: str


REWRITTEN_ROWS_HAZARD: Final = UndoHazard(
    "some of the changed rows look unchanged, and only the log shows that later transactions wrote them",
    VALUES_ONLY_OPTION,
    "also undoes the rows whose current values look unchanged",
)


def make_doubt(text: str) -> UndoHazard:
    """Return the hazard for a doubt about the result that has no option of its own."""
    return UndoHazard(text, ACCEPT_INEXACT_OPTION, "goes on although the result may not be exact")


def find_unreadable_table_hazards(unread: Mapping[QualifiedTableName, str]) -> Iterator[UndoHazard]:
    """Yield a reason to refuse the undo for each table whose later changes could not be read from the binlog. `unread`
    maps each such table to the cause.
    """
    for table, why in unread.items():
        text = f"later changes of {table} cannot be followed: {why}"
        yield UndoHazard(
            text,
            VALUES_ONLY_OPTION,
            "checks only the rows' current values, without looking for later changes in the binlog",
        )


def find_data_migration_hazards(
    migrations: Iterable[SuspectedMigration], accepted: Collection[str]
) -> Iterator[UndoHazard]:
    """Yield a reason to refuse the undo for each later data migration, such as an UPDATE that filled a new column, that
    ran while the rows to restore were deleted or had wrong values. Whoever has `accepted` a proven one has accepted the
    suspected ones too.
    """
    does = "goes on, and saves the keys of the rows that need the backfill again"
    for it in migrations:
        is_dependent = it.is_evidence or ACCEPT_DEPENDENT_CLI_FLAG in accepted
        yield UndoHazard(it.warning, ACCEPT_DEPENDENT_CLI_FLAG, does) if is_dependent else make_doubt(it.warning)


def find_trigger_hazards(
    structure: TableStructure, kinds: Collection[str], shadows: Collection[QualifiedTableName] = ()
) -> Iterator[UndoHazard]:
    """Yield a reason to refuse the undo for each trigger that the undo's statements (`kinds`: insert, update or delete)
    would fire and that may change other rows.

    A trigger that writes only to `shadows`, the table copies of running online schema changes, is harmless because it
    repeats the undo in the copy.
    """
    does = "lets triggers run, and keeps what they write to other rows"
    if kinds and not structure.are_triggers_visible:
        grant = f"GRANT TRIGGER ON {structure.table.sql}"
        text = f"this user cannot see whether {structure.table} has triggers, which takes {grant}"
        yield UndoHazard(text, RUN_TRIGGERS_OPTION, does)
    for trigger in structure.triggers:
        used = (
            None
            if trigger.uses_oracle_sql_mode
            else find_tables_in_program_writes(trigger.body, structure.table.schema)
        )
        if trigger.kind in kinds and trigger.may_write_other_rows and not (used and used <= set(shadows)):
            text = f"trigger {trigger.name} on {structure.table} would run, and may change other rows"
            text += f" in {', '.join(sorted(map(str, used)))}" if used else ""
            yield UndoHazard(text, RUN_TRIGGERS_OPTION, does)


def find_on_update_cascade_keys(
    structure: TableStructure, kinds: Collection[str], updated: Collection[str]
) -> list[ForeignKey]:
    """Return the foreign keys whose ON UPDATE action was triggered by updating the columns `updated`."""
    return [
        key
        for key in structure.foreign_keys_from_children
        if CHANGE_KIND_UPDATE in kinds and key.on_update_rule and set(key.referenced_columns) & set(updated)
    ]


def find_cascade_hazards(
    structure: TableStructure,
    kinds: Collection[str],
    updated: Mapping[str, bool],
    tables: Collection[QualifiedTableName],
) -> Iterator[UndoHazard]:
    """Yield a reason to refuse the undo for each foreign key through which the transactions to undo may have cascaded.
    Cascaded changes are not in the binlog, so the undo cannot restore them.

    `kinds` are the kinds of row changes, `updated` has the updated columns, and `tables` lists all tables that the
    transactions changed. A cascaded update is harmless if each child row still has exactly one parent and is not itself
    restored, because the undo then cascades too.
    """
    lossy = [key for key in structure.foreign_keys_from_children if CHANGE_KIND_DELETE in kinds and key.on_delete_rule]
    for key in find_on_update_cascade_keys(structure, kinds, updated):
        is_unique = any(set(unique) <= set(key.referenced_columns) for unique in structure.unique_keys)
        if not is_unique or any(map(updated.get, key.referenced_columns)):
            lossy.append(key)
        reached = _find_cascading_foreign_keys(key, structure.all_foreign_keys)
        lossy += [link for link in reached if link.on_update_rule != "CASCADE" or link.child_table in tables]
    for key in dict.fromkeys(lossy):
        yield _make_cascade_hazard(f"{key} may have changed rows of {key.child_table} that are not in the log")


def find_dropped_foreign_key_hazards(
    gtid: str, statement: ParsedBinlogStatement, schemas: Collection[str]
) -> Iterator[UndoHazard]:
    """Yield a reason to refuse the undo if a later DDL statement may have dropped a foreign key in one of `schemas`,
    the schemas in which the transactions to undo deleted rows.

    The dropped key may have cascaded that DELETE to rows that are not in the binlog.
    """
    is_near = any(statement.may_change_table(QualifiedTableName(schema, ALL_TABLES)) for schema in schemas)
    if is_near and statement.may_drop_constraint:
        tables = ", ".join(map(str, statement.tables)) or "a table"
        yield _make_cascade_hazard(
            f"{gtid} has dropped a constraint of {tables}, which may have changed rows that are not in the log"
        )


def make_replaced_table_hazard(table: QualifiedTableName) -> UndoHazard:
    return _make_cascade_hazard(
        f"{table} was replaced since the transactions to undo, and its former foreign keys may "
        "have cascaded them to rows that are not in the log"
    )


def _make_cascade_hazard(text: str) -> UndoHazard:
    return UndoHazard(
        text, ACCEPT_CASCADES_OPTION, "undoes only the row changes that are in the binlog, without those of cascades"
    )


def _find_cascading_foreign_keys(first: ForeignKey, keys: Collection[ForeignKey]) -> list[ForeignKey]:
    """Return the foreign key `first`, and all foreign keys of its descendant tables to which its ON UPDATE action
    propagates.
    """
    reached: list[ForeignKey] = []
    ahead = [first]
    while ahead:
        if (key := ahead.pop()).on_update_rule and key not in reached:
            reached.append(key)
            below = (link for link in keys if link.parent_table == key.child_table)
            ahead += [link for link in below if set(link.referenced_columns) & set(key.columns)]
    return reached
