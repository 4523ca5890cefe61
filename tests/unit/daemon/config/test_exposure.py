"""What a node needs before it listens on the network."""

from pathlib import Path

import pytest

from kingbus.daemon import config
from kingbus.daemon.config.exposure import find_exposure_problems, needs_certificates_from_start
from tests.support.config_files import MINIMAL

TOKEN = {"token-file": "/token"}
FOUNDER = {"peer-url": "http://10.0.0.1:1", "initial-cluster": "n1=http://10.0.0.1:1,n2=http://10.0.0.2:1"}


def refused(settings: dict[str, object], *, joins: bool = False) -> list[str]:
    return [each.key for each in find_exposure_problems(config.parse(MINIMAL | settings), joins=joins)]


@pytest.mark.parametrize(
    ("url", "auth", "is_refused"),
    [
        ("http://10.0.0.1:2", TOKEN, True),
        ("http://db1:2", {"accounts": True}, True),
        ("http://10.0.0.1:2", TOKEN | {"insecure": True}, False),
        ("https://10.0.0.1:2", TOKEN, False),
        ("http://localhost:2", TOKEN, False),
        ("http://10.0.0.1:2", {}, False),  # It listens on loopback.
    ],
)
def test_logins_do_not_cross_the_network_in_clear_text(url: str, auth: dict[str, object], is_refused: bool) -> None:
    assert refused({"admin-url": url, "auth": auth}) == ["admin-url"] * is_refused


def test_node_with_peers_on_the_network_has_a_key_or_gets_it_with_a_token(tmp_path: Path) -> None:
    empty = FOUNDER | {"data-dir": str(tmp_path)}
    assert refused(empty) == refused(empty | {"initial-cluster-state": "existing"}) == ["cluster-key-file"]
    assert refused(empty, joins=True) == []
    for remedy in ({"cluster-key-file": "/key"}, {"initial-cluster": None}, {"auth": {"insecure": True}}):
        assert refused(empty | remedy) == []
    (tmp_path / "cluster.key").touch()
    assert refused(empty) == [], "a member of an earlier release goes on"


def test_key_file_makes_members_on_the_network_show_certificates_at_once() -> None:
    keyed = MINIMAL | {"cluster-key-file": "/key"}
    assert needs_certificates_from_start(config.parse(keyed | FOUNDER))
    assert not needs_certificates_from_start(config.parse(keyed))
    assert not needs_certificates_from_start(config.parse(keyed | FOUNDER | {"tls": {"peer": {"mode": "disabled"}}}))
