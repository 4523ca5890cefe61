"""More clients at the listener for replicas than there is room for."""

from kingbus.base.net.connection_limits import ConnectionLimiter, ConnectionLimits
from tests.support.replicas.binlog_server import OK, connect, replica, serving


async def test_oldest_unauthenticated_connection_is_evicted_at_the_connection_limit() -> None:
    """Who has said nothing for the longest makes room; who is logged in stays, and then it is 1040 in the form that a
    client knows before the greeting.
    """
    limiter = ConnectionLimiter(
        "replicas", ConnectionLimits(total=3, per_client_address=3, unauthenticated_connections_max=2)
    )
    async with serving(limiter=limiter) as server:
        strangers = [await connect(server) for _ in range(5)]
        clients = [await replica(server, uuid="") for _ in range(3)]
        for stranger in strangers:
            while await stranger.stream.receive_some():  # a greeting, perhaps
                pass
            await stranger.stream.aclose()
        async with await connect(server) as client:
            assert await client.payload() == b"\xff\x10\x04Too many connections"
            assert await client.packet() is None
        for client in clients:
            assert await client.execute("SET @a = 1") == OK
            await client.stream.aclose()
