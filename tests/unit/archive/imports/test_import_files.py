"""Binlog files are found under the names that people and scripts give them."""

from pathlib import Path

import pytest

from kingbus.archive.imports.files import FoundBinlogFile, find_binlog_files


@pytest.mark.parametrize(
    ("name", "rest"),
    [
        ("binlog.000003", " (1)"),
        ("binlog.000003", "~"),
        ("binlog.1000003", "_old.gz"),
        ("db1.000003", ".20261227.010203"),
        ("binlog.100003", ".20261227.010203"),
        ("db.20261227.binlog.000003", ".zst"),
        ("db.261227.binlog.000003", ""),
        ("", "binlog.000003f"),
    ],
)
def test_imported_binlog_name_is_cut_after_its_numeric_suffix(name: str, rest: str) -> None:
    assert FoundBinlogFile(path=Path(name + rest), display_path="").name == name


def test_import_reports_tar_and_zip_files_in_a_note(tmp_path: Path) -> None:
    for name in ("monday.tar.gz", "tuesday.ZIP", "shop.sql.gz"):
        (tmp_path / name).touch()
    (note,) = find_binlog_files(tmp_path).notes
    assert "monday.tar.gz and 1 more" in note
