"""Virtual environments at both ends of what `pyproject.toml` allows.

`oldest` has the lowest version of each package, and `newest` the newest. Each is made once for its list of
requirements, and kept in the cache.
"""

import fcntl
import hashlib
import importlib.util
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

from tests.support import installations

_REQUIREMENT = re.compile(r"(?P<name>[\w.-]+(?:\[[\w,]+\])?)(?:>=|==)(?P<version>\d+(?:\.\d+)*)")
_OF_TESTS = ("hypothesis", "pytest", "pytest-timeout", "pytest-trio", "pytest-xdist")


def _project(table: str = "project") -> dict[str, Any]:
    text = (installations.REPOSITORY / "pyproject.toml").read_text()
    return dict(tomllib.loads(text)[table])


def _lowest(requirement: str) -> str:
    found = _REQUIREMENT.match(requirement)
    if found is None:
        raise ValueError(f"{requirement!r} in pyproject.toml has no lowest version")
    return f"{found['name']}=={found['version']}"


def python(name: str) -> Path:
    """The interpreter of the environment with this name."""
    if not importlib.util.find_spec("ensurepip"):
        raise installations.MissingServerError("no ensurepip; install the package python3.14-venv")
    extras = _project()["optional-dependencies"]
    needed = [*_project()["dependencies"], *extras["azure"], *extras["gcs"]]
    packages = [*(map(_lowest, needed) if name == "oldest" else needed), *_OF_TESTS]
    packages += _project("build-system")["requires"]  # A test builds the wheel without isolation.
    digest = hashlib.sha256("\n".join([sys.version, *packages]).encode()).hexdigest()[:12]
    cache = installations.cache_directory()
    cache.mkdir(parents=True, exist_ok=True)
    target = cache / f"{name}-{digest}"
    with (cache / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        # The link to the interpreter breaks when the checkout is moved.
        if not ((target / "complete").exists() and (target / "bin/python").exists()):
            for old in cache.glob(f"{name}-????????????"):
                shutil.rmtree(old)
            subprocess.run([sys.executable, "-m", "venv", target], check=True)
            install = ["install", "--quiet", "--disable-pip-version-check", "--no-compile"]
            subprocess.run([target / "bin/python", "-m", "pip", *install, *packages], check=True)
            (target / "complete").touch()
    return target / "bin/python"
