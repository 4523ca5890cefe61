"""`kingbus binlog ...`: lists a node's binlog files and their events, purges files, and copies them to disk,
byte-identical to the source's.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from kingbus.admin.api.client import AdminApiError, AdminClient
from kingbus.base.api_types import PurgeBinlogs
from kingbus.base.gtid_texts import shorten_gtid_sets
from kingbus.base.texts import format_count_with_noun
from kingbus.cli.binlog.event_rows import add_rows, format_decoded_rows
from kingbus.cli.common import option_values
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.option_values import parse_time_option, require_data_dir_with_key_file
from kingbus.cli.common.options import (
    DEFAULT_ADMIN_URL,
    AdminUrlOption,
    ChannelOption,
    ClusterKeyFileOption,
    JsonOutputOption,
    TokenFileOption,
)
from kingbus.cli.common.outcomes import ExitCode, UsageError, as_usage_error, ask
from kingbus.cli.common.output import (
    format_channel_suffix,
    print_prose,
    print_stderr,
    print_stdout,
    report_change,
    show_binlog_files,
    show_json,
    show_table,
)
from kingbus.cli.common.progress_bar import show_progress_bar

if TYPE_CHECKING:
    from kingbus.cli.binlog.export_writer import BinlogExportSource
    from kingbus.mysql.binlog.gtid import GtidSet


REPLICAS_IN_PURGE_WARNING_MAX = 20
"""Before `kingbus binlog purge` deletes files, it warns about the replicas that still need them. At most this many
replicas are named.
"""

_FILE_COLUMNS = {
    "name": "FILE",
    "size": "SIZE",
    "epoch": "EPOCH",
    "complete": "COMPLETE",
    "archived": "ARCHIVED",
    "first_time": "FIRST",
    "last_time": "LAST",
    "last_received": "RECEIVED",
    "source_name": "AT ITS SERVER",
    "is_of_current_source": "CURRENT SOURCE",
}
_EVENT_COLUMNS = {
    "position": "POS",
    "event_type": "EVENT",
    "server_id": "SERVER ID",
    "end_position": "END",
    "info": "INFO",
}

_EXPORT_RESULT_COLUMNS = {"name": "FILE", "size": "SIZE", "outcome": "OUTCOME", "open": "OPEN"}


def list_files(
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """List the binlog files that a node holds.

    Each file is shown with its name at the server that wrote it, and with whether that server is the current source. A
    reader that moves back to the source needs that name.
    """
    with create_admin_client(admin, token_file) as api:
        files = api.get_binlog_files(gtids=as_json, channel=channel)
    show_json(files) if as_json else show_binlog_files(files, _FILE_COLUMNS)


def purge(
    to: Annotated[str, typer.Option("--to", help="The first file to keep.")] = "",
    before: Annotated[
        str, typer.Option("--before", help="Purge files last written before this time (UTC if it has no zone).")
    ] = "",
    yes: Annotated[
        bool,
        typer.Option("--yes", help="Purge without confirmation, even if disconnected replicas still need the files."),
    ] = False,
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Purge binlog files on all members, except the files that replicas are reading.

    The command warns about disconnected replicas that still need one of the files, and about a time without a zone if
    this machine is not on UTC. It then asks for confirmation, and without a terminal it needs --yes.
    """
    if bool(to) == bool(before):
        raise UsageError("give either --to FILE or --before TIME")
    is_ambiguous = bool(before) and _warn_of_two_readings(before)
    # If the --before time cannot be parsed here, send the text to the node unchanged; the node then reports the error.
    with suppress(UsageError):
        before = before and parse_time_option("--before", before, UTC).isoformat()
    until: PurgeBinlogs = {"to": to} if to else {"before": before}
    with create_admin_client(admin, token_file) as api:
        is_needed = _warn_of_replicas_needing_files(api, channel, until)
        if is_needed or is_ambiguous:
            ask("Purge nevertheless?", yes=yes)
        files = api.post_binlog_purge(until, gtids=as_json, channel=channel)
    if note := warning_about_unpurged_files(to, [each["name"] for each in files]):
        print_stderr(f"kingbus: warning: {note}")
    show_json(files) if as_json else show_binlog_files(files, _FILE_COLUMNS)
    start = f"now begins with {files[0]['name']}" if files else "has no files"
    report_change(f"the log{format_channel_suffix(channel)} {start}", as_json=as_json)


def warning_about_unpurged_files(to: str, files: Sequence[str]) -> str:
    """Return a warning if `kingbus binlog purge --to` left older binlog files in place because they are still being
    read; otherwise return "". `files` are the names of the remaining files, oldest first.
    """
    if not to or not files or files[0] == to:
        return ""
    return (
        f"{files[0]} and later files stay and were not purged, because a replica, a recovery or "
        "the archive is reading them"
    )


def _warn_of_two_readings(text: str) -> bool:
    """Warn and return True if the time of --before means another moment in this machine's zone than in UTC."""
    from kingbus.base.inputs.times import LocalTimeZone, TimeParseError, parse_time

    now = datetime.now(UTC)
    try:
        taken = parse_time(text, zone=UTC, now=now).astimezone(UTC)
    except TimeParseError:
        return False
    try:
        local = parse_time(text, zone=LocalTimeZone(), now=now)
    except TimeParseError:
        other = "In this machine's zone it is no single moment"
    else:
        if local.astimezone(UTC) == taken:
            return False
        other = (
            f"As local time, which `binlog find` and `recover` assume, it would be {local.astimezone(UTC):%F %T} UTC; "
            f"for that, give --before {local.isoformat()}"
        )
    print_stderr(f"kingbus: warning: --before has no time zone, and is taken for {taken:%F %T} UTC. {other}")
    return True


def _warn_of_replicas_needing_files(api: AdminClient, channel: str, until: PurgeBinlogs) -> bool:
    """Before `kingbus binlog purge`, print a warning for each disconnected replica that still needs a binlog file that
    would be deleted. Return True if there are such replicas, or if the cluster cannot tell right now.
    """
    try:
        lost = api.get_binlog_purge(to=until.get("to"), before=until.get("before"), channel=channel)
    except AdminApiError as error:
        if not error.status:
            raise
        if error.status != 503:
            # Skip the warning about replicas that need the purged files. The purge request itself will fail with the
            # same error.
            return False
        print_stderr(f"kingbus: warning: replicas may still need these files: {error}")
        return True
    for replica in lost[:REPLICAS_IN_PURGE_WARNING_MAX]:
        name = " ".join(filter(None, (replica["host"], replica["uuid"])))
        print_stderr(
            f"kingbus: warning: replica {name}, last seen {replica['last_seen']}, was reading a "
            "purged file: it must be rebuilt if it lacks any of that file's transactions"
        )
    if len(lost) > REPLICAS_IN_PURGE_WARNING_MAX:
        print_stderr(
            f"kingbus: warning: and {len(lost) - REPLICAS_IN_PURGE_WARNING_MAX} more replicas were reading a file that "
            "is being purged"
        )
    return bool(lost)


def events(
    file: Annotated[str, typer.Argument(help="Name of the file, as in `kingbus binlog list`.")],
    position: Annotated[
        int, typer.Option("--from", parser=option_values.parse_integer_option, help="Position of the first event.")
    ] = 4,
    limit: Annotated[
        int, typer.Option("--limit", parser=option_values.parse_integer_option, help="Maximum number of events.")
    ] = 100,
    rows: Annotated[bool, typer.Option("--rows", help="Decode the rows of row events.")] = False,
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """List the events of a file, as SHOW BINLOG EVENTS does."""
    with create_admin_client(admin, token_file) as api:
        listed = api.get_binlog_events(file=file, from_=position, limit=limit, channel=channel)
        found: list[dict[str, Any]] = [dict(each) for each in listed]
        if rows and listed:
            add_rows(api, channel, listed[0]["file"], found)
        following = []
        if len(listed) == limit:
            following = api.get_binlog_events(file=file, from_=listed[-1]["position"], limit=2, channel=channel)[1:]
    if as_json:
        show_json(found)
    elif rows:
        for event in found:
            print_prose("  ".join(str(event[field]) for field in _EVENT_COLUMNS).rstrip())
            print_stdout(*(f"    {line}" for line in format_decoded_rows(event)))
    else:
        show_table(found, _EVENT_COLUMNS)
    if following:
        print_stderr(
            f"kingbus: stopped after {limit} events; raise --limit, or go on with --from {following[0]['position']}"
        )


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
