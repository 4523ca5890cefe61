"""An environment with the lowest versions of all packages that `pyproject.toml` allows.

Made once for each list of them, and kept in the cache.
"""

import fcntl
import hashlib
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

from tests.support import installations

_REQUIREMENT = re.compile(r"(?P<name>[\w.-]+(?:\[[\w,]+\])?)(?:>=|==)(?P<version>\d+(?:\.\d+)*)")
_OF_TESTS = ("hypothesis", "pytest", "pytest-timeout", "pytest-trio", "pytest-xdist")


def requirements() -> list[str]:
    """Each package that kingbus needs, pinned to the lowest version that it may have."""
    project = tomllib.loads((installations.REPOSITORY / "pyproject.toml").read_text())["project"]
    return [_lowest(each) for each in project["dependencies"]]


def _lowest(requirement: str) -> str:
    found = _REQUIREMENT.match(requirement)
    if found is None:
        raise ValueError(f"{requirement!r} in pyproject.toml has no lowest version")
    return f"{found['name']}=={found['version']}"


def python() -> Path:
    """The interpreter of that environment."""
    wanted = [*requirements(), *_OF_TESTS]
    digest = hashlib.sha256("\n".join([sys.version, *wanted]).encode()).hexdigest()[:12]
    cache = installations.cache_directory()
    cache.mkdir(parents=True, exist_ok=True)
    target = cache / f"lowest-{digest}"
    with (cache / "lowest.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (target / "complete").exists():
            for old in cache.glob("lowest-????????????"):
                shutil.rmtree(old)
            subprocess.run([sys.executable, "-m", "venv", str(target)], check=True)
            install = [
                "-m",
                "pip",
                "install",
                "--quiet",
                "--disable-pip-version-check",
                "--no-compile",
            ]
            subprocess.run([str(target / "bin/python"), *install, *wanted], check=True)
            (target / "complete").touch()
    return target / "bin/python"
