"""The `kingbus` command: its subcommands, and errors as one line and an exit code.

Exit codes: 0 done, 1 refused or failed, 2 usage or configuration. A traceback is shown only if
KINGBUS_TRACEBACK is set. Slow modules are imported by the commands that need them.
"""

import io
import os
import sys
from typing import Annotated

import typer

from kingbus import __version__
from kingbus.cli import (
    archive,
    audit,
    backup,
    binlog,
    binlog_export,
    channel,
    cluster,
    doctor,
    events,
    finding,
    issuing,
    login,
    members,
    replica,
    rotate,
    run,
    server,
    source,
    source_check,
    source_failover,
    source_give_up,
    status,
    storage,
    token,
    upgrading,
    user,
)
from kingbus.cli.common import UsageError, complain
from kingbus.cli.recovering import commands as recovering
from kingbus.cli.trust import add_options
from kingbus.errors import ConfigError, KingbusError

app = typer.Typer(
    name="kingbus",
    help="A MySQL binlog relay cluster.",
    no_args_is_help=True,
    context_settings={"help_option_names": ["-h", "--help"]},
    pretty_exceptions_enable=False,
    rich_markup_mode=None,
)


def _version(wanted: bool) -> None:
    if wanted:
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


app.command()(run.run)
app.command()(run.join)
app.command()(run.leave)
app.command()(status.status)
app.command()(doctor.doctor)
app.command()(login.login)
app.command()(login.logout)
app.add_typer(login.authority, name="ca")
login.authority.command()(issuing.issue)
login.authority.command()(issuing.issued)
login.authority.command()(issuing.revoke)
login.authority.command()(issuing.revoked)
app.add_typer(run.config_app, name="config")
app.add_typer(cluster.app, name="cluster")
cluster.app.command()(upgrading.upgrade_check)
app.add_typer(members.app, name="member")
app.add_typer(token.app, name="token")
app.add_typer(rotate.key, name="key")
app.add_typer(channel.app, name="channel")
app.add_typer(user.app, name="user")
app.command()(audit.audit)
app.command()(events.events)
app.add_typer(source.app, name="source")
source.app.command()(source_check.check)
source.app.command()(source_failover.candidates)
source.app.command()(source_failover.failover)
source.app.command("give-up")(source_give_up.give_up)
app.add_typer(server.app, name="server")
app.add_typer(replica.app, name="replica")
app.add_typer(binlog.app, name="binlog")
binlog.app.command()(binlog_export.export)
binlog.app.command()(finding.find)
app.add_typer(archive.app, name="archive")
app.add_typer(recovering.app, name="recover")
app.add_typer(backup.app, name="backup")
app.add_typer(storage.app, name="storage")


def invoke(arguments: list[str] | None = None) -> int:
    """Run one command and return its exit code."""
    command = add_options(typer.main.get_command(app))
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
    return int(code or 0)


def _unexpected(error: Exception) -> int:
    # typer's usage errors are not public; they have a message and an exit code.
    message = getattr(error, "format_message", None)
    code = getattr(error, "exit_code", 1)
    if callable(message):
        text = str(message())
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
