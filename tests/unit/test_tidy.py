"""The tree keeps to its layers, and says where things are."""

import ast
import importlib.util
import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]


@pytest.fixture
def tidy():
    spec = importlib.util.spec_from_file_location("tidy", ROOT / "scripts" / "tidy.py")
    tidy = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(tidy)
    return tidy


def test_an_import_from_a_higher_layer_is_refused(tidy):
    """scripts/check applies this to the whole tree."""
    path = ROOT / "kingbus/relay/state/contents.py"
    assert not list(tidy.complaints(path, [(1, "kingbus.mysql.binlog.gtid")]))
    upwards, impure = tidy.complaints(path, [(1, "kingbus.admin.api.schema"), (2, "time")])
    assert "which is above it" in upwards
    assert "is pure" in impure


def test_procedures_may_not_import_each_other(tidy):
    assert tidy.is_kept_apart("failover.rejoin.runner", "failover.promotion.runner")
    assert not tidy.is_kept_apart("failover.guard.runner", "failover.promotion.runner")


@pytest.mark.parametrize(
    ("module", "imported"),
    [
        ("daemon/process.py", "kingbus.recover.undo"),
        ("daemon/process.py", "kingbus.archive.node"),
        ("cli/status.py", "kingbus.failover.commands"),
        ("archive/store.py", "kingbus.setup.node"),
        ("failover/node/guards.py", "kingbus.failover.guard.runner"),
        ("recover/node/plan.py", "kingbus.cli.common"),
        ("raft/log.py", "kingbus.base.log"),
        ("admin/health/table.py", "trio"),
        ("admin/health/table.py", "time"),
        ("failover/guard/rule.py", "trio"),
        ("failover/guard/rule.py", "time"),
        ("mysql/servers/facts.py", "time"),
        ("relay/state/contents.py", "random"),
    ],
)
def test_imports_that_the_architecture_forbids_are_refused(tidy, module, imported):
    assert len(list(tidy.complaints(ROOT / "kingbus" / module, [(1, imported)]))) == 1


def test_docstrings_do_not_count_towards_the_statement_limit(tidy):
    assert tidy.count_statements(ast.parse('"""A module."""\nLIMIT = 1\n"""A limit."""')) == 1


def test_import_cycle_between_subpackages_is_refused(tidy):
    """Also if no single module is part of one."""
    edges = [("kingbus.admin.keys.a", "kingbus.admin.users.b")]
    assert not list(tidy.circles(edges))
    (found,) = tidy.circles([*edges, ("kingbus.admin.users.c", "kingbus.admin.keys.d")])
    assert found.startswith("kingbus/admin: a circle of imports")


def test_lint_rejects_multiplying_a_string_or_list_by_a_boolean(tidy):
    refused = ["'s' * (count != 1)", "bool(name) * [name]", "f'{why}' * self.is_lost"]
    allowed = ["' ' * width", "sizes * (types == 2)"]
    assert list(tidy.boolean_products(ast.parse("\n".join(refused + allowed)))) == [1, 2, 3]


def test_lint_rejects_path_checks_that_take_an_error_for_absence(tidy):
    refused = ["mark.exists()", "(root / name).is_dir()", "file.is_file()"]
    allowed = ["path_exists(mark)", "expression.exists", "store.exists(key)"]
    assert list(tidy.silent_path_checks(ast.parse("\n".join(refused + allowed)))) == [1, 2, 3]


@pytest.mark.parametrize(
    ("text", "word"),
    [
        ("# on the steady\n    # path", "fast path"),
        ("class SegmentCompactor:", "packed"),
        ("in compact (packed) form", "packed"),
        ("PROMOTION_CANCELLED", "call off"),
        ("Cancel an unfinished promotion", "call off"),
        ("find_health_problems()", "finding or problem"),
        ("SourceSelectionStore", "choice"),
        ('"no failover "\n    f"guard runs at {host}"', "guard"),
        ("the automatic failover process", "guard"),
        ("end: ReadableBinlogEnd", "visible end"),
    ],
)
def test_retired_words_are_refused_in_any_spelling(tidy, text, word):
    assert list(tidy.retired_words(f"\n{text}")) == [(2, word)]


def test_released_names_and_other_meanings_are_not_retired(tidy):
    text = 'path="steady", steady load, CompactedError, cancel the task, failover.guards, an unreadable end'
    assert not list(tidy.retired_words(text))


def test_retired_words_are_found_outside_the_code_and_in_file_names(tidy, tmp_path):
    (tmp_path / "conf").mkdir()
    (tmp_path / "conf/steady-path.yaml").write_text("Start a failover guard.")
    assert list(tidy.misworded(tmp_path)) == [
        "conf/steady-path.yaml: a retired word in the file name; use fast path",
        "conf/steady-path.yaml:1: a retired word; use guard",
    ]


def test_package_docstring_must_name_each_of_its_modules():
    """Its docstring names each of them."""
    patterns = (
        *("*", "archive/[!c]*", "base/*", "cluster/*", "mysql/*", "mysql/servers/*", "failover/[!n]*", "setup/**"),
        *("relay/*", "relay/replicas/*", "relay/source/*", "recover/[!c]*", "recover/mistakes/*"),
        *("admin/health", "daemon/config", "daemon/offline"),
    )
    found = {path for part in patterns for path in ROOT.glob(f"kingbus/{part}/__init__.py")}
    packages = [path for path in sorted(found) if path.parts[-2] != "pb"]
    assert len(packages) >= 15
    for package in packages:
        modules = {path.stem for path in package.parent.glob("*.py")} - {"__init__"}
        if package.parent.name == "cli":
            modules = {"main"}  # the others have the names of their commands
        named = re.findall(r"\w+", ast.get_docstring(ast.parse(package.read_text())) or "")
        assert sorted(modules - set(named)) == [], package.parent.name


@pytest.mark.process
def test_the_core_of_raft_needs_only_the_standard_library():
    """Importing it loads nothing else, so that it serves as a library."""
    program = (
        "import sys, kingbus.raft.raw_node\n"
        "loaded = {name.partition('.')[0] for name in sys.modules}\n"
        "print(*sorted(loaded - sys.stdlib_module_names - {'kingbus', '__main__'}))\n"
        "print(*sorted(n for n in sys.modules if n.startswith('kingbus.')"
        " and not n.startswith(('kingbus.raft', 'kingbus.base.errors')) and n != 'kingbus.base'))"
    )
    run = subprocess.run([sys.executable, "-S", "-c", program], cwd=ROOT, capture_output=True, text=True, check=True)
    assert run.stdout.split() == []


def test_lint_rejects_importing_test_modules_and_conftests():
    """What tests share belongs in tests/support."""
    imports = re.compile(r"(?m)^ *(?:from (?:tests|\.)\S* import (?:\([^)]*\)|.*)|import tests.*)")
    found = [
        f"{path.relative_to(ROOT)}: {statement}"
        for path in sorted((ROOT / "tests").rglob("*.py"))
        for statement in imports.findall(path.read_text())
        if re.search(r"\b(test_\w+|conftest)\b", statement)
    ]
    assert found == []
