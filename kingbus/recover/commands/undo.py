"""`kingbus recover undo`: reverts the row changes of chosen transactions on the running source."""

import sys
from collections.abc import Callable
from contextlib import closing
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from kingbus.admin.api.client import AdminClient
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import Address
from kingbus.base.texts import quote_shell_words
from kingbus.cli.common import option_values
from kingbus.cli.common.connection import create_admin_client, require_gtids
from kingbus.cli.common.operator_login import build_operator_account, iter_recorded_servers
from kingbus.cli.common.option_values import SERVER_URL_FORMAT_TEXT
from kingbus.cli.common.options import (
    DEFAULT_ADMIN_URL,
    AdminUrlOption,
    ChannelOption,
    JsonOutputOption,
    TokenFileOption,
    is_explicit_admin_url,
)
from kingbus.cli.common.outcomes import ExitCode, UsageError
from kingbus.cli.common.output import print_stderr, print_stdout, show_json, show_table
from kingbus.cli.common.progress_bar import show_progress_bar
from kingbus.cli.common.trust import current_https_options
from kingbus.recover.commands.options import (
    AcceptInexactOption,
    ConnectionIdOption,
    FromTimeOption,
    TableFilterOption,
    ToTimeOption,
    build_binlog_search_conditions,
    format_exactness_verdict,
    format_proof,
    format_selection_summary,
    format_transactions_since,
    parse_gtid_arguments,
    parse_login,
    warn_if_inexact,
)
from kingbus.recover.undo.reports import UndoReport, format_row_count

if TYPE_CHECKING:
    from kingbus.recover.mistakes.history import StoredBinlogApiClient
    from kingbus.recover.undo.runner import TransactionUndoRunner

_UNKNOWN_OUTCOME_TEXT: Final = "It is unknown whether the undo was committed: repeat the command."

_UNDO_TABLE_COLUMNS = {
    "table": "TABLE",
    "insert": "BRING BACK",
    "delete": "REMOVE",
    "update": "PUT BACK",
    "changed": "CHANGED SINCE",
    "undone": "AS BEFORE",
}


def undo(
    user: Annotated[str | None, typer.Option("--as", metavar="USER", help="Log in to the server as this user.")] = None,
    target: Annotated[
        str | None,
        typer.Option(
            "--target",
            help="The server that applications write to (default: the current source): "
            f"HOST:PORT with --as, or {SERVER_URL_FORMAT_TEXT}.",
        ),
    ] = None,
    gtids: Annotated[
        list[str] | None,
        typer.Argument(metavar="[GTID]...", help="The transactions: GTIDs or sets; - reads them from stdin."),
    ] = None,
    since: FromTimeOption = None,
    until: ToTimeOption = None,
    table: TableFilterOption = None,
    connection: ConnectionIdOption = None,
    target_password_file: Annotated[
        Path | None,
        typer.Option(
            "--target-password-file", help="File with the password for --as or --target (or KINGBUS_TARGET_PASSWORD)."
        ),
    ] = None,
    applies: Annotated[bool, typer.Option("--apply", help="Perform the undo, in one transaction.")] = False,
    skip_changed: Annotated[
        bool,
        typer.Option(
            "--skip-changed", help="Skip the rows that later transactions have changed again, and undo the other rows."
        ),
    ] = False,
    run_triggers: Annotated[
        bool, typer.Option("--run-triggers", help="Run the undo even though the tables' triggers may write other rows.")
    ] = False,
    accept_cascades: Annotated[
        bool,
        typer.Option("--accept-cascades", help="Go on although changes made by foreign key cascades are not undone."),
    ] = False,
    assume_unaltered: Annotated[
        bool,
        typer.Option(
            "--assume-unaltered",
            help="Run the undo even though a table was rebuilt afterwards, and the binlog "
            "does not show how the table changed.",
        ),
    ] = False,
    accept_dependent: Annotated[
        bool,
        typer.Option(
            "--accept-dependent",
            help="Run the undo even though a later data migration has missed the affected "
            "rows, and save those rows' keys to a file.",
        ),
    ] = False,
    accept_inexact: AcceptInexactOption = False,
    values_only: Annotated[
        bool,
        typer.Option(
            "--values-only",
            help="Detect later changes of a row only by comparing its current values, "
            "without reading later row events.",
        ),
    ] = False,
    limit: Annotated[
        int,
        typer.Option(
            "--limit",
            parser=option_values.parse_positive_count,
            help="List at most this many changed rows of each table.",
        ),
    ] = 100,
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Revert the row changes of transactions on the running source.

    The command selects the transactions that `binlog find` lists for the same GTIDs, times, tables and connection.
    Without --apply it only reads. If the result would not be exact, it changes nothing and exits with 1, unless an
    option accepts that risk. It then exits with 4.
    """
    user, address = parse_login(user, target)
    given = build_binlog_search_conditions(since, until, table, connection)
    if not (gtids or given):
        raise UsageError("name the transactions: by GTID, or by --from, --to, --table or --connection")
    named = parse_gtid_arguments(gtids, "GTID") if gtids else None
    from kingbus.recover.mistakes.data_migrations import ACCEPT_DEPENDENT_CLI_FLAG, ACCEPT_INEXACT_OPTION
    from kingbus.recover.mistakes.history import StoredBinlogApiClient
    from kingbus.recover.mistakes.selection import TransactionSelection
    from kingbus.recover.undo.hazards import (
        ACCEPT_CASCADES_OPTION,
        ASSUME_UNALTERED_OPTION,
        RUN_TRIGGERS_OPTION,
        VALUES_ONLY_OPTION,
    )
    from kingbus.recover.undo.plans import UndoOptions
    from kingbus.recover.undo.runner import TransactionUndoRunner, announce_undo
    from kingbus.recover.undo.session import Session

    accepts = {
        RUN_TRIGGERS_OPTION: run_triggers,
        ACCEPT_CASCADES_OPTION: accept_cascades,
        ASSUME_UNALTERED_OPTION: assume_unaltered,
        VALUES_ONLY_OPTION: values_only,
        ACCEPT_DEPENDENT_CLI_FLAG: accept_dependent,
        ACCEPT_INEXACT_OPTION: accept_inexact,
    }
    options = UndoOptions(
        transaction_selection=TransactionSelection(gtids=named, search_conditions=given),
        applies_changes=applies,
        skips_changed_rows=skip_changed,
        accepted_risk_options=frozenset(option for option, is_given in accepts.items() if is_given),
        limit=limit,
    )
    servers = [address] if address else iter_recorded_servers(admin, token_file, channel)
    account = build_operator_account(
        "--as", user, target_password_file, servers=servers, reads_stdin="-" in (gtids or ())
    )
    report, policy = UndoReport(target=address), account.login_policy
    shown: set[str] = set()

    def warn() -> None:
        """Print the warnings that have not been shown yet. With --json they go to stderr."""
        for warning in report.warnings:
            if warning not in shown:
                shown.add(warning)
                (print_stderr if as_json else print_stdout)(f"Warning: {warning}")
        sys.stdout.flush()

    with create_admin_client(admin, token_file) as api:
        history = StoredBinlogApiClient(api, channel)
        # Query the relay first, so that a wrong node or channel is detected before logging in to the source.
        # A relay that pulls by position can still have GTIDs in its log, which is enough.
        if not history.fetch_received_gtids():
            require_gtids(api, channel, "an undo")
        report.target = address = address or _find_source(api, channel)
        session = Session(Address.parse(address), user=user, password=account.password, policy=policy)
        with closing(session):
            work = TransactionUndoRunner(session, options, report, warn)
            needs_backup = _prepare_and_run_undo(work, history, report, as_json=as_json)
            if report.applied and (note := announce_undo(api, channel, session, report)):
                print_stderr(f"Note: {note}")
    if needs_backup:
        words = ["--target", "RESTORED:3306", "--as", "USER", "--before", report.gtids[-1]]
        # For MariaDB, add --backup to the suggested `kingbus recover run` command. Loading a MariaDB dump sets no GTID
        # position, so the position must be read from the backup.
        if session.is_mariadb:
            words += ["--backup", "BACKUP"]
        if channel:
            words += ["--channel", channel]
        words += policy.tls_command_line_options()
        if is_explicit_admin_url(admin):
            words += ["--admin", admin]
        for option, path in {"--token-file": token_file, **current_https_options()}.items():
            if path:
                words += [option, str(path)]
        report.instead = f"kingbus recover run {quote_shell_words(words)}"
    if not report.refused:
        skipped = report.rows_changed_since_count
        warn_if_inexact(report.warnings, skipped=skipped, verb=_verb_for(report), as_json=as_json)
    show_json(asdict(report)) if as_json else _print_undo_report(report, warn)
    if report.refused:
        sys.stdout.flush()
        for line in f"kingbus: {report.refused}".split("\n"):
            print_stderr(line)
        print_stderr(_UNKNOWN_OUTCOME_TEXT if report.applied is None else "Nothing was changed.")
        if report.instead:
            print_stderr("To get the former data, restore a backup on another server, and then:")
            print_stderr(f"  {report.instead}")
        raise typer.Exit(ExitCode.FAILED)
    if not report.exact:
        raise typer.Exit(ExitCode.NOT_EXACT)


def _find_source(api: AdminClient, channel: str) -> str:
    """Return the current source's address. Raises KingbusError."""
    hint = "name the server with --target HOST:PORT"
    try:
        rows = api.get_instances(compare=False, channel=channel)
    except KingbusError as error:
        raise KingbusError(f"the current source is unknown: {error}", hint=hint) from error
    source = next((each for each in rows if each["role"] == "source"), None)
    if source is None:
        raise KingbusError("the relay has no source", hint=hint)
    return source["address"]


def _verb_for(report: UndoReport) -> str:
    return "would be" if report.planned_row_count and not report.applied else "is"


def _prepare_and_run_undo(
    work: TransactionUndoRunner, history: StoredBinlogApiClient, report: UndoReport, *, as_json: bool
) -> bool:
    """Find the selected transactions and revert their row changes (a dry run without --apply). If that is refused or
    fails, store the reason in `report.refused`. Return True if the user should be advised to restore a backup instead.
    """
    import sqlite3
    import tempfile

    from kingbus.mysql.binlog.errors import MalformedEventError
    from kingbus.mysql.rows.errors import NotReproducibleInSqlError
    from kingbus.mysql.servers.errors import ServerError
    from kingbus.recover.mistakes.errors import UndoRefusedError

    try:
        with tempfile.TemporaryFile() as file, closing(work):
            try:
                with show_progress_bar("searching", counts_bytes=False) as bar:
                    work.planner.build_plan_from_relay(history, file, bar)
            # Print the summary of the selected transactions even if preparing the undo failed, because the summary
            # helps to understand the error.
            finally:
                if not as_json:
                    print_stdout(*format_selection_summary(report.selection))
            if not as_json:
                print_stdout(*(f"Note: {note}" for note in report.triggers + report.cascades + report.notes))
                sys.stdout.flush()
            with show_progress_bar(counts_bytes=False) as bar:
                work.run(bar)
    except KingbusError as error:
        report.refused = "\n".join(error.explain_in_lines())
        if isinstance(error, ServerError):
            return bool(report.tables) and not error.hint and report.applied is False
        return isinstance(error, UndoRefusedError | NotReproducibleInSqlError | MalformedEventError)
    except (OSError, sqlite3.Error) as error:
        report.refused = f"cannot use a temporary file: {error} (set TMPDIR to a directory with room)"
    except KeyboardInterrupt:
        outcome = "Nothing was changed." if report.applied is False else _UNKNOWN_OUTCOME_TEXT
        print_stderr(f"kingbus: interrupted. {outcome}")
        raise
    return False


def _print_undo_report(report: UndoReport, warn: Callable[[], None]) -> None:
    _print_affected_rows(report)
    print_stdout(*report.describe_later_writes())
    warn()
    print_stdout(*(f"Not checked without --apply: {each}" for each in report.unchecked))
    if report.refused:
        return
    if report.skipped_file:
        print_stdout(f"The former values of the skipped rows are in {report.skipped_file}")
    rows = f"{format_row_count(report.planned_row_count)} on {report.target}"
    skipped = (
        f", skipping {format_row_count(report.rows_changed_since_count)}" if report.rows_changed_since_count else ""
    )
    if report.applied:
        print_stdout(f"Undone: {rows}{skipped}.")
    elif report.planned_row_count:
        locked = format_row_count(report.rows_to_lock or 0)
        print_stdout(f"--apply will lock {locked} until it commits, and any rows that they refer to.")
        print_stdout(f"Would undo {rows}{skipped}. Nothing was changed: add --apply to do it.")
    else:
        print_stdout(f"Nothing to do{skipped or ': all rows are as before the mistake'}.")
    is_dry = bool(report.planned_row_count) and not report.applied
    if report.planned_row_count:
        if report.is_provable:
            verb = "would be" if is_dry else "are"
            print_stdout(format_proof(report.planned_row_count, verb=verb, skipped=report.rows_changed_since_count))
        print_stdout(format_transactions_since(report.transactions_since, counted_all=report.counted_all))
    print_stdout(
        format_exactness_verdict(report.warnings, skipped=report.rows_changed_since_count, verb=_verb_for(report))
    )


def _print_affected_rows(report: UndoReport) -> None:
    if report.tables:
        show_table(
            [{name: getattr(table, name) for name in _UNDO_TABLE_COLUMNS} for table in report.tables],
            _UNDO_TABLE_COLUMNS,
        )
    if report.rows_changed_since_count:
        print_stdout("Changed since the mistake, by later transactions:")
        for table in report.tables:
            count = table.changed + (table.undone if report.planned_row_count else 0)
            print_stdout(*(f"  {table.table} ({row['key']}): {row['reason']}" for row in table.rows[:count]))
            if count > len(table.rows):
                print_stdout(f"  and {count - len(table.rows):,} more of {table.table}: see --limit")
