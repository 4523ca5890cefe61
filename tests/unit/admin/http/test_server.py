"""Serving HTTP: metrics, and a clean stop."""

import httpx
import trio

from kingbus.admin.http.server import create_metrics_app, serve_http
from kingbus.base import metrics
from kingbus.base.inputs.addresses import Address
from kingbus.base.net.sockets import bound_address, open_listening_socket

LOOPBACK = Address(host="127.0.0.1", port=0)


async def test_metrics_are_served_and_refreshed() -> None:
    """Every scrape sets the gauges first; other paths are 404; stop ends the server."""
    refreshed = 0

    async def exposition() -> bytes:
        nonlocal refreshed
        refreshed += 1
        metrics.CONFIGURED_RESERVE_DATA_SIZE_BYTES.set(4711)
        return metrics.render_prometheus_text()

    opened = open_listening_socket(LOOPBACK, what="metrics-addr")
    url = f"http://{bound_address(opened)}"
    stop = trio.Event()
    with trio.fail_after(10):
        async with trio.open_nursery() as nursery:
            await nursery.start(serve_http, create_metrics_app(exposition), opened, stop)
            async with httpx.AsyncClient(trust_env=False) as client:
                found = await client.get(f"{url}/metrics")
                missing = await client.get(f"{url}/")
            stop.set()
    assert found.status_code == 200
    assert "kingbus_storage_reserve_bytes 4711.0" in found.text
    assert missing.status_code == 404
    assert refreshed == 1
