"""Every command that logs in at a server asks for the password on a terminal, and nowhere else."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import pytest

from kingbus.cli.main import command_tree
from tests.support import processes, servers, workload
from tests.support.scenes.setups import SetupScene, address_of
from tests.support.scenes.standbys import primary, relay, standby
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER
from tests.support.terminal import run_on_terminal
from tests.support.waiting import slowdown
from tests.support.world import World

QUESTION = f"Password of {ADMIN_USER}: "
CTRL_C = "\x03"
GUARD = "source guard"
ARGUMENTS = {
    "setup prepare": "{db1} {db2} {db3} --nodes 127.0.0.1 --to {folder}-2",
    "setup apply": "{folder} --yes",
    "setup update": "{folder}",
    "doctor": "--json",
    "source semi-sync": "on",
    "instance add": "{db3}",
    "instance seed": "{db3} --with false",
    "instance verify": "{db3} --json",
    "instance copy-accounts": "{db3} --from {db1}",
    "recover undo": "{gtid} --json",
    "recover plan": "--target {db3} --after {gtid}",
    "recover run": "--target {db3} --after {gtid} --json",
    "recover begin": "--target {db3} --after {gtid} --only shop.orders",
    "source call-off": "",
    "source review": "",
    "source failover": "--to {db2} --json",
    "source fence": "{db1}",
    "source rejoin": "{db1} --save-to {folder}",
}
"""In an order in which one site can run them."""
REFUSED_AFTER_LOGIN = {"instance seed", "recover run"}


def list_options(command: Any, name: str = "") -> Iterator[tuple[str, set[str]]]:
    yield name.strip(), {option for each in command.params for option in each.opts}
    for word, each in getattr(command, "commands", {}).items():
        yield from list_options(each, f"{name} {word}")


def run_with_silent_input(words: Sequence[str], environment: Mapping[str, str]) -> str:
    """Run without a terminal, and with a pipe that stays open, so that reading it would hang."""
    reading, writing = os.pipe()
    with os.fdopen(reading) as stdin, os.fdopen(writing, "w"):
        done = subprocess.run(
            [sys.executable, "-m", "kingbus", *words],
            env={**processes.THIS_TREE.environment(), **environment},
            stdin=stdin,
            capture_output=True,
            text=True,
            start_new_session=True,
            timeout=120 * slowdown(),
            check=False,
        )
    return done.stdout + done.stderr


def run_and_type(
    words: Sequence[str], environment: Mapping[str, str], piped: str | None = None
) -> subprocess.CompletedProcess[str]:
    """Type the password, and check that it was asked for once, was not shown, and has worked."""
    done = run_on_terminal(words, environment, answers={QUESTION: ADMIN_PASSWORD}, piped=piped)
    assert done.stderr.count(QUESTION) == 1 and f"{QUESTION}\r\n" in done.stderr, done
    assert "Access denied" not in done.stdout + done.stderr and QUESTION not in done.stdout, done
    assert "--json" not in words or json.loads(done.stdout), done
    return done


def test_every_command_that_logs_in_takes_as_and_is_played_here() -> None:
    wanted = {"--as", "--target-password-file"}
    found = {
        name: options & wanted for name, options in list_options(command_tree()) if options & {*wanted, "--target"}
    }
    assert found == dict.fromkeys([*ARGUMENTS, GUARD], wanted)


@pytest.mark.mysql
@pytest.mark.thorough
def test_every_command_asks_once_on_a_terminal_and_never_without_one(world: World) -> None:
    scene = SetupScene(world, servers.mariadb())
    scene.install()
    scene.start(*scene.nodes)
    environment = {"KINGBUS_LOGINS": str(scene.logins)}
    places = {f"db{number}": address_of(each) for number, each in enumerate(scene.servers, 1)}
    for name, arguments in ARGUMENTS.items():
        if name == "setup update":
            (scene.folder / ".gitignore").unlink()  # as in a folder of 0.6.0
        if name == "recover undo":
            workload.small_transactions(scene.primary, 2)
        line = arguments.format(**places, folder=scene.folder, gtid=scene.primary.gtid_executed())
        words = f"{name} {line} --as {ADMIN_USER}".split()
        assert QUESTION not in run_with_silent_input(words, environment)
        done = run_and_type(words, environment)
        assert done.returncode == (name in REFUSED_AFTER_LOGIN) or name == "doctor", done
        if name == "recover undo":
            assert run_and_type([*words[:2], "-", *words[3:]], environment, piped=words[2]).returncode == 0
    assert (scene.folder / ".gitignore").read_text() == "*\n"
    scene.check(scene.servers[1], scene.servers[::2])


@pytest.mark.mysql
@pytest.mark.thorough
def test_a_guard_never_asks(world: World) -> None:
    _, node = relay(world, primary(world, servers.mariadb()))
    words = f"{GUARD} --as {ADMIN_USER} --save-to {world.directory} --admin {node.admin_url}".split()
    done = run_on_terminal(words, {}, answers={"waiting for": CTRL_C, QUESTION: CTRL_C})
    assert "waiting for" in done.stdout and QUESTION not in done.stderr, done


@pytest.mark.mysql
@pytest.mark.parametrize("flavor", ["mariadb", pytest.param("modern", marks=pytest.mark.thorough)])
def test_the_emergency_exit_asks_only_for_a_password_that_it_needs(world: World, flavor: str) -> None:
    source = primary(world, getattr(servers, flavor)())
    source.execute("CREATE USER script")
    source.execute("GRANT ALL ON *.* TO script")
    environment = {"KINGBUS_ADMIN": f"http://127.0.0.1:{processes.free_port()}"}
    words = ["source", "semi-sync", "off", address_of(source), "--as", ADMIN_USER]

    assert "semi-sync is off" in run_and_type(words, environment).stdout
    assert "semi-sync is off" in run_on_terminal([*words[:-1], "script"], environment, answers={}).stdout
    assert "--target-password-file" in run_with_silent_input(words, environment)
    wrong = run_on_terminal(words, environment, answers={QUESTION: "wrong"})
    assert (wrong.returncode, wrong.stderr.count(QUESTION)) == (1, 1) and "Access denied" in wrong.stderr
    given = run_on_terminal(words, environment | {"KINGBUS_TARGET_PASSWORD": ""}, answers={})
    assert "Access denied" in given.stderr


@pytest.mark.mysql
@pytest.mark.thorough
def test_a_frozen_source_or_node_does_not_keep_the_question_back(world: World) -> None:
    source = primary(world, servers.mariadb())
    replica = address_of(standby(world, source, 2))
    _, node = relay(world, source)
    environment = {"KINGBUS_ADMIN": node.admin_url}
    assert run_and_type(["instance", "add", replica, "--as", ADMIN_USER], environment).returncode == 0
    for pid, line in (
        (source.pid, f"failover --to {replica}"),
        (source.pid, "call-off"),
        (node.pid, f"semi-sync off {address_of(source)}"),
    ):
        os.kill(pid, signal.SIGSTOP)
        try:
            done = run_on_terminal(f"source {line} --as {ADMIN_USER}".split(), environment, answers={QUESTION: CTRL_C})
        finally:
            os.kill(pid, signal.SIGCONT)
        assert done.returncode and done.stderr.startswith(QUESTION) and not done.stdout, done
