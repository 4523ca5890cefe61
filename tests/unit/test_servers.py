"""`scripts/servers` says what it needs where it cannot fetch something."""

import ast
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from scripts.runner import server_choice
from tests.support.installations import MYSQL_9, REPOSITORY


@pytest.mark.process
def test_without_conda_it_says_what_to_install(tmp_path: Path) -> None:
    """And leaves nothing that a later run would take for the server."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith("KINGBUS_")}
    answer = subprocess.run(
        [sys.executable, REPOSITORY / "scripts/servers", "--only", "mysql-8.0"],
        env={**kept, "PATH": str(tmp_path), "KINGBUS_CACHE": str(tmp_path / "cache")},
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    assert answer.returncode == 1
    assert (
        "error: micromamba, mamba or conda is needed to fetch mysql-server==8.0." in answer.stderr
    )
    assert [file.name for file in (tmp_path / "cache").iterdir()] == ["servers.lock"]


@pytest.mark.process
def test_scripts_ask_for_servers_that_can_be_fetched() -> None:
    """`environment.fetch` passes the names on, but only in a script that was started by hand."""
    answer = subprocess.run(
        [sys.executable, REPOSITORY / "scripts/servers", "--only", "none"],
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    known = set(re.findall(r"[\w.-]+", answer.stderr.partition("choose from")[2]))
    asked = {
        word.value
        for script in (REPOSITORY / "scripts").rglob("*.py")
        if "environment.fetch(" in (text := script.read_text())
        for call in ast.walk(ast.parse(text))
        if isinstance(call, ast.Call) and ast.unparse(call.func) == "environment.fetch"
        for word in ast.walk(call)
        if isinstance(word, ast.Constant) and not str(word.value).startswith("-")
    }
    assert "modern" in asked & known
    assert asked | set(server_choice.NAMES) - {MYSQL_9} <= known
