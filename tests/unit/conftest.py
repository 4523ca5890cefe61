"""Fixtures of the tests in one process."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.admin.running_api import RunningApi

MANY_PASSWORDS = tuple(
    Path(__file__).parent / name
    for name in (
        "admin",
        "cli",
        "relay/source",
        "failover/node",
        "failover/commands",
        "recover/node",
        "recover/commands",
    )
)
"""These tests hash hundreds of passwords. Those of mysql and accounts use the real cost."""


@pytest.fixture(autouse=True)
def _cheap_password_hashes(request: pytest.FixtureRequest) -> Iterator[None]:
    """Run scrypt at its lowest cost there, unless another process may need to verify the hash."""
    with pytest.MonkeyPatch.context() as patch:
        is_alone = request.node.get_closest_marker("process") is None
        if is_alone and any(map(request.path.is_relative_to, MANY_PASSWORDS)):
            patch.setattr("kingbus.mysql.protocol.auth._SCRYPT_COST", (2, 8, 1))
        yield


@pytest.fixture
def api(monkeypatch: pytest.MonkeyPatch) -> Iterator[RunningApi]:
    with RunningApi() as running:
        monkeypatch.setenv("KINGBUS_ADMIN", running.url)
        yield running
