"""What the caller's side makes of the answer to its hello."""

import pytest
import trio
import trio.testing

from kingbus.base.pb import peer_pb2
from kingbus.transport.call import greet, stranger_hello
from kingbus.transport.codec import FrameType, encode_frame
from kingbus.transport.connection import Connection, dial
from kingbus.transport.errors import HelloRefusedError, PeerUnreachableError
from kingbus.transport.hello import Refusal


async def test_a_url_with_an_invalid_host_name_is_reported_as_unreachable() -> None:
    """Every member dials the URLs in the log, so a typing error there must not end them."""
    with pytest.raises(PeerUnreachableError, match=r"^http://a\.\.b:1: no host can have this name"):
        await dial("http://a..b:1", timeout_seconds=5)


@pytest.mark.parametrize(
    ("code", "doubt", "heard"),
    [
        (Refusal.REMOVED, "", Refusal.REMOVED),
        (Refusal.REMOVED, "it is another host's", Refusal.CERTIFICATE),
        (Refusal.CLUSTER, "it is another host's", Refusal.CLUSTER),
        ("", "it is another host's", Refusal.CERTIFICATE),
    ],
)
async def test_removal_notice_is_accepted_only_from_a_cluster_member(code: str, doubt: str, heard: str) -> None:
    """That ends a node for good; other refusals tell who was dialled by mistake."""
    near, far = trio.testing.memory_stream_pair()
    reply = peer_pb2.HelloReply(accepted=not code, code=code, reason="why")
    await far.send_all(encode_frame(FrameType.HELLO_REPLY, reply))
    with pytest.raises(HelloRefusedError) as caught:
        await greet(Connection(near, doubt=lambda *_: doubt), stranger_hello(), 5)
    assert caught.value.code == heard
