"""Runs the command of release 0.4.0, to show whether a refusal takes away what once worked."""

import subprocess
from collections.abc import Callable, Mapping
from pathlib import Path

from tests.support.installations import REPOSITORY
from tests.support.processes import Program
from tests.support.waiting import slowdown

_COMMIT = "dc4b1ab8"
REGRESSION = "refusals where 0.4.0 was right"
EXCUSED = "refusals for an unknown former definition that 0.4.0 guessed right"
WAS_WRONG = "refusals where 0.4.0 left wrong rows"
REFUSED_TOO = "refusals where 0.4.0 refused too"
CRASHED = "refusals where 0.4.0 crashed"
UNCOMPARED = "refusals not compared, as this clone lacks 0.4.0"


class Baseline:
    """The release, unpacked into `directory` at its first use. It talks to today's relay."""

    def __init__(self, directory: Path) -> None:
        self._program = Program(tree=directory)
        look = ["git", "-C", str(REPOSITORY), "cat-file", "-e", _COMMIT]
        self.is_available = subprocess.call(look, stderr=subprocess.DEVNULL) == 0

    def run(self, *words: str, environment: Mapping[str, str], seconds: float) -> subprocess.CompletedProcess[str]:
        tree = self._program.tree
        if not tree.exists():
            tree.mkdir(parents=True)
            files = subprocess.check_output(["git", "archive", _COMMIT, "kingbus"], cwd=REPOSITORY)
            subprocess.run(["tar", "-xC", tree], input=files, check=True)
        return subprocess.run(
            [self._program.python, "-m", "kingbus", *words],
            cwd=tree,
            env={**self._program.environment(), "PYTHONDONTWRITEBYTECODE": "", **environment},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=seconds * slowdown(),
        )


def judge_refusal(
    refusal: str, done: subprocess.CompletedProcess[str], is_right: Callable[[], bool], *, has_full_metadata: bool
) -> str:
    """Classify today's refusal by what 0.4.0 has `done` on the same scene."""
    has_run = done.returncode in {0, 1} and "Traceback" not in done.stderr
    assert has_run, f"0.4.0 exits {done.returncode}: {done.stderr}"
    if done.returncode:
        return CRASHED if "kingbus: unexpected" in done.stderr else REFUSED_TOO
    if not is_right():
        return WAS_WRONG
    return EXCUSED if "binlog_row_metadata" in refusal and not has_full_metadata else REGRESSION
