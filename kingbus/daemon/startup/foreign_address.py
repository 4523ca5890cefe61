"""Tells a clone from a machine that has no address yet, when the node cannot bind its peer port."""

from contextlib import suppress

from kingbus.cluster.node.discovery import HEALTH_RPC_METHOD, PEER_QUERY_SECONDS_MAX
from kingbus.cluster.storage.directory import read_identity_file
from kingbus.daemon.startup.options import NodeOptions
from kingbus.daemon.tls.peer_tls import PeerTlsConnector
from kingbus.transport.call import call_url, stranger_hello
from kingbus.transport.errors import CloneError, TransportError


async def raise_if_member_runs_elsewhere(options: NodeOptions) -> None:
    """Raise CloneError if this very member answers at the peer port's address, which is not this machine's."""
    identity, address = read_identity_file(options.config.data_dir), options.peer_listen_address
    if identity is None or address is None or not (identity.cluster_id and identity.member_id):
        return
    # Any other member or cluster refuses this handshake.
    hello, url = stranger_hello(), str(options.config.peer_url)
    hello.cluster_id, hello.receiver = identity.cluster_id, identity.member_id
    dial, reply = PeerTlsConnector(None).dial, None
    with suppress(TransportError):
        reply = await call_url(url, HEALTH_RPC_METHOD, timeout_seconds=PEER_QUERY_SECONDS_MAX, hello=hello, dial=dial)
    if reply is not None:
        raise CloneError(name=identity.name, urls=[url], teller="this machine")
