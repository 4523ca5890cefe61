"""`kingbus binlog export`: copies binlog files to disk, byte-identical to the source's."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from kingbus.base.gtid_texts import shorten_gtid_sets
from kingbus.base.texts import format_count_with_noun
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.errors import as_usage_error
from kingbus.cli.common.option_values import require_data_dir_with_key_file
from kingbus.cli.common.options import (
    DEFAULT_ADMIN_URL,
    AdminUrlOption,
    ChannelOption,
    ClusterKeyFileOption,
    JsonOutputOption,
    TokenFileOption,
)
from kingbus.cli.common.outcomes import ExitCode
from kingbus.cli.common.output import print_stderr, report_change, show_table
from kingbus.cli.common.progress_bar import show_progress_bar

if TYPE_CHECKING:
    from kingbus.cli.binlog.export_writer import BinlogExportSource
    from kingbus.mysql.binlog.gtid import GtidSet

_EXPORT_RESULT_COLUMNS = {"name": "FILE", "size": "SIZE", "outcome": "OUTCOME", "open": "OPEN"}


def export(
    to: Annotated[Path, typer.Option("--to", help="Directory to write to; created if missing.")],
    first: Annotated[str, typer.Option("--from", help="First file (default: the oldest).")] = "",
    last: Annotated[str, typer.Option("--until", help="Last file (default: the newest).")] = "",
    gtid: Annotated[
        str, typer.Option("--gtid", help="Export only the binlog files that contain a transaction of this GTID set.")
    ] = "",
    data_dir: Annotated[
        Path | None, typer.Option("--data-dir", help="Read a stopped node's data directory instead of a running node.")
    ] = None,
    key_file: ClusterKeyFileOption = None,
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Copy binlog files to a directory, byte-identical to the source's. Repeat the command to resume or extend an
    export. The exit code is 4 if the transactions of an accepted gap are missing between the files.
    """
    from kingbus.cli.binlog import export_writer

    gtids = _parse_gtid_option(gtid)
    require_data_dir_with_key_file(key_file, data_dir)
    with _open_binlog_export_source(admin, token_file, data_dir, key_file, channel) as source:
        files = export_writer.select_files_to_export(source, first=first, last=last, gtids=gtids)
        gaps = export_writer.files_preceded_by_gap(source, files, gtids)
        with show_progress_bar(total=sum(file.size for file in files)) as update:

            def progress(name: str, size: int) -> None:
                update(description=name, advance=size)

            done = [asdict(each) for each in export_writer.export(source, files, to, progress=progress)]
    show_table(done, _EXPORT_RESULT_COLUMNS, as_json=as_json)
    report_change(f"exported {format_count_with_noun(len(done), 'file')} to {to}", as_json=as_json)
    for file in files:
        if not file.has_all_events:
            print_stderr(f"kingbus: {file.name} is incomplete and has gaps")
    for file in gaps:
        missing = shorten_gtid_sets(str(file.missing_gtids_before), whole="kingbus binlog list --json")
        text = f"kingbus: the transactions of an accepted gap are missing before binlog file {file.name}"
        print_stderr(f"{text}: {missing}" if missing else text)
    if gaps:
        raise typer.Exit(ExitCode.NOT_EXACT)


def _parse_gtid_option(text: str) -> GtidSet | None:
    from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError

    if not text:
        return None
    with as_usage_error("--gtid:", MalformedGtidSetError):
        return GtidSet.parse(text)


@contextmanager
def _open_binlog_export_source(
    admin: str, token_file: Path | None, data_dir: Path | None, key_file: Path | None, channel: str
) -> Iterator[BinlogExportSource]:
    from kingbus.cli.binlog.file_sources import DataDirectoryBinlogFiles, RunningNodeBinlogFiles

    if data_dir is not None:
        with DataDirectoryBinlogFiles(data_dir, key_file, channel) as directory:
            yield directory
    else:
        with create_admin_client(admin, token_file) as api:
            yield RunningNodeBinlogFiles(api, channel)
