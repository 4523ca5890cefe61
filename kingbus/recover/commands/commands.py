"""`kingbus recover plan` and `run`: roll a restored server forward to a chosen point in time or transaction."""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import replace
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from kingbus.admin.api.client import AdminApiError, AdminClient
from kingbus.base.api_types import BeginRecovery, PlanRecovery, RecoveryPlanData
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import DEFAULT_LISTENER_PORT, Address
from kingbus.base.inputs.values import quote_unless_password
from kingbus.base.progress import ApplyProgress
from kingbus.base.texts import escape_and_truncate, format_instance_seed_command
from kingbus.cli.common.connection import create_admin_client, require_gtids
from kingbus.cli.common.option_values import parse_table_patterns
from kingbus.cli.common.options import (
    DEFAULT_ADMIN_URL,
    AdminUrlOption,
    ChannelOption,
    JsonOutputOption,
    TokenFileOption,
)
from kingbus.cli.common.outcomes import ExitCode, UsageError
from kingbus.cli.common.output import print_prose, print_stderr, print_stdout, show_fields, show_json
from kingbus.cli.common.progress_bar import make_line_timer, show_progress_bar
from kingbus.recover.commands import options as shared
from kingbus.recover.commands.options import (
    OmittedTransactions,
    TargetLogin,
    format_exactness_verdict,
    format_proof,
    format_transactions_since,
    format_utc_time,
    is_read_by_script,
    parse_gtid_set_option,
    parse_recovery_target_options,
    warn_if_inexact,
)

if TYPE_CHECKING:
    from kingbus.archive.backup_contents import BackupContents
    from kingbus.mysql.binlog.gtid import GtidSet
    from kingbus.recover.run.planning import RecoveryOptions
    from kingbus.recover.run.runner import PointInTimeRecovery
    from kingbus.recover.run.target import RestoredServer


BackupGtidsOption = Annotated[
    str | None, typer.Option("--backup-gtids", help="The GTID set that the backup contains; '' for an empty server.")
]
BackupPathOption = Annotated[
    Path | None, typer.Option("--backup", help="The backup itself (directory, dump or its info file).")
]
RelayListenerOption = Annotated[
    list[str] | None,
    typer.Option("--listener", help="HOST:PORT where the server reaches the relay (default: every member's listener)."),
]
LastReceivedOption = Annotated[
    bool,
    typer.Option(
        "--last-received",
        help="With --until, if the source is lost for good: end the recovery at the last "
        "transaction that the relay received, although the source may have committed more.",
    ),
]
AcceptDependentOption = Annotated[
    bool,
    typer.Option(
        "--accept-dependent",
        help="With --without: also apply later transactions that depend on what is left out, "
        "such as changes of the same rows.",
    ),
]
ListDependentOption = Annotated[
    bool,
    typer.Option(
        "--list-dependent", help="List all later transactions that depend on what is left out with --without."
    ),
]
DiscardGtidsOption = Annotated[
    str | None,
    typer.Option(
        "--discard-gtids", help="Delete the restored server's own binary log, which must contain exactly this GTID set."
    ),
]

LISTED_DEPENDENT_TRANSACTIONS_MAX = 100_000

_EXPORT_INSTEAD_TEXT = "apply the files from the backup's position on, which `kingbus binlog export` writes"


def plan(
    backup_gtids: BackupGtidsOption = None,
    backup: BackupPathOption = None,
    target: shared.TargetOption = "",
    user: shared.TargetUserOption = None,
    target_password_file: shared.TargetPasswordFileOption = None,
    before: shared.EndBeforeGtidOption = "",
    after: shared.EndAfterGtidOption = "",
    until: shared.EndTimeOption = "",
    without: shared.WithoutGtidsOption = None,
    without_from: shared.WithoutFromOption = None,
    without_to: shared.WithoutToOption = None,
    without_table: shared.WithoutTableOption = None,
    without_connection: shared.WithoutConnectionOption = None,
    only: shared.OnlyTablesOption = None,
    list_dependent: ListDependentOption = False,
    accept_dependent: AcceptDependentOption = False,
    accept_inexact: shared.AcceptInexactOption = False,
    discard_gtids: DiscardGtidsOption = None,
    listener: RelayListenerOption = None,
    last_received: LastReceivedOption = False,
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Show whether a backup can be rolled forward to a chosen time or transaction, and what has to be applied.

    The command changes nothing, and takes the same options as `kingbus recover run`. It exits with 1 if transactions
    are missing.
    """
    # `kingbus recover plan` ignores these options. It accepts them only so that the same command line also works for
    # `kingbus recover run`.
    del accept_dependent, accept_inexact, discard_gtids, last_received
    omitted = OmittedTransactions(without, without_from, without_to, without_table, without_connection)
    end = parse_recovery_target_options(before, after, until, is_implied=bool(omitted))
    from kingbus.mysql.binlog.gtid import GtidSet, format_gtid_set
    from kingbus.recover.mistakes.history import StoredBinlogApiClient
    from kingbus.recover.plan.left_out import encode_gtids_for_request
    from kingbus.recover.plan.roll_forward import find_missing_gtids
    from kingbus.recover.run import checks
    from kingbus.recover.run.migrations import MigrationFindings, find_migrations_affected_by_skipping
    from kingbus.recover.run.planning import (
        determine_recovery_table_filter,
        find_gtid_gaps,
        is_restored_anew,
        make_is_table_recovered_predicate,
        plan_request_fields_for_backup,
        recorded_skipped_gtids,
        reject_unexplained_gtid_gaps,
        request_recovery_plan,
    )
    from kingbus.recover.run.selection import related_tables_added_message
    from kingbus.recover.run.warnings import backup_position_warnings, gtid_gap_warnings, recovery_target_warnings

    body: PlanRecovery = {}
    if tables := parse_table_patterns("--only", only):
        body["only"] = tables
    if list_dependent:
        body["listed"] = LISTED_DEPENDENT_TRANSACTIONS_MAX
    named, status = _read_backup_from_options(backup_gtids, backup, counts=False), None
    login = None
    if target or user is not None:
        login = TargetLogin(user, target, target_password_file, reads_stdin=omitted.reads_stdin)
        with login.opened() as server:
            status = server.status()
    if named is not None:
        body |= plan_request_fields_for_backup(named) | {"tells_backup": True}
    elif status is not None:
        checks.require_gtid_set_covers_data(status)
        body["backup_gtids"] = format_gtid_set(status.replicated_gtids)
    else:
        raise UsageError("give the backup by one of --backup-gtids, --backup and --target")
    addresses = [_parse_listener_address(text) for text in listener or []]
    if addresses:
        body["listener"] = str(addresses[0])
    with (
        create_admin_client(admin, token_file) as api,
        login.opened() if login else nullcontext() as restored,
    ):
        require_gtids(api, channel, "a recovery", instead=_EXPORT_INSTEAD_TEXT)
        end, behind = (end, "") if end else _fetch_newest_as_recovery_target(api, channel)
        left_out = omitted.find_gtids_to_omit(api, channel, end)
        body["without"] = encode_gtids_for_request(left_out)
        plan_with = partial(request_recovery_plan, api, channel, end)
        if status is not None and named is None and find_missing_gtids(status.executed, left_out) != left_out:
            # An earlier `kingbus recover run` may already have replaced some of the --without transactions by empty
            # transactions on this server. Account for those, because the warnings of `recover run` advise running
            # `recover plan` afterwards.
            noted = recorded_skipped_gtids(status, plan_with({**body, "without": [], "search": False}))
            had = noted.intersect(left_out).subtract(find_missing_gtids(status.executed, left_out))
            body |= {
                "without": encode_gtids_for_request(left_out.subtract(had)),
                "left_out": encode_gtids_for_request(had),
            }
        found = plan_with(body)
        start, holes = GtidSet.parse(found["from"]), GtidSet()
        if status is not None and restored is not None:
            is_harmless = restored.gtids_only_emptied_memory_tables(status.locally_written_gtids, status)
            checks.require_compatible_with_sources(status, found, names_backup=named is not None or is_harmless)
            if not find_missing_gtids(start, status.replicated_gtids):
                reject_unexplained_gtid_gaps(api, restored, status, start, channel, is_named=named is not None)
        else:
            holes, _ = find_gtid_gaps(api, start, channel)
        scope = determine_recovery_table_filter(
            tables,
            found,
            plan_with,
            left_out=left_out,
            target=restored,
            server_uuid=status.identity if status else "",
            is_anew=status is not None and is_restored_anew(status, named, found),
            channel=channel,
        )
        if scope is not None and scope.added_patterns:
            found = plan_with({**body, "only": [*tables, *scope.added_patterns]})
        migrations = MigrationFindings()
        if found["complete"]:
            history = StoredBinlogApiClient(api, channel)
            migrations = find_migrations_affected_by_skipping(
                history, restored, found, left_out, make_is_table_recovered_predicate(scope)
            )
    warnings = [*filter(None, [behind]), *backup_position_warnings(named, found), *gtid_gap_warnings(holes)]
    doubts = [doubt for _, doubt in (*migrations.lossy_type_changes, *migrations.not_null_conflicts)]
    doubts += (each.warning for each in migrations.data_migrations if each.is_evidence)
    warnings += (f"{doubt}. `recover run` needs --accept-dependent" for doubt in doubts)
    warnings += (each.warning for each in migrations.data_migrations if not each.is_evidence)
    warnings += scope.warnings if scope else []
    warnings += recovery_target_warnings(found)
    if scope is not None and scope.added_patterns:
        print_stderr(f"kingbus: {related_tables_added_message(scope.added_patterns)}")
    show_json(found) if as_json else _print_recovery_plan(found, left_out)
    for warning in warnings:
        print_stderr(f"kingbus: warning: {warning}")
    if not found["complete"]:
        print_stderr(
            "kingbus: the backup lacks transactions that are in neither log nor archive (restore a later backup)"
        )
        raise typer.Exit(ExitCode.FAILED)


def run(
    target: shared.TargetOption,
    user: shared.TargetUserOption = None,
    target_password_file: shared.TargetPasswordFileOption = None,
    before: shared.EndBeforeGtidOption = "",
    after: shared.EndAfterGtidOption = "",
    until: shared.EndTimeOption = "",
    without: shared.WithoutGtidsOption = None,
    without_from: shared.WithoutFromOption = None,
    without_to: shared.WithoutToOption = None,
    without_table: shared.WithoutTableOption = None,
    without_connection: shared.WithoutConnectionOption = None,
    only: shared.OnlyTablesOption = None,
    backup_gtids: BackupGtidsOption = None,
    backup: BackupPathOption = None,
    accept_dependent: AcceptDependentOption = False,
    accept_inexact: shared.AcceptInexactOption = False,
    discard_gtids: DiscardGtidsOption = None,
    listener: RelayListenerOption = None,
    last_received: LastReceivedOption = False,
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Roll a server restored from a backup forward to a chosen time or transaction, check its data, and detach it from
    the relay.

    Repeat the command after any interruption. If --backup names a dump, the server's rows are counted and compared with
    the dump. It exits with 0 only if the data is exactly as it was at the chosen point. It refuses a doubt that it has
    beforehand, and exits with 4 after a doubt that was accepted or that shows only at the end.
    """
    if last_received and not until:
        raise UsageError("--last-received goes with --until")
    omitted = OmittedTransactions(without, without_from, without_to, without_table, without_connection)
    end = parse_recovery_target_options(before, after, until, is_implied=bool(omitted))
    from kingbus.recover.run.planning import RecoveryOptions
    from kingbus.recover.run.runner import PointInTimeRecovery

    reporting = _print_failure_as_json if as_json else nullcontext
    with reporting():
        login = TargetLogin(user, target, target_password_file, reads_stdin=omitted.reads_stdin)
        restored = _read_backup_from_options(backup_gtids, backup, counts=True)
    options = RecoveryOptions(
        recovery_target=end,
        skipped_gtids=omitted.named,
        table_patterns=parse_table_patterns("--only", only),
        backup=restored,
        discardable_gtids=None if discard_gtids is None else parse_gtid_set_option(discard_gtids, "--discard-gtids"),
        accepts_dependent_changes=accept_dependent,
        accepts_inexact_result=accept_inexact,
        channel=channel,
        relay_addresses=[_parse_listener_address(text) for text in listener or []],
        may_end_at_last_received=last_received,
    )
    with (
        reporting(),
        create_admin_client(admin, token_file) as api,
        login.opened() as server,
        _show_progress() as shown,
    ):
        require_gtids(api, channel, "a recovery", instead=_EXPORT_INSTEAD_TEXT)
        end, behind = (end, "") if end else _fetch_newest_as_recovery_target(api, channel)
        options = replace(options, recovery_target=end, skipped_gtids=omitted.find_gtids_to_omit(api, channel, end))
        if until:
            moment = datetime.fromisoformat(end["until"] or "")
            in_utc = format_utc_time(moment)
            print_stderr(f"kingbus: --until is taken for {moment.isoformat(sep=' ')}, which is {in_utc} in UTC")
        recovery = PointInTimeRecovery(
            api, server, options, report=lambda text: print_stderr(f"kingbus: {text}"), shown=shown
        )
        if behind:
            recovery.verification.report_and_keep_warnings(behind)
        try:
            done = recovery.run()
        except KeyboardInterrupt:
            print_stderr(
                "kingbus: interrupted; repeat the command to continue. Until then "
                f"{server.address} may continue to replicate, up to the recovery's end point"
            )
            raise
        copying, cautions = _instructions_to_copy_tables_back(api, server, recovery, options, done)
    warnings = recovery.verification.warnings
    if behind:
        warnings[0] += (
            f". Once it has caught up, repeat the command with this as the backup: --backup-gtids '{done['end']}'"
        )
    if is_read_by_script(as_json=as_json):
        for caution in cautions:
            print_stderr(f"kingbus: warning: {caution}")
    warn_if_inexact(warnings, as_json=as_json)
    if as_json:
        _print_recovery_json(server, done, recovery, warnings, copying)
    else:
        _print_recovery_result(server, done, recovery, warnings, options.table_patterns, copying=copying)
    if warnings:
        raise typer.Exit(ExitCode.NOT_EXACT)


@contextmanager
def _show_progress() -> Iterator[Callable[[ApplyProgress], None]]:
    """Yield a function that shows a recovery's progress, as a bar on a terminal and otherwise as periodic lines."""
    begun, is_line_due = time.monotonic(), make_line_timer()
    with show_progress_bar("attaching", counts_bytes=False) as update:

        def show(progress: ApplyProgress) -> None:
            update(description=str(progress), total=progress.size, completed=progress.applied_bytes)
            if is_line_due():
                left = progress.estimate_seconds_left(time.monotonic() - begun)
                print_stderr(f"kingbus: {progress}" + (f", {left} s left" if left is not None else ""))

        yield show


def _print_recovery_json(
    server: RestoredServer,
    done: RecoveryPlanData,
    recovery: PointInTimeRecovery,
    warnings: list[str],
    copying: list[str],
) -> None:
    show_json(
        {
            "exact": not warnings,
            "warnings": warnings,
            "refused": None,
            "target": str(server.address),
            "end": done["end"],
            "time": done["time"],
            "left_out": str(recovery.planner.left_out),
            "backfill_file": recovery.verification.backfill_file,
            "transactions_since": recovery.verification.migrations.transactions_since,
            "counted_all": recovery.verification.migrations.counted_all,
            "copy_back": copying,
        }
    )


@contextmanager
def _print_failure_as_json() -> Iterator[None]:
    """Print a JSON result with the reason if the recovery fails, so that --json always prints an object."""
    try:
        yield
    except KingbusError as error:
        show_json({"exact": False, "warnings": [], "refused": "\n".join(error.explain_in_lines())})
        raise


def _instructions_to_copy_tables_back(
    api: AdminClient,
    server: RestoredServer,
    recovery: PointInTimeRecovery,
    options: RecoveryOptions,
    done: RecoveryPlanData,
) -> tuple[list[str], list[str]]:
    """After `kingbus recover run --only`, return the lines that tell the operator how to copy the recovered tables from
    the restored server back to the source, and separately the cautions among them. Without --only, there
    are only cautions.
    """
    from kingbus.recover.run.checks import format_first_names
    from kingbus.recover.run.copy_back import (
        build_copy_back_commands,
        list_copy_back_warnings,
        may_have_newer_rows,
        select_renames_for_copy_back,
        warn_of_rounding,
    )

    cautions, channel, only = list(recovery.cautions), options.channel, options.table_patterns
    floats = server.list_tables_with_float_columns()
    if not recovery.wanted:
        cautions += warn_of_rounding(floats.intersection(server.list_user_tables_and_sequences()))
        return [f"Caution: {text}" for text in cautions], cautions
    source = Address(host="SOURCE", port=3306)
    # If the relay has no source configured, as after a restore from the archive, the printed commands keep the
    # placeholder host SOURCE.
    with suppress(AdminApiError, ValueError):
        status = api.get_binlog_syncer_status(channel=channel)
        source = Address.parse(status["current_addr"] or status["mysql_addr"])
    tables, followed = (recovery.wanted, select_renames_for_copy_back(recovery.renamed, recovery.wanted, only))
    others = {old: new for old, new in recovery.renamed.items() if old not in followed}
    names = format_first_names([str(followed.get(table, table)) for table in tables])
    cautions += list_copy_back_warnings(tables, server, only=only, unapplied=recovery.unapplied, renamed=others)
    lines = [f"Caution: {text}" for text in cautions]
    if floats.intersection(tables):
        return [
            "No command for copying the tables back is shown, because a dump would change values.",
            *lines,
        ], cautions
    mistake = options.recovery_target.get("before") or ""
    is_aside = may_have_newer_rows(api, channel, {*tables, *followed.values()}, end=done["end"], mistake=mistake)
    if is_aside:
        heading = (
            f"Compare your data. The source may have newer rows in {names}, so the commands below replace nothing.",
            "They load the tables into a new schema at the source. Take the lost rows from there.",
        )
    else:
        heading = (
            f"Compare your data. The commands below replace {names} at the source:",
            "rows, triggers and foreign keys. Let nothing write to these tables until they have run.",
        )
    commands = build_copy_back_commands(tables, server, source, followed, is_aside=is_aside)
    return [*heading, *lines, *(f"  {line}" for line in commands)], cautions


def _print_recovery_result(
    server: RestoredServer,
    done: RecoveryPlanData,
    recovery: PointInTimeRecovery,
    warnings: list[str],
    only: Sequence[str] = (),
    *,
    copying: Sequence[str] = (),
) -> None:
    """Print the result of `kingbus recover run`: the GTID set that the restored server has reached, and what to do
    next. Warnings come last, where they are most likely to be read.
    """
    from kingbus.recover.plan.left_out import named

    names = named(recovery.planner.left_out)
    part = f" for {escape_and_truncate(','.join(only), 500)} only" if only else ""
    print_prose(f"{server.address} {'has reached' if warnings else 'holds exactly'} {done['end']}{part}")
    if names and not warnings:
        print_stdout(f"without the changes of {names} (left out by this recovery),")
    elif names and recovery.planner.is_left_out:
        print_stdout(f"with {names} left out,")
    print_stdout(f"which is the state of {done['time'] or 'an unknown time'}; it is no longer a replica of the relay.")
    if done["from"]:
        _print_comparison_summary(recovery)
    if only:
        _print_recovered_tables(recovery)
    else:
        print_stdout("Compare your data, then copy back what was lost, or let applications use this server.")
    if names:
        checked, since = recovery.verification, recovery.verification.migrations
        if checked.is_proven:
            print_stdout(format_proof(checked.of_mistake.compared_row_count))
        print_stdout(format_transactions_since(since.transactions_since, counted_all=since.counted_all))
    if names and not only:
        print_stdout(
            "If the recovered server becomes the source, rebuild all replicas from it: they have what was left out,"
        )
        print_stdout(
            "and the replicas' GTID sets do not show that difference. Use "
            f"`{format_instance_seed_command(can_clone=server.dialect.has_clone_plugin)} --from SOURCE`."
        )
    if copying:
        print_stdout(*copying)
    for warning in warnings:
        print_prose(f"Warning: {warning}")
    print_stdout(format_exactness_verdict(warnings))


def _print_comparison_summary(recovery: PointInTimeRecovery) -> None:
    samples = (
        (recovery.verification.at_start, "at the start"),
        (recovery.verification.at_end, "at the end"),
        (recovery.verification.of_mistake, "that the mistake touched"),
    )
    if compared := [f"{sample} {when}" for sample, when in samples if sample.compared_row_count]:
        print_stdout(
            f"Compared with the log's row images: {', '.join(compared)}. No other values on the server were compared."
        )
    if not recovery.verification.is_compared:
        print_stdout("This run has not checked that the backup was restored whole, with all its rows.")
        print_stdout("That check takes a dump of mysqldump or mariadb-dump, named with --backup.")


def _print_recovered_tables(recovery: PointInTimeRecovery) -> None:
    from kingbus.recover.run.checks import format_first_names

    print_stdout(f"Recovered tables: {format_first_names(recovery.recovered) or 'none exists at that end'}.")
    if recovery.behind:
        print_stdout(f"Tables that were not recovered, and are out of date: {format_first_names(recovery.behind)}.")
    print_stdout(
        "The server's GTID set also counts the skipped changes of all other tables, so it cannot become the source."
    )


def _fetch_newest_as_recovery_target(api: AdminClient, channel: str) -> tuple[BeginRecovery, str]:
    """Return the relay's newest transaction as the point at which a recovery stops, for use when the user named only
    transactions to leave out (--without).

    The second value is a warning if the source may have newer transactions than the relay, and otherwise "".
    """
    from kingbus.recover.run.warnings import relay_behind_source_warning

    try:
        status = api.get_binlog_syncer_status(channel=channel)
        newest, behind = status["current_gtid"], relay_behind_source_warning(status)
    except AdminApiError as error:
        newest, behind = "", f"what the relay has not received is missing, if anything: {error}"
    newest = newest or api.get_binlog_server_status(channel=channel)["current_gtid"]
    if not newest:
        raise UsageError("the relay has no transaction with a GTID: give the recovery's end point with --until TIME")
    return {"after": newest}, behind


def _parse_listener_address(text: str) -> Address:
    try:
        return Address.parse_user_input(text, port=DEFAULT_LISTENER_PORT)
    except ValueError as error:
        raise UsageError(f"--listener: {quote_unless_password(text)} {error}") from None


def _read_backup_from_options(gtids: str | None, backup: Path | None, *, counts: bool) -> BackupContents | None:
    """Return the GTID set and other metadata of the backup that a recovery starts from, taken from --backup-gtids or
    read from the --backup path. Return None if neither option is given.
    """
    from kingbus.archive.backup_contents import BackupContents, read_backup_metadata

    if gtids is not None and backup is not None:
        raise UsageError("give --backup-gtids or --backup, not both")
    if gtids is not None:
        return BackupContents(gtids=parse_gtid_set_option(gtids, "--backup-gtids"))
    return read_backup_metadata(backup, counts=counts) if backup is not None else None


def _print_omitted_transactions(plan: RecoveryPlanData, left_out: GtidSet) -> None:
    from kingbus.mysql.binlog.gtid import GtidSet
    from kingbus.recover.plan.left_out import named
    from kingbus.recover.run.warnings import gtids_depending_on_skipped

    if not left_out:
        return
    dependent = gtids_depending_on_skipped(plan).count()
    doubtful = GtidSet.parse(plan["doubtful_gtid_set"]).count()
    print_stdout("", f"Left out: {named(left_out)}.")
    also = f"; that may have another result: {doubtful:,}" if doubtful else ""
    print_stdout(f"Later transactions that depend on the left-out changes: {dependent:,}{also}.")
    later = (*(stop["later"] for stop in plan["stops"]), plan["later"])
    listed = {transaction["gtid"]: transaction for transactions in later for transaction in transactions}
    for transaction in listed.values():
        tables = ", ".join(map(escape_and_truncate, transaction["tables"]))
        if transaction.get("is_doubtful"):
            tables += "  (may)"
        print_stdout(f"  {transaction['time']}  {transaction['gtid']}  {transaction['kind']}  {tables}")
    if more := dependent + doubtful - len(listed):
        print_stdout(f"  and {more:,} more: --list-dependent")
    if dependent:
        print_stdout(
            "These transactions would bring the left-out changes back, or go wrong without them. "
            "`recover run` refuses them"
        )
        print_stdout(
            "unless the command is given --accept-dependent; a recovery by hand applies the dependent transactions."
        )


def _print_recovery_plan(plan: RecoveryPlanData, left_out: GtidSet) -> None:
    """Print the output of `kingbus recover plan`: a summary of the transactions to apply, followed by the SQL
    statements for running the recovery manually.
    """
    from kingbus.recover.run.checks import missing_commits_before_target_error

    archived = sum(file["archived"] for file in plan["files"])
    fields = {
        "complete": plan["complete"],
        "missing": plan["missing"],
        "from": plan["from"],
        "end": plan["end"],
        "end time": plan["time"],
        "end position": f"{plan['file']}:{plan['position']}",
        "to apply": f"{plan['transactions']:,} transactions, about {plan['bytes'] / 1e6:,.1f} MB",
        "takes about": f"{plan['seconds']:,} s",
        "read from": f"{len(plan['files'])} files, {archived} of them in the archive",
        "nodes": plan["addresses"],
    }
    if plan["complete"]:
        del fields["missing"]
    show_fields(fields)
    _print_omitted_transactions(plan, left_out)
    error = missing_commits_before_target_error(plan)
    if error is not None:
        print_stdout("", f"Uncertain: {error}. To do: {error.hint}.")
    if plan["complete"]:
        print_stdout("")
        if plan.get("only") and plan["transactions"]:
            print_stdout(
                "The numbers include other tables than those of --only, whose transactions the "
                "server receives as empty transactions."
            )
            print_stdout(
                "Next: kingbus recover run, or attach the server manually after kingbus recover begin, each with the "
                "same --only."
            )
            return
        if left_out and not plan["stops"]:
            print_stdout(
                "Next: kingbus recover run with the same options, or attach the server manually after "
                "kingbus recover begin, which needs the same --without options "
                "and one of --before, --after and --until."
            )
            return
        if not plan["statements"]:
            print_stdout("The backup is already at the requested end point: there is nothing to apply.")
            return
        print_stdout("Next: kingbus recover run, or manually on the restored server:")
        for statement in plan["statements"]:
            print_stdout(f"  {statement};")
