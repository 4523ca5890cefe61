"""The HTTP ports of a node, as the daemon puts them together."""

from pathlib import Path

import httpx
import pytest
import trio

from kingbus.base import metrics
from kingbus.base.inputs.addresses import Address
from kingbus.base.net.sockets import bound_address, open_listening_socket
from kingbus.daemon import config
from kingbus.daemon.endpoints import HttpEndpoints
from kingbus.daemon.side_tasks import BackgroundTaskSupervisor
from kingbus.daemon.startup.options import options_of
from kingbus.daemon.startup.sockets import BoundNodeSockets
from tests.support.admin.fakes import Pair

LOOPBACK = Address(host="127.0.0.1", port=0)


@pytest.mark.parametrize("port", ["admin", "metrics"])
async def test_every_metrics_scrape_returns_fresh_values(tmp_path: Path, port: str) -> None:
    """Also if nobody ever asks the other port."""
    settings = {
        "name": "n1",
        "data-dir": str(tmp_path),
        "peer-url": "http://127.0.0.1:5001",
        "auth": {"insecure": True},
    }
    options = options_of(config.parse(settings), standalone=True)
    values = iter([4711, 4712])

    async def refresh() -> None:
        metrics.CONFIGURED_RESERVE_DATA_SIZE_BYTES.set(next(values))

    with (
        open_listening_socket(LOOPBACK, what="admin-url") as admin,
        open_listening_socket(LOOPBACK, what="metrics-addr") as own,
    ):
        sockets = BoundNodeSockets(peer=None, admin=admin, metrics=own)
        url = f"http://{bound_address(getattr(sockets, port))}/metrics"
        endpoints = HttpEndpoints(options, sockets, None)
        with trio.fail_after(20):
            async with trio.open_nursery() as nursery:
                await nursery.start(endpoints.run, Pair().n1.operations, refresh, BackgroundTaskSupervisor())
                async with httpx.AsyncClient(trust_env=False) as client:
                    first, second = [(await client.get(url)).text for _ in range(2)]
                await endpoints.stop()

    assert "kingbus_storage_reserve_bytes 4711.0" in first
    assert "kingbus_storage_reserve_bytes 4712.0" in second
