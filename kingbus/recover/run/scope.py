"""Determines which tables `kingbus recover run --only` must recover. This module queries the relay and the restored
server, and passes the results to the checks in the module `selection`.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from kingbus.base.api_types import OnlyData, PlanRecovery, RecoveryPlanData
from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.base.texts import quote_shell_word
from kingbus.mysql.binlog.gtid import GtidSet, format_gtid_set
from kingbus.recover.run import selection
from kingbus.recover.run.target import RestoredServer
from kingbus.recover.run.target_status import RestoredServerError, RestoredServerStatus


@dataclass(frozen=True, slots=True, kw_only=True)
class RecoveryTableFilter:
    """The table filter of a partial recovery (`--only`). After the GTID set `filter_start_gtids`, the restored server
    receives only the changes to tables that match `table_patterns`.
    """

    table_patterns: TablePatterns
    filter_start_gtids: GtidSet
    filter_effects: OnlyData
    added_patterns: Sequence[str] = ()
    """The table patterns that were added to the operator's `--only` list, because renames or foreign keys require those
    tables.
    """
    warnings: list[str] = field(default_factory=list)


def determine_recovery_table_filter(
    only: Sequence[str],
    plan: RecoveryPlanData,
    plan_with: Callable[[PlanRecovery], RecoveryPlanData],
    *,
    left_out: GtidSet,
    target: RestoredServer | None,
    server_uuid: str,
    channel: str,
    leaving_out: str = selection.SKIP_GTID_HINT_PREFIX,
    may_add: bool = True,
    is_anew: bool = False,
) -> RecoveryTableFilter | None:
    """Determine which tables a recovery with `--only` applies, adding the tables that renames and foreign keys require.
    Return None if all tables are recovered.

    Nothing is changed. Raises RestoredServerError if the tables cannot be recovered separately. `is_anew` says that the
    server has got a backup since any earlier recovery.
    """
    start = GtidSet.parse(plan["from"])
    reseeded = f"kingbus source reseeded {server_uuid}"
    reseeded += f" --channel {quote_shell_word(channel)}" if channel else ""
    record = plan["filtered_at"].get(server_uuid)
    if may_add and selection.is_filter_outdated(plan, server_uuid, is_anew=is_anew):
        record = None
    added = selection.patterns_added_by_earlier_run(record, only, start) if may_add else []
    since = selection.filter_start_gtids(record, [*only, *added], start, reseeded=reseeded)
    if not only:
        return None

    def surveyed() -> OnlyData:
        # Scan the binlog from where the first run of this recovery began, so that a repeated run ends with the same
        # warnings.
        fields: PlanRecovery = {"backup_gtids": format_gtid_set(since), "only": [*only, *added]}
        found = plan_with({**fields, "search": True})["only"]
        assert found is not None
        return found

    survey = plan["only"] if since == start and plan["only"] else surveyed()
    patterns = TablePatterns.from_patterns([*only, *added], survey["ignores_case"])
    tables = target.list_user_tables_and_sequences() if target is not None else None
    keys = target.list_foreign_keys() if target is not None else []
    # Run some checks of the table list only in the first run of a recovery. After an interrupted run, tables may have
    # been dropped or skipped, which would make those checks fail wrongly.
    is_first = since == start
    # Extend the `--only` list by the tables that renames or foreign keys tie to the listed tables. Repeat until nothing
    # is added, because an added table may have such ties too.
    while (
        is_first
        and may_add
        and (
            new := selection.list_names_to_add_to_filter(patterns, survey, tables)
            or selection.list_related_table_patterns(patterns, keys, tables or ())
            or selection.parent_tables_of_future_foreign_keys(patterns, survey, tables or ())
        )
    ):
        added = [*added, *new]
        survey = surveyed()
        patterns = TablePatterns.from_patterns([*only, *added], survey["ignores_case"])
    if target is not None and tables is not None:
        if is_first:
            later = selection.tables_renamed_after_target_time(survey) if may_add else []
            selection.require_each_pattern_matches_table(patterns, survey, tables, later)
            selection.require_rename_schemas_exist(added, survey, target.read_schema_collations())
        selection.reject_foreign_keys_across_filter(
            patterns, keys, selection.list_related_table_patterns(patterns, keys, tables)
        )
    again = "" if is_first else selection.restore_backup_again_hint(reseeded)
    selection.check_renames_within_filter(patterns, survey, left_out, again=again)
    selection.require_transactions_filterable(survey, start, left_out, only=only, leaving_out=leaving_out)
    warnings = list(selection.list_skipped_change_warnings(survey, start, left_out))
    if survey.get("checksum_tables"):
        triggered = target.list_views_and_trigger_tables() if target is not None else set()
        warnings += selection.reject_triggers_on_checksum_table(survey, tables or (), triggered)
    if is_first and tables is not None:
        warnings += selection.warn_of_unused_exclusions(patterns, tables)
    if target is None:
        warnings.append(
            "without --target, the patterns of --only and the foreign keys are not checked against a restored server"
        )
    return RecoveryTableFilter(
        table_patterns=patterns,
        filter_start_gtids=since,
        filter_effects=survey,
        added_patterns=added,
        warnings=warnings,
    )


def validate_filter_for_manual_setup(
    only: Sequence[str],
    plan_with: Callable[[PlanRecovery], RecoveryPlanData],
    *,
    target: RestoredServer,
    status: RestoredServerStatus,
    channel: str,
) -> list[str]:
    """Check that the tables in `only` can be recovered separately on a restored server whose replication the operator
    sets up by hand, and return warnings.

    The check starts from the server's own GTID set rather than from a backup, because the server will request every
    transaction that this set lacks.
    """
    start = status.replicated_gtids
    if status.user_table_count and not start:
        raise RestoredServerError(
            "the server has tables, but no GTID set for their content, so the relay cannot tell where to start",
            hint="set the server's GTID set to that of the backup, or use kingbus recover run with --backup",
        )
    plan = plan_with({"backup_gtids": format_gtid_set(start), "only": list(only)})
    if not plan["complete"]:
        raise RestoredServerError(
            "the restored server lacks transactions that are in neither log nor archive, so the "
            "relay cannot supply them",
            hint="restore a later backup",
        )
    scope = determine_recovery_table_filter(
        only,
        plan,
        plan_with,
        left_out=GtidSet(),
        target=target,
        server_uuid=status.identity,
        channel=channel,
        leaving_out="use kingbus recover run with --without",
        may_add=False,
    )
    return scope.warnings if scope else []
