"""Commands of a user who has no passwd entry, and no home directory or a closed one, as in many containers."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import processes
from tests.support.cluster import KingbusNode
from tests.support.installations import REPOSITORY

UNKNOWN_ID = 54321
AS_UNKNOWN_USER = f"""
import os, pwd
from kingbus.cli.main import main
if os.geteuid() == 0 and os.environ.pop("MAY_READ_THE_CODE", ""):
    os.setgroups([]), os.setgid({UNKNOWN_ID}), os.setuid({UNKNOWN_ID})
else:
    def unknown(uid):
        raise KeyError(uid)
    pwd.getpwuid = unknown
main()
"""
"""Root becomes such a user. Anybody else can only hide the passwd entry."""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KingbusNode]:
    made = KingbusNode("n1", tmp_path_factory.mktemp("n1"), settings={"auth": {"insecure": True}})
    try:
        made.start()
        yield made
    finally:
        made.kill9()


def is_public(path: Path) -> bool:
    return all(each.stat().st_mode & 0o001 for each in path.resolve().parents)


def run(home: Path | None, *words: str) -> subprocess.CompletedProcess[str]:
    hidden = {"HOME", "USER", "LOGNAME", "XDG_CONFIG_HOME", "KINGBUS_LOGINS"}
    variables = {name: value for name, value in processes.THIS_TREE.environment().items() if name not in hidden}
    variables["_TYPER_COMPLETE_TEST_DISABLE_SHELL_DETECTION"] = "1"
    if all(map(is_public, (Path(__file__), Path(os.__file__), Path(pytest.__file__)))):
        variables["MAY_READ_THE_CODE"] = "1"
    elif home is not None and os.geteuid() == 0:
        pytest.skip("no directory is closed to root, and no other user may read the code")
    if home is not None:
        variables["HOME"] = str(home)
    command = [sys.executable, "-c", AS_UNKNOWN_USER, *words]
    return subprocess.run(command, cwd=REPOSITORY, env=variables, capture_output=True, text=True, timeout=120)


@pytest.mark.parametrize("has_closed_home", [False, True])
def test_commands_work_or_say_what_to_set(node: KingbusNode, tmp_path: Path, has_closed_home: bool) -> None:
    home = tmp_path / "home" if has_closed_home else None
    if home is not None:
        home.mkdir(mode=0)
    status = run(home, "status", "--admin", node.admin_url)
    assert (status.returncode, status.stderr) == (0, "")
    for words, advice in (
        (("login", node.admin_url), "set KINGBUS_LOGINS"),
        (("--install-completion", "bash"), "set HOME"),
    ):
        refused = run(home, *words)
        assert (refused.returncode, refused.stderr.count("\n")) == (2, 1), refused.stderr
        assert advice in refused.stderr
    if home is not None:
        home.rmdir()
