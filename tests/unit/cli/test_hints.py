"""Whatever a message tells people to type exists."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import kingbus
from tests.support.cli.hints import problems

PACKAGE = Path(kingbus.__file__).parent
NOT_TYPED = frozenset({"kingbus cluster key", "kingbus cluster CA", "kingbus source XX X"})
"""Begins like a command and is none: what the key's check is made of, an authority's name, and the pattern of
`Account.command`, whose calls are checked instead.
"""
OF_OTHER_PROGRAMS = {
    PACKAGE / "recover/run/copy_back.py",
    PACKAGE / "setup/install/machine.py",
    PACKAGE / "cli/chart_hook/__main__.py",
    PACKAGE / "cli/chart_hook/release.py",
}
"""They put together commands of mysql, mysqldump, useradd, systemctl and kubectl, or are a program of their own."""
OTHER_PROGRAMS = (
    "gcloud ",
    "fetch it again ",
    "fetch the files ",
    "has no primary key, ",
    "take the dump with ",
    "the dump does not show ",
)
"""How texts begin whose options are those of gcloud, mysqlbinlog or mysqldump."""
MAY_HINT = re.compile(r"--|kingbus(?![.\w])|account\.command")
"""A file without this names no command or option, and need not be parsed."""
STRING_BREAK = re.compile(r"""["']\n *f?["']""")
COMMAND = re.compile(r"\bkingbus(?:\0? \0?[a-z][a-z-]*)+(?:\0? \0?--)?")
"""A command up to its first option, with NUL where one string ends and the next begins."""


def texts(tree: ast.AST) -> Iterator[tuple[int, str]]:
    """Every text but docstrings, with X for what is put in; parts of an f-string are one text."""
    skipped: set[int] = set()
    for node in ast.walk(tree):
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            skipped.add(id(node.value))
        elif isinstance(node, ast.Call) and ast.unparse(node.func).endswith("account.command"):
            words = [each.value if isinstance(each, ast.Constant) else "X" for each in node.args]
            yield node.lineno, f"kingbus source {' '.join(words)} --as X"
        elif isinstance(node, ast.JoinedStr):
            skipped.update(map(id, node.values))
            parts = [getattr(part, "value", "") for part in node.values]
            yield node.lineno, "".join(part if isinstance(part, str) else "X" for part in parts)
        elif isinstance(node, ast.Constant) and id(node) not in skipped:
            yield node.lineno, node.value if isinstance(node.value, str) else ""


def test_commands_and_options_mentioned_in_messages_exist() -> None:
    """Commands as they are typed, and options of the command that they follow."""
    found = [
        (f"{path.relative_to(PACKAGE)}:{line}", wrong)
        for path in sorted(PACKAGE.rglob("*.py"))
        if path not in OF_OTHER_PROGRAMS and MAY_HINT.search(source := path.read_text())
        for line, text in texts(ast.parse(source))
        if text not in NOT_TYPED and not text.startswith(OTHER_PROGRAMS)
        for wrong in problems(text)
    ]
    assert found == []


def test_hint_checker_detects_unknown_commands_and_options() -> None:
    """An option of another command, and a command that is none."""
    assert list(problems("stop it: kingbus source stop --channel X")) == []
    assert list(problems("kingbus source start --addr X")) == ["start --addr"]
    assert list(problems("say --nowhere")) == ["--nowhere"]
    assert list(problems("see kingbus source begin")) == ["kingbus source begin"]


def split_commands(source: str, names: set[str]) -> Iterator[str]:
    """The commands that go on in another string before their name has ended, or before their first option."""
    for command in COMMAND.findall(STRING_BREAK.sub("\0", source)):
        whole = command.replace("\0", "") + " "
        for name in names:
            end = len(whole if whole == f"{name} -- " else name)
            if whole.startswith(f"{name} ") and "\0" in command[:end]:
                yield name


def test_no_command_is_split_across_two_strings() -> None:
    """A search for a command must find every message that names it."""
    reference = (PACKAGE.parent / "docs/reference/cli.md").read_text()
    names = set(re.findall(r"(?m)^#+ (kingbus .*)", reference))
    assert list(split_commands('"run kingbus source "\n  f"set {x}"', names)) == ["kingbus source set"]
    assert list(split_commands('"run kingbus status "\n  "again"', names)) == []

    found = [(path, name) for path in sorted(PACKAGE.rglob("*.py")) for name in split_commands(path.read_text(), names)]
    assert found == []
