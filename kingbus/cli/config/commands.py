"""Defines `kingbus config check`, which validates a configuration file, and `kingbus config reload`, which makes a node
reread its password files.
"""

import os
from itertools import chain
from pathlib import Path
from typing import Annotated

import typer

from kingbus.cli import features
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.options import DEFAULT_ADMIN_URL, AdminUrlOption, TokenFileOption
from kingbus.cli.common.outcomes import ExitCode
from kingbus.cli.common.output import print_stderr, print_stdout
from kingbus.cli.config.file import find_machine_specific_warnings, load_config_or_print_problems


def reload(admin: AdminUrlOption = DEFAULT_ADMIN_URL, token_file: TokenFileOption = None) -> None:
    """Make a running node read its password files again, as SIGHUP does."""
    with create_admin_client(admin, token_file, asks_others=False) as api:
        left = api.post_config_reload()
    for each in left:
        print_stderr(f"kingbus: {each}")
    if left:
        raise typer.Exit(ExitCode.FAILED)
    print_stdout(f"the node at {api.url} has read its files again")


def check(
    file: Annotated[Path, typer.Argument(help="The configuration file.")],
    join: Annotated[bool, typer.Option("--join", help="Check it for `join`: peer-url may be a wildcard.")] = False,
) -> None:
    """Check a configuration file, and print every problem with its key and value. Exits with 2 if there is a problem.

    The command also reads the tokens, passwords, certificates and keys that a starting node would read. It warns if the
    disk is too small for reserve-data-size, or if the node would start a new cluster by itself.
    """
    from kingbus.daemon.config.credentials import find_user_file_warnings, read_credentials

    found = load_config_or_print_problems(file, joins=join, as_start=True)
    credentials, _ = read_credentials(found, os.environ)
    doubts = (
        found.warnings(),
        credentials.warnings(),
        find_user_file_warnings(found),
        find_machine_specific_warnings(found, joins=join),
        *(find(found, credentials) for find in features.registered().config_warnings),
    )
    for warning in chain(*doubts):
        print_stderr(f"{file}: warning: {warning}")
    print_stdout(f"{file}: no problems")
