"""Detects clusters in which some nodes' admin APIs require credentials and others do not, which is possible only until
all nodes are upgraded.

Older kingbus versions do not publish their authentication settings, so their admin API is tested with an anonymous
request.
"""

import http.client
import ssl
from collections.abc import Mapping
from contextlib import closing
from typing import Final, Literal, TypeAlias

from kingbus.inputs.addresses import MemberUrl
from kingbus.problems import ProblemCode

AdminApiAuthState: TypeAlias = Literal["open", "protected", "hidden"]
"""Whether another node's admin API accepts anonymous requests (`open`) or requires credentials (`protected`). `hidden`
means that the API cannot be tested because it listens only on that machine's loopback interface, which is the default
without authentication.
"""

AUTH_PROBE_SECONDS_MAX: Final = 2.0


def probe_auth_requirement(admin_url: str, peer_url: str) -> AdminApiAuthState | None:
    """Find out whether a member accepts a request without credentials, or return None. This call blocks."""
    try:
        url = MemberUrl.parse(admin_url, secure=True)
        if is_remote_loopback_url(url, peer_url):
            return "hidden"
        with closing(make_unverified_connection(url, AUTH_PROBE_SECONDS_MAX)) as connection:
            connection.request("GET", "/members")
            status = connection.getresponse().status
    except OSError, ValueError, http.client.HTTPException:
        return None
    return "open" if status == 200 else "protected" if status == 401 else None


def is_remote_loopback_url(url: MemberUrl, peer_url: str) -> bool:
    """Return whether a node's admin URL is a loopback address although its peer URL is not. That node may be on another
    machine, where this node cannot reach its admin API.
    """
    return url.address.is_loopback and not MemberUrl.parse(peer_url).address.is_loopback


def make_unverified_connection(url: MemberUrl, seconds: float) -> http.client.HTTPConnection:
    """Create an HTTP or HTTPS connection to another node's admin API without verifying its TLS certificate. Never send
    credentials over this connection.
    """
    host, port = url.address.host, url.address.port
    if not url.is_https:
        return http.client.HTTPConnection(host, port, timeout=seconds)
    # Skip the verification of the certificate, because nothing secret is sent and the answer can only cause a warning.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return http.client.HTTPSConnection(host, port, timeout=seconds, context=context)


def mixed_auth_warning(members: Mapping[str, AdminApiAuthState | None]) -> str:
    """Return a warning if only some of these members require credentials, or else an empty string."""
    named = [
        name if each == "open" else f"probably {name} (it listens on loopback only)"
        for name, each in sorted(members.items())
        if each in {"open", "hidden"}
    ]
    if not named or "protected" not in members.values():
        return ""
    return (
        "only some members require credentials for the admin API: requests need no token or "
        f"account at {', '.join(named)}, but will need one once all members are upgraded; "
        f"{ProblemCode.AUTH_MIXED.kind.advice}"
    )
