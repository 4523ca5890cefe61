"""The admin API of a node that waits on an empty data directory.

The routes that need no leader answer as at a founder without one. All others answer 503, and say what the node waits
for.
"""

from collections.abc import Callable
from dataclasses import dataclass
from urllib.parse import parse_qs

from fastapi.responses import JSONResponse, Response

from kingbus import __version__
from kingbus.admin.api.codes import CATCHING_UP, NODE_WAITING
from kingbus.admin.api.errors import body_of, no_leader
from kingbus.admin.api.schema import member_id_text
from kingbus.admin.channels.models import ServerStatusData
from kingbus.admin.common.views import describe_problems
from kingbus.admin.http.access import HEALTH_PATHS, AccessMiddleware, AccessSettings, AsgiReceive, AsgiScope, AsgiSend
from kingbus.admin.http.answers import build_success_response
from kingbus.admin.http.rules import READ_ONLY_HTTP_METHODS, route_template_for_path
from kingbus.admin.keys.models import AuthorityData
from kingbus.admin.members.models import ClusterMemberData, MemberData
from kingbus.admin.status.models import HealthData, NodeStatusData
from kingbus.base import metrics
from kingbus.base.inputs.portable_json import portable
from kingbus.base.membership.cluster import Cluster
from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.security.authority import AuthorityLineage
from kingbus.cluster.node.admission import Wait, WaitKind

WAITING_ROLE = "follower"
_PUBLIC_PATHS = frozenset({"/authority", "/join", "/"})


@dataclass(frozen=True, slots=True, kw_only=True)
class WaitingNode:
    """What a waiting node knows of itself. `member_id` is 0 if unknown, and only a founder has `founders`."""

    name: str
    member_id: int
    founders: Cluster | None
    current_wait: Callable[[], Wait]


class WaitingApi:
    """An ASGI application. `lineage` is the authority of `cluster-key-file`, if there is one."""

    def __init__(
        self, node: WaitingNode, access: AccessSettings, *, admin_url: str, lineage: AuthorityLineage | None
    ) -> None:
        self._node = node
        self._access = access
        self._admin_url = admin_url
        self._lineage = lineage
        self._authorize_and_answer = AccessMiddleware(self._answer, access)

    async def __call__(self, scope: AsgiScope, receive: AsgiReceive, send: AsgiSend) -> None:
        path, headers = route_template_for_path(scope["path"]), dict(scope["headers"])
        is_foreign = bool(self._access.browser_refusal_reason(headers, is_front_page=path == "/"))
        if path in HEALTH_PATHS or (path in _PUBLIC_PATHS and not is_foreign):
            await self._answer(scope, receive, send)
        elif not is_foreign and self._needs_accounts(headers.get(b"authorization", b"")):
            await self._refuse()(scope, receive, send)
        else:
            await self._authorize_and_answer(scope, receive, send)

    def _needs_accounts(self, authorization: bytes) -> bool:
        """Return whether only the cluster's accounts could judge this caller. A 401 would blame a good password."""
        scheme, _, given = authorization.partition(b" ")
        if self._access.allows_anonymous or self._access.caller_for_token(given) is not None:
            return False
        return self._access.token is None or scheme.lower() == b"basic" or b":" in given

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
        wait = self._node.current_wait()
        body = {
            "message": f"no leader: {wait.text}. {wait.action}",
            "code": code,
            "waiting": {"subject": self._node.name, "text": wait.text, "action": wait.action},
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
        node, wait = self._node, self._node.current_wait()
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
        node = self._node
        # The founders say nothing about a cluster that has run, and a guard would take them for its members.
        has_run = node.current_wait().kind in {WaitKind.LOST, WaitKind.UNLISTED, WaitKind.ALL_EMPTY}
        if node.founders is None or has_run:
            return None
        return [
            MemberData(
                id=member_id_text(each.id),
                name=each.name,
                peer_urls=list(each.peer_urls),
                admin_urls=[self._admin_url] if each.name == node.name else [],
                is_learner=False,
                version=__version__ if each.name == node.name else None,
            )
            for each in sorted(node.founders, key=lambda each: each.name)
        ]

    def _cluster(self) -> list[ClusterMemberData] | None:
        if (members := self._members()) is None:
            return None
        own = self._node.name
        return [ClusterMemberData(**dict(each), is_leader=False, is_up=each.name == own) for each in members]

    def _authority(self) -> AuthorityData | None:
        if self._lineage is None:
            return None
        trusted = self._lineage.trusted_authorities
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
