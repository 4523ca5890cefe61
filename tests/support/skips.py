"""A pytest plugin that skips what this machine cannot run, and sums up the reasons.

A test that meets a MissingServerError is skipped. In CI it fails, because `scripts/servers` can fetch what it needs.
"""

import os
import subprocess
from collections import defaultdict
from collections.abc import Generator
from pathlib import Path
from typing import NoReturn

import pytest

from tests.support.installations import REPOSITORY, MissingServerError

_FILES_SHOWN = 3


def lacks(reason: str, *, is_required_in_ci: bool = False) -> NoReturn:
    """Skip the test because this machine lacks something."""
    if is_required_in_ci and os.environ.get("CI") == "true":
        pytest.fail(f"{reason} (CI may not skip this)")
    pytest.skip(reason)


def require_success(*command: str, reason: str) -> None:
    """Skip the test unless a command works here. Even root lacks many rights in a container."""
    try:
        subprocess.run(command, check=True, capture_output=True, timeout=60)
    except OSError, subprocess.CalledProcessError:
        lacks(reason)


def require_git() -> None:
    """Skip the test unless git is installed."""
    require_success("git", "--version", reason="git is not installed")


def require_commit(commit: str) -> None:
    """Skip the test unless the commit is here. A tarball has none, and a shallow clone only one."""
    require_git()
    command = ("git", "-C", str(REPOSITORY), "cat-file", "-e", f"{commit}:kingbus")
    require_success(*command, reason=f"no commit {commit} here; this needs a full git clone")


def _skip_if_missing() -> Generator[None]:
    try:
        return (yield)
    except Exception as error:
        cause = error
        while isinstance(cause, ExceptionGroup) and len(cause.exceptions) == 1:
            cause = cause.exceptions[0]
        if isinstance(cause, MissingServerError):
            lacks(str(cause), is_required_in_ci=True)
        raise


pytest_runtest_setup = pytest_runtest_call = pytest.hookimpl(wrapper=True)(_skip_if_missing)


@pytest.hookimpl(wrapper=True)
def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> Generator[None]:
    """List each reason with its number of tests and their files, below the other summaries."""
    yield
    skipped = defaultdict(list)
    for report in terminalreporter.stats.get("skipped", []):
        skipped[report.longrepr[2].removeprefix("Skipped: ")].append(Path(report.fspath).name)
    if skipped:
        terminalreporter.section("skipped on this machine")
    for reason, tests in sorted(skipped.items(), key=lambda pair: (-len(pair[1]), pair[0])):
        files = sorted(set(tests))
        if len(files) > _FILES_SHOWN:
            files[_FILES_SHOWN:] = [f"and {len(files) - _FILES_SHOWN} more"]
        terminalreporter.line(f"{len(tests):5}  {reason} ({', '.join(files)})")
