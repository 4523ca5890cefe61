"""A path is absent only if the system says so."""

import errno

import pytest

from kingbus.base.files import folder_exists, path_exists, regular_file_exists

CHECKS = (path_exists, folder_exists, regular_file_exists)


@pytest.mark.parametrize(
    ("name", "answers"),
    [
        ("folder", [True, True, False]),
        ("file", [True, False, True]),
        ("link", [True, False, True]),
        ("missing", [False, False, False]),
        ("file/below", [False, False, False]),
        ("loop", [False, False, False]),
        ("no\0name", [False, False, False]),
    ],
)
def test_a_path_is_told_by_what_it_leads_to(tmp_path, name, answers):
    (tmp_path / "folder").mkdir()
    (tmp_path / "file").touch()
    (tmp_path / "link").symlink_to("file")
    (tmp_path / "loop").symlink_to("loop")
    assert [check(tmp_path / name) for check in CHECKS] == answers


@pytest.mark.parametrize("check", CHECKS)
def test_another_error_is_not_taken_for_absence(tmp_path, check):
    """Root may enter any folder, so the error here is a name that is too long."""
    with pytest.raises(OSError, check=lambda error: error.errno == errno.ENAMETOOLONG):
        check(tmp_path / ("n" * 300))
