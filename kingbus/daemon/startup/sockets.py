"""Binds a starting node's peer, admin API and metrics ports before anything is written to disk, so that a "port in use"
error leaves the data directory unchanged.

This module must not depend on what is served on the sockets. The MySQL ports for replicas open and close while the node
runs, so this module only checks that the first such port is free.

If the peer port cannot be bound, this module also tells a clone from a machine that has no address yet.
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass

from kingbus.base.inputs.addresses import Address
from kingbus.base.net.sockets import (
    BoundPort,
    ForeignAddressError,
    ListenError,
    open_bound_socket,
    open_listeners,
    open_listening_socket,
)
from kingbus.cluster.node.discovery import HEALTH_RPC_METHOD, PEER_QUERY_SECONDS_MAX
from kingbus.cluster.storage.directory import read_identity_file
from kingbus.daemon.startup.options import NodeOptions
from kingbus.daemon.tls.peer_tls import PeerTlsConnector
from kingbus.transport.call import call_url, stranger_hello
from kingbus.transport.errors import CloneError, TransportError


@dataclass(frozen=True, slots=True, kw_only=True)
class BoundNodeSockets:
    """The bound TCP sockets of a node: `peer` for other cluster members, `admin` for the admin API and `metrics` for
    Prometheus. `peer` does not listen yet, and is None for a standalone node.
    """

    peer: BoundPort | None
    admin: BoundPort
    metrics: BoundPort

    @contextmanager
    def duplicate_sockets(self) -> Iterator[BoundNodeSockets]:
        """Yield duplicates of the bound sockets, so that the node can close them for an internal restart without losing
        its ports.

        During that restart, HTTP clients wait in the listen queue. Other members' connections are refused, so that
        those members can elect a new leader without waiting for a timeout.
        """
        with ExitStack() as stack:
            stack.callback(self._refuse_peer_connections)
            yield BoundNodeSockets(
                peer=stack.enter_context(self.peer.dup()) if self.peer is not None else None,
                admin=stack.enter_context(self.admin.dup()),
                metrics=stack.enter_context(self.metrics.dup()),
            )

    def _refuse_peer_connections(self) -> None:
        if self.peer is not None:
            self.peer.stop_listening()


async def open_sockets(options: NodeOptions, stack: ExitStack) -> BoundNodeSockets:
    """Bind the node's peer, admin API and metrics ports, and register their closing on `stack`.

    Raises ListenError, which names the configuration key and the address that failed, or CloneError.
    """

    def listen_or_pick_free_port(address: Address, what: str) -> BoundPort:
        try:
            return stack.enter_context(open_listening_socket(address, what=what))
        except ListenError:
            is_chosen = what.replace("-", "_") in options.config.model_fields_set
            if is_chosen or not options.is_standalone:
                raise
            return stack.enter_context(open_listening_socket(Address(host=address.host, port=0), what=what))

    config, peer = options.config, None
    if options.peer_listen_address is not None:
        try:
            peer = stack.enter_context(open_bound_socket(options.peer_listen_address, what="peer-url"))
        except ForeignAddressError:
            await raise_if_member_runs_elsewhere(options)
            raise
    return BoundNodeSockets(
        peer=peer,
        admin=listen_or_pick_free_port(config.admin_listen_address, "admin-url"),
        metrics=listen_or_pick_free_port(config.metrics_addr, "metrics-addr"),
    )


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


async def check_replica_port_is_free(options: NodeOptions) -> None:
    """Raise ListenError if the port on which this node will serve MySQL replicas cannot be opened.

    Without this early check, a new node would fail only after it had created its data directory and joined the cluster.
    An existing cluster member is not checked, because it takes the address from its Raft log, unless `--listen`
    names one.
    """
    config = options.config
    if config.server is None or config.server.addr is None:
        return
    if options.names_listen_address or read_identity_file(config.data_dir) is None:
        try:
            listeners = await open_listeners(config.server.addr)
        except ListenError as error:
            key = "--listen" if options.is_standalone else "server.addr"
            raise ListenError(
                f"{key}: {error}",
                hint="the port for replicas is not available: stop what listens there, or choose another address",
            ) from error
        for each in listeners:
            await each.aclose()
