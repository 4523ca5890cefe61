"""Defines the `kingbus archive` subcommands, which list, verify, decrypt and import the binlog files that are archived
in a bucket or directory.
"""

from pathlib import Path
from typing import Annotated

import typer

from kingbus.base.errors import KingbusError
from kingbus.base.inputs.units import format_size
from kingbus.base.texts import format_count_with_noun
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.descriptions import format_archive_status_fields
from kingbus.cli.common.errors import UsageError
from kingbus.cli.common.options import DEFAULT_ADMIN_URL, AdminUrlOption, JsonOutputOption, TokenFileOption
from kingbus.cli.common.output import print_prose, print_stdout, show_binlog_files, show_fields, show_json, show_table

archive_group = typer.Typer(name="archive", help="The archive of closed binlog files.", no_args_is_help=True)

_ARCHIVE_FILE_COLUMNS = {
    "name": "FILE",
    "size": "SIZE",
    "epoch": "EPOCH",
    "complete": "COMPLETE",
    "first_time": "FIRST",
    "last_time": "LAST",
    "object": "OBJECT",
}


@archive_group.command()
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
        show_fields(format_archive_status_fields(archive))


@archive_group.command("list")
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


@archive_group.command()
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


@archive_group.command()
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


@archive_group.command("import")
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
    from kingbus.base.texts import quote_shell_word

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


@archive_group.command()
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
