"""What a connector is sent between its last row and the error at a gap."""

import itertools
from typing import Any

import pytest
import trio
import trio.testing

from kingbus.mysql.protocol.errors import DumpStopReason, fatal_dump_error
from kingbus.relay.replicas.dump.gap_stops import DELIVERY_SECONDS, list_pauses_before_error
from tests.support.relay_node import RelayNode, Replica, by_position
from tests.support.replicas.places import file_of, go_on


async def read_up_to_gap(*, rotates: bool = False, **options: Any) -> Replica:
    node, file = RelayNode(), file_of(2, 1, 2)
    if rotates:
        file.rotate("binlog.000003")
    node.hold(file)
    go_on(node, file_of(2, 5), is_gap=True)
    replica = await node.dump(by_position(f"e1-{file.name}", **{"server_id": 5, "non_blocking": False, **options}))
    assert replica.refusal is not None and replica.refusal.stop is DumpStopReason.GAP_REACHED
    return replica


@pytest.mark.parametrize("rotates", [False, True])
@pytest.mark.parametrize("period", [0.08, 0.8, 2.0, 4.0, 48.0])
async def test_connector_gets_heartbeats_until_the_error_whatever_its_period(
    autojump_clock: trio.testing.MockClock, period: float, rotates: bool
) -> None:
    replica = await read_up_to_gap(rotates=rotates, heartbeat_period_s=period)

    assert replica.kinds[-1].startswith("beat")
    assert replica.sent_at[-1] == trio.current_time() == pytest.approx(replica.sent_at[0] + DELIVERY_SECONDS)
    assert max(later - earlier for earlier, later in itertools.pairwise(replica.sent_at)) < 0.51 * period


async def test_connector_that_wants_no_heartbeats_gets_only_the_time(
    autojump_clock: trio.testing.MockClock,
) -> None:
    replica = await read_up_to_gap()

    assert not any(kind.startswith("beat") for kind in replica.kinds)
    assert trio.current_time() == pytest.approx(replica.sent_at[-1] + DELIVERY_SECONDS)


@pytest.mark.parametrize("other", [{"is_server": True}, {"non_blocking": True}, {"server_id": 0}])
async def test_other_readers_get_the_error_at_once(
    autojump_clock: trio.testing.MockClock, other: dict[str, Any]
) -> None:
    replica = await read_up_to_gap(heartbeat_period_s=0.8, **other)

    assert trio.current_time() == replica.sent_at[0]


async def test_other_errors_are_not_delayed() -> None:
    request = by_position(server_id=5, non_blocking=False, heartbeat_period_s=0.8)
    assert list_pauses_before_error(request, fatal_dump_error("gone"), 0) == []
