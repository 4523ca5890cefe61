"""Recoveries over HTTP: a user for each, bound to an end that the log has."""

from typing import Any
from uuid import UUID

import pytest

from kingbus.base.pb.command_pb2 import ServerConfig
from kingbus.recover.node import recoveries
from kingbus.relay.accounts.users import matches_stored_password
from tests.support.admin.api_client import Browser
from tests.support.admin.fakes import Pair
from tests.support.relay_logs import UUID_A, binlog
from tests.support.relay_node import RelayNode

A = str(UUID(bytes=UUID_A))


@pytest.fixture
def pair() -> Pair:
    """Two members whose log has transactions 1 to 3 in one file, and 4 and 5 in the next."""
    made, log = Pair(), RelayNode()
    first, second = binlog(1, range(1, 4)), binlog(2, range(4, 6))
    first.rotate(second.name)
    log.hold(first, second, size=5)
    for member in (made.n1, made.n2):
        member.channel.relay = log.relay  # type: ignore[assignment]
    return made


@pytest.mark.parametrize("asked", ["n1", "n2"])
async def test_recovery_creates_a_replication_user_limited_to_the_target_gtid_set(pair: Pair, asked: str) -> None:
    """Told with its password once, listed without it, and gone when it is removed."""
    browser = Browser(getattr(pair, asked))
    (member, other) = (pair.n1.node.id, pair.n2.node.id)
    for config in (
        ServerConfig(member_id=member, started=True, address="10.0.0.1:3390"),
        ServerConfig(member_id=other, started=True, address="0.0.0.0:3391"),
    ):
        pair.n1.channel.relay.state.servers[config.member_id] = config

    begun = await browser.data("POST", "/recoveries", {"before": f"{A}:5"})

    assert begun["end"]["gtid_set"] == f"{A}:1-4"
    assert begun["end"]["file"] == "binlog.000002"
    assert begun["end"]["time"] == "1970-01-01T00:16:43Z"
    assert begun["addresses"] == ["127.0.0.1:3391", "10.0.0.1:3390"]  # the leader comes last
    password = begun.pop("password")
    assert len(password) <= 32
    assert (begun.pop("certain"), begun.pop("received_until")) == (True, None)
    stored = pair.shared.state.users[begun["user"]]
    assert matches_stored_password(stored, password)
    assert list(stored.rights) == ["replication"]
    assert await browser.data("GET", "/recoveries") == [begun]
    assert (await browser.data("GET", "/status"))["recoveries"] == [begun]

    await browser.data("DELETE", "/recoveries", {"name": begun["name"]})
    assert await browser.data("GET", "/recoveries") == []
    left_out = await browser.data("POST", "/recoveries", {"after": f"{A}:5", "without": [f"{A}:2"]})
    assert left_out["without"] == [f"{A}:2"]
    assert left_out["name"].startswith("recovery-without-")
    assert (await browser.refused("DELETE", "/recoveries", {"name": begun["name"]}))[0] == 404


@pytest.mark.parametrize(
    ("body", "status", "part"),
    [
        ({}, 400, "one of before, after and until"),
        ({"before": f"{A}:1", "until": "now"}, 400, "one of before, after and until"),
        ({"after": "x"}, 400, "after"),
        ({"until": "25:00"}, 400, "until"),
        ({"until": "2999-01-01"}, 409, "in the future"),
        ({"after": f"{A}:9"}, 409, "not in the log"),
        ({"after": f"{A}:1-2"}, 409, "not the GTID of one transaction"),
        ({"before": f"{A}:1"}, 409, "nothing before"),
        ({"after": f"{A}:1", "channel": "x"}, 404, "no such channel"),
    ],
)
async def test_invalid_recovery_target_is_rejected_and_creates_no_recovery_user(
    pair: Pair, body: dict[str, Any], status: int, part: str
) -> None:
    """And no user is made."""
    told = await Browser(pair.n2).refused("POST", "/recoveries", body)
    assert told[0] == status, told
    assert part in told[1]
    assert pair.shared.state.users == {}


async def test_temporary_recovery_user_cannot_be_given_another_channel_or_more_privileges(pair: Pair) -> None:
    """Another channel or another right would show it what it must not see."""
    browser = Browser(pair.n1)
    user = (await browser.data("POST", "/recoveries", {"after": f"{A}:3"}))["user"]
    assert (await browser.refused("PUT", "/channels/users", {"user": user}))[0] == 409
    change = {"action": "grant", "users": [{"name": user}], "rights": ["admin"]}
    with pytest.raises(Exception, match="cannot be changed"):
        await pair.n1.operations.forward("PUT", "/internal/users", change)
    assert list(pair.shared.state.users[user].rights) == ["replication"]


async def test_number_of_concurrent_point_in_time_recoveries_is_limited(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each is part of every stored state."""
    monkeypatch.setattr(recoveries, "RECOVERIES_MAX", 1)
    browser = Browser(pair.n1)
    await browser.data("POST", "/recoveries", {"after": f"{A}:3"})
    told = await browser.refused("POST", "/recoveries", {"after": f"{A}:3"})
    assert told == (409, "cannot begin another point-in-time recovery: there may be 1 recoveries at most")
