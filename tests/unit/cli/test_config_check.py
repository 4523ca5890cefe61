"""What `kingbus config check` says of a valid file on this machine."""

from pathlib import Path

import pytest

from kingbus.cli.config.file import find_machine_specific_warnings
from kingbus.daemon import config


def found(directory: Path, *, joins: bool = False, **more: str) -> list[str]:
    """The keys that are warned of."""
    data = {"name": "n1", "peer-url": "http://127.0.0.1:1", "data-dir": str(directory / "a/b")}
    given = {key.replace("_", "-"): value for key, value in more.items()}
    parsed = config.parse({"reserve-data-size": "600MB", **data, **given})
    return [each.partition(":")[0] for each in find_machine_specific_warnings(parsed, joins=joins)]


def test_config_check_reports_a_disk_quota_larger_than_the_disk(tmp_path: Path) -> None:
    """What is held counts as room, also in a directory that is not there yet."""
    assert found(tmp_path) == []
    assert found(tmp_path, reserve_data_size="900TB") == ["reserve-data-size"]


def test_a_new_single_member_cluster_with_a_non_loopback_peer_url_is_reported(tmp_path: Path) -> None:
    """Only where a new cluster would begin."""
    url = "http://10.0.0.1:1"
    assert found(tmp_path, peer_url=url) == ["initial-cluster"]
    assert found(tmp_path, peer_url=url, joins=True) == []
    assert found(tmp_path, peer_url=url, initial_cluster=f"n1={url},n2=http://10.0.0.2:1") == []
    (tmp_path / "a/b").mkdir(parents=True)
    (tmp_path / "a/b/identity.json").touch()
    assert found(tmp_path, peer_url=url) == []


@pytest.mark.parametrize(
    ("members", "warned"),
    [
        ("n1=http://127.0.0.1:1,n1=http://10.0.0.2:1,n1=http://10.0.0.3:1", True),
        ("n1=http://127.0.0.1:1,n2=http://10.0.0.2:1", False),
        ("n1=http://127.0.0.1:1", False),
    ],
)
def test_config_warns_if_initial_cluster_gives_all_nodes_the_same_name(
    tmp_path: Path, members: str, warned: bool
) -> None:
    """A file that was copied without another name makes as many clusters as machines."""
    data = {"name": "n1", "peer-url": "http://127.0.0.1:1", "data-dir": str(tmp_path)}
    parsed = config.parse(data | {"initial-cluster": members})
    assert any("a name each" in each for each in parsed.warnings()) == warned
