"""Prints the output of commands as lines, tables or JSON."""

import json
import sys
from collections.abc import Mapping, Sequence

from kingbus.base.gtid_texts import shorten_gtid_sets
from kingbus.base.texts import escape_to_one_line


def print_stdout(*lines: str) -> None:
    """Print lines to stdout. A line break within a line is escaped, because it may come from an untrusted name."""
    sys.stdout.write("".join(f"{escape_to_one_line(line)}\n" for line in lines))


def print_prose(*lines: str, whole: str = "--json") -> None:
    """Print sentences for people, with long GTID sets shortened outside commands. `whole` says where they are whole."""
    print_stdout(*(shorten_gtid_sets(line, whole=whole) for line in lines))


def print_stderr(text: str) -> None:
    """Print a message to stderr as one line."""
    sys.stderr.write(escape_to_one_line(text.replace("\n", " ")) + "\n")


def report_change(text: str, *, as_json: bool = False) -> None:
    """Print a confirmation such as "added channel x" to stderr, so that it does not mix with a table or secret on
    stdout. Print nothing with --json.
    """
    if not as_json:
        print_stderr(text)


def format_channel_suffix(channel: str) -> str:
    """Return " of channel NAME" for a message, or "" for the default channel."""
    return f" of channel {channel}" if channel else ""


def show_json(data: object) -> None:
    """Print data to stdout as JSON. No further escaping is needed, because JSON escapes everything but
    printable ASCII.
    """
    sys.stdout.write(json.dumps(data, indent=2) + "\n")


def format_table_cell(value: object) -> str:
    """Format a value for a table or a field list, with "-" for empty values and "yes" or "no" for booleans."""
    match value:
        case None:
            return "-"
        case True:
            return "yes"
        case False:
            return "no"
        case list():
            return ", ".join(map(str, value)) or "-"
        case dict():
            return ", ".join(f"{key} {format_table_cell(each)}" for key, each in value.items()) or "-"
        case _:
            return str(value) or "-"


def _format_short_cell(value: object) -> str:
    return escape_to_one_line(shorten_gtid_sets(format_table_cell(value))).replace("\t", "\\t")


def show_table(rows: Sequence[Mapping[str, object]], columns: dict[str, str], *, as_json: bool = False) -> None:
    """Print a table, with long GTID sets shortened; `columns` maps each field to its heading. With `as_json`, print
    the rows as JSON instead.
    """
    if as_json:
        show_json(rows)
        return
    lines = [list(columns.values())]
    lines += [[_format_short_cell(row.get(field)) for field in columns] for row in rows]
    widths = [max(len(line[i]) for line in lines) for i in range(len(columns))]
    for line in lines:
        print_stdout("  ".join(text.ljust(width) for text, width in zip(line, widths, strict=True)).rstrip())


def show_binlog_files(files: Sequence[Mapping[str, object]], columns: dict[str, str]) -> None:
    """Print a table of binlog files, with columns for connectors' names and accepted gaps if there are any."""
    if any(each.get("connector_name") not in {None, each["name"]} for each in files):
        columns = columns | {"connector_name": "FOR CONNECTORS"}
    gaps = [each.get("missing_before") or ("an accepted gap" if each.get("follows_gap") else None) for each in files]
    rows = [{**each, "missing_before": gap} for each, gap in zip(files, gaps, strict=True)]
    show_table(rows, columns | ({"missing_before": "MISSING BEFORE"} if any(gaps) else {}))


def show_fields(fields: Mapping[str, object]) -> None:
    """Print one name and its value per line, with the values aligned and long GTID sets shortened."""
    width = max((len(key) for key in fields), default=0)
    for key, value in fields.items():
        print_prose(f"{key.ljust(width)}  {format_table_cell(value)}")
