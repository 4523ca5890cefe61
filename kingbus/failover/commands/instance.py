"""Defines the `kingbus instance` subcommands, which manage the cluster's list of MySQL servers (the source and its
replicas) for failover.
"""

from contextlib import suppress
from typing import Annotated

import typer

from kingbus.admin.api.client import AdminApiError
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.errors import UsageError
from kingbus.cli.common.operator_login import parse_address_option, spell_as_recorded
from kingbus.cli.common.options import (
    DEFAULT_ADMIN_URL,
    AdminUrlOption,
    ChannelOption,
    JsonOutputOption,
    TokenFileOption,
)
from kingbus.cli.common.output import print_prose, print_stdout, show_json, show_table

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
    from kingbus.failover.placement.generated_user import drop_user_if_down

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
