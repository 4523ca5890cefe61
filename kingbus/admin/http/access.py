"""An ASGI layer around the admin API that enforces access rights and request size limits.

Without a token the API listens on loopback only, and serves the node's own user and root. That user's browser remains a
threat: requests from pages of other sites, and host names that an attacker points to 127.0.0.1. Both are refused.

With a token, every route except the public routes needs the token or an account (`Authorization: Bearer TOKEN`,
`Bearer NAME:PASSWORD` or Basic). Each route's record names the required role, and a read token may only read.

Bodies are read completely before the application runs, within limits of size and time, so that nothing after this layer
waits for a slow client.

Requests are audited. If one makes a node connect to a server, its audit line must name that server whatever else the
request contains. Otherwise a sender could hide the address behind fields that make the line too long.
"""

import ipaddress
import json
import secrets
from collections.abc import Awaitable, Callable, Iterable, MutableMapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final
from urllib.parse import parse_qs

import trio

from kingbus.admin.api.errors import AdminError, BadRequestError, ForbiddenError, TooLargeError, body_of
from kingbus.admin.api.schema import ADDRESSES_MAX
from kingbus.admin.common.audit import (
    REQUEST_STARTED_AUDIT_TEXT,
    AuditLogWriter,
    mask_url_passwords,
    redact_request_body,
)
from kingbus.admin.common.operation import READ_ONLY_HTTP_METHODS, Route
from kingbus.admin.http.callers import CallerAuthenticator
from kingbus.admin.http.rules import PRIMARY_CHECK_PATH_TEMPLATE, AccessRuleTable, route_template_for_path
from kingbus.admin.service.anonymity import mark_request_anonymous
from kingbus.admin.users.logins import AdminApiAccountChecker
from kingbus.base import metrics
from kingbus.base.inputs.logins import mask_passwords_in_text
from kingbus.base.inputs.portable_json import fault_of_body
from kingbus.base.log import get_logger
from kingbus.base.pb.command_pb2 import Authentication
from kingbus.base.security.requirement import NO_TLS_CONNECTION
from kingbus.base.security.secrets import Secret
from kingbus.base.texts import escape_and_truncate
from kingbus.relay.accounts.roles import (
    ADMIN_TOKEN_CALLER,
    ANONYMOUS_CALLER,
    CALLER_WITHOUT_AUTH,
    READ_TOKEN_CALLER,
    AdminApiCaller,
    AdminApiRole,
)

_log = get_logger("admin")

# This documented limit on a request body is enough for a GTID set of 100,000 intervals.
REQUEST_BODY_BYTES_MAX = 1 << 20
# This limits the time to receive a request body. Even a very slow real client sends a full body within this time.
REQUEST_BODY_READ_SECONDS_MAX = 30.0
PATHS_WITHOUT_AUTH = frozenset({"/health", "/ready", PRIMARY_CHECK_PATH_TEMPLATE, "/authority", "/join", "/"})
"""The paths that need no credentials.

They are for load balancers and joining nodes, which have no tokens, for clients that must know the certificate
authority before they send a token, and for the web page, which contains only a form for the token and no data.
"""
HEALTH_PATHS = frozenset({"/health", "/ready", PRIMARY_CHECK_PATH_TEMPLATE})
"""The health check paths, which are exempt from the Origin and Host header checks. They reveal nothing useful to a
malicious web page, and load balancers may use any host name for them.
"""
CALLER_SCOPE_KEY = "kingbus.caller"
"""The key in a request's ASGI scope that holds the authenticated `AdminApiCaller`."""
TLS_DETAILS_SCOPE_KEY = "kingbus.secured"
"""The key in a request's ASGI scope that holds the client's TLS details, as a `requirement.ConnectionTlsProperties`."""
CERTIFICATE_FAULT_SCOPE_KEY = "kingbus.certificate_fault"
"""The key in a request's ASGI scope for a function that returns why the client's TLS certificate is no longer valid, or
an empty string while it is valid.
"""
OWN_USER_SCOPE_KEY = "kingbus.is_own_user"
"""The key in a request's ASGI scope for a function that tells whether the client runs as the node's user or as root."""
AUTH_RECHECK_SCOPE_KEY = "kingbus.recheck"
"""The key in a request's ASGI scope for a function that checks the sender's credentials again during a long reply, and
raises an AdminError if they are no longer accepted.
"""
# Only these HTTP methods become labels in metrics, because clients may send any text as the method.
_KNOWN_HTTP_METHODS = READ_ONLY_HTTP_METHODS | {"POST", "PUT", "DELETE", "PATCH"}

AsgiMessage = MutableMapping[str, Any]
AsgiScope = MutableMapping[str, Any]
AsgiReceive = Callable[[], Awaitable[AsgiMessage]]
AsgiSend = Callable[[AsgiMessage], Awaitable[None]]
AsgiApp = Callable[[AsgiScope, AsgiReceive, AsgiSend], Awaitable[None]]

_ADDRESS_CHARACTERS_MAX: Final = 300
"""The length at which a server address is truncated in the audit log. Any valid host name with scheme and port is
shorter.
"""
_USER_FIELDS: Final = ("user", "mysql_user", "queries_as")


@dataclass(frozen=True, slots=True, kw_only=True)
class AccessSettings:
    """The access settings of the admin API: its tokens, and the accepted `Host` names (None for any)."""

    token: Secret | None = None
    read_only_token: Secret | None = None
    allowed_host_names: frozenset[str] | None = None
    skips_authentication: bool | None = None
    """Whether the admin API accepts every request without credentials. None means that it does if no token is
    configured.
    """
    trusts_only_own_user: bool = False
    """Whether the machine's other users need credentials even so."""
    get_cluster_auth_settings: Callable[[], Awaitable[Authentication]] | None = None
    """A function that returns the cluster-wide authentication settings of the admin API. They apply if this node's own
    configuration requires no credentials.
    """

    @property
    def allows_anonymous(self) -> bool:
        """Whether this node's own configuration requires neither token nor account."""
        return self.token is None if self.skips_authentication is None else self.skips_authentication

    def browser_refusal_reason(self, headers: dict[bytes, bytes], *, is_front_page: bool = False) -> str:
        """Check the request's Origin, Referer and Host headers against cross-site requests and DNS rebinding. Return
        the reason for refusing it, or an empty string.

        Links from other sites to the front page are allowed, because that page contains no data and loading it has no
        effect.
        """
        host = headers.get(b"host", b"").decode("latin-1")
        is_link = is_front_page and headers.get(b"sec-fetch-mode", b"navigate") == b"navigate"
        if not is_link and _is_cross_origin_request(headers, host):
            return "requests from pages of other origins are refused"
        if self.allowed_host_names is not None and not _is_allowed_host_header(host, self.allowed_host_names):
            return "the request's Host header is not a host name of this admin API; use the node's IP address instead"
        return ""

    def caller_for_token(self, token: bytes) -> AdminApiCaller | None:
        """Return the admin or read-only `AdminApiCaller` if `token` equals this node's configured admin token or read
        token, and otherwise None.
        """
        for known, caller in ((self.token, ADMIN_TOKEN_CALLER), (self.read_only_token, READ_TOKEN_CALLER)):
            if known is not None and _matches_token(token, known):
                return caller
        return None


def _is_cross_origin_request(headers: dict[bytes, bytes], host: str) -> bool:
    """Return whether a browser sends the request on behalf of a page of another origin.

    A GET for an image, a script or a link has no Origin header. The fetch metadata headers reveal such a request, but
    browsers send them only over HTTPS and to loopback, and old browsers never do. The Referer header is the fallback.
    """
    origin = headers.get(b"origin")
    if origin is not None and _host_of_url(origin) != host.lower():
        return True
    site = headers.get(b"sec-fetch-site")
    if site is not None:
        # Accept only `same-origin`, and `none`, which stands for a typed address or a bookmark. `same-site` is not
        # enough, because it includes other ports of this host.
        return site.lower() not in {b"same-origin", b"none"}
    referer = headers.get(b"referer")
    return referer is not None and _host_of_url(referer) != host.lower()


def _may_come_from_external_link(headers: dict[bytes, bytes]) -> bool:
    """Return whether a browser may have sent this request by following a link from outside, which is assumed unless
    `Sec-Fetch-Site` is `same-origin`.

    The value `none` is not trusted, because it survives redirects from a link in an email. Without that header, which
    browsers omit for addresses such as 0.0.0.0, the User-Agent decides.
    """
    site = headers.get(b"sec-fetch-site")
    if site is not None:
        return site.lower() != b"same-origin"
    agent = headers.get(b"user-agent", b"")
    return agent.startswith(b"Mozilla/") and b"PowerShell/" not in agent


def _reject_browser_connect_request(rule: Route | None, query: bytes, headers: dict[bytes, bytes]) -> None:
    """Raise ForbiddenError for a browser's GET request that would make this node connect to a database server named in
    the URL, because an attacker could craft such a link.
    """
    if rule is None or rule.method not in READ_ONLY_HTTP_METHODS or not _may_come_from_external_link(headers):
        return
    if parse_qs(query.decode("latin-1")).keys() & set(rule.dials or ()):
        raise ForbiddenError(
            "a browser may not send a request that makes this node connect to a database server named in the URL",
            hint="use kingbus or curl; a script must not send a browser's User-Agent",
        )


def _host_of_url(url: bytes) -> str:
    return url.decode("latin-1").partition("://")[2].partition("/")[0].lower()


def _matches_token(given: bytes, token: Secret) -> bool:
    return secrets.compare_digest(given.strip(), token.reveal().encode())


def _is_allowed_host_header(header: str, allowed: frozenset[str]) -> bool:
    """Return whether the Host header is allowed: a known name, or an IP address, which DNS cannot redirect."""
    host = header
    if header.startswith("["):
        host = header[1:].partition("]")[0]
    elif header.count(":") == 1:
        host = header.partition(":")[0]
    if not host or host.lower() in allowed:
        return True
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


class AccessMiddleware:
    """The outermost ASGI layer. It checks access and body limits, and turns unexpected errors into JSON."""

    def __init__(
        self,
        app: AsgiApp,
        access: AccessSettings,
        *,
        rules: AccessRuleTable | None = None,
        logins: AdminApiAccountChecker | None = None,
        audit: AuditLogWriter | None = None,
    ) -> None:
        self._app = app
        self._access = access
        self._rules = rules or AccessRuleTable(())
        self._callers = CallerAuthenticator(access, logins)
        self._audit = audit

    async def __call__(self, scope: AsgiScope, receive: AsgiReceive, send: AsgiSend) -> None:
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        started = False
        method = scope["method"] if scope["method"] in _KNOWN_HTTP_METHODS else "other"

        async def note_start(message: AsgiMessage) -> None:
            nonlocal started
            if message["type"] == "http.response.start":
                started = True
                metrics.ADMIN_REQUESTS.labels(method, str(message["status"])).inc()
            elif method == "HEAD":
                message = {**message, "body": b""}
            await send(message)

        try:
            await self._authorize_and_serve_request(scope, receive, note_start)
        except AdminError as refusal:
            await _send_json_error(
                note_start, refusal.http_status, body_of(refusal), is_script=_is_browser_script_request(scope)
            )
        except Exception:  # noqa: BLE001 - a request's error ends that request only
            _log.exception("request failed", method=scope["method"], path=scope["path"])
            if not started:
                message = "internal error while handling the request; see this node's log for details"
                await _send_json_error(note_start, 500, {"message": message})

    async def _authorize_and_serve_request(self, scope: AsgiScope, receive: AsgiReceive, send: AsgiSend) -> None:
        headers = {bytes(name).lower(): bytes(value) for name, value in scope["headers"]}
        asked = _rewrite_probe_method_to_get(scope)
        is_front_page = (asked["method"], asked["path"]) == ("GET", "/")
        reason = self._access.browser_refusal_reason(headers, is_front_page=is_front_page)
        if reason and route_template_for_path(scope["path"]) not in HEALTH_PATHS:
            raise ForbiddenError(reason)
        rule = self._rules.find_rule_for_request(asked["method"], asked["path"])
        is_open = rule is not None and rule.role is AdminApiRole.NONE
        caller = ANONYMOUS_CALLER
        if not is_open:
            caller = await self._callers.authenticate_caller(
                headers,
                host=_client_host(scope),
                client=scope.get(TLS_DETAILS_SCOPE_KEY, NO_TLS_CONNECTION),
                rule=rule,
                is_stranger=self._is_stranger(scope),
            )
        body = await _read_body(receive, headers)
        if body is None:
            return
        note, details = None, ""
        if rule is not None and rule.is_audited:
            fields = user_name_fields_for_path(scope["path"])
            details = format_audit_details(rule, asked["query_string"], body, fields)
            users = user_names_in_body(body, fields)
            note = partial(self._write_audit_line, who=caller.name, scope=scope, details=details, users=users)
        try:
            if not is_open:
                _require_caller_rights(caller, scope, rule, body)
            _reject_browser_connect_request(rule, asked["query_string"], headers)
            _check_body_is_portable_json(body)
        except AdminError as refusal:
            if note is not None:
                await note(refusal=str(refusal))
            raise
        given = False

        async def replay() -> AsgiMessage:
            nonlocal given
            if given:
                return await receive()
            given = True
            return {"type": "http.request", "body": body, "more_body": False}

        recheck = partial(self._recheck_credentials, scope, headers, rule, body)

        async def perform(reply: AsgiSend) -> None:
            with mark_request_anonymous(anonymous=caller is CALLER_WITHOUT_AUTH):
                await self._app(
                    {**_force_json_content_type(asked), CALLER_SCOPE_KEY: caller, AUTH_RECHECK_SCOPE_KEY: recheck},
                    replay,
                    reply,
                )

        if rule is None or note is None:
            await perform(send)
            return
        note = partial(note, is_promotion_step=rule.is_promotion_step)
        if self._audit and self._audit.is_routine_request(rule, who=caller.name, details=details):
            # A guard checks the database servers constantly, which would flood the replicated audit log. Write such
            # routine requests only to this node's own log.
            note = partial(note, replicate=False)
        for message in await _perform_with_audit(rule, perform, note):
            await send(message)

    async def _recheck_credentials(
        self, scope: AsgiScope, headers: dict[bytes, bytes], rule: Route | None, body: bytes
    ) -> None:
        """Check a request's credentials again during a long reply, against this node's current accounts."""
        if fault := scope.get(CERTIFICATE_FAULT_SCOPE_KEY, str)():
            raise ForbiddenError(fault)
        caller = await self._callers.authenticate_with_local_accounts(
            headers.get(b"authorization", b""),
            host=_client_host(scope),
            client=scope.get(TLS_DETAILS_SCOPE_KEY, NO_TLS_CONNECTION),
            is_stranger=self._is_stranger(scope),
        )
        _require_caller_rights(caller, scope, rule, body)

    def _is_stranger(self, scope: AsgiScope) -> bool:
        """Tell whether another user of the machine asks for more than the metrics port would give it."""
        return self._access.trusts_only_own_user and scope["path"] != "/metrics" and not scope[OWN_USER_SCOPE_KEY]()

    async def _write_audit_line(
        self, *, who: str, scope: AsgiScope, details: str, users: Iterable[str], refusal: str, **how: bool
    ) -> None:
        """Write an admin API request and its outcome to the audit log, masking passwords in the error text."""
        if self._audit is not None:
            action = f"{scope['method']} {scope['path']}"
            await self._audit.record_request(
                who=who,
                address=_client_host(scope),
                action=action,
                details=details,
                refusal=mask_passwords_in_text(refusal, users),
                **how,
            )


async def _perform_with_audit(
    rule: Route, perform: Callable[[AsgiSend], Awaitable[None]], note: Callable[..., Awaitable[None]]
) -> list[AsgiMessage]:
    """Run an admin request and write its outcome to the audit log. Return the buffered ASGI reply messages, so that the
    client gets the reply only after the audit line is written.
    """
    if rule.dials is not None:
        # This request makes a node send the replication password to a database server. Write the audit line before it
        # runs, because a malicious server could take the password and then make the request fail or hang.
        note = partial(note, is_limited=False)
        await (note(refusal=REQUEST_STARTED_AUDIT_TEXT, replicate=False) if rule.changes else note(refusal=""))
    held: list[AsgiMessage] = []

    async def hold(message: AsgiMessage) -> None:
        held.append(message)

    try:
        await perform(hold)
    except Exception as error:
        await note(refusal=f"internal error: {type(error).__name__}")
        raise
    if (refusal := _error_message_in_reply(held)) or rule.changes:
        await note(refusal=refusal)
    return held


def _client_host(scope: AsgiScope) -> str:
    """Return the client's host address."""
    return str((scope.get("client") or ("",))[0])


def _error_message_in_reply(reply: Iterable[AsgiMessage]) -> str:
    """Return the error message in a buffered reply, or an empty string if the reply is a success."""
    start, *rest = reply
    if start["status"] < 400:
        return ""
    try:
        return str(json.loads(b"".join(each.get("body", b"") for each in rest))["message"])
    except ValueError, KeyError, TypeError:
        return f"status {start['status']}"


def _require_caller_rights(caller: AdminApiCaller, scope: AsgiScope, rule: Route | None, body: bytes) -> None:
    _require_caller_role(caller, scope["method"], rule)
    if caller.has_table_filter and not (rule is not None and rule.reveals_no_table_data):
        raise ForbiddenError(
            f"user {caller.name} may see only its --tables, but this request could show other tables",
            hint="repeat the request with an account that is not restricted by --tables",
        )
    if caller.channel and rule is not None:
        _require_channel_access(caller, rule, scope["query_string"], body)


def _check_body_is_portable_json(body: bytes) -> None:
    if body and (fault := fault_of_body(body)):
        raise BadRequestError(fault)


def _require_caller_role(caller: AdminApiCaller, method: str, rule: Route | None) -> None:
    if caller is READ_TOKEN_CALLER and method not in READ_ONLY_HTTP_METHODS:
        raise ForbiddenError(
            "this token may only read, so changes need the admin token or an account with a higher role"
        )
    needed = AdminApiRole.READ if rule is None else rule.role
    if caller.role < needed:
        raise ForbiddenError(f"{caller.name} has the role {caller.role}, but this needs {needed}")


def _require_channel_access(caller: AdminApiCaller, rule: Route, query: bytes, body: bytes) -> None:
    """Raise ForbiddenError if an account that is restricted to one replication channel sends a request for another
    channel, or for all channels.
    """
    named: Iterable[object] = ()
    match rule.channel:
        case "none":
            return
        case "all":
            raise ForbiddenError(
                f"user {caller.name} is bound to channel {caller.channel}, but this request "
                "concerns all replication channels"
            )
        case "query":
            named = parse_qs(query.decode("latin-1"), keep_blank_values=True).get("channel", ())
        case "body":
            try:
                fields = json.loads(body or b"{}")
            except ValueError, RecursionError:
                raise BadRequestError("the body is not JSON") from None
            named = (fields.get("channel"),) if isinstance(fields, dict) else ()
    if set(map(str, named)) != {caller.channel}:
        raise ForbiddenError(
            f"user {caller.name} is bound to channel {caller.channel}, and may not access other replication channels",
            hint=f"name that channel: --channel {caller.channel}",
        )


def _rewrite_probe_method_to_get(scope: AsgiScope) -> AsgiScope:
    """Treat HEAD as GET. On the public paths also treat OPTIONS as GET, because HAProxy checks with OPTIONS."""
    is_probe = scope["method"] == "OPTIONS" and route_template_for_path(scope["path"]) in PATHS_WITHOUT_AUTH
    return {**scope, "method": "GET"} if is_probe or scope["method"] == "HEAD" else scope


def _force_json_content_type(scope: AsgiScope) -> AsgiScope:
    """Set the request's content type to JSON, because `curl -d` labels its body as a form.

    The content type is not needed as protection against browsers, because requests from other origins have already been
    refused.
    """
    others = [(name, value) for name, value in scope["headers"] if name.lower() != b"content-type"]
    return {**scope, "headers": [*others, (b"content-type", b"application/json")]}


async def _read_body(receive: AsgiReceive, headers: dict[bytes, bytes]) -> bytes | None:
    """Read the whole body, or return None if the client has disconnected."""
    length = headers.get(b"content-length", b"0")
    if length.isdigit():
        _check_body_size(int(length))
    try:
        with trio.fail_after(REQUEST_BODY_READ_SECONDS_MAX):
            return await _receive_body_chunks(receive)
    except trio.TooSlowError:
        raise BadRequestError(f"the body did not arrive within {REQUEST_BODY_READ_SECONDS_MAX:.0f} s") from None


def _check_body_size(size: int) -> None:
    if size > REQUEST_BODY_BYTES_MAX:
        raise TooLargeError(f"the body is larger than {REQUEST_BODY_BYTES_MAX} bytes")


async def _receive_body_chunks(receive: AsgiReceive) -> bytes | None:
    chunks: list[bytes] = []
    size = 0
    while True:
        message = await receive()
        if message["type"] == "http.disconnect":
            return None
        chunk = message.get("body", b"")
        size += len(chunk)
        _check_body_size(size)
        chunks.append(chunk)
        if not message.get("more_body", False):
            return b"".join(chunks)


def _is_browser_script_request(scope: AsgiScope) -> bool:
    """Return whether a script on a page sent the request, as opposed to a person navigating the browser."""
    mode = next((value for name, value in scope["headers"] if name == b"sec-fetch-mode"), b"")
    return mode not in {b"", b"navigate"}


async def _send_json_error(send: AsgiSend, status: int, reply: dict[str, str], *, is_script: bool = False) -> None:
    body = json.dumps(reply).encode()
    headers = [(b"content-type", b"application/json"), (b"content-length", str(len(body)).encode())]
    if status == 401:
        headers.append((b"www-authenticate", b'Bearer realm="kingbus"'))
        # Offer Basic authentication only to people, because for a script's request the browser would show a password
        # prompt and block the script.
        if not is_script:
            headers.append((b"www-authenticate", b'Basic realm="kingbus", charset="UTF-8"'))
    await send({"type": "http.response.start", "status": status, "headers": headers})
    await send({"type": "http.response.body", "body": body})


def user_name_fields_for_path(path: str) -> Sequence[str]:
    """Return the names of the fields that hold a user name in requests to this path."""
    return (*_USER_FIELDS, "name") if path == "/users" else _USER_FIELDS


def user_names_in_body(body: bytes, fields: Sequence[str]) -> list[str]:
    """Return the user names that a JSON request body has in these fields, so that the audit log can mask a password
    typed into one of them.
    """
    return [value for name, value in _parse_json_fields(body).items() if name in fields and isinstance(value, str)]


def format_audit_details(rule: Route, query: bytes, body: bytes, users: Sequence[str]) -> str:
    """Format a request's fields as JSON without secrets, for the audit log.

    If shortening would cut off the address of a server that the request connects to, only the addresses are returned.
    """
    if rule.method in READ_ONLY_HTTP_METHODS:
        # Log the last value of a repeated query parameter, because that is the value which the route uses.
        given = parse_qs(query.decode("latin-1"))
        body = json.dumps({name: values[-1] for name, values in given.items()}).encode()
    details = redact_request_body(body, users)
    named = _server_addresses_in_body(body, rule.dials or ())
    is_whole = all(json.dumps(each) in details for found in named.values() for each in found)
    return details if is_whole else json.dumps(named)


def _parse_json_fields(body: bytes) -> dict[str, object]:
    try:
        given = json.loads(body)
    # Treat a body that is not JSON as empty; the route refuses such a body anyway.
    except ValueError, RecursionError:
        return {}
    return given if isinstance(given, dict) else {}


def _server_addresses_in_body(body: bytes, fields: Sequence[str]) -> dict[str, list[str]]:
    given, named = _parse_json_fields(body), {}
    for name in fields:
        value = given.get(name)
        values = value[:ADDRESSES_MAX] if isinstance(value, list) else [value]
        if texts := [_redact_address(each) for each in values if isinstance(each, str)]:
            named[name] = texts
    return named


def _redact_address(address: str) -> str:
    longest = _ADDRESS_CHARACTERS_MAX
    return escape_and_truncate(mask_url_passwords(address.strip(), longest), longest)
