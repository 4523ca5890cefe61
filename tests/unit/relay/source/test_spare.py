"""Spare connections: how many, and when they stand in for a login."""

from dataclasses import replace

import pytest
import trio

from kingbus.relay.source.spare import (
    CONNECTIONS_NEEDED_BY_LEADER,
    SPARE_CONNECTIONS_PER_VOTER,
    count_allowed_spare_connections,
)
from tests.support.source.scripted_source import A_TEXT, SHORT, one_file, pulling, source_of


@pytest.mark.parametrize("voters", [1, 3, 5])
def test_spare_source_connections_leave_room_under_max_user_connections_for_the_leader(voters):
    assert (
        count_allowed_spare_connections(0, voters)
        == count_allowed_spare_connections(100, voters)
        == SPARE_CONNECTIONS_PER_VOTER
    )
    for limit in range(1, 20):
        assert limit - voters * count_allowed_spare_connections(limit, voters) >= min(
            limit, CONNECTIONS_NEEDED_BY_LEADER
        )


async def test_receiver_reconnects_over_spare_connections_when_new_logins_fail():
    file = one_file()
    source = source_of(file, executed=f"{A_TEXT}:1-2")
    async with pulling(source, semi_sync=True) as pull, trio.open_nursery() as nursery:
        spare = pull.receiver.spare
        assert await spare.is_read_only() is None
        await pull.until_whole(file)
        nursery.start_soon(spare.run, lambda: 1, lambda: True, trio.Event)
        await pull.until(lambda: spare.responsive_connection_count == SPARE_CONNECTIONS_PER_VOTER)
        assert await spare.is_read_only() is not None

        pull.key = None  # without it, the password cannot be read
        for dumps in (2, 3):
            source.end()
            await pull.until(lambda dumps=dumps: len(source.requests) == dumps)
        assert not spare.is_ready
        source.end()
        await pull.until_status("connecting", "cluster key")
        nursery.cancel_scope.cancel()


async def test_receiver_restarts_a_stalled_dump_if_the_source_still_answers_queries():
    file = one_file()
    source = source_of(file, executed=f"{A_TEXT}:1-2", asks=lambda _event: True)
    async with pulling(source, semi_sync=True) as pull, trio.open_nursery() as nursery:
        await pull.until_whole(file)
        spare = pull.receiver.spare
        nursery.start_soon(spare.run, lambda: 1, lambda: True, trio.Event)
        # Wait for all spare connections, because the next dump takes one if its login is slow.
        await pull.until(lambda: spare.responsive_connection_count == SPARE_CONNECTIONS_PER_VOTER)
        pull.receiver._timings = replace(SHORT, source_silence_seconds=0.5)
        pull.node.configure(pull.config(source.address, semi_sync=True))
        await pull.until(lambda: len(source.requests) > 2)  # the script has no heartbeats
        nursery.cancel_scope.cancel()


async def test_receiver_restarts_a_stalled_dump_if_spare_connections_come_only_later():
    file = one_file()
    source = source_of(file, executed=f"{A_TEXT}:1-2", asks=lambda _event: True)
    async with pulling(source, semi_sync=True) as pull, trio.open_nursery() as nursery:
        await pull.until_whole(file)
        pull.receiver._timings = replace(SHORT, source_silence_seconds=0.5)
        pull.node.configure(pull.config(source.address, semi_sync=True))
        await pull.until(lambda: pull.receiver._is_dump_silent)
        await pull.until(lambda: pull.receiver.status().status == "connecting")
        assert len(source.requests) == 2

        nursery.start_soon(pull.receiver.spare.run, lambda: 1, lambda: True, trio.Event)
        await pull.until(lambda: len(source.requests) > 2)
        nursery.cancel_scope.cancel()
