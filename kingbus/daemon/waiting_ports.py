"""Serves the admin, metrics and replica ports of a node that waits on an empty data directory.

The admin API's routes that need no leader answer as at a founder without one. All others answer 503, and say what the
node waits for.
"""

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass, replace
from functools import partial
from urllib.parse import parse_qs

import trio
from fastapi.responses import JSONResponse, Response

from kingbus import __version__
from kingbus.admin.api.codes import CATCHING_UP, NODE_WAITING
from kingbus.admin.api.errors import body_of, no_leader
from kingbus.admin.api.schema import member_id_text
from kingbus.admin.channels.models import ServerStatusData
from kingbus.admin.common.operation import READ_ONLY_HTTP_METHODS
from kingbus.admin.common.views import describe_problems
from kingbus.admin.http.access import HEALTH_PATHS, AccessMiddleware, AccessSettings, AsgiReceive, AsgiScope, AsgiSend
from kingbus.admin.http.answers import build_success_response
from kingbus.admin.http.rules import route_template_for_path
from kingbus.admin.keys.models import AuthorityData
from kingbus.admin.members.models import ClusterMemberData, MemberData
from kingbus.admin.status.models import HealthData, NodeStatusData
from kingbus.base import log, metrics
from kingbus.base.inputs.addresses import Address
from kingbus.base.inputs.portable_json import portable
from kingbus.base.net.connection_limits import ConnectionLimiter, ConnectionSlot
from kingbus.base.net.open_files import PortConnectionLimits
from kingbus.base.net.sockets import ListenError, bound_address, open_listeners
from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.security.authority import AuthorityLineage, TrustedAuthorities
from kingbus.base.security.revocations import RevokedClientCertificates
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.node.admission import WaitKind
from kingbus.daemon.endpoints import HttpEndpoints
from kingbus.daemon.startup.options import NodeOptions
from kingbus.daemon.startup.sockets import BoundNodeSockets
from kingbus.daemon.startup.waiting import WaitingNode
from kingbus.daemon.supervisor import Readiness
from kingbus.daemon.tls.admin_tls import build_admin_tls
from kingbus.mysql.protocol.errors import node_waiting_error
from kingbus.relay.replicas.server.binlog_server import turn_client_away

_log = log.get_logger("daemon")

CERTIFICATE_REFRESH_SECONDS = 5.0

WAITING_ROLE = "follower"
_PUBLIC_PATHS = frozenset({"/authority", "/join", "/"})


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


@dataclass(eq=False, repr=False)
class WaitingApi:
    """An ASGI application. `lineage` is the authority of `cluster-key-file`, if there is one."""

    node: WaitingNode
    access: AccessSettings
    _: KW_ONLY
    admin_url: str
    lineage: AuthorityLineage | None

    def __post_init__(self) -> None:
        self._authorize_and_answer = AccessMiddleware(self._answer, self.access)

    async def __call__(self, scope: AsgiScope, receive: AsgiReceive, send: AsgiSend) -> None:
        path, headers = route_template_for_path(scope["path"]), dict(scope["headers"])
        is_foreign = bool(self.access.browser_refusal_reason(headers, is_front_page=path == "/"))
        if path in HEALTH_PATHS or (path in _PUBLIC_PATHS and not is_foreign):
            await self._answer(scope, receive, send)
        elif not is_foreign and self._needs_accounts(headers.get(b"authorization", b"")):
            await self._refuse()(scope, receive, send)
        else:
            await self._authorize_and_answer(scope, receive, send)

    def _needs_accounts(self, authorization: bytes) -> bool:
        """Return whether only the cluster's accounts could judge this caller. A 401 would blame a good password."""
        scheme, _, given = authorization.partition(b" ")
        if self.access.allows_anonymous or self.access.caller_for_token(given) is not None:
            return False
        return self.access.token is None or scheme.lower() == b"basic" or b":" in given

    async def _answer(self, scope: AsgiScope, receive: AsgiReceive, send: AsgiSend) -> None:
        path, query = scope["path"], parse_qs(scope["query_string"].decode("latin-1"))
        if path.startswith("/primary/"):
            # HAProxy searches this reply for words that rule a server out, so it must hold no free text.
            reply: Response = JSONResponse(body_of(no_leader()), status_code=503)
        elif path == "/ready":
            reply = self._refuse(CATCHING_UP)
        elif scope["method"] not in READ_ONLY_HTTP_METHODS or query.keys() & {"lag_seconds", "channel"}:
            reply = self._refuse()
        elif path == "/metrics":
            reply = Response(metrics.render_prometheus_text(), media_type=metrics.PROMETHEUS_CONTENT_TYPE)
        else:
            data = self._describe(path)
            reply = self._refuse() if data is None else build_success_response(data)
        await reply(scope, receive, send)

    def _refuse(self, code: str = NODE_WAITING) -> Response:
        wait = self.node.current_wait()
        body = {
            "message": f"no leader: {wait.text}. {wait.action}",
            "code": code,
            "waiting": {"subject": self.node.name, "text": wait.text, "action": wait.action},
        }
        return JSONResponse(portable(body), status_code=503, headers={"kingbus-code": code})

    def _describe(self, path: str) -> object:
        """Return the data of a GET request, or None if only a member could know it."""
        routes: dict[str, Callable[[], object]] = {
            "/health": lambda: HealthData(role=WAITING_ROLE, leader="", lag_seconds=None),
            "/status": self._status,
            "/members": self._members,
            "/cluster": self._cluster,
            "/authority": self._authority,
            "/binlog/files": list,
            "/binlog/server/status": _describe_stopped_listener,
        }
        return routes[path]() if path in routes else None

    def _status(self) -> NodeStatusData:
        node, wait = self.node, self.node.current_wait()
        return NodeStatusData(
            name=node.name,
            id=member_id_text(node.member_id),
            role=WAITING_ROLE,
            term=0,
            leader="",
            commit_index=0,
            applied_index=0,
            first_index=1,
            last_index=0,
            state_hash="",
            executed_gtid_set="",
            purged_gtid_set="",
            version=__version__,
            cluster_id=member_id_text(node.founders.cluster_id if node.founders is not None else 0),
            warnings=[wait.text],
            problems=describe_problems(
                [Problem(code=ProblemCode.NODE_WAITING, text=wait.text, action=wait.action)], node.name
            ),
        )

    def _members(self) -> list[MemberData] | None:
        node = self.node
        # The founders say nothing about a cluster that has run, and a guard would take them for its members.
        has_run = node.current_wait().kind in {WaitKind.LOST, WaitKind.UNLISTED, WaitKind.ALL_EMPTY}
        if node.founders is None or has_run:
            return None
        return [
            MemberData(
                id=member_id_text(each.id),
                name=each.name,
                peer_urls=list(each.peer_urls),
                admin_urls=[self.admin_url] if each.name == node.name else [],
                is_learner=False,
                version=__version__ if each.name == node.name else None,
            )
            for each in sorted(node.founders, key=lambda each: each.name)
        ]

    def _cluster(self) -> list[ClusterMemberData] | None:
        if (members := self._members()) is None:
            return None
        own = self.node.name
        return [ClusterMemberData(**dict(each), is_leader=False, is_up=each.name == own) for each in members]

    def _authority(self) -> AuthorityData | None:
        if self.lineage is None:
            return None
        trusted = self.lineage.trusted_authorities
        return AuthorityData(
            fingerprint=trusted.authority.fingerprint, certificate=trusted.accepted_authorities_pem(), former=[]
        )


def _describe_stopped_listener() -> ServerStatusData:
    return ServerStatusData(
        status="stopped",
        addr="",
        user="",
        slaves=[],
        current_gtid="",
        last_binlog_file="",
        last_file_position=0,
        executed_gtid_set="",
        purged_gtid_set="",
    )
