"""Turns the `Route` decorator of each admin operation into a FastAPI route."""

import inspect
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import asdict
from inspect import Parameter, Signature
from typing import Annotated, Any, Final, get_args, get_origin

import fastapi
from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse, Response

from kingbus.admin.api.schema import Reply
from kingbus.admin.common.operation import (
    HttpRequestContext,
    LeaderRoute,
    NonJsonReply,
    QueryParameter,
    Route,
    call_with_named_arguments,
)
from kingbus.admin.http.access import CALLER_SCOPE_KEY
from kingbus.admin.http.answers import (
    build_batched_list_response,
    build_success_response,
    build_success_response_in_thread,
    run_until_client_disconnects,
)
from kingbus.admin.service.operations import AdminOperationRegistry
from kingbus.relay.accounts.roles import AdminApiRole

_ERROR_STATUS_DESCRIPTIONS: Final = {
    400: "malformed",
    404: "what is named does not exist",
    409: "the present state does not allow it",
    410: "removed before",
    502: "the source refused",
    503: "no leader, or the outcome is unknown",
}


def add_route_for_serving(app: FastAPI, route: Route, api: AdminOperationRegistry) -> None:
    """Add a route to the FastAPI application that serves requests. Omit the route's OpenAPI metadata, which is slow to
    build.
    """
    app.add_api_route(route.path, _make_fastapi_endpoint(route, api), methods=[route.method])


def add_route_for_openapi(app: FastAPI, route: Route, api: AdminOperationRegistry) -> None:
    """Add a route with its summary, reply model and error statuses to the FastAPI application that generates
    `/openapi.json`.
    """
    responses: dict[int | str, dict[str, Any]] = {
        each: openapi_error_response(_ERROR_STATUS_DESCRIPTIONS[each]) for each in route.error_statuses
    }
    for status, addition in route.extra_openapi_responses.items():
        responses[status] = {**responses.get(status, {}), **addition}
    response_class, model = _response_class_and_model(route)
    app.add_api_route(
        route.path,
        _make_fastapi_endpoint(route, api),
        methods=[route.method],
        name=route.name or route.handler_method.__name__,
        tags=[route.openapi_tag],
        summary=route.summary,
        description=route.description or None,
        response_class=response_class,
        response_model=model,
        responses=responses,
        openapi_extra=_openapi_access_extensions(route),
    )


def openapi_error_response(text: str) -> dict[str, Any]:
    """Build the OpenAPI description of an error response.

    The schema is referenced directly, because with `"model": Failure` FastAPI would take half a millisecond for each
    response.
    """
    content = {"application/json": {"schema": {"$ref": "#/components/schemas/Failure"}}}
    return {"description": text, "content": content}


def _response_class_and_model(route: Route) -> tuple[type[Response], Any]:
    """Return a route's response class, and the model of its reply if the reply is JSON."""
    data = route.reply_data_type or inspect.signature(route.reply_method).return_annotation
    if get_origin(data) is AsyncIterator:
        (part,) = get_args(data)
        data = list.__class_getitem__(get_args(part))
    elif data is NonJsonReply:
        return Response, None
    elif get_origin(data) is None and issubclass(data, Response):
        return data, None
    return JSONResponse, Reply.__class_getitem__(data)


def _openapi_access_extensions(route: Route) -> dict[str, Any]:
    extra: dict[str, Any] = {"x-role": str(route.role)}
    if route.is_read_only_post:
        extra["x-changes-nothing"] = True
    if route.reveals_no_channel_data:
        extra["x-of-no-channel"] = True
    if route.dials is not None:
        extra["x-dials"] = list(route.dials)
    return extra


def _make_fastapi_endpoint(route: Route, api: AdminOperationRegistry) -> Callable[..., Awaitable[Response]]:
    async def respond(http: Request, arguments: dict[str, Any]) -> Response:
        call = HttpRequestContext(
            caller=http.scope[CALLER_SCOPE_KEY],
            host=http.client.host if http.client is not None else None,
            action=f"{route.method} {route.path}",
            body=await http.body(),
        )
        request = arguments.pop("body", None)
        if isinstance(route, LeaderRoute):
            data = await _forward_route_to_leader(route, api, request, call)
        else:
            arguments |= {"request": _request_or_empty_body(request, route), "call": call}
            data = await call_with_named_arguments(route.handler_method, route.get_handler_object(""), **arguments)
        return await _build_http_response(data, is_large=route.has_large_reply)

    async def endpoint(http: Request, **arguments: Any) -> Response:
        if not route.cancel_on_disconnect:
            return await respond(http, arguments)
        # Start with an empty response. It is returned only if the client has disconnected, so nobody receives it.
        response = Response()

        async def work() -> None:
            nonlocal response
            response = await respond(http, arguments)

        await run_until_client_disconnects(http.receive, work)
        return response

    endpoint.__signature__ = _build_endpoint_signature(route)  # type: ignore[attr-defined]
    return endpoint


def _request_or_empty_body(request: object, route: Route) -> object:
    """Return the parsed request body. If the client omitted an optional body, return the route's body model with
    default values.
    """
    return route.body() if request is None and route.body is not None else request


async def _forward_route_to_leader(
    route: LeaderRoute, api: AdminOperationRegistry, request: Any, call: HttpRequestContext
) -> Any:
    if route.prepare_request_method is not None:
        request = _request_or_empty_body(request, route)
        request = await call_with_named_arguments(
            route.prepare_request_method, route.get_handler_object(""), request=request, call=call
        )
    # Forward only the fields that the client has set, because the leader treats an absent field differently from its
    # default value.
    body = None if request is None else request.model_dump(mode="json", exclude_unset=True)
    is_admin = call.caller.role is AdminApiRole.ADMIN
    async with api.added.around_request(request, is_admin):
        result = await api.forward(route.method, route.path, body)
    if route.build_reply_method is None:
        return result
    return await call_with_named_arguments(
        route.build_reply_method, route.get_handler_object(""), request=request, call=call, result=result
    )


async def _build_http_response(data: Any, *, is_large: bool) -> Response:
    match data:
        case Response():
            return data
        case NonJsonReply():
            return Response(data.content, media_type=data.media_type, headers=data.headers)
        case AsyncIterator():
            return await build_batched_list_response(data)
        case _:
            return await build_success_response_in_thread(data) if is_large else build_success_response(data)


def _build_endpoint_signature(route: Route) -> Signature:
    """Build the signature from which FastAPI reads the body's model and the query parameters."""
    parameters = [Parameter("http", Parameter.KEYWORD_ONLY, annotation=Request)]
    if (model := route.body) is not None:
        body = Parameter("body", Parameter.KEYWORD_ONLY, annotation=model)
        if route.body_is_optional:
            body = body.replace(annotation=model | None, default=None)
        parameters.append(body)
    for each in route.query:
        annotation = each.annotation
        if get_origin(annotation) is Annotated:
            kind, query = get_args(annotation)
            assert isinstance(query, QueryParameter)
            annotation = Annotated[kind, fastapi.Query(**asdict(query))]
        parameters.append(each.replace(kind=Parameter.KEYWORD_ONLY, annotation=annotation))
    return Signature(parameters)
