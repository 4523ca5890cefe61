"""Formats `--help`, grouping subcommands by purpose and listing the most common options first.

Subcommands and options that are missing from their `Group`'s tables are still shown, after the listed ones.
"""

import shutil
import textwrap
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from kingbus.cli.command_line import Group

OTHER_COMMANDS_HEADING: Final = "Other commands"
_CONNECTION_OPTION_NAMES: Final = ("--admin", "--token-file", "--ca", "--cert", "--key")
_HELP_WIDTH_MIN: Final = 36
_OPTION_COLUMN_WIDTH_MAX: Final = 30
_HelpRowsByName = dict[str, tuple[str, str]]


def add_help_sections(command: Any, group: Group | None, common_options: str = "") -> Any:
    """Make `--help` of a command and all its subcommands group the options and subcommands under headings."""
    command.format_help = partial(_write_help_at_terminal_width, command.format_help)
    command.format_options = partial(_write_help_sections, command, group, common_options)
    if group is not None:
        for name, each in command.commands.items():
            inner = group.members.get(name)
            add_help_sections(each, inner if isinstance(inner, Group) else None, group.common_options.get(name, ""))
    return command


def _write_help_at_terminal_width(write_help: Callable[[Any, Any], None], context: Any, formatter: Any) -> None:
    """Write the help within the terminal's width; typer alone never wraps below 50 columns."""
    columns = shutil.get_terminal_size().columns
    formatter.width = min(formatter.width, max(columns - 2, _HELP_WIDTH_MIN))
    write_help(context, formatter)


def _write_help_sections(command: Any, group: Group | None, common_options: str, context: Any, formatter: Any) -> None:
    options = {
        parameter.opts[0]: record
        for parameter in command.get_params(context)
        if (record := parameter.get_help_record(context)) is not None
    }
    arguments = _pop_help_rows(options, [name for name in options if not name.startswith("-")])
    # List --token-file and similar options under the heading for reaching the cluster only if the command has --admin.
    # In `kingbus run`, for example, --token-file configures the node itself.
    connection = _pop_help_rows(options, list(_CONNECTION_OPTION_NAMES)) if "--admin" in options else {}
    everyday = _pop_help_rows(options, common_options.split())
    column_max = min(_OPTION_COLUMN_WIDTH_MAX, formatter.width * 2 // 5)
    for title, rows in (
        ("Arguments", arguments),
        ("Options", everyday),
        ("More options" if everyday else "Options", options),
        ("Reaching the cluster (not needed after kingbus login)", connection),
    ):
        if rows:
            with formatter.section(title):
                formatter.write_dl(list(rows.values()), col_max=column_max)
    if group is not None:
        _write_subcommands_section(command.commands, group.headings, formatter)


def _write_subcommands_section(subcommands: Mapping[str, Any], headings: Mapping[str, str], formatter: Any) -> None:
    """Write the "Commands:" section of `--help`: each subcommand under its heading from `headings`, with the first
    paragraph of its help.

    Scripts find the subcommands by taking each word after "Commands:" that is indented by two spaces. This section must
    therefore come last, and its headings are indented by only one space.
    """
    rows = {
        name: (name, " ".join((subcommand.help or "").partition("\n\n")[0].split()))
        for name, subcommand in subcommands.items()
        if not subcommand.hidden
    }
    column = max(map(len, rows)) + 4
    sections: dict[str, _HelpRowsByName] = {}
    for name, title in headings.items():
        sections.setdefault(title, {}).update(_pop_help_rows(rows, [name]))
    blocks = []
    for title, section in (sections | {OTHER_COMMANDS_HEADING: rows}).items():
        lines = [
            textwrap.fill(
                description or "-",
                formatter.width,
                initial_indent=f"  {name}".ljust(column),
                subsequent_indent=" " * column,
                break_long_words=False,
                break_on_hyphens=False,
            )
            for name, description in section.values()
        ]
        if lines:
            blocks.append("\n".join([f" {title}", *lines]))
    formatter.write("\nCommands:\n" + "\n\n".join(blocks) + "\n")


def _pop_help_rows(rows: _HelpRowsByName, names: list[str]) -> _HelpRowsByName:
    """Remove the `--help` rows of the named options or subcommands from `rows`, and return them in the order of
    `names`. Unknown names are ignored.
    """
    return {name: rows.pop(name) for name in names if name in rows}
