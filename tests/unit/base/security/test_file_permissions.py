"""Which permissions a file with a secret may have, on a host and in the volumes of a pod."""

import os
from pathlib import Path

import pytest

from kingbus.base.security.secrets import ClusterKeyring, SecretError, has_private_permissions, is_in_pod_volume
from tests.support.pod_volumes import apply_fs_group, write_secret_volume

KEY = ClusterKeyring.generate_random_key()


def test_root_owned_group_readable_key_file_counts_as_private() -> None:
    assert has_private_permissions(mode=0o440, owner=0, reader=999)
    for mode, owner in ((0o444, 0), (0o660, 0), (0o440, 999), (0o440, 1000)):
        assert not has_private_permissions(mode=mode, owner=owner, reader=999)


def test_key_is_accepted_after_fs_group_unless_all_users_have_access(tmp_path: Path) -> None:
    file = tmp_path / "cluster.key"
    KEY.store(file)
    apply_fs_group(tmp_path, os.getegid())
    assert file.stat().st_mode & 0o777 == 0o660
    assert ClusterKeyring.load(file) == KEY
    for mode in (0o664, 0o662):
        file.chmod(mode)
        with pytest.raises(SecretError, match="readable by other users"):
            ClusterKeyring.load(file)


def test_key_that_its_group_can_read_is_refused_in_an_ordinary_directory(tmp_path: Path) -> None:
    file = tmp_path / "cluster.key"
    KEY.store(file)
    file.chmod(0o660)
    with pytest.raises(SecretError, match="readable by other users") as refused:
        ClusterKeyring.load(file)
    assert refused.value.hint == f"chmod 600 {file}"


def test_only_the_directorys_group_counts_and_only_for_its_members_and_root(tmp_path: Path) -> None:
    own = os.getegid()
    apply_fs_group(tmp_path, own)
    directory = tmp_path.stat()
    assert is_in_pod_volume(group=own, directory=directory, reader=999, reader_groups={own})
    assert is_in_pod_volume(group=own, directory=directory, reader=0, reader_groups=())
    assert not is_in_pod_volume(group=own, directory=directory, reader=999, reader_groups=())
    other = own + 1
    assert not is_in_pod_volume(group=other, directory=directory, reader=999, reader_groups={other})


@pytest.mark.parametrize("mode", [0o400, 0o440, 0o600, 0o660])
def test_key_in_a_mounted_secret_is_accepted(tmp_path: Path, mode: int) -> None:
    write_secret_volume(tmp_path, {"key": KEY.key.hex()}, mode=mode, group=os.getegid())
    assert ClusterKeyring.load(tmp_path / "key") == KEY


def test_secret_with_kubernetes_default_mode_is_refused_with_advice_for_the_manifest(tmp_path: Path) -> None:
    """`chmod` would fail, because the volume is read-only."""
    write_secret_volume(tmp_path, {"key": KEY.key.hex()}, mode=0o644, group=os.getegid())
    with pytest.raises(SecretError, match="readable by other users") as refused:
        ClusterKeyring.load(tmp_path / "key")
    assert "defaultMode: 0440" in refused.value.explain()
