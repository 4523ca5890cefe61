"""The command line's client for the admin API. Each request returns data or raises one clear error."""

import importlib
import json
import re
import sys
from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, Final, Self

import httpx

from kingbus.admin.api.client_base import REPLY_SECONDS_MAX, measure_clock_difference
from kingbus.admin.api.client_routes import RouteMethods
from kingbus.admin.api.client_tls import LOGIN_HINT, ClientTls, explained, is_about_certificate
from kingbus.admin.api.codes import NO_SUCH_ROUTE, NODE_WAITING, UNKNOWN_FIELD, WRONG_LOGIN
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import INVALID_HOST_MESSAGE
from kingbus.base.inputs.reasons import describe_connection_failure
from kingbus.base.inputs.values import quote_unless_password
from kingbus.base.net.resolver import describe_attempt
from kingbus.base.security.login_files import CLUSTER
from kingbus.base.security.secrets import Secret

if TYPE_CHECKING:
    from kingbus.mysql.servers.dialect import ReplicationSqlDialect

CONNECT_SECONDS_MAX = 5.0

_UNKNOWN_OUTCOME_HINT = "the outcome is unknown: check it, or repeat the command"
_MISSING_CREDENTIALS_HINT = (
    "`kingbus login`, or name a file with a token or the NAME:PASSWORD of an account: --token-file "
    "or KINGBUS_TOKEN_FILE"
)


_ERRORS_AFTER_CONNECTING = (
    httpx.ReadTimeout,
    httpx.WriteTimeout,
    httpx.ReadError,
    httpx.WriteError,
    httpx.RemoteProtocolError,
)

_TLS_QUESTION_SECONDS_MAX: Final = 3.0


def _import_httpcore_without_trio() -> None:
    """Import httpcore without trio, which httpcore only needs for asynchronous clients.

    Importing trio takes a quarter of a command's start-up time, which matters during a failover. In a node, trio is
    already imported and this function does nothing.
    """
    if "trio" not in sys.modules:
        sys.modules["trio"] = None  # type: ignore[assignment]
        try:
            importlib.import_module("httpcore")
        finally:
            del sys.modules["trio"]


def _build_timeout(seconds: float) -> httpx.Timeout:
    """Apply a request's limit to connecting too: a machine that hangs or has no power is silent there already."""
    return httpx.Timeout(seconds, connect=min(seconds, CONNECT_SECONDS_MAX))


class AdminApiError(KingbusError):
    """The admin API could not be reached, or refused the request.

    `status` is the HTTP status, or 0 if there was no reply.
    """

    def __init__(self, message: str, *, status: int = 0, hint: str = "", code: str = "") -> None:
        super().__init__(message, hint=hint)
        self.status = status
        self.code = code

    def prepare_retry(self, switch_member: Callable[[], bool]) -> bool:
        """Return whether the failed request should be retried, and switch to another cluster node if possible.

        A retry makes sense if the cluster has no leader (HTTP 503), or if the current node is unreachable and another
        node answers.
        """
        return self.status in {0, 503} and (switch_member() or self.status == 503)


class CertificateError(AdminApiError):
    """This client refuses the node's certificate, or the node the client's. A wrong clock at either side is enough."""


class UntrustedError(CertificateError):
    """The admin API's TLS certificate is not signed by a certificate authority that this client trusts."""


class NoReplyError(AdminApiError):
    """The node did not answer an admin API request, because it is down or hangs.

    If `was_sent` is false, the connection was never established, so the request certainly had no effect.
    """

    def __init__(self, message: str, *, hint: str, was_sent: bool, is_slow: bool = False) -> None:
        super().__init__(message, hint=hint)
        self.was_sent = was_sent
        self.is_slow = is_slow


class NodeWaitingError(AdminApiError):
    """The node `name` waits on an empty data directory, and has done nothing. `hint` says what ends the wait."""

    def __init__(self, problem: Mapping[str, object], *, code: str = NODE_WAITING) -> None:
        self.name, self.reason = str(problem.get("subject")), str(problem.get("text"))
        super().__init__(f"no leader: {self.reason}", status=503, hint=str(problem.get("action")), code=code)


def raise_if_waiting(status: Mapping[str, Any]) -> None:
    """Raise NodeWaitingError if this reply to `GET /status` is that of a waiting node."""
    for problem in status.get("problems", ()):
        if problem["code"] == NODE_WAITING:
            raise NodeWaitingError(problem)


class _BearerToken(httpx.Auth):
    """Sends a token, and the other tokens of its file if the node refuses it."""

    def __init__(self, token: Secret) -> None:
        self._token = token

    def auth_flow(self, request: httpx.Request) -> Generator[httpx.Request, httpx.Response]:
        headers = request.headers.raw

        def sign(token: Secret) -> httpx.Request:
            bearer = f"Bearer {token.reveal()}".strip().encode()
            request.headers = httpx.Headers([*headers, (b"authorization", bearer)])
            return request

        first = self._token.choose_for(CLUSTER)
        if (yield sign(first)).status_code == httpx.codes.UNAUTHORIZED:
            for other in self._token.list_alternatives(first):
                if (yield sign(other)).status_code != httpx.codes.UNAUTHORIZED:
                    self._token.note_accepted(CLUSTER, other)
                    return


def _names_account(request: httpx.Request) -> bool:
    """Tell whether a request logs in with a name and a password."""
    given = request.headers.get("authorization", "")
    return given.startswith("Basic ") or ":" in given


class AdminClient(RouteMethods):
    """An HTTP client for one node's admin API. It inherits one generated method for each API route from
    `RouteMethods`.
    """

    def __init__(
        self,
        url: str,
        *,
        token: Secret | None = None,
        tls: ClientTls | None = None,
        hint: str = "check that the node is running, and that --admin is its admin-url",
        token_hint: str = _MISSING_CREDENTIALS_HINT,
    ) -> None:
        """Create a client for the admin API at `url`.

        `hint` is shown if nothing answers, and explains where the URL came from. `token_hint` is shown if the node
        needs a token or rejects the token. `tls` applies to https URLs; by default the system's certificate authorities
        are trusted.
        """
        self._tls = tls or ClientTls()
        # Remove any credentials from the URL, because error messages show it.
        self.url = re.sub(r"(?<=://).*@", "", url).rstrip("/")
        self.clock_difference = 0.0
        """The seconds by which the node's clock was ahead of this machine's at its last reply."""
        self._hint = hint
        self._token_hint = token_hint
        _import_httpcore_without_trio()
        try:
            self._client = httpx.Client(
                base_url=url.rstrip("/"),
                # Credentials in the URL come first.
                auth=_BearerToken(token) if token is not None and not httpx.URL(url).userinfo else None,
                timeout=httpx.Timeout(REPLY_SECONDS_MAX, connect=CONNECT_SECONDS_MAX),
                verify=self._tls.context() if self.url.startswith("https:") else False,
                # Ignore proxy settings in the environment, so that requests go directly to the node.
                trust_env=False,
            )
        except httpx.InvalidURL:
            message = f"{quote_unless_password(url)} is not an admin URL: write http://HOST:PORT"
            raise AdminApiError(message) from None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._client.close()

    def move_to(self, url: str) -> None:
        """Send all further requests to another node, with the same credentials and the same trusted certificate
        authority.
        """
        self.url = url
        self._client.base_url = url

    def ask(self, method: str, path: str, body: object = None, *, seconds: float = REPLY_SECONDS_MAX) -> Any:
        return self._extract_reply_data(self._send_http_request(method, path, body, seconds))

    def ask_without_token(self, path: str, *, seconds: float) -> Any:
        """Send a GET request without the Authorization header, so that a node whose identity is not verified yet never
        sees the API token. Return the reply's `data` field.
        """
        timeout = _build_timeout(seconds)
        with self._translate_http_errors("GET"):
            reply = self._client.get(path, timeout=timeout, auth=None)
        return self._extract_reply_data(reply)

    def fetch(self, path: str, *, seconds: float = REPLY_SECONDS_MAX) -> bytes:
        reply = self._send_http_request("GET", path, None, seconds)
        if reply.status_code >= 400:
            self._extract_reply_data(reply)
        return reply.content

    def ask_lines(self, path: str, take: Callable[[Any], object], *, seconds: float = REPLY_SECONDS_MAX) -> Any:
        last: Any = {}
        timeout = _build_timeout(seconds)
        with self._translate_http_errors("GET"), self._client.stream("GET", path, timeout=timeout) as reply:
            if reply.status_code >= 400:
                reply.read()
                self._extract_reply_data(reply)
            for line in reply.iter_lines():
                last = self._parse_json_object(line)
                if "message" not in last:
                    take(last)
        if last.get("message") != "success":
            message = last.get("message") or f"{self.url} did not complete its reply"
            raise AdminApiError(message, hint=last.get("hint", ""))
        return last

    def _parse_json_object(self, text: str | bytes, *, status: int = 200) -> dict[str, Any]:
        """Parse a JSON object. Raises AdminApiError if the text is anything else."""
        try:
            found = json.loads(text)
        except ValueError, RecursionError:
            found = None
        if not isinstance(found, dict):
            raise self._not_kingbus_reply_error(status)
        return found

    def _not_kingbus_reply_error(self, status: int) -> AdminApiError:
        return AdminApiError(f"{self.url} answered with status {status}, but not like kingbus", status=status)

    @contextmanager
    def _translate_http_errors(self, method: str) -> Iterator[None]:
        try:
            yield
        # Hide the text of httpx's LocalProtocolError, because it quotes the invalid Authorization header and thus the
        # API token.
        except httpx.LocalProtocolError:
            raise AdminApiError("the token has unprintable characters") from None
        except UnicodeError:
            raise AdminApiError(f"admin API {self.url}: {INVALID_HOST_MESSAGE}") from None
        except (httpx.HTTPError, httpx.InvalidURL) as error:
            if (tls_problem := explained(error, self._tls)) is not None:
                message, hint = tls_problem
                kind = CertificateError if is_about_certificate(error) else AdminApiError
                kind = UntrustedError if hint == LOGIN_HINT else kind
                raise kind(f"admin API {self.url}: {message}", hint=hint) from error
            if isinstance(error, _ERRORS_AFTER_CONNECTING):
                is_slow = isinstance(error, httpx.TimeoutException)
                raise NoReplyError(
                    f"admin API {self.url}: "
                    + (
                        "the node accepted the connection but sent no reply in time"
                        if is_slow
                        else "the connection to the node broke, so the reply was interrupted"
                    )
                    + f" {describe_attempt(self.url)}",
                    hint="" if method == "GET" else _UNKNOWN_OUTCOME_HINT,
                    was_sent=True,
                    is_slow=is_slow,
                ) from error
            raise NoReplyError(
                f"admin API {self.url}: {describe_connection_failure(error)} {describe_attempt(self.url)}",
                hint=self._hint,
                was_sent=not isinstance(error, httpx.ConnectError | httpx.ConnectTimeout),
            ) from error

    def _send_http_request(self, method: str, path: str, body: object, seconds: float) -> httpx.Response:
        timeout = _build_timeout(seconds)
        with self._translate_http_errors(method):
            return self._client.request(method, path, json=body, timeout=timeout)

    def _extract_reply_data(self, reply: httpx.Response) -> Any:
        self.clock_difference = measure_clock_difference(reply.headers.get("date")) or 0.0
        content = self._parse_json_object(reply.content, status=reply.status_code)
        if "message" not in content:
            raise self._not_kingbus_reply_error(reply.status_code)
        if reply.status_code >= 400:
            code = str(content.get("code") or "")
            if isinstance(waiting := content.get("waiting"), dict):
                raise NodeWaitingError(waiting, code=code)
            if reply.status_code == 401 and not code and _names_account(reply.request):
                code = WRONG_LOGIN  # A node of 0.9.0 omits this code.
            hint = content.get("hint") or (self._token_hint if reply.status_code == 401 else "")
            if not hint and code in {NO_SUCH_ROUTE, UNKNOWN_FIELD}:
                hint = "if a member runs an older version of kingbus than this command, upgrade every member first"
            raise AdminApiError(content["message"], status=reply.status_code, hint=hint, code=code)
        return content.get("data")


def is_tls_offered(api: AdminClient, dialect: ReplicationSqlDialect) -> bool:
    """Tell whether a server with this dialect can replicate over TLS. Without an answer, it is taken to.

    The admin API is asked, because a failed handshake does not prove that the listeners lack TLS.
    """
    with suppress(AdminApiError):
        if (found := api.get_status(seconds=_TLS_QUESTION_SECONDS_MAX).get("certificates")) is not None:
            return dialect.can_use_listener_tls([each.get("file") for each in found if each["use"] == "server"])
    return True
