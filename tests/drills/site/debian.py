"""Build root directories of Debian for the drills that boot machines or build the image.

A root takes minutes to build, so each is kept in the cache. Building needs root, debootstrap, and conda-forge
for a Python that is newer than Debian's.
"""

import fcntl
import re
import shutil
import tempfile
from collections.abc import Callable
from pathlib import Path

from scripts.fetching.conda import Conda
from scripts.fetching.steps import FetchError, replacing, run
from tests.support.installations import REPOSITORY, cache_directory

SUITE = "bookworm"
PYTHON = (REPOSITORY / ".python-version").read_text().strip()


def base_root() -> Path:
    """Return a minimal Debian with its own `python3`, and with `PYTHON` as `python` too. Callers must not change it."""
    return cached_root(f"debian-{SUITE}-{PYTHON}", _bootstrap)


def cached_root(name: str, build: Callable[[Path], None]) -> Path:
    """Return the root of that name in the cache, after building it if it is missing."""
    root = cache_directory() / name
    root.parent.mkdir(parents=True, exist_ok=True)
    with root.with_name(f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not root.exists():
            with replacing(root) as partial:
                build(partial)
    return root


def run_apart(command: list[str], *, what: str) -> str:
    """Run a command in a mount namespace of its own, so that no mount of it stays behind."""
    environment = {"DEBIAN_FRONTEND": "noninteractive", "LC_ALL": "C", "TMPDIR": "/tmp"}
    return run(["unshare", "--mount", *command], what=what, environment=environment)


def _bootstrap(root: Path) -> None:
    if not shutil.which("debootstrap"):
        raise FetchError("debootstrap is missing. Install the package of that name.")
    options = ["--variant=minbase", "--include=python3,python3-venv"]
    run_apart(["debootstrap", *options, SUITE, str(root), _mirror()], what="building a Debian root")
    for archive in root.glob("var/cache/apt/archives/*.deb"):
        archive.unlink()
    with tempfile.TemporaryDirectory(prefix="kingbus-conda-") as downloads:
        Conda(Path(downloads)).install(root / "opt/python", f"python={PYTHON}")
    for name in ("python", f"python{PYTHON}"):
        (root / "usr/local/bin" / name).symlink_to(f"/opt/python/bin/python{PYTHON}")
    # A virtual environment looks for the standard library beside the link that made it.
    (root / f"usr/local/lib/python{PYTHON}").symlink_to(f"/opt/python/lib/python{PYTHON}")


def _mirror() -> str:
    """Find the first mirror of Debian in this machine's apt sources."""
    command = ["apt-get", "indextargets", "--no-release-info", "--format", "$(REPO_URI)"]
    listed = run([*command, "Created-By: Packages"], what="reading apt's sources")
    found = re.search(r"^http\S+/debian/?$", listed, re.MULTILINE)
    if found is None:
        raise FetchError("This machine's apt sources name no mirror of Debian.")
    return found.group()
