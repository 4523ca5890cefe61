"""`kingbus instance verify`: compares a server's tables and rows with the source's."""

from collections import Counter
from collections.abc import Iterable
from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated

import typer

from kingbus.base.texts import escape_and_truncate
from kingbus.cli.common.any_member import ClusterConnection
from kingbus.cli.common.errors import UsageError, as_usage_error
from kingbus.cli.common.operator_login import (
    AdminUserOption,
    TargetPasswordFileOption,
    build_operator_account,
    parse_address_option,
    spell_as_recorded,
)
from kingbus.cli.common.options import (
    DEFAULT_ADMIN_URL,
    AdminUrlOption,
    ChannelOption,
    JsonOutputOption,
    TokenFileOption,
)
from kingbus.cli.common.outcomes import ExitCode
from kingbus.cli.common.output import print_stderr, print_stdout, show_json
from kingbus.cli.common.progress_bar import show_progress_bar
from kingbus.failover.commands.roles import working

if TYPE_CHECKING:
    from kingbus.failover.verify.comparison import VerifyReport

_OBJECT_KINDS = "accounts, grants, definitions, indexes, triggers, routines, views and events"
_UNCOMPARED_OBJECTS_NOTE = "comments, counters and storage options of tables are not compared"


def verify(
    server: Annotated[
        str, typer.Argument(metavar="HOST:PORT", help="The server to check. The source needs --against.")
    ],
    user: AdminUserOption,
    against: Annotated[
        str, typer.Option("--against", metavar="HOST:PORT", help="Compare with this server instead of the source.")
    ] = "",
    tables: Annotated[
        list[str] | None,
        typer.Option(
            "--tables",
            metavar="PATTERNS",
            help="Compare only these tables, such as 'shop.*,!shop.sessions'. A server that is marked as suspect (its "
            "rows may differ) stays marked after such a partial check.",
        ),
    ] = None,
    no_cluster: Annotated[
        bool, typer.Option("--no-cluster", help="Ask no cluster, and record nothing. --against must name the primary.")
    ] = False,
    target_password_file: TargetPasswordFileOption = None,
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Compare a server's tables and rows with the source's, while applications keep writing.

    The command changes no server, and records the result in the cluster. The exit code is 1 unless every table was
    compared and is equal. If the last line says that the result was not recorded, a suspect server stays suspect.

    The exit code is 4 if the tables are equal, but definitions, accounts, grants, indexes, triggers, routines, views or
    events differ or were not compared. A suspect server then stays so if its tables are defined differently, or if a
    replication filter has made it suspect.
    """
    from kingbus.base.inputs.table_patterns import TablePatterns
    from kingbus.failover.verify.comparison import DataComparison, VerifyOptions
    from kingbus.failover.verify.runner import ServerDataComparison

    if no_cluster and not against:
        raise UsageError("--no-cluster needs --against with the primary")
    with as_usage_error("--tables"):
        patterns = str(TablePatterns.parse(",".join(tables))) if tables else ""
    if not no_cluster:
        server = spell_as_recorded(server, admin, token_file, channel)
        against = spell_as_recorded(against, admin, token_file, channel)
    address = str(parse_address_option("HOST:PORT", server))
    options = VerifyOptions(
        address=address,
        account=build_operator_account("--as", user, target_password_file, servers=[address]),
        channel=channel,
        reference_address=against and str(parse_address_option("--against", against)),
        tables=patterns,
    )
    with working(channel) as stack, show_progress_bar(counts_bytes=False) as bar:
        if no_cluster:
            report = DataComparison(options, bar, options.reference_address).run()
        else:
            report = ServerDataComparison(ClusterConnection(stack, admin, token_file), options, bar).run()
    if as_json:
        show_json({"equal": report.is_equal, **asdict(report), "note": _UNCOMPARED_OBJECTS_NOTE})
    else:
        _print_verification_report(report, is_partial=bool(patterns))
    if report.error:
        print_stderr(f"kingbus: {report.error}")
    if report.stays_suspect:
        print_stderr(f"kingbus: {report.address} has equal tables, but stays suspect")
    if report.stays_suspect or not report.is_equal:
        raise typer.Exit(ExitCode.FAILED)
    if report.objects:
        raise typer.Exit(ExitCode.NOT_EXACT)


def _count_verdicts(verdicts: Iterable[str]) -> str:
    return ", ".join(f"{count:,} {verdict}" for verdict, count in sorted(Counter(verdicts).items()))


def _print_verification_report(report: VerifyReport, *, is_partial: bool) -> None:
    for each in report.tables:
        if each.verdict != "equal":
            print_stdout(f"{each.table}: {each.verdict}" + (f" ({each.reason})" if each.reason else ""))
            print_stdout(*(f"  the row with {key}" for key in each.keys))
    for found in report.objects:
        line = f"{found.kind} {found.name}: {found.verdict}"
        print_stdout(escape_and_truncate(line + (found.reason and f" ({found.reason})"), 1000))
    summary = _count_verdicts(each.verdict for each in report.tables)
    rows = sum(each.rows for each in report.tables)
    print_stdout(f"tables of {report.address} against {report.against}: {summary or 'none'}")
    if not report.error:
        kinds = "their definitions, indexes and triggers" if is_partial else _OBJECT_KINDS
        print_stdout(f"{kinds}: {_count_verdicts(it.verdict for it in report.objects) or 'equal'}")
    print_stdout(f"{rows:,} rows were found equal; {_UNCOMPARED_OBJECTS_NOTE}", report.recorded)
