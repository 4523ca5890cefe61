"""The commands for the copy of the binlog files that is kept outside the cluster, in S3 or a directory.

| module | contains |
|---|---|
| `commands` | `kingbus archive` and `kingbus storage restore`; their work is in the next row |
| `verify`, `encryption`, `file_import`, `restore` | what takes long to import |
| `backup` | `kingbus backup` |
| `config_checks` | the archive's part of `kingbus config check` |
"""

from typing import TYPE_CHECKING

from kingbus.archive.commands.config_checks import find_google_file_problems, find_key_warnings
from kingbus.base.feature_problems import register_problems
from kingbus.cli.command_line import CommandLine

if TYPE_CHECKING:
    from kingbus.admin.health.report import ClusterHealthReport


def register(line: CommandLine) -> None:
    register_problems("kingbus.archive.problems")
    archive = line.add_group("archive", "The archive of closed binlog files.", before="storage")
    archive.add("kingbus.archive.commands.commands", "status list:list_files decrypt keys import:import_files verify")
    archive.list_in_help({"Inspect the archive": "status list verify keys", "Move files in or out": "import decrypt"})
    archive.common_options["import"] = "--to --config"

    summary = "Register database backups, so that the archive keeps the binlogs they need."
    backup = line.add_group("backup", summary, before="storage")
    backup.add("kingbus.archive.commands.backup", "note list:list_backups forget")
    backup.list_in_help({"Keep the files that backups need": "list note forget"})
    line.list_in_help({"Find, keep and recover data": "archive backup"})

    storage = line.group("storage")
    storage.add("kingbus.archive.commands.commands", "restore")
    storage.list_in_help({"Rebuild a lost cluster": "restore"})
    storage.common_options["restore"] = "--from --config"

    line.fetch_archive_status = lambda api: api.get_archive()
    line.status_tables.append(_show_in_status)
    line.config_problems.append(find_google_file_problems)
    line.config_warnings.append(find_key_warnings)


def _show_in_status(report: ClusterHealthReport, is_brief: bool) -> None:
    if report["archive"] is not None and not is_brief:
        from kingbus.archive.commands.commands import show_archive

        show_archive(report["archive"], "", "ARCHIVE")
