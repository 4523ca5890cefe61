"""A command imports only what it uses, and is the same as with all others imported."""

import re
import subprocess
import sys
from typing import Any

import pytest

from kingbus.cli.common.help_sections import COMMON_OPTIONS_BY_COMMAND
from kingbus.cli.main import MODULE_BY_SUBCOMMAND, command_tree, run_cli_command
from tests.support.relay_node import RelayNode

_SLOW = {"trio", "google.protobuf", "cryptography", "numpy", "structlog", "fastapi", "pymysql"}
_LISTING_IMPORTS = """
import atexit, sys
atexit.register(lambda: print(*sys.modules))
from kingbus.__main__ import main
main()
"""


@pytest.mark.process
@pytest.mark.parametrize("command", ["status", "binlog find --table shop.orders"])
def test_cli_startup_does_not_import_slow_packages(log: RelayNode, command: str) -> None:
    words = [sys.executable, "-c", _LISTING_IMPORTS, *command.split()]
    ended = subprocess.run(words, capture_output=True, text=True, check=False, timeout=60)
    *printed, modules = ended.stdout.splitlines()
    assert printed, ended.stderr
    imported = set(modules.split())
    assert not imported & _SLOW
    assert imported & set(MODULE_BY_SUBCOMMAND.values()) == {MODULE_BY_SUBCOMMAND[command.split(maxsplit=1)[0]]}


def _help(root: Any, name: str) -> str:
    command = root.commands[name]
    parent = root.context_class(root, **root.context_settings)
    return str(command.get_help(command.context_class(command, parent, info_name=name)))


def test_lazily_loaded_subcommand_has_the_same_help_text() -> None:
    # A command keeps the help option of its first context, so the cached trees depend on what other tests did with
    # them.
    fresh_tree = command_tree.__wrapped__
    whole = fresh_tree()
    assert list(whole.commands) == list(MODULE_BY_SUBCOMMAND)
    for name in MODULE_BY_SUBCOMMAND:
        assert _help(fresh_tree(name), name) == _help(whole, name)


def test_mistyped_command_name_gets_a_suggestion(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_cli_command(["statsu"]) == 2
    assert "'status'" in capsys.readouterr().err


def test_top_level_help_mentions_the_emergency_commands(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_cli_command(["--help"]) == 0
    words = re.findall(r"\w+", capsys.readouterr().out)
    assert {"undo", "promote", "failover", "seed", "restore"} <= set(words)


def test_help_lists_everyday_commands_first(capsys: pytest.CaptureFixture[str]) -> None:
    """Each name of the table is in the first section, and the others are still listed."""
    for path, names in COMMON_OPTIONS_BY_COMMAND.items():
        assert run_cli_command([*path.split(), "--help"]) == 0
        text = capsys.readouterr().out
        first, _, rest = text.partition("\nMore ")
        listed = first.partition("\nOptions:")[2]
        assert re.findall(r"^  (\S+)", listed, re.MULTILINE) == names.split(), path
        assert rest and "--help" in text
