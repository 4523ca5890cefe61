"""`kingbus source review`: checks or accepts what a promotion has left undone."""

from typing import Annotated, Literal, cast

import typer

from kingbus.base.inputs.values import parse_choice
from kingbus.cli.common.any_member import ClusterConnection
from kingbus.cli.common.errors import UsageError, as_usage_error
from kingbus.cli.common.options import DEFAULT_ADMIN_URL, AdminUrlOption, ChannelOption, TokenFileOption
from kingbus.cli.common.outcomes import ExitCode
from kingbus.cli.common.output import format_channel_suffix, print_stdout
from kingbus.cli.source.logins import build_operator_account, show_notes
from kingbus.cli.source.options import OperatorPasswordFileOption
from kingbus.failover.commands.roles import working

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
