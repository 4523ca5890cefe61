"""Defines the options (--from, --to, --table, --connection) with which commands such as `kingbus recover undo` select
transactions, and formats a summary of the selection.
"""

import sys
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Annotated, Final

import typer

from kingbus.base.texts import escape_to_one_line, format_and_n_more_suffix, format_count_with_noun
from kingbus.cli.common import option_values
from kingbus.cli.common.errors import UsageError
from kingbus.recover.mistakes.summary import SelectionSummary

if TYPE_CHECKING:
    from kingbus.mysql.binlog.gtid import GtidSet

_LISTED_NAMES_MAX: Final = 10

TableFilterOption = Annotated[
    str | None,
    typer.Option(
        "--table", help="Select transactions that changed one of these tables: 'DB.TABLE,DB.PREFIX*,!DB.EXCLUDED'."
    ),
]
FromTimeOption = Annotated[
    str | None, typer.Option("--from", help="Select transactions committed at this time or later.")
]
ToTimeOption = Annotated[
    str | None, typer.Option("--to", help="Select transactions committed at this time or earlier.")
]
ConnectionIdOption = Annotated[
    int | None,
    typer.Option(
        "--connection",
        metavar="ID",
        parser=option_values.parse_connection_id,
        help="Select transactions made by this connection to the source, as CONNECTION_ID() shows it.",
    ),
]


def format_utc_time(moment: datetime) -> str:
    return moment.astimezone(UTC).isoformat().replace("+00:00", "Z")


def build_binlog_search_conditions(
    since: str | None, until: str | None, table: str | None, connection: int | None, *, prefix: str = "--"
) -> dict[str, str]:
    """Validate the --from, --to, --table and --connection options, and return the given options as conditions for a
    binlog search, with times in UTC. `prefix` is prepended to option names in error messages. Raises UsageError.
    """
    given = {"from": since, "to": until, "table": table, "connection": connection}
    texts = {name: str(value) for name, value in given.items() if value is not None}
    if not texts:
        return {}
    from kingbus.recover.search.question import SearchOptionError, SearchRequest

    for name, text in texts.items():
        # Refuse an empty option value, which may come from an unset shell variable. Ignoring that filter would select
        # more transactions than the user intended.
        if not text.strip():
            raise UsageError(f"{prefix}{name} is empty")
        if name in {"from", "to"}:
            texts[name] = format_utc_time(option_values.parse_time_option(f"{prefix}{name}", text))
    try:
        SearchRequest(texts, limit=1)
    except SearchOptionError as error:
        raise UsageError(f"{prefix}{error}", hint=error.hint) from error
    return texts


def parse_gtid_arguments(texts: Sequence[str], option: str) -> GtidSet:
    """Parse GTIDs and GTID sets into one set. The argument `-` reads them from stdin, because a command line has a
    limited length.
    """
    from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError
    from kingbus.recover.search.question import SELECTED_TRANSACTIONS_MAX, transactions

    found = GtidSet()
    for text in texts:
        try:
            named = transactions(",".join(sys.stdin.read().split()) if text == "-" else text)
        except (MalformedGtidSetError, UnicodeError) as error:
            raise UsageError(f"{option}: {error}") from error
        # Refuse an empty GTID set, which may come from an unset variable in a script.
        if not named:
            raise UsageError(f"{option}: {text!r} names no transaction")
        found.update(named)
    if found.count() > SELECTED_TRANSACTIONS_MAX:
        raise UsageError(f"{option}: at most {SELECTED_TRANSACTIONS_MAX:,} transactions can be named at once")
    return found


def format_selection_summary(summary: SelectionSummary) -> Iterator[str]:
    """Yield the lines that summarize the transactions selected for an undo or a recovery: their count, commit times,
    connections, tables and rows. Yield nothing if no transaction was selected.
    """
    if not summary.transactions:
        return
    connections = [
        (
            f"{each['connection']} at server {each['server_id']}"
            if each["connection"]
            else f"unknown at server {each['server_id']}, whose binlog does not name the connection"
        )
        + f" ({format_count_with_noun(each['transactions'] or 0, 'transaction')})"
        for each in summary.connections
    ]
    tables = [f"{escape_to_one_line(table)} ({count:,})" for table, count in summary.tables.items()]
    rows = [f"{count:,} {kind.removesuffix('e')}ed" for kind, count in summary.rows.items()]
    if summary.uncounted:
        rows.append(f"unknown in {format_count_with_noun(summary.uncounted, 'transaction')}")
    times = " to ".join(dict.fromkeys(each or "unknown" for each in (summary.first, summary.last)))
    fields: Mapping[str, str] = {
        "committed": times,
        "connections": _format_truncated_name_list(connections, summary.connection_count),
        "tables": _format_truncated_name_list(tables, len(tables)),
        "rows": ", ".join(rows),
    }
    yield f"Selected: {format_count_with_noun(summary.transactions, 'transaction')}"
    yield from (f"  {name:<11}  {text or 'none'}" for name, text in fields.items())


def _format_truncated_name_list(names: Sequence[str], count: int) -> str:
    return ", ".join(names[:_LISTED_NAMES_MAX]) + format_and_n_more_suffix(count - _LISTED_NAMES_MAX)
