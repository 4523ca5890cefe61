"""What a replica says of itself, wherever it is shown."""

from kingbus.base import metrics
from kingbus.mysql.protocol.commands import RegisterReplicaCommand, encode_register_replica
from tests.support.replicas.binlog_server import PASSWORD, begin_dump, connect, serving, until


async def test_client_supplied_names_are_sanitized_and_limited_in_length() -> None:
    """An odd host name is shown, not acted upon, and an endless uuid names the replica no less."""
    register = encode_register_replica(RegisterReplicaCommand(server_id=71, host="\x1b[2J", port=33071, source_id=0))
    async with serving() as server, await connect(server) as client:
        await client.login("repl", PASSWORD)
        await client.execute(f"SET @replica_uuid = '\x1b{'x' * 500_000}'")
        await client.execute("SET @rpl_semi_sync_replica = 1")
        await client.send(register)
        await client.payload()
        [registered] = server.connections.registered_replicas()
        await begin_dump(client)
        await until(lambda: server.replicas()[0].last_gtid)
        [shown] = server.replicas()
        [(reading, _)] = server.connections.iter_replica_files()
        exposition = metrics.render_prometheus_text()

    assert registered.host == shown.host == r"\x1b[2J"
    for uuid in (registered.uuid, shown.uuid, reading):
        assert uuid.startswith(r"\x1bxxx")
        assert len(uuid) == 255
    assert max(map(len, exposition.splitlines())) < 1000
