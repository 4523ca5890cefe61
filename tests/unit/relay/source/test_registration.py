"""Registering at a source with a user who may not replicate."""

import pytest
import trio

from kingbus.base.pb.command_pb2 import TlsOptions
from kingbus.base.security.secrets import Secret
from kingbus.mysql.servers.connection import SourceConnection
from kingbus.mysql.servers.errors import SourceRefusedError
from tests.support.replicas.binlog_server import PASSWORD, serving


async def test_refused_replica_registration_names_the_missing_privilege() -> None:
    """The source's own answer is "Access denied", as if the password were wrong."""
    with trio.fail_after(20):
        async with serving() as server:
            connection = await SourceConnection.open(
                str(server.address), user="reader", password=Secret(PASSWORD), tls=TlsOptions(mode="disabled")
            )
            try:
                with pytest.raises(SourceRefusedError, match="lacks the privilege") as caught:
                    await connection.register(server_id=7, host="relay", port=3390)
            finally:
                connection.close()
    assert "GRANT REPLICATION SLAVE ON *.* TO 'reader'" in caught.value.hint
