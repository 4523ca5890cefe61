"""Who visits an empty node's peer port, over real sockets."""

from contextlib import suppress

import pytest
import trio

from kingbus.base.security.authority import MEMBER_ORGANIZATIONAL_UNIT, MemberCertificateIdentity
from kingbus.cluster.node.invitation import InvitationListener
from kingbus.daemon.tls.peer_tls import PeerTlsConnector
from kingbus.transport.call import call_url, stranger_hello
from kingbus.transport.connection import dial, open_listener
from kingbus.transport.errors import TransportError
from tests.support.daemon.peer_tls import KEY
from tests.support.memory_node import eventually


@pytest.fixture
async def port(nursery):
    visitors, listener = (
        InvitationListener("n1", PeerTlsConnector(None), invited=lambda *_: None),
        await open_listener("127.0.0.1", 0),
    )
    nursery.start_soon(visitors.serve, listener)
    return visitors, f"http://127.0.0.1:{listener.socket.getsockname()[1]}"


@pytest.mark.parametrize("kind", ["plain", "encrypted", "certified"])
async def test_connection_from_a_member_of_an_existing_cluster_is_detected_before_bootstrap(port, kind):
    """Also one that requires a certificate, and therefore sends no hello."""
    visitors, url = port
    hello = stranger_hello()
    hello.cluster_id, hello.sender, hello.receiver = 7, 2, 1
    security = PeerTlsConnector(
        MemberCertificateIdentity(cluster_id=7, member_id=2, role=MEMBER_ORGANIZATIONAL_UNIT),
        secret=lambda: KEY if kind == "certified" else None,
        is_required=lambda: kind == "certified",
        is_plain=kind == "plain",
    )
    for _ in range(2):
        with pytest.raises(TransportError):
            await call_url(url, "health", timeout_seconds=20, hello=hello, dial=security.dial)
    await eventually(lambda: visitors.was_contacted_by_member)
    assert visitors.invitation is None


async def test_port_probes_and_http_clients_are_not_mistaken_for_members(port):
    visitors, url = port
    for _ in range(2):
        await (await dial(url, timeout_seconds=20)).aclose()
        async with await trio.open_tcp_stream("127.0.0.1", int(url.rpartition(":")[2])) as stream:
            await stream.send_all(b"GET /health HTTP/1.1\r\nHost: n1\r\n\r\n")
            with suppress(trio.BrokenResourceError):
                await stream.receive_some()
        reply = await call_url(url, "cluster", timeout_seconds=20, dial=PeerTlsConnector(None).dial)
        assert reply.status == 404
    assert not visitors.was_contacted_by_member
