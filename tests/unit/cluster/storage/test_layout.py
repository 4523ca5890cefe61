"""Only `storage.layout` spells the names in a data directory."""

import ast
from pathlib import Path

import kingbus
from kingbus.cluster.storage import layout

NAMES = {value for key, value in vars(layout).items() if key.isupper() and isinstance(value, str)}
ALSO_WORDS = {"FORMAT", "LOCK", "authority", "copy", "guard", "installing", "log", "peer-url", "state"}
"""These are also SQL keywords, loggers, labels of metrics, keys of JSON or of the configuration."""
PATH_CALLS = {"Path", "joinpath", "open", "with_name", "write_file"}


def is_used_as_path(parent):
    match parent:
        case ast.BinOp(op=ast.Div()):
            return True
        case ast.Call(func=ast.Name(id=name) | ast.Attribute(attr=name)):
            return name in PATH_CALLS
        case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)):
            return name.endswith(("FILE", "NAME", "DIRECTORY"))
    return False


def spelled_in(source):
    if not any(f'"{name}' in source for name in NAMES):
        return []
    return [
        child.value
        for parent in ast.walk(ast.parse(source))
        for child in ast.iter_child_nodes(parent)
        if isinstance(child, ast.Constant)
        and child.value in NAMES
        and (child.value not in ALSO_WORDS or is_used_as_path(parent))
    ]


def test_no_other_module_hard_codes_a_data_file_name():
    found = {
        str(path): names
        for path in Path(kingbus.__file__).parent.rglob("*.py")
        if path != Path(layout.__file__) and (names := spelled_in(path.read_text()))
    }
    assert found == {}


def test_hard_coded_file_name_check_ignores_unrelated_strings():
    assert spelled_in('data_dir / "state"') == ["state"]
    assert spelled_in('directory.write_file("peer-url", b"")') == ["peer-url"]
    assert spelled_in('names = ["ballast"]') == ["ballast"]
    assert spelled_in('member["state"]') == []


def test_architecture_doc_lists_every_data_directory_file_name():
    text = (Path(kingbus.__file__).parent.parent / "docs" / "architecture.md").read_text()
    assert [name for name in NAMES if f"\n  {name}" not in text] == []
