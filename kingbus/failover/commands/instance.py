"""Defines the `kingbus instance` subcommands, which manage the cluster's list of MySQL servers (the source and its
replicas) for failover.

`add` and `seed` make a server a replica of the relay, `copy-accounts` gives a replica the applications' accounts, and
`verify` compares a server's tables and rows with the source's.
"""

from collections import Counter
from collections.abc import Iterable
from contextlib import closing, suppress
from dataclasses import asdict, replace
from typing import TYPE_CHECKING, Annotated

import typer

from kingbus.admin.api.client import AdminApiError
from kingbus.base.texts import escape_and_truncate, format_count_with_noun, format_proxy_advice
from kingbus.cli.common.any_member import ClusterConnection
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.operator_login import (
    AdminUserOption,
    TargetPasswordFileOption,
    build_operator_account,
    parse_address_option,
)
from kingbus.cli.common.option_values import parse_table_patterns
from kingbus.cli.common.options import (
    DEFAULT_ADMIN_URL,
    AdminUrlOption,
    ChannelOption,
    JsonOutputOption,
    TokenFileOption,
)
from kingbus.cli.common.outcomes import ExitCode, UsageError
from kingbus.cli.common.output import print_prose, print_stderr, print_stdout, show_json, show_table
from kingbus.cli.common.progress_bar import show_progress_bar
from kingbus.failover.commands.shared import (
    NonSourceServerArgument,
    RelayListenersOption,
    ReplicaUserOption,
    build_rejoin_options,
    show_notes,
    spell_as_recorded,
    working,
)

if TYPE_CHECKING:
    from kingbus.failover.verify.comparison import VerifyReport


_INSTANCE_TABLE_COLUMNS = {
    "address": "INSTANCE",
    "role": "ROLE",
    "priority": "PRIORITY",
    "version": "VERSION",
    "seconds_behind": "LAG (S)",
    "promotable": "PROMOTABLE",
    "verified_at": "VERIFIED",
    "reason": "REASON",
}


_NoPromoteOption = Annotated[bool, typer.Option("--no-promote", help="Never let a guard promote this server.")]
_RelayCaOption = Annotated[
    str,
    typer.Option(
        "--relay-ca",
        metavar="PATH",
        help="CA file on the new replica with which the replica verifies the relay's certificate.",
    ),
]

_OBJECT_KINDS = "accounts, grants, definitions, indexes, triggers, routines, views and events"
_UNCOMPARED_OBJECTS_NOTE = "comments, counters and storage options of tables are not compared"


def list_instances(
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """List the database servers known to the cluster, including dead ones, and show whether automatic failover could
    promote each now.
    """
    with create_admin_client(admin, token_file) as api:
        rows = api.get_instances(channel=channel)
    if as_json:
        show_json(rows)
        return
    show_table(rows, _INSTANCE_TABLE_COLUMNS)
    print_prose(*(f"{each['address']}: {each['hint']}" for each in rows if each["hint"]))


def set_instance(
    server: Annotated[str, typer.Argument(metavar="HOST:PORT", help="A recorded server.")],
    priority: Annotated[
        int | None,
        typer.Option(
            "--priority",
            metavar="N",
            min=0,
            max=100,
            help="Failover priority: among the servers that are ready, a guard promotes the "
            "one with the highest. A server starts with 50.",
        ),
    ] = None,
    approve: Annotated[
        bool,
        typer.Option(
            "--approve",
            help="Let guards log in to the server at this address, which need not "
            "be recorded yet. This option requires the role admin.",
        ),
    ] = False,
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
) -> None:
    """Set a database server's failover priority, or let guards log in to it. The server itself is not changed."""
    server = spell_as_recorded(server, admin, token_file, channel)
    address = str(parse_address_option("HOST:PORT", server))
    if priority is None and not approve:
        raise UsageError("give --priority, --approve or both")
    with create_admin_client(admin, token_file) as api:
        if approve:
            api.put_instances_approval({"address": address}, channel=channel)
            print_stdout(f"guards may log in at {address} from now on")
        if priority is not None:
            api.put_instances({"address": address, "priority": priority}, channel=channel)
            print_stdout(f"{address} has the priority {priority}")


def remove(
    server: Annotated[str, typer.Argument(metavar="HOST:PORT", help="A recorded server other than the source.")],
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
) -> None:
    """Remove a database server from the cluster's list of instances. The server itself is not changed.

    If the server is down, the user that was generated for it at the relay is dropped too.
    """
    from kingbus.failover.placement.retire import drop_user_if_down

    server = spell_as_recorded(server, admin, token_file, channel)
    notes: list[str] = []
    with create_admin_client(admin, token_file) as api:
        rows = api.get_instances(channel=channel, compare=False)
        api.delete_instances({"address": server}, channel=channel)
        for row in rows:
            if row["address"] == server and row["identity"]:
                # Also drop the server from the relay's list of replicas, so that no binlog files are kept for it.
                # Ignore a refusal, which means that the server is still connected or never was a replica.
                with suppress(AdminApiError):
                    api.delete_replicas({"uuid": row["identity"]}, channel=channel)
                notes += drop_user_if_down(api, channel, row, rows)
    print_stdout(f"removed {server} from the instances (the cluster's list of database servers)", *notes)


def add(
    server: NonSourceServerArgument,
    user: AdminUserOption,
    no_promote: _NoPromoteOption = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Run all checks and print the changes, but make none.")
    ] = False,
    relay_ca: _RelayCaOption = "",
    replica_user: ReplicaUserOption = "",
    listener: RelayListenersOption = None,
    target_password_file: TargetPasswordFileOption = None,
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
) -> None:
    """Make a server that already has the source's data a read-only replica of the relay, and add it to the cluster's
    list of instances.

    An existing replica keeps its replication delay, its filters and its other sources. If the command refuses, the
    server keeps working as before.
    """
    from kingbus.failover.adoption.runner import InstanceAddRun
    from kingbus.failover.readiness.candidates import promotion_warnings_of_server
    from kingbus.failover.review.runner import compare_with_former_source

    server = spell_as_recorded(server, admin, token_file, channel)
    options = build_rejoin_options(server, user, replica_user, listener, target_password_file, channel)
    options = replace(options, adds=True, tls=_build_tls_settings(relay_ca))
    with working(channel) as stack:
        member = ClusterConnection(stack, admin, token_file)
        work = InstanceAddRun(member, replace(options, may_promote=not no_promote), print_stdout)
        work.run(is_dry=dry_run)
        if not dry_run:
            work.notes += compare_with_former_source(member, channel, options.account, options.address)
        if not no_promote:
            work.notes += promotion_warnings_of_server(member, channel, options.account, options.address)
            work.notes.append(_proxy_note(options.address))
    show_notes(work.notes, channel)


def seed(
    server: NonSourceServerArgument,
    user: AdminUserOption,
    donor: Annotated[
        str,
        typer.Option(
            "--from",
            metavar="HOST:PORT",
            help="The server to copy from (default: a replica that could be promoted, otherwise the source). If its "
            "rows may differ from the source's, the copy is suspect too.",
        ),
    ] = "",
    command: Annotated[
        str,
        typer.Option(
            "--with",
            metavar="COMMAND",
            help="Copy with this shell command instead of CLONE. It gets DONOR_HOST, DONOR_PORT, "
            "SEED_HOST, SEED_PORT, SEED_USER and KINGBUS_TARGET_PASSWORD.",
        ),
    ] = "",
    erase: Annotated[bool, typer.Option("--erase", help="Delete the server's existing tables.")] = False,
    no_promote: _NoPromoteOption = False,
    relay_ca: _RelayCaOption = "",
    replica_user: ReplicaUserOption = "",
    listener: RelayListenersOption = None,
    target_password_file: TargetPasswordFileOption = None,
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
) -> None:
    """Copy the data from another database server to this server, wait for its restart, and make it a replica of the
    relay.

    If the command is interrupted, run it again.
    """
    from kingbus.failover.seed.runner import ServerSeeder

    server = spell_as_recorded(server, admin, token_file, channel)
    adding = build_rejoin_options(server, user, replica_user, listener, target_password_file, channel)
    adding = replace(adding, adds=True, tls=_build_tls_settings(relay_ca))
    donor = spell_as_recorded(donor, admin, token_file, channel)
    donor = donor and str(parse_address_option("--from", donor))
    with working(channel) as stack:
        member = ClusterConnection(stack, admin, token_file)
        replica = ServerSeeder(
            member, adding, print_stdout, command=command, may_promote=not no_promote, donor=donor, may_erase=erase
        )
        try:
            notes = replica.run()
        except KeyboardInterrupt:
            print_stderr(f"kingbus: {adding.address} may have no data now; run the command again")
            raise
    show_notes(notes if no_promote else [*notes, _proxy_note(adding.address)], channel)


def _build_tls_settings(relay_ca: str) -> dict[str, str]:
    return {"SSL": "1", "SSL_CA": relay_ca, "SSL_VERIFY_SERVER_CERT": "1"} if relay_ca else {}


def _proxy_note(address: str) -> str:
    return f"if `kingbus status` now warns that a proxy lacks this server: {format_proxy_advice(address)}"


def copy_accounts(
    server: Annotated[str, typer.Argument(metavar="HOST:PORT", help="The replica that lacks accounts or grants.")],
    origin: Annotated[str, typer.Option("--from", metavar="HOST:PORT", help="The primary.")],
    user: AdminUserOption,
    only: Annotated[
        list[str] | None, typer.Option("--only", metavar="NAME", help="Copy only this user or role. May be repeated.")
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="List all that it lacks, and change nothing.")] = False,
    target_password_file: TargetPasswordFileOption = None,
) -> None:
    """Give a replica the accounts, passwords and grants of the primary that it lacks.

    Replication keeps running, and nothing is logged. Accounts and grants that only the replica has stay. The command
    needs no cluster.
    """
    from kingbus.failover.app_accounts.comparison import summarize
    from kingbus.failover.app_accounts.copying import AccountCopy

    server, origin = str(parse_address_option("HOST:PORT", server)), str(parse_address_option("--from", origin))
    account = build_operator_account("--as", user, target_password_file, servers=[server, origin])
    with (
        closing(account.create_server_connection(origin)) as primary,
        closing(account.create_server_connection(server)) as replica,
    ):
        copy = AccountCopy(primary, replica, operator=account.user, only=only or ())
        if not (gaps := copy.find_gaps()):
            print_stdout(f"there is nothing to copy from {origin} to {server}")
        elif dry_run:
            print_stdout(*map(str, gaps), "nothing was changed")
        else:
            print_stdout(summarize(gaps))
            copy.close_gaps(gaps)
            print_stdout(f"copied {format_count_with_noun(len(gaps), 'account')} from {origin} to {server}")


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
    from kingbus.failover.verify.comparison import DataComparison, VerifyOptions
    from kingbus.failover.verify.runner import ServerDataComparison

    if no_cluster and not against:
        raise UsageError("--no-cluster needs --against with the primary")
    patterns = ",".join(parse_table_patterns("--tables", tables))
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
