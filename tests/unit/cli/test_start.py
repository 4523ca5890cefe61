"""A command imports only what it uses, and is the same as with all others imported."""

import re
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pytest

from kingbus.cli import features
from kingbus.cli.command_line import Group
from kingbus.cli.main import build_command_tree, run_cli_command
from tests.support.relay_node import RelayNode

_SLOW = {"trio", "google.protobuf", "cryptography", "numpy", "structlog", "fastapi", "pymysql"}
_LISTING_IMPORTS = """
import atexit, sys
atexit.register(lambda: print(*sys.modules))
from kingbus.__main__ import main
main()
"""


def _members(group: Group, *path: str) -> Iterator[tuple[tuple[str, ...], Group | tuple[str, str]]]:
    for name, member in group.members.items():
        yield (*path, name), member
        if isinstance(member, Group):
            yield from _members(member, *path, name)


@pytest.mark.process
@pytest.mark.parametrize("command", ["status", "source status", "binlog find --table shop.orders"])
def test_cli_startup_does_not_import_slow_packages(log: RelayNode, command: str) -> None:
    words = [sys.executable, "-c", _LISTING_IMPORTS, *command.split()]
    ended = subprocess.run(words, capture_output=True, text=True, check=False, timeout=60)
    *printed, modules = ended.stdout.splitlines()
    assert printed, ended.stderr
    imported = set(modules.split())
    assert not imported & _SLOW
    defining = {path: each[0] for path, each in _members(features.registered()) if isinstance(each, tuple)}
    assert imported & set(defining.values()) == {defining[tuple(command.split()[:2])]}


def _help(command: Any, path: tuple[str, ...]) -> str:
    context = command.context_class(command, **command.context_settings)
    for name in path:
        command = command.commands[name]
        context = command.context_class(command, context, info_name=name)
    return str(command.get_help(context))


def test_lazily_loaded_subcommand_has_the_same_help_text() -> None:
    # A command keeps the help option of its first context, so the cached trees depend on what other tests did with
    # them.
    fresh_tree, line = build_command_tree.__wrapped__, features.registered()
    whole = fresh_tree(line)
    assert list(whole.commands) == list(line.members)
    for path, _ in _members(line):
        assert _help(fresh_tree(line, *path), path) == _help(whole, path)


def test_mistyped_command_name_gets_a_suggestion(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_cli_command(["statsu"]) == 2
    assert "'status'" in capsys.readouterr().err
    assert run_cli_command(["source", "failvoer"]) == 2
    assert "'failover'" in capsys.readouterr().err


def test_top_level_help_mentions_the_emergency_commands(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_cli_command(["--help"]) == 0
    words = re.findall(r"\w+", capsys.readouterr().out)
    assert {"undo", "promote", "failover", "seed", "restore"} <= set(words)


def test_help_lists_everyday_commands_first(capsys: pytest.CaptureFixture[str]) -> None:
    """Each name of the table is in the first section, and the others are still listed."""
    line = features.registered()
    groups = [((), line), *((path, each) for path, each in _members(line) if isinstance(each, Group))]
    common = {(*path, name): names for path, group in groups for name, names in group.common_options.items()}
    for path, names in common.items():
        assert run_cli_command([*path, "--help"]) == 0
        text = capsys.readouterr().out
        first, _, rest = text.partition("\nMore ")
        listed = first.partition("\nOptions:")[2]
        assert re.findall(r"^  (\S+)", listed, re.MULTILINE) == names.split(), path
        assert rest and "--help" in text
