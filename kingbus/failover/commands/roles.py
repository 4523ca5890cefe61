"""`kingbus source rejoin`, `fence`, `call-off` and `semi-sync`: commands that change the database servers."""

from dataclasses import replace
from pathlib import Path
from typing import Annotated

import typer

from kingbus.base.inputs.values import parse_choice
from kingbus.base.texts import add_channel_option_to_commands
from kingbus.cli.common.any_member import ClusterConnection, LazyClusterConnection
from kingbus.cli.common.operator_login import (
    AdminUserOption,
    TargetPasswordFileOption,
    build_operator_account,
    iter_recorded_servers,
    parse_address_option,
)
from kingbus.cli.common.options import (
    DEFAULT_ADMIN_URL,
    AdminUrlOption,
    ChannelOption,
    LazyAdminUrlOption,
    TokenFileOption,
)
from kingbus.cli.common.outcomes import UsageError, as_usage_error
from kingbus.cli.common.output import print_stderr, print_stdout
from kingbus.failover.commands.shared import (
    NonSourceServerArgument,
    RelayListenersOption,
    ReplicaUserOption,
    SaveToDirectoryOption,
    build_rejoin_options,
    show_notes,
    spell_as_recorded,
    working,
)

_PASSWORD_CHECK_SECONDS = 2.0
"""How long a silent source or node may hold up the emergency exit before it begins."""


def rejoin(
    server: NonSourceServerArgument,
    user: AdminUserOption,
    rewind: Annotated[
        bool,
        typer.Option(
            "--rewind", help="Revert the transactions that only the former source has, so that it can become a replica."
        ),
    ] = False,
    save_to: SaveToDirectoryOption = Path(),
    replica_user: ReplicaUserOption = "",
    listener: RelayListenersOption = None,
    target_password_file: TargetPasswordFileOption = None,
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
) -> None:
    """Make a former source a read-only replica of the relay.

    If the server has transactions that the relay never received, the command shows them and saves them in the --save-to
    directory. It then stops, unless --rewind tells it to revert those transactions.
    """
    from kingbus.failover.rejoin.runner import FormerSourceRejoiner
    from kingbus.failover.review.runner import compare_with_former_source

    server = spell_as_recorded(server, admin, token_file, channel)
    options = build_rejoin_options(server, user, replica_user, listener, target_password_file, channel)
    options = replace(options, undo_unreplicated=rewind, undone_changes_save_path=save_to)
    with working(channel) as stack:
        member = ClusterConnection(stack, admin, token_file)
        work = FormerSourceRejoiner(member, options, print_stdout)
        work.run()
        notes = compare_with_former_source(member, channel, options.account, options.address)
    show_notes([*work.notes, *notes], channel)


def fence(
    server: NonSourceServerArgument,
    user: AdminUserOption,
    target_password_file: TargetPasswordFileOption = None,
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
) -> None:
    """Make a server read-only that is writable although it is not the source. Commits that are waiting there for a
    semi-sync acknowledgement get an error.
    """
    from kingbus.failover.rejoin import runner
    from kingbus.failover.rejoin.options import RejoinOptions

    server = spell_as_recorded(server, admin, token_file, channel)
    address = str(parse_address_option("HOST:PORT", server))
    account = build_operator_account("--as", user, target_password_file, servers=[address])
    options = RejoinOptions(address=address, account=account, channel=channel)
    with working(channel) as stack:
        runner.fence(ClusterConnection(stack, admin, token_file), options, print_stdout)
    again = add_channel_option_to_commands(account.command("rejoin", address), channel)
    print_stdout(f"{address} takes no writes from applications; to make it a replica: {again}")


def call_off(
    user: AdminUserOption,
    target_password_file: TargetPasswordFileOption = None,
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
) -> None:
    """Call off an unfinished promotion of a replica to source, and return the old source to its previous state."""
    from kingbus.failover.promotion.call_off import call_off as perform

    account = build_operator_account(
        "--as", user, target_password_file, servers=iter_recorded_servers(admin, token_file, channel)
    )
    with working(channel) as stack:
        show_notes(perform(ClusterConnection(stack, admin, token_file), channel, account, print_stdout), channel)


def semi_sync(
    state: Annotated[str, typer.Argument(metavar="on|off", help="Whether to switch semi-sync on or off.")],
    user: AdminUserOption,
    server: Annotated[
        str,
        typer.Argument(
            metavar="[HOST:PORT]",
            help="With off: the source's address, or the path of its Unix socket. The "
            "command then works even if the relay is down.",
        ),
    ] = "",
    target_password_file: TargetPasswordFileOption = None,
    channel: ChannelOption = "",
    admin: LazyAdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
) -> None:
    """Switch semi-sync on or off at the source and the relay, while applications keep writing.

    When semi-sync is switched off, clients whose commits are waiting for an acknowledgement get an error instead of a
    confirmation.
    """
    from kingbus.failover.readiness.candidates import promotion_warnings_of_all_candidates
    from kingbus.failover.semi_sync.off import disable_semi_sync_replication
    from kingbus.failover.semi_sync.on import enable_semi_sync_replication

    with as_usage_error("semi-sync"):
        is_on = parse_choice(state, ("on", "off")) == "on"
    if is_on and server:
        raise UsageError("semi-sync is switched on at the relay's current source, so give no server address with `on`")
    address = server if server[:1] in {"", "/"} else str(parse_address_option("HOST:PORT", server))
    servers = [address] if address else iter_recorded_servers(admin, token_file, channel)
    account = build_operator_account(
        "--as", user, target_password_file, servers=servers, seconds=_PASSWORD_CHECK_SECONDS
    )
    with working(channel) as stack:
        if is_on:
            member = ClusterConnection(stack, admin, token_file)
            notes = enable_semi_sync_replication(member, channel, account, print_stdout)
            notes += promotion_warnings_of_all_candidates(member, channel, account)
        else:
            lazy = LazyClusterConnection(stack, admin, token_file)
            notes = disable_semi_sync_replication(lazy, channel, account, address, print_stdout, print_stderr)
    show_notes(notes, channel)
