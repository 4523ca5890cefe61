"""Serves the admin, metrics and replica ports of a node that waits on an empty data directory."""

from dataclasses import dataclass, replace
from functools import partial

import trio

from kingbus.base import log, metrics
from kingbus.base.inputs.addresses import Address
from kingbus.base.net.connection_limits import ConnectionLimiter, ConnectionSlot
from kingbus.base.net.open_files import PortConnectionLimits
from kingbus.base.net.sockets import ListenError, bound_address, open_listeners
from kingbus.base.problems import ProblemCode
from kingbus.base.security.authority import AuthorityLineage, TrustedAuthorities
from kingbus.base.security.revocations import RevokedClientCertificates
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.base.threads import BlockingCallRunner
from kingbus.daemon.endpoints import HttpEndpoints
from kingbus.daemon.startup.options import NodeOptions
from kingbus.daemon.startup.readiness import Readiness
from kingbus.daemon.startup.sockets import BoundNodeSockets
from kingbus.daemon.startup.waiting_api import WAITING_ROLE, WaitingApi, WaitingNode
from kingbus.daemon.tls.admin_tls import build_admin_tls
from kingbus.mysql.protocol.errors import node_waiting_error
from kingbus.relay.replicas.server.binlog_server import turn_client_away

_log = log.get_logger("daemon")

CERTIFICATE_REFRESH_SECONDS = 5.0


@dataclass(frozen=True, slots=True)
class _KeyFileIssuer:
    """A `CertificateIssuer` that knows only `cluster-key-file`."""

    lineage: AuthorityLineage | None

    def authority_lineage(self) -> AuthorityLineage | None:
        return self.lineage

    def revoked(self) -> RevokedClientCertificates:
        return RevokedClientCertificates()

    def accepts_certificate_logins(self) -> bool:
        return False


async def serve_while_waiting(
    node: WaitingNode, options: NodeOptions, sockets: BoundNodeSockets, runner: BlockingCallRunner, readiness: Readiness
) -> None:
    """Open the ports, report `ready`, and serve until cancelled.

    `sockets` stay open. HTTP clients that connect after the end wait in their queues for the member's own API.
    """
    config, lineage = options.config, None
    if config.cluster_key_file is not None:
        key = await runner(ClusterKeyring.load, config.cluster_key_file)
        lineage = AuthorityLineage(trusted_authorities=TrustedAuthorities(secret=key))
    cluster_id = node.founders.cluster_id if node.founders is not None else 0
    bound, issuer = bound_address(sockets.admin), _KeyFileIssuer(lineage)
    tls = build_admin_tls(
        config, options.credentials, bound, issuer, runner, cluster_id=cluster_id, member_id=node.member_id
    )
    if tls is not None:
        await tls.refresh()

    async def render_metrics() -> bytes:
        return metrics.render_prometheus_text()

    with sockets.admin.dup() as admin, sockets.metrics.dup() as prometheus:
        endpoints = HttpEndpoints(options, replace(sockets, admin=admin, metrics=prometheus), tls)
        api = WaitingApi(node, endpoints.access_settings(), admin_url=endpoints.admin_url, lineage=lineage)
        metrics.PROBLEM_COUNT.labels(ProblemCode.NODE_WAITING, ProblemCode.NODE_WAITING.kind.severity).set(1)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(endpoints.serve_in_the_interim, api, render_metrics)
                listen = await _open_replica_port(config.server.addr if config.server is not None else None, nursery)
                readiness.announce(
                    options,
                    name=node.name,
                    member_id=node.member_id,
                    role=WAITING_ROLE,
                    admin=endpoints.admin_url,
                    listen=listen,
                )
                while tls is not None:
                    await trio.sleep(CERTIFICATE_REFRESH_SECONDS)
                    await tls.refresh()
        finally:
            metrics.PROBLEM_COUNT.clear()


async def _open_replica_port(address: Address | None, nursery: trio.Nursery) -> Address | None:
    """Turn replicas away at `address`, and return where that happens."""
    if address is None:
        return None
    try:
        listeners = await open_listeners(address)
    except ListenError as error:
        _log.warning("the port for replicas is not available", reason=str(error))
        return None
    limiter = ConnectionLimiter("replicas", PortConnectionLimits.for_current_process().replicas)
    nursery.start_soon(partial(limiter.serve, listeners, _turn_away, refuse=_turn_away, nursery=nursery))
    return Address(host=address.host, port=listeners[0].socket.getsockname()[1])


async def _turn_away(stream: trio.SocketStream, _slot: ConnectionSlot | None = None) -> None:
    await turn_client_away(stream, node_waiting_error())
