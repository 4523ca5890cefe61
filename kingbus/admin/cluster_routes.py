"""The routes for nodes, members, tokens, keys, channels, users, the audit log and the journal."""

import math
from collections.abc import Awaitable, Callable, Mapping
from typing import Annotated, Any

from fastapi import APIRouter, Query, Request
from fastapi.responses import Response

from kingbus import metrics
from kingbus.admin import replies, schema
from kingbus.admin.access import CALLER
from kingbus.admin.answers import (
    FAILURES,
    ChannelName,
    add_routes,
    failures,
    forward,
    success,
    success_of_much,
)
from kingbus.admin.audit import STARTED, without_secrets
from kingbus.admin.errors import BadRequestError, UnavailableError
from kingbus.admin.issuing import client_certificates
from kingbus.admin.operations import Operations
from kingbus.admin.present import LaggingError
from kingbus.admin.replies import Reply
from kingbus.admin.roles import Role
from kingbus.admin.routes import (
    CERTIFICATES,
    CHANGE,
    CHANNELS,
    JOIN,
    KEYS,
    MEMBERS,
    TOKENS,
)
from kingbus.admin.rules import needs
from kingbus.pb.command_pb2 import ClusterKey
from kingbus.state.audit import LINES_MAX as AUDIT_MAX
from kingbus.state.journal import LINES_MAX as JOURNAL_MAX


def _lag(text: str | None) -> float | None:
    """The seconds in a query."""
    if text is None:
        return None
    try:
        lag = float(text)
    except ValueError:
        lag = -1.0
    if not 0 <= lag < math.inf:  # also false for NaN
        raise BadRequestError("lag_seconds must be a number of seconds")
    return lag


_LagSeconds = Annotated[
    str | None, Query(description="503 when further behind the source than this")
]


def node_routes(operations: Operations, exposition: Callable[[], bytes]) -> APIRouter:
    routes = APIRouter(tags=["node"])
    health_of: dict[str, Any] = {
        "response_model": Reply[replies.HealthData],
        "responses": {503: FAILURES[503]},
        **needs(Role.NONE, of_no_channel=True),
    }

    @routes.get(
        "/status",
        summary="This node's own view",
        response_model=Reply[replies.NodeStatusData],
        **needs(Role.READ),
    )
    async def status() -> Response:
        await operations.write_sets()
        return await success_of_much(operations.status())

    @routes.post(
        "/config/reload",
        summary="Read this node's password files again",
        description="The reply has a sentence for each password that is not used.",
        response_model=Reply[list[str]],
        responses=failures(400),
        **needs(Role.OPERATE),
    )
    async def reload() -> Response:
        return success(list(await operations.reload()))

    @routes.get(
        "/authority",
        summary="The cluster's certificate authority",
        response_model=Reply[replies.AuthorityData],
        **needs(Role.NONE, of_no_channel=True),
    )
    async def authority() -> Response:
        return success(operations.authority())

    @routes.get("/health", summary="Whether this process works", **health_of)
    async def health(lag_seconds: _LagSeconds = None) -> Response:
        return success(await operations.health(lag_seconds=_lag(lag_seconds)))

    ready_of = health_of | {"responses": {status: FAILURES[status] for status in (404, 503)}}

    @routes.get("/ready", summary="Whether replicas should be here", **ready_of)
    async def ready(lag_seconds: _LagSeconds = None, channel: ChannelName = "") -> Response:
        found = await operations.ready(lag_seconds=_lag(lag_seconds), channel=channel)
        return success(found)

    @routes.get(
        "/metrics", summary="Prometheus metrics", response_class=Response, **needs(Role.READ)
    )
    async def prometheus() -> Response:
        return Response(exposition(), media_type=metrics.CONTENT_TYPE)

    return routes


def member_routes(operations: Operations) -> APIRouter:
    routes = APIRouter(tags=["members"])
    members = Reply[list[replies.MemberData]]

    @routes.get(
        "/cluster",
        summary="The members and who leads",
        response_model=Reply[list[replies.ClusterMemberData]],
        **needs(Role.READ, of_no_channel=True),
    )
    async def cluster() -> Response:
        return success(operations.cluster())

    @routes.get(
        "/members",
        summary="The members",
        response_model=members,
        **needs(Role.READ, of_no_channel=True),
    )
    async def list_members() -> Response:
        return success(operations.members())

    @routes.get(
        "/cluster/status",
        summary="All members and replicas, as reported by all members",
        response_model=Reply[replies.ClusterStatusData],
        **needs(Role.READ),
    )
    async def cluster_status() -> Response:
        return await success_of_much(await operations.cluster_status.ask())

    async def add(request: Request, body: schema.AddMember) -> Response:
        try:
            seen = body.seen_from(request.client.host if request.client is not None else None)
        except ValueError as error:
            raise BadRequestError(str(error)) from None
        return await forward(operations, request, seen)

    async def remove(request: Request, body: schema.RemoveMember) -> Response:
        if operations.is_self(body.name, body.id or ""):
            await _note_leaving(operations, request)
        return await forward(operations, request, body)

    async def replace(request: Request, body: schema.ReplaceMember) -> Response:
        if operations.is_self(body.name):
            await _note_leaving(operations, request)
        return await forward(operations, request, body)

    add_routes(routes, operations, MEMBERS, {"add": add, "remove": remove, "replace": replace})
    return routes


def token_routes(operations: Operations) -> APIRouter:
    routes = APIRouter(tags=["members"])
    tokens = Reply[list[replies.TokenData]]

    @routes.get(
        "/tokens",
        summary="The join tokens, without their secrets",
        response_model=tokens,
        **needs(Role.READ),
    )
    async def list_tokens() -> Response:
        return success(operations.join_tokens())

    async def create(body: schema.CreateToken | None = None) -> Response:
        return success(await operations.create_token(body or schema.CreateToken()))

    async def revoke(request: Request, body: schema.NameToken) -> Response:
        await forward(operations, request, body)
        return await list_tokens()

    @routes.post(
        JOIN,
        summary="The cluster's authority and members, for a node with a join token",
        description="Needs no credentials: the reply has no secret, and the node verifies it by "
        "the fingerprint in its token.",
        response_model=Reply[replies.IntroductionData],
        responses=failures(*CHANGE),
        **needs(Role.NONE, changes_nothing=True, of_no_channel=True),
    )
    async def introduce(request: Request, body: schema.NameToken) -> Response:
        told = await operations.forward(request.method, request.url.path, body.model_dump())
        client = request.client.host if request.client is not None else None
        return success({**told, "address": client})

    add_routes(routes, operations, TOKENS, {"create": create, "revoke": revoke})
    return routes


async def _note_leaving(operations: Operations, request: Request) -> None:
    """A node that removes itself cannot write to the audit log afterwards."""
    await operations.audit.note(
        who=request.scope[CALLER].name,
        address=request.client.host if request.client is not None else "",
        action=f"{request.method} {request.url.path}",
        details=without_secrets(await request.body()),
        refusal=STARTED,
    )


def key_routes(operations: Operations) -> APIRouter:
    routes = APIRouter(tags=["keys"])

    async def present_key() -> ClusterKey | None:
        """A member that lags would name a key that is replaced already, and change nothing."""
        try:
            await operations.catch_up()
        except LaggingError:
            raise
        except UnavailableError:  # replacing a leader that hangs can take longer than one attempt
            await operations.catch_up()
        return operations.cluster_key

    # The request names what it replaces, so that a repeated request replaces nothing twice.
    async def rotate_key(request: Request, body: schema.RotateKey | None = None) -> Response:
        wanted, key = body or schema.RotateKey(), await present_key()
        if key is not None and not wanted.key_id:
            wanted = wanted.model_copy(update={"key_id": key.key_id})
        return await forward(operations, request, wanted)

    async def rotate_authority(
        request: Request, body: schema.RotateAuthority | None = None
    ) -> Response:
        wanted, key = body or schema.RotateAuthority(), await present_key()
        if key is not None and not wanted.generation:
            wanted = wanted.model_copy(update={"generation": max(key.generation, 1)})
        return await forward(operations, request, wanted)

    @routes.get(
        CERTIFICATES,
        summary="The clients with certificates",
        response_model=Reply[list[replies.ClientCertificateData]],
        **needs(Role.READ),
    )
    async def certificates() -> Response:
        return success(client_certificates(operations.cluster_key))

    by_hand: Mapping[str, Callable[..., Awaitable[Response]]] = {
        "rotate_key": rotate_key,
        "rotate_authority": rotate_authority,
    }
    add_routes(routes, operations, KEYS, by_hand)
    return routes


def channel_routes(operations: Operations) -> APIRouter:
    routes = APIRouter(tags=["channels"])
    channels = Reply[list[replies.ChannelData]]

    @routes.get(
        "/channels",
        summary="The channels on this node",
        response_model=channels,
        **needs(Role.READ),
    )
    async def list_channels() -> Response:
        return success(operations.channels())

    async def add(request: Request, body: schema.AddChannel) -> Response:
        await forward(operations, request, body)
        return success(operations.channels())

    async def remove(request: Request, body: schema.RemoveChannel) -> Response:
        await forward(operations, request, body)
        return success(operations.channels())

    add_routes(routes, operations, CHANNELS, {"add": add, "remove": remove})
    return routes


def user_routes(operations: Operations) -> APIRouter:
    routes = APIRouter(tags=["users"])
    change: dict[str, Any] = {
        "response_model": Reply[replies.NewUserData],
        "responses": failures(*CHANGE),
        **needs(Role.ADMIN),
    }
    users = Reply[list[replies.UserData]]

    @routes.get("/users", summary="Who may log in", response_model=users, **needs(Role.ADMIN))
    async def list_users(channel: ChannelName = "") -> Response:
        return success(operations.users.all(channel))

    @routes.post("/users", summary="Create a user for API, command line and SQL", **change)
    async def create(body: schema.CreateUser) -> Response:
        return success(await operations.users.create(body))

    @routes.put("/users", summary="Give a user another role or password", **change)
    async def change_user(body: schema.ChangeUser) -> Response:
        return success(await operations.users.change(body))

    @routes.delete("/users", summary="Drop a user", **{**change, "response_model": users})
    async def drop(body: schema.NameUser) -> Response:
        return success(await operations.users.drop(body))

    return routes


def audit_routes(operations: Operations) -> APIRouter:
    routes = APIRouter(tags=["audit"])

    @routes.get(
        "/audit",
        summary="The audit log",
        description="The newest lines, oldest first.",
        response_model=Reply[list[replies.AuditData]],
        **needs(Role.READ),
    )
    async def audit(limit: Annotated[int, Query(ge=1, le=AUDIT_MAX)] = AUDIT_MAX) -> Response:
        return success(operations.audit.last(limit))

    @routes.get(
        "/events",
        summary="What happened in the cluster",
        description="The newest lines of the journal, oldest first; `after`: only later ids.",
        response_model=Reply[list[replies.JournalData]],
        **needs(Role.READ),
    )
    async def events(
        after: Annotated[int, Query(ge=0)] = 0,
        limit: Annotated[int, Query(ge=1, le=JOURNAL_MAX)] = JOURNAL_MAX,
    ) -> Response:
        return success(operations.journal(after=after, limit=limit))

    return routes
