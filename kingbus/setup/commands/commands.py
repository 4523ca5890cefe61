"""Defines the group `kingbus setup`."""

import typer

from kingbus.setup.commands.apply import apply
from kingbus.setup.commands.install import install
from kingbus.setup.commands.prepare import prepare
from kingbus.setup.commands.update import update

setup_group = typer.Typer(
    name="setup",
    help="Set up a relay or automatic failover for a running primary, and change that site later.",
    no_args_is_help=True,
)
setup_group.command()(prepare)
setup_group.command()(install)
setup_group.command()(apply)
setup_group.command()(update)
