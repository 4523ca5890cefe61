"""Which nodes listen at all addresses."""

import socket

import pytest

from kingbus.base.net import resolver
from kingbus.daemon import config
from kingbus.daemon.config.installed import is_closed_to_members, needs_all_addresses

OWN_NAME = "db1"


@pytest.fixture
def hosts(monkeypatch: pytest.MonkeyPatch) -> dict[str, list[str]]:
    """Stands for /etc/hosts and the host name, which only root could change."""
    found: dict[str, list[str]] = {}
    monkeypatch.setattr(resolver, "list_ips", lambda host: found.get(host, []))
    monkeypatch.setattr(socket, "gethostname", lambda: OWN_NAME)
    return found


@pytest.mark.parametrize(
    ("name", "own", "other", "is_widened", "is_closed"),
    [
        ("n1.test", "127.0.0.12", "", False, False),
        ("n1.test", "127.0.0.1", "", False, False),
        ("n1.test", "127.0.0.12", "10.0.0.2", False, True),
        ("n1.test", "127.0.1.1", "", True, False),
        ("n1.test", "127.0.1.1", "10.0.0.2", True, True),
        ("n1.test", "127.0.1.1", "127.0.0.13", False, False),
        (OWN_NAME, "127.0.0.1", "", True, False),
        ("n1.test", "10.0.0.1", "", False, False),
    ],
)
def test_only_a_machines_own_name_is_widened(
    hosts: dict[str, list[str]], name: str, own: str, other: str, is_widened: bool, is_closed: bool
) -> None:
    hosts |= {name: [own], "n2.test": other.split()}
    url = f"http://{name}:9590"
    members = f"n1={url},n2=http://n2.test:9590"
    parsed = config.parse({"name": "n1", "peer-url": url, "data-dir": "/data", "initial-cluster": members})
    assert needs_all_addresses(parsed, is_installed=False) == is_widened
    assert is_closed_to_members(parsed) == is_closed
