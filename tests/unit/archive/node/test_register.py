"""How the archive joins a node."""

import subprocess
import sys

import pytest


@pytest.mark.process
def test_a_node_without_an_archive_imports_only_its_routes_and_problems():
    code = (
        "import sys, kingbus.daemon.process\n"
        "from kingbus.base.problems import problem_kinds\n"
        "from kingbus.daemon.features import load_features\n"
        "load_features(), problem_kinds()\n"
        "print(*(name.removeprefix('kingbus.archive.') for name in sys.modules if name.startswith('kingbus.archive.')))"
    )
    imported = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    assert set(imported) == {"errors", "problems", "node", "node.backups", "node.register", "node.routes"}
