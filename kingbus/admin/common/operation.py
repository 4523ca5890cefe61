"""The description of an operation, which decorates the method that performs it.

| record | performed by | asked by |
|---|---|---|
| `Route` | the node that was asked | clients, over HTTP |
| `LeaderRoute` | the leader | clients, over HTTP at any node |
| `LeaderCall` | the leader | members, with `forward` |

The HTTP route, its access rule, its entry in `/openapi.json` and the forwarding to the leader all
follow from the record and the method's signature. These parameter names have a meaning:

| parameter | receives |
|---|---|
| `request` | the body, validated with the model that it is annotated with |
| `body` | on the leader: a body without a model, unchanged |
| `call` | on the node that was asked: who sent the request |
| `channel` | the channel's name: from the query for a `Route`, from the body on the leader |
| any other, in a `Route` | the query parameter of that name; see `Query` |

The class of such methods is a *subject*. Its `TAG` groups its routes in `/openapi.json`, and
`service.operations` lists all subjects.
"""

import inspect
from collections.abc import Callable, Iterator, Mapping
from dataclasses import KW_ONLY, dataclass, field, replace
from functools import cache
from typing import Annotated, Any, Final, TypeVar

from pydantic import BaseModel

from kingbus.accounts.roles import Caller, Role
from kingbus.admin.api.schema import CHANNEL_CHARACTERS_MAX
from kingbus.membership.cluster import Cluster
from kingbus.state.relay_state import RelayState

CHANGE_ERROR_STATUSES: Final = (400, 404, 409, 503)
"""The HTTP statuses with which a route that changes something may fail."""
_OPERATION_ATTRIBUTE_NAME: Final = "operation"

F = TypeVar("F", bound=Callable[..., Any])


@dataclass(frozen=True, slots=True, kw_only=True)
class Query:
    """Describes a query parameter, as in `limit: Annotated[int, Query(ge=1)]`."""

    alias: str | None = None
    description: str | None = None
    ge: int | None = None
    le: int | None = None
    max_length: int | None = None


ChannelName = Annotated[
    str,
    Query(
        max_length=CHANNEL_CHARACTERS_MAX,
        description="the name of the replication channel; empty for the default channel",
    ),
]


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpRequestContext:
    """An HTTP request: its sender, its method and path as `action`, and its unparsed body."""

    caller: Caller
    host: str | None
    action: str
    body: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class RawReply:
    """A reply that is not JSON."""

    content: bytes
    media_type: str
    headers: Mapping[str, str] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class AppliedState:
    """The replicated state as the node that received a request has applied it: the membership, the
    cluster-wide state, and the requested channel's state.
    """

    cluster: Cluster
    cluster_wide_state: RelayState
    channel: RelayState


@dataclass(frozen=True, slots=True, kw_only=True)
class LostReplyRetryRule:
    """Says how to recognise success when a request is repeated because the leader's first reply was
    lost.

    If the repeated request fails with the status `already_done_http_status`, and `is_done` finds
    the requested result in the applied state, then the first request succeeded.
    `build_success_reply` builds the reply in that case.
    """

    already_done_http_status: int
    is_done: Callable[[AppliedState, Any], bool] = lambda _applied, _body: True
    build_success_reply: Callable[[AppliedState, Any], Any] = lambda _applied, _body: ""


def _raise_not_implemented(*_arguments: object) -> Any:
    raise NotImplementedError


@dataclass(frozen=True)
class Operation:
    """The base class of the decorators that describe an admin operation."""

    method: str
    path: str
    _: KW_ONLY
    handler_method: Callable[..., Any] = _raise_not_implemented
    """The method that this decorator was applied to, which performs the operation."""
    get_handler_object: Callable[[str], object] = _raise_not_implemented
    """Returns the object that performs the operation, given a channel's name. `operations_of_class`
    sets this.
    """
    is_per_channel: bool = False
    """Whether each channel has its own object that performs the operation. `operations_of_class`
    sets this.
    """
    tag: str = ""
    """The route's group in `/openapi.json`. The default is the `TAG` of the method's class."""

    def __call__(self, method: F) -> F:
        """Attach this description of an admin operation to the decorated method, which is otherwise
        unchanged.
        """
        setattr(method, _OPERATION_ATTRIBUTE_NAME, self)
        return method

    @property
    def body(self) -> type[BaseModel] | None:
        """The model of the request's body."""
        request = method_parameters(self.handler_method).get("request")
        model: type[BaseModel] | None = None if request is None else request.annotation
        return model


@dataclass(frozen=True, kw_only=True)
class Route(Operation):
    """A route of the HTTP API that the receiving node answers itself, with or without a leader."""

    role: Role
    """The lowest role that may use the route."""
    summary: str
    """The route's one-line description. A route without a summary is left out of
    `/openapi.json`.
    """
    description: str = ""
    name: str = ""
    """The first part of the OpenAPI operation id. The default is the method's name."""
    body_is_optional: bool = False
    reply: Any = None
    """The type of the reply's `data`, if the return annotation does not give it.

    An asynchronous iterator of sequences is sent as one list.
    """
    error_statuses: tuple[int, ...] = ()
    """The HTTP statuses with which the route may fail, apart from those that every route can
    return.
    """
    responses: Mapping[int, Mapping[str, Any]] = field(default_factory=dict)
    """Additions to the responses in `/openapi.json`, by status."""
    changes_nothing: bool = False
    """Set for a POST route that only reads."""
    reveals_no_channel_data: bool = False
    """Set for a route that shows no channel's data, so that accounts bound to a channel may use
    it.
    """
    reveals_no_table_data: bool = False
    """Set for a route that cannot reveal a table or a statement, not even in an error message.
    Accounts that may see only some tables can use only such routes.
    """
    dials: tuple[str, ...] | None = None
    """Set for a route that makes a node connect to a server. The value names the fields that take
    the server's address, and is empty if only stored addresses are used. Such a request is audited
    even if it changes nothing.
    """
    has_large_reply: bool = False
    """Whether the reply may be so large that it must be encoded in a thread."""
    cancel_on_disconnect: bool = False
    """Whether the work is cancelled when the client disconnects."""

    @property
    def query(self) -> list[inspect.Parameter]:
        """The method's parameters that are read from the query string."""
        parameters = method_parameters(self.handler_method).values()
        return [each for each in parameters if each.name not in {"request", "call"}]

    @property
    def reply_method(self) -> Callable[..., Any]:
        """The method that returns the reply."""
        return self.handler_method


@dataclass(frozen=True, kw_only=True)
class LeaderCall(Operation):
    """An operation that the leader performs for a member. The result must be plain JSON."""

    needs_peer_port: bool = False
    """Whether the operation needs the leader to have a port for other nodes, which a standalone
    node lacks.
    """
    retry_rule: LostReplyRetryRule | None = None
    hint_if_unknown: Callable[[Any], str] = lambda _body: ""
    """A function that returns the hint to show if the leader's reply is lost and the outcome is
    unknown. A request for which it returns a hint is not repeated automatically.
    """

    @property
    def takes_channel(self) -> bool:
        """Whether the request's body may name a replication channel."""
        return self.is_per_channel or "channel" in method_parameters(self.handler_method)


@dataclass(frozen=True, kw_only=True)
class LeaderRoute(Route, LeaderCall):
    """A route of the HTTP API whose body is forwarded to the leader.

    `prepare_request_method` and `build_reply_method` are methods of the same class, and run on the
    node that received the request. They may take `request` and `call`. If the request to the leader
    is not just the client's body, use a `Route` that forwards a `LeaderCall`.
    """

    error_statuses: tuple[int, ...] = CHANGE_ERROR_STATUSES
    prepare_request_method: Callable[..., Any] | None = None
    """A method that turns the client's request into the request for the leader."""
    build_reply_method: Callable[..., Any] | None = None
    """A method that builds the reply for the client. It may also take the leader's `result`."""

    @property
    def query(self) -> list[inspect.Parameter]:
        """The route's query parameters. There are none, because only the body is forwarded to the
        leader.
        """
        return []

    @property
    def reply_method(self) -> Callable[..., Any]:
        """The method whose result is sent to the HTTP client: `build_reply_method` if the route
        defines it, and otherwise the handler that runs on the leader.
        """
        return self.build_reply_method or self.handler_method


def operations_of_class(
    kind: type, subject: Callable[[str], object], *, is_per_channel: bool = False
) -> Iterator[Operation]:
    """Yield the admin operations that the decorated methods of a class define. `subject` returns
    the instance of that class for a channel's name.
    """
    for method in vars(kind).values():
        record: Operation | None = getattr(method, _OPERATION_ATTRIBUTE_NAME, None)
        if record is not None:
            tag = record.tag or getattr(kind, "TAG", "")
            yield replace(
                record,
                handler_method=method,
                get_handler_object=subject,
                is_per_channel=is_per_channel,
                tag=tag,
            )


def operations_of_objects(*subjects: object) -> Iterator[Operation]:
    """Yield the admin operations that the decorated methods of these objects define. The objects
    exist once per node, not once per channel.
    """
    for subject in subjects:
        yield from operations_of_class(type(subject), _same_object_for_all_channels(subject))


def _same_object_for_all_channels(subject: object) -> Callable[[str], object]:
    return lambda _channel: subject


@cache
def method_parameters(method: Callable[..., Any]) -> Mapping[str, inspect.Parameter]:
    """Return the parameters of an unbound method, without `self`."""
    return dict(list(inspect.signature(method).parameters.items())[1:])


async def call_with_named_arguments(
    method: Callable[..., Any], subject: object, /, **available: object
) -> Any:
    """Call a synchronous or asynchronous method, passing only the arguments that its signature
    names.
    """
    result = method(subject, **{name: available[name] for name in method_parameters(method)})
    return await result if inspect.isawaitable(result) else result
