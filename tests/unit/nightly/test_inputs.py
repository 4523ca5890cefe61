"""An edit changes the digests of the parts that may read the file, and of no others."""

import ast

import pytest

from scripts.nightly import choice, durations, references
from scripts.nightly.command import all_parts
from scripts.nightly.inputs import Snapshot, read_files
from scripts.nightly.parts import Part
from tests.support.installations import REPOSITORY

PARTS = all_parts()
WITH_THE_WHOLE_TREE = ("packages-*", "mutate", "problem-managed")

USERS_OF_THE_ROOT = {
    "scripts/benchmark/revisions.py",
    "scripts/nightly/command.py",
    "scripts/nightly/parts.py",
    "scripts/runner/subcommands.py",
    "tests/drills/guard/earlier_sites.py",
    "tests/drills/image/building.py",
    "tests/drills/kubernetes/engine.py",
    "tests/drills/mutations/command.py",
    "tests/drills/mutations/tree.py",
    "tests/drills/site/holding.py",
    "tests/drills/site/software.py",
    "tests/drills/upgrade/releases.py",
    "tests/integration/manual/test_installation.py",
    "tests/integration/manual/test_readme.py",
    "tests/process/test_kvstore_example.py",
    "tests/support/image.py",
    "tests/support/processes.py",
    "tests/support/scenes/member_tls.py",
    "tests/support/skips.py",
    "tests/support/stored_sites.py",
}
"""These hand the root on, or compute a path below it. Each reads no text that way, or names the text in a string."""


@pytest.fixture(scope="module")
def files():
    return read_files(REPOSITORY)


def repeated(files, path, parts=PARTS):
    before, after = Snapshot(files), Snapshot(files | {path: files.get(path, b"") + b"\n"})
    return {part.name for part in parts if before.digest(part) != after.digest(part)}


def names(*patterns):
    return {part.name for part in choice.named(PARTS, patterns)}


def test_a_change_of_the_readme_repeats_only_the_parts_that_read_it(files):
    readers = names(
        "tests-manual", "tests-tooling", "tests-other", "site-*", "image", "kubernetes", *WITH_THE_WHOLE_TREE
    )
    assert repeated(files, "README.md") == readers


def test_a_change_of_the_manual_repeats_the_parts_that_read_it(files):
    found = repeated(files, "docs/operating/undo.md")
    assert found >= names("tests-manual", "tests-recovery", "site-*", "upgrade-*", *WITH_THE_WHOLE_TREE)
    assert not found & names("wire", "simulate*", "damage", "failovers*", "estate*")


@pytest.mark.parametrize("path", ["kingbus/version.py", "conf/new.cfg", "tests/support/world.py", "scripts/test"])
def test_a_change_of_shared_files_repeats_every_part(files, path):
    assert repeated(files, path) == names("*")


def test_a_change_of_a_test_or_a_drill_repeats_the_parts_that_reach_it(files):
    found = repeated(files, "tests/integration/relay/test_corners.py")
    assert found == names("tests-relay", "tests-other", *WITH_THE_WHOLE_TREE)  # tests-other has the line above
    found = repeated(files, "tests/drills/estate/new.txt")
    assert found >= names("estate*")
    assert "wire" not in found


def test_the_durations_count_for_no_part(files):
    assert (REPOSITORY / durations.FILE).exists()
    assert durations.FILE not in files


@pytest.mark.parametrize(
    ("code", "texts"),
    [
        ('"""See README.md and docs/limits.md."""', ""),
        ('fail("see docs/limits.md")', ""),
        ('ROOT / "docs" / "limits.md"', "docs/limits.md"),
        ('f"{ROOT}/docs/{name}"', "docs/limits.md"),
        ('ROOT / "README.md"', "README.md"),
        ('run("pip", "wheel", ROOT)', "README.md"),
        ("def later():\n    from tests.support import reader", "README.md"),
        ("from . import reader", "README.md"),
        ('run("-m", "tests.support.reader")', "README.md"),
        ('run(HERE / "reader.py")', "README.md"),
        ('run("scripts/drill", name)', "README.md"),
        ("half a line (", "README.md docs/limits.md"),
    ],
)
def test_a_text_counts_if_code_that_a_part_reaches_names_it(code, texts):
    tree = {
        "README.md": b"",
        "docs/limits.md": b"",
        "tests/a/test_a.py": b"",
        "tests/conftest.py": b"import tests.support.helper",
        "tests/support/helper.py": code.encode(),
        "tests/support/reader.py": b'open("README.md")',
        "tests/drills/b/command.py": b"import tests.support.reader",
    }
    part = Part(name="a", command=(), minutes=1, entries=("tests/a/test_a.py",))
    assert [text for text in ("README.md", "docs/limits.md") if repeated(tree, text, [part])] == texts.split()


def hides_its_path(node):
    if isinstance(node, ast.BinOp) and isinstance(node.right, ast.Constant):
        return False
    if getattr(node, "arg", None) == "cwd" or getattr(node, "attr", None) == "parent":
        return False
    return any(
        getattr(child, "id", getattr(child, "attr", None)) in {"ROOT", "REPOSITORY"} and isinstance(child.ctx, ast.Load)
        for child in ast.iter_child_nodes(node)
    )


def test_no_further_module_uses_the_root_in_a_way_that_could_hide_a_text(files):
    """The unit tests are left out: each part that has them depends on both texts."""
    modules = references.reach([entry for part in PARTS for entry in part.entries], files).modules
    found = {
        path
        for path in modules - USERS_OF_THE_ROOT
        if not path.startswith("tests/unit/")
        and (b"ROOT" in files[path] or b"REPOSITORY" in files[path])
        and any(map(hides_its_path, ast.walk(ast.parse(files[path]))))
    }
    assert not found, "make sure that scripts/nightly/references.py sees what they read, and add them above"
