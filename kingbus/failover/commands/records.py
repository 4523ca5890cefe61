"""The commands of `kingbus source` that change only what the cluster has on record, and no database server.

`review` checks or accepts what a promotion has left undone, and `maintenance` suspends automatic failover for a limited
time. `reseeded` and `clear-failures` each end a warning.
"""

import math
from typing import Annotated, Literal, cast

import typer

from kingbus.base.inputs.values import parse_choice
from kingbus.cli.common.any_member import ClusterConnection
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.operator_login import build_operator_account
from kingbus.cli.common.option_values import parse_duration_option
from kingbus.cli.common.options import DEFAULT_ADMIN_URL, AdminUrlOption, ChannelOption, TokenFileOption
from kingbus.cli.common.outcomes import ExitCode, UsageError, as_usage_error
from kingbus.cli.common.output import format_channel_suffix, print_stdout
from kingbus.failover.commands.shared import OperatorPasswordFileOption, show_notes, working

_KINDS = ("commits", "events", "settings", "accounts")


def review(
    user: Annotated[
        str | None, typer.Option("--as", metavar="USER", help="Log in at the source as this user, and check it again.")
    ] = None,
    accept: Annotated[
        str,
        typer.Option("--accept", metavar="KIND", help="Stop reporting the commits, events, settings or accounts."),
    ] = "",
    target_password_file: OperatorPasswordFileOption = None,
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
) -> None:
    """Check again what a promotion has left undone, or accept it. No database server is changed.

    Running guards check by themselves. With --as, the exit code is 1 if the source still lacks something.
    """
    if (user is None) == (not accept):
        raise UsageError("give either --as or --accept", hint="kingbus status")
    if user is None:
        with as_usage_error("--accept:"):
            kind = cast("Literal['commits', 'events', 'settings', 'accounts']", parse_choice(accept, _KINDS))
        with working(channel) as stack:
            ClusterConnection(stack, admin, token_file).api.delete_binlog_syncer_review({"kind": kind}, channel=channel)
        print_stdout(f"the status no longer reports a promotion's {kind}{format_channel_suffix(channel)}")
        return
    from kingbus.failover.review.runner import SourceReview
    from kingbus.failover.shared.relay import get_source_address

    with working(channel) as stack:
        member = ClusterConnection(stack, admin, token_file)
        source = get_source_address(member.api.get_binlog_syncer_status(channel=channel))
        account = build_operator_account("--as", user, target_password_file, servers=[source])
        found = SourceReview(member=member, channel=channel, account=account).run(source)
    show_notes(found.list_notes(), channel)
    if found.leftovers:
        raise typer.Exit(ExitCode.FAILED)
    print_stdout(f"{source} is not known to lack any settings, accounts or scheduled events of a former source")


def maintenance(
    switch: Annotated[str, typer.Argument(metavar="on|off", help="Begin maintenance, or end it early.")],
    duration: Annotated[
        str | None, typer.Option("--for", metavar="DURATION", help="How long maintenance lasts (default: 1h).")
    ] = None,
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
) -> None:
    """Suspend automatic failover and all other changes to the database servers by guards, for example during a planned
    restart.
    """
    with as_usage_error(f"{switch}:"):
        is_on = parse_choice(switch, ("on", "off")) == "on"
    seconds = math.ceil(parse_duration_option("--for", duration or "1h")) if is_on else 0
    if duration is not None and not seconds:
        raise UsageError("--for needs `on`, and a duration above zero")
    with create_admin_client(admin, token_file) as api:
        until = api.put_binlog_syncer_maintenance({"seconds": seconds}, channel=channel)
    if is_on:
        print_stdout(f"maintenance is on: no guard promotes or changes a server until {until}")
    else:
        print_stdout("maintenance is off; a guard may take some seconds to make a restarted source writable")


def reseeded(
    server: Annotated[
        str,
        typer.Argument(
            metavar="UUID", help="The server's server_uuid; for MariaDB, mariadb-server-ID with its server id."
        ),
    ],
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
) -> None:
    """Declare that a suspect server (one whose rows may differ from the source's) has all rows, without
    comparing them.
    """
    if ":" in server:
        raise UsageError(f"{server} is an address; `kingbus instance list --json` has its identity")
    with create_admin_client(admin, token_file) as api:
        api.put_binlog_syncer_reseeded({"server_uuid": server}, channel=channel)
    print_stdout(f"{server} may become the source again, unless it keeps replicating with a replication filter")


def clear_failures(
    channel: ChannelOption = "", admin: AdminUrlOption = DEFAULT_ADMIN_URL, token_file: TokenFileOption = None
) -> None:
    """Stop reporting a guard's failed hook, once you have moved the applications.

    It clears the guards' other failures too. A guard that fails again reports that again.
    """
    with create_admin_client(admin, token_file) as api:
        api.delete_binlog_syncer_guard_failures(channel=channel)
    print_stdout(f"no failure of a guard is on record{format_channel_suffix(channel)} any more")
