"""Implements `kingbus backup`, which registers database backups with the cluster. The archive then keeps the binlog
files that are needed to roll each backup forward.
"""

from pathlib import Path
from typing import Annotated

import typer

from kingbus.base.gtid_texts import SWITCH_GTIDS_ON_HINT
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.options import DEFAULT_ADMIN_URL, AdminUrlOption, JsonOutputOption, TokenFileOption
from kingbus.cli.common.outcomes import UsageError
from kingbus.cli.common.output import print_stderr, report_change, show_table

BackupNameArgument = Annotated[str, typer.Argument(metavar="NAME", help="Up to 64 characters without spaces.")]

_BACKUP_TABLE_COLUMNS = {"name": "BACKUP", "time": "NOTED", "complete": "COMPLETE", "gtids": "GTIDS"}


def note(
    name: BackupNameArgument,
    gtids: Annotated[str, typer.Option("--gtids", metavar="SET", help="The GTID set that the backup contains.")] = "",
    backup: Annotated[
        Path | None,
        typer.Option("--backup", help="Read the GTID set from this backup (directory, dump or its info file)."),
    ] = None,
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Register a database backup, so that the archive keeps the binlog files needed to roll it forward. A registered
    backup with the same name is replaced.
    """
    if bool(gtids) == (backup is not None):
        raise UsageError("give one of --gtids and --backup")
    gtids = gtids or _read_backup_gtids(backup)
    with create_admin_client(admin, token_file) as api:
        backups = api.post_backups({"name": name, "gtids": gtids})
    show_table(backups, _BACKUP_TABLE_COLUMNS, as_json=as_json)
    report_change(f"noted backup {name}", as_json=as_json)
    for warning in filter(None, (each.get("warning") for each in backups)):
        print_stderr(f"warning: {warning}")


def _read_backup_gtids(backup: Path | None) -> str:
    from kingbus.archive.backup_contents import read_backup_metadata

    assert backup is not None
    state = read_backup_metadata(backup)
    if state.warning:
        print_stderr(f"kingbus: warning: {state.warning}")
    if state.gtids is None:
        raise UsageError(
            f"{backup} has no GTIDs, only {state.binlog_file}:{state.position}, and noting a backup needs GTIDs",
            hint=f"if its server has GTIDs, use --gtids; {SWITCH_GTIDS_ON_HINT}",
        )
    return str(state.gtids)


def list_backups(
    admin: AdminUrlOption = DEFAULT_ADMIN_URL, token_file: TokenFileOption = None, as_json: JsonOutputOption = False
) -> None:
    """List the registered backups."""
    with create_admin_client(admin, token_file) as api:
        backups = api.get_backups()
        show_table(backups, _BACKUP_TABLE_COLUMNS, as_json=as_json)
        archive = None if all(each["complete"] for each in backups) else api.get_archive()
    if archive is not None and archive["error"]:
        print_stderr(
            "kingbus: a backup shown as incomplete may still have its binlog files in the "
            f"archive, which reports an error: {archive['error']}"
        )


def forget(
    name: BackupNameArgument,
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Unregister a database backup, so that the archive no longer keeps binlog files for it."""
    with create_admin_client(admin, token_file) as api:
        show_table(api.delete_backups({"name": name}), _BACKUP_TABLE_COLUMNS, as_json=as_json)
    report_change(f"forgot backup {name}; the archive no longer keeps files for it", as_json=as_json)
