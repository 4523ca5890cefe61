"""The `kingbus` command: its subcommands, and errors as one line and an exit code.

Exit codes: 0 done, 1 refused or failed, 2 usage or configuration. A traceback is shown only if
KINGBUS_TRACEBACK is set. Slow modules are imported by the commands that need them.
"""

import functools
import io
import os
import sys
from typing import Annotated, Any

import typer

from kingbus import __version__
from kingbus.cli.archive.commands import archive_group
from kingbus.cli.audit import audit
from kingbus.cli.backup import backup_group
from kingbus.cli.binlog.commands import binlog_group
from kingbus.cli.ca.commands import ca_group
from kingbus.cli.channel import channel_group
from kingbus.cli.cluster.commands import cluster_group
from kingbus.cli.common.errors import UsageError
from kingbus.cli.common.output import complain
from kingbus.cli.common.trust import add_options, forget_options
from kingbus.cli.config.commands import config_group
from kingbus.cli.doctor.command import doctor
from kingbus.cli.events import events
from kingbus.cli.join import join
from kingbus.cli.key import key_group
from kingbus.cli.leave import leave
from kingbus.cli.login import login
from kingbus.cli.logout import logout
from kingbus.cli.member import member_group
from kingbus.cli.recover.commands import recover_group
from kingbus.cli.replica import replica_group
from kingbus.cli.run import run
from kingbus.cli.server.commands import server_group
from kingbus.cli.source.commands import source_group
from kingbus.cli.status import status
from kingbus.cli.storage.commands import storage_group
from kingbus.cli.token import token_group
from kingbus.cli.user import user_group
from kingbus.errors import ConfigError, KingbusError

COMMANDS = (run, join, leave, status, doctor, login, logout, audit, events)
GROUPS = (
    ca_group,
    config_group,
    cluster_group,
    member_group,
    token_group,
    key_group,
    channel_group,
    user_group,
    source_group,
    server_group,
    replica_group,
    binlog_group,
    archive_group,
    recover_group,
    backup_group,
    storage_group,
)
"""Both in the order of `--help`."""

app = typer.Typer(
    name="kingbus",
    help="A MySQL binlog relay cluster.",
    no_args_is_help=True,
    context_settings={"help_option_names": ["-h", "--help"]},
    pretty_exceptions_enable=False,
    rich_markup_mode=None,
)


def _version(is_requested: bool) -> None:
    if is_requested:
        typer.echo(f"kingbus {__version__}")
        raise typer.Exit


@app.callback()
def _root(
    version: Annotated[
        bool,
        typer.Option("--version", callback=_version, is_eager=True, help="Print the version."),
    ] = False,
) -> None:
    del version


for _command in COMMANDS:
    app.command()(_command)
for _group in GROUPS:
    app.add_typer(_group)


@functools.cache
def command_tree() -> Any:
    """All commands with their options. Built once: typer inspects every function for it."""
    return add_options(typer.main.get_command(app))


def invoke(arguments: list[str] | None = None) -> int:
    """Run one command and return its exit code."""
    command = command_tree()
    try:
        code = command.main(arguments, prog_name="kingbus", standalone_mode=False)
    except UsageError as error:
        complain(f"kingbus: {error.explain()}")
        return 2
    except ConfigError as error:
        for problem in error.problems:
            complain(f"kingbus: {problem}")
        return 2
    except KingbusError as error:
        complain(f"kingbus: {error.explain()}")
        return 1
    except (KeyboardInterrupt, typer.Abort):
        return 1
    except BrokenPipeError:
        # The reader of the output has closed it (`| head`); Python would report that at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 1
    except Exception as error:  # noqa: BLE001 - one line instead of a traceback
        return _unexpected(error)
    finally:
        forget_options()
    return int(code or 0)


def _unexpected(error: Exception) -> int:
    # typer's usage errors are not public; they have a message and an exit code.
    message = getattr(error, "format_message", None)
    code = getattr(error, "exit_code", 1)
    if callable(message):
        text = str(message())
        if text.startswith("Got unexpected extra argument"):  # it may be a password
            text = "too many arguments; see --help, and quote a value that has spaces"
        if "\n" in text:  # the help of a group without a command
            sys.stderr.write(text + "\n")
        else:
            complain(f"kingbus: {text}")
        return int(code)
    if os.environ.get("KINGBUS_TRACEBACK"):
        raise error
    complain(f"kingbus: unexpected {type(error).__name__}: {error}")
    return 1


def main() -> None:
    """The entry point of the installed command."""
    if isinstance(sys.stdout, io.TextIOWrapper):
        # Otherwise a program that reads `kingbus events --follow` gets an event with later ones.
        sys.stdout.reconfigure(line_buffering=True)
    sys.exit(invoke())
