"""Watching the password files and the configuration file."""

import os
from pathlib import Path

import pytest

from kingbus.base.errors import ConfigError
from kingbus.base.security.secrets import Secret
from kingbus.cluster.storage.layout import IDENTITY_FILE
from kingbus.daemon import config
from kingbus.daemon.configured.node_files import CONFIG_STILL_LOOKS, FileWatcher, NodeFiles
from kingbus.daemon.startup.options import options_of


def write_config(folder: Path, more: str) -> Path:
    file = folder / "node.yaml"
    source = f"source: {{addr: 'h:1', user: repl, password-file: {folder}/source}}"
    file.write_text(f"name: n\npeer-url: http://h:1\ndata-dir: {folder}/data\n{source}\n{more}")
    return file


def watch(folder: Path, more: str = "", password: str = "first") -> FileWatcher:
    (folder / "source").write_text(password)
    file = write_config(folder, more)
    watcher = FileWatcher(options_of(config.load(file), file=file))
    assert watcher.look()
    return watcher


def settle(watcher: FileWatcher) -> NodeFiles:
    for _ in range(CONFIG_STILL_LOOKS + 3):
        watcher.look()
    assert not watcher.look()
    assert watcher.files is not None
    return watcher.files


def test_a_file_is_read_only_once_it_stands_still(tmp_path: Path) -> None:
    watcher = watch(tmp_path)
    for text in ("s", "second"):
        (tmp_path / "source").write_text(text)
        assert not watcher.look()
    assert settle(watcher).source_password("") == Secret("second")


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_missing_or_empty_file_is_reported_and_changes_nothing(tmp_path: Path, is_deleted: bool) -> None:
    watcher = watch(tmp_path)
    (tmp_path / "source").unlink() if is_deleted else (tmp_path / "source").write_text("")
    files = settle(watcher)
    assert files.source_password("") is None
    assert files.update(files.started_with).source_password == Secret("first")
    assert [each.partition(":")[0] for each in files.faults] == ["source.password-file"]


@pytest.mark.parametrize(("applies", "has_started"), [(True, True), (True, False), (False, True)])
def test_only_a_member_that_follows_its_files_starts_without_the_password_file(
    tmp_path: Path, applies: bool, has_started: bool
) -> None:
    file = write_config(tmp_path, f"apply-changes: {applies}")
    (tmp_path / "data").mkdir()
    if has_started:
        (tmp_path / "data" / IDENTITY_FILE).touch()
    if not (applies and has_started):
        with pytest.raises(ConfigError, match="No such file"):
            options_of(config.load(file), file=file)
        return
    watcher = FileWatcher(options_of(config.load(file), file=file))
    assert "No such file" in settle(watcher).faults[0]
    (tmp_path / "source").touch()
    assert settle(watcher).source_password("") is None
    (tmp_path / "source").write_text("back")
    assert settle(watcher).source_password("") == Secret("back")


def test_an_account_without_a_password_and_a_pipe_are_no_faults(tmp_path: Path) -> None:
    watcher = watch(tmp_path, password="")
    assert not settle(watcher).faults
    (tmp_path / "source").unlink()
    os.mkfifo(tmp_path / "source")
    assert not settle(watcher).faults


@pytest.mark.parametrize("applies", [False, True])
def test_the_configuration_is_followed_with_apply_changes_while_it_is_valid(tmp_path: Path, applies: bool) -> None:
    key = f"apply-changes: {applies}\n"
    watcher = watch(tmp_path, key)
    (tmp_path / "cdc").write_text("secret")
    write_config(tmp_path, f"{key}users: [{{name: cdc, role: read, password-file: {tmp_path}/cdc}}]")
    assert (tmp_path / "cdc" in settle(watcher).passwords) == applies
    write_config(tmp_path, f"{key}users: [{{name: cdc}}]")
    files = settle(watcher)
    assert len(files.config.users) == len(files.faults) == applies


def test_the_configuration_counts_only_after_it_has_stood_still_also_at_the_start(tmp_path: Path) -> None:
    half = f"apply-changes: true\nusers:\n- name: cdc\n  role: read\n  password-file: {tmp_path}/source\n"
    watcher = watch(tmp_path, half)
    assert watcher.files is not None
    assert (watcher.files.is_fresh, watcher.files.open_user) == (True, "cdc")
    for text in (half, f"{half}  tables: [a.b]\n"):
        write_config(tmp_path, text)
        assert not any(watcher.look() for _ in range(CONFIG_STILL_LOOKS))
    files = settle(watcher)
    assert (files.is_fresh, files.open_user, files.config.users[0].tables) == (False, "", ("a.b",))

    write_config(tmp_path, half)
    (tmp_path / "source").write_text("second")
    assert not any(watcher.look() for _ in range(CONFIG_STILL_LOOKS))
    assert watcher.look()
