"""`kingbus source give-up`: shows the transactions that the relay has but the source lacks, and lets the relay continue
regardless.
"""

from collections.abc import Sequence
from typing import Annotated, Any, Final

import typer

from kingbus.admin.api.client import AdminApiError, AdminClient
from kingbus.base.api_types import EventData
from kingbus.base.gtid_texts import join_arguments
from kingbus.base.texts import escape_and_truncate, format_shell_arguments, quote_shell_word
from kingbus.cli.binlog.event_rows import add_rows, format_decoded_rows
from kingbus.cli.common.connection import create_admin_client, require_gtids
from kingbus.cli.common.options import DEFAULT_ADMIN_URL, AdminUrlOption, ChannelOption, TokenFileOption
from kingbus.cli.common.outcomes import UsageError, as_usage_error, ask
from kingbus.cli.common.output import format_table_cell, print_stdout

TRANSACTIONS_MAX: Final = 20
_XA_DECISIONS: Final = ("XA COMMIT", "XA ROLLBACK")
ROWS_MAX: Final = 10
"""The maximum number of changed rows that `kingbus source give-up` prints for each transaction that the
source lacks.
"""
_FETCHED_EVENTS_MAX: Final = 50
_DECODED_EVENT_BYTES_MAX: Final = 1 << 20
_LINE_CHARS_MAX: Final = 300


def give_up(
    gtid_set: Annotated[
        list[str],
        typer.Argument(
            metavar="SET", help="The GTID set that the source lacks, as named by the error in `kingbus source status`."
        ),
    ],
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show what these transactions changed.")] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask.")] = False,
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
) -> None:
    """Continue with a source that lacks these transactions of the relay and will never get them.

    The command first shows what the transactions changed, and asks. Without a terminal, it needs --yes. Replicas need
    not be rebuilt.
    """
    gtids = join_arguments(gtid_set)
    searched = _rewrite_gtids_for_binlog_search(gtids)
    with create_admin_client(admin, token_file) as api:
        require_gtids(api, channel, "giving transactions up")
        _print_lost_transactions(api, channel, searched)
        if dry_run:
            print_stdout("nothing was given up (--dry-run only shows the transactions)")
            return
        ask("Give these transactions up, and continue with a source that lacks them?", yes=yes)
        api.put_binlog_syncer_give_up({"gtid_set": gtids}, channel=channel)
    # Print the advice about `gtid_strict_mode` only for MariaDB. A `..` range identifies MariaDB, because it never
    # occurs in a MySQL GTID set.
    if ".." in searched:
        print_stdout(
            "a replica that has applied the given-up transactions stops with error 1950 in gtid_strict_mode if the "
            "source reuses their sequence numbers; switch the mode off on that replica until it has caught up: `STOP "
            "SLAVE; SET GLOBAL gtid_strict_mode=OFF; START SLAVE`"
        )
    print_stdout(
        f"gave up {escape_and_truncate(gtids, _LINE_CHARS_MAX)}: replicas that have applied these transactions keep "
        "their changes, which the source does not have"
    )


def _rewrite_gtids_for_binlog_search(text: str) -> str:
    """Rewrite a GTID set in the syntax that the binlog search expects. In a MariaDB GTID set, `0-1-9` means sequence
    numbers 1 to 9, but the search would read it as one transaction, so it becomes `0-1-1..9`.
    """
    from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError
    from kingbus.mysql.binlog.mariadb_gtid import parse_gtid

    with as_usage_error("SET:", MalformedGtidSetError):
        gtids = GtidSet.parse(text)
    if not gtids:
        raise UsageError("SET is empty", hint="kingbus source status names the GTID set that the source lacks")
    return ",".join(
        "{}-{}-1..{}".format(*gtid) if (gtid := parse_gtid(part)) else part for part in str(gtids).split(",")
    )


def _print_lost_transactions(api: AdminClient, channel: str, gtids: str) -> None:
    from kingbus.recover.mistakes.finding import search_binlog

    lines: list[dict[str, Any]] = []
    last = search_binlog(api, channel, {"gtid": gtids}, lines.append, limit=TRANSACTIONS_MAX + 1)
    found = [line["found"] for line in lines if "found" in line]
    for each in found[:TRANSACTIONS_MAX]:
        cells = [format_table_cell(each[field]) for field in ("time", "gtid", "kind", "tables")]
        print_stdout(
            escape_and_truncate("  ".join([*cells, f"rows: {format_table_cell(each['rows'])}"]), _LINE_CHARS_MAX)
        )
        for line in _describe_transaction_changes(api, channel, each):
            print_stdout(f"    {escape_and_truncate(line, _LINE_CHARS_MAX)}")
    if len(found) > TRANSACTIONS_MAX:
        option = f" --channel {channel}" if channel else ""
        print_stdout(f"and more transactions: kingbus binlog find --gtid {quote_shell_word(gtids)}{option}")
    if last["warning"]:
        print_stdout(
            "some transactions are not shown, because the relay has purged them or never stored "
            f"them: {last['warning']}"
        )


def _describe_transaction_changes(api: AdminClient, channel: str, found: dict[str, Any]) -> list[str]:
    """Return lines that show a transaction's statement and its first changed rows."""
    lines = [" ".join(found["statement"].split())] if found["statement"] else []
    if found["rows"] == 0 and found["kind"]:
        return lines
    file, start = found["file"], found["position"]
    try:
        listed = api.get_binlog_events(file=file, from_=start, limit=_FETCHED_EVENTS_MAX, channel=channel)
    except AdminApiError as error:
        if error.status != 404:
            raise
        return [*lines, f"the rows are not shown: {file} is only in the archive"]
    if found["rows"] == 0:
        return lines or _describe_other_statement(listed, start + found["size"])
    end = start + min(found["size"], _DECODED_EVENT_BYTES_MAX)
    events: list[dict[str, Any]] = [dict(each) for each in listed if each["end_position"] <= end]
    add_rows(api, channel, file, events)
    rows = [line for each in events for line in format_decoded_rows(each)][:ROWS_MAX]
    if len(rows) < (found["rows"] or 0):
        more = "kingbus binlog events " + format_shell_arguments(file, rows=True, **{"from": start}, channel=channel)
        rows.append(f"more rows: {more}")
    return lines + rows


def _describe_other_statement(events: Sequence[EventData], end: int) -> list[str]:
    """Show the statement of a transaction without a change of its own, such as an XA ROLLBACK."""
    texts = [each["info"] for each in events if each["event_type"] == "Query" and each["end_position"] <= end]
    return [
        f"{text}: decides on the rows of an earlier XA PREPARE" if text.startswith(_XA_DECISIONS) else text
        for text in texts
        if text not in {"BEGIN", "COMMIT"}
    ]
