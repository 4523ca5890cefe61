"""The wait for the source's commits before a position is given out."""

from types import SimpleNamespace
from typing import Any

import pytest
import trio.testing

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.protocol.errors import MySQLError
from kingbus.relay.replicas.proxy.log_view import wait_for_commits

UUID = "11111111-2222-3333-4444-555555555555"


def link_that_answers(owned: list[str]) -> Any:
    """Each question takes one of `owned`, except the last."""

    async def ask(_sql: str) -> Any:
        return SimpleNamespace(rows=[[owned.pop(0) if len(owned) > 1 else owned[0]]])

    return SimpleNamespace(ask=ask, address="db1:3306")


async def test_only_transactions_that_readers_can_have_are_waited_for(autojump_clock: trio.testing.MockClock) -> None:
    owned = [f"{UUID}:7#21:8#22", f"{UUID}:7#21", f"{UUID}:8#22:9#23", "not asked"]

    await wait_for_commits(link_that_answers(owned), GtidSet.parse(f"{UUID}:1-7"))

    assert owned == ["not asked"]


async def test_commit_that_goes_on_waiting_is_named_in_an_error(autojump_clock: trio.testing.MockClock) -> None:
    with pytest.raises(MySQLError, match=f"db1:3306 has not committed {UUID}:7 within 15 s"):
        await wait_for_commits(link_that_answers([f"{UUID}:7#21"]), GtidSet.parse(f"{UUID}:1-7"))
