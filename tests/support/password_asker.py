"""A server that asks for the password in clear text, as whoever wants to have it would."""

import trio

from kingbus.base.inputs.addresses import Address
from kingbus.mysql.protocol.constants import SERVER_CAPABILITIES, Capability
from kingbus.mysql.protocol.messages import InitialHandshakePacket, encode_auth_switch
from kingbus.mysql.protocol.packet import frame_payload_as_packets


def greeting_of(capabilities: Capability = SERVER_CAPABILITIES) -> bytes:
    """The first packet of a server."""
    greeting = InitialHandshakePacket(
        server_version="8.4.0",
        thread_id=1,
        salt=b"s" * 20,
        capabilities=capabilities,
        auth_plugin="caching_sha2_password",
    )
    return frame_payload_as_packets(greeting.encode(), 0)[0]


class PasswordAsker:
    """Asks one client with this login plugin; `received` is all that the client sent."""

    def __init__(self, plugin: str) -> None:
        self._plugin = plugin
        self.received = b""

    async def run(self, *, task_status: trio.TaskStatus[Address] = trio.TASK_STATUS_IGNORED) -> None:
        [listener] = await trio.open_tcp_listeners(0, host="127.0.0.1")
        async with listener:
            task_status.started(Address(host="127.0.0.1", port=listener.socket.getsockname()[1]))
            async with await listener.accept() as client:
                await client.send_all(greeting_of())
                self.received += await client.receive_some()
                question = encode_auth_switch(self._plugin, b"\4Password: ")
                await client.send_all(frame_payload_as_packets(question, 2)[0])
                async for more in client:
                    self.received += more
