"""Divides `--help` into sections, so that the everyday commands and options come first.

A command or option that is not named here is listed under "More", so a new one is never hidden.
"""

from collections.abc import Iterator
from functools import partial
from typing import Any, Final

_RECOVERY_END: Final = "--before --after --until --without --only"
EVERYDAY: Final = {
    "": "status doctor run login source instance server replica member binlog recover",
    "member": "list replace remove transfer-leader",
    "source": "status check set start stop semi-sync failover rejoin guard maintenance",
    "binlog": "list find events",
    "archive": "status list verify",
    "recover": "undo plan run",
    "run": "--config --source --data-dir --server-user --listen",
    "user create": "--role --host --password-file",
    "user set": "--role --new-password --password-file",
    "source set": "--addr --user --password-file --start-from --tls --tls-ca",
    "source check": "--password-file --tls --tls-ca",
    "source failover": "--to --promote --target-password-file",
    "source rejoin": "--as --target-password-file --rewind",
    "source guard": "--as --target-password-file --candidate",
    "server check": "--user --password-file",
    "binlog export": "--to --from --until",
    "binlog find": "--table --kind --statement --time --from --to",
    "archive import": "--to --config",
    "recover plan": f"--target --backup --backup-gtids {_RECOVERY_END}",
    "recover run": f"--target --target-password-file --backup {_RECOVERY_END}",
    "recover undo": "--target --target-password-file --from --to --table --apply",
    "recover begin": _RECOVERY_END,
    "storage restore": "--from --config",
}
"""The everyday subcommands or options of each long command, in the order of its help."""
_CONNECTION: Final = ("--admin", "--token-file", "--ca", "--cert", "--key")
_Rows = dict[str, tuple[str, str]]


def add_sections(command: Any, path: str = "") -> Any:
    """Make the help of a command and of all its subcommands print the sections."""
    command.format_options = partial(_write, command, EVERYDAY.get(path, "").split())
    for name, subcommand in getattr(command, "commands", {}).items():
        add_sections(subcommand, f"{path} {name}".lstrip())
    return command


def _write(command: Any, everyday: list[str], context: Any, formatter: Any) -> None:
    subcommands = getattr(command, "commands", {})
    width = formatter.width - 6 - max(map(len, subcommands), default=0)
    commands = {
        name: (name, subcommand.get_short_help_str(width))
        for name, subcommand in subcommands.items()
        if not subcommand.hidden
    }
    options = {
        parameter.opts[0]: record
        for parameter in command.get_params(context)
        if (record := parameter.get_help_record(context)) is not None
    }
    arguments = _taken(options, [name for name in options if not name.startswith("-")])
    # Without --admin, a --token-file belongs to the node that the command runs.
    connection = _taken(options, list(_CONNECTION)) if "--admin" in options else {}
    for title, rows in (
        ("Arguments", arguments),
        *_divided("Options", options, everyday),
        ("Reaching the cluster (not needed after kingbus login)", connection),
        # Last, as ever: programs take all that follows this heading for commands.
        *_divided("Commands", commands, everyday),
    ):
        if rows:
            with formatter.section(title):
                formatter.write_dl(list(rows.values()))


def _divided(title: str, rows: _Rows, everyday: list[str]) -> Iterator[tuple[str, _Rows]]:
    first = _taken(rows, everyday)
    yield title, first
    yield f"More {title.lower()}" if first else title, rows


def _taken(rows: _Rows, names: list[str]) -> _Rows:
    """Remove the rows with these names, and return them in that order."""
    return {name: rows.pop(name) for name in names if name in rows}
