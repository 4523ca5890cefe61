"""Implements `kingbus recover begin`, `list` and `remove`, for manual point-in-time recovery. Each recovery is a
temporary replication user for whom the relay's binlog ends at a chosen transaction.
"""

from collections.abc import Iterable
from functools import partial
from typing import Annotated

import typer

from kingbus.base.api_types import RecoveryData
from kingbus.base.errors import UnacceptedRiskError
from kingbus.base.inputs.addresses import Address
from kingbus.base.texts import escape_and_truncate
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.option_values import parse_table_patterns
from kingbus.cli.common.options import (
    DEFAULT_ADMIN_URL,
    AdminUrlOption,
    ChannelOption,
    JsonOutputOption,
    PrintTlsOption,
    TokenFileOption,
)
from kingbus.cli.common.outcomes import ExitCode, UsageError
from kingbus.cli.common.output import print_stderr, print_stdout, show_json, show_table
from kingbus.recover.commands import options as shared
from kingbus.recover.commands.options import OmittedTransactions, TargetLogin, parse_recovery_target_options

RECOVERY_TABLE_COLUMNS = {"name": "NAME", "time": "ENDS AT", "file": "FILE", "position": "POS", "expires": "EXPIRES"}
_TABLE_PATTERNS_UNCHECKED_WARNING = (
    "nothing was checked: a misspelled pattern, or a foreign key that cascades from a table "
    "outside --only, leaves wrong rows without any error"
)


def begin(
    before: shared.EndBeforeGtidOption = "",
    after: shared.EndAfterGtidOption = "",
    until: shared.EndTimeOption = "",
    without: shared.WithoutGtidsOption = None,
    without_from: shared.WithoutFromOption = None,
    without_to: shared.WithoutToOption = None,
    without_table: shared.WithoutTableOption = None,
    without_connection: shared.WithoutConnectionOption = None,
    only: shared.OnlyTablesOption = None,
    target: shared.TargetOption = "",
    user: shared.TargetUserOption = None,
    target_password_file: shared.TargetPasswordFileOption = None,
    unchecked: Annotated[bool, typer.Option("--unchecked", help="Allow --only without --target.")] = False,
    tls: PrintTlsOption = False,
    accept_inexact: shared.AcceptInexactOption = False,
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Create a replication user for whom the binlog ends at a chosen point, for a manual point-in-time recovery.

    The command prints the statements that attach a restored server as this user. The server never receives a later
    transaction. With --only, the tables and foreign keys of --target are checked first. For MySQL, the statements begin
    with an empty transaction for each transaction that is left out; to MariaDB, the relay sends these empty
    transactions itself.
    """
    omitted = OmittedTransactions(without, without_from, without_to, without_table, without_connection)
    end = parse_recovery_target_options(before, after, until)
    if tables := parse_table_patterns("--only", only):
        end["only"] = tables
    elif target or unchecked:
        raise UsageError("--target and --unchecked go with --only")
    if tables and not (target or unchecked):
        raise UsageError(
            "--only needs --target, to check the patterns and the foreign keys",
            hint="if the server cannot be reached from here, add --unchecked",
        )
    from kingbus.mysql.binlog.gtid import iter_gtid_strings
    from kingbus.mysql.servers.dialect import HOST_PLACEHOLDER, ReplicationSqlDialect
    from kingbus.recover.mistakes.data_migrations import ACCEPT_INEXACT_OPTION
    from kingbus.recover.plan.left_out import encode_gtids_for_request
    from kingbus.recover.run.checks import missing_commits_before_target_error
    from kingbus.recover.run.planning import (
        PLAN_REQUEST_SECONDS_MAX,
        reject_unexplained_gtid_gaps,
        request_recovery_plan,
        validate_filter_for_manual_setup,
    )
    from kingbus.recover.run.warnings import skipped_transaction_warnings

    login = None
    if target or user is not None:
        login = TargetLogin(user, target, target_password_file, reads_stdin=omitted.reads_stdin)
    warnings: list[str] = []
    with create_admin_client(admin, token_file) as api:
        plan_with = partial(request_recovery_plan, api, channel, end)
        if login:
            with login.opened() as server:
                status = server.status()
                warnings = validate_filter_for_manual_setup(
                    tables, plan_with, target=server, status=status, channel=channel
                )
                reject_unexplained_gtid_gaps(api, server, status, status.replicated_gtids, channel)
        source = api.get_binlog_server_nodes(channel=channel)
        dialect = ReplicationSqlDialect.from_flavor_and_version(source["flavor"], source["version"])
        from kingbus.admin.api.client import is_tls_offered

        tls = tls or is_tls_offered(api, dialect)
        if left_out := omitted.find_gtids_to_omit(api, channel, end):
            end["without"] = encode_gtids_for_request(left_out)
            if dialect.is_mariadb:
                end["empties"] = True
        if left_out or until:
            plan = plan_with({"backup_gtids": ""})
            doubts = plan.get("doubt"), missing_commits_before_target_error(plan)
            warnings += [*skipped_transaction_warnings(plan), *map(str, filter(None, doubts))]
        if warnings and not accept_inexact:
            raise UnacceptedRiskError(
                f"the result may not be exact: {'; '.join(warnings)}", option=ACCEPT_INEXACT_OPTION
            )
        recovery = api.post_recoveries(end, channel=channel, seconds=PLAN_REQUEST_SECONDS_MAX)
    for warning in [*warnings, *([_TABLE_PATTERNS_UNCHECKED_WARNING] if tables and not login else [])]:
        print_stderr(f"kingbus: warning: {warning}")
    if as_json:
        show_json(recovery)
    else:
        for gtid in () if dialect.is_mariadb else iter_gtid_strings(left_out):
            print_stdout(" ".join(f"{statement};" for statement in dialect.skip_transaction_statements(gtid)))
        host, port = HOST_PLACEHOLDER, 3306
        if recovery["addresses"]:
            node = Address.parse(recovery["addresses"][0])
            host, port = node.host, node.port
        print_stdout(f"{dialect.attach(host, port, recovery['user'], recovery['password'], tls=tls)};")
        print_stdout(f"{dialect.start};")
        last = escape_and_truncate(recovery["end"]["gtid_set"], 500)
        print_stderr(
            f"kingbus: for this recovery the log ends with {last}; when the server has that GTID set, run: "
            f"{dialect.stop_replica_statement}; {dialect.reset_replica_all_statement}"
        )
    if warnings:
        raise typer.Exit(ExitCode.NOT_EXACT)


def list_recoveries(
    admin: AdminUrlOption = DEFAULT_ADMIN_URL, token_file: TokenFileOption = None, as_json: JsonOutputOption = False
) -> None:
    """List the active point-in-time recoveries.

    The relay keeps the binlog files that each recovery needs to reach its end point.
    """
    with create_admin_client(admin, token_file) as api:
        found = api.get_recoveries()
    show_json(found) if as_json else show_recoveries(found)


def show_recoveries(found: Iterable[RecoveryData], *title: str) -> None:
    """Print the lines of `title`, and then the table of these recoveries."""
    print_stdout(*title)
    show_table([{**each, **each["end"]} for each in found], RECOVERY_TABLE_COLUMNS)


def remove(
    name: Annotated[str, typer.Argument(metavar="NAME", help="See `kingbus recover list`.")],
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
) -> None:
    """Remove an abandoned point-in-time recovery.

    The server that was being recovered receives no more events.
    """
    with create_admin_client(admin, token_file) as api:
        api.delete_recoveries({"name": name})
    print_stdout(f"removed recovery {name}")
