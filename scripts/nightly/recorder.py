"""A pytest plugin that records each test as it ends, and leaves out those that the record shows as passed."""

from pathlib import Path
from typing import Any

import pytest

from scripts.nightly import records
from scripts.nightly.results import Outcome, Result, is_settled

_PASSED = pytest.StashKey[frozenset[str]]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--record", type=Path, help="the file with the results of single tests")


def pytest_configure(config: pytest.Config) -> None:
    if hasattr(config, "workerinput"):
        config.stash[_PASSED] = frozenset(config.workerinput["passed"])
        return
    file = config.getoption("--record")
    config.stash[_PASSED] = frozenset(name for name, result in records.read(file).items() if is_settled(result))
    config.pluginmanager.register(_Writer(file))


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    """Give all workers the same list: one that replaces a crashed worker would read a longer record."""
    node.workerinput["passed"] = sorted(node.config.stash[_PASSED])


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    passed = config.stash[_PASSED]
    config.hook.pytest_deselected(items=[item for item in items if item.nodeid in passed])
    items[:] = [item for item in items if item.nodeid not in passed]


def pytest_sessionfinish(session: pytest.Session) -> None:
    if session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and session.config.stash[_PASSED]:
        session.exitstatus = pytest.ExitCode.OK


class _Writer:
    """Records a failure at once, and any other result only after the test's teardown."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._pending: dict[str, Result] = {}
        self._failed: set[str] = set()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        name = report.nodeid
        if report.failed:
            self._failed.add(name)
            records.append(self._file, name, Result(Outcome.FAILED))
        elif report.skipped:
            reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else "expected to fail"
            self._pending[name] = Result(Outcome.SKIPPED, reason.removeprefix("Skipped: "))
        elif report.when == "call":
            self._pending[name] = Result(Outcome.PASSED)
        if report.when == "teardown" and name in self._pending and name not in self._failed:
            records.append(self._file, name, self._pending.pop(name))
