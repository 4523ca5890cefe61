"""Implements `kingbus recover`: point-in-time recovery of a restored backup, and undoing transactions on the source.

`commands` has `recover plan` and `recover run`. `recoveries` has `recover begin`, `list` and `remove`, for attaching a
restored server by hand. `undo` has `recover undo`, and `find` has `kingbus binlog find`. They share `options`.
"""

from typing import TYPE_CHECKING, Final

from kingbus.cli.command_line import CommandLine

if TYPE_CHECKING:
    from kingbus.admin.health.report import ClusterHealthReport

_END_OPTIONS: Final = "--before --after --until --without --only"


def register(line: CommandLine) -> None:
    recover = line.add_group("recover", "Fix a mistake: undo it, or recover to a point in time.", before="backup")
    recover.add("kingbus.recover.commands.commands", "plan run")
    recover.add("kingbus.recover.commands.undo", "undo")
    recover.add("kingbus.recover.commands.recoveries", "begin list:list_recoveries remove")
    recover.list_in_help({"Undo a mistake on the source": "undo", "Recover to a point in time": "plan run"})
    recover.list_in_help({"Manage recoveries by hand": "begin list remove"})
    recover.common_options = {
        "plan": f"--target --as --backup --backup-gtids {_END_OPTIONS}",
        "run": f"--target --as --backup {_END_OPTIONS}",
        "undo": "--as --target --target-password-file --from --to --table --apply",
        "begin": _END_OPTIONS,
    }
    line.list_in_help({"Find, keep and recover data": "recover"}, before="archive")

    binlog = line.group("binlog")
    binlog.add("kingbus.recover.commands.find", "find")
    binlog.list_in_help({"Look into the log": "find"}, before="events")
    binlog.common_options["find"] = "--table --kind --statement --time --from --to"

    line.status_tables.insert(0, _show_in_status)


def _show_in_status(report: ClusterHealthReport, _is_brief: bool) -> None:
    if found := report["node"].get("recoveries"):
        from kingbus.recover.commands.recoveries import show_recoveries

        show_recoveries(found, "", "RECOVERIES")
