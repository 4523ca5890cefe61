"""Checks whether unreachable members still run, and what their clocks say, at their admin ports."""

import http.client
import json
import ssl
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Final, TypeAlias

from kingbus.admin.api.client_base import measure_clock_difference
from kingbus.admin.health.report import AdminPortProbeResult, AdminPortProbes
from kingbus.base.api_types import ClusterMemberData
from kingbus.base.inputs.addresses import MemberUrl

SECONDS_MAX: Final = 1.0
HEALTH_REPLY_BYTES_MAX: Final = 4096

_Probe: TypeAlias = tuple[AdminPortProbeResult, float | None]
"""The state of a port, and the seconds by which the clock behind it is ahead of this machine's."""


def probe_down_members(members: Sequence[ClusterMemberData], asked_ahead: float = 0.0) -> AdminPortProbes:
    """Connect to the admin API port of each node that Raft reports as down, to learn whether its process is still
    running. Return the results by node name. This blocks, and sends no credentials.

    The clock of the node that has listed `members` is `asked_ahead` seconds ahead of this machine's.
    """
    lost = [each for each in members if not each.get("isUp", True)]
    if not lost:
        return AdminPortProbes({}, {})
    with ThreadPoolExecutor(len(lost)) as threads:
        found = dict(zip((each["name"] for each in lost), threads.map(_probe_admin_port, lost), strict=True))
    return AdminPortProbes(
        {name: port for name, (port, _) in found.items()},
        {name: round(ahead - asked_ahead) for name, (_, ahead) in found.items() if ahead is not None},
    )


def _probe_admin_port(member: ClusterMemberData) -> _Probe:
    try:
        url = MemberUrl.parse(member["adminURLs"][0], secure=True)
        if _is_remote_loopback_url(url, member["peerURLs"][0]):
            return "unknown", None
        with closing(_make_unverified_connection(url, SECONDS_MAX)) as connection:
            try:
                connection.connect()
            except ConnectionRefusedError:
                return "closed", None
            return _classify_health_reply(connection)
    except OSError, ValueError, IndexError:
        return "unknown", None


def _classify_health_reply(connection: http.client.HTTPConnection) -> _Probe:
    try:
        connection.request("GET", "/health")
        reply = connection.getresponse()
        leader = json.loads(reply.read(HEALTH_REPLY_BYTES_MAX))["data"]["leader"]
    except TimeoutError:
        return "hangs", None
    except http.client.HTTPException, LookupError, TypeError:
        return "unknown", None
    return "led" if leader else "answers", measure_clock_difference(reply.getheader("date"))


def _is_remote_loopback_url(url: MemberUrl, peer_url: str) -> bool:
    """Return whether a node's admin URL is a loopback address although its peer URL is not. That node may be on another
    machine, where this node cannot reach its admin API.
    """
    return url.address.is_loopback and not MemberUrl.parse(peer_url).address.is_loopback


def _make_unverified_connection(url: MemberUrl, seconds: float) -> http.client.HTTPConnection:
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
