"""`kingbus binlog find`: finds transactions, for instance those that changed a table, and suggests what to do next."""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from kingbus.admin.api.client import AdminApiError, AdminClient
from kingbus.base.errors import KingbusError
from kingbus.base.texts import quote_shell_words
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
    is_explicit_admin_url,
)
from kingbus.cli.common.outcomes import ExitCode, UsageError
from kingbus.cli.common.output import print_stderr, print_stdout, report_change, show_json, show_table
from kingbus.cli.common.progress_bar import show_progress_bar
from kingbus.cli.common.trust import current_https_options
from kingbus.recover.commands.options import (
    ConnectionIdOption,
    FromTimeOption,
    TableFilterOption,
    ToTimeOption,
    format_utc_time,
)

if TYPE_CHECKING:
    from kingbus.relay.log.served_rows import ReadableBinlog


DEFAULT_RESULT_LIMIT: Final = 1000
_SHOWN_STATEMENT_CHARS: Final = 80
_SOURCE_QUERY_SECONDS_MAX: Final = 3.0
_TRANSACTION_TABLE_COLUMNS: Final = {
    "time": "TIME",
    "gtid": "GTID",
    "file": "FILE",
    "position": "POS",
    "size": "SIZE",
    "connection": "CONN",
    "kind": "KIND",
    "tables": "TABLES",
    "rows": "ROWS",
    "statement": "STATEMENT",
}

_ROW_CHANGE_KINDS: Final = frozenset({"insert", "update", "delete"})


def find(
    table: TableFilterOption = None,
    kind: Annotated[str, typer.Option("--kind", help="The kind of change: ddl, insert, update or delete.")] = "",
    gtid: Annotated[str, typer.Option("--gtid", help="Find only the transactions in this GTID set.")] = "",
    statement: Annotated[
        str,
        typer.Option(
            "--statement", help="Find statements that contain this text; case, quotes and spacing are ignored."
        ),
    ] = "",
    time: Annotated[
        str, typer.Option("--time", help="Show the last transaction up to this time, and the first one after it.")
    ] = "",
    since: FromTimeOption = None,
    until: ToTimeOption = None,
    connection: ConnectionIdOption = None,
    min_rows: Annotated[
        int | None,
        typer.Option(
            "--min-rows",
            parser=option_values.parse_positive_count,
            help="Find transactions that changed at least this many rows, counting only --table and --kind if given.",
        ),
    ] = None,
    limit: Annotated[
        int | None,
        typer.Option(
            "--limit",
            parser=option_values.parse_positive_count,
            help=f"Stop after this many transactions (default: {DEFAULT_RESULT_LIMIT}).",
        ),
    ] = None,
    data_dir: Annotated[
        Path | None,
        typer.Option("--data-dir", help="Search a stopped node's data directory instead of a running node."),
    ] = None,
    key_file: ClusterKeyFileOption = None,
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Find transactions in the relay's binlog files and the archive by time, GTID, table, connection, statement or
    size.

    The exit code is 4 if the search may have missed a transaction.
    """
    from kingbus.recover.search.limits import may_have_missed, read_search_warning_codes

    require_data_dir_with_key_file(key_file, data_dir)
    texts = {"time": time, "from": since, "to": until}
    times = {name: parse_time_option(f"--{name}", text) if text else None for name, text in texts.items()}
    given = {"table": table or "", "kind": kind, "gtid": gtid, "statement": statement}
    given |= {name: format_utc_time(found) for name, found in times.items() if found is not None}
    given |= {"min_rows": str(min_rows or ""), "connection": str(connection or "")}
    given = {name: text for name, text in given.items() if text}
    transactions: list[dict[str, Any]] = []
    most, primary = limit or DEFAULT_RESULT_LIMIT, ""
    with show_progress_bar() as update:

        def take(line: Mapping[str, Any]) -> None:
            if "found" in line:
                transactions.append(line["found"])
            elif "size" in line:
                update(completed=line["read"], total=line["size"])

        if data_dir is not None:
            last = _search_binlog_in_data_directory(data_dir, key_file, channel, given, most, take)
        else:
            with create_admin_client(admin, token_file) as api:
                last = _search_binlog_via_admin_api(api, channel, given, most, take)
                primary = _ask_for_source_address(api, channel) if transactions else ""
    if as_json:
        show_json(transactions)
    else:
        for name, found in times.items():
            if found is not None:
                print_stdout(f"{name} {found.isoformat(sep=' ')} is {format_utc_time(found)}")
        _print_transactions(transactions)
    if last["warning"]:
        print_stderr(f"kingbus: {last['warning']}")
    if last["is_cut"]:
        print_stderr(f"kingbus: stopped after {most}; there may be more transactions, so raise --limit")
    other = admin if is_explicit_admin_url(admin) else ""
    options = {"--channel": channel, "--admin": other, "--token-file": token_file, **current_https_options()}
    if data_dir is None and (advice := suggest_follow_up_command(transactions, options, primary)):
        report_change(advice, as_json=as_json)
    if (last["is_cut"] and limit is None) or may_have_missed(read_search_warning_codes(last), given):
        raise typer.Exit(ExitCode.NOT_EXACT)


def _ask_for_source_address(api: AdminClient, channel: str) -> str:
    """Return the source's address, or "" if no leader tells it: a search needs no leader."""
    try:
        status = api.get_binlog_syncer_status(channel=channel, seconds=_SOURCE_QUERY_SECONDS_MAX)
    except KingbusError:
        return ""
    return status.get("current_addr") or status.get("mysql_addr") or ""


def _search_binlog_via_admin_api(
    api: AdminClient, channel: str, given: Mapping[str, str], limit: int, take: Callable[[Any], object]
) -> dict[str, Any]:
    """Search the binlog through a running node's admin API. Pass each streamed reply (a found transaction or a progress
    update) to `take`, and return the final summary. Raises UsageError for invalid search options.
    """
    from kingbus.recover.mistakes.finding import search_binlog

    try:
        return search_binlog(api, channel, given, take, limit=limit)
    except AdminApiError as error:
        if error.status == 400:
            raise UsageError(str(error), hint=error.hint) from error
        raise


def _search_binlog_in_data_directory(
    data_dir: Path,
    key_file: Path | None,
    channel: str,
    given: Mapping[str, str],
    limit: int,
    take: Callable[[Mapping[str, Any]], None],
) -> dict[str, Any]:
    """Search the binlog in a stopped node's data directory, pass the results to `take`, and return the summary."""
    import trio

    from kingbus.cli.binlog.file_sources import DataDirectoryBinlogFiles
    from kingbus.recover.search.limits import warnings_as_json
    from kingbus.recover.search.question import SearchOptionError, SearchRequest, run_search_request

    async def take_all(lines: Sequence[Mapping[str, Any]]) -> None:
        for line in lines:
            take(line)

    try:
        question = SearchRequest(given, limit=limit, min_rows=int(given.get("min_rows", 0)))
    except SearchOptionError as error:
        raise UsageError(str(error), hint=error.hint) from error

    async def search_binlog(log: ReadableBinlog) -> dict[str, Any]:
        answered = await run_search_request(log, question, take_all)
        stopped = "only what this node received before it stopped was searched, not the archive"
        last = warnings_as_json(answered.search_warnings)
        warnings = [stopped if answered.is_empty else "", last["warning"]]
        return last | {"is_cut": answered.is_cut, "warning": "; ".join(filter(None, warnings))}

    with DataDirectoryBinlogFiles(data_dir, key_file, channel) as directory:
        return trio.run(search_binlog, directory.log)


def _print_transactions(transactions: list[dict[str, Any]]) -> None:
    if not transactions:
        print_stderr("kingbus: nothing found")
        return
    columns = (
        {"side": "SIDE", **_TRANSACTION_TABLE_COLUMNS} if "side" in transactions[0] else _TRANSACTION_TABLE_COLUMNS
    )
    if not any(each.get("connection") for each in transactions):
        columns = {name: title for name, title in columns.items() if name != "connection"}
    # Show the XA column only if an XA transaction was found.
    if any(each.get("xa") for each in transactions):
        columns = {**columns, "xa": "XA"}
        columns["statement"] = columns.pop("statement")
    for each in transactions:
        text = " ".join((each["statement"] or "").split())
        is_long = len(text) > _SHOWN_STATEMENT_CHARS
        each["statement"] = text[:_SHOWN_STATEMENT_CHARS] + "…" if is_long else text
    show_table(transactions, columns)


def suggest_follow_up_command(
    transactions: Sequence[Mapping[str, Any]], options: Mapping[str, object], primary: str = ""
) -> str:
    """Return a hint with a follow-up command for the last transaction that `kingbus binlog find` listed: a dry run of
    `kingbus recover undo`, or `kingbus recover plan`. Return "" if there is no transaction with a GTID.

    The `options` that are set, such as --admin and --channel, are repeated in the suggested command. An undo is aimed
    at `primary`, if known. A restored backup is on another server.
    """
    if not transactions or not transactions[-1]["gtid"]:
        return ""
    last = transactions[-1]
    which = "it" if len(transactions) == 1 else "the last one"
    has_rows = last["rows"] and _ROW_CHANGE_KINDS.issuperset(last["changes"]) and not last.get("xa")
    target = "HOST:PORT"
    if has_rows and "side" not in last:
        target = primary or target
        line = f"To see what undoing {which} would do: kingbus recover undo"
    elif last.get("side") == "before":
        line = f"To bring a restored backup up to {which}: kingbus recover plan --after"
    else:
        line = f"To bring a restored backup to just before {which}: kingbus recover plan --before"
    words = [last["gtid"], "--target", target, "--as", "USER"]
    words += [word for name, value in options.items() if value for word in (name, str(value))]
    return f"{line} {quote_shell_words(words)}"
