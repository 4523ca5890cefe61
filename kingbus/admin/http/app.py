"""Builds the ASGI application that serves the admin operations over HTTP.

A successful reply has the form `{"message": "success", "data": ...}`. Every error, including those of the web
framework, has an HTTP status of 400 or above and the form `{"message": <one sentence>}`.
"""

import html
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from typing import Any, Final

from fastapi import FastAPI, Request
from fastapi.exceptions import RequestValidationError
from fastapi.responses import HTMLResponse, JSONResponse, Response
from starlette.exceptions import HTTPException

from kingbus.admin.api.codes import NO_SUCH_ROUTE
from kingbus.admin.api.errors import NotFoundError, body_of, status_of
from kingbus.admin.api.validation import build_invalid_request_error
from kingbus.admin.common.operation import NonJsonReply, Route, operations_of_objects
from kingbus.admin.http.access import (
    PATHS_WITHOUT_AUTH,
    AccessMiddleware,
    AccessSettings,
    AsgiApp,
    AsgiReceive,
    AsgiScope,
    AsgiSend,
)
from kingbus.admin.http.endpoints import add_route_for_openapi, add_route_for_serving, openapi_error_response
from kingbus.admin.http.page.routes import StatusPage, static_file_routes
from kingbus.admin.http.rules import AccessRuleTable, route_template_for_path
from kingbus.admin.service.operations import AdminOperationRegistry
from kingbus.base import metrics
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.portable_json import portable
from kingbus.base.log import get_logger
from kingbus.relay.accounts.roles import AdminApiRole

_log = get_logger("admin")

# The authentication layer can return these HTTP statuses for every route, so they are added to each route's OpenAPI
# description.
_AUTH_ERROR_DESCRIPTIONS: Final = {401: "no token, or a wrong one", 403: "not allowed"}
_BODY_ERROR_DESCRIPTIONS: Final = {400: "malformed", 413: "the body is too large"}

API_PAGE_STYLE_HTML: Final = (
    "<style>body{font:15px sans-serif;margin:2em}td,th{text-align:left;vertical-align:top;"
    "padding:.3em 1em .3em 0}code{white-space:nowrap}</style>"
)


async def _render_default_metrics() -> bytes:
    return metrics.render_prometheus_text()


def create_app(
    operations: AdminOperationRegistry,
    *,
    version: str,
    access: AccessSettings | None = None,
    exposition: Callable[[], Awaitable[bytes]] = _render_default_metrics,
) -> AsgiApp:
    """Build the ASGI application of the admin API. `exposition` returns the current metrics."""
    page = StatusPage(operations, version=version)
    of_http = operations_of_objects(_MetricsRoute(exposition), page)
    routes = [each for each in (*operations, *of_http, *static_file_routes()) if isinstance(each, Route)]
    return AccessMiddleware(
        _LazyPathRouter(routes, operations, version=version),
        access or AccessSettings(),
        rules=AccessRuleTable(routes),
        logins=operations.logins,
        audit=operations.audit,
    )


class _MetricsRoute:
    TAG = "node"

    def __init__(self, exposition: Callable[[], Awaitable[bytes]]) -> None:
        self._exposition = exposition

    @Route("GET", "/metrics", role=AdminApiRole.READ, summary="Prometheus metrics")
    async def prometheus(self) -> NonJsonReply:
        return NonJsonReply(content=await self._exposition(), media_type=metrics.PROMETHEUS_CONTENT_TYPE)


class _LazyPathRouter:
    """An ASGI router that builds a separate FastAPI application for each URL path when that path is first requested.

    Building all routes in advance would delay every start of a node by more than 100 ms.
    """

    def __init__(self, routes: Sequence[Route], api: AdminOperationRegistry, *, version: str) -> None:
        self._routes = routes
        self._api = api
        self._version = version
        self._paths = {route.path for route in routes}
        self._apps: dict[str, FastAPI] = {}
        self._description: dict[str, Any] | None = None

    async def __call__(self, scope: AsgiScope, receive: AsgiReceive, send: AsgiSend) -> None:
        # Serve all unknown paths with one shared application, so that requests for invented paths cannot make the cache
        # grow.
        path = route_template_for_path(scope.get("path", ""))
        path = path if path in self._paths else ""
        if path not in self._apps:
            self._apps[path] = self._build_app_for_path(path)
        await self._apps[path](scope, receive, send)

    def _build_app_for_path(self, path: str) -> FastAPI:
        app = FastAPI(redirect_slashes=False, openapi_url=None)
        _install_error_handlers(app)
        for route in self._routes:
            if route.path == path:
                add_route_for_serving(app, route, self._api)
        if not path:
            app.add_route("/openapi.json", self._openapi_reply)
            app.add_api_route("/docs", self._serve_docs_page)
        return app

    async def _openapi_reply(self, _request: Request) -> Response:
        return JSONResponse(self.openapi())

    async def _serve_docs_page(self) -> HTMLResponse:
        return HTMLResponse(render_api_page(self.openapi()))

    def openapi(self) -> dict[str, Any]:
        """Return the content of `/openapi.json`, which is built on first use."""
        if self._description is None:
            about = __doc__.split("\n\n", maxsplit=1)[1]
            app = FastAPI(title="kingbus admin API", version=self._version, description=about)
            tags = list(dict.fromkeys(each.openapi_tag for each in self._routes))
            for route in sorted(self._routes, key=lambda each: tags.index(each.openapi_tag)):
                if route.summary:
                    add_route_for_openapi(app, route, self._api)
            self._description = _fix_openapi_error_statuses(app.openapi())
        return self._description


def _fix_openapi_error_statuses(description: dict[str, Any]) -> dict[str, Any]:
    """Correct the error statuses in the OpenAPI description.

    FastAPI lists 422 for every route with an input, but this API returns 400 in its own format.
    """
    for path, operations in description["paths"].items():
        for operation in operations.values():
            responses = operation["responses"]
            common = dict(_AUTH_ERROR_DESCRIPTIONS)
            if responses.pop("422", None) is not None or "requestBody" in operation:
                common |= _BODY_ERROR_DESCRIPTIONS
            if path in PATHS_WITHOUT_AUTH:
                common.pop(401)
            for status, text in common.items():
                responses.setdefault(str(status), openapi_error_response(text))
    schemas = description["components"]["schemas"]
    for unused in ("HTTPValidationError", "ValidationError"):
        schemas.pop(unused, None)
    return description


def _install_error_handlers(app: FastAPI) -> None:
    async def refused(_request: Request, error: Exception) -> Response:
        assert isinstance(error, KingbusError)
        status = status_of(error)
        if status == 500:
            _log.error("request failed", error=error.explain())
        body = body_of(error)
        # Repeat the machine-readable error code in an HTTP header, because load balancers may not read the body.
        headers = {"kingbus-code": body["code"]} if "code" in body else None
        return JSONResponse(portable(body), status_code=status, headers=headers)

    async def malformed(request: Request, error: Exception) -> Response:
        assert isinstance(error, RequestValidationError)
        return await refused(request, build_invalid_request_error(error.errors()))

    async def http(request: Request, error: Exception) -> Response:
        assert isinstance(error, HTTPException)
        if error.status_code == 404:
            return await refused(request, NotFoundError(f"no such route: {request.url.path}", code=NO_SUCH_ROUTE))
        message = str(error.detail)
        if error.status_code == 405:
            message = f"{request.method} is not allowed on {request.url.path}"
        return JSONResponse({"message": message}, status_code=error.status_code, headers=error.headers)

    async def broken(_request: Request, _error: Exception) -> Response:
        return JSONResponse(
            {"message": "internal error while handling the request; see this node's log for details"}, status_code=500
        )

    app.add_exception_handler(KingbusError, refused)
    app.add_exception_handler(RequestValidationError, malformed)
    app.add_exception_handler(HTTPException, http)
    app.add_exception_handler(Exception, broken)


def render_api_page(description: Mapping[str, Any]) -> str:
    """Render `/openapi.json` as the human-readable page `/docs`.

    The page has no script. The usual documentation pages load their script from another site. In a closed network they
    would stay empty, and elsewhere that script could use the API with the viewer's rights.
    """
    info = description["info"]
    title = html.escape(f"{info['title']} {info['version']}")
    rows = "".join(
        f"<tr><td><code>{html.escape(f'{method.upper()} {path}')}</code></td>"
        f"<td>{html.escape(operation.get('x-role', 'admin'))}</td>"
        f"<td>{html.escape(_operation_explanation(operation))}</td>"
        f"<td>{html.escape(', '.join(_operation_input_names(operation, description)))}</td></tr>"
        for path, operations in description["paths"].items()
        for method, operation in operations.items()
    )
    return (
        f"<!doctype html><html lang=en><meta charset=utf-8><title>{title}</title>{API_PAGE_STYLE_HTML}"
        f"<h1>{title}</h1><p>All of it: <a href=/openapi.json>/openapi.json</a></p>"
        f"<table><tr><th>route<th>role<th>does<th>takes (* is required)</tr>{rows}</table></html>"
    )


def _operation_explanation(operation: Mapping[str, Any]) -> str:
    parts = (operation.get("summary", ""), operation.get("description", ""))
    return ". ".join(each.rstrip(".") for each in parts if each)


def _operation_input_names(operation: Mapping[str, Any], description: Mapping[str, Any]) -> Iterator[str]:
    """Yield the names of an API route's query parameters and body fields for the `/docs` page, marking the required
    ones with `*`.
    """
    for each in operation.get("parameters", ()):
        yield f"?{each['name']}={'*' if each.get('required') else ''}"
    content = operation.get("requestBody", {}).get("content", {})
    schema = content.get("application/json", {}).get("schema", {})
    # Look inside `anyOf` as well, because the schema of an optional body is a union with null.
    for kind in (schema, *schema.get("anyOf", ())):
        name = kind.get("$ref", "").rpartition("/")[2]
        body = description["components"]["schemas"].get(name, {})
        for field in body.get("properties", ()):
            yield f"{field}{'*' if field in body.get('required', ()) else ''}"
