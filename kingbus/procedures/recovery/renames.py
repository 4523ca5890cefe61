"""Follows the tables of `--only` through renames. This module does no I/O.

The filter matches names, and drops a table that is renamed to a name outside its list. A recovery
therefore adds to the list every name that its tables have between the backup and the end.
"""

from collections.abc import Collection, Sequence

from kingbus.api_types import OnlyData
from kingbus.binlog.gtid import GtidSet
from kingbus.inputs.table_patterns import PATTERNS_MAX, TablePatterns
from kingbus.procedures.recovery.evidence import some
from kingbus.procedures.recovery.selection import RECOVER_ALL_HINT, has, is_excluded, option
from kingbus.procedures.recovery.target_status import TargetError
from kingbus.recovery.plan import one_transaction
from kingbus.statements.statement import Table
from kingbus.texts import sql_name


def needed(
    patterns: TablePatterns, survey: OnlyData, tables: Collection[Table] | None
) -> list[str]:
    """List the other names that the tables of `--only` have during the recovery, which must be
    added to the table filter so that it follows RENAME TABLE.

    `tables` are the tables that the server has, or None if they are unknown.
    """
    found = [
        other["table"]
        for other in survey.get("other_names", ())
        if other["is_created"] or tables is None or _among(other["table"], tables, survey)
    ]
    unknown = set(_unmatched(patterns, tables or ())).intersection(survey["unseen"])
    for old, new in survey.get("later_names", {}).items():
        if _listing(patterns, new) in unknown and not has(patterns, _table(old)):
            found.append(old)
    found = sorted(
        {it for it in found if it not in patterns.texts and not is_excluded(patterns, it)}
    )
    return found if len(found) + len(patterns.texts) <= PATTERNS_MAX else []


def check_schemas(added: Sequence[str], survey: OnlyData, schemas: Collection[str]) -> None:
    """Raise TargetError if a table to recover is renamed from or to a schema that the restored
    server lacks.
    """
    known = {name.lower() for name in (*schemas, *survey.get("new_schemas", ()))}
    used = {_table(name).schema for name in added}
    if absent := sorted(name for name in used if name.lower() not in known):
        creates = "; ".join(f"CREATE DATABASE {sql_name(name)}" for name in absent)
        raise TargetError(
            f"a table is renamed from or to the schema {some(absent)}, which the server lacks",
            hint=f"on the server: SET sql_log_bin=0; {creates}; and repeat the command. If the "
            "schema has a collation of its own at the source, add its COLLATE",
        )


def given_later(survey: OnlyData) -> list[Table]:
    """List the new names that the source gave to tables by renaming them after the recovery's
    target.
    """
    return [_table(name) for name in survey.get("later_names", {}).values()]


def check(patterns: TablePatterns, survey: OnlyData, left_out: GtidSet, *, again: str) -> None:
    """Raise TargetError if a rename would move a table out of the list of `--only`, or into it.

    `again` is the hint for a server whose list can no longer change.
    """
    others = [
        other
        for other in survey.get("other_names", ())
        if not left_out.contains(one_transaction(other["gtid"]))
    ]
    if not others:
        return
    names = patterns.widened([other["table"] for other in others])
    hint = f"use {option(names)}"
    if old := [other["table"] for other in others if not other["is_created"]]:
        hint = f"with a backup that has {some(old)}, {hint}"
    raise TargetError(
        f"transaction {others[0]['gtid']} cannot be filtered by --only: it renames one of the "
        f"tables from or to {some([others[0]['table']])}, which is not recovered",
        hint=again or (hint if len(names) <= PATTERNS_MAX else RECOVER_ALL_HINT),
    )


def wanted(asked: TablePatterns, survey: OnlyData, tables: Sequence[Table]) -> list[Table]:
    """Select the `tables` that the operator asked for, under any name that they have had.

    A name refers to the table that had it at the end of the recovery. Failing that, it refers to
    the table that has it today, or else to the last table that had it.
    """
    absent = _unmatched(asked, tables)
    later = {
        new: old
        for old, new in survey.get("later_names", {}).items()
        if _among(old, tables, survey)
    }
    followed = {
        _among(at_end, tables, survey)
        for name, at_end in (survey.get("names_at_end", {}) | later).items()
        if _listing(asked, name) in absent
    }
    return [each for each in tables if each in followed or asked.pattern_of(each.schema, each.name)]


def at_source(survey: OnlyData, tables: Collection[Table]) -> dict[Table, Table]:
    """Map each of the `tables` that the source renamed after the recovery's target to its current
    name on the source.
    """
    return {
        table: _table(new)
        for old, new in survey.get("later_names", {}).items()
        if (table := _among(old, tables, survey))
    }


def cautions(asked: TablePatterns, survey: OnlyData, tables: Collection[Table]) -> list[str]:
    """List warnings that the recovered tables may not be the tables that the operator means by
    `--only`, because no table matches or because tables were renamed.
    """
    found = [] if tables else [f"No table matches {option(asked.texts)} at that end."]
    taken = [
        f"{new} was {old}"
        for old, new in survey.get("later_names", {}).items()
        if _among(new, tables, survey) or (_listing(asked, new) and not _among(old, tables, survey))
    ]
    if taken:
        found.append(
            f"The source has given names to other tables: today's {some(taken)} at that end."
        )
    if doubt := survey.get("names_doubt"):
        found.append(f"Check that the source has not renamed the tables, because {doubt}")
    return found


def _table(pattern: str) -> Table:
    ((schema, name),) = TablePatterns.of([pattern]).names
    return Table(schema, name or "")


def _listing(patterns: TablePatterns, name: str) -> str:
    table = _table(name)
    return patterns.pattern_of(table.schema, table.name)


def _among(name: str, tables: Collection[Table], survey: OnlyData) -> Table | None:
    one = TablePatterns.of([name], survey["ignores_case"])
    return next((each for each in tables if one.pattern_of(each.schema, each.name)), None)


def _unmatched(patterns: TablePatterns, tables: Collection[Table]) -> tuple[str, ...]:
    return patterns.unmatched((table.schema, table.name) for table in tables)
