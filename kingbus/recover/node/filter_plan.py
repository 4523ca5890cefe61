"""Predicts what happens if a point-in-time recovery applies the changes of only some tables."""

from kingbus.admin.api.schema import Data
from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.base.pb.command_pb2 import SourceChoice
from kingbus.mysql.binlog.gtid import GtidSet, format_gtid_set
from kingbus.recover.plan.filter_survey import predict_filter_effects
from kingbus.relay.log.log_end import BinlogStopPosition
from kingbus.relay.log.served_rows import ReadableBinlog
from kingbus.relay.state.choice import decode_optional_gtid_set


class UnfilterableData(Data):
    """A transaction that a point-in-time recovery of only some tables cannot split by table, with the `reason`. If
    `is_lasting` is true, skipping this transaction does not solve the problem.
    """

    gtid: str
    reason: str
    is_lasting: bool


class OtherNameData(Data):
    """In a point-in-time recovery of only some tables: an unselected table that the transaction `gtid` renames to or
    from a selected table.

    Unless the recovered transactions create this table (`is_created`), the restored server must already have it.
    """

    table: str
    gtid: str
    is_created: bool


class OnlyData(Data):
    """The predicted effects of limiting a point-in-time recovery to some tables.

    `unseen` lists the table patterns for which no CREATE statement was found. `definitions` lists the views, stored
    programs and foreign keys whose changes are not applied, each with the GTID of its last change. `parents` lists
    unselected tables whose foreign keys prevent filtering, each with whether the recovery creates the table.

    `names_at_end` maps former table names to the names at the recovery's target, and `later_names` maps those to
    today's names. `names_doubt` says why these maps may be incomplete. `new_schemas` lists the schemas that the
    recovery creates. `table_definitions` lists the triggers and foreign keys among `definitions`.

    `checksum_tables` lists the result tables of pt-table-checksum, each with the GTID of the first transaction on it.
    These transactions are skipped, although the binary log cannot show whether the tables have triggers.
    """

    ignores_case: bool
    unseen: list[str]
    unfilterable: list[UnfilterableData]
    definitions: dict[str, str]
    table_definitions: list[str] | None = None
    parents: dict[str, bool]
    other_names: list[OtherNameData]
    names_at_end: dict[str, str]
    later_names: dict[str, str]
    names_doubt: str
    new_schemas: list[str]
    checksum_tables: dict[str, str]


class FilteredServerData(Data):
    """A database server that has received the changes of only some tables. `only` lists the tables, and is empty if
    they are unknown. `since` is the server's GTID set when the filtering began.
    """

    only: list[str]
    since: str


async def preview_table_filter(
    log: ReadableBinlog, patterns: TablePatterns, gtids: GtidSet, end: BinlogStopPosition
) -> OnlyData:
    """Predict the effects of applying the transactions `gtids` only to the tables that match `patterns` in a
    point-in-time recovery. Errors of `predict_filter_effects` are passed on.
    """
    found = await predict_filter_effects(log, patterns, gtids, end)
    return OnlyData(
        ignores_case=patterns.ignore_case,
        unseen=sorted(found.unmatched_patterns),
        unfilterable=[
            UnfilterableData(gtid=gtid, reason=verdict.reason, is_lasting=verdict.is_unsafe_to_skip)
            for gtid, verdict in found.unfilterable_transactions.items()
        ],
        definitions=found.skipped_definition_changes,
        table_definitions=[each for each in found.skipped_definition_changes if each in found.table_definitions],
        checksum_tables=found.pt_checksum_gtids_by_table,
        parents=found.unlisted_parent_tables,
        other_names=[
            OtherNameData(table=table, gtid=gtid, is_created=is_created)
            for table, (gtid, is_created) in found.unlisted_rename_partners.items()
        ],
        names_at_end=found.final_names_by_old_name,
        later_names=found.names_after_recovery_end,
        names_doubt=found.why_renames_are_incomplete,
        new_schemas=sorted(found.created_schemas),
    )


def list_filtered_servers(choice: SourceChoice | None) -> dict[str, FilteredServerData]:
    """Return the database servers that have received the changes of only some tables, with their table lists, keyed by
    server UUID.
    """
    return {
        each.server_uuid: FilteredServerData(
            only=list(each.tables), since=format_gtid_set(decode_optional_gtid_set(each.since))
        )
        for each in (choice.filtered if choice is not None else ())
    }
