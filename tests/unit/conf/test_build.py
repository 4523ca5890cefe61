"""A build has the tracked files and nothing else. A package of three files stands for kingbus."""

import subprocess
import sys
import tarfile
from pathlib import Path
from zipfile import ZipFile

import pytest

from kingbus.version import version_from_file_digest
from tests.support import skips
from tests.support.installations import REPOSITORY

pytestmark = pytest.mark.process

PACKAGE = {"kingbus/__init__.py", "kingbus/version.py", "kingbus/base/pb/raft.proto"}
TRACKED = PACKAGE | {"pyproject.toml", "setup.py", "README.md", "LICENSE", "conf/kingbus.yaml"}
UNTRACKED = {
    "conf/stale.yaml",
    "kingbus/stale.py",
    "kingbus/stale/__init__.py",
    "kingbus/base/pb/stale.proto",
    "kingbus.egg-info/stale.txt",
    "tests/test_stale.py",
}
BUILT_BEFORE = {"build/lib/kingbus/stale_module.py"}


def create(tree: Path, names: set[str]) -> None:
    for name in names:
        (tree / name).parent.mkdir(parents=True, exist_ok=True)
        (tree / name).write_bytes((REPOSITORY / name).read_bytes() if name in TRACKED else b"")


def build(tree: Path, kind: str) -> Path:
    code = f"from setuptools import build_meta; build_meta.build_{kind}('dist/{kind}')"
    subprocess.run([sys.executable, "-c", code], cwd=tree, check=True)
    [built] = (tree / "dist" / kind).iterdir()
    return built


def test_stray_files_are_excluded_from_wheel_and_sdist(tmp_path: Path) -> None:
    skips.require_git()
    checkout = tmp_path / "checkout"
    create(checkout, TRACKED)
    release = f"kingbus-{version_from_file_digest(checkout / 'kingbus')}"
    for command in (["git", "init", "--quiet"], ["git", "add", "--force", "."]):
        subprocess.run(command, cwd=checkout, check=True)
    create(checkout, UNTRACKED | BUILT_BEFORE)

    sources = build(checkout, "sdist")
    with tarfile.open(sources) as archive:
        names = {each.name.removeprefix(f"{release}/") for each in archive if each.isfile()}
    assert not names & UNTRACKED
    assert {name for name in names if "egg-info" not in name} == TRACKED | {"PKG-INFO", "setup.cfg"}

    subprocess.run(["tar", "-xof", sources], cwd=tmp_path, check=True)
    create(tmp_path / release, BUILT_BEFORE | {"conf/stale.token"})
    create(checkout, UNTRACKED)
    for tree in (checkout, tmp_path / release):
        with ZipFile(build(tree, "wheel")) as wheel:
            names = set(wheel.namelist())
        assert not [name for name in names if "stale" in name]
        installed = {name for name in names if not name.startswith(f"{release}.dist-info/")}
        assert installed == PACKAGE | {f"{release}.data/data/share/kingbus/conf/kingbus.yaml"}
