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

RELEASES = ("0418f72cb",)
"""The releases from which a cluster can be upgraded member by member, oldest first."""
_LIST_COMMANDS = """
from kingbus.cli import main

def walk(command, *words):
    if any("--json" in option.opts for option in command.params):
        print(*words)
    for name, inner in getattr(command, "commands", {}).items():
        walk(inner, *words, name)

walk(main.command_tree())
"""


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
