"""The released mains, installed from this repository's history by pip."""

import subprocess
import sysconfig
import venv
from collections.abc import Mapping
from pathlib import Path

from tests.support.first_releases import lend_system_calls
from tests.support.installations import REPOSITORY
from tests.support.processes import Program
from tests.support.waiting import slowdown

RELEASES = ("083203a", "a126137a", "53524b8a", "a711cab7", "dc4b1ab8", "4f907cd3", "d9f006fc", "906d2620", "2f50575a")
"""Oldest first. Add the commit of each release here."""
_FIRST_WITH_GUARD = "a711cab7"
_FIRST_WITH_INSTANCES = "dc4b1ab8"
_FIRST_WITH_PRIORITIES = "4f907cd3"
_FIRST_WITH_SETUP = "d9f006fc"
_FIRST_OF_0_7 = "906d2620"
_FIRST_OF_0_8 = "2f50575a"
_LIST_COMMANDS = """
import typer.main
from kingbus.cli import main

def walk(command, *words):
    if any("--json" in option.opts for option in command.params):
        print(*words)
    for name, inner in getattr(command, "commands", {}).items():
        walk(inner, *words, name)

walk(main.command_tree() if hasattr(main, "command_tree") else typer.main.get_command(main.app))
"""


def has_guard(commit: str) -> bool:
    return _descends_from(commit, _FIRST_WITH_GUARD)


def records_instances(commit: str) -> bool:
    """Tell whether the release has `kingbus instance` and `kingbus source maintenance`."""
    return _descends_from(commit, _FIRST_WITH_INSTANCES)


def records_priorities(commit: str) -> bool:
    """Tell whether the release is at least 0.5.0, with priorities, approvals, suspect marks and the reserved grant."""
    return _descends_from(commit, _FIRST_WITH_PRIORITIES)


def has_setup(commit: str) -> bool:
    """Tell whether the release is at least 0.6.0."""
    return _descends_from(commit, _FIRST_WITH_SETUP)


def is_0_7_or_later(commit: str) -> bool:
    """Tell whether the release is at least 0.7.0, with site revisions, demotions and `initial-cluster-quorum`."""
    return _descends_from(commit, _FIRST_OF_0_7)


def is_0_8_or_later(commit: str) -> bool:
    """Tell whether the release is at least 0.8.0, with login tokens, long passwords and new places without GTIDs."""
    return _descends_from(commit, _FIRST_OF_0_8)


def _descends_from(commit: str, ancestor: str) -> bool:
    words = "merge-base", "--is-ancestor", ancestor, commit
    return subprocess.call(["git", "-C", REPOSITORY, *words]) == 0


def released_file(commit: str, path: str) -> str:
    command = ["git", "-C", str(REPOSITORY), "show", f"{commit}:{path}"]
    return subprocess.check_output(command, text=True, stderr=subprocess.PIPE)


class Installed:
    """A virtual environment with one commit. It borrows the other packages from this one."""

    def __init__(self, commit: str, directory: Path) -> None:
        venv.create(directory, symlinks=True)
        self.program = Program(tree=directory, python=str(directory / "bin/python"))
        [packages] = directory.glob("lib/*/site-packages")
        (packages / "borrowed.pth").write_text(sysconfig.get_path("purelib"))
        self.install(commit, "--force-reinstall", "--no-deps")  # ignore the borrowed kingbus
        lend_system_calls(packages)
        if commit == RELEASES[0]:
            self.install(commit)  # for a package that is no longer needed

    def install(self, commit: str, *options: str) -> None:
        """Run `pip install git+URL@COMMIT`."""
        full = subprocess.check_output(["git", "-C", REPOSITORY, "rev-parse", commit], text=True)
        url = f"git+{REPOSITORY.as_uri()}@{full.strip()}"
        done = self._python("-m", "pip", "install", "--quiet", "--no-compile", *options, url)
        assert done.returncode == 0, done.stderr

    def run(self, *words: str, environment: Mapping[str, str]) -> subprocess.CompletedProcess[str]:
        """Run its `kingbus` command."""
        return self._python("-m", "kingbus", *words, environment=environment)

    def version(self) -> str:
        return self.run("--version", environment={}).stdout.split()[1]

    def json_commands(self) -> set[str]:
        """Its commands that take `--json`."""
        done = self._python("-c", _LIST_COMMANDS)
        assert done.returncode == 0, done.stderr
        return set(done.stdout.splitlines())

    def _python(self, *words: str, environment: Mapping[str, str] | None = None) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [self.program.python, *words],
            cwd=self.program.tree,
            env={**self.program.environment(), **(environment or {})},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=300 * slowdown(),
        )
