"""Options and settings of the whole suite."""

import gc
import importlib
import os
import pkgutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

import kingbus
from kingbus.base.net.tls_failures import isolate_tls_failures
from kingbus.cli.features import registered
from tests.support import scheduling, skips
from tests.support.installations import REPOSITORY
from tests.support.processes import fork_kingbus

os.environ["AWS_EC2_METADATA_DISABLED"] = "true"  # no test asks a real one; nodes inherit this
os.environ["KINGBUS_LOGINS"] = "/nonexistent/logins.json"  # nobody's own login counts
isolate_tls_failures()  # the tests' own clients need it too
registered()  # the features' problems, which a command or a node would know
fork_kingbus()

OBJECTS_PER_COLLECTION = 50_000


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(scheduling)
    config.pluginmanager.register(skips)
    # The same examples in every run, unless --hypothesis-seed asks for others. On a busy machine any example may take
    # long.
    settings.register_profile(
        "suite",
        settings.get_profile(settings.get_current_profile_name()),
        derandomize=config.getoption("--hypothesis-seed") is None,
        database=None,
        deadline=None,
        suppress_health_check=[HealthCheck.too_slow],
    )
    settings.load_profile("suite")


@pytest.hookimpl(wrapper=True)
def pytest_collection(session: pytest.Session) -> Iterator[None]:
    """Hide modules and tests from the garbage collector: each pass over them takes a second."""
    gc.disable()
    try:
        if hasattr(session.config, "workerinput"):
            _import_kingbus()
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(OBJECTS_PER_COLLECTION)
        gc.enable()


def _import_kingbus() -> None:
    """Hypothesis draws on the constants of loaded modules, so all workers must load the same."""
    for module in pkgutil.walk_packages(kingbus.__path__, "kingbus."):
        if not module.name.endswith("__main__"):
            importlib.import_module(module.name)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", choices=("core", "rest"), help="only that part; see tests/support/tiers.py")
    parser.addoption("--managed", action="store_true", help="the drills of problems get a managed source")
    group = parser.getgroup("raft interaction files")
    group.addoption(
        "--datadir",
        type=Path,
        default=REPOSITORY.parent / "shared" / "etcd-raft-testdata",
        help="directory with the folders interaction, confchange and quorum (default: %(default)s)",
    )
    group.addoption(
        "--rewrite",
        action="store_true",
        help="write the actual output into the files; refused for a directory with SHA256SUMS",
    )
    group = parser.getgroup("captured dialogs")
    group.addoption(
        "--wire",
        type=Path,
        default=REPOSITORY.parent / "shared" / "wire",
        help="directory with the dialogs as NAME.jsonl (default: %(default)s)",
    )
    group = parser.getgroup("stored directories")
    group.addoption(
        "--stored",
        type=Path,
        default=REPOSITORY.parent / "shared" / "stored",
        help="directory with further folders as in tests/data/stored (default: %(default)s)",
    )
