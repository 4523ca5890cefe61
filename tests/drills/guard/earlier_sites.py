"""A site that runs the kingbus of another commit, so that its times can be compared."""

import subprocess
from pathlib import Path

from tests.drills.guard.layouts import Layout
from tests.drills.guard.sites import Site
from tests.support.installations import REPOSITORY
from tests.support.processes import Program


def export(commit: str, directory: Path) -> Path:
    """Write the package and the configuration files of a commit into an existing directory."""
    archive = ["git", "-C", str(REPOSITORY), "archive", commit, "kingbus", "conf"]
    subprocess.run(["tar", "-xC", directory], input=subprocess.check_output(archive), check=True)
    return directory


class EarlierSite(Site):
    """The nodes, guards, commands and HAProxy's file all come from the exported `tree`."""

    def __init__(self, flavor: str, directory: Path, layout: Layout, *, tree: Path) -> None:
        super().__init__(flavor, directory, layout)
        self._program = Program(tree=tree)

    def _run_kingbus(self, *words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [self._program.python, "-m", "kingbus", *words],
            cwd=self._program.tree,
            env={**self._program.environment(), **self._environment()},
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )

    def _proxy_file(self) -> str:
        return (self._program.tree / "conf/haproxy.cfg").read_text()
