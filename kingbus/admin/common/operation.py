"""The description of an operation, which decorates the method that performs it.

| record | performed by | asked by |
|---|---|---|
| `Route` | the node that was asked | clients, over HTTP |
| `LeaderRoute` | the leader | clients, over HTTP at any node |
| `ForwardedLeaderOperation` | the leader | members, with `forward` |

The HTTP route, its access rule, its entry in `/openapi.json` and the forwarding to the leader all follow from the
record and the method's signature. These parameter names have a meaning:

| parameter | receives |
|---|---|
| `request` | the body, validated with the model that it is annotated with |
| `body` | on the leader: a body without a model, unchanged |
| `call` | on the node that was asked: who sent the request |
| `channel` | the channel's name: from the query for a `Route`, from the body on the leader |
| any other, in a `Route` | the query parameter of that name; see `QueryParameter` |

The class of such methods is a *subject*. Its `TAG` groups its routes in `/openapi.json`, and `service.operations` lists
the core's subjects. A feature lists its own in its `node/register.py`.
"""

import inspect
from collections.abc import Callable, Iterator, Mapping
from dataclasses import KW_ONLY, dataclass, field, replace
from functools import cache
from typing import Annotated, Any, Final, Literal

from pydantic import BaseModel

from kingbus.admin.api.schema import CHANNEL_CHARACTERS_MAX
from kingbus.base.membership.cluster import Cluster
from kingbus.relay.accounts.roles import AdminApiCaller, AdminApiRole
from kingbus.relay.state.relay_state import RelayState

WRITE_ROUTE_ERROR_STATUSES: Final = (400, 404, 409, 503)
"""The HTTP statuses with which a route that changes something may fail."""
READ_ONLY_HTTP_METHODS: Final = frozenset({"GET", "HEAD", "OPTIONS"})
_OPERATION_ATTRIBUTE_NAME: Final = "operation"

type AuditWords = str | Callable[[Mapping[str, object]], str]


@dataclass(frozen=True, slots=True, kw_only=True)
class QueryParameter:
    """Describes a query parameter, as in `limit: Annotated[int, Query(ge=1)]`."""

    alias: str | None = None
    description: str | None = None
    ge: int | None = None
    le: int | None = None
    max_length: int | None = None


ChannelName = Annotated[
    str,
    QueryParameter(
        max_length=CHANNEL_CHARACTERS_MAX,
        description="the name of the replication channel; empty for the default channel",
    ),
]


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpRequestContext:
    """An HTTP request: its sender, its method and path as `action`, and its unparsed body."""

    caller: AdminApiCaller
    host: str | None
    action: str
    body: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class NonJsonReply:
    """A reply that is not JSON."""

    content: bytes
    media_type: str
    headers: Mapping[str, str] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class AppliedRaftState:
    """A node's current copy of the Raft-replicated state: the cluster's members, the cluster-wide settings, and the
    state of the replication channel that a request refers to.
    """

    cluster: Cluster
    cluster_wide_state: RelayState
    channel: RelayState


@dataclass(frozen=True, slots=True, kw_only=True)
class LostReplyRetryRule:
    """A rule for recognising that a request already succeeded, when it is resent because the Raft leader's first reply
    was lost.

    For example, a repeated DELETE fails with 404. If the status equals `already_done_http_status` and `is_done` finds
    the intended result in the replicated state, the client gets the reply from `build_success_reply` instead of the
    error.
    """

    already_done_http_status: int
    is_done: Callable[[AppliedRaftState, Any], bool] = lambda _applied, _body: True
    build_success_reply: Callable[[AppliedRaftState, Any], Any] = lambda _applied, _body: ""


def _raise_not_implemented(*_arguments: object) -> Any:
    raise NotImplementedError


@dataclass(frozen=True)
class AdminOperation:
    """The base class of the decorators, such as `Route`, that expose a method as an admin operation with an HTTP method
    and path.
    """

    method: str
    path: str
    _: KW_ONLY
    handler_method: Callable[..., Any] = _raise_not_implemented
    """The method that this decorator was applied to, which performs the operation."""
    get_handler_object: Callable[[str], object] = _raise_not_implemented
    """A function that takes a replication channel's name and returns the object on which `handler_method` is called.
    `operations_of_class` sets this field.
    """
    is_per_channel: bool = False
    """Whether the handler's class has one instance per replication channel, rather than one per node.
    `operations_of_class` sets this field.
    """
    openapi_tag: str = ""
    """The route's group in `/openapi.json`. The default is the `TAG` of the method's class."""

    def __call__[F: Callable[..., Any]](self, method: F) -> F:
        """Attach this description of an admin operation to the decorated method, which is otherwise unchanged."""
        setattr(method, _OPERATION_ATTRIBUTE_NAME, self)
        return method

    @property
    def body(self) -> type[BaseModel] | None:
        """The Pydantic model of the request body, taken from the annotation of the handler's `request` parameter, or
        None if there is no such parameter.
        """
        request = method_parameters(self.handler_method).get("request")
        model: type[BaseModel] | None = None if request is None else request.annotation
        return model


@dataclass(frozen=True, kw_only=True)
class Route(AdminOperation):
    """A decorator that exposes a method as an admin API route. The node that receives the request runs the method
    itself, even if there is no Raft leader.
    """

    role: AdminApiRole
    """The lowest role that may use the route."""
    summary: str
    """The route's one-line description. A route without a summary is left out of `/openapi.json`."""
    audit_words: AuditWords = ""
    """How the status page words an audited request: "add/added a member", in which `{node}` stands for the node that
    was asked. Without the past tense the request is bookkeeping, which is shown only if refused, since the journal
    tells what it means for a database. A function chooses the words by the body.
    """
    description: str = ""
    name: str = ""
    """The first part of the OpenAPI operation id. The default is the method's name."""
    body_is_optional: bool = False
    reply_data_type: Any = None
    """The type of the reply's `data` field, for handlers whose return annotation does not give it.
    If the handler yields batches asynchronously, they are sent as one JSON list.
    """
    error_statuses: tuple[int, ...] = ()
    """The HTTP statuses with which the route may fail, apart from those that every route can return."""
    extra_openapi_responses: Mapping[int, Mapping[str, Any]] = field(default_factory=dict)
    """Additions to the responses in `/openapi.json`, by status."""
    is_read_only_post: bool = False
    """Set for a POST route that only reads."""
    reveals_no_channel_data: bool = False
    """True if the route reveals nothing about any replication channel, so that accounts which are restricted to one
    channel may call it too.
    """
    reveals_no_table_data: bool = False
    """True if the route cannot reveal table names or SQL statements, not even in an error message.
    Accounts that are limited by `--tables` may call only such routes.
    """
    dials: tuple[str, ...] | None = None
    """For a route that makes a node connect to a database server: the names of the request fields that hold the
    server's address, or an empty tuple if only saved addresses are used. None for other routes. Such requests are
    audited even if they change nothing.
    """
    is_promotion_step: bool = False
    """Whether the request's audit line waits for the end of an open promotion. Its beginning is no such step, so the
    audit log shows who promoted which server even if this node dies.
    """
    is_routine: Callable[[Mapping[str, Any], RelayState, Callable[[], bool]], bool] | None = None
    """Tells whether a request need not enter the replicated audit log. It gets the request's fields, the channel's
    state, and a function that tells whether that log has the same request from the same caller.
    """
    has_large_reply: bool = False
    """Whether the reply may be so large that it must be encoded in a thread."""
    cancel_on_disconnect: bool = False
    """Whether the work is cancelled when the client disconnects."""

    @property
    def changes(self) -> bool:
        return not (self.method in READ_ONLY_HTTP_METHODS or self.is_read_only_post or self.role is AdminApiRole.NONE)

    @property
    def is_audited(self) -> bool:
        """Whether requests to this route are written to the audit log, because they change something or make a node
        connect to a server.
        """
        return self.changes or self.dials is not None

    @property
    def channel(self) -> Literal["query", "body", "none", "all"]:
        """Where a request carries the replication channel's name: in the URL `query` or the JSON `body`. `none` means
        that the route involves no channel, and `all` that it covers all channels.
        """
        if self.reveals_no_channel_data:
            return "none"
        if any(each.name == "channel" for each in self.query):
            return "query"
        return "body" if self.body is not None and "channel" in self.body.model_fields else "all"

    @property
    def query(self) -> list[inspect.Parameter]:
        """The method's parameters that are read from the query string."""
        parameters = method_parameters(self.handler_method).values()
        return [each for each in parameters if each.name not in {"request", "call"}]

    @property
    def reply_method(self) -> Callable[..., Any]:
        """The method whose return value is sent to the HTTP client. For a plain route, this is the
        decorated handler.
        """
        return self.handler_method


@dataclass(frozen=True, kw_only=True)
class ForwardedLeaderOperation(AdminOperation):
    """A decorator for a method that runs on the Raft leader when another node forwards a request to it. The method must
    return plain JSON data, a model or a list of models.
    """

    needs_peer_port: bool = False
    """Whether the operation is refused on a standalone node, which has no port for connections from other cluster
    nodes.
    """
    retry_rule: LostReplyRetryRule | None = None
    lost_reply_hint: Callable[[Any], str] = lambda _body: ""
    """A function of the request body that returns advice for the client if the Raft leader's reply was lost. If it
    returns any text, the request is considered unsafe to resend automatically.
    """

    @property
    def accepts_channel_name(self) -> bool:
        """Whether the request's body may name a replication channel."""
        return self.is_per_channel or "channel" in method_parameters(self.handler_method)


@dataclass(frozen=True, kw_only=True)
class LeaderRoute(Route, ForwardedLeaderOperation):
    """A decorator for an admin API route whose handler runs on the Raft leader. Any node accepts the request and
    forwards its body.

    `prepare_request_method` and `build_reply_method` are methods of the handler's class that run on the receiving node,
    and may take `request` and `call`. If the leader needs more than the client's body, use a `Route` that forwards to a
    `ForwardedLeaderOperation`.
    """

    error_statuses: tuple[int, ...] = WRITE_ROUTE_ERROR_STATUSES
    prepare_request_method: Callable[..., Any] | None = None
    """An optional method that runs on the receiving node, and converts the client's request before it is forwarded to
    the Raft leader.
    """
    build_reply_method: Callable[..., Any] | None = None
    """An optional method that runs on the receiving node after the Raft leader has handled the request, and builds the
    client's reply. It gets the leader's return value if it has a `result` parameter.
    """

    @property
    def query(self) -> list[inspect.Parameter]:
        """The route's query parameters. There are none, because only the body is forwarded to the leader."""
        return []

    @property
    def reply_method(self) -> Callable[..., Any]:
        """The method whose result is sent to the HTTP client: `build_reply_method` if the route defines it, and
        otherwise the handler that runs on the leader.
        """
        return self.build_reply_method or self.handler_method


def operations_of_class(
    kind: type, subject: Callable[[str], object], *, is_per_channel: bool = False
) -> Iterator[AdminOperation]:
    """Yield the admin operations that the decorated methods of a class define. `subject` returns the instance of that
    class for a channel's name.
    """
    for method in vars(kind).values():
        record: AdminOperation | None = getattr(method, _OPERATION_ATTRIBUTE_NAME, None)
        if record is not None:
            tag = record.openapi_tag or getattr(kind, "TAG", "")
            yield replace(
                record,
                handler_method=method,
                get_handler_object=subject,
                is_per_channel=is_per_channel,
                openapi_tag=tag,
            )


def operations_of_objects(*subjects: object) -> Iterator[AdminOperation]:
    """Yield the admin API operations defined by the decorated methods (such as `@Route`) of `subjects`. Each object
    handles its operations for all replication channels.
    """
    for subject in subjects:
        yield from operations_of_class(type(subject), _same_object_for_all_channels(subject))


def _same_object_for_all_channels(subject: object) -> Callable[[str], object]:
    return lambda _channel: subject


@cache
def method_parameters(method: Callable[..., Any]) -> Mapping[str, inspect.Parameter]:
    """Return the parameters of an unbound method, without `self`."""
    return dict(list(inspect.signature(method).parameters.items())[1:])


async def call_with_named_arguments(method: Callable[..., Any], subject: object, /, **available: object) -> Any:
    """Call a synchronous or asynchronous method, passing only the arguments that its signature names."""
    result = method(subject, **{name: available[name] for name in method_parameters(method)})
    return await result if inspect.isawaitable(result) else result
