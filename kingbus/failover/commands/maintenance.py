"""Implements `kingbus source maintenance`, which suspends automatic failover for a limited time."""

import math
from typing import Annotated

import typer

from kingbus.base.inputs.values import parse_choice
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.errors import UsageError, as_usage_error
from kingbus.cli.common.option_values import parse_duration_option
from kingbus.cli.common.options import DEFAULT_ADMIN_URL, AdminUrlOption, ChannelOption, TokenFileOption
from kingbus.cli.common.output import print_stdout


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
