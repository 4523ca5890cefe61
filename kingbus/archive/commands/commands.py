"""Defines the `kingbus archive` subcommands, which list, verify, decrypt and import the binlog files that are archived
in a bucket or directory, and `kingbus storage restore`.
"""

from pathlib import Path
from typing import Annotated

import typer

from kingbus.admin.health.status_rows import are_archive_counts_unknown
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.units import format_size
from kingbus.base.texts import format_count_with_noun, quote_shell_word
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.descriptions import ApiStatusData, drop_empty_fields, label_restore_summary_fields
from kingbus.cli.common.options import (
    DEFAULT_ADMIN_URL,
    AdminUrlOption,
    ConfigFileOption,
    JsonOutputOption,
    TokenFileOption,
)
from kingbus.cli.common.outcomes import UsageError
from kingbus.cli.common.output import (
    print_prose,
    print_stderr,
    print_stdout,
    report_change,
    show_binlog_files,
    show_fields,
    show_json,
    show_table,
)
from kingbus.cli.common.work_left import print_remaining_steps

_ARCHIVE_FILE_COLUMNS = {
    "name": "FILE",
    "size": "SIZE",
    "epoch": "EPOCH",
    "complete": "COMPLETE",
    "first_time": "FIRST",
    "last_time": "LAST",
    "object": "OBJECT",
}


def status(
    admin: AdminUrlOption = DEFAULT_ADMIN_URL, token_file: TokenFileOption = None, as_json: JsonOutputOption = False
) -> None:
    """Show the state of the binlog archive."""
    with create_admin_client(admin, token_file) as api:
        archive = api.get_archive()
    if as_json:
        show_json(archive)
    elif archive is None:
        print_stdout("no archive is configured")
    else:
        show_archive(archive)


def show_archive(archive: ApiStatusData, *title: str) -> None:
    """Print the lines of `title`, and then those fields of the admin API's reply from `/archive` that apply."""
    missing, behind = archive.get("files_missing"), archive["files_behind"]
    is_unknown = behind is None or are_archive_counts_unknown(archive["files"], archive.get("unreadable"))
    fields = {
        "Location": archive["target"],
        "This node writes to it": archive["archiving"],
        "This node serves from it": archive["serving"],
        "Files": "unknown" if is_unknown else archive["files"],
        "Waiting to be archived": "unknown" if is_unknown else format_count_with_noun(behind, "file"),
        "Missing": format_count_with_noun(missing, "file") if missing else None,
        "Backup after the gap": archive.get("backup_after_gap"),
        "Damaged": archive.get("damaged"),
        "Not read completely": archive.get("unreadable"),
        "Oldest file": archive["oldest"],
        "Newest file": archive["newest"],
        "Last archived": archive["last_success"],
        "Recoverable until": archive.get("recoverable_until"),
        "Recoverable GTIDs": archive.get("recoverable_gtid_set"),
        "Error": archive["error"],
        "Failed attempts": archive.get("errors") or None,
    }
    print_stdout(*title)
    show_fields(drop_empty_fields(fields))


def list_files(
    admin: AdminUrlOption = DEFAULT_ADMIN_URL, token_file: TokenFileOption = None, as_json: JsonOutputOption = False
) -> None:
    """List the archived binlog files. Exits with 1 if some cannot be read."""
    with create_admin_client(admin, token_file) as api:
        archive, files = api.get_archive(), api.get_archive_files()
    show_json(files) if as_json else show_binlog_files(files, _ARCHIVE_FILE_COLUMNS)
    if archive is not None and (reason := archive.get("unreadable")):
        raise KingbusError(f"this node cannot read the whole archive: {reason}")


_FromArchiveOption = Annotated[
    str | None,
    typer.Option(
        "--from",
        help="A directory, or an s3://, azure:// or gs:// URL (default: archive.to in --config).",
    ),
]
_ConfigFileOption = Annotated[
    Path | None, typer.Option("--config", help="Configuration file with the archive's credentials and encryption keys.")
]
_KeyFileOption = Annotated[
    Path | None,
    typer.Option("--key-file", help="The encryption key file for an archive in a directory; use instead of --config."),
]
_KEY_COLUMNS = {"key": "KEY", "line": "LINE", "objects": "OBJECTS", "newest_file": "NEWEST FILE", "state": "STATE"}


def decrypt(
    to: Annotated[Path, typer.Option("--to", help="The directory for the binlog files.")],
    files: Annotated[list[str] | None, typer.Argument(help="Names of binlog files; all by default.")] = None,
    source: _FromArchiveOption = None,
    config: _ConfigFileOption = None,
    key_file: _KeyFileOption = None,
) -> None:
    """Write archived files to a directory as plain binlog files. Needs no running node."""
    from kingbus.archive.commands.encryption import decrypt_files, open_archive_from_options

    decrypt_files(open_archive_from_options(source, config, key_file), files or (), to)


def keys(
    source: _FromArchiveOption = None,
    config: _ConfigFileOption = None,
    key_file: _KeyFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Show which encryption keys the archive still needs, and exit with 1 if a key is missing.
    Needs no running node.
    """
    from kingbus.archive.commands.encryption import count_objects_per_encryption_key, open_archive_from_options

    store = open_archive_from_options(source, config, key_file)
    uses = count_objects_per_encryption_key(store)
    show_table(uses, _KEY_COLUMNS, as_json=as_json)
    if missing := [each["key"] for each in uses if each["state"] == "missing"]:
        raise store.missing_key_error(missing[0])


def import_files(
    directory: Annotated[
        Path,
        typer.Argument(metavar="DIR", help="The directory with the binlog files, which may be plain, gzip or zstd."),
    ],
    to: Annotated[str, typer.Option(help="The archive: a directory, or an s3://, azure:// or gs:// URL.")],
    config: Annotated[
        Path | None,
        typer.Option(
            help="Configuration file with the archive's credentials, encryption keys and compression setting."
        ),
    ] = None,
    first_file: Annotated[str, typer.Option(help="First binlog file to import; earlier files are left out.")] = "",
    last_file: Annotated[str, typer.Option(help="Last binlog file to import; later files are left out.")] = "",
    server_id: Annotated[
        list[int] | None,
        typer.Option(help="Import only the binlog files written with this server id; can be repeated."),
    ] = None,
    server_uuid: Annotated[str, typer.Option(help="The server's @@server_uuid, if its files do not show it.")] = "",
    gtid_purged: Annotated[
        str,
        typer.Option(
            help="GTID set that the server got from restoring a backup, and that is therefore in "
            "none of its binlog files."
        ),
    ] = "",
    accept_cut_off: Annotated[
        bool, typer.Option("--accept-cut-off", help="Leave out an incomplete last transaction.")
    ] = False,
    accept_time_jump: Annotated[
        bool,
        typer.Option(
            "--accept-time-jump",
            help="Import consecutive binlog files without GTIDs even if their timestamps "
            "suggest different servers or a reset.",
        ),
    ] = False,
    as_json: JsonOutputOption = False,
) -> None:
    """Check a directory's binlog files and import them into an archive. Needs no running node.

    Relay logs and files that are not binlogs are ignored. If there are several copies of a binlog file, the longest
    copy is used.
    """
    from kingbus.archive.commands.file_import import import_binlog_directory
    from kingbus.archive.imports.sequence import ImportOptions

    selection = ImportOptions(
        first_file=first_file,
        last_file=last_file,
        server_ids=server_id or (),
        accepts_truncated_file=accept_cut_off,
        accepts_time_jump=accept_time_jump,
    )
    done = import_binlog_directory(directory, to, config, selection, uuid=server_uuid, purged=gtid_purged)
    if as_json:
        show_json(done)
        return
    show_fields(
        {
            "Checked": f"{format_count_with_noun(done['files'], 'file')}, {format_size(done['bytes'])}",
            "Imported": format_count_with_noun(done["files_added"], "file"),
            "From": f"{done['first_file']}, {done['first_time']}",
            "To": f"{done['last_file']}:{done['last_position']}, {done['last_time']}",
            "Executed GTID set": done["executed_gtid_set"],
        }
    )
    for note in done["notes"]:
        print_stdout(f"note: {note}")
    place, file = quote_shell_word(done["archive"]), quote_shell_word(str(config or "FILE"))
    print_stdout(f"next: kingbus storage restore --from {place} --config {file}")


class ArchiveDamagedError(KingbusError):
    """A verification has found missing or damaged files in an archive."""

    hint = "if the log still has a damaged file, move its object and entry away, and it is archived again"


def verify(
    source: Annotated[
        str | None,
        typer.Option("--from", help="Read this archive without a node: a directory or a store's URL."),
    ] = None,
    config: Annotated[
        Path | None,
        typer.Option(
            "--config",
            help="Configuration file with the archive's credentials and encryption keys; required with --from.",
        ),
    ] = None,
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Read and verify all archived files. Exits with 1 if a file is missing or damaged."""
    from kingbus.archive.commands.verify import (
        AdminApiArchiveVerifier,
        DirectArchiveVerifier,
        open_archive_store,
        verify_all_archived_files,
    )

    if source is not None and config is None:
        raise UsageError("--from needs --config FILE, which has the archive's keys")
    if config is not None:
        found = verify_all_archived_files(DirectArchiveVerifier(open_archive_store(source, config)))
    else:
        with create_admin_client(admin, token_file) as api:
            found = verify_all_archived_files(AdminApiArchiveVerifier(api))
    faults = found["faults"]
    if as_json:
        show_json(found)
    else:
        for fault in faults:
            print_prose(f"{fault['file']}: {fault['problem']}")
        for gap in found["gaps"]:
            text = f"{gap['file']}: the transactions of an accepted gap are missing before this binlog file"
            print_prose(f"{text}: {gap['missing_before']}" if gap["missing_before"] else text)
        print_stdout(f"checked {format_count_with_noun(found['files'], 'file')}, {format_size(found['bytes'])}")
    if faults:
        count = f"{len(faults)} faults" if len(faults) > 1 else "one fault"
        raise ArchiveDamagedError(f"the archive has {count}: {faults[0]['file']}: {faults[0]['problem']}")


def restore(
    source: Annotated[
        str, typer.Option("--from", help="The archive: a directory, or an s3://, azure:// or gs:// URL.")
    ],
    config: ConfigFileOption,
    data_dir: Annotated[
        Path | None,
        typer.Option("--data-dir", help="Data directory to restore into (default: data-dir in the configuration)."),
    ] = None,
    first_file: Annotated[
        str, typer.Option("--first-file", help="First archived binlog file to restore; earlier files are left out.")
    ] = "",
    last_file: Annotated[
        str, typer.Option("--last-file", help="Last archived binlog file to restore; later files are left out.")
    ] = "",
    take_over: Annotated[
        bool,
        typer.Option(
            "--take-over",
            help="Make the restored cluster the lost cluster's successor instead of a trial "
            "copy, although archive.to differs from --from.",
        ),
    ] = False,
    as_json: JsonOutputOption = False,
) -> None:
    """Create the data directory of a new cluster's first node from an archive, after all nodes were lost."""
    from kingbus.archive.commands.restore import restore_archive_to_data_dir

    summary, notes, steps = restore_archive_to_data_dir(
        source, config, data_dir, first_file=first_file, last_file=last_file, takes_over=take_over
    )
    if as_json:
        show_json(summary)
    else:
        show_fields(label_restore_summary_fields(summary))
    report_change(f"restored the archive into {summary['data_dir']}", as_json=as_json)
    for note in notes:
        print_stderr(note)
    print_remaining_steps(steps)
