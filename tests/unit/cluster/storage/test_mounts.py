"""Which file systems count as overwriting their data in place."""

import os
from pathlib import Path

import pytest

from kingbus.cluster.storage.files import device_overwrites_in_place, overwrites_in_place

TABLE = rb"""22 1 259:1 / / rw,relatime shared:1 - ext4 /dev/root rw,discard,errors=remount-ro
23 22 259:10 / /mnt/a\040-\040b rw shared:2 master:1 - xfs /dev/nvme1n1 rw,inode64,noquota
24 22 8:1 /volumes/n1 /data rw - ext4 /dev/sda1 rw,data=ordered
25 22 8:17 / /journaled rw - ext4 /dev/sdb1 rw,nodelalloc,data=journal
26 22 0:30 /@ /ext4 rw - btrfs /dev/sdc rw,space_cache=v2
27 22 0:31 / /tank rw - zfs tank rw,xattr
28 22 8:48 / /pool rw - bcachefs /dev/sdd rw
29 22 0:32 / /dev/shm rw - tmpfs  rw
30 22 0:33 / /net rw - nfs4 server:/xfs rw,vers=4.2
31 22 0:34 / /container rw - overlay overlay rw,lowerdir=/l,upperdir=/u,workdir=/w
"""


@pytest.mark.parametrize("device", [(259, 1), (259, 10), (8, 1)])
def test_ext4_and_xfs_are_detected_as_overwriting_in_place(device):
    assert device_overwrites_in_place(TABLE, os.makedev(*device))


@pytest.mark.parametrize("device", [(8, 17), (8, 48), *((0, minor) for minor in range(30, 36))])
def test_unknown_file_systems_and_devices_are_not_assumed_to_overwrite_in_place(device):
    assert not device_overwrites_in_place(TABLE, os.makedev(*device))


def test_directory_without_a_block_device_is_not_assumed_to_overwrite_in_place(tmp_path):
    assert not overwrites_in_place(Path("/proc"))
    assert not overwrites_in_place(tmp_path / "missing")
