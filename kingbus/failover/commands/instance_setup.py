"""`kingbus instance add` and `seed` make a server a replica of the relay, and `copy-accounts` gives a replica the
applications' accounts.
"""

from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from kingbus.base.texts import format_count_with_noun, format_proxy_advice
from kingbus.cli.common.any_member import ClusterConnection
from kingbus.cli.common.operator_login import (
    AdminUserOption,
    RelayListenersOption,
    ReplicaUserOption,
    TargetPasswordFileOption,
    build_operator_account,
    parse_address_option,
    read_replica_user_credentials,
    show_notes,
    spell_as_recorded,
)
from kingbus.cli.common.options import DEFAULT_ADMIN_URL, AdminUrlOption, ChannelOption, TokenFileOption
from kingbus.cli.common.output import print_stderr, print_stdout
from kingbus.failover.commands.roles import NonSourceServerArgument, working

if TYPE_CHECKING:
    from kingbus.failover.rejoin.runner import RejoinOptions


_NoPromoteOption = Annotated[bool, typer.Option("--no-promote", help="Never let a guard promote this server.")]
_RelayCaOption = Annotated[
    str,
    typer.Option(
        "--relay-ca",
        metavar="PATH",
        help="CA file on the new replica with which the replica verifies the relay's certificate.",
    ),
]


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
    from kingbus.failover.readiness.notes import promotion_warnings_of_server
    from kingbus.failover.review.runner import compare_with_former_source

    server = spell_as_recorded(server, admin, token_file, channel)
    options = _build_rejoin_options(server, user, relay_ca, replica_user, listener, target_password_file, channel)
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
    from kingbus.failover.seeded_replica import SeededReplica

    server = spell_as_recorded(server, admin, token_file, channel)
    adding = _build_rejoin_options(server, user, relay_ca, replica_user, listener, target_password_file, channel)
    donor = spell_as_recorded(donor, admin, token_file, channel)
    donor = donor and str(parse_address_option("--from", donor))
    with working(channel) as stack:
        member = ClusterConnection(stack, admin, token_file)
        replica = SeededReplica(
            member, adding, print_stdout, command=command, may_promote=not no_promote, donor=donor, may_erase=erase
        )
        try:
            notes = replica.run()
        except KeyboardInterrupt:
            print_stderr(f"kingbus: {adding.address} may have no data now; run the command again")
            raise
    show_notes(notes if no_promote else [*notes, _proxy_note(adding.address)], channel)


def _proxy_note(address: str) -> str:
    return f"if `kingbus status` now warns that a proxy lacks this server: {format_proxy_advice(address)}"


def _build_rejoin_options(
    server: str,
    user: str,
    relay_ca: str,
    replica_user: str,
    listeners: list[str] | None,
    password_file: Path | None,
    channel: str,
) -> RejoinOptions:
    from kingbus.failover.rejoin.runner import RejoinOptions

    address = str(parse_address_option("HOST:PORT", server))
    return RejoinOptions(
        address=address,
        account=build_operator_account("--as", user, password_file, servers=[address]),
        channel=channel,
        adds=True,
        tls={"SSL": "1", "SSL_CA": relay_ca, "SSL_VERIFY_SERVER_CERT": "1"} if relay_ca else {},
        replica_credentials=read_replica_user_credentials(replica_user),
        relay_listener_addresses=[parse_address_option("--listener", each) for each in listeners or ()],
    )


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
