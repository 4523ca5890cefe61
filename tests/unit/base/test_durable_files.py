"""Small files and directories that survive a crash."""

import os
from pathlib import Path

import pytest

from kingbus.base.files import make_directory_durably, replace_file_atomically


def test_replace_file_sets_the_mode_and_leaves_no_temporary_file(tmp_path: Path) -> None:
    """What an interrupted write left next to it does not matter."""
    path = tmp_path / "key"
    (tmp_path / "key.new").write_bytes(b"half")
    for data in (b"one", b"two"):
        replace_file_atomically(path, data, mode=0o600)
        assert path.read_bytes() == data
        assert path.stat().st_mode & 0o777 == 0o600
        assert [each.name for each in tmp_path.iterdir()] == ["key"]


def test_make_directory_fsyncs_the_parent_of_each_new_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a crash could take it with all synced files in it."""
    synced: list[str] = []
    monkeypatch.setattr(os, "fsync", lambda fd: synced.append(str(Path(f"/proc/self/fd/{fd}").readlink())))
    make_directory_durably(tmp_path / "a" / "b")
    assert sorted(synced) == [str(tmp_path), str(tmp_path / "a")]
    make_directory_durably(tmp_path / "a" / "b")
    assert len(synced) == 2
