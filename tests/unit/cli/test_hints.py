"""Whatever a message tells people to type exists."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import typer

import kingbus
from kingbus.cli.main import app
from kingbus.cli.trust import add_options

PACKAGE = Path(kingbus.__file__).parent
COMMANDS = add_options(typer.main.get_command(app))
OPTION = re.compile(r"(?<![\w-])--[a-z][a-z-]*\b")
NOT_TYPED = frozenset({"kingbus cluster key", "kingbus cluster CA"})
"""Begins like a command and is none: what the key's check is made of, and an authority's name."""
OTHER_PROGRAMS = ("gcloud ",)


def texts(tree: ast.AST) -> Iterator[tuple[int, str]]:
    """Every text but docstrings, with X for what is put in; parts of an f-string are one text."""
    skipped: set[int] = set()
    for node in ast.walk(tree):
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            skipped.add(id(node.value))
        elif isinstance(node, ast.JoinedStr):
            skipped.update(map(id, node.values))
            parts = [getattr(part, "value", "") for part in node.values]
            yield node.lineno, "".join(part if isinstance(part, str) else "X" for part in parts)
        elif isinstance(node, ast.Constant) and id(node) not in skipped:
            yield node.lineno, node.value if isinstance(node.value, str) else ""


def options(command: object) -> set[str]:
    """Of a command, or of all below a group."""
    found = {name for each in command.params for name in (*each.opts, *each.secondary_opts)}
    found.add("--help")
    for below in getattr(command, "commands", {}).values():
        found |= options(below)
    return found


def problems(text: str) -> Iterator[str]:
    """Commands and options that the text names and that do not exist."""
    before, *named = re.split(r"\bkingbus (?=[a-z])", text)
    for option in OPTION.findall(before):
        if option not in options(COMMANDS):
            yield option
    for sentence in named:
        command, words = COMMANDS, [word.strip("`.,;:()") for word in sentence.split()]
        while words and words[0] in getattr(command, "commands", {}):
            command = command.commands[words.pop(0)]
        if command is COMMANDS:
            continue  # the program is spoken of, not a command of it
        if getattr(command, "commands", {}):
            yield f"kingbus {sentence}"
        for option in OPTION.findall(" ".join(words)):
            if option not in options(command):
                yield f"{command.name} {option}"


def test_what_messages_name_exists() -> None:
    """Commands as they are typed, and options of the command that they follow."""
    found = [
        (f"{path.relative_to(PACKAGE)}:{line}", wrong)
        for path in sorted(PACKAGE.rglob("*.py"))
        for line, text in texts(ast.parse(path.read_text()))
        if text not in NOT_TYPED and not text.startswith(OTHER_PROGRAMS)
        for wrong in problems(text)
    ]
    assert found == []


def test_a_wrong_hint_is_noticed() -> None:
    """An option of another command, and a command that is none."""
    assert list(problems("stop it: kingbus source stop --channel X")) == []
    assert list(problems("kingbus source start --addr X")) == ["start --addr"]
    assert list(problems("say --nowhere")) == ["--nowhere"]
    assert list(problems("see kingbus source begin")) == ["kingbus source begin"]
