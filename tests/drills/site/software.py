"""Prepare what the machines of a site get: their root directory, and the wheels of kingbus.

The machines reach no other network, so everything is fetched before they boot.
"""

import hashlib
import shutil
import sys
import tempfile
from pathlib import Path

from scripts.fetching.steps import run
from tests.drills.site.debian import PYTHON, SUITE, base_root, cached_root, run_apart
from tests.drills.upgrade.releases import RELEASES, released_file
from tests.support.installations import REPOSITORY

FIRST_RELEASE = RELEASES[-1]
"""The release that builds the site of the year."""
_CONSTRAINTS = REPOSITORY / "conf/constraints.txt"
_PIP = (sys.executable, "-m", "pip", "--quiet")
_PACKAGES = "systemd-sysv dbus iproute2 openssh-server sudo mariadb-server mariadb-backup haproxy"
_SETUP = f"""
mount -t proc proc /proc
printf '#!/bin/sh\\nexit 101\\n' > /usr/sbin/policy-rc.d
chmod +x /usr/sbin/policy-rc.d
apt-get update
apt-get install --yes --no-install-recommends {_PACKAGES}
apt-get clean
systemctl disable mariadb mariadb.socket haproxy
rm /usr/sbin/policy-rc.d
: > /etc/machine-id
"""


def machine_root() -> Path:
    """Return a Debian with systemd and sshd, in which MariaDB and HAProxy are not yet enabled."""

    def build(root: Path) -> None:
        run(["cp", "--archive", str(base_root()), str(root)], what="copying the root of Debian")
        run_apart(["chroot", str(root), "sh", "-ec", _SETUP], what="installing Debian's packages")

    return cached_root(f"site-{SUITE}-{PYTHON}-{_digest(_SETUP)}", build)


def dependency_wheels() -> Path:
    """Return the directory with the wheels that kingbus depends on."""
    return pinned_wheels(_CONSTRAINTS.read_text())


def pinned_wheels(constraints: str) -> Path:
    """Return a directory with the wheels that a constraints file names."""

    def download(target: Path) -> None:
        pins = [line for line in constraints.splitlines() if not line.startswith("#")]
        options = ["--only-binary=:all:", "--python-version", PYTHON]
        run([*_PIP, "download", *options, "--dest", str(target), *pins], what="fetching the dependencies of kingbus")

    return cached_root(f"wheels-{PYTHON}-{_digest(constraints)}", download)


def build_wheels(directory: Path) -> None:
    """Fill a new directory with the wheel of this tree, and the wheels that it depends on."""
    shutil.copytree(dependency_wheels(), directory)
    shutil.copy(_CONSTRAINTS, directory)
    command = [*_PIP, "wheel", "--no-deps", "--wheel-dir", str(directory), str(REPOSITORY)]
    run(command, what="building the wheel of kingbus")


def add_released_wheel(directory: Path) -> None:
    """Put `FIRST_RELEASE` with its packages into the folder `released` of that directory."""

    def build(target: Path) -> None:
        with tempfile.TemporaryDirectory(prefix="kingbus-release-") as tree:
            what = f"building the wheel of {FIRST_RELEASE}"
            run(["git", "clone", "--quiet", "--shared", "--no-checkout", str(REPOSITORY), tree], what=what)
            run(["git", "-C", tree, "checkout", "--quiet", FIRST_RELEASE], what=what)
            run([sys.executable, "-m", "pip", "wheel", "--no-deps", "--wheel-dir", str(target), tree], what=what)

    shutil.copytree(cached_root(f"wheel-{FIRST_RELEASE}", build), directory / "released")
    constraints = released_file(FIRST_RELEASE, "conf/constraints.txt")
    shutil.copytree(pinned_wheels(constraints), directory / "released", dirs_exist_ok=True)
    (directory / "released/constraints.txt").write_text(constraints)


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:12]
