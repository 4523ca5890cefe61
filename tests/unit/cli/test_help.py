"""The help of every group lists its commands by purpose, each with its whole description."""

import re
from collections.abc import Iterator
from typing import Any

import pytest
import typer

from kingbus.cli import features
from kingbus.cli.command_line import Group
from kingbus.cli.common.help_sections import OTHER_COMMANDS_HEADING, add_help_sections
from kingbus.cli.main import command_tree, run_cli_command


def _groups(group: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    yield path, group
    for name, command in group.commands.items():
        if hasattr(command, "commands"):
            yield from _groups(command, f"{path} {name}".lstrip())


def _names_by_heading(path: str) -> dict[str, list[str]]:
    line = features.registered()
    found: dict[str, list[str]] = {}
    for name, heading in (line.group(path) if path else line).headings.items():
        found.setdefault(heading, []).append(name)
    return found


def test_every_command_belongs_to_exactly_one_help_section() -> None:
    for path, group in _groups(command_tree()):
        listed = [name for names in _names_by_heading(path).values() for name in names]
        assert sorted(listed) == sorted(name for name, command in group.commands.items() if not command.hidden)


@pytest.mark.parametrize("columns", [200, 80, 60, 44])
def test_group_help_shows_untruncated_descriptions_under_section_headings(
    columns: int, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("COLUMNS", str(columns))
    for path, group in _groups(command_tree()):
        assert run_cli_command([*path.split(), "--help"]) == 0
        text = capsys.readouterr().out
        assert max(map(len, text.splitlines())) <= min(columns, 80), text
        listing = text.partition("\nCommands:\n")[2]
        expected = []
        for purpose, names in _names_by_heading(path).items():
            expected += purpose.split()
            for name in names:
                expected += [name, *group.commands[name].help.partition("\n\n")[0].split()]
        assert listing.split() == expected
        # This is how a program finds the commands.
        found = re.findall(r"^  (\S+)", listing, re.MULTILINE)
        assert found == [name for names in _names_by_heading(path).values() for name in names]


def test_command_without_a_help_section_is_still_listed() -> None:
    app = typer.Typer(rich_markup_mode=None)
    app.command("status", help="Show the state.")(lambda: None)
    app.command("novel", help="Do something new.")(lambda: None)
    known = Group("")
    known.list_in_help({"Look": "status"})
    group = add_help_sections(typer.main.get_command(app), known)
    assert group.get_help(typer.Context(group)).endswith(f" {OTHER_COMMANDS_HEADING}\n  novel   Do something new.")
