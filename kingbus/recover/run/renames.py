"""Follows the tables of a partial recovery (`kingbus recover run --only`) through RENAME TABLE statements. This module
does no I/O.

The relay's table filter matches by name, and would lose a table that is renamed to a name outside its list. A recovery
therefore adds to the list every name that its tables have between the backup and the recovery's target.
"""

from collections.abc import Collection, Sequence

from kingbus.base.api_types import OnlyData
from kingbus.base.inputs.table_patterns import TABLE_PATTERNS_MAX, TablePatterns
from kingbus.base.texts import quote_sql_identifier
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.plan.roll_forward import parse_single_gtid
from kingbus.recover.run.evidence import format_first_names
from kingbus.recover.run.selection import (
    RECOVER_ALL_TABLES_HINT,
    format_only_option,
    is_table_explicitly_excluded,
    is_table_selected,
)
from kingbus.recover.run.target_status import RestoredServerError


def list_names_to_add_to_filter(
    patterns: TablePatterns, survey: OnlyData, tables: Collection[QualifiedTableName] | None
) -> list[str]:
    """List the table names to add to the `--only` filter of a recovery, because RENAME TABLE gives the selected tables
    those names at some point in the replayed binlog.

    `tables` are the restored server's tables, or None if they are unknown.
    """
    found = [
        other["table"]
        for other in survey.get("other_names", ())
        if other["is_created"] or tables is None or _find_table_by_name(other["table"], tables, survey)
    ]
    unknown = set(_unmatched_patterns(patterns, tables or ())).intersection(survey["unseen"])
    for old, new in survey.get("later_names", {}).items():
        if _most_specific_pattern_for_table(patterns, new) in unknown and not is_table_selected(
            patterns, _parse_table_pattern(old)
        ):
            found.append(old)
    found = sorted({it for it in found if it not in patterns.texts and not is_table_explicitly_excluded(patterns, it)})
    return found if len(found) + len(patterns.texts) <= TABLE_PATTERNS_MAX else []


def require_rename_schemas_exist(added: Sequence[str], survey: OnlyData, schemas: Collection[str]) -> None:
    """Raise RestoredServerError if a table to recover is renamed from or to a schema that the restored server lacks."""
    known = {name.lower() for name in (*schemas, *survey.get("new_schemas", ()))}
    used = {_parse_table_pattern(name).schema for name in added}
    if absent := sorted(name for name in used if name.lower() not in known):
        creates = "; ".join(f"CREATE DATABASE {quote_sql_identifier(name)}" for name in absent)
        raise RestoredServerError(
            f"a table is renamed from or to the schema {format_first_names(absent)}, which the server lacks",
            hint=f"create the missing schemas on the restored server: SET sql_log_bin=0; {creates}; and repeat the "
            "command. If a schema has its own collation at the source, add that COLLATE clause",
        )


def tables_renamed_after_target_time(survey: OnlyData) -> list[QualifiedTableName]:
    """List the new names of the tables that the source renamed after the point in time at which the recovery stops."""
    return [_parse_table_pattern(name) for name in survey.get("later_names", {}).values()]


def check_renames_within_filter(patterns: TablePatterns, survey: OnlyData, left_out: GtidSet, *, again: str) -> None:
    """Raise RestoredServerError if the recovery would apply a RENAME TABLE between a name that `--only` selects and a
    name that it does not select.

    `again` replaces the usual hint if an earlier run has already fixed this server's table filter.
    """
    others = [
        other for other in survey.get("other_names", ()) if not left_out.contains(parse_single_gtid(other["gtid"]))
    ]
    if not others:
        return
    names = patterns.patterns_with_tables_added([other["table"] for other in others])
    hint = f"use {format_only_option(names)}"
    if old := [other["table"] for other in others if not other["is_created"]]:
        hint = f"with a backup that has {format_first_names(old)}, {hint}"
    raise RestoredServerError(
        f"transaction {others[0]['gtid']} cannot be filtered by --only: it renames one of the "
        f"tables from or to {format_first_names([others[0]['table']])}, which is not recovered",
        hint=again or (hint if len(names) <= TABLE_PATTERNS_MAX else RECOVER_ALL_TABLES_HINT),
    )


def select_requested_tables(
    asked: TablePatterns, survey: OnlyData, tables: Sequence[QualifiedTableName]
) -> list[QualifiedTableName]:
    """Select those of the recovered `tables` that the operator asked for with `--only`, under any name that they have
    had.

    A name in `--only` means the table that had that name at the recovery's target. Failing that, it means the table
    that has the name today, or else the last table that had it.
    """
    absent = _unmatched_patterns(asked, tables)
    later = {new: old for old, new in survey.get("later_names", {}).items() if _find_table_by_name(old, tables, survey)}
    followed = {
        _find_table_by_name(at_end, tables, survey)
        for name, at_end in (survey.get("names_at_end", {}) | later).items()
        if _most_specific_pattern_for_table(asked, name) in absent
    }
    return [each for each in tables if each in followed or asked.most_specific_pattern(each.schema, each.name)]


def current_table_names_at_source(
    survey: OnlyData, tables: Collection[QualifiedTableName]
) -> dict[QualifiedTableName, QualifiedTableName]:
    """Map each of the recovered `tables` that the source renamed after the recovery's stopping point to its current
    name on the source.
    """
    return {
        table: _parse_table_pattern(new)
        for old, new in survey.get("later_names", {}).items()
        if (table := _find_table_by_name(old, tables, survey))
    }


def list_table_name_warnings(
    asked: TablePatterns, survey: OnlyData, tables: Collection[QualifiedTableName]
) -> list[str]:
    """List warnings that the recovered tables may not be the tables that the operator means by `--only`, because no
    table matches or because tables were renamed.
    """
    found = [] if tables else [f"No table matches {format_only_option(asked.texts)} at that end."]
    taken = [
        f"{new} was {old}"
        for old, new in survey.get("later_names", {}).items()
        if _find_table_by_name(new, tables, survey)
        or (_most_specific_pattern_for_table(asked, new) and not _find_table_by_name(old, tables, survey))
    ]
    if taken:
        found.append(
            "The source has renamed tables since the recovery's end, so some names now mean "
            f"other tables: today's {format_first_names(taken)} at that end."
        )
    if doubt := survey.get("names_doubt"):
        found.append(
            "Check that the source has not renamed the tables since the recovery's end. kingbus "
            f"cannot tell, because {doubt}"
        )
    return found


def _parse_table_pattern(pattern: str) -> QualifiedTableName:
    ((schema, name),) = TablePatterns.from_patterns([pattern]).exact_names
    return QualifiedTableName(schema, name or "")


def _most_specific_pattern_for_table(patterns: TablePatterns, name: str) -> str:
    table = _parse_table_pattern(name)
    return patterns.most_specific_pattern(table.schema, table.name)


def _find_table_by_name(
    name: str, tables: Collection[QualifiedTableName], survey: OnlyData
) -> QualifiedTableName | None:
    one = TablePatterns.from_patterns([name], survey["ignores_case"])
    return next((each for each in tables if one.most_specific_pattern(each.schema, each.name)), None)


def _unmatched_patterns(patterns: TablePatterns, tables: Collection[QualifiedTableName]) -> tuple[str, ...]:
    return patterns.inclusions_without_match((table.schema, table.name) for table in tables)
