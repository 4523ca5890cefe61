"""`kingbus instance copy-accounts`: gives a replica the applications' accounts."""

from contextlib import closing
from typing import Annotated

import typer

from kingbus.base.texts import format_count_with_noun
from kingbus.cli.common.output import print_stdout
from kingbus.cli.source.logins import (
    AdminUserOption,
    TargetPasswordFileOption,
    build_operator_account,
    parse_address_option,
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
