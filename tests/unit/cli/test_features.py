"""The relay's commands work without any feature, and a feature adds commands through its `register` alone."""

import re
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from kingbus.cli import features
from kingbus.cli.command_line import CommandLine
from kingbus.cli.main import run_cli_command
from tests.support.cluster import KingbusNode
from tests.support.processes import THIS_TREE, Program, free_port, run_kingbus
from tests.support.waiting import wait_for

_WITHOUT_FEATURES = """
import sys

for name in ("archive", "recover", "failover", "setup"):
    sys.modules[f"kingbus.{name}"] = None  # Importing it, or a module of it, now fails.

import kingbus.cli.features, kingbus.daemon.features

kingbus.cli.features.FEATURES = kingbus.daemon.features.FEATURES = ()
"""


@pytest.mark.process
def test_the_commands_of_the_relay_work_without_the_features(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(_WITHOUT_FEATURES)
    program = Program(prefix=("env", f"PYTHONPATH={tmp_path}:{THIS_TREE.tree}"))
    small = {"reserve-data-size": "64MB", "segment-size": "16MB"}
    first, second = (KingbusNode(name, tmp_path / name, settings=small, program=program) for name in ("n1", "n2"))
    environment = {"KINGBUS_ADMIN": first.admin_url, "KINGBUS_SOURCE_PASSWORD": "a", "KINGBUS_SERVER_PASSWORD": "b"}

    def run(line: str, *codes: int) -> str:
        ended = run_kingbus(line.split(), environment=environment, seconds=60, program=program)
        assert ended.returncode in (codes or (0,)) and "unexpected" not in ended.stderr, (line, ended.stderr)
        return ended.stdout + ended.stderr

    listed = set(re.findall(r"^  ([a-z]+) ", run("--help"), re.MULTILINE))
    assert {"run", "source"} <= listed and not listed & {"archive", "backup", "recover", "instance", "setup"}
    assert "No such command" in run("source failover", 2)
    with ExitStack() as stack:
        stack.callback(first.kill9)
        stack.callback(second.kill9)
        first.start()
        wait_for(first.is_leader, what="leadership")
        second.start(via=first.admin_url, learner=True)
        assert "no problems" in run(f"config check {first.config_file}")
        assert "n2" in run("member list")
        run("user create reader --role replication")
        assert "reader" in run("user list")
        run(f"server start --addr {first.listen_address}")
        assert first.listen_address in run("server status")
        assert "'reader'" in run("replica sql --user reader --replica-version 8.0.36")
        assert "FILE" in run("binlog list")
        run(f"source set --addr 127.0.0.1:{free_port()} --user relay")
        assert "Connection refused" in run("source start", 1)  # The node has tried, but no database listens there.
        assert "relay" in run("source status")
        run("source stop")
        assert "MEMBERS" in run("status --verbose")
        assert "to do:" in run("doctor", 1, 2)
        assert "failover feature" in run("doctor --as root", 2)


def register(line: CommandLine) -> None:
    """This module is a feature too."""
    source = line.group("source")
    source.add(__name__, "say-hello")
    source.list_in_help({"Be polite": "say-hello"}, before="set")


def say_hello() -> None:
    """Greet the source."""
    sys.stdout.write("hello\n")


def test_a_feature_adds_a_command_to_a_group_of_the_relay(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(features, "FEATURES", (__name__,))
    assert run_cli_command(["source", "say-hello"]) == 0
    assert capsys.readouterr().out == "hello\n"
    assert run_cli_command(["source", "--help"]) == 0
    assert re.search(r"Be polite\n  say-hello +Greet the source.\n\n Pull from a source", capsys.readouterr().out)
