"""Defines the `kingbus channel` subcommands. As in MySQL multi-source replication, each channel relays the binlog of
one source server.
"""

from typing import Annotated

import typer

from kingbus.base.api_types import ChannelData
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.options import DEFAULT_ADMIN_URL, AdminUrlOption, JsonOutputOption, TokenFileOption
from kingbus.cli.common.output import print_stdout, report_change, show_table

ChannelNameArgument = Annotated[str, typer.Argument(metavar="NAME", help="1 to 32 of a to z, 0 to 9, - and _.")]

_CHANNEL_TABLE_COLUMNS = {
    "name": "CHANNEL",
    "source": "SOURCE",
    "started": "STARTED",
    "flavor": "FLAVOR",
    "files": "FILES",
    "executed_gtid_set": "EXECUTED",
}


def show_channels(channels: list[ChannelData], *, as_json: bool) -> None:
    """Print the channels as a table, or as JSON."""
    show_table(channels, _CHANNEL_TABLE_COLUMNS, as_json=as_json)


def add(
    name: ChannelNameArgument,
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Add a replication channel for another source. Afterwards, run `source set --channel` and, on each node,
    `server start --channel`.
    """
    with create_admin_client(admin, token_file) as api:
        show_channels(api.post_channels({"name": name}), as_json=as_json)
    report_change(f"added channel {name}", as_json=as_json)


def list_channels(
    admin: AdminUrlOption = DEFAULT_ADMIN_URL, token_file: TokenFileOption = None, as_json: JsonOutputOption = False
) -> None:
    """List the channels. The default channel has no name."""
    with create_admin_client(admin, token_file) as api:
        show_channels(api.get_channels(), as_json=as_json)


def bind(
    user: Annotated[str, typer.Argument(metavar="USER", help="A user made by CREATE USER.")],
    channel: Annotated[
        str, typer.Option("--channel", help="The replication channel to limit the user to (default: remove the limit).")
    ] = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
) -> None:
    """Limit a user to one replication channel. The user then gets that channel's binlog even when connecting to the
    default channel's port.
    """
    with create_admin_client(admin, token_file) as api:
        api.put_channels_users({"user": user, "name": channel})
    print_stdout(f"{user} is limited to channel {channel}" if channel else f"{user} may use every channel")


def remove(
    name: ChannelNameArgument,
    force: Annotated[
        bool, typer.Option("--force", help="Remove the channel even if replicas are attached; their replication stops.")
    ] = False,
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
) -> None:
    """Remove a replication channel from all members, with its source settings, binlog files, listeners and the users
    limited to it.
    """
    with create_admin_client(admin, token_file) as api:
        api.delete_channels({"name": name, "force": True} if force else {"name": name})
    print_stdout(f"removed channel {name}")
