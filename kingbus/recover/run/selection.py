"""Checks whether the tables named in `kingbus recover run --only` can be recovered without the other tables, and
follows them through RENAME TABLE statements. This module does no I/O.

The restored server also counts filtered-out transactions as executed. So its GTID set cannot show afterwards that
something needed was dropped, and these checks must run first.

The relay's table filter matches by name, and would lose a table that is renamed to a name outside its list. A recovery
therefore adds to the list every name that its tables have between the backup and the recovery's target.
"""

from collections.abc import Collection, Iterator, Sequence
from typing import Final

from kingbus.base.api_types import FilteredServerData, OnlyData, RecoveryPlanData, UnfilterableData
from kingbus.base.inputs.table_patterns import TABLE_PATTERNS_MAX, TablePatterns, exact_table_pattern
from kingbus.base.texts import escape_and_truncate, format_and_n_more_suffix, quote_shell_word, quote_sql_identifier
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.foreign_keys import HIDDEN_FOREIGN_KEY_RULE, ForeignKey
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.plan.roll_forward import SKIPPED_GTIDS_LISTED_MAX, find_missing_gtids, parse_single_gtid
from kingbus.recover.run.checks import NAMES_IN_MESSAGE_MAX, format_first_names
from kingbus.recover.run.target_status import RestoredServerError
from kingbus.relay.filtering.refusals import parse_filter_refusal, replace_tables_option_name

RECOVER_ALL_TABLES_HINT: Final = "restore a backup of all tables, and recover it without --only"
_MISSING_TABLE_ERROR_CODES: Final = frozenset((1049, 1146))
"""MySQL's error codes for an unknown schema and an unknown table."""
SKIP_GTID_HINT_PREFIX: Final = "add --without"
"""The phrase that error hints put before a GTID to tell the operator how to make the recovery skip that transaction."""


def format_only_option(only: Sequence[str]) -> str:
    """Format the `--only` option for these patterns as it is typed in a shell."""
    text = ",".join(only)
    return f"--only {quote_shell_word(text, keeps_backticks=True)}"


def patterns_added_by_earlier_run(record: FilteredServerData | None, only: Sequence[str], start: GtidSet) -> list[str]:
    """Return the table patterns that an earlier run of the recovery added to the operator's `--only` list, so that a
    repeated run uses the same filter.
    """
    if record is None or not only or not set(only) <= set(record["only"]):
        return []
    has_applied = find_missing_gtids(GtidSet.parse(record["since"]), start)
    others = [text for text in record["only"] if text not in only]
    # If the earlier run's table filter had an exclusion (`!table`) that the operator has now omitted, the operator is
    # asking for more tables. kingbus itself never adds exclusions.
    is_wider = any(text.startswith("!") for text in others)
    return others if has_applied and not is_wider else []


def related_tables_added_message(added: Sequence[str]) -> str:
    return (
        f"renames or foreign keys tie the tables of --only to {format_first_names(added)}, so these are recovered too"
    )


def filter_start_gtids(
    record: FilteredServerData | None, only: Sequence[str], start: GtidSet, *, reseeded: str
) -> GtidSet:
    """Return the GTID set at which the `--only` filter began to apply to the restored server: `start` in a first run,
    or the starting point of the interrupted run in `record`.

    Raises RestoredServerError if an earlier run used a different filter. `reseeded` is the command that removes the
    relay's record of that run.
    """
    if record is None:
        return start
    since = GtidSet.parse(record["since"])
    if only and record["only"]:
        # Allow a different `--only` list than in the earlier recovery if that recovery applied nothing, or if the
        # server has been restored from the backup again.
        if not find_missing_gtids(since, start):
            return start
        if set(only) == set(record["only"]):
            return since
    again = restore_backup_again_hint(reseeded)
    raise RestoredServerError(
        "in an earlier recovery with --only, the server has got only "
        f"{escape_and_truncate(','.join(record['only']), 500) or 'some tables'}, although it "
        "counts the changes of all other tables as executed",
        hint=f"go on with {format_only_option(record['only'])}, or {again}" if record["only"] else again,
    )


def restore_backup_again_hint(reseeded: str) -> str:
    return f"restore the backup again; once that is done, clear the relay's record of the earlier recovery: {reseeded}"


def require_transactions_filterable(
    survey: OnlyData,
    start: GtidSet,
    left_out: GtidSet,
    *,
    only: Sequence[str] = (),
    leaving_out: str = SKIP_GTID_HINT_PREFIX,
) -> None:
    """Raise RestoredServerError if a recovery with `--only` would reach a transaction that the relay cannot split by
    table, such as a change logged in statement format, unless the operator skips it with `--without`.
    """
    ahead = [
        transaction
        for transaction in survey["unfilterable"]
        if find_missing_gtids(start, gtid := parse_single_gtid(transaction["gtid"]))
        and (transaction["is_lasting"] or not left_out.contains(gtid))
    ]
    # The relay lists only a limited number of the transactions that `--only` cannot filter. If the list is full,
    # unlisted ones may follow, so refuse the recovery.
    if not ahead and len(survey["unfilterable"]) > SKIPPED_GTIDS_LISTED_MAX:
        raise RestoredServerError(
            f"more than {SKIPPED_GTIDS_LISTED_MAX} transactions cannot be filtered by --only, and the relay lists no "
            "more than that, so it is unknown whether the later transactions can be filtered",
            hint=RECOVER_ALL_TABLES_HINT,
        )
    if not ahead:
        return
    first = next((transaction for transaction in ahead if transaction["is_lasting"]), ahead[0])
    may_skip = not first["is_lasting"] and len(ahead) + left_out.count() <= SKIPPED_GTIDS_LISTED_MAX
    # In the hint, suggest `--without` only for the transactions that cannot be filtered for the reason shown in the
    # error, so that the operator never skips a transaction without knowing why.
    skipped = _group_gtids_by_reason(ahead)[first["reason"]] if may_skip else []
    otherwise = RECOVER_ALL_TABLES_HINT
    if parents := sorted(survey.get("parents", ())):
        wider = (
            TablePatterns.from_patterns(only, survey["ignores_case"]).patterns_with_tables_added(parents)
            if only
            else parents
        )
        otherwise = f"restore a backup that has {format_first_names(parents)}, and use {format_only_option(wider)}"
    raise _unfilterable_transaction_error(
        first["gtid"], first["reason"], skipped, otherwise=otherwise, leaving_out=leaving_out
    )


def _group_gtids_by_reason(transactions: Sequence[UnfilterableData]) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for transaction in transactions:
        found.setdefault(transaction["reason"], []).append(transaction["gtid"])
    return found


def _unfilterable_transaction_error(
    gtid: str, reason: str, skipped: Sequence[str], *, otherwise: str, leaving_out: str = SKIP_GTID_HINT_PREFIX
) -> RestoredServerError:
    hint = otherwise
    if names := ",".join(skipped):
        hint = f"look at it: kingbus binlog find --gtid {names}. "
        hint += f"If your tables can do without it, {leaving_out} {names}. Otherwise {otherwise}"
    more = format_and_n_more_suffix(len(skipped) - 1)
    why = replace_tables_option_name("--only", reason)
    return RestoredServerError(f"transaction {gtid}{more} cannot be filtered by --only: {why}", hint=hint)


def raise_on_filter_or_missing_table(replication: ReplicaStatus, *, is_filtered: bool) -> None:
    """Raise RestoredServerError if the restored server's replication has stopped because the relay could not apply
    `--only` to a transaction, or because the server lacks a table or schema.
    """
    if refusal := parse_filter_refusal(replication.receive_error.text):
        skipped = [refusal.transaction] if refusal.may_skip_transaction else []
        otherwise = f"on a new server, {RECOVER_ALL_TABLES_HINT}"
        raise _unfilterable_transaction_error(refusal.transaction, refusal.reason, skipped, otherwise=otherwise)
    if replication.apply_error.number in _MISSING_TABLE_ERROR_CODES:
        name = "restore it again and name just those in" if is_filtered else "name them:"
        raise RestoredServerError(
            f"the server cannot apply a transaction: {replication.apply_error}",
            hint=f"if the backup has only some tables, {name} --only 'DB.TABLE,DB.*'. Otherwise run SET sql_log_bin=0 "
            "on the restored server and fix the replication error in that session; then repeat the command",
        )


def require_each_pattern_matches_table(
    patterns: TablePatterns,
    survey: OnlyData,
    tables: Collection[QualifiedTableName],
    later: Collection[QualifiedTableName] = (),
) -> None:
    """Raise RestoredServerError if a pattern of `--only` matches no table, either on the restored server or created
    during the recovery.

    `later` lists the names that tables get on the source after the recovery's target, which are accepted too.
    """
    for table in tables:
        error = patterns.describe_letter_case_mismatch(table.schema, table.name)
        # A pattern of `--only` differs from this table's name only in letter case. Raise here if the table is selected
        # anyway, because a mistyped exclusion (`!table`) then fails to exclude it.
        if error and patterns.most_specific_pattern(table.schema, table.name):
            raise RestoredServerError(replace_tables_option_name("--only", error))
    absent = patterns.inclusions_without_match((table.schema, table.name) for table in (*tables, *later))
    if unknown := [pattern for pattern in absent if pattern in survey["unseen"]]:
        raise RestoredServerError(
            f"--only {format_first_names(unknown)} matches no table on the server, and none is created before the end",
            hint="check the spelling, and that the backup was restored; the server has "
            f"{format_first_names(sorted(map(str, tables))) or 'no tables'}",
        )


def list_related_table_patterns(
    patterns: TablePatterns, keys: Collection[ForeignKey], tables: Collection[QualifiedTableName]
) -> list[str]:
    """Return patterns for the tables that must be recovered together with the tables of `--only`, because foreign keys
    connect them directly or indirectly.

    If the restored server lacks one of the connected tables, some foreign keys must be dropped anyway. Then only the
    tables whose changes cascade to the listed tables are returned. A table that `--only` excludes is never added, and
    counts as missing from the server.
    """
    tables = {table for table in tables if not patterns.is_blocked_by_exclusion(table.schema, table.name)}
    upwards = [(key.child_table, key.parent_table) for key in keys]
    found = _tables_linked_by_foreign_keys(patterns, [*upwards, *((parent, child) for child, parent in upwards)])
    if not found.issubset(tables):
        cascades = [(key.child_table, key.parent_table) for key in keys if key.may_change_child_rows]
        found = _tables_linked_by_foreign_keys(patterns, cascades).intersection(tables)
    if len(found) + len(patterns.texts) > TABLE_PATTERNS_MAX:
        return []
    return sorted(exact_table_pattern(table.schema, table.name) for table in found)


def parent_tables_of_future_foreign_keys(
    patterns: TablePatterns, survey: OnlyData, tables: Collection[QualifiedTableName]
) -> list[str]:
    """Return patterns for the parent tables that must be added to `--only`, because DDL replayed by the recovery gives
    the selected tables foreign keys to them.

    A parent is included only if the restored server has that table, or has the schema in which the table will be
    created.
    """
    names, found = [(table.schema, table.name) for table in tables], []
    for text, is_created in sorted(survey.get("parents", {}).items()):
        parent = TablePatterns.from_patterns([text], patterns.ignore_case)
        if is_table_explicitly_excluded(patterns, text):
            continue
        has_schema = any(parent.may_match_in_database(schema) for schema, _ in names)
        if not parent.inclusions_without_match(names) or (is_created and has_schema):
            found.append(text)
    return found if len(found) + len(patterns.texts) <= TABLE_PATTERNS_MAX else []


def _tables_linked_by_foreign_keys(
    patterns: TablePatterns, steps: Sequence[tuple[QualifiedTableName, QualifiedTableName]]
) -> set[QualifiedTableName]:
    """Return the tables outside the `--only` patterns that can be reached from the selected tables.
    Each pair in `steps` is a foreign key link from one table to another.
    """
    outward = [(here, there) for here, there in steps if not is_table_selected(patterns, there)]
    found = {there for here, there in outward if is_table_selected(patterns, here)}
    while more := {there for here, there in outward if here in found} - found:
        found |= more
    return found


def reject_foreign_keys_across_filter(
    patterns: TablePatterns, keys: Collection[ForeignKey], more: Sequence[str] = ()
) -> None:
    """Raise RestoredServerError if a foreign key connects a table that `--only` selects for recovery with a table that
    it does not select.

    `more` holds the patterns of related tables, which the error's hint suggests adding to `--only`.
    """
    crossing = [
        key
        for key in keys
        if is_table_selected(patterns, key.child_table) != is_table_selected(patterns, key.parent_table)
    ]
    if blind := [key for key in crossing if key.may_change_child_rows and is_table_selected(patterns, key.child_table)]:
        if hidden := [str(key.child_table) for key in blind if key.on_delete_rule == HIDDEN_FOREIGN_KEY_RULE]:
            raise RestoredServerError(
                "this MySQL account lacks the privileges to see whether the foreign keys of "
                f"{format_first_names(hidden)} cascade",
                hint="use a MySQL account with all privileges on the restored server",
            )
        parents = sorted({exact_table_pattern(key.parent_table.schema, key.parent_table.name) for key in blind})
        everything = patterns.patterns_with_tables_added(sorted({*parents, *more}))
        raise RestoredServerError(
            f"changes of {format_first_names(parents)} cascade to "
            f"{format_first_names(sorted({str(key.child_table) for key in blind}))}, which cannot be recovered alone, "
            "because the binlog does not have the rows that a cascade changes",
            hint=f"with a backup that has both the parent and the child tables, use {format_only_option(everything)}",
        )
    if crossing:
        drops = "; ".join(
            f"ALTER TABLE {key.child_table.sql} DROP FOREIGN KEY {quote_sql_identifier(key.name)}" for key in crossing
        )
        hint = f"on the server: SET sql_log_bin=0; {drops}; and repeat the command"
        if adds := "; ".join(
            _add_foreign_key_sql(key) for key in crossing if is_table_selected(patterns, key.child_table)
        ):
            hint += (
                ". Before you copy the tables back, or the source loses the keys too: "
                f"SET sql_log_bin=0, foreign_key_checks=0; {adds}"
            )
        raise RestoredServerError(
            "these foreign keys would be checked against tables that are not recovered, because --only selects only "
            f"one side: {format_first_names([f'{fk.child_table} to {fk.parent_table}' for fk in crossing])}",
            hint=hint,
        )


def _add_foreign_key_sql(key: ForeignKey) -> str:
    """Build the ALTER TABLE statement that recreates this foreign key. ON DELETE and ON UPDATE clauses are omitted, so
    the key must not cascade or set values.
    """
    own, other = (", ".join(map(quote_sql_identifier, names)) for names in (key.columns, key.referenced_columns))
    return (
        f"ALTER TABLE {key.child_table.sql} ADD "
        f"CONSTRAINT {quote_sql_identifier(key.name)} "
        f"FOREIGN KEY ({own}) REFERENCES {key.parent_table.sql} ({other})"
    )


def list_skipped_change_warnings(survey: OnlyData, start: GtidSet, left_out: GtidSet) -> Iterator[str]:
    """Yield warnings about the DDL and transactions that a recovery with `--only` skips, and that may make the
    recovered tables differ from the source's.
    """
    if changed := [f"{what} ({gtid})" for what, gtid in survey["definitions"].items()]:
        rest = ". For all of them: kingbus recover plan --json" if len(changed) > NAMES_IN_MESSAGE_MAX else ""
        yield f"--only leaves out the statements that create, change or drop {format_first_names(changed)}{rest}"
    skipped = [
        transaction
        for transaction in survey["unfilterable"]
        if left_out.contains(gtid := parse_single_gtid(transaction["gtid"])) or not find_missing_gtids(start, gtid)
    ]
    for reason, gtids in _group_gtids_by_reason(skipped).items():
        yield (
            f"{format_first_names(gtids)} could not be filtered and is left out, including any changes that it made to "
            f"the recovered tables: {replace_tables_option_name('--only', reason)}"
        )


def reject_triggers_on_checksum_table(
    survey: OnlyData, tables: Collection[QualifiedTableName], triggered: Collection[QualifiedTableName]
) -> Iterator[str]:
    """Raise RestoredServerError if the results table of pt-table-checksum has a trigger. The tool logs in statement
    format, so `--only` cannot tell which tables the trigger wrote.

    Yield a warning instead if the restored server lacks the results table, so that its triggers cannot be checked.
    """
    for name, gtid in survey["checksum_tables"].items():
        if name in map(str, triggered):
            reason = f"it is logged as a statement, and fires a trigger on {escape_and_truncate(name)}"
            raise _unfilterable_transaction_error(gtid, reason, (), otherwise=RECOVER_ALL_TABLES_HINT)
        if name not in map(str, tables):
            yield (
                f"pt-table-checksum's statements such as {gtid} are left out. Check at the source with SHOW TRIGGERS "
                f"that no trigger on {escape_and_truncate(name)} writes to these tables"
            )


def warn_of_unused_exclusions(patterns: TablePatterns, tables: Collection[QualifiedTableName]) -> Iterator[str]:
    """Yield a warning if an exclusion (`!table`) in `--only` matches no table on the restored server, because it may be
    misspelled.
    """
    names = [(table.schema, table.name) for table in tables]
    if unmatched := patterns.exclusions_without_match(names):
        yield (
            f"--only {format_first_names(unmatched)} excludes no table that the server has: check the spelling, unless "
            "the backup lacks that table"
        )


def is_table_explicitly_excluded(patterns: TablePatterns, name: str) -> bool:
    """Tell whether the patterns of `--only` explicitly exclude a table, so that adding the table's name would have no
    effect.
    """
    ((schema, table),) = TablePatterns.from_patterns([name]).exact_names
    return patterns.is_blocked_by_exclusion(schema, table or "")


def is_table_selected(patterns: TablePatterns, table: QualifiedTableName) -> bool:
    """Tell whether the patterns of `kingbus recover run --only` select this table for recovery."""
    return patterns.matches(table.schema, table.name)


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


def is_filter_outdated(plan: RecoveryPlanData, identity: str, *, is_anew: bool) -> bool:
    """Tell whether the server has a table filter on record, but no data that came through it."""
    record = plan["filtered_at"].get(identity)
    if record is None:
        return False
    applied = find_missing_gtids(GtidSet.parse(record["since"]), GtidSet.parse(plan["from"]))
    return is_anew or (bool(record["only"]) and not applied)
