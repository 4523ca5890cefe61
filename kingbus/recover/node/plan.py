"""Answers `POST /recovery/plan`: how to roll a backup forward to a chosen transaction or time, and what happens if the
recovery applies the changes of only some tables. Nothing is changed.

The node that receives the request reads its own log and the archive.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from operator import itemgetter
from typing import Annotated, Final, Self

from pydantic import Field, StrictBool, model_validator

from kingbus.admin.api.errors import BadRequestError
from kingbus.admin.api.packed_gtids import parse_compressed_gtid_text
from kingbus.admin.api.schema import GTID_SET_CHARACTERS_MAX, Data, OfChannel, Tables, time_text
from kingbus.admin.channels.channel import Channel
from kingbus.archive.node.routes import get_archiver
from kingbus.base.inputs.addresses import Address
from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.base.inputs.units import parse_time
from kingbus.base.pb.command_pb2 import SourceChoice
from kingbus.base.security.reloaded_files import CertificateState
from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError, format_gtid_set
from kingbus.mysql.servers.copies import select_needless_gtids
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.statements.statement import CHANGE_KIND_DDL
from kingbus.recover.plan.dependence import DependencyCertainty
from kingbus.recover.plan.dependents import (
    DependentTransaction,
    DependentTransactions,
    find_dependent_transactions,
    find_transitive_dependents,
)
from kingbus.recover.plan.filter_survey import predict_filter_effects
from kingbus.recover.plan.left_out import (
    decode_gtids_from_request,
    has_too_many_gtids_to_list,
    named,
    split_into_single_gtids_if_few,
)
from kingbus.recover.plan.plan_start import gtids_before_position
from kingbus.recover.plan.roll_forward import (
    SKIPPED_GTIDS_LISTED_MAX,
    build_manual_recovery_sql,
    find_missing_gtids,
    parse_single_gtid,
    plan_recovery,
)
from kingbus.recover.search.commit_times import MICROSECONDS_PER_SECOND
from kingbus.recover.search.question import SELECTED_TRANSACTIONS_MAX
from kingbus.recover.search.stop_position import (
    NoEarlierTransactionError,
    RecoveryEndAtTime,
    find_end_at_time,
    find_recovery_stop_position,
)
from kingbus.recover.search.whole_log import open_log_with_archive
from kingbus.relay.log.ended_log import PointInTimeState
from kingbus.relay.log.log_end import BinlogStopPosition
from kingbus.relay.log.served_rows import ReadableBinlog, ReadOnlyChannelState
from kingbus.relay.state.choice import decode_optional_gtid_set, select_gtids_written_by
from kingbus.relay.state.gaps import gtids_purged_before_first_file
from kingbus.relay.state.relay_state import RelayState

DEPENDENT_TRANSACTIONS_DEFAULT: Final = 20
DEPENDENT_TRANSACTIONS_LISTED_MAX: Final = 100_000
_GTID_CHARACTERS_MAX: Final = 100
Gtid = Annotated[str, Field(min_length=1, max_length=_GTID_CHARACTERS_MAX)]
GtidSetField = Annotated[str, Field(min_length=1, max_length=GTID_SET_CHARACTERS_MAX)]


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


class PlanRecovery(OfChannel):
    """A request to plan a point-in-time recovery, which rolls a backup forward to just `before` or `after` a GTID, or
    `until` a time.

    The backup is identified by its GTID set or by its binlog position. `without` lists the transactions to skip, and
    `left_out` those that the restored server has already skipped, as GTIDs or GTID sets. With `search`, the binary log
    is scanned for transactions that depend on the skipped ones, and up to `listed` of them are described.
    `tells_backup` adds SQL that tells the restored server which GTIDs its backup contains.
    """

    backup_gtids: Annotated[str | None, Field(max_length=GTID_SET_CHARACTERS_MAX)] = None
    backup_file: Annotated[str, Field(max_length=512)] = ""
    backup_position: Annotated[int, Field(ge=0)] = 0
    before: Gtid | None = None
    after: Gtid | None = None
    until: str | None = None
    without: list[GtidSetField] = Field(default_factory=list, max_length=SKIPPED_GTIDS_LISTED_MAX)
    left_out: list[GtidSetField] = Field(default_factory=list, max_length=SKIPPED_GTIDS_LISTED_MAX)
    only: Tables | None = None
    """The only tables whose changes the recovery applies, or null for all. With `search`, the reply predicts the
    effects of this filter.
    """
    search: StrictBool = True
    listed: Annotated[int, Field(ge=0, le=DEPENDENT_TRANSACTIONS_LISTED_MAX)] = DEPENDENT_TRANSACTIONS_DEFAULT
    tells_backup: StrictBool = False
    listener: Annotated[str, Field(max_length=300)] = ""
    """The relay's host:port to put into the generated recovery SQL, instead of the address at which a node listens for
    replicas.
    """

    @model_validator(mode="after")
    def _check(self) -> Self:
        if (self.backup_gtids is None) == (not self.backup_file):
            raise ValueError("give either backup_gtids or backup_file with backup_position")
        if sum(each is not None for each in (self.before, self.after, self.until)) != 1:
            raise ValueError("the recovery needs exactly one target: give one of before, after and until")
        try:
            _ = self.listener and Address.parse(self.listener)
        except ValueError as error:
            raise ValueError(f"listener {error}") from None
        if self.until is not None:
            try:
                parse_time(self.until)
            except ValueError as error:
                raise ValueError(f"until is {error}") from None
        return self


class PlannedFileData(Data):
    """A binlog file that a point-in-time recovery applies: `bytes` bytes of it, up to the position `until`. `archived`
    is true if it is read from the archive.
    """

    file: str
    bytes: int
    until: int
    archived: bool


class LaterData(Data):
    """A transaction that depends on an earlier transaction which the point-in-time recovery skips, for example by
    changing the same rows. `is_doubtful` means that the dependency is only possible, not certain.
    """

    gtid: str
    time: str | None
    kind: str
    tables: list[str]
    is_doubtful: bool


class StopData(Data):
    """A point at which a point-in-time recovery pauses to skip the transaction `gtid`. `before` is the GTID set
    executed up to there, and `later` lists the transactions that may depend on the skipped one.

    A plan that skips more than 100 transactions lists no such points.
    """

    gtid: str
    before: str
    later: list[LaterData]


class RecoveryPlanData(Data):
    """The plan for rolling a backup forward in a point-in-time recovery.

    `missing` lists the needed transactions that neither the nodes nor the archive have. `time`, `file` and `position`
    give the point at which the recovery stops, and `seconds` roughly estimates its duration. `statements` is the SQL to
    perform the recovery by hand; it is empty for a recovery of only some tables, or if more than 100 transactions are
    skipped. The fields `certain` and `received_until` are explained in the module `recovery.ends`.
    """

    complete: bool
    missing: str
    given_up: str
    """The GTID set of transactions before the recovery's target that an operator discarded with `source give-up`. The
    recovery does not apply them.
    """
    left_out_earlier: str
    """The GTID set of transactions that this point-in-time recovery would apply, although the source lacks their
    changes because it was itself restored without them.
    """
    left_out_in_backup: str
    """The GTID set of transactions that an earlier point-in-time recovery skipped on a server which then became the
    source. This backup is older than that recovery, so it still contains them.
    """
    left_out_at: dict[str, str]
    """For each restored server's UUID, the GTID set that earlier point-in-time recoveries deliberately skipped on that
    server.
    """
    filtered_at: dict[str, FilteredServerData]
    only: OnlyData | None
    dependent_transactions: int
    dependent_gtid_set: str
    chain_gtid_set: str = ""
    """The GTID set of all transactions that depend, directly or indirectly, on the transactions that the recovery
    skips. It is empty unless all of these dependents can be skipped too.
    """
    doubtful_gtid_set: str
    left_out_tables: dict[str, list[str]]
    """The tables that are changed by the transactions which the point-in-time recovery skips, grouped by the kind of
    change.
    """
    backup_file_time: str | None
    """The time at which the source began the binlog file that contains the backup's position."""
    from_: str = Field(serialization_alias="from")
    end: str
    time: str | None
    file: str
    position: int
    transactions: int
    bytes: int
    seconds: int
    files: list[PlannedFileData]
    stops: list[StopData]
    later: list[LaterData]
    """The later transactions that depend on transactions which the point-in-time recovery skips, except those that are
    already listed in `stops`.
    """
    addresses: list[str]
    statements: list[str]
    flavor: str
    source_uuids: list[str]
    source_ids: list[int]
    certain: bool
    received_until: str | None
    doubt: str


async def build_recovery_plan(
    channel: Channel,
    request: PlanRecovery,
    *,
    addresses: Sequence[str],
    certificates: Iterable[CertificateState],
    received_until: float | None,
) -> RecoveryPlanData:
    """Plan a point-in-time recovery, which rolls a backup forward to the requested transaction or time.

    `addresses` are the relay addresses from which the restored server can replicate. `received_until` is the time up to
    which the relay has all of the source's transactions, if known. Raises BadRequestError for invalid GTIDs, and passes
    on the errors of locating the target and of planning.
    """
    archive, state = get_archiver(channel), channel.relay.state
    served = archive if archive is not None and archive.status().serves_replicas else None
    log = await open_log_with_archive(channel.relay, served)
    left_out = _parse_gtid_list("without", request.without)
    found = await _find_recovery_target(log, request, received_until)
    backup = await _resolve_backup_gtid_set(log, request)
    # Remove the transactions that an operator discarded with `source give-up` from the target GTID set, unless the
    # backup has them, because the relay never sends them.
    given_up = select_needless_gtids(PointInTimeState(lambda: log.state, found.end), backup)
    given_up = given_up.intersect(found.end.executed).subtract(backup)
    # Waived transactions have no place in the log, so they lie after no target. A backup with nothing else is a copy.
    waived = backup.intersect(state.waived_gtids) if backup.subtract(state.waived_gtids) else GtidSet()
    end = replace(found.end, executed=found.end.executed.subtract(given_up).union(waived))
    made = await log.in_thread(lambda: plan_recovery(log.state, backup, end, left_out=left_out))
    if made.missing and served is not None:
        served.catalogue.require_all_encryption_keys()
    stops = [(before.subtract(given_up), gtid) for before, gtid in await _locate_skipped_transactions(log, left_out)]
    names = [named(gtid) for _, gtid in stops]
    omitted = left_out.union(_parse_gtid_list("left_out", request.left_out))
    later, only, filtered = (DependentTransactions(), _requested_table_patterns(channel, request), None)
    if request.search:
        later = await find_dependent_transactions(log, omitted, end, listed_max=request.listed, only=only)
        if only is not None:
            filtered = await preview_table_filter(log, only, find_missing_gtids(backup, end.executed), end)
    chain = GtidSet()
    if later.dependent and not has_too_many_gtids_to_list(later.dependent):
        # Allow the chain of dependent transactions to include DDL only if the operator is already skipping DDL.
        # Otherwise, skipping a schema migration just to get rows back would lose all later writes to that table.
        is_ddl = any(kind == CHANGE_KIND_DDL for kind, _ in later.skipped_table_changes)
        chain = await find_transitive_dependents(log, omitted, end, only, may_have_ddl=is_ddl)
    source, choice = state.source, state.choice
    earlier = state.gtids_possibly_skipped_in_restore.intersect(end.executed).subtract(backup).subtract(omitted)
    statements, node = list[str](), request.listener or next(iter(addresses), "")
    if not made.missing and only is None and (stops or not left_out):
        dialect = ReplicationSqlDialect.from_flavor_and_version(state.flavor, source.source_version if source else "")
        statements = build_manual_recovery_sql(
            dialect,
            tls=dialect.can_use_listener_tls([e.file for e in certificates if e.certificate_purpose == "server"]),
            start=made.start,
            end=end.executed,
            stops=stops,
            node=Address.parse(node) if node else None,
            following=request.before or "",
            tells_start=request.tells_backup or bool(request.backup_file),
        )
    return RecoveryPlanData(
        complete=not made.missing,
        missing=str(made.missing),
        given_up=str(given_up),
        left_out_earlier=str(earlier),
        left_out_in_backup=str(_skipped_gtids_in_backup(state, log.state, backup).subtract(omitted)),
        left_out_at={
            each.server_uuid: str(decode_optional_gtid_set(each.left_out))
            for each in (choice.restored if choice is not None else ())
        },
        filtered_at=list_filtered_servers(choice),
        only=filtered,
        dependent_transactions=later.dependent.count(),
        dependent_gtid_set=str(later.dependent),
        chain_gtid_set=str(chain),
        doubtful_gtid_set=str(later.doubtful),
        left_out_tables={
            kind: [str(table) for done, table in later.skipped_table_changes if done == kind]
            for kind, _ in later.skipped_table_changes
        },
        backup_file_time=_backup_binlog_file_time(log, request),
        from_=format_gtid_set(made.start),
        end=format_gtid_set(end.executed),
        time=time_text(end.time),
        file=end.file,
        position=end.position,
        transactions=made.transactions,
        bytes=made.estimated_bytes,
        seconds=made.seconds,
        files=[
            PlannedFileData(file=part.file, bytes=part.size, until=part.until, archived=part.archived)
            for part in made.parts
        ],
        stops=[
            StopData(
                gtid=name,
                before=format_gtid_set(before),
                later=[
                    _describe_dependent_transaction(each)
                    for each in later.first_transactions
                    if name in each.dependency.causes
                ],
            )
            for (before, _), name in zip(stops, names, strict=True)
        ],
        later=[
            _describe_dependent_transaction(each)
            for each in later.first_transactions
            if each.dependency.causes.isdisjoint(names)
        ],
        addresses=list(addresses),
        statements=statements,
        flavor=state.flavor,
        source_uuids=[uuid.lower() for uuid in state.source_uuids],
        source_ids=[source.source_id] if source is not None else [],
        certain=found.is_log_complete,
        received_until=time_text(found.received_until),
        doubt=found.uncertainty_warning,
    )


def _requested_table_patterns(channel: Channel, request: PlanRecovery) -> TablePatterns | None:
    if request.only is None:
        return None
    folds = channel.properties.variable("lower_case_table_names") in {"1", "2"}
    return TablePatterns.from_patterns(request.only, ignore_case=folds)


async def _find_recovery_target(
    log: ReadableBinlog, request: PlanRecovery, received_until: float | None
) -> RecoveryEndAtTime:
    if request.before is not None:
        before = _parse_field("before", parse_single_gtid, request.before)
        return RecoveryEndAtTime(end=await find_recovery_stop_position(log, before=before))
    if request.after is not None:
        after = _parse_field("after", parse_single_gtid, request.after)
        return RecoveryEndAtTime(end=await find_recovery_stop_position(log, after=after))
    assert request.until is not None, "validated"
    return await find_end_at_time(log, parse_time(request.until), received_until=received_until)


async def _resolve_backup_gtid_set(log: ReadableBinlog, request: PlanRecovery) -> GtidSet:
    if request.backup_gtids is None:
        return await gtids_before_position(log, request.backup_file, request.backup_position)
    return _parse_field("backup_gtids", parse_compressed_gtid_text, request.backup_gtids)


async def _locate_skipped_transactions(log: ReadableBinlog, left_out: GtidSet) -> list[tuple[GtidSet, GtidSet]]:
    """For each transaction that a point-in-time recovery skips, return the GTID set executed before it and its own
    GTID, in binlog order. Return an empty list if there are too many to list.
    """
    if has_too_many_gtids_to_list(left_out):
        return []
    found = [(*await _locate_transaction_start(log, gtid), gtid) for gtid in split_into_single_gtids_if_few(left_out)]
    found.sort(key=itemgetter(0))
    return [(before, gtids) for _, before, gtids in found]


async def _locate_transaction_start(log: ReadableBinlog, gtid: GtidSet) -> tuple[tuple[int, int], GtidSet]:
    """Locate the transaction `gtid` in the binary log. Return its start as (binlog file sequence number, position), and
    the GTID set executed before it.
    """
    try:
        end = await find_recovery_stop_position(log, before=gtid)
    except NoEarlierTransactionError:
        return (0, 0), gtids_purged_before_first_file(log.state)
    return (end.ordinal, end.position), end.executed


def _describe_dependent_transaction(found: DependentTransaction) -> LaterData:
    return LaterData(
        gtid=found.gtid,
        time=time_text(found.time / MICROSECONDS_PER_SECOND),
        kind=found.dependency.kind,
        tables=list(map(str, found.dependency.tables)),
        is_doubtful=found.dependency.certainty is DependencyCertainty.DOUBTFUL,
    )


def _skipped_gtids_in_backup(state: RelayState, whole: ReadOnlyChannelState, backup: GtidSet) -> GtidSet:
    """Return the transactions that this backup may still contain, although an earlier point-in-time recovery skipped
    them on a server that then became the source.

    A backup that has a transaction written by that server is newer than the recovery, and so does not contain them. If
    that server is unknown, as after a restore from the archive, only a transaction of the current source can prove that
    the backup is newer.
    """
    found, unknown = GtidSet(), state.gtids_skipped_by_recovery
    for each in state.choice.restored if state.choice is not None else ():
        unknown = unknown.subtract(decode_optional_gtid_set(each.left_out))
        if _backup_lacks_all(backup, select_gtids_written_by(each.server_uuid, state.executed)):
            found.update(decode_optional_gtid_set(each.left_out).intersect(state.gtids_skipped_by_recovery))
    unknown = unknown.union(state.restored_given_up)
    if unknown and whole.files and state.source is not None:
        # Count only the transactions that the current source has written since it last became the source. The same
        # server may also have been the source before it was restored.
        first = next(row for row in whole.files if row.epoch == whole.files[-1].epoch)
        before = GtidSet.decode(whole.previous_gtids(first))
        written = select_gtids_written_by(state.source.source_uuid, whole.executed.subtract(before))
        if not _backup_lacks_all(backup, written):
            unknown = unknown.subtract(before)
    found.update(unknown)
    return found.subtract(find_missing_gtids(backup, found))


def _backup_lacks_all(backup: GtidSet, gtids: GtidSet) -> bool:
    return find_missing_gtids(backup, gtids) == gtids


def _backup_binlog_file_time(log: ReadableBinlog, request: PlanRecovery) -> str | None:
    for file in log.state.files if request.backup_file else ():
        is_named = request.backup_file in {file.name, file.served_name}
        if is_named and request.backup_position <= file.end_position:
            return time_text(file.first_time)
    return None


def _parse_gtid_list(field: str, texts: list[str]) -> GtidSet:
    found = _parse_field(field, decode_gtids_from_request, texts)
    if found.count() > SELECTED_TRANSACTIONS_MAX:
        raise BadRequestError(f"{field}: at most {SELECTED_TRANSACTIONS_MAX:,} transactions can be left out")
    return found


def _parse_field[T](field: str, parse: Callable[[T], GtidSet], value: T) -> GtidSet:
    try:
        return parse(value)
    except MalformedGtidSetError as error:
        raise BadRequestError(f"{field}: {error}") from error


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
